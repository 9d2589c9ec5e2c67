//! The Quorate sidecar: a member of a replicated coordination ensemble.
//!
//! Layers, top to bottom: the composition root, `front`, `session`, `ensemble`, `replica` and
//! `storage`. Each imports only downwards. ARCHITECTURE.md is the map.

mod clock;
mod config;
mod ensemble;
mod front;
mod net;
mod planted;
mod replica;
mod session;
mod sidecar;
mod status;
mod storage;
mod telemetry;
pub mod testing;

pub use config::{
    Address, Audit, Audited, CheckError, CheckWarning, ClientAuth, Config, Feed, FourLetterWord, FourLetterWords,
    NotAClientAuth, NotADigest, NotAWord, NotAnAddress, NotAudited, NotVoters, SuperDigest, Tls, Voters,
};
pub use net::{BindError, raise_open_files};
pub use sidecar::{Addresses, BuildOptions, Running, Sidecar, SidecarError};

/// What the command line shares with this crate. It may change in any version.
#[doc(hidden)]
pub mod internal {
    pub use crate::config::{limits, server_line};

    /// Backups, and ensembles that begin with one.
    pub mod backup {
        pub use crate::ensemble::backup::{
            BackupError, Begun, Contents, FirstMember, Survivor, check, look, recover, restore, verify,
        };
    }

    /// The answer of `/api/v1/status`.
    pub mod status {
        pub use crate::status::{DoorStatus, MemberStatus, Role, Status, StatusReport};
    }
}
