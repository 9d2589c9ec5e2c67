//! Offline operator commands that verify a backup, or create a new ensemble from a backup or a surviving member.
//!
//! A backup is a copy of a member's snapshot file. The new ensemble has a new id, no sessions, and greater zxids than
//! the old one can have reached (`docs/decisions/0020-going-back-in-time.md`).

mod beginning;
mod file;
pub(super) mod old_members;
mod survivor;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

pub use file::Source;
use quorate_tree::{MemberId, Tree};

use self::beginning::Origin;
use super::{
    error::{EnsembleError, SnapshotStoreError},
    identity::list,
};
use crate::{
    clock::Clock,
    storage::{DataDirError, NewDir, StoppedDir},
    telemetry::error_chain,
};

/// A summary of the state in a snapshot file or a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The zxid of the last change.
    pub zxid: u64,
    /// When a node was last created or set, in milliseconds since 1970.
    pub last_written_ms: i64,
    /// The number of persistent nodes, including the reserved ones.
    pub nodes: u64,
    /// The number of ephemeral nodes.
    pub ephemerals: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// The feature level.
    pub level: u32,
    /// The ensemble id; 0 if the ensemble had none yet.
    pub ensemble_id: u64,
}

/// A summary of the data directory of a stopped member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The member's id.
    pub member: MemberId,
    /// The last member list that the member knew.
    pub list: String,
    /// The term of the last log entry. The member with the greatest term has the most up-to-date log.
    pub term: u64,
    /// The index of the last log entry, which breaks ties between equal terms.
    pub index: u64,
    /// When the last entry was written, in milliseconds since 1970.
    pub at_ms: i64,
    /// The state after the last entry.
    pub contents: Contents,
    /// Why the directory was marked as unfit to start a member, if it was.
    pub doubt: Option<String>,
}

/// A summary of a newly created ensemble.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begun {
    /// The new ensemble id.
    pub ensemble_id: u64,
    /// The ensemble's first zxid.
    pub zxid: u64,
    /// The number of nodes.
    pub nodes: u64,
}

/// The first member of a new ensemble, and the ensemble's member list.
#[derive(Clone, Debug)]
pub struct FirstMember {
    /// The id of the first member.
    pub member: MemberId,
    /// The peer addresses of all members.
    pub peers: BTreeMap<MemberId, String>,
}

/// What a restore or recovery does if the data is ahead of this machine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockPolicy {
    /// It fails, because fencing tokens could go back.
    Check,
    /// It continues, because the operator has confirmed that the clock is right.
    Trust,
}

/// What a restore is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The new ensemble supersedes that of the backup, whose members must be stopped.
    Replace,
    /// The new ensemble is unrelated to that of the backup, which may keep running.
    Separate,
}

/// Why a backup operation failed. The messages are meant for operators.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The stored data is corrupt or incomplete.
    #[error("{0}")]
    Damaged(String),
    /// The operation is impossible or unsafe.
    #[error("{0}")]
    Refused(String),
}

impl Contents {
    fn of(tree: &Tree) -> Self {
        let ephemerals = tree.sessions().map(|session| session.ephemerals as u64).sum();
        Self {
            zxid: tree.zxid().0,
            last_written_ms: tree.last_written_ms(),
            nodes: tree.node_count() as u64 - ephemerals,
            ephemerals,
            sessions: tree.session_count() as u64,
            level: tree.level(),
            ensemble_id: tree.ensemble_id().unwrap_or_default(),
        }
    }
}

impl From<EnsembleError> for BackupError {
    fn from(error: EnsembleError) -> Self {
        let sentence = error_chain(&error);
        if error.is_damage() { Self::Damaged(sentence) } else { Self::Refused(sentence) }
    }
}

impl From<DataDirError> for BackupError {
    fn from(error: DataDirError) -> Self {
        EnsembleError::from(error).into()
    }
}

/// Verifies the checksums of a snapshot file without loading the tree. Blocks on disk I/O.
pub fn check(source: impl Into<Source>) -> Result<(), BackupError> {
    file::check(source.into())
}

/// Loads a whole snapshot file, and summarizes its contents. Logs a warning if they are ahead of this machine's clock.
///
/// # Cancel safety
/// Changes nothing.
pub async fn verify(source: impl Into<Source>) -> Result<Contents, BackupError> {
    let (tree, _) = file::load(source.into()).await?;
    if let Err(behind) = beginning::check_clock(&tree, Clock::wall_ms()) {
        tracing::warn!("{behind}; to restore this backup, correct the clock, or pass --trust-clock if it is right");
    }
    Ok(Contents::of(&tree))
}

/// Creates the data directory of a new ensemble's first member from a backup. The directory must be empty.
/// A replacement fails if a member of the old ensemble is running.
///
/// # Cancel safety
/// Leaves an empty directory.
pub async fn restore(
    source: impl Into<Source>,
    data_dir: &Path,
    first: &FirstMember,
    purpose: Purpose,
    clock: ClockPolicy,
) -> Result<Begun, BackupError> {
    const COMMAND: &str = "quorate snapshot restore";
    first.check()?;
    // Check the directory first, because reading the file may take a long time.
    let dir = NewDir::begin(data_dir, COMMAND)?;
    let (tree, members) = file::load(source.into()).await?;
    let origin = match purpose {
        Purpose::Replace => {
            old_members::check_restore(&members).await?;
            Origin::of_backup(&tree)
        }
        Purpose::Separate => Origin::Separate,
    };
    beginning::begin(dir, tree, first, origin, clock).await
}

/// Summarizes the data directory of a stopped member.
///
/// # Cancel safety
/// Changes nothing.
pub async fn look(data_dir: &Path) -> Result<Survivor, BackupError> {
    let dir = StoppedDir::open(data_dir)?;
    let state = survivor::load(&dir).await?;
    let identity = dir.identity();
    Ok(Survivor {
        member: identity.member_id,
        list: list::text(&state.members),
        term: state.last.term,
        index: state.last.index,
        at_ms: state.at_ms,
        contents: Contents::of(&state.tree),
        doubt: dir.doubt().map(str::to_owned),
    })
}

/// Creates a new ensemble from a stopped member's data, in the same directory. Also returns the path to which the old
/// files were moved. Fails if a quorum of the old ensemble may still be available.
///
/// # Cancel safety
/// Leaves either the old or the new contents in the directory.
pub async fn recover(
    data_dir: &Path,
    first: &FirstMember,
    clock: ClockPolicy,
) -> Result<(Begun, PathBuf), BackupError> {
    const COMMAND: &str = "quorate recover";
    first.check()?;
    StoppedDir::roll_back(data_dir, COMMAND)?;
    let dir = StoppedDir::open_to_replace(data_dir)?;
    let state = survivor::load(&dir).await?;
    old_members::check_recovery(dir.identity().member_id, &state.members).await?;
    let begun = beginning::begin(dir.begin_new(COMMAND)?, state.tree, first, Origin::Recent, clock).await?;
    Ok((begun, dir.replace(COMMAND)?))
}

impl FirstMember {
    fn check(&self) -> Result<(), BackupError> {
        if self.peers.contains_key(&self.member) {
            return Ok(());
        }
        let list = list::text(&self.peers);
        Err(EnsembleError::NotListed { member: self.member, list }.into())
    }
}

impl From<SnapshotStoreError> for BackupError {
    fn from(error: SnapshotStoreError) -> Self {
        let is_damage = error.is_damage();
        let sentence = error_chain(&EnsembleError::from(error));
        if is_damage { Self::Damaged(sentence) } else { Self::Refused(sentence) }
    }
}
