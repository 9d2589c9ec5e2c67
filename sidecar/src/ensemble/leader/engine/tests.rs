use quorate_tree::{Acl, Applied, Author, Command, Create, CreateMode, Limits, Reply, SetData, StreamPosition, Zxid};

use super::*;
use crate::{
    clock::Clock,
    ensemble::{
        codec::command::{decode_batch, encode_proposal},
        leader::stamps::Stamps,
    },
    replica::LEADER_STREAM,
};

const WALL_MS: i64 = 1_000_000;
const TIMEOUT_MS: u32 = 800;
const LEASE: Duration = Duration::from_millis(500);
const SLOW_COMMIT: Duration = Duration::from_millis(120);
const REAP_PERIOD: Duration = Duration::from_secs(60);

const ME: Sender = Sender { member: MemberId(1), incarnation: 1 };
const OTHER: Sender = Sender { member: MemberId(2), incarnation: 5 };
const STREAM: StreamId = StreamId(1);
/// The expected reply to [`barrier`].
const READ: Option<peer::BarrierReply> = Some(peer::BarrierReply { number: 4, log_index: 9 });

/// A replica to which tests apply commands directly.
pub(super) struct TreeCopy {
    tree: Tree,
    seq: u64,
}

impl ReadTree for TreeCopy {
    fn read<T>(&self, look: impl FnOnce(&Tree) -> T) -> T {
        look(&self.tree)
    }
}

impl TreeCopy {
    pub(super) fn new() -> Self {
        Self { tree: Tree::new(Limits::DEFAULT), seq: 0 }
    }

    fn apply(&mut self, author: Author, op: Op) -> Reply {
        self.seq += 1;
        let position = StreamPosition { member: MemberId(1), incarnation: 1, seq: self.seq };
        let applied = self.tree.apply(&Command { lane: position, stamp_ms: WALL_MS, author, op });
        let Applied::Fresh { outcome: Ok(reply), .. } = applied else { panic!("{applied:?}") };
        reply
    }

    pub(super) fn open_session(&mut self) -> Overdue {
        let password = [7; 16].to_vec().into();
        let open = Op::OpenSession { timeout_ms: TIMEOUT_MS, password, client_name: String::new() };
        let Reply::Opened { session, attachment, .. } = self.apply(Author::default(), open) else { panic!() };
        Overdue { session, attachment }
    }

    pub(super) fn attach(&mut self, session: SessionId) {
        let password = [7; 16].to_vec().into();
        self.apply(Author::default(), Op::AttachSession { session, password, timeout_ms: TIMEOUT_MS });
    }

    pub(super) fn end(&mut self, Overdue { session, attachment }: Overdue, nodes_max: u32) {
        self.apply(Author::default(), Op::ExpireSession { session, attachment, nodes_max });
    }

    pub(super) fn create(&mut self, Overdue { session, attachment }: Overdue, path: &str, mode: CreateMode) {
        let author = Author { session, attachment, ..Author::default() };
        self.apply(author, Op::Create(Create { path: path.to_owned(), data: None, mode, acl: vec![Acl::open()] }));
    }
}

struct World {
    engine: LeaderEngine,
    copy: TreeCopy,
    now: Moment,
}

impl World {
    /// Creates a leader that no quorum has confirmed yet.
    fn new() -> Self {
        let settings = LeaderSettings {
            member: ME.member,
            term: 7,
            lease: LEASE,
            slow_commit: SLOW_COMMIT,
            reap_period: REAP_PERIOD,
        };
        Self { engine: LeaderEngine::new(settings), copy: TreeCopy::new(), now: Clock::now() }
    }

    fn confirmed() -> Self {
        let mut world = Self::new();
        assert_eq!(world.confirm(), []);
        world
    }

    /// Confirms the leader, and returns the resulting responses.
    fn confirm(&mut self) -> Vec<(StreamId, peer::LeaderFrame)> {
        assert!(self.engine.next_confirmation(1).is_some());
        let Confirmed { mut answers, .. } = self.engine.confirmed(0, false, self.now, &self.copy);
        answers.extend(self.read());
        answers
    }

    /// Returns the responses for the reads that are ready.
    fn read(&mut self) -> Vec<(StreamId, peer::LeaderFrame)> {
        self.engine.answer_reads(9, false)
    }

    fn take(&mut self, from: Sender, frame: peer::ForwardFrame) -> Result<(), FrameError> {
        self.engine.take_frame(STREAM, from, frame, self.now, &self.copy)
    }

    fn propose(&mut self, from: Sender, op: Op) -> Result<(), FrameError> {
        let position = StreamPosition { member: from.member, incarnation: from.incarnation, seq: 2 };
        self.take(from, frame(position, SessionId(0), op))
    }

    fn next_entry(&mut self) -> Option<Entry> {
        self.engine.may_propose(false).then(|| self.engine.next_entry(self.now, WALL_MS, true)).flatten()
    }

    /// Builds the next entry, marks it as applied, and returns its operations.
    fn next_ops(&mut self) -> Vec<Op> {
        let Some(Entry { batch, in_flight, .. }) = self.next_entry() else { return Vec::new() };
        self.engine.entry_applied(&in_flight, self.now);
        decode_batch(batch.finish()).unwrap().commands.into_iter().map(|command| command.op).collect()
    }

    /// Advances time while a quorum keeps responding, and returns the sessions that became overdue.
    fn pass(&mut self, ms: u64) -> Vec<Overdue> {
        let ticks = ms / 50;
        (0..ticks).flat_map(|_| self.tick(Vec::new(), Some(Duration::ZERO))).collect()
    }

    fn tick(&mut self, changed: Vec<SessionId>, silent_for: Option<Duration>) -> Vec<Overdue> {
        self.now = self.now + EXPIRY_PERIOD;
        self.engine.expire(changed, silent_for, self.now, &self.copy)
    }
}

fn frame(position: StreamPosition, session: SessionId, op: Op) -> peer::ForwardFrame {
    let author = Author { session, ..Author::default() };
    peer::ForwardFrame { proposals: vec![encode_proposal(position, author, op, String::new())], ..Default::default() }
}

fn touch(sessions: &[SessionId]) -> peer::ForwardFrame {
    let sessions = sessions.iter().map(|session| session.0).collect();
    peer::ForwardFrame { touch: Some(peer::Touch { number: 3, sessions }), ..Default::default() }
}

fn barrier() -> peer::ForwardFrame {
    peer::ForwardFrame { barrier: Some(peer::Barrier { number: 4 }), ..Default::default() }
}

fn set() -> Op {
    Op::SetData(SetData { path: "/a".into(), data: None, version: -1 })
}

#[test]
fn new_leader_proposes_nothing_before_a_majority_has_confirmed_it() {
    let mut world = World::new();
    world.propose(ME, set()).unwrap();
    assert!(world.next_entry().is_none());

    let first = world.engine.next_confirmation(1);
    assert_eq!(first, Some(Confirmation { later: false, once_applied: true }));
    let confirmed = world.engine.confirmed(0, false, world.now, &world.copy);

    assert_eq!(confirmed, Confirmed { is_first: true, answers: Vec::new() });
    assert_eq!(world.next_ops(), [set()]);
}

#[test]
fn rejected_entry_is_proposed_again_with_its_successors_in_order_after_a_confirmation() {
    let ops = [1, 2, 3].map(|session| Op::ExpireSession { session: SessionId(session), attachment: 1, nodes_max: 1 });
    for is_second_rejected in [true, false] {
        let mut world = World::confirmed();
        let [first, second] = [0, 1].map(|nth| {
            world.propose(ME, ops[nth].clone()).unwrap();
            world.next_entry().unwrap().in_flight
        });
        world.propose(ME, ops[2].clone()).unwrap();
        world.take(OTHER, barrier()).unwrap();

        world.engine.entry_refused(&first);
        if is_second_rejected {
            world.engine.entry_refused(&second);
        } else {
            world.engine.entry_applied(&second, Clock::now());
        }

        assert!(world.next_entry().is_none());
        assert_eq!(world.confirm().len(), 1, "the waiting read is answered");
        assert_eq!(world.next_ops(), ops);
    }
}

#[test]
fn nothing_is_proposed_after_raft_has_stopped() {
    let mut world = World::confirmed();
    world.engine.cannot_propose();

    world.propose(ME, set()).unwrap();
    world.take(ME, barrier()).unwrap();
    world.confirm();

    assert!(world.next_entry().is_none());
}

#[test]
fn proposals_are_held_during_a_leadership_transfer() {
    let mut world = World::confirmed();
    world.propose(ME, set()).unwrap();
    world.engine.hold(world.now + Duration::from_secs(1));

    world.pass(950);
    assert!(world.next_entry().is_none());
    world.pass(50);

    assert_eq!(world.next_ops(), [set()]);
}

#[test]
fn foreign_stream_and_leader_only_proposals_are_rejected() {
    let mut world = World::confirmed();
    let of_leader = Op::PublishConfig { servers: String::new() };

    let of_another_member = StreamPosition { member: ME.member, incarnation: 1, seq: 1 };
    let of_an_earlier_start = StreamPosition { member: OTHER.member, incarnation: 4, seq: 1 };
    for position in [of_another_member, of_an_earlier_start] {
        let refused = world.take(OTHER, frame(position, SessionId(0), set()));
        assert!(matches!(refused, Err(FrameError::OtherMember { owner, .. }) if owner == position.member));
    }
    assert!(matches!(world.propose(OTHER, of_leader.clone()), Err(FrameError::Proposal(CommandError::LeadersOwn(_)))));

    assert!(world.next_entry().is_none());
    // The leader does not check its own member's proposals.
    world.propose(ME, of_leader).unwrap();
    world.propose(OTHER, set()).unwrap();
}

#[test]
fn leader_commands_of_another_term_are_not_proposed() {
    let mut world = World::confirmed();

    assert!(!world.engine.propose_own(6, vec![set()]));
    assert!(world.next_entry().is_none());
    assert!(world.engine.propose_own(7, vec![set(), set()]));

    let commands = decode_batch(world.next_entry().unwrap().batch.finish()).unwrap().commands;
    let positions = commands.iter().map(|command| command.lane);
    assert!(
        positions.eq([1, 2].map(|seq| StreamPosition { member: LEADER_STREAM, incarnation: 7, seq })),
        "both share one entry"
    );
}

#[test]
fn keepalives_and_read_barriers_share_a_confirmation() {
    let mut world = World::confirmed();
    let live = world.copy.open_session();
    let ended = world.copy.open_session();
    world.copy.end(ended, 1);
    world.take(ME, touch(&[live.session, ended.session])).unwrap();
    world.take(OTHER, barrier()).unwrap();

    let wanted = world.engine.next_confirmation(1);
    assert_eq!(wanted, Some(Confirmation { later: false, once_applied: false }));
    let confirmed = world.engine.confirmed(5, true, world.now, &world.copy);
    let read = world.engine.answer_reads(9, true);

    let answer = peer::LeaderFrame { writes_refused: true, ..Default::default() };
    let touched =
        peer::LeaderFrame { touched: Some(3), touched_index: 5, lapsed: vec![ended.session.0], ..answer.clone() };
    assert_eq!(confirmed, Confirmed { is_first: false, answers: vec![(STREAM, touched)] });
    assert_eq!(read, [(STREAM, peer::LeaderFrame { barrier: READ, ..answer })]);
}

#[test]
fn reads_need_no_confirmation_while_the_leader_has_a_lease() {
    let mut world = World::new();
    world.take(ME, barrier()).unwrap();
    assert!(!world.engine.could_use_lease(world.now), "the replica may lack entries of earlier terms");
    assert_eq!(world.confirm().len(), 1);
    assert!(!world.engine.could_use_lease(world.now), "no read is waiting");
    world.take(ME, barrier()).unwrap();
    assert!(world.engine.could_use_lease(world.now));
    assert_eq!(world.read(), []);

    world.engine.trust_lease();

    assert_eq!(world.read(), [(STREAM, peer::LeaderFrame { barrier: READ, ..Default::default() })]);
    assert_eq!(world.engine.next_confirmation(1), None);
}

/// The follower that proposed an entry in flight may already have acknowledged the write.
#[test]
fn read_waits_for_entries_proposed_before_it() {
    let mut world = World::confirmed();
    let propose = |world: &mut World| {
        world.propose(ME, set()).unwrap();
        world.next_entry().unwrap().in_flight
    };
    let before = propose(&mut world);
    world.take(ME, barrier()).unwrap();
    let after = propose(&mut world);
    world.engine.trust_lease();
    assert_eq!(world.read(), []);
    world.engine.entry_applied(&after, world.now);
    assert_eq!(world.read(), []);

    world.engine.entry_applied(&before, world.now);

    assert_eq!(world.read().len(), 1);
}

#[test]
fn confirmed_read_gets_the_commit_index_without_waiting_for_entries() {
    let mut world = World::confirmed();
    world.propose(ME, set()).unwrap();
    world.next_entry().unwrap();
    world.take(ME, barrier()).unwrap();
    world.engine.next_confirmation(1);

    world.engine.confirmed(12, false, world.now, &world.copy);

    let indexes: Vec<_> = world.read().iter().map(|(_, frame)| frame.barrier.unwrap().log_index).collect();
    assert_eq!(indexes, [12], "followers may have applied more than this replica");
}

#[test]
fn confirmed_read_waits_for_entries_that_a_follower_may_commit_early() {
    let mut world = World::confirmed();
    world.propose(OTHER, set()).unwrap();
    let announced = world.next_entry().unwrap().in_flight;
    assert_eq!(world.engine.allow_early_commits(3, world.now), [STREAM].into());
    world.take(ME, barrier()).unwrap();
    assert_eq!(world.confirm(), []);

    world.engine.entry_applied(&announced, world.now);

    assert_eq!(world.read().len(), 1);
}

#[test]
fn first_slow_entry_stops_early_commits_before_it_is_applied() {
    let mut world = World::confirmed();
    world.propose(OTHER, set()).unwrap();
    world.next_entry().unwrap();
    world.now = world.now + SLOW_COMMIT * 2;
    world.propose(OTHER, set()).unwrap();
    world.next_entry().unwrap();

    assert_eq!(world.engine.allow_early_commits(3, world.now), [].into());

    world.take(ME, barrier()).unwrap();
    assert_eq!(world.confirm().len(), 1, "the read waits for the disks");
}

#[test]
fn reads_avoid_the_lease_from_the_first_slow_entry_until_a_fast_one() {
    let mut world = World::confirmed();
    let propose = |world: &mut World| {
        world.propose(ME, set()).unwrap();
        world.next_entry().unwrap().in_flight
    };
    let slow = propose(&mut world);
    world.now = world.now + SLOW_COMMIT * 2;
    world.take(ME, barrier()).unwrap();
    assert!(!world.engine.could_use_lease(world.now), "the first slow entry is in flight");

    world.engine.entry_applied(&slow, world.now);
    assert!(world.engine.could_use_lease(world.now), "no entry is in flight");

    let fast = propose(&mut world);
    assert!(!world.engine.could_use_lease(world.now), "the previous entry was slow");

    world.engine.entry_applied(&fast, world.now);
    propose(&mut world);
    assert!(world.engine.could_use_lease(world.now), "the previous entry was fast");
}

#[test]
fn confirmed_read_waits_for_no_entry_with_more_than_three_voters() {
    let mut world = World::confirmed();
    world.propose(OTHER, set()).unwrap();
    world.next_entry().unwrap();
    world.engine.allow_early_commits(4, world.now);

    world.take(ME, barrier()).unwrap();

    assert_eq!(world.confirm().len(), 1);
}

#[test]
fn failed_confirmation_is_retried_after_a_delay() {
    let mut world = World::new();
    world.take(ME, barrier()).unwrap();
    world.engine.next_confirmation(1);

    world.engine.not_confirmed();

    assert!(world.next_entry().is_none());
    assert_eq!(world.engine.next_confirmation(1), Some(Confirmation { later: true, once_applied: true }));
    world.engine.confirmed(0, false, world.now, &world.copy);
    assert_eq!(world.read().len(), 1);
}

#[test]
fn closing_a_stream_drops_its_waiting_requests() {
    let mut world = World::confirmed();
    world.propose(OTHER, set()).unwrap();
    world.take(OTHER, barrier()).unwrap();

    world.engine.drop_stream(STREAM);

    assert!(world.next_entry().is_none());
    assert_eq!(world.engine.next_confirmation(1), None);
}

/// While the new leader's replica is catching up, no session can be served or renewed.
#[test]
fn session_timeouts_start_at_the_leaders_first_confirmation() {
    let mut world = World::new();
    let session = world.copy.open_session();
    assert_eq!(world.pass(60_000), []);
    world.confirm();

    assert_eq!(world.pass(850), []);

    assert_eq!(world.pass(50), [session]);
}

#[test]
fn proposal_renews_its_session() {
    let mut world = World::new();
    let [active, silent] = [0, 1].map(|_| world.copy.open_session());
    world.confirm();
    world.pass(500);

    let position = StreamPosition { member: OTHER.member, incarnation: OTHER.incarnation, seq: 1 };
    world.take(OTHER, frame(position, active.session, set())).unwrap();

    assert_eq!(world.pass(850), [silent]);
    assert_eq!(world.pass(50), [active]);
}

#[test]
fn next_expiry_command_waits_until_the_previous_one_is_applied() {
    let mut world = World::new();
    let session = world.copy.open_session();
    world.copy.create(session, "/a", CreateMode::Ephemeral);
    world.copy.create(session, "/b", CreateMode::Ephemeral);
    world.confirm();
    world.pass(900);
    let Overdue { session: id, attachment } = session;
    let end = [Op::ExpireSession { session: id, attachment, nodes_max: EPHEMERALS_AT_ONCE }];

    world.engine.end_sessions(false, &world.copy);
    assert_eq!(world.next_ops(), end);
    world.engine.end_sessions(false, &world.copy);
    assert!(world.next_ops().is_empty());

    // The session still owns a node after the first command.
    world.copy.end(session, 1);
    world.engine.own_applied_below(2);
    world.engine.end_sessions(true, &world.copy);
    assert_eq!(world.next_ops(), end);
    world.copy.end(session, 1);
    world.engine.own_applied_below(3);
    world.engine.end_sessions(false, &world.copy);
    assert!(world.next_ops().is_empty());
}

#[test]
fn deletion_of_an_expired_ttl_node_is_proposed_once() {
    let mut world = World::new();
    let session = world.copy.open_session();
    world.copy.create(session, "/ttl", CreateMode::PersistentWithTtl { ttl_ms: 10 });
    let stamps = Stamps::new(world.now);
    stamps.lead_from(Zxid(0), WALL_MS, world.now);
    let later = stamps.era_clocks(world.now + Duration::from_secs(1));
    assert_eq!(world.engine.reap(&later, &world.copy), Duration::from_secs(1), "the leader is not confirmed yet");
    world.confirm();

    assert_eq!(world.engine.reap(&later, &world.copy), REAP_PERIOD);
    assert!(matches!(&*world.next_ops(), [Op::Reap(reap)] if reap.path == "/ttl"));

    assert_eq!(world.engine.reap(&later, &world.copy), Duration::from_secs(1));
    assert!(world.next_ops().is_empty(), "the deletion is not proposed twice");
    world.engine.own_applied_below(2);
    assert_eq!(world.engine.reap(&later, &world.copy), REAP_PERIOD);
}

fn send_no_op(world: &mut World) {
    let position = StreamPosition { member: OTHER.member, incarnation: OTHER.incarnation, seq: 1 };
    world.take(OTHER, frame(position, SessionId(0), Op::EnrolObserver)).unwrap();
}

#[test]
fn no_op_of_a_replaced_disk_never_follows_the_registration() {
    let mut world = World::confirmed();
    let register = Op::RegisterMember { member: OTHER.member, disk_id: 9, ensemble_id: 1 };

    send_no_op(&mut world);
    assert!(world.engine.propose_own(7, vec![register.clone()]));
    send_no_op(&mut world);

    assert_eq!(world.next_ops(), [register]);
}

#[test]
fn no_op_is_proposed_again_only_if_its_own_entry_was_rejected() {
    for is_rejected in [false, true] {
        let mut world = World::confirmed();
        world.propose(ME, Op::CloseSession { nodes_max: 1 }).unwrap();
        let first = world.next_entry().unwrap();
        send_no_op(&mut world);
        let second = world.next_entry().unwrap();

        world.engine.entry_refused(&first.in_flight);
        if is_rejected {
            world.engine.entry_refused(&second.in_flight);
        } else {
            world.engine.entry_applied(&second.in_flight, world.now);
        }
        world.confirm();

        assert_eq!(world.next_ops().len(), 1 + usize::from(is_rejected));
    }
}
