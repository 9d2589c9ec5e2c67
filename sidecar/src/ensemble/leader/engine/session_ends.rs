//! Which sessions the leader has to end, and how many of them with one log entry. Pure: it reads the tree and is told what
//! became of proposals.
//!
//! What a session owns goes with it, and may be very many nodes. So one batch is under way at a time, with about a thousand
//! nodes of sessions that are overdue and as many of those that are ending already; others' proposals share its log entry.
//!
//! Bounds: an entry for each session that is overdue or under way.

use std::collections::{HashSet, VecDeque};

use quorate_tree::{EPHEMERALS_AT_ONCE, SessionId, SessionView, Tree};

use super::deadlines::Overdue;

/// Sessions of one batch that own next to nothing.
const ENDING_AT_ONCE: usize = 10_000;

/// The ends that are due or under way.
#[derive(Debug, Default)]
pub(crate) struct SessionEnds {
    overdue: VecDeque<Overdue>,
    /// Those of the batch that is not applied yet.
    proposed: HashSet<SessionId>,
    /// The position of its last proposal in the leader's stream.
    last_seq: u64,
    /// The last of the sessions that are ending which had its turn: the next ones come first.
    had_turn: SessionId,
}

impl SessionEnds {
    /// Sessions that were not heard from in time.
    pub(crate) fn add(&mut self, overdue: &[Overdue]) {
        self.overdue.extend(overdue);
    }

    /// These were attached again, and have their time.
    pub(crate) fn spare(&mut self, renewed: &HashSet<SessionId>) {
        self.overdue.retain(|overdue| !renewed.contains(&overdue.session));
    }

    /// Whether the end of a session is proposed and not applied yet.
    pub(crate) fn is_proposed(&self, session: SessionId) -> bool {
        self.proposed.contains(&session)
    }

    /// The sessions whose end is decided.
    pub(crate) fn decided(&self) -> HashSet<SessionId> {
        self.proposed.iter().copied().chain(self.overdue.iter().map(|overdue| overdue.session)).collect()
    }

    /// How far the leader's stream is applied: `oldest` is the first proposal that is not. An end that met a newer attachment
    /// has ended nothing, and is over too.
    pub(crate) fn applied(&mut self, oldest: Option<u64>) {
        if oldest.is_none_or(|oldest| oldest > self.last_seq) {
            self.proposed.clear();
        }
    }

    /// Whether there is nothing to propose, as far as can be said without the tree.
    pub(crate) fn is_idle(&self, some_are_ending: bool) -> bool {
        !self.proposed.is_empty() || self.overdue.is_empty() && !some_are_ending
    }

    /// The next batch, which the caller proposes.
    pub(crate) fn next(&mut self, tree: &Tree) -> Vec<Overdue> {
        let mut batch = share(tree.ending_sessions(self.had_turn));
        if let Some(last) = batch.last() {
            self.had_turn = last.session;
        }
        let still_due = |due: Overdue| {
            tree.session(due.session).filter(|view| view.attachment == due.attachment && !view.is_ending)
        };
        batch.extend(share(std::iter::from_fn(|| self.overdue.pop_front()).filter_map(still_due)));
        self.proposed = batch.iter().map(|due| due.session).collect();
        batch
    }

    /// The position of the last proposal of the batch.
    pub(crate) fn proposed_up_to(&mut self, seq: u64) {
        self.last_seq = seq;
    }
}

/// As many as own about a thousand nodes between them.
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
    use quorate_tree::{Acl, Applied, Author, Command, Create, CreateMode, Lane, Limits, MemberId, MultiOp, Op, Reply};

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
            let lane = Lane { member: MemberId(1), incarnation: 1, seq: self.seq };
            match self.tree.apply(&Command { lane, stamp_ms: 0, author, op }) {
                Applied::Fresh { outcome: Ok(reply), .. } => reply,
                other => panic!("{other:?}"),
            }
        }

        /// A session that owns so many nodes.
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

        /// Ends what is to be ended until nothing is, and says in how many batches.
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
    fn sessions_that_own_little_end_together_and_large_ones_in_turn() {
        let mut world = World::new();
        let few: Vec<_> = (0..100).map(|_| world.session(10)).collect();
        let many: Vec<_> = (0..3).map(|_| world.session(3000)).collect();
        let mut session_ends = SessionEnds::default();

        session_ends.add(&few);
        assert_eq!(session_ends.next(&world.tree), few);
        few.into_iter().for_each(|due| world.end(due));
        // Two parts each, of which the first goes with the second of the one before.
        session_ends.add(&many);
        assert_eq!(world.run(&mut session_ends), 4);
        assert_eq!(world.tree.session_count(), 0);
    }

    #[test]
    fn a_session_with_a_little_left_does_not_wait_for_one_with_much() {
        let mut world = World::new();
        let (large, small) = (world.session(9000), world.session(1500));
        [large, small].into_iter().for_each(|due| world.end(due));
        let mut session_ends = SessionEnds::default();

        for _ in 0..2 {
            session_ends.next(&world.tree).into_iter().for_each(|due| world.end(due));
        }

        assert_eq!((world.tree.session(small.session), world.tree.is_ending(large.session)), (None, true));
    }

    #[test]
    fn who_was_attached_in_the_meantime_is_spared_and_decided_about_no_longer() {
        let mut world = World::new();
        let (back, gone) = (world.session(1), world.session(1));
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
        // Whatever it came to.
        session_ends.applied(Some(10));
        assert_eq!((session_ends.decided(), session_ends.is_idle(false)), ([].into(), true));
    }
}
