//! Backups, and ensembles that begin with one. No member runs here: these are the commands of an operator.
//!
//! A backup is a snapshot file as it is on a member's disk. An ensemble that begins with a state has another id than the one that
//! had it, no sessions, and greater zxids than that can ever have reached: `docs/decisions/0020-going-back-in-time.md`.

mod beginning;
mod file;
mod survivor;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

pub use file::Source;
use quorate_tree::{MemberId, Tree};

use super::{
    error::{EnsembleError, SnapshotStoreError},
    identity::list,
};
use crate::{
    storage::{DataDirError, NewDir, StoppedDir},
    telemetry::error_chain,
};

/// What is in a snapshot file or a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The last change.
    pub zxid: u64,
    /// When a node was last created or set, in milliseconds since 1970.
    pub last_written_ms: i64,
    /// Nodes that last, the reserved ones included.
    pub nodes: u64,
    /// Nodes that end with their sessions.
    pub ephemerals: u64,
    /// Sessions.
    pub sessions: u64,
    /// Of the rules.
    pub level: u32,
    /// Of the ensemble; 0 if it had no id yet.
    pub ensemble_id: u64,
}

/// What a member that has ended had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// Which one it was.
    pub member: MemberId,
    /// The members as it last knew them.
    pub list: String,
    /// The term of its last entry: whoever has the greatest has the most.
    pub term: u64,
    /// The index of its last entry, which decides among those of one term.
    pub index: u64,
    /// When that was written, in milliseconds since 1970.
    pub at_ms: i64,
    /// The state after it.
    pub contents: Contents,
    /// Why no member starts with it, if that was found out.
    pub doubt: Option<String>,
}

/// An ensemble that begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begun {
    /// Its id.
    pub ensemble_id: u64,
    /// Its first zxid.
    pub zxid: u64,
    /// Nodes.
    pub nodes: u64,
}

/// The first member of an ensemble that begins.
#[derive(Clone, Debug)]
pub struct FirstMember {
    /// Which one it is.
    pub member: MemberId,
    /// The peer addresses of all members.
    pub peers: BTreeMap<MemberId, String>,
}

/// Why something was not done. The texts are for operators.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// What was written is not there any more as it was.
    #[error("{0}")]
    Damaged(String),
    /// It cannot or must not be done.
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

/// Checks that a snapshot file is as a member wrote it, without making a tree of it. Blocks on the disk.
pub fn check(source: impl Into<Source>) -> Result<(), BackupError> {
    file::check(source.into())
}

/// Reads all of a snapshot file.
///
/// # Cancel safety
/// Changes nothing.
pub async fn verify(source: impl Into<Source>) -> Result<Contents, BackupError> {
    Ok(Contents::of(&file::load(source.into()).await?))
}

/// Makes the data directory with which the first member of a new ensemble begins with a backup. The directory must be empty.
///
/// # Cancel safety
/// Leaves an empty directory.
pub async fn restore(source: impl Into<Source>, data_dir: &Path, first: &FirstMember) -> Result<Begun, BackupError> {
    const COMMAND: &str = "quorate snapshot restore";
    first.check()?;
    // Before the file is read, which may take long.
    let dir = NewDir::begin(data_dir, COMMAND)?;
    let tree = file::load(source.into()).await?;
    beginning::begin(dir, tree, first).await
}

/// Reads what a member that has ended had.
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

/// Has a new ensemble begin with what a member that has ended had, in its directory. Gives where its files are from then on.
/// Refuses while a majority of its ensemble may be there.
///
/// # Cancel safety
/// Leaves the directory as it was, or the new one.
pub async fn recover(data_dir: &Path, first: &FirstMember) -> Result<(Begun, PathBuf), BackupError> {
    const COMMAND: &str = "quorate recover";
    first.check()?;
    StoppedDir::take_back(data_dir, COMMAND)?;
    let dir = StoppedDir::open(data_dir)?;
    let state = survivor::load(&dir).await?;
    survivor::refuse_majority(&dir, &state.members).await?;
    let begun = beginning::begin(dir.begin_new(COMMAND)?, state.tree, first).await?;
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
