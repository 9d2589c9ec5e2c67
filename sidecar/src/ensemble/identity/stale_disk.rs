//! Detects that this member's data directory is an outdated copy, such as a restored machine image.
//!
//! Such a disk has forgotten votes and acknowledged entries, so a majority that includes it could elect a leader that
//! lacks committed writes. Only the other members can notice. Each handshake states what the receiving disk is known to
//! have done: its latest incarnation and proposal and, from a leader, the committed entries that it acknowledged. A
//! disk that lacks any of this rejects the handshake. Because any host can send a request, only a response from a
//! listed address stops the member and marks the directory. `health/peers.rs` polls all peers for such responses.
//!
//! These cases are not detected: a copy from the current incarnation while the leader has no acknowledgement from it; a
//! copy that has been started more often than the original, or whose later starts only unreachable members know; and
//! copies of all members restored together, which is how an ensemble is restored. Copies that were made while members
//! restarted contradict each other, so the operator must confirm them ([`DataDir::resume_from_backup`]).

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::{RaftMetrics, async_runtime::watch::WatchReceiver, type_config::alias::WatchReceiverOf};
use parking_lot::Mutex;
use quorate_proto::peer;
use quorate_tree::{MemberId, StreamPosition};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::registered_disks::RegisteredDisks;
use crate::{
    blocking::spawn_blocking,
    ensemble::{
        codec::{incarnation::is_start_of, types::Types},
        error::Failure,
        pending::proposal_stream::ProposalStream,
    },
    replica::Replica,
    storage::{DataDir, DataDirError, Log},
};

/// How long acknowledged entries must be missing before the disk counts as stale. The indexes that are compared are
/// published shortly after the acknowledgement.
const CERTAIN_AFTER: Duration = Duration::from_millis(500);

/// Compares this disk's history with the peers' records of it, and reports this member's records of their disks.
pub(crate) struct StaleDiskCheck {
    pub(crate) proposals: Arc<ProposalStream>,
    pub(crate) log: Log,
    pub(crate) replica: Arc<Replica>,
    pub(crate) disks: Arc<RegisteredDisks>,
    /// The newest proposal stream positions in the log at startup, which may not be applied for a while.
    pub(crate) logged_positions: BTreeMap<MemberId, StreamPosition>,
    pub(crate) metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    /// An index that this disk acknowledged according to a leader, but did not have at that time.
    pub(crate) lacking: watch::Sender<Option<u64>>,
    /// The index of the newest snapshot received from a leader, which may be acknowledged before it is installed.
    pub(crate) received_snapshot: AtomicU64,
    /// The evidence that this disk is stale, once it has been detected.
    pub(crate) stale: watch::Sender<Option<Gap>>,
    /// A cache of the newest applied proposal stream position of each member.
    pub(crate) applied: Mutex<BTreeMap<MemberId, StreamPosition>>,
    /// Held by the caller that is refreshing `applied` from the tree.
    pub(crate) refreshing: Mutex<()>,
}

/// The part of its member's history that a stale disk lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Gap {
    #[error("the member has run with a more recent copy of the directory")]
    LaterStart,
    #[error("it is missing log entries that the member acknowledged")]
    Entries,
    #[error("the ensemble has proposals from the member that are newer than the directory")]
    Proposals,
}

/// Why this member rejects a handshake because its own disk is, or may be, stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StaleReason {
    /// The disk is known to be stale.
    #[error("{0}")]
    Certain(Gap),
    #[error("{} (they may still be in flight)", Gap::Entries)]
    EntriesLate,
    /// Only an incoming request claims that the disk is stale, and any host can send one.
    #[error("{0}, according to an unverified caller (checking with the other members)")]
    Claimed(Gap),
}

impl StaleDiskCheck {
    /// Returns this member's record of a disk's history, or `None` if the disk is not registered.
    pub(crate) fn of(&self, disk_id: u64) -> Option<peer::Past> {
        let member = self.disks.member_with(disk_id)?;
        let applied = self.applied_position(member);
        let positions = [applied, self.logged_positions.get(&member).copied()].into_iter().flatten();
        let newest = positions.filter(|position| is_start_of(disk_id, position.incarnation)).max_by_key(order);
        let (incarnation, next_seq) = newest.as_ref().map(order).unwrap_or_default();
        Some(peer::Past { incarnation, next_seq, acknowledged: self.acknowledged_by(member).unwrap_or_default() })
    }

    /// Returns the newest applied proposal stream position of a member. Every handshake needs it, so only one caller at
    /// a time waits for the tree's lock, and the others get the cached value.
    fn applied_position(&self, member: MemberId) -> Option<StreamPosition> {
        let Some(_refreshing) = self.refreshing.try_lock() else { return self.applied.lock().get(&member).copied() };
        let newest = self.replica.read(|tree| tree.newest_lane(member));
        let mut applied = self.applied.lock();
        match newest {
            Some(newest) => drop(applied.insert(member, newest)),
            None => drop(applied.remove(&member)),
        }
        newest
    }

    /// On the leader: the highest committed index that a member has stored. Such entries are never truncated.
    fn acknowledged_by(&self, member: MemberId) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&member.0.into())?.as_ref()?.index;
        Some(matched.min(metrics.local_committed.as_ref()?.index))
    }

    /// Checks this disk against the record in a peer's response. A mismatch can mark the disk as stale.
    pub(crate) fn check(&self, known: &peer::Past, disk_id: u64, joined: bool) -> Result<(), StaleReason> {
        self.check_known()?;
        match self.gap(known, disk_id, joined) {
            None => Ok(()),
            Some(Gap::Entries) => {
                self.lacking.send_replace(Some(known.acknowledged));
                Err(StaleReason::EntriesLate)
            }
            Some(gap) => {
                self.found(gap);
                Err(StaleReason::Certain(gap))
            }
        }
    }

    /// Checks this disk against the record in an incoming request. The caller is unverified, so a mismatch only
    /// rejects that request.
    pub(crate) fn check_claim(&self, claimed: &peer::Past, disk_id: u64, joined: bool) -> Result<(), StaleReason> {
        self.check_known()?;
        self.gap(claimed, disk_id, joined).map_or(Ok(()), |gap| Err(StaleReason::Claimed(gap)))
    }

    /// Rejects all peers once this disk is known or suspected to be stale.
    fn check_known(&self) -> Result<(), StaleReason> {
        match *self.stale.borrow() {
            Some(gap) => Err(StaleReason::Certain(gap)),
            None if self.lacks_entries() => Err(StaleReason::EntriesLate),
            None => Ok(()),
        }
    }

    fn gap(&self, known: &peer::Past, disk_id: u64, joined: bool) -> Option<Gap> {
        if is_start_of(disk_id, known.incarnation) && (known.incarnation, known.next_seq) > self.proposals.reached() {
            return Some(Gap::LaterStart);
        }
        // A disk that has not joined may be new, in which case its predecessor sent the acknowledgements.
        (joined && known.acknowledged > self.last_index()).then_some(Gap::Entries)
    }

    fn lacks_entries(&self) -> bool {
        let lacking = *self.lacking.borrow();
        lacking.is_some_and(|up_to| up_to > self.last_index())
    }

    /// Resolves when acknowledged entries have been missing for [`CERTAIN_AFTER`].
    async fn entries_lost(&self) {
        let mut lacking = self.lacking.subscribe();
        loop {
            if self.lacks_entries() {
                tokio::time::sleep(CERTAIN_AFTER).await;
                if self.lacks_entries() {
                    return;
                }
            }
            // The sender is a field of `self`.
            _ = lacking.changed().await;
        }
    }

    /// Whether this disk is known or suspected to be stale. A quorum that includes it could lack committed entries.
    pub(crate) fn may_be_stale(&self) -> bool {
        self.check_known().is_err()
    }

    /// The last index that this disk has, in its log or in a snapshot.
    fn last_index(&self) -> u64 {
        let logged = self.log.state().last.map_or(0, |last| last.index);
        let known = self.metrics.borrow_watched().last_log_index.unwrap_or_default();
        let received = self.received_snapshot.load(Ordering::Relaxed);
        logged.max(known).max(received).max(self.replica.applied().borrow().log_index)
    }

    /// Marks the disk as stale. Only the first evidence is kept.
    fn found(&self, gap: Gap) {
        self.stale.send_if_modified(|known| known.is_none().then(|| *known = Some(gap)).is_some());
    }

    /// Resolves with the evidence when this disk is found to be stale.
    async fn old(&self) -> Gap {
        let mut stale = self.stale.subscribe();
        tokio::select! {
            found = stale.wait_for(Option::is_some) => found.expect("`self` owns the sender").expect("is `Some`"),
            () = self.entries_lost() => {
                self.found(Gap::Entries);
                Gap::Entries
            }
            () = self.proposals.used_by_another() => {
                self.found(Gap::Proposals);
                Gap::Proposals
            }
        }
    }
}

impl fmt::Debug for StaleDiskCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StaleDiskCheck").field("stale", &*self.stale.borrow()).finish_non_exhaustive()
    }
}

/// The sort key of proposal stream positions from the same disk.
fn order(position: &StreamPosition) -> (u64, u64) {
    (position.incarnation, position.seq)
}

/// Waits until the data directory is found to be stale, then marks it so that later starts fail, and stops the member.
/// Returns early on shutdown.
pub(crate) async fn stop_if_stale(
    check: Arc<StaleDiskCheck>,
    dir: Arc<DataDir>,
    failure: Arc<Failure>,
    stop: CancellationToken,
) {
    let Some(gap) = stop.run_until_cancelled(check.old()).await else { return };
    let reason = gap.to_string();
    let refusal = DataDirError::OldCopy { dir: dir.path().to_owned(), reason: reason.clone() };
    let marked = spawn_blocking(move || dir.mark_stale_copy(&reason)).await;
    if let Ok(Err(error)) = marked {
        warn!(%error, "failed to mark the data directory as stale; move it away before restarting");
    }
    failure.fail(refusal.into());
}
