//! Divides the open file limit of the process between the listeners.

use rustix::process::{Resource, getrlimit};

/// File descriptors reserved for the log, snapshots, peers and other listeners, so that clients cannot exhaust them.
const FILES_RESERVED: u64 = 1024;
/// If the limit is too low for that reserve, clients get one in this many descriptors.
const CLIENT_SHARE: u64 = 4;
/// The other shares never exceed these fractions. That leaves a quarter, or 350 files, for the member itself.
const OVERFLOW_SHARE: u64 = 8;
const PEER_SHARE: u64 = 4;
const ADMIN_SHARE: u64 = 16;

/// The connection limits of the listeners, chosen so that none uses the file descriptors of another or of the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    /// The combined limit of all client listeners.
    pub(crate) clients: usize,
    /// Overflow connections of the gRPC listener.
    pub(crate) overflow: usize,
    pub(crate) peers: usize,
    pub(crate) admin: usize,
}

impl Shares {
    /// Reduces the shares to fit within an open file limit of `files`, where `None` means unlimited.
    pub(crate) fn within(self, files: Option<u64>) -> Self {
        let Some(files) = files else { return self };
        let at_most = |wanted: usize, files: u64| wanted.min(usize::try_from(files.max(1)).unwrap_or(usize::MAX));
        Self {
            clients: at_most(self.clients, files.saturating_sub(FILES_RESERVED).max(files / CLIENT_SHARE)),
            overflow: at_most(self.overflow, files / OVERFLOW_SHARE),
            peers: at_most(self.peers, files / PEER_SHARE),
            admin: at_most(self.admin, files / ADMIN_SHARE),
        }
    }
}

/// Raises the soft limit on open files to the hard limit, which determines how many clients a member can serve. Call it
/// before [`Sidecar::start`](crate::Sidecar::start).
pub fn raise_open_files() {
    if let Err(error) = quorate_common::files::raise_limit() {
        tracing::warn!(
            %error,
            "failed to raise the open file limit; raise it with `ulimit -n` or systemd's LimitNOFILE"
        );
    }
}

/// The soft limit on open files, or `None` if it is unlimited.
pub(crate) fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limits_leave_file_descriptors_for_the_member() {
        let wanted = Shares { clients: 16_384, overflow: 32, peers: 512, admin: 128 };
        let clients = |files| wanted.within(Some(files)).clients;

        assert_eq!(wanted.within(None), wanted);
        assert_eq!(wanted.within(Some(1_048_576)), wanted);
        assert_eq!((clients(4096), clients(1024), clients(0)), (3072, 256, 1));
        assert_eq!(wanted.within(Some(200)), Shares { clients: 50, overflow: 25, peers: 50, admin: 12 });
        for files in 100..20_000 {
            let Shares { clients, overflow, peers, admin } = wanted.within(Some(files));
            let left = files - (clients + overflow + peers + admin) as u64;
            assert!(left >= (files / 4).min(350), "{left} of {files}");
        }
    }
}
