//! The host names of peers and upstreams, with their last known addresses.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use parking_lot::Mutex;
use quorate_common::HostName;
use tokio::time::Instant;

/// The number of names that are remembered. The least recently used one is forgotten first.
const NAMES_MAX: usize = 1024;

/// Operators are warned about a lookup that takes this long.
const SLOW_LOOKUP: Duration = Duration::from_millis(250);

/// How long after its last use a name can cause a warning. Its server may have been removed since.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// Each name, and when a connection last needed it.
#[derive(Debug, Default)]
pub(crate) struct HostNames(Mutex<BTreeMap<String, (HostName, Instant)>>);

impl HostNames {
    /// Returns the shared state of a `HOST:PORT` address.
    pub(crate) fn get(&self, address: &str) -> HostName {
        if address.parse::<SocketAddr>().is_ok() {
            return HostName::new(address);
        }
        let mut names = self.0.lock();
        let name = names.remove(address).map_or_else(|| HostName::new(address), |(name, _)| name);
        if names.len() >= NAMES_MAX {
            let oldest = names.values().map(|(_, used)| *used).min();
            names.retain(|_, (_, used)| Some(*used) != oldest);
        }
        names.insert(address.to_owned(), (name.clone(), Instant::now()));
        name
    }

    /// Whether a server of the ensemble `theirs` counts. One of another ensemble than `ours` does so only at an address that
    /// `name` still resolves to. An id of 0 means that the server belongs to no ensemble yet.
    pub(crate) async fn accepts(&self, name: &str, at: SocketAddr, ours: u64, theirs: u64) -> bool {
        [0, ours].contains(&theirs) || self.get(name).confirms(at).await
    }

    /// Describes the first slow or failing lookup, and repeats it so that the warning clears when DNS recovers.
    pub(crate) fn check(&self) -> Option<String> {
        let names = self.0.lock();
        names.iter().filter(|(_, (_, used))| used.elapsed() < REPORTED_FOR).find_map(|(address, (name, _))| {
            let status = name.status();
            let problem = match status.error {
                // A name that has never resolved is reported with the connection that fails.
                Some(error) if !name.known().is_empty() => format!("fails ({error})"),
                _ if status.duration >= SLOW_LOOKUP => format!("takes at least {} ms", status.duration.as_millis()),
                _ => return None,
            };
            name.refresh();
            Some(format!(
                "the DNS lookup of {address} {problem}, so connections use its last known address; check the name \
                 servers, unless that server is stopped"
            ))
        })
    }
}

#[cfg(test)]
impl HostNames {
    /// Resolves `address` with `resolver` from now on.
    pub(crate) fn set_resolver(&self, address: &str, resolver: fn(&str) -> std::io::Result<Vec<SocketAddr>>) {
        self.0.lock().insert(address.to_owned(), (HostName::with_resolver(address, resolver), Instant::now()));
    }
}
