//! Tests of sessions, proposal streams and write numbers.

use bytes::Bytes;
use quorate_tree::{
    Acl, Applied, Author, Change, Command, CreateMode, Limits, MemberId, MultiOp, Op, Refusal, Refused, Reply,
    SessionEnd, SessionId, SessionView, StreamPosition, Tree, Zxid,
};

use crate::driver::{Driver, PASSWORD, author, close, create, delete, numbered, set};

fn sequential(path: &str) -> Op {
    Op::Create(create(path, CreateMode::PersistentSequential))
}

fn attach(session: SessionId, password: Bytes) -> Op {
    Op::AttachSession { session, password, timeout_ms: 5_000 }
}

#[test]
fn session_id_encodes_the_member_and_the_opening_zxid() {
    let mut driver = Driver::new();
    let alice = driver.open();

    assert_eq!(alice.session, SessionId::opened_by(MemberId(1), Zxid(1)));
    let expected = SessionView {
        session: alice.session,
        timeout_ms: 10_000,
        attachment: 1,
        member: MemberId(1),
        next_write: 1,
        ephemerals: 0,
        is_ending: false,
        client_name: "test".into(),
    };
    assert_eq!(driver.tree.session(alice.session), Some(expected.clone()));
    assert_eq!(driver.tree.sessions().collect::<Vec<_>>(), [expected]);
}

#[test]
fn session_count_and_client_name_length_are_limited() {
    let mut driver = Driver::with_limits(Limits { sessions_max: 1, client_name_bytes_max: 4, ..Limits::DEFAULT });
    let open = |password| Op::OpenSession { timeout_ms: 1, password, client_name: "žluť".into() };

    assert_eq!(driver.own(open(Bytes::from_static(b"short"))).outcome, Err(Refusal::BadArguments.into()));
    assert!(driver.own(open(PASSWORD)).outcome.is_ok());
    assert_eq!(driver.own(open(PASSWORD)).outcome, Err(Refusal::LimitExceeded.into()));
    assert_eq!(driver.tree.sessions().next().unwrap().client_name, "žlu");
}

#[test]
fn resuming_a_session_makes_older_attachments_stale() {
    let mut driver = Driver::new();
    let alice = driver.open();

    let done = driver.own(attach(alice.session, PASSWORD));

    assert_eq!(done.outcome, Ok(Reply::Attached { timeout_ms: 5_000, attachment: 2, next_write: 1 }));
    assert_eq!(done.changes, [Change::SessionAttached { session: alice.session, attachment: 2 }]);
    driver.refused(&alice, sequential("/a-"), Refusal::SessionMoved);
    driver.refused(&alice, close(), Refusal::SessionMoved);
    driver.refused(&author(alice.session, 3), sequential("/a-"), Refusal::SessionMoved);
    driver.accepted(&author(alice.session, 2), sequential("/a-"));
}

#[test]
fn resume_with_a_wrong_password_does_not_affect_the_session() {
    let mut driver = Driver::new();
    let alice = driver.open();

    for password in [&b""[..], b"0123456789abcdeF", b"0123456789abcde", b"0123456789abcdef0"] {
        let done = driver.own(attach(alice.session, Bytes::from_static(password)));
        assert_eq!((done.outcome, done.changes), (Err(Refusal::WrongPassword.into()), vec![]));
        assert!(!driver.tree.password_matches(alice.session, password));
    }
    assert!(driver.tree.password_matches(alice.session, &PASSWORD));
    driver.accepted(&alice, sequential("/a-"));
    let done = driver.own(attach(SessionId(77), PASSWORD));
    assert_eq!(done.outcome, Err(Refusal::SessionExpired.into()));
}

#[test]
fn closing_a_session_deletes_its_ephemerals_in_path_order() {
    let mut driver = Driver::new();
    let alice = driver.open();
    driver.create(&alice, "/p", CreateMode::Persistent);
    for path in ["/p/b", "/p-", "/p/a"] {
        driver.create(&alice, path, CreateMode::Ephemeral);
    }

    let done = driver.apply(&alice, close());

    let deleted = |path: &str| Change::Deleted { path: path.into(), acl: [Acl::open()].into() };
    let ended = Change::SessionEnded { session: alice.session, end: SessionEnd::Closed };
    assert_eq!(done.outcome, Ok(Reply::Done));
    assert_eq!(done.changes, [deleted("/p-"), deleted("/p/a"), deleted("/p/b"), ended]);
    assert_eq!((driver.stat("/p").pzxid, driver.stat("/").pzxid), (done.zxid, done.zxid));
    assert_eq!(driver.tree.session(alice.session), None);
    assert!(driver.exists("/p"));
    driver.refused(&alice, sequential("/a-"), Refusal::SessionExpired);
}

#[test]
fn session_with_many_ephemerals_is_closed_in_batches() {
    let mut driver = Driver::new();
    let alice = driver.open();
    driver.create(&alice, "/p", CreateMode::Persistent);
    for path in ["/p/e", "/p/d"] {
        driver.create(&alice, path, CreateMode::Ephemeral);
    }
    // Nodes that one multi created are deleted in the same batch.
    let together = ["/p/c", "/p/b"].map(|path| MultiOp::Create(create(path, CreateMode::Ephemeral)));
    driver.accepted(&alice, Op::Multi(together.into()));
    driver.create(&alice, "/p/a", CreateMode::Ephemeral);
    let deleted = |path: &str| Change::Deleted { path: path.into(), acl: [Acl::open()].into() };
    let expire = || Op::ExpireSession { session: alice.session, attachment: 1, nodes_max: 1 };

    let begun = driver.apply(&alice, Op::CloseSession { nodes_max: 3 });
    assert_eq!((begun.outcome, begun.told_after), (Ok(Reply::Done), Some(alice.session)));
    let ending = Change::SessionEnding { session: alice.session, end: SessionEnd::Closed };
    assert_eq!(begun.changes, [deleted("/p/b"), deleted("/p/c"), deleted("/p/d"), deleted("/p/e"), ending]);
    assert!(driver.tree.session(alice.session).unwrap().is_ending);
    let ending = |tree: &Tree| tree.ending_sessions(SessionId::NONE).map(|view| view.session).collect::<Vec<_>>();
    assert_eq!(ending(&driver.tree), [alice.session]);

    // An ending session rejects all requests, and their outcomes are withheld until it is gone.
    for (author, op) in
        [(&alice, sequential("/a-")), (&alice, close()), (&Author::default(), attach(alice.session, PASSWORD))]
    {
        let done = driver.apply(author, op);
        assert_eq!((done.outcome, done.changes), (Err(Refusal::SessionExpired.into()), vec![]));
        assert_eq!(done.told_after, Some(alice.session));
    }

    let ended = driver.own(expire());
    let how = Change::SessionEnded { session: alice.session, end: SessionEnd::Closed };
    assert_eq!((ended.changes, ended.told_after), (vec![deleted("/p/a"), how], None), "the original reason is kept");
    assert_eq!((driver.tree.session(alice.session), ending(&driver.tree)), (None, vec![]));
    assert_eq!(driver.own(expire()).changes, []);
}

#[test]
fn expiry_is_ignored_if_the_session_was_resumed_since() {
    let mut driver = Driver::new();
    let alice = driver.open();
    driver.create(&alice, "/e", CreateMode::Ephemeral);
    let expire = |attachment| Op::ExpireSession { session: alice.session, attachment, nodes_max: u32::MAX };
    driver.own(attach(alice.session, PASSWORD));

    let done = driver.own(expire(1));
    assert_eq!((done.outcome, done.changes), (Ok(Reply::Done), vec![]));
    assert!(driver.exists("/e"));

    let done = driver.own(expire(2));
    let ended = Change::SessionEnded { session: alice.session, end: SessionEnd::Expired };
    assert_eq!((done.outcome, done.changes.last()), (Ok(Reply::Done), Some(&ended)));
    assert!(!driver.exists("/e"));

    let done = driver.own(expire(2));
    assert_eq!((done.outcome, done.changes), (Ok(Reply::Done), vec![]));
}

#[test]
fn retried_write_returns_its_stored_outcome_after_a_resume() {
    let mut driver = Driver::new();
    let alice = driver.open();
    let first = driver.apply(&numbered(&alice, 1, 0), sequential("/a-"));
    let refused = driver.apply(&numbered(&alice, 2, 0), Op::Delete(delete("/no", -1)));
    driver.own(attach(alice.session, PASSWORD));
    let alice = author(alice.session, 2);

    let again = driver.apply(&numbered(&alice, 1, 0), sequential("/a-"));
    assert_eq!((again.zxid, again.outcome, again.changes), (first.zxid, first.outcome, vec![]));

    // A retried write repeats its rejection, although it would succeed now.
    driver.create(&alice, "/no", CreateMode::Persistent);
    let again = driver.apply(&numbered(&alice, 2, 1), Op::Delete(delete("/no", -1)));
    assert_eq!((again.zxid, again.outcome), (refused.zxid, Err(Refusal::NoNode.into())));

    let next = driver.apply(&numbered(&alice, 3, 2), sequential("/a-"));
    assert_eq!(next.zxid, driver.tree.zxid());
    assert!(next.outcome.is_ok());
}

#[test]
fn write_after_a_gap_in_write_numbers_is_rejected() {
    let mut driver = Driver::new();
    let alice = driver.open();

    driver.refused(&numbered(&alice, 2, 0), sequential("/a-"), Refusal::Gap);
    driver.refused(&numbered(&alice, 0, 0), sequential("/a-"), Refusal::Gap);
    driver.refused(&numbered(&alice, u64::MAX, u64::MAX), sequential("/a-"), Refusal::Gap);
    driver.accepted(&numbered(&alice, 1, 0), sequential("/a-"));
    driver.accepted(&numbered(&alice, 2, u64::MAX), sequential("/a-"));

    assert_eq!(driver.children("/"), ["a-0000000000", "a-0000000001", "zookeeper"]);
}

#[test]
fn acknowledged_write_cannot_be_retried() {
    let mut driver = Driver::new();
    let alice = driver.open();
    driver.accepted(&numbered(&alice, 1, 0), sequential("/a-"));
    driver.accepted(&numbered(&alice, 2, 1), sequential("/a-"));

    driver.refused(&numbered(&alice, 1, 1), sequential("/a-"), Refusal::Gap);
    driver.accepted(&numbered(&alice, 2, 1), sequential("/a-"));
    assert_eq!(driver.children("/").len(), 3);
}

#[test]
fn write_above_the_outcome_count_limit_keeps_its_number_for_a_retry() {
    let mut driver = Driver::with_limits(Limits { session_outcomes_max: 2, ..Limits::DEFAULT });
    let alice = driver.open();
    driver.accepted(&numbered(&alice, 1, 0), sequential("/a-"));
    driver.accepted(&numbered(&alice, 2, 0), sequential("/a-"));

    driver.refused(&numbered(&alice, 3, 0), sequential("/a-"), Refusal::LimitExceeded);
    driver.refused(&numbered(&alice, 4, 0), sequential("/a-"), Refusal::Gap);
    driver.accepted(&numbered(&alice, 3, 1), sequential("/a-"));
}

#[test]
fn write_above_the_outcome_size_limit_consumes_its_number() {
    let mut driver = Driver::with_limits(Limits { session_outcome_bytes_max: 1, ..Limits::DEFAULT });
    let alice = driver.open();
    driver.accepted(&numbered(&alice, 1, 0), sequential("/a-"));

    driver.refused(&numbered(&alice, 2, 0), sequential("/a-"), Refusal::LimitExceeded);
    driver.refused(&numbered(&alice, 2, 1), sequential("/a-"), Refusal::LimitExceeded);
    driver.accepted(&numbered(&alice, 3, 2), sequential("/a-"));
}

#[test]
fn write_numbers_are_per_session() {
    let mut driver = Driver::new();
    let alice = driver.open();
    let bob = driver.open();

    driver.accepted(&numbered(&alice, 1, 0), sequential("/a-"));
    driver.accepted(&numbered(&bob, 1, 0), sequential("/b-"));
    driver.accepted(&alice, sequential("/a-"));

    assert_eq!(driver.tree.session(alice.session).unwrap().next_write, 2);
    assert_eq!(driver.tree.session(bob.session).unwrap().next_write, 2);
}

#[test]
fn each_proposal_of_a_stream_is_applied_once_and_in_order() {
    let mut tree = Tree::new(Limits::DEFAULT);
    let mut zxid = Zxid(0);
    let mut apply = |member, incarnation, seq| {
        let position = StreamPosition { member: MemberId(member), incarnation, seq };
        let op = Op::ExpireSession { session: SessionId(1), attachment: 1, nodes_max: 1 };
        let applied = tree.apply(&Command { lane: position, stamp_ms: 0, author: Author::default(), op });
        zxid = zxid.next();
        assert_eq!(tree.zxid(), zxid, "every command consumes a zxid");
        applied
    };
    let is_fresh = |applied| matches!(applied, Applied::Fresh { .. });

    assert_eq!(apply(7, 3, 2), Applied::Gap);
    assert!(is_fresh(apply(7, 3, 1)));
    assert_eq!(apply(7, 3, 1), Applied::Repeat);
    assert_eq!(apply(7, 3, 3), Applied::Gap);
    assert!(is_fresh(apply(7, 3, 2)));
    assert!(is_fresh(apply(8, 1, 1)), "each member has its own stream");
    assert_eq!(apply(7, 2, 3), Applied::Repeat, "an earlier incarnation is ignored");
    assert_eq!(apply(7, 9, 2), Applied::Gap);
    assert!(is_fresh(apply(7, 3, 3)), "a gap does not start the next incarnation");
    assert!(is_fresh(apply(7, 9, 1)));
    assert_eq!(apply(7, 3, 4), Applied::Repeat);
    assert_eq!(apply(7, 9, 0), Applied::Repeat);

    let next = |incarnation| tree.next_in_lane(MemberId(7), incarnation);
    assert_eq!((next(8), next(9), next(10)), (None, Some(2), Some(1)));
    assert_eq!(tree.next_in_lane(MemberId(5), 1), Some(1));
}

#[test]
fn duplicate_proposal_changes_only_the_zxid() {
    let mut driver = Driver::new();
    let alice = driver.open();
    let position = StreamPosition { member: MemberId(1), incarnation: 1, seq: 1 };
    let op = Op::SetData(set("/", "x", -1));

    let applied = driver.tree.apply(&Command { lane: position, stamp_ms: 0, author: alice.clone(), op });

    assert_eq!(applied, Applied::Repeat);
    assert_eq!(driver.stat("/").version, 0);
    assert_eq!(driver.tree.zxid(), Zxid(2));
}

#[test]
fn registration_replaces_the_disk_but_keeps_the_first_ensemble_id() {
    let mut driver = Driver::new();
    let register = |member, disk_id, ensemble_id| Op::RegisterMember { member: MemberId(member), disk_id, ensemble_id };
    assert_eq!((driver.tree.ensemble_id(), driver.tree.disk_of(MemberId(2))), (None, None));

    driver.own(register(2, 20, 7));
    driver.own(register(1, 10, 8));
    let done = driver.own(register(2, 21, 9));

    assert_eq!((done.outcome, done.changes), (Ok(Reply::Done), vec![]));
    assert_eq!(driver.tree.ensemble_id(), Some(7));
    assert_eq!(driver.tree.disks().collect::<Vec<_>>(), [(MemberId(1), 10), (MemberId(2), 21)]);
    assert_eq!(driver.tree.disk_of(MemberId(2)), Some(21));
}

#[test]
fn registering_a_new_disk_resets_the_proposal_stream() {
    let mut driver = Driver::new();
    let register = |disk_id| Op::RegisterMember { member: MemberId(2), disk_id, ensemble_id: 7 };
    let alice = driver.open();
    let op = Op::Create(create("/a", CreateMode::Persistent));
    let command = |incarnation, seq| {
        let position = StreamPosition { member: MemberId(2), incarnation, seq };
        Command { lane: position, stamp_ms: 0, author: alice.clone(), op: op.clone() }
    };
    driver.own(register(20));
    assert!(matches!(driver.tree.apply(&command(9, 1)), Applied::Fresh { .. }));

    driver.own(register(20));
    assert_eq!(driver.tree.apply(&command(9, 1)), Applied::Repeat);
    driver.own(register(21));

    assert_eq!(driver.tree.next_in_lane(MemberId(2), 3), Some(1));
    assert!(matches!(driver.tree.apply(&command(3, 1)), Applied::Fresh { .. }));
}

#[test]
fn rejected_write_has_its_own_zxid_and_outcome() {
    let mut driver = Driver::new();
    let alice = driver.open();

    let done = driver.apply(&alice, Op::Delete(delete("/no", -1)));

    assert_eq!(done.zxid, driver.tree.zxid());
    assert_eq!(done.outcome, Err(Refused { reason: Refusal::NoNode, failed_op: None }));
}
