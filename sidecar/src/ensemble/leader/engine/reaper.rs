//! Finds the container and TTL nodes that the leader should delete, and decides when to check again.
//!
//! A periodic sweep deletes a limited number of nodes, as in ZooKeeper. Locks with a key per user can leave empty
//! containers much faster than that, so a backlog of them is deleted continuously and without a rate limit.

use std::time::Duration;

use quorate_tree::{Reap, Tree, Zxid};

use crate::ensemble::leader::stamps::EraClocks;

/// The most nodes that the periodic sweep deletes in a minute, as ZooKeeper's `maxPerMinute`.
const REAPED_PER_MINUTE_MAX: u128 = 10_000;

/// The delay before a sweep that had to be skipped is retried.
const RETRY: Duration = Duration::from_secs(1);

/// Up to this many empty containers are left to the periodic sweep.
const BACKLOG_MAX: usize = 10_000;
/// How often the backlog is checked. A container must stay empty for this long before it is deleted early, because
/// Curator and kazoo fail if a lock's node disappears just before they join its queue.
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two batches of one pass over the backlog.
const BATCH_PAUSE: Duration = Duration::from_millis(2);
/// A pass takes at most this many batches, so a batch grows with the backlog and keeps up with any rate of new keys...
const BATCHES_PER_PASS: usize = 16;
/// ...up to a size that does not stall other writes.
const BATCH_MAX: usize = 20_000;

/// The position that separates the empty containers from the TTL nodes in [`Tree::reapable`].
const AFTER_CONTAINERS: Option<(i64, u32)> = Some((i64::MIN, u32::MAX));

/// The progress of the periodic sweep and of the pass over the backlog.
#[derive(Debug)]
pub(crate) struct Reaper {
    period: Duration,
    /// The sequence number of the last deletion in the leader's proposal stream.
    last_seq: u64,
    /// The cursor of a rotating scan over the TTL nodes that do not look due by their timestamps. Each sweep checks
    /// some of them, because the clock that timestamped them may have been ahead.
    last: Option<(i64, u32)>,
    /// The tree's zxid at the end of the previous check of the backlog.
    checked_at: Zxid,
    pass: Option<Pass>,
}

/// A pass over the backlog of empty containers.
#[derive(Debug)]
struct Pass {
    batch: usize,
    /// The position of the last container that was proposed.
    after: Option<(i64, u32)>,
}

/// The nodes that are due for deletion.
#[derive(Debug)]
pub(crate) struct Due {
    pub(crate) reaps: Vec<Reap>,
    /// The earliest timestamp at which the tree accepts their deletion.
    pub(crate) stamp_ms_min: i64,
}

impl Reaper {
    /// Creates a reaper that sweeps every `period`.
    pub(crate) fn new(period: Duration) -> Self {
        Self { period, last_seq: 0, last: None, checked_at: Zxid(0), pass: None }
    }

    /// Whether earlier deletions are still in flight, so a sweep would find the same nodes again. `oldest` is the
    /// leader's first unapplied proposal.
    pub(crate) fn is_in_flight(&self, oldest: Option<u64>) -> bool {
        oldest.is_some_and(|oldest| oldest <= self.last_seq)
    }

    /// Records the sequence number of the last deletion that was proposed.
    pub(crate) fn proposed_up_to(&mut self, seq: u64) {
        self.last_seq = seq;
    }

    /// The time until the next sweep if this one was skipped.
    pub(crate) fn retry(&self) -> Duration {
        RETRY.min(self.period)
    }

    /// The maximum number of nodes that one sweep deletes.
    pub(crate) fn share(&self) -> usize {
        let share = REAPED_PER_MINUTE_MAX * self.pause().as_millis() / 60_000;
        usize::try_from(share.max(1)).expect("the share is at most the limit per minute")
    }

    /// The time until the next sweep, given how many nodes this one found. After a full sweep, it is at most a minute.
    pub(crate) fn next_sweep(&self, found: usize) -> Duration {
        if found == self.share() { self.pause() } else { self.period }
    }

    fn pause(&self) -> Duration {
        self.period.min(Duration::from_secs(60))
    }

    /// Finds up to `limit` nodes that are due. TTL nodes come first, so that empty containers cannot delay them.
    pub(crate) fn look(&mut self, tree: &Tree, era_clocks: &EraClocks, limit: usize) -> Due {
        let latest_ms = era_clocks.latest_ms();
        let first = || tree.reapable(AFTER_CONTAINERS).take_while(|node| node.due_from_ms() <= latest_ms).take(limit);
        let seen = first().last().map(|node| node.place());
        let others = self.last.max(seen).max(AFTER_CONTAINERS);
        let looked_at = first().chain(tree.reapable(others).take(limit));
        let due = looked_at.filter(|node| era_clocks.is_due(node.set_by(), node.due_from_ms(), node.ttl_ms()));
        let (mut reaps, due_from_ms): (Vec<_>, Vec<_>) =
            due.take(limit).map(|node| (node.reap(), node.due_from_ms())).unzip();
        // Advance the cursor only if the scan was not cut short by the limit. At the end, it wraps around.
        if reaps.len() < limit {
            self.last = tree.reapable(others).nth(limit - 1).map(|node| node.place());
        }
        reaps.extend(tree.empty_containers(None).take(limit - reaps.len()).map(|node| node.reap()));
        Due { reaps, stamp_ms_min: due_from_ms.into_iter().max().unwrap_or(i64::MIN) }
    }

    /// Returns the next batch of the backlog, if there is one, and the time until the next call.
    ///
    /// `is_busy` means that earlier deletions are not applied yet. Their nodes would be found again.
    pub(crate) fn next_batch(&mut self, tree: &Tree, is_busy: bool) -> (Vec<Reap>, Duration) {
        if is_busy {
            return (Vec::new(), if self.pass.is_some() { BATCH_PAUSE } else { BACKLOG_CHECK_INTERVAL });
        }
        let pass = self.pass.take().or_else(|| {
            let backlog = tree.empty_containers(None).take(BATCH_MAX * BATCHES_PER_PASS).count();
            (backlog > BACKLOG_MAX).then_some(Pass { batch: backlog / BATCHES_PER_PASS, after: None })
        });
        let mut reaps = Vec::new();
        if let Some(mut pass) = pass {
            let idle = tree.empty_containers(pass.after).filter(|node| node.emptied_by() <= self.checked_at);
            for node in idle.take(pass.batch) {
                pass.after = Some(node.place());
                reaps.push(node.reap());
            }
            if reaps.len() == pass.batch {
                self.pass = Some(pass);
                return (reaps, BATCH_PAUSE);
            }
        }
        self.checked_at = tree.zxid();
        (reaps, BACKLOG_CHECK_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::{
        Acl, Applied, Author, Command, Create, CreateMode, Delete, Limits, MemberId, Op, Reply, StreamPosition,
    };

    use super::*;
    use crate::{
        clock::{Clock, Moment},
        ensemble::leader::stamps::Stamps,
    };

    const SAMPLE_INTERVAL_MS: i64 = 1_000;
    const MINUTE_MS: i64 = 60_000;
    const HOUR_MS: i64 = 60 * MINUTE_MS;

    /// A member that applies timestamped commands, and can become the leader.
    struct World {
        tree: Tree,
        stamps: Stamps,
        reaper: Reaper,
        now: Moment,
        /// The leader's wall clock.
        wall_ms: i64,
        seq: u64,
        author: Author,
    }

    impl World {
        fn new() -> Self {
            let mut world = Self::catching_up();
            for _ in 0..2 {
                world.pass(SAMPLE_INTERVAL_MS);
                world.stamps.look(Some(1), Some(1), world.now);
            }
            world
        }

        fn catching_up() -> Self {
            let now = Clock::now();
            let mut world = Self {
                tree: Tree::new(Limits::DEFAULT),
                stamps: Stamps::new(now),
                reaper: Reaper::new(Duration::from_secs(60)),
                now,
                wall_ms: 30 * 365 * 24 * HOUR_MS,
                seq: 0,
                author: Author::default(),
            };
            let open = Op::OpenSession { timeout_ms: 1, password: [7; 16].to_vec().into(), client_name: String::new() };
            let Reply::Opened { session, attachment, .. } = world.apply(world.wall_ms, open) else { panic!() };
            world.author = Author { session, attachment, ..Author::default() };
            world
        }

        fn pass(&mut self, ms: i64) {
            self.now = self.now + Duration::from_millis(ms.cast_unsigned());
            self.wall_ms += ms;
        }

        fn apply(&mut self, stamp_ms: i64, op: Op) -> Reply {
            self.seq += 1;
            let position = StreamPosition { member: MemberId(1), incarnation: 1, seq: self.seq };
            let from = self.tree.zxid().next();
            let author = if matches!(op, Op::Reap(_)) { Author::default() } else { self.author.clone() };
            let command = Command { lane: position, stamp_ms, author, op };
            let applied = self.tree.apply(&command);
            let Applied::Fresh { outcome: Ok(reply), .. } = applied else { panic!("{applied:?}") };
            self.stamps.applied(from, &[command], self.now);
            reply
        }

        fn create(&mut self, path: &str, mode: CreateMode) {
            let create = Create { path: path.to_owned(), data: None, mode, acl: vec![Acl::open()] };
            self.apply(self.wall_ms, Op::Create(create));
        }

        fn create_for(&mut self, path: &str, ttl_ms: i64) {
            self.create(path, CreateMode::PersistentWithTtl { ttl_ms: ttl_ms.cast_unsigned() });
        }

        /// Leaves an empty container, as a lock that was released does.
        fn use_container(&mut self, path: &str) {
            if !self.tree.contains(path) {
                self.create(path, CreateMode::Container);
            }
            self.create(&format!("{path}/child"), CreateMode::Persistent);
            self.apply(self.wall_ms, Op::Delete(Delete { path: format!("{path}/child"), version: -1 }));
        }

        /// Runs one pass over the backlog, and returns the number of containers that it deleted.
        fn reap_backlog(&mut self) -> usize {
            let mut deleted = 0;
            loop {
                let (reaps, pause) = self.reaper.next_batch(&self.tree, false);
                deleted += reaps.len();
                for reap in reaps {
                    self.apply(self.wall_ms, Op::Reap(reap));
                }
                if pause == BACKLOG_CHECK_INTERVAL {
                    return deleted;
                }
            }
        }

        /// Runs one sweep as the leader does, and returns the deleted paths.
        fn reap(&mut self) -> Vec<String> {
            let due = self.reaper.look(&self.tree, &self.stamps.era_clocks(self.now), 100);
            let stamp_ms = self.wall_ms.max(due.stamp_ms_min);
            let paths = due.reaps.iter().map(|reap| reap.path.clone()).collect();
            for reap in due.reaps {
                assert_eq!(self.apply(stamp_ms, Op::Reap(reap)), Reply::Done);
            }
            paths
        }
    }

    #[test]
    fn ttl_node_is_deleted_after_its_ttl_and_not_before() {
        let mut world = World::new();
        world.create_for("/t", MINUTE_MS);

        world.pass(MINUTE_MS);
        assert!(world.reap().is_empty());
        world.pass(1);
        assert_eq!(world.reap(), ["/t"]);
    }

    #[test]
    fn clock_jump_forward_deletes_no_node_early() {
        let mut world = World::new();
        world.create_for("/t", 10 * MINUTE_MS);

        world.wall_ms += HOUR_MS;
        world.create_for("/later", MINUTE_MS);
        world.pass(9 * MINUTE_MS);

        assert_eq!(world.reap(), ["/later"]);
        world.pass(MINUTE_MS + 1);
        assert_eq!(world.reap(), ["/t"]);
    }

    #[test]
    fn clock_jump_backward_delays_no_deletion() {
        let mut world = World::new();
        world.create_for("/before", MINUTE_MS);
        world.wall_ms += HOUR_MS;
        world.create_for("/t", MINUTE_MS);
        world.wall_ms -= HOUR_MS;
        world.create_for("/after", HOUR_MS);

        world.pass(MINUTE_MS);
        assert!(world.reap().is_empty());
        world.pass(1);

        assert_eq!(world.reap(), ["/before", "/t"]);
    }

    #[test]
    fn ttl_is_unaffected_by_the_next_leaders_clock_skew() {
        for skew_ms in [HOUR_MS, -HOUR_MS] {
            let mut world = World::new();
            world.create_for("/t", 10 * MINUTE_MS);
            world.pass(9 * MINUTE_MS);

            world.wall_ms += skew_ms;
            world.stamps.lead_from(world.tree.zxid(), world.wall_ms, world.now);

            assert!(world.reap().is_empty());
            world.pass(MINUTE_MS + 1);
            assert_eq!(world.reap(), ["/t"]);
        }
    }

    #[test]
    fn replayed_node_expires_at_most_one_ttl_after_catching_up() {
        let mut world = World::catching_up();
        world.create_for("/old", 10 * MINUTE_MS);
        world.wall_ms += HOUR_MS;
        world.create_for("/from-the-future", 10 * MINUTE_MS);
        world.wall_ms -= HOUR_MS;
        // The member is catching up, so it applies these entries long after they were timestamped.
        world.wall_ms += 9 * MINUTE_MS;
        world.stamps.lead_from(world.tree.zxid(), world.wall_ms, world.now);

        assert!(world.reap().is_empty());
        world.pass(MINUTE_MS + 1);
        assert_eq!(world.reap(), ["/old"]);
        world.pass(9 * MINUTE_MS);
        assert_eq!(world.reap(), ["/from-the-future"]);
    }

    #[test]
    fn emptied_container_is_deleted_regardless_of_the_clock() {
        let mut world = World::new();
        world.create("/c", CreateMode::Container);
        world.create("/unused", CreateMode::Container);
        world.create("/c/child", CreateMode::Persistent);
        world.wall_ms -= HOUR_MS;
        world.apply(world.wall_ms, Op::Delete(Delete { path: "/c/child".to_owned(), version: -1 }));

        assert_eq!(world.reap(), ["/c"]);
    }

    #[test]
    fn a_backlog_of_containers_is_deleted_except_those_in_use() {
        let mut world = World::new();
        (0..BACKLOG_MAX).for_each(|key| world.use_container(&format!("/{key}")));
        assert_eq!(world.reap_backlog() + world.reap_backlog(), 0, "these are left to the periodic sweep");

        world.use_container("/0");
        world.use_container("/new");

        assert!(world.reaper.next_batch(&world.tree, true).0.is_empty());
        assert_eq!(world.reap_backlog(), BACKLOG_MAX - 1);
        assert_eq!(world.reap(), ["/0", "/new"]);
    }

    #[test]
    fn empty_containers_do_not_delay_ttl_nodes() {
        let mut world = World::new();
        (0..250).for_each(|key| world.use_container(&format!("/{key}")));
        world.create_for("/t", 1);
        world.pass(2);

        let reaped = world.reap();

        assert_eq!((reaped[0].as_str(), reaped.len()), ("/t", 100));
    }

    #[test]
    fn sweep_deletes_at_most_ten_thousand_nodes_per_minute() {
        let ms = Duration::from_millis;
        let reaper = |period_ms| Reaper::new(ms(period_ms));

        for (period_ms, share) in [(3_600_000, 10_000), (60_000, 10_000), (30_000, 5000), (6, 1)] {
            assert_eq!(reaper(period_ms).share(), share, "every {period_ms} ms");
        }
        assert_eq!(reaper(3_600_000).next_sweep(9_999), ms(3_600_000));
        assert_eq!(reaper(3_600_000).next_sweep(10_000), ms(60_000), "more nodes may be due");
        assert_eq!(reaper(30_000).next_sweep(5000), ms(30_000));
        assert_eq!((reaper(30_000).retry(), reaper(100).retry()), (ms(1000), ms(100)));
    }

    #[test]
    fn sweep_is_in_flight_until_its_last_deletion_is_applied() {
        let mut reaper = Reaper::new(Duration::from_secs(60));
        assert!(!reaper.is_in_flight(Some(1)));

        reaper.proposed_up_to(9);

        assert!(reaper.is_in_flight(Some(9)));
        assert!(!reaper.is_in_flight(Some(10)) && !reaper.is_in_flight(None));
    }

    /// Without the rotating scan, the nodes that sort first would hide the due one forever.
    #[test]
    fn expired_node_is_found_behind_many_unexpired_ones() {
        let mut world = World::new();
        world.create_for("/first", 1);
        for number in 0..250 {
            world.create_for(&format!("/{number}"), 30 * MINUTE_MS);
        }
        world.wall_ms += HOUR_MS;
        world.create_for("/t", 1);
        world.pass(2);

        let reaped: Vec<_> = (0..5).flat_map(|_| world.reap()).collect();

        assert_eq!(reaped, ["/first", "/t"]);
    }
}
