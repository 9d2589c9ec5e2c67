//! The children of a job's node through which operators pause the job and request runs.
//!
//! They are not fields of the record, because only the holder of the lock may write that. Their names
//! are not those of contenders, and Curator sorts them last.

use futures_util::StreamExt;
use jiff::Timestamp;
use quorate::{ChildrenEvent, TxnOp, WatchStream};

use crate::{FencingToken, Result, paths, queue::WaitQueue};

/// Exists while the job is paused.
pub(super) const PAUSED: &str = "_paused";
/// Was created when the job was last resumed.
pub(super) const RESUMED: &str = "_resumed";
/// The parent of the requests, which are ephemeral and have unique names.
pub(super) const REQUESTS: &str = "_requests";
/// The version of a pending request. A claim and a withdrawal both require it, so only one of them succeeds, once.
pub(super) const UNCLAIMED: i32 = 0;

/// When a job was paused and last resumed, by the clock of the ensemble.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pause {
    pub(super) since: Option<Timestamp>,
    pub(super) resumed: Option<Timestamp>,
}

impl Pause {
    pub(super) async fn read(queue: &WaitQueue) -> Result<Self> {
        // In this order, a concurrent resume cannot hide both nodes.
        Ok(Self { since: created(queue, PAUSED).await?, resumed: created(queue, RESUMED).await? })
    }

    /// Whether a due time is skipped.
    pub(super) fn covers(&self, due: Timestamp) -> bool {
        self.since.is_some() || Some(due) <= self.resumed
    }
}

async fn created(queue: &WaitQueue, name: &str) -> Result<Option<Timestamp>> {
    let stat = queue.client().exists(&queue.child(name)).await?;
    Ok(stat.map(|stat| Timestamp::from_millisecond(stat.ctime_ms).unwrap_or_default()))
}

/// Returns the path of a request that no replica has claimed.
pub(super) async fn pending_request(queue: &WaitQueue) -> Result<Option<String>> {
    let client = queue.client();
    let parent = queue.child(REQUESTS);
    let Some(list) = client.children(&parent).opt().await? else { return Ok(None) };
    for name in &list.names {
        let path = paths::join(&parent, name);
        if client.exists(&path).await?.is_some_and(|stat| stat.version == UNCLAIMED) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Waits until there may be a new request, or the client has stopped. A denial can hide a request, and must be reported
/// before the next due time, which may be months away. Cancel safe.
pub(super) async fn until_requested(requests: &mut WatchStream<ChildrenEvent>) {
    while let Some(event) = requests.next().await {
        match event {
            Ok(ChildrenEvent::Set(list)) if !list.names.is_empty() => return,
            Err(quorate::Error::NoAuth { .. }) => return,
            // The watch retries after its errors.
            _ => {}
        }
    }
}

/// Claims a request for the run with this token.
pub(super) fn claim(request: &str, token: FencingToken) -> TxnOp {
    TxnOp::set(request, token.to_string()).version(UNCLAIMED)
}

/// The token in the data of a claimed request.
pub(super) fn claimed_by(data: &[u8]) -> Option<FencingToken> {
    std::str::from_utf8(data).ok()?.parse().ok().map(FencingToken)
}
