//! Creates the data directory of the first member of a restored or recovered ensemble.
//!
//! That member has joined and is the only voter. Its state is in a snapshot, and its log is empty. The other members
//! start with empty directories and are admitted like replaced disks. Writes are rejected until a majority can vote.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use openraft::{BasicNode, StoredMembership, storage::RaftLogStorage};
use quorate_tree::{Beginning, Limits, Tree, Zxid};

use super::{BackupError, Begun, ClockPolicy, FirstMember};
use crate::{
    blocking::spawn_blocking,
    clock::Clock,
    ensemble::{
        codec::{
            self,
            types::{Membership, Vote},
        },
        error::{EnsembleError, SnapshotStoreError},
        identity::{lineage::Lineage, list},
        store::{
            log::LogStore,
            snapshot_writer::NODES_PER_PART,
            snapshots::{SnapshotPoint, SnapshotStore},
        },
    },
    injection::is_injected,
    registration,
    storage::{EntryId, Identity, NewDir},
};

/// The shortest wait for the leases of the previous ensemble.
const LEASE_WAIT_MS_MIN: u32 = 1000;

/// The age of a backup's last write beyond which its registrations are dropped. Their addresses may have been reassigned.
const REGISTRATIONS_AGE_MS_MAX: i64 = 60 * 60 * 1000;

/// How a new ensemble relates to the one whose state it starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It supersedes that ensemble, and retains copies of its service registrations.
    Recent,
    /// It supersedes that ensemble, whose registrations are outdated.
    Old,
    /// It is unrelated.
    Separate,
}

impl Origin {
    pub(super) fn of_backup(tree: &Tree) -> Self {
        let age_ms = Clock::wall_ms() - tree.last_written_ms();
        if age_ms.abs() <= REGISTRATIONS_AGE_MS_MAX { Self::Recent } else { Self::Old }
    }
}

/// The maximum tolerated clock skew between two machines.
const CLOCK_SKEW_MS_MAX: i64 = 60 * 60 * 1000;

/// The zxid of 1 January 2025, since when the gap in [`first_zxid`] grows.
const EARLIEST: Zxid = Zxid(1_735_689_600 * Zxid::PER_SECOND);

/// Data that is ahead of the clock. Either this clock is wrong or an earlier one was, and only the operator knows which.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ClockBehind {
    #[error("this machine's clock is {seconds} s behind the last write")]
    LastWrite { seconds: u64 },
    #[error("this machine's clock is {seconds} s behind the fencing tokens in the data")]
    Tokens { seconds: u64 },
}

/// Fails if the zxid or the last write is ahead of the clock.
pub(super) fn check_clock(tree: &Tree, now_ms: i64) -> Result<(), ClockBehind> {
    if let Some(zxids) = tree.zxid().0.checked_sub(Zxid::at(now_ms).0) {
        return Err(ClockBehind::Tokens { seconds: zxids.div_ceil(Zxid::PER_SECOND) });
    }
    let ahead_ms = tree.last_written_ms() - now_ms;
    // A restore supersedes the writes before it, whose order it erases.
    if ahead_ms > CLOCK_SKEW_MS_MAX && tree.has_writes_after(tree.first_zxid()) {
        return Err(ClockBehind::LastWrite { seconds: seconds(ahead_ms) });
    }
    Ok(())
}

/// Derives a first zxid from the clock, above any that an earlier ensemble has reached, even one from the same backup.
fn first_zxid(stored: Zxid, now_ms: i64) -> Zxid {
    let now = Zxid::at(now_ms);
    if now > stored {
        return now;
    }
    // The clock of an earlier restore or cold start was ahead. The gap covers a trillion writes after the backup, and
    // grows by 32,768 per second for a repeated restore. The clock makes up for it within months.
    Zxid(stored.0 + (1 << 40) + now.0.saturating_sub(EARLIEST.0) / 32)
}

/// The id of the snapshot's last included entry. The term comes from the clock, because Raft matches logs by term and
/// index: an interrupted `quorate init` can leave a log without an ensemble id, which must not match this one.
fn last_entry(now_ms: i64) -> EntryId {
    EntryId { term: seconds(now_ms), index: 1 }
}

fn seconds(now_ms: i64) -> u64 {
    now_ms.cast_unsigned() / 1000
}

/// Waits for the next full second and returns it in milliseconds. Another restore may have used the current second.
#[expect(clippy::disallowed_methods, reason = "on a blocking thread: the caller's runtime may have no timers")]
async fn next_second() -> i64 {
    let now_ms = Clock::wall_ms();
    let left_ms = 1000 - now_ms.rem_euclid(1000);
    _ = spawn_blocking(move || std::thread::sleep(Duration::from_millis(left_ms.cast_unsigned()))).await;
    now_ms + left_ms
}

/// Creates a new ensemble with the state `tree`.
///
/// # Cancel safety
/// Leaves an empty directory.
pub(super) async fn begin(
    dir: NewDir,
    mut tree: Tree,
    first: &FirstMember,
    origin: Origin,
    clock: ClockPolicy,
) -> Result<Begun, BackupError> {
    let longest_timeout_ms = tree.sessions().map(|session| session.timeout_ms).max().unwrap_or_default();
    let now_ms = next_second().await;
    if let Err(behind) = check_clock(&tree, now_ms) {
        if clock == ClockPolicy::Check {
            return Err(BackupError::Refused(format!(
                "cannot create an ensemble from this data: {behind}, so fencing tokens could go back; correct the \
                 clock, or pass --trust-clock if it is right"
            )));
        }
        tracing::warn!("{behind}; take a new backup after the start, and discard the older ones");
    }
    let copies = tree.copy_ephemerals(registration::retain_at);
    let family = if origin == Origin::Separate { Lineage::default() } else { Lineage::of(&tree) };
    let zxid = first_zxid(tree.zxid(), now_ms);
    tree.begin(&Beginning { zxid, ensemble_id: family.successor_id(), member: first.member, disk_id: dir.disk_id() });
    if !is_injected("forget-old-leases") {
        // The leader extends this to its maximum session timeout, because the state may lack sessions opened later.
        tree.open_lease_wait(longest_timeout_ms.max(LEASE_WAIT_MS_MIN), rand::random());
    }
    if origin == Origin::Recent && !is_injected("recover-without-instances") {
        tree.retain(&copies, now_ms);
    }
    write(dir, tree, first, now_ms).await
}

/// Writes the snapshot, the log and the identity file.
async fn write(dir: NewDir, mut tree: Tree, first: &FirstMember, now_ms: i64) -> Result<Begun, BackupError> {
    let FirstMember { member, peers } = first;
    let Lineage { ensemble_id, first_zxid: zxid } = Lineage::of(&tree);
    let before = last_entry(now_ms);
    let log = dir.open_log().map_err(EnsembleError::from)?;
    let mut store = LogStore::new(log.clone());
    // The term comes from the clock, so no other member can have been the leader in it.
    store.save_vote(&Vote::new(before.term, member.0.into())).await.map_err(EnsembleError::Log)?;
    log.purge(before);
    log.close().await;

    let applied = codec::log_id_of(before.term, before.index);
    let id = u64::from(member.0);
    let node = BTreeMap::from([(id, BasicNode::new(&peers[member]))]);
    let membership = Membership::new(vec![BTreeSet::from([id])], node).expect("its voter has an address");
    let membership = StoredMembership::new(Some(applied), membership);
    let files = dir.open_snapshots().map_err(SnapshotStoreError::from)?;
    let point = SnapshotPoint { applied, membership, zxid, digest: tree.digest() };
    let mut draft = SnapshotStore::new(files, Limits::DEFAULT).begin(point)?;
    tree.freeze();
    while let Some(part) = tree.frozen_part(NODES_PER_PART) {
        if !part.is_empty() {
            draft.write(&part)?;
        }
        tokio::task::yield_now().await;
    }
    draft.finish()?;

    let disk_id = dir.disk_id();
    let list = list::text(peers);
    dir.finish(&Identity { member_id: *member, disk_id, incarnation: 0, joined: true, ensemble_id, list })?;
    Ok(Begun { ensemble_id, zxid: zxid.0, nodes: tree.node_count() as u64 })
}

#[cfg(test)]
mod tests {
    use quorate_tree::{Acl, Applied, Author, Command, Create, CreateMode, MemberId, Op, Reply, StreamPosition};

    use super::*;

    const NOW_MS: i64 = 1_800_000_000_000;
    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn tokens_rise_whichever_clock_was_wrong() {
        let bootstrapped = Zxid(1_000_000_000);
        let restored_ahead = Zxid::at(NOW_MS + 400 * DAY_MS);
        for stored in [bootstrapped, restored_ahead] {
            for now_ms in [NOW_MS - 400 * DAY_MS, NOW_MS - 2 * DAY_MS, NOW_MS] {
                let first = first_zxid(stored, now_ms);
                let a_second_later = first_zxid(stored, now_ms + 1_000);

                assert!(
                    first.0 > stored.0 + 1_000_000_000_000 && first < Zxid::at(NOW_MS + 450 * DAY_MS),
                    "{stored} {now_ms}"
                );
                assert!(a_second_later.0 > first.0 + 30_000);
            }
        }
    }

    fn data(restored_ms: i64, written_ms: i64) -> Tree {
        let mut tree = Tree::new(Limits::DEFAULT);
        restore(&mut tree, restored_ms);
        create(&mut tree, 1, written_ms);
        tree
    }

    fn restore(tree: &mut Tree, at_ms: i64) {
        tree.begin(&Beginning { zxid: Zxid::at(at_ms), ensemble_id: 1, member: MemberId(1), disk_id: 1 });
    }

    /// Creates a node in a new incarnation of the member.
    fn create(tree: &mut Tree, incarnation: u64, written_ms: i64) {
        let mut apply = |seq, author, op| {
            let lane = StreamPosition { member: MemberId(1), incarnation, seq };
            match tree.apply(&Command { lane, stamp_ms: written_ms, author, op }) {
                Applied::Fresh { outcome, .. } => outcome.unwrap(),
                other => panic!("{other:?}"),
            }
        };
        let open = Op::OpenSession { timeout_ms: 1, password: vec![0; 16].into(), client_name: String::new() };
        let Reply::Opened { session, attachment, .. } = apply(1, Author::default(), open) else { panic!("no session") };
        let path = format!("/{incarnation}");
        let create = Create { path, data: None, mode: CreateMode::Persistent, acl: vec![Acl::open()] };
        apply(2, Author { session, attachment, ..Author::default() }, Op::Create(create));
    }

    #[test]
    fn clock_is_refused_if_the_previous_restore_or_the_last_write_is_ahead() {
        let past = NOW_MS - DAY_MS;
        let future = NOW_MS + DAY_MS;
        let soon = NOW_MS + 60_000;
        let check = |restored, written| check_clock(&data(restored, written), NOW_MS);

        assert_eq!(check(past, past), Ok(()));
        assert_eq!(check(past, soon), Ok(()), "the clocks of two machines may differ");
        assert_eq!(check(past, future), Err(ClockBehind::LastWrite { seconds: 86_400 }));
        for (restored, written) in
            [(future, past), (future, soon), (future, future), (future, future - 1_000), (soon, soon)]
        {
            let refused = check(restored, written);
            assert!(matches!(refused, Err(ClockBehind::Tokens { .. })), "{restored} {written}: {refused:?}");
        }
    }

    #[test]
    fn wrong_timestamp_that_a_later_write_has_superseded_is_ignored_even_after_a_restore() {
        let mut tree = data(NOW_MS - DAY_MS, NOW_MS + DAY_MS);
        create(&mut tree, 2, NOW_MS - 2_000);
        assert_eq!(check_clock(&tree, NOW_MS), Ok(()));

        restore(&mut tree, NOW_MS - 1_000);
        assert_eq!(check_clock(&tree, NOW_MS), Ok(()));
    }

    #[quorate_testkit::test]
    async fn data_that_is_ahead_creates_an_ensemble_only_if_the_clock_is_trusted() {
        let dir = tempfile::tempdir().unwrap();
        let first = FirstMember { member: MemberId(1), peers: [(MemberId(1), "127.0.0.1:7201".to_owned())].into() };
        let future = Clock::wall_ms() + DAY_MS;
        let attempt = |clock| {
            let dir = NewDir::begin(dir.path(), "a test").unwrap();
            begin(dir, data(future, future), &first, Origin::Old, clock)
        };

        let refused = attempt(ClockPolicy::Check).await.unwrap_err();
        assert!(refused.to_string().contains("--trust-clock"), "{refused}");

        let begun = attempt(ClockPolicy::Trust).await.unwrap();
        assert!(begun.zxid > data(future, future).zxid().0);
    }

    #[test]
    fn clock_before_2025_is_refused_only_if_it_is_behind_the_data() {
        assert!(check_clock(&data(1_000, DAY_MS), DAY_MS).is_ok());
        assert!(check_clock(&data(1_000, NOW_MS), DAY_MS).is_err());
        assert!(check_clock(&data(2 * DAY_MS, DAY_MS), DAY_MS).is_err());
    }

    #[test]
    fn correct_clock_alone_determines_the_first_zxid() {
        assert_eq!(first_zxid(Zxid::at(NOW_MS - 1_000), NOW_MS), Zxid(1_800_000_000 << 20));
    }
}
