//! The errors that several layers share, and the signal that stops a server after a fatal one.

use std::{io, panic::AssertUnwindSafe, path::PathBuf, sync::Arc};

use futures_util::FutureExt;
use openraft::{
    ConfigError,
    errors::{Fatal, RaftError},
};
use quorate_tree::{LoadError, MemberId, Zxid};
use tokio::{sync::watch, task::JoinError};
use tracing::{Instrument, error};

use super::codec::types::Types;
use crate::{
    advice::{Diagnostic, REJOIN, REPLACE_SNAPSHOT},
    storage::{DataDirError, InsufficientSpace, OpenError, SnapshotError, SnapshotReader},
    telemetry::error_chain,
};

/// Why an ensemble could not be started, or had to stop.
#[derive(Debug, thiserror::Error)]
#[error("{}", Diagnostic::from(self))]
pub(crate) enum EnsembleError {
    MemberId {
        id: MemberId,
    },
    NoJoin,
    NotListed {
        member: MemberId,
        list: String,
    },
    OtherEnsemble {
        dir: PathBuf,
        ours: u64,
        list: String,
        theirs: u64,
    },
    ElectionTimeout {
        ms: u64,
        ms_min: u64,
    },
    PeerAddress {
        member: MemberId,
        address: String,
    },
    Removed {
        member: MemberId,
    },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    OpenLog(#[from] OpenError),
    Log(#[source] io::Error),
    #[error(transparent)]
    Snapshot(#[from] SnapshotStoreError),
    SnapshotUnread(#[source] SnapshotError),
    SnapshotLost {
        dir: PathBuf,
        purged: u64,
    },
    Diverged {
        dir: PathBuf,
        zxid: Zxid,
    },
    RaftConfig(#[from] ConfigError),
    Raft(#[from] Fatal<Types>),
    TaskPanicked {
        task: &'static str,
    },
    Panicked(#[from] JoinError),
    Ended,
}

impl From<RaftError<Types, ConfigError>> for EnsembleError {
    fn from(error: RaftError<Types, ConfigError>) -> Self {
        match error {
            RaftError::APIError(config) => Self::RaftConfig(config),
            RaftError::Fatal(fatal) => Self::Raft(fatal),
        }
    }
}

impl From<&EnsembleError> for Diagnostic {
    fn from(error: &EnsembleError) -> Self {
        match error {
            EnsembleError::MemberId { id } => {
                Self::new(format!("invalid member id {id}: expected a number from 1 to 254"))
                    .with_hint("correct --id or --ensemble")
            }
            EnsembleError::NoJoin => Self::new("cannot start an observer without --join")
                .with_hint("pass the --feed-addr of a member, or pass --id to start a member"),
            EnsembleError::NotListed { member, list } => {
                Self::new(format!("cannot use member id {member}: it is not in the member list ({list})"))
                    .with_hint("check --id and --ensemble")
            }
            EnsembleError::OtherEnsemble { dir, ours, list, theirs } => Self::new(format!(
                "cannot use data directory {}: it belongs to ensemble {ours:016x} ({list}), but the configured \
                 members belong to ensemble {theirs:016x}",
                dir.display()
            ))
            .with_hint("check --data-dir and --ensemble"),
            EnsembleError::ElectionTimeout { ms, ms_min } => {
                Self::new(format!("invalid election timeout {ms} ms: expected at least {ms_min} ms"))
                    .with_hint("raise --election-timeout-ms")
            }
            EnsembleError::PeerAddress { member, address } => {
                Self::new(format!("invalid peer address {address} for member {member}: expected host:port"))
                    .with_hint("correct it in --ensemble")
            }
            EnsembleError::Removed { member } => {
                Self::new(format!("cannot continue: member {member} was removed from the ensemble")).with_hint(format!(
                    "to add it again, run `quorate member add {member}=HOST:PORT` and start it with an empty data \
                 directory"
                ))
            }
            EnsembleError::DataDir(value) => value.into(),
            EnsembleError::OpenLog(value) => Self::from(value).during("open the Raft log"),
            EnsembleError::Log(value) => Self::new(format!("failed to read or write the Raft log: {value}")),
            EnsembleError::Snapshot(value) => Self::new(value),
            EnsembleError::SnapshotUnread(value) => Self::new(format!("cannot load the stored state: {value}")),
            EnsembleError::SnapshotLost { dir, purged } => Self::new(format!(
                "cannot load the stored state: the log is compacted up to entry {purged} and no usable snapshot in {} \
                 covers that entry",
                dir.display()
            ))
            .with_hint(REJOIN),
            EnsembleError::Diverged { dir, zxid } => Self::new(format!(
                "cannot continue with data directory {}: this member's state has diverged (its digest at zxid {zxid} \
                 differs from that of the majority)",
                dir.display()
            ))
            .with_hint(REJOIN),
            EnsembleError::RaftConfig(value) => Self::new(format!("failed to derive the Raft timeouts: {value}"))
                .with_hint("use the default --election-timeout-ms, and report this as a bug"),
            EnsembleError::Raft(value) => Self::new(format!("Raft stopped after a fatal error: {value}")),
            EnsembleError::TaskPanicked { task } => Self::new(format!("background task {task:?} panicked"))
                .with_hint("restart the server and report this as a bug"),
            EnsembleError::Panicked(value) => Self::new(format!("a disk I/O task did not complete: {value}"))
                .with_hint("restart the server or rerun the command, and report this as a bug"),
            EnsembleError::Ended => {
                Self::new("Raft stopped unexpectedly").with_hint("restart the member and report this as a bug")
            }
        }
    }
}

impl EnsembleError {
    /// Whether the stored data is corrupt, lost, or different from that of the other members.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::DataDir(error) => error.is_damage(),
            Self::OpenLog(error) => error.is_damage(),
            Self::SnapshotLost { .. } | Self::Diverged { .. } => true,
            Self::MemberId { .. }
            | Self::NoJoin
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
}

/// Why a snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotStoreError {
    #[error(transparent)]
    File(#[from] SnapshotError),
    #[error(
        "failed to load {}: {source}{}",
        file.display(),
        if self.is_damage() { format!("; {REPLACE_SNAPSHOT}") } else { String::new() }
    )]
    Content { file: PathBuf, source: LoadError },
    #[error(transparent)]
    InsufficientSpace(#[from] InsufficientSpace),
    #[error("snapshot transfer delivered {received} bytes instead of {promised}; check the logs of both servers")]
    Incomplete { received: u64, promised: u64 },
}

impl From<SnapshotStoreError> for io::Error {
    fn from(error: SnapshotStoreError) -> Self {
        Self::other(error)
    }
}

impl SnapshotStoreError {
    pub(crate) fn content(reader: &SnapshotReader, source: LoadError) -> Self {
        Self::Content { file: reader.path().into(), source }
    }

    /// Whether the snapshot is corrupt, as opposed to unsupported or temporarily unreadable.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::File(SnapshotError::Damaged { .. }) => true,
            Self::Content { source, .. } => !matches!(source, LoadError::Format { .. }),
            Self::File(_) | Self::InsufficientSpace(_) | Self::Incomplete { .. } => false,
        }
    }
}

/// This server has stopped, so the request will not get a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", Diagnostic::from(self))]
pub(crate) struct Stopped;

impl From<&Stopped> for Diagnostic {
    fn from(_: &Stopped) -> Self {
        Self::new("this server has stopped").with_hint("retry on another server")
    }
}

/// The operation is available only on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", Diagnostic::from(self))]
pub(crate) struct IsObserver;

impl From<&IsObserver> for Diagnostic {
    fn from(_: &IsObserver) -> Self {
        Self::new("this operation is not available on an observer").with_hint("use a member as the endpoint")
    }
}

/// Records the first fatal error of this server, and notifies the tasks that wait for it.
#[derive(Debug, Default)]
pub(crate) struct Failure {
    reason: watch::Sender<Option<Arc<EnsembleError>>>,
}

impl Failure {
    /// Reports a fatal error. Only the first is kept, because later ones are usually its consequences.
    pub(crate) fn fail(&self, error: EnsembleError) {
        self.reason.send_if_modified(|reason| {
            let first = reason.is_none();
            if first {
                // A removal was requested by an operator, so it is not logged as an error.
                if !matches!(error, EnsembleError::Removed { .. }) {
                    error!(error = %error_chain(&error), "fatal error; stopping this server");
                }
                *reason = Some(Arc::new(error));
            }
            first
        });
    }

    /// Wraps a task so that a panic shuts the server down. Otherwise, the server would only appear to be healthy.
    pub(crate) fn guard<F: Future<Output = ()>>(
        self: &Arc<Self>,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        let failure = self.clone();
        let task = AssertUnwindSafe(task).catch_unwind().map(move |ended| {
            if ended.is_err() {
                failure.fail(EnsembleError::TaskPanicked { task: name });
            }
        });
        task.in_current_span()
    }

    pub(crate) async fn failed(&self) -> Arc<EnsembleError> {
        let mut reason = self.reason.subscribe();
        let reason = reason.wait_for(Option::is_some).await.expect("`self` owns the sender");
        reason.clone().expect("`wait_for` returned `Some`")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_chain_reports_each_cause_once() {
        let disk = || io::Error::other("no such device");
        let check = |error: EnsembleError, expected: &str| assert_eq!(error_chain(&error), expected);

        let action = "writing";
        let path = PathBuf::from("/d/identity");
        check(
            DataDirError::Io { action, path, source: disk() }.into(),
            "I/O error while writing /d/identity: no such device; check the path, its permissions, and the disk's \
             free space and health",
        );
        check(EnsembleError::Log(disk()), "failed to read or write the Raft log: no such device");
        check(
            EnsembleError::Log(super::super::codec::undecodable(7, "bad")),
            "failed to read or write the Raft log: log entry 7 cannot be decoded: bad; run the version of Quorate \
             that wrote it",
        );
        let head = SnapshotStoreError::Incomplete { received: 10, promised: 20 };
        check(head.into(), "snapshot transfer delivered 10 bytes instead of 20; check the logs of both servers");
    }

    #[test]
    fn only_lost_or_corrupt_data_counts_as_damage() {
        let dir = PathBuf::from("/d");

        assert!(EnsembleError::from(DataDirError::LogLost { dir: dir.clone() }).is_damage());
        assert!(EnsembleError::SnapshotLost { dir: dir.clone(), purged: 7 }.is_damage());
        let in_use = DataDirError::InUse { dir, holder: "process 7".into() };
        assert!(!EnsembleError::from(in_use).is_damage());
        assert!(!EnsembleError::Log(io::ErrorKind::StorageFull.into()).is_damage());
    }
}
