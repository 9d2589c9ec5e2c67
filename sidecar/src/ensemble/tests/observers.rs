//! What can only be done to an observer from inside, and observers that keep to no rule.

use std::time::Duration;

use futures_util::{
    FutureExt, StreamExt,
    future::{join_all, try_join_all},
    stream,
};
use openraft::EntryPayload;
use quorate_proto::peer;
use quorate_tree::{Author, Command, LEVEL_MAX, Lane, MemberId, OBSERVER_LANES_MAX, Op, SessionId};
use tokio::{net::TcpStream, time::timeout};

use super::{PATIENCE, set};
use crate::{
    ensemble::{
        codec::{self, command::encode_proposal, types::Entry},
        handle::Ensemble,
        peers,
        pending::{keepalives::TouchError, proposal_stream::FRAME_BYTES_MAX, relayed::WINDOW_BYTES},
    },
    storage::{EntryId, LogEntry},
    testing::TestEnsemble,
};

async fn member_and_observer() -> (TestEnsemble, Ensemble, Ensemble) {
    let kit = TestEnsemble::builder().members(1).observers(1).tick(Duration::from_secs(2)).start().await.unwrap();
    let [member, observer] = [1, 2].map(|id| kit.parts(id).0.ensemble().clone());
    (kit, member, observer)
}

async fn open_session(through: &Ensemble) {
    let op = Op::OpenSession { timeout_ms: 600_000, password: vec![7; 16].into(), client_name: "test".into() };
    timeout(PATIENCE, through.ask(op)).await.unwrap().unwrap().outcome.unwrap();
}

#[tokio::test]
async fn observers_move_back_up_when_a_member_returns_and_then_stay() {
    let mut kit = TestEnsemble::builder().members(3).observers(4).feed_max(1).start().await.unwrap();
    // The depths of the observers, and the depth of the free slot that each of them knows.
    let tree = |kit: &TestEnsemble| {
        let states = kit.observers().map(|id| kit.parts(id).0.ensemble().feed_state());
        let mut tree: Vec<_> =
            states.map(|state| (state.path.len().saturating_sub(1), state.free_slot_depth)).collect();
        tree.sort_unstable();
        tree
    };
    let follower = kit.leader().await.unwrap() % 3 + 1;
    kit.kill(follower);
    until(|| tree(&kit) == [(1, 5), (2, 5), (3, 5), (4, 5)]).await;

    kit.restart(follower).await.unwrap();

    // No free slot is above any observer, so none has a reason to move again.
    until(|| tree(&kit) == [(1, 3), (1, 3), (2, 3), (2, 3)]).await;
    kit.shutdown().await;
}

#[tokio::test]
async fn a_copy_that_differs_is_replaced() {
    let (kit, member, observer) = member_and_observer().await;
    kit.agreed().await.unwrap();
    let lane = Lane { member: MemberId(9), incarnation: 1, seq: 1 };
    let stray = Command { lane, stamp_ms: 0, author: Author::default(), op: Op::EnrolObserver };
    observer.parts.replica.with_tree_mut(|tree| drop(tree.apply(&stray)));

    open_session(&member).await;

    kit.agreed().await.unwrap();
    assert!(kit.config(2).data_dir.join("set-aside").exists());
    open_session(&observer).await;
}

#[tokio::test]
async fn what_was_open_in_a_stream_that_was_closed_is_applied_once_in_the_next() {
    let (kit, member, observer) = member_and_observer().await;
    open_session(&observer).await;
    let first = observer.parts.proposals.incarnation();
    kit.cut_off(2).unwrap();

    tokio::join!(open_session(&observer), async {
        try_join_all((0..OBSERVER_LANES_MAX).map(|_| member.ask(Op::EnrolObserver))).await.unwrap();
        kit.reconnect(2).unwrap();
    });

    assert!(observer.parts.proposals.incarnation() > first);
    assert_eq!(kit.status(1).unwrap().sessions, 2);
}

#[tokio::test]
async fn who_proposes_what_no_observer_may_is_sent_away_and_harms_nobody() {
    let (kit, member, observer) = member_and_observer().await;
    let address = kit.parts(1).1.feed.as_ref().unwrap().address.to_string();
    let number = member.ask(Op::EnrolObserver).await.unwrap().zxid.0;
    let of = |member, op| {
        encode_proposal(Lane { member, incarnation: number, seq: 1 }, Author::default(), op, String::new())
    };
    let (before, _) = kit.agreed().await.unwrap();

    for proposal in [
        "no proposal".into(),
        of(MemberId(1), set("/", 1)),
        of(MemberId::OBSERVER, Op::RaiseLevel { level: LEVEL_MAX }),
        of(MemberId::OBSERVER, Op::RegisterMember { member: MemberId(1), disk_id: 7, ensemble_id: 7 }),
        of(
            MemberId::OBSERVER,
            Op::ChangeMembers { members: [(MemberId(5), "x:1".into())].into(), replaces: Default::default() },
        ),
    ] {
        let me = peer::Observer { process: 7, level_max: LEVEL_MAX, ..Default::default() };
        let opening = peer::StreamOpening { greeting: None, kind: peer::StreamKind::Uplink.into(), observer: Some(me) };
        let frames = [peer::UpFrame::default(), peer::UpFrame { proposals: vec![proposal], ..Default::default() }];
        let (socket, frames) =
            (TcpStream::connect(&address).await.unwrap(), stream::iter(frames).chain(stream::pending()));
        let answers = peers::stream::open::<_, _, peer::DownFrame>(socket, opening, frames).await.unwrap();

        let heard = timeout(PATIENCE, answers.take_while(|answer| std::future::ready(answer.is_ok())).count()).await;
        assert!(heard.unwrap() >= 2, "it had a place");
    }

    open_session(&observer).await;
    assert_eq!(kit.agreed().await.unwrap().0, before + 2, "a lane and a session");
}

#[tokio::test]
async fn an_observer_that_is_ahead_of_the_whole_ensemble_fetches_a_new_copy() {
    let (mut kit, _, observer) = member_and_observer().await;
    kit.agreed().await.unwrap();
    kit.cut_off(2).unwrap();
    let log = observer.parts.source.log();
    let last = log.state().last.unwrap();
    let entry = Entry { log_id: codec::log_id_of(last.term, last.index + 1), payload: EntryPayload::Blank };
    let never_committed =
        LogEntry { id: EntryId { index: last.index + 1, ..last }, payload: codec::encode_entry(&entry) };
    log.append(vec![never_committed], |_written| ()).await.unwrap();
    kit.stop(2).await.unwrap();

    kit.restart(2).await.unwrap();

    kit.ready().await.unwrap();
    assert!(kit.parts(2).0.ensemble().kept_aside().is_some());
}

/// Meanwhile more is written; then also another snapshot, for which the first one and the log behind it may go.
#[tokio::test]
async fn who_joins_misses_nothing_at_whichever_moment_its_feeder_is_held() {
    let builder = TestEnsemble::builder().members(1).observers(1).snapshot_log_bytes(1 << 10);
    let mut kit = builder.tick(Duration::from_secs(2)).start().await.unwrap();
    let member = kit.parts(1).0.ensemble().clone();
    member.take_snapshot().await.unwrap();
    let point = |moment| format!("{}:{moment}", member.parts.process);

    for moment in ["before-snapshot", "in-snapshot", "after-snapshot", "before-entries", "after-entries"] {
        for snapshots in [0, 3] {
            kit.kill(2);
            kit.wipe(2).unwrap();
            until(|| member.parts.slots.taken() == 0).await;
            open_session(&member).await;
            let (tell, mut held) = tokio::sync::mpsc::channel(1);
            fail::cfg_callback(point("held"), move || _ = tell.try_send(())).unwrap();
            fail::cfg(point(moment), "return").unwrap();
            kit.restart(2).await.unwrap();
            timeout(PATIENCE, held.recv()).await.expect(moment);

            for _ in 0..snapshots {
                join_all((0..20).map(|_| open_session(&member))).await;
                member.take_snapshot().await.unwrap();
            }
            open_session(&member).await;
            fail::remove(point(moment));

            kit.ready().await.unwrap();
            kit.agreed().await.unwrap();
            assert!(!kit.config(2).data_dir.join("set-aside").exists(), "its copy differed: {moment}, {snapshots}");
        }
    }
}

/// The turn of its stream never comes. The election timeout is so long that it does not give its upstream up within the test.
#[tokio::test]
async fn an_observer_that_waits_for_a_write_or_a_read_does_not_wait_for_its_turn() {
    let builder = TestEnsemble::builder().members(1).observers(1).tick(Duration::from_secs(20));
    let kit = builder.election_timeout(Duration::from_secs(4)).start().await.unwrap();
    let [member, observer] = [1, 2].map(|id| kit.parts(id).0.ensemble().clone());
    let point = |moment| format!("{}:{moment}", member.parts.process);
    let (tell, mut held) = tokio::sync::mpsc::channel(1);
    fail::cfg_callback(point("held"), move || _ = tell.try_send(())).unwrap();
    fail::cfg(point("at-turn"), "return").unwrap();

    open_session(&observer).await;

    open_session(&member).await;
    timeout(PATIENCE, held.recv()).await.unwrap();
    let index = timeout(PATIENCE, observer.barrier()).await.unwrap().unwrap();
    until(|| observer.parts.replica.applied().borrow().log_index >= index).await;
    assert_eq!(kit.status(2).unwrap().sessions, 2);
}

#[tokio::test]
async fn observer_that_gets_no_log_entries_answers_no_heartbeat() {
    let (kit, member, observer) = member_and_observer().await;
    let open = Op::OpenSession { timeout_ms: 600_000, password: vec![7; 16].into(), client_name: "test".into() };
    let session = SessionId::opened_by(MemberId(1), member.ask(open).await.unwrap().zxid);
    kit.agreed().await.unwrap();
    let point = format!("{}:before-entries", member.parts.process);
    fail::cfg(&point, "return").unwrap();
    open_session(&member).await;

    let heartbeat = tokio::spawn(observer.touch(session));

    until(|| observer.is_stalled()).await;
    assert!(!heartbeat.is_finished());
    fail::remove(&point);
    assert_eq!(timeout(PATIENCE, heartbeat).await.unwrap().unwrap(), Ok(()));
    assert!(!observer.is_stalled());
}

#[tokio::test]
async fn observer_reopens_a_replication_stream_that_delivers_nothing() {
    let builder = TestEnsemble::builder().members(1).observers(1).election_timeout(Duration::from_millis(200));
    let kit = builder.start().await.unwrap();
    let [member, observer] = [1, 2].map(|id| kit.parts(id).0.ensemble().clone());
    kit.agreed().await.unwrap();
    // Holds the current stream at its next turn. A new stream sends what is missing before it takes a turn.
    let point = format!("{}:at-turn", member.parts.process);
    fail::cfg(&point, "return").unwrap();

    open_session(&member).await;

    let index = member.parts.replica.applied().borrow().log_index;
    until(|| observer.parts.replica.applied().borrow().log_index >= index).await;
    fail::remove(&point);
}

/// Three observers in a row whose member is cut off, with the first and the last of them.
async fn three_hops_without_answers() -> (TestEnsemble, Ensemble, Ensemble) {
    let builder = TestEnsemble::builder().members(1).observers(3).feed_max(1).tick(Duration::from_secs(20));
    let kit = builder.election_timeout(Duration::from_secs(12)).start().await.unwrap();
    let at = |hops| kit.observers().find(|id| kit.status(*id).unwrap().hops == hops);
    until(|| at(3).is_some()).await;
    let [top, deepest] = [1, 3].map(|hops| kit.parts(at(hops).unwrap()).0.ensemble().clone());
    // It has a stream then.
    open_session(&deepest).await;
    kit.cut_off(1).unwrap();
    (kit, top, deepest)
}

/// If one waited at each hop for the answer to the one before, the longest wait would double from hop to hop.
#[tokio::test]
async fn heartbeats_and_reads_pass_three_hops_while_earlier_ones_are_unanswered() {
    let (kit, top, deepest) = three_hops_without_answers().await;

    let mut reads = Vec::new();
    for nth in 1..=5 {
        reads.push(deepest.barrier());
        drop(deepest.touch(SessionId(7)));
        until(|| top.parts.barriers.unanswered() >= nth && top.parts.keepalives.unanswered() >= nth).await;
    }

    kit.reconnect(1).unwrap();
    timeout(PATIENCE, try_join_all(reads)).await.unwrap().unwrap();
}

#[tokio::test]
async fn heartbeats_and_reads_from_below_share_the_next_question_of_a_relay_and_wait_for_its_answer() {
    let (kit, top, deepest) = three_hops_without_answers().await;
    let (barriers, keepalives) = (&top.parts.barriers, &top.parts.keepalives);
    let (mut reads, mut heartbeats) = (Vec::new(), Vec::new());
    // So many may be on their way.
    for nth in 1..=16 {
        reads.push(top.barrier().boxed());
        drop(top.touch(SessionId(7)));
        until(|| barriers.unanswered() >= nth && keepalives.unanswered() >= nth).await;
    }
    let before = (barriers.waiting(), keepalives.waiting());

    for nth in 1..=5 {
        reads.push(deepest.barrier().boxed());
        heartbeats.push(deepest.touch(SessionId(100 + nth as u64)).boxed());
        until(|| barriers.waiting() >= before.0 + nth && keepalives.waiting() >= before.1 + nth).await;
    }

    assert_eq!((barriers.unanswered(), keepalives.unanswered()), (16, 16));
    assert!(reads.iter_mut().all(|read| read.now_or_never().is_none()));
    assert!(heartbeats.iter_mut().all(|heartbeat| heartbeat.now_or_never().is_none()));
    kit.reconnect(1).unwrap();
    timeout(PATIENCE, try_join_all(reads)).await.unwrap().unwrap();
    let answers = timeout(PATIENCE, join_all(heartbeats)).await.unwrap();
    assert!(!answers.contains(&Err(TouchError::Stopped)), "{answers:?}");
}

#[tokio::test]
async fn writes_wait_at_their_observer_and_heartbeats_and_reads_pass_them() {
    let (kit, top, deepest) = three_hops_without_answers().await;
    let mut writes = try_join_all((0..20).map(|_| deepest.ask(set("/", WINDOW_BYTES)))).boxed();
    assert!((&mut writes).now_or_never().is_none());
    until(|| top.parts.relayed.bytes() >= WINDOW_BYTES).await;

    let mut reads = Vec::new();
    for nth in 1..=5 {
        reads.push(deepest.barrier());
        drop(deepest.touch(SessionId(7)));
        until(|| top.parts.barriers.unanswered() >= nth && top.parts.keepalives.unanswered() >= nth).await;
    }

    assert!(top.parts.relayed.bytes() <= WINDOW_BYTES + FRAME_BYTES_MAX);
    kit.reconnect(1).unwrap();
    timeout(PATIENCE, writes).await.unwrap().unwrap();
}

async fn until(holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(PATIENCE, waiting).await.unwrap();
}
