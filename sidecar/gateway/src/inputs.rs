//! Estimates the memory that loading a view takes before it is loaded, from the sizes that the tree maintains.

use quorate::Client;

use crate::{ApiError, Host, Source, limits::Limits};

/// The estimated memory of a node's path, metadata and index entries while it is loaded.
const NODE_BYTES: u64 = 1_024;

/// The parts of the tree that a view reads.
#[derive(Debug)]
pub struct Inputs {
    host: Host,
    subtrees: Vec<String>,
    has_ephemerals: bool,
}

impl Inputs {
    pub(crate) fn new(host: &Host, subtrees: Vec<String>) -> Self {
        Self { host: host.clone(), subtrees, has_ephemerals: false }
    }

    pub(crate) fn of_ephemerals(host: &Host) -> Self {
        Self { host: host.clone(), subtrees: Vec::new(), has_ephemerals: true }
    }

    /// Omits what the access policy hides from `client`, so that another team's data cannot make its view too large.
    pub(crate) async fn of<S: Source>(host: &Host, client: &Client, key: &str) -> Result<Self, ApiError> {
        let mut subtrees = Vec::new();
        for root in S::roots(key) {
            match client.readable(&root).await {
                Ok(readable) => subtrees.extend(readable.subtrees),
                Err(error) if error.is_retryable() => return Err(error.into()),
                // The source reports an invalid name in its own terms.
                Err(_) => {}
            }
        }
        Ok(Self { host: host.clone(), subtrees, has_ephemerals: S::READS_EPHEMERALS })
    }

    /// The size of the nodes' data.
    pub(crate) fn data_bytes(&self) -> usize {
        self.subtrees.iter().map(|path| self.host.subtree_totals(path).1 as usize).sum()
    }

    /// Returns the memory that loading takes, or fails if that is too much for one view.
    pub(crate) fn check(&self) -> Result<usize, ApiError> {
        check_view_size(self.loading_bytes() as usize, Limits::of(&self.host))
    }

    pub(crate) fn loading_bytes(&self) -> u64 {
        // The data exists twice: as it was received, and as it was parsed.
        let totals = self.subtrees.iter().map(|path| self.host.subtree_totals(path));
        let ephemerals = if self.has_ephemerals { 2 * self.host.transient_bytes() } else { 0 };
        ephemerals + totals.map(|(nodes, data)| nodes * NODE_BYTES + 2 * data).sum::<u64>()
    }
}

pub(crate) fn check_view_size(bytes: usize, limits: Limits) -> Result<usize, ApiError> {
    if bytes <= limits.one_view_bytes {
        return Ok(bytes);
    }
    let message = format!(
        "the data exceeds this sidecar's limit of {} KiB for one view; delete some (see `quorate du`) or raise \
         --memory-limit",
        limits.one_view_bytes >> 10
    );
    Err(ApiError::limit(message).without_operation())
}
