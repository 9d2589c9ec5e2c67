//! Settings for replication to observers.

use super::{Address, limits};

/// The listener from which observers replicate, on a member or on an observer that acts as a relay.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Feed {
    /// The listen address.
    pub address: Address,
    /// The maximum number of observers that replicate directly from this sidecar. Further observers are redirected to
    /// those among them that act as relays.
    pub observers_max: usize,
    /// With TLS, additional identities that may replicate: `x509:` followed by a certificate subject, or `spiffe:`
    /// followed by a workload name. Member and observer certificates from the ensemble's own CA are always accepted.
    pub admitted: Vec<String>,
}

impl Feed {
    /// Returns settings for up to 32 observers at `address`.
    #[must_use]
    pub fn new(address: Address) -> Self {
        Self { address, observers_max: limits::OBSERVERS_PER_FEED, admitted: Vec::new() }
    }

    /// Returns a warning for each entry of `admitted` that may not match the intended observer.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        super::tls::identity_warnings("--feed-to", &self.admitted)
    }
}
