//! The leader's view of all sessions: it renews their leases, finds overdue ones, and selects those to expire.
//!
//! Deadlines are on the leader's monotonic clock and are not replicated, so a new leader grants every session a full
//! timeout. Keepalives and proposals renew a session. The command that expires it names the attachment that the leader
//! last saw, so it has no effect if the session has been resumed since.
//!
//! Limits: those of [`ExpiryQueue`] and [`SessionEnds`].

use std::{collections::HashSet, time::Duration};

use quorate_tree::{SessionId, SessionView, Tree};

use super::{
    EXPIRY_PERIOD, EXPIRY_PERIOD_MAX, ReadTree,
    deadlines::{ExpiryQueue, Overdue},
    session_ends::SessionEnds,
};
use crate::clock::Moment;

/// Members of a previous ensemble renew leases until their next handshake, which they send every two seconds.
const OLD_MEMBERS_STOP_WITHIN: Duration = Duration::from_millis(2_500);

/// The session state of a leader that has applied all entries of earlier terms.
#[derive(Debug)]
pub(super) struct Sessions {
    deadlines: ExpiryQueue,
    ends: SessionEnds,
}

impl Sessions {
    /// Starts tracking all live sessions, each with a full timeout.
    pub(super) fn new(lease: Duration, now: Moment, tree: &impl ReadTree) -> Self {
        // The tolerated gap between confirmations exceeds the heartbeat interval, because a heartbeat may be late.
        let mut deadlines = ExpiryQueue::new(now, EXPIRY_PERIOD, lease * 3 / 4);
        tree.read(|tree| {
            for view in tree.sessions().filter(|view| !view.is_ending) {
                grant(&mut deadlines, &view, now);
            }
        });
        Self { deadlines, ends: SessionEnds::default() }
    }

    /// Renews a session because a member proposed a command on its behalf.
    pub(super) fn proposes(&mut self, session: SessionId, now: Moment) {
        self.deadlines.touch(session, now);
    }

    /// Renews a session because a member sent a keepalive for it.
    pub(super) fn touch(&mut self, session: SessionId, now: Moment, tree: &impl ReadTree) {
        if self.deadlines.touch(session, now) || self.ends.is_proposed(session) {
            return;
        }
        // The session may have been opened since the last tick, so it is not tracked yet.
        if let Some(view) = live_session(session, tree) {
            grant(&mut self.deadlines, &view, now);
        }
    }

    /// Renews the placeholder for the sessions of a previous ensemble, as if its timeout were at least `timeout`.
    pub(super) fn extend(&mut self, session: SessionId, timeout: Duration, now: Moment, tree: &impl ReadTree) {
        if let Some(view) = live_session(session, tree) {
            let longest = timeout.max(Duration::from_millis(view.timeout_ms.into()));
            self.deadlines.grant(session, view.attachment, longest + (longest / 8).max(OLD_MEMBERS_STOP_WITHIN), now);
        }
    }

    /// Updates the deadlines of the `changed` sessions, and returns those that are overdue. `silent_for` is the time
    /// since a quorum last responded, if one has.
    pub(super) fn tick(
        &mut self,
        changed: Vec<SessionId>,
        silent_for: Option<Duration>,
        now: Moment,
        tree: &impl ReadTree,
    ) -> Vec<Overdue> {
        let mut renewed = HashSet::new();
        for session in changed {
            match live_session(session, tree) {
                Some(view) => {
                    grant(&mut self.deadlines, &view, now);
                    renewed.insert(session);
                }
                None => self.deadlines.forget(session),
            }
        }
        self.ends.cancel_expiry(&renewed);
        let overdue = self.deadlines.tick(now, silent_for);
        self.ends.add(&overdue);
        overdue
    }

    /// The time until the next tick.
    pub(super) fn next_tick(&mut self) -> Duration {
        self.deadlines.next_tick(EXPIRY_PERIOD_MAX)
    }

    /// The next batch of sessions to expire: overdue ones, and ending ones that still own nodes. `oldest` is the
    /// leader's first unapplied proposal.
    pub(super) fn next_ends(
        &mut self,
        oldest: Option<u64>,
        some_are_ending: bool,
        tree: &impl ReadTree,
    ) -> Vec<Overdue> {
        self.ends.applied(oldest);
        if self.ends.is_idle(some_are_ending) {
            return Vec::new();
        }
        tree.read(|tree| self.ends.next(tree))
    }

    /// Records the sequence number of the last proposal for the batch from [`Self::next_ends`].
    pub(super) fn ends_proposed_up_to(&mut self, seq: u64) {
        self.ends.proposed_up_to(seq);
    }

    /// Returns the sessions in `touched` that cannot be renewed, because they have ended or are being expired.
    pub(super) fn lapsed(&self, mut touched: Vec<u64>, tree: &impl ReadTree) -> Vec<u64> {
        if touched.is_empty() {
            return touched;
        }
        let decided = self.ends.decided();
        tree.read(|tree| {
            touched.retain(|session| {
                let session = SessionId(*session);
                decided.contains(&session) || has_ended(tree, session)
            });
        });
        touched
    }
}

/// Starts a session's timeout, extended by an eighth because members rate-limit the keepalives of active sessions.
fn grant(deadlines: &mut ExpiryQueue, view: &SessionView, now: Moment) {
    let timeout = Duration::from_millis(view.timeout_ms.into()) * 9 / 8;
    deadlines.grant(view.session, view.attachment, timeout, now);
}

/// Looks up a session, unless it is already ending.
fn live_session(session: SessionId, tree: &impl ReadTree) -> Option<SessionView> {
    tree.read(|tree| tree.session(session)).filter(|view| !view.is_ending)
}

/// Whether a session has ended or is ending. One that was opened after this replica's zxid is merely not visible yet.
fn has_ended(tree: &Tree, session: SessionId) -> bool {
    let opened_at = session.0 & 0x00ff_ffff_ffff_ffff;
    opened_at <= tree.zxid().0 && tree.session(session).is_none_or(|view| view.is_ending)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{clock::Clock, ensemble::leader::engine::tests::TreeCopy};

    const LEASE: Duration = Duration::from_millis(500);

    struct World {
        copy: TreeCopy,
        sessions: Sessions,
        now: Moment,
    }

    impl World {
        fn new(copy: TreeCopy) -> Self {
            let now = Clock::now();
            Self { sessions: Sessions::new(LEASE, now, &copy), copy, now }
        }

        fn pass(&mut self, ms: u64) -> Vec<Overdue> {
            (0..ms / 50).flat_map(|_| self.tick(&[])).collect()
        }

        fn tick(&mut self, changed: &[Overdue]) -> Vec<Overdue> {
            self.now = self.now + EXPIRY_PERIOD;
            let changed = changed.iter().map(|changed| changed.session).collect();
            self.sessions.tick(changed, Some(Duration::ZERO), self.now, &self.copy)
        }

        fn lapsed(&self, sessions: &[SessionId]) -> Vec<u64> {
            self.sessions.lapsed(sessions.iter().map(|session| session.0).collect(), &self.copy)
        }
    }

    /// The session's timeout is 800 ms.
    #[test]
    fn session_expires_an_eighth_after_its_timeout() {
        let mut copy = TreeCopy::new();
        let session = copy.open_session();
        let mut world = World::new(copy);

        assert_eq!(world.pass(850), []);

        assert_eq!(world.pass(50), [session]);
    }

    #[test]
    fn tick_tracks_opened_sessions_and_forgets_closed_ones() {
        let mut world = World::new(TreeCopy::new());
        let [began, ended] = [0, 1].map(|_| world.copy.open_session());
        assert_eq!(world.tick(&[began, ended]), []);

        world.copy.end(ended, 1);
        assert_eq!(world.tick(&[ended]), []);

        assert_eq!(world.pass(850), [began]);
    }

    #[test]
    fn keepalive_starts_tracking_a_newly_opened_session() {
        let mut world = World::new(TreeCopy::new());
        let session = world.copy.open_session();

        world.sessions.touch(session.session, world.now, &world.copy);

        assert_eq!(world.pass(900), [session]);
    }

    #[test]
    fn keepalive_does_not_renew_a_session_whose_expiry_is_proposed() {
        let mut copy = TreeCopy::new();
        let session = copy.open_session();
        let mut world = World::new(copy);
        assert_eq!(world.pass(900), [session]);
        assert_eq!(world.sessions.next_ends(None, false, &world.copy), [session]);
        world.sessions.ends_proposed_up_to(1);

        world.sessions.touch(session.session, world.now, &world.copy);

        assert_eq!(world.pass(1000), []);
    }

    #[test]
    fn overdue_session_resumed_in_time_is_not_expired() {
        let mut copy = TreeCopy::new();
        let session = copy.open_session();
        let mut world = World::new(copy);
        assert_eq!(world.pass(900), [session]);

        world.copy.attach(session.session);
        world.tick(&[session]);

        assert_eq!(world.lapsed(&[session.session]), [0; 0]);
        assert_eq!(world.sessions.next_ends(None, false, &world.copy), []);
    }

    #[test]
    fn ended_ending_and_overdue_sessions_are_reported_as_lapsed() {
        let mut copy = TreeCopy::new();
        let overdue = copy.open_session();
        let mut world = World::new(copy);
        let [live, ended, ending] = [0, 1, 2].map(|_| world.copy.open_session());
        for path in ["/a", "/b"] {
            world.copy.create(ending, path, quorate_tree::CreateMode::Ephemeral);
        }
        [ended, ending].into_iter().for_each(|session| world.copy.end(session, 1));
        // This session was opened by an entry that is not applied here yet.
        let later = SessionId(live.session.0 + 1000);
        let all = [live, ended, ending, overdue].map(|session| session.session);
        assert_eq!(world.pass(900), [overdue]);

        assert_eq!(world.lapsed(&all), [ended, ending, overdue].map(|session| session.session.0));

        assert_eq!(world.lapsed(&[later]), [0; 0]);
    }
}
