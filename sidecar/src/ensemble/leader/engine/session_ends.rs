//! Batches the leader's commands that expire sessions. It only reads the tree, and has no clock or I/O.
//!
//! A session may own very many ephemeral nodes, so one batch is in flight at a time. It covers about a thousand nodes
//! of overdue sessions, and as many of sessions that are already ending. Other proposals share its log entry.
//!
//! Limits: one entry per session that is overdue or in the current batch.

use std::collections::{HashSet, VecDeque};

use quorate_tree::{EPHEMERALS_AT_ONCE, SessionId, SessionView, Tree};

use super::deadlines::Overdue;

/// The maximum number of sessions in a batch, which matters when they own few nodes.
const ENDING_AT_ONCE: usize = 10_000;

/// The session expirations that are due or in flight.
#[derive(Debug, Default)]
pub(crate) struct SessionEnds {
    overdue: VecDeque<Overdue>,
    /// The sessions in the batch that is in flight.
    proposed: HashSet<SessionId>,
    /// The sequence number of that batch's last proposal in the leader's stream.
    last_seq: u64,
    /// The round-robin cursor over the sessions that are ending. The next batch starts after it.
    cursor: SessionId,
}

impl SessionEnds {
    /// Queues sessions whose timeouts have passed.
    pub(crate) fn add(&mut self, overdue: &[Overdue]) {
        self.overdue.extend(overdue);
    }

    /// Cancels the queued expiration of sessions that were resumed.
    pub(crate) fn cancel_expiry(&mut self, renewed: &HashSet<SessionId>) {
        self.overdue.retain(|overdue| !renewed.contains(&overdue.session));
    }

    /// Whether a session's expiration is proposed but not applied yet.
    pub(crate) fn is_proposed(&self, session: SessionId) -> bool {
        self.proposed.contains(&session)
    }

    /// The sessions whose expiration is queued or in flight.
    pub(crate) fn decided(&self) -> HashSet<SessionId> {
        self.proposed.iter().copied().chain(self.overdue.iter().map(|overdue| overdue.session)).collect()
    }

    /// Completes the batch in flight if it precedes `oldest`, the leader's first unapplied proposal. That includes
    /// expirations that had no effect because the session was resumed.
    pub(crate) fn applied(&mut self, oldest: Option<u64>) {
        if oldest.is_none_or(|oldest| oldest > self.last_seq) {
            self.proposed.clear();
        }
    }

    /// Whether [`Self::next`] can be skipped, because a batch is in flight or there is nothing to expire.
    pub(crate) fn is_idle(&self, some_are_ending: bool) -> bool {
        !self.proposed.is_empty() || self.overdue.is_empty() && !some_are_ending
    }

    /// Selects the next batch, which the caller proposes.
    pub(crate) fn next(&mut self, tree: &Tree) -> Vec<Overdue> {
        let mut batch = share(tree.ending_sessions(self.cursor));
        if let Some(last) = batch.last() {
            self.cursor = last.session;
        }
        let still_due = |due: Overdue| {
            tree.session(due.session).filter(|view| view.attachment == due.attachment && !view.is_ending)
        };
        batch.extend(share(std::iter::from_fn(|| self.overdue.pop_front()).filter_map(still_due)));
        self.proposed = batch.iter().map(|due| due.session).collect();
        batch
    }

    /// Records the sequence number of the batch's last proposal.
    pub(crate) fn proposed_up_to(&mut self, seq: u64) {
        self.last_seq = seq;
    }
}

/// Takes sessions until they own about a thousand ephemeral nodes in total.
fn share(mut sessions: impl Iterator<Item = SessionView>) -> Vec<Overdue> {
    let mut share = Vec::new();
    let mut nodes = 0;
    while nodes < EPHEMERALS_AT_ONCE as usize
        && share.len() < ENDING_AT_ONCE
        && let Some(SessionView { session, attachment, ephemerals, .. }) = sessions.next()
    {
        nodes += ephemerals;
        share.push(Overdue { session, attachment });
    }
    share
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_tree::{
        Acl, Applied, Author, Command, Create, CreateMode, Limits, MemberId, MultiOp, Op, Reply, StreamPosition,
    };

    use super::*;

    const PASSWORD: Bytes = Bytes::from_static(&[7; 16]);

    struct World {
        tree: Tree,
        seq: u64,
    }

    impl World {
        fn new() -> Self {
            Self { tree: Tree::new(Limits::DEFAULT), seq: 0 }
        }

        fn apply(&mut self, author: Author, op: Op) -> Reply {
            self.seq += 1;
            let position = StreamPosition { member: MemberId(1), incarnation: 1, seq: self.seq };
            match self.tree.apply(&Command { lane: position, stamp_ms: 0, author, op }) {
                Applied::Fresh { outcome: Ok(reply), .. } => reply,
                other => panic!("{other:?}"),
            }
        }

        /// Opens a session that owns `nodes` ephemeral nodes.
        fn session(&mut self, nodes: u32) -> Overdue {
            let open = Op::OpenSession { timeout_ms: 1, password: PASSWORD, client_name: String::new() };
            let Reply::Opened { session, attachment, .. } = self.apply(Author::default(), open) else { panic!() };
            let author = Author { session, attachment, ..Author::default() };
            let mode = CreateMode::Ephemeral;
            let node = |at| Create { path: format!("/{session}-{at}"), data: None, mode, acl: vec![Acl::open()] };
            for at in 0..nodes.div_ceil(1000) {
                let some = (at * 1000..nodes.min(at * 1000 + 1000)).map(|at| MultiOp::Create(node(at)));
                self.apply(author.clone(), Op::Multi(some.collect()));
            }
            Overdue { session, attachment }
        }

        fn end(&mut self, due: Overdue) {
            let Overdue { session, attachment } = due;
            self.apply(Author::default(), Op::ExpireSession { session, attachment, nodes_max: EPHEMERALS_AT_ONCE });
        }

        /// Applies batches until there is nothing left to expire, and returns their number.
        fn run(&mut self, session_ends: &mut SessionEnds) -> usize {
            for batches in 0.. {
                session_ends.applied(None);
                if session_ends.is_idle(self.tree.ending_sessions(SessionId::NONE).next().is_some()) {
                    return batches;
                }
                session_ends.next(&self.tree).into_iter().for_each(|due| self.end(due));
            }
            unreachable!()
        }
    }

    #[test]
    fn small_sessions_expire_in_one_batch_and_large_ones_in_several() {
        let mut world = World::new();
        let few: Vec<_> = (0..100).map(|_| world.session(10)).collect();
        let many: Vec<_> = (0..3).map(|_| world.session(3000)).collect();
        let mut session_ends = SessionEnds::default();

        session_ends.add(&few);
        assert_eq!(session_ends.next(&world.tree), few);
        few.into_iter().for_each(|due| world.end(due));
        // Each session needs two commands. Its first shares a batch with the second of the previous session.
        session_ends.add(&many);
        assert_eq!(world.run(&mut session_ends), 4);
        assert_eq!(world.tree.session_count(), 0);
    }

    #[test]
    fn large_ending_session_does_not_starve_a_smaller_one() {
        let mut world = World::new();
        let large = world.session(9000);
        let small = world.session(1500);
        [large, small].into_iter().for_each(|due| world.end(due));
        let mut session_ends = SessionEnds::default();

        for _ in 0..2 {
            session_ends.next(&world.tree).into_iter().for_each(|due| world.end(due));
        }

        assert_eq!((world.tree.session(small.session), world.tree.is_ending(large.session)), (None, true));
    }

    #[test]
    fn resumed_session_is_left_out_of_the_expiry_batch() {
        let mut world = World::new();
        let back = world.session(1);
        let gone = world.session(1);
        let mut session_ends = SessionEnds::default();
        session_ends.add(&[back, gone]);
        assert_eq!(session_ends.decided(), [back.session, gone.session].into());

        let attach = Op::AttachSession { session: back.session, password: PASSWORD, timeout_ms: 1 };
        world.apply(Author::default(), attach);

        assert_eq!(session_ends.next(&world.tree), [gone]);
        session_ends.proposed_up_to(9);
        assert_eq!((session_ends.decided(), session_ends.is_idle(true)), ([gone.session].into(), true));
        session_ends.applied(Some(9));
        assert!(session_ends.is_proposed(gone.session));
        // The batch is complete once it is applied, regardless of its outcome.
        session_ends.applied(Some(10));
        assert_eq!((session_ends.decided(), session_ends.is_idle(false)), ([].into(), true));
    }
}
