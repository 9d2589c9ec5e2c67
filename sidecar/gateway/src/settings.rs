//! The settings of the gateway.

use std::{path::PathBuf, time::Duration};

/// The settings of the gateway. The address of the HTTP port is among the sidecar's listener settings.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// A file with the token under which the gateway acts where there is no caller to identify.
    pub token_file: Option<PathBuf>,
    /// Registrations and their health checks.
    pub registrar: crate::RegistrarSettings,
    /// The DNS server.
    pub dns: crate::dns::DnsSettings,
    /// Replaces the limit on holders and waiters of locks, so that a test can reach it.
    #[doc(hidden)]
    pub holds_max: Option<usize>,
    /// Replaces the timeout of the gateway's own sessions, so that a test need not wait as long for one to expire.
    #[doc(hidden)]
    pub session_timeout: Option<Duration>,
}

impl Settings {
    /// Returns whether a feature is enabled that needs the gateway even if the HTTP port is closed.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        let features: &[bool] = &[self.registrar.services_dir.is_some(), self.dns.addr.is_some()];
        features.contains(&true)
    }
}
