//! Observer tests that need internal access: corrupted replicas, paused streams, and misbehaving observers.

use std::time::Duration;

use futures_util::{
    FutureExt, StreamExt,
    future::{join_all, try_join_all},
    stream,
};
use openraft::EntryPayload;
use quorate_proto::peer;
use quorate_tree::{
    Author, Command, LEVEL_MAX, LEVEL_MIN, MemberId, OBSERVER_LANES_MAX, Op, SessionId, StreamPosition,
};
use tokio::{net::TcpStream, time::timeout};

use super::{PATIENCE, set};
use crate::{
    ensemble::{
        codec::{self, command::encode_proposal, types::Entry},
        handle::Ensemble,
        peers,
        pending::{keepalives::KeepaliveError, proposal_stream::FRAME_BYTES_MAX, relayed::WINDOW_BYTES},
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

#[quorate_testkit::test]
#[ignore = "second tier: long"]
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

    // No free slot is closer to the members than any observer, so none moves again.
    until(|| tree(&kit) == [(1, 3), (1, 3), (2, 3), (2, 3)]).await;
    kit.shutdown().await;
}

/// The member still answers heartbeats, so it stays ready for longer than a session lasts.
#[quorate_testkit::test(worker_threads = 2)]
async fn observer_leaves_a_ready_member_whose_replica_is_stalled() {
    let kit = TestEnsemble::builder().members(3).observers(1).tick(Duration::from_secs(2)).start().await.unwrap();
    let ensemble = |id| kit.parts(id).0.ensemble().clone();
    let leader = kit.leader().await.unwrap();
    let feeds_observer = |id: &u8| *id != leader && ensemble(*id).status().fed == 1;
    until(|| (1..=3).any(|id| feeds_observer(&id))).await;
    let upstream = ensemble((1..=3).find(feeds_observer).unwrap());
    let observer = ensemble(4);
    let op = Op::OpenSession { timeout_ms: 600_000, password: vec![7; 16].into(), client_name: "test".into() };
    observer.ask(op).await.unwrap().outcome.unwrap();
    let session = observer.parts.replica.read(|tree| tree.sessions().next().unwrap().session);
    let (resume, resumed) = tokio::sync::oneshot::channel::<()>();
    let raft = &upstream.voter().unwrap().raft;
    raft.external_state_machine_request(|_machine| resumed.map(drop).boxed()).await.unwrap();
    open_session(&ensemble(leader)).await;

    timeout(PATIENCE, observer.touch(session)).await.unwrap().unwrap();

    assert!(upstream.readiness().borrow().is_ready(), "the observer waited until the member was not ready");
    drop(resume);
    kit.shutdown().await;
}

#[quorate_testkit::test]
async fn diverged_observer_replica_is_replaced() {
    let (kit, member, observer) = member_and_observer().await;
    kit.agreed().await.unwrap();
    let position = StreamPosition { member: MemberId(9), incarnation: 1, seq: 1 };
    let stray = Command { lane: position, stamp_ms: 0, author: Author::default(), op: Op::EnrolObserver };
    observer.parts.replica.with_tree_mut(|tree| drop(tree.apply(&stray)));

    open_session(&member).await;

    kit.agreed().await.unwrap();
    assert!(kit.settings(2).storage.data_dir.join("set-aside").exists());
    open_session(&observer).await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn proposal_pending_in_an_evicted_observer_stream_is_applied_once() {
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

#[quorate_testkit::test]
async fn observer_with_a_forbidden_proposal_is_disconnected() {
    let (kit, member, observer) = member_and_observer().await;
    let address = kit.parts(1).1.feed.as_ref().unwrap().address.to_string();
    let number = member.ask(Op::EnrolObserver).await.unwrap().zxid.0;
    let of = |member, op| {
        encode_proposal(StreamPosition { member, incarnation: number, seq: 1 }, Author::default(), op, String::new())
    };
    let (before, _) = kit.agreed().await.unwrap();

    for proposal in [
        "no proposal".into(),
        of(MemberId(1), set("/", 1)),
        of(MemberId::OBSERVER, Op::RaiseLevel { level: LEVEL_MAX }),
        of(MemberId::OBSERVER, Op::AdvanceZxid { clock_ms: i64::MAX }),
        of(MemberId::OBSERVER, Op::RegisterMember { member: MemberId(1), disk_id: 7, ensemble_id: 7 }),
        of(
            MemberId::OBSERVER,
            Op::ChangeMembers { members: [(MemberId(5), "x:1".into())].into(), replaces: Default::default() },
        ),
    ] {
        let me = peer::Observer { process: 7, level_max: LEVEL_MAX, ..Default::default() };
        let opening = peer::StreamOpening { greeting: None, kind: peer::StreamKind::Uplink.into(), observer: Some(me) };
        let frames = [peer::UpFrame::default(), peer::UpFrame { proposals: vec![proposal], ..Default::default() }];
        let socket = TcpStream::connect(&address).await.unwrap();
        let frames = stream::iter(frames).chain(stream::pending());
        let answers = peers::stream::open::<_, _, peer::DownFrame>(socket, opening, frames).await.unwrap();

        let heard = timeout(PATIENCE, answers.take_while(|answer| std::future::ready(answer.is_ok())).count()).await;
        assert!(heard.unwrap() >= 2, "the observer was given a slot");
    }

    open_session(&observer).await;
    assert_eq!(kit.agreed().await.unwrap().0, before + 2, "only an enrollment and a session were applied");
}

#[quorate_testkit::test]
async fn observer_that_is_too_old_is_rejected_with_the_version_that_it_needs() {
    let (kit, ..) = member_and_observer().await;
    let socket = TcpStream::connect(kit.parts(1).1.feed.as_ref().unwrap().address.to_string()).await.unwrap();
    let me = peer::Observer { process: 7, level_max: LEVEL_MIN - 1, ..Default::default() };
    let opening = peer::StreamOpening { greeting: None, kind: peer::StreamKind::Uplink.into(), observer: Some(me) };

    let frames = stream::pending::<peer::UpFrame>();
    let answers = peers::stream::open::<_, _, peer::DownFrame>(socket, opening, frames).await;

    let offer = std::pin::pin!(answers.unwrap()).next().await.unwrap().unwrap().offer.unwrap();
    assert!(offer.refusal.contains("version 0.9.0 or later"), "{offer:?}");
}

#[quorate_testkit::test]
async fn observer_ahead_of_the_ensemble_discards_its_replica() {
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
    assert!(kit.parts(2).0.ensemble().quarantine_dir().is_some());
}

/// While the upstream is paused, more entries are written, and in one variant snapshots that purge the log.
#[quorate_testkit::test]
async fn new_observer_misses_no_entry_wherever_its_upstream_pauses() {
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
            assert!(
                !kit.settings(2).storage.data_dir.join("set-aside").exists(),
                "the replica diverged: {moment}, {snapshots}"
            );
        }
    }
}

/// The rate limiter never releases this stream, and the election timeout is too long for the observer to reconnect.
#[quorate_testkit::test]
async fn entries_that_an_observer_awaits_bypass_the_rate_limiter() {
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

#[quorate_testkit::test]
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

#[quorate_testkit::test]
async fn observer_reopens_a_replication_stream_that_delivers_nothing() {
    let builder = TestEnsemble::builder().members(1).observers(1).election_timeout(Duration::from_millis(200));
    let kit = builder.start().await.unwrap();
    let [member, observer] = [1, 2].map(|id| kit.parts(id).0.ensemble().clone());
    kit.agreed().await.unwrap();
    // Pause the current stream at its rate limiter. A new stream sends the missing entries before it gets there.
    let point = format!("{}:at-turn", member.parts.process);
    fail::cfg(&point, "return").unwrap();

    open_session(&member).await;

    let index = member.parts.replica.applied().borrow().log_index;
    until(|| observer.parts.replica.applied().borrow().log_index >= index).await;
    fail::remove(&point);
}

#[quorate_testkit::test]
async fn observer_reopens_a_replication_stream_that_delivers_nothing_from_its_start() {
    let builder = TestEnsemble::builder().members(1).observers(1).election_timeout(Duration::from_millis(200));
    let kit = builder.start().await.unwrap();
    let member = kit.parts(1).0.ensemble().clone();
    kit.agreed().await.unwrap();
    // The first frame of each new stream is held at the same point as the next frame of the current one.
    let point = format!("{}:before-entries", member.parts.process);
    fail::cfg(&point, "return").unwrap();
    let slot = || member.parts.slots.get(kit.parts(2).0.ensemble().parts.process);

    open_session(&member).await;

    for _ in 0..2 {
        until(|| slot().is_some_and(|slot| !slot.end.is_cancelled())).await;
        timeout(PATIENCE, slot().unwrap().end.cancelled()).await.unwrap();
    }
    fail::remove(&point);
    kit.agreed().await.unwrap();
}

/// Builds a chain of three observers whose member is partitioned. Returns the first and the last observer.
async fn three_hops_without_answers() -> (TestEnsemble, Ensemble, Ensemble) {
    let builder = TestEnsemble::builder().members(1).observers(3).feed_max(1).tick(Duration::from_secs(20));
    let kit = builder.election_timeout(Duration::from_secs(12)).start().await.unwrap();
    let at = |hops| kit.observers().find(|id| kit.status(*id).unwrap().hops == hops);
    until(|| at(3).is_some()).await;
    let [top, deepest] = [1, 3].map(|hops| kit.parts(at(hops).unwrap()).0.ensemble().clone());
    // This write makes the last observer enroll its proposal stream.
    open_session(&deepest).await;
    kit.cut_off(1).unwrap();
    (kit, top, deepest)
}

/// If each hop waited for the previous response, the worst-case latency would double at every hop.
#[quorate_testkit::test]
async fn keepalives_and_barriers_are_pipelined_across_three_hops() {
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

#[quorate_testkit::test]
async fn relay_at_its_limit_batches_downstream_keepalives_and_barriers() {
    let (kit, top, deepest) = three_hops_without_answers().await;
    let barriers = &top.parts.barriers;
    let keepalives = &top.parts.keepalives;
    let mut reads = Vec::new();
    let mut heartbeats = Vec::new();
    // Fill the relay's limit of requests in flight.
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
    assert!(!answers.contains(&Err(KeepaliveError::Stopped)), "{answers:?}");
}

#[quorate_testkit::test]
async fn full_write_window_does_not_block_keepalives_and_barriers() {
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
