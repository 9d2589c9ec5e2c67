//! Tracks the certificates of connected clients and observers, to warn before they expire.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use quorate_tls::Certificate;

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Shorter than for a server's own certificate, because automatic renewals commonly happen 30 days before the expiry.
const WARN_BEFORE: Duration = Duration::from_secs(14 * 24 * 3_600);
/// A short-lived certificate causes a warning only in the last sixth of its lifetime. Automatic renewals commonly happen
/// with a third or a fifth left.
const WARNING_DIVISOR: u32 = 6;
const WARNINGS_MAX: usize = 10;

/// A certificate, ordered by the start of its warning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    warn_from: SystemTime,
    valid_until: SystemTime,
    name: String,
}

/// The number of open connections for each certificate. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientCertificates(Arc<Mutex<BTreeMap<Key, usize>>>);

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct InUse(ClientCertificates, Key);

impl ClientCertificates {
    /// Ignores certificates that are renewed automatically: those that last at most a day, and those that a server has
    /// issued to itself.
    pub(crate) fn track(&self, certificate: &Certificate) -> Option<InUse> {
        let lifetime = certificate.valid_until.duration_since(certificate.valid_from).ok()?;
        if lifetime <= DAY + Duration::from_secs(600) || certificate.subject.starts_with("CN=quorate member ") {
            return None;
        }
        let name = if certificate.subject.is_empty() { certificate.names() } else { certificate.subject.clone() };
        let valid_until = certificate.valid_until;
        let key = Key { warn_from: valid_until - WARN_BEFORE.min(lifetime / WARNING_DIVISOR), valid_until, name };
        *self.0.lock().entry(key.clone()).or_default() += 1;
        Some(InUse(self.clone(), key))
    }

    /// Warns of the certificates whose renewal has been overdue for the longest time.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let now = SystemTime::now();
        let warning = |Key { valid_until, name, .. }: &Key| {
            let until = humantime::format_rfc3339_seconds(*valid_until);
            format!(
                "the certificate {name:.100} of a connected client expires at {until}; renew it before it reconnects"
            )
        };
        self.0.lock().keys().take_while(|key| key.warn_from <= now).take(WARNINGS_MAX).map(warning).collect()
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        if let Entry::Occupied(mut connections) = self.0.0.lock().entry(self.1.clone()) {
            *connections.get_mut() -= 1;
            if *connections.get() == 0 {
                connections.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_tls::authority::{Authority, Request};

    use super::*;

    #[test]
    fn warns_while_a_client_with_an_expiring_certificate_is_connected() {
        let authority = Authority::new("Acme").unwrap();
        let certificates = ClientCertificates::default();
        let connect = |name: &str, lifetime, left| {
            let request = Request { name: name.into(), hosts: Vec::new(), member: None, lasts: left };
            let mut certificate = Certificate::read(&authority.issue(&request).unwrap().chain[0]).unwrap();
            certificate.valid_from = certificate.valid_until - lifetime;
            certificates.track(&certificate)
        };
        let _others = [
            connect("yearly", DAY * 365, DAY * 15),
            connect("short-lived", DAY * 3, DAY),
            connect("hourly", DAY / 24, DAY / 240),
            connect("quorate member 255", DAY * 30, DAY * 2),
        ];
        let billing = connect("billing", DAY * 365, DAY * 13);

        let warnings = certificates.warnings();
        assert!(matches!(&warnings[..], [only] if only.contains("CN=billing")), "{warnings:?}");
        drop(billing);
        assert_eq!(certificates.warnings(), [""; 0]);
    }
}
