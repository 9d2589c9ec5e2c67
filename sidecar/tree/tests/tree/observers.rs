//! Tests of the proposal streams of observers.

use quorate_tree::{
    Applied, Author, Command, MemberId, OBSERVER_LANES_MAX, OBSERVER_LEVEL, Op, Refusal, Reply, StreamPosition, Tree,
};

use crate::{
    driver::Driver,
    snapshots::{load, parts},
};

fn open_session(tree: &mut Tree, number: u64, seq: u64) -> Applied {
    let op = Op::OpenSession { timeout_ms: 4_000, password: vec![7; 16].into(), client_name: String::new() };
    let position = StreamPosition { member: MemberId::OBSERVER, incarnation: number, seq };
    tree.apply(&Command { lane: position, stamp_ms: 1, author: Author::default(), op })
}

#[test]
fn observer_streams_are_ordered_independently_and_survive_a_snapshot() {
    let mut driver = Driver::new();
    assert_eq!(driver.own(Op::EnrolObserver).outcome.unwrap_err().reason, Refusal::BadArguments);
    driver.own(Op::RaiseLevel { level: OBSERVER_LEVEL });
    let [one, other] = [(); 2].map(|()| driver.own(Op::EnrolObserver).zxid.0);
    let Applied::Fresh { outcome: Ok(Reply::Opened { session, .. }), .. } = open_session(&mut driver.tree, other, 1)
    else {
        panic!("the proposal was not applied");
    };
    assert_eq!(session.0 >> 56, 254);

    let tree = &mut load(&parts(&mut driver.tree, 100)).unwrap();

    assert!(matches!(open_session(tree, other, 1), Applied::Repeat));
    assert!(matches!(open_session(tree, one, 2), Applied::Gap));
    assert!(matches!(open_session(tree, one, 1), Applied::Fresh { .. }));
    assert!(matches!(open_session(tree, other, 2), Applied::Fresh { .. }));
    assert!(matches!(open_session(tree, other + 1, 1), Applied::Repeat), "that stream was never opened");
    assert_eq!(tree.digest(), tree.digest_recomputed());
}

#[test]
fn oldest_observer_stream_is_closed_permanently_at_the_limit() {
    let mut driver = Driver::new();
    driver.own(Op::RaiseLevel { level: OBSERVER_LEVEL });
    let tree = &mut driver.tree;
    let first = tree.zxid().0 + 1;
    for seq in 1..=OBSERVER_LANES_MAX as u64 + 1 {
        let position = StreamPosition { member: MemberId(9), incarnation: 1, seq };
        tree.apply(&Command { lane: position, stamp_ms: 1, author: Author::default(), op: Op::EnrolObserver });
    }

    assert_eq!(tree.next_in_lane(MemberId::OBSERVER, first), None);
    assert!(matches!(open_session(tree, first, 1), Applied::Repeat));
    assert!(matches!(open_session(tree, first + 1, 1), Applied::Fresh { .. }));
    assert_eq!(load(&parts(tree, 100)).unwrap().digest(), tree.digest_recomputed());
}
