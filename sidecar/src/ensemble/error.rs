//! Why a member's part in the ensemble cannot begin, or has to end.

use std::{error::Error, io};

use openraft::{ConfigError, errors::Fatal};
use quorate_tree::{MemberId, Zxid};
use tokio::task::JoinError;

use super::{raft::types::Types, snapshots::store::SnapshotStoreError};
use crate::storage::{DataDirError, OpenError, SnapshotError};

/// Why an ensemble could not be started, or had to stop.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EnsembleError {
    #[error("a member id is a number from 1 to 254")]
    MemberId,
    #[error("member {member} is not in the ensemble's list: {list}")]
    NotListed { member: MemberId, list: String },
    #[error(
        "the data directory is of ensemble {ours:016x} ({list}), but the members that the settings name are of ensemble \
         {theirs:016x}; check the directory and --ensemble"
    )]
    OtherEnsemble { ours: u64, list: String, theirs: u64 },
    #[error("an election timeout must be at least {ms_min} ms")]
    ElectionTimeout { ms_min: u64 },
    #[error("the address of member {member}, {address}, is not host:port")]
    PeerAddress { member: MemberId, address: String },
    #[error(
        "member {member} was removed from the ensemble; `quorate member add {member}=HOST:PORT` adds it again, as a new disk"
    )]
    Removed { member: MemberId },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    OpenLog(#[from] OpenError),
    #[error("the log cannot be read or written")]
    Log(#[source] io::Error),
    #[error(transparent)]
    Snapshot(#[from] SnapshotStoreError),
    #[error("the snapshot cannot be read; look at the disk and start again")]
    SnapshotUnread(#[source] SnapshotError),
    #[error(
        "the log begins after entry {purged} and no usable snapshot reaches so far; move the data directory away and \
         start with an empty one, the member then joins again as a new disk"
    )]
    SnapshotLost { purged: u64 },
    #[error(
        "the state of this member differs from that of the others: at change {zxid} a majority of members had another \
         state; move its data directory away and start with an empty one, the member then joins again"
    )]
    Diverged { zxid: Zxid },
    #[error(transparent)]
    RaftConfig(#[from] ConfigError),
    #[error(transparent)]
    Raft(#[from] Fatal<Types>),
    #[error("the task {task:?} of this member fell over")]
    TaskPanicked { task: &'static str },
    #[error(transparent)]
    Panicked(#[from] JoinError),
    #[error("the agreement between members ended for an unknown reason")]
    Ended,
}

impl EnsembleError {
    /// Whether what is on disk is not what was written there, or not what the other members have.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::DataDir(error) => error.is_damage(),
            Self::OpenLog(error) => error.is_damage(),
            Self::SnapshotLost { .. } | Self::Diverged { .. } => true,
            Self::MemberId
            | Self::NotListed { .. }
            | Self::OtherEnsemble { .. }
            | Self::ElectionTimeout { .. }
            | Self::PeerAddress { .. }
            | Self::Removed { .. }
            | Self::Log(_)
            | Self::Snapshot(_)
            | Self::SnapshotUnread(_)
            | Self::RaftConfig(_)
            | Self::Raft(_)
            | Self::TaskPanicked { .. }
            | Self::Panicked(_)
            | Self::Ended => false,
        }
    }

    /// The error with its causes, for the operator. Some errors name their cause themselves.
    pub(crate) fn sentence(&self) -> String {
        let mut sentence = self.to_string();
        let mut cause = self.source();
        while let Some(error) = cause {
            let named = error.to_string();
            if !sentence.contains(&named) {
                sentence = format!("{sentence}: {named}");
            }
            cause = error.source();
        }
        sentence
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn operator_is_told_every_cause_once() {
        let disk = || io::Error::other("no such device");
        let check = |error: EnsembleError, expected: &str| assert_eq!(error.sentence(), expected);

        let (action, path) = ("writing", PathBuf::from("/d/identity"));
        check(DataDirError::Io { action, path, source: disk() }.into(), "writing /d/identity: no such device");
        check(EnsembleError::Log(disk()), "the log cannot be read or written: no such device");
        let head = SnapshotStoreError::Incomplete { received: 1, promised: 2 };
        check(head.into(), "1 of 2 bytes of a snapshot came");
    }

    #[test]
    fn only_lost_or_changed_data_is_damage() {
        let dir = PathBuf::from("/d");

        assert!(EnsembleError::from(DataDirError::LogLost { dir: dir.clone() }).is_damage());
        assert!(EnsembleError::SnapshotLost { purged: 7 }.is_damage());
        let in_use = DataDirError::InUse { dir, holder: "process 7".into() };
        assert!(!EnsembleError::from(in_use).is_damage());
        assert!(!EnsembleError::Log(io::ErrorKind::StorageFull.into()).is_damage());
    }
}
