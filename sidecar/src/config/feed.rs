//! What a sidecar is told of the observers that may follow it.

use super::{Address, CheckError, CheckWarning, Config, Tls, limits};

/// Where a member or an observer feeds observers, and which.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Feed {
    /// The address for observers.
    pub address: Address,
    /// How many may follow this sidecar directly. Further ones are sent on to those of them that feed others.
    pub observers_max: usize,
    /// With TLS, who may follow besides those with a member's or an observer's certificate of the ensemble's own authority: `x509:`
    /// and the subject of a certificate, or `spiffe:` and the name of a workload.
    pub admitted: Vec<String>,
}

impl Feed {
    /// Feeds up to 32 observers at this address.
    #[must_use]
    pub fn new(address: Address) -> Self {
        Self { address, observers_max: limits::FED, admitted: Vec::new() }
    }

    /// Checks it beside the other settings of the sidecar.
    ///
    /// # Errors
    /// The number is out of range, or other machines could follow without TLS.
    pub fn check(&self, config: &Config, tls: &Tls) -> Result<Option<CheckWarning>, CheckError> {
        if !(1..=limits::FED_MAX).contains(&self.observers_max) {
            let (given, max) = (self.observers_max as u128, limits::FED_MAX as u64);
            return Err(CheckError::OutOfRange { flag: "feed-max", given, min: 1, max });
        }
        config.check_exposure("feed-addr", &self.address, tls)
    }
}
