//! Callers that impersonate a member, and members that send invalid requests.

use bytes::Bytes;
use futures_util::StreamExt;
use prost::Message;
use quorate_proto::peer::{self, peer_client::PeerClient};
use tokio::net::TcpStream;
use tonic::{Code, transport::Channel};

use super::*;
use crate::ensemble::{
    codec::command::encode_proposal,
    identity::{handshake::request, refusal::PeerRefusal},
    peers::stream,
};

/// Fetches a member's handshake, which any caller can obtain and then replay.
async fn handshake_of(cluster: &Cluster, member: u8) -> peer::Greeting {
    asked(cluster, member, peer::Greeting::default()).await
}

async fn asked(cluster: &Cluster, member: u8, handshake: peer::Greeting) -> peer::Greeting {
    caller(cluster, member).await.greet(handshake).await.unwrap().into_inner()
}

async fn caller(cluster: &Cluster, member: u8) -> PeerClient<Channel> {
    PeerClient::connect(format!("http://{}", cluster.peers[&MemberId(member)])).await.unwrap()
}

/// Sends proposals to the leader over the authenticated link of member `from`, and waits until the stream is closed.
async fn propose_as(cluster: &Cluster, from: u8, leader: u8, proposals: Vec<Bytes>) {
    let frame = peer::ForwardFrame { proposals, ..peer::ForwardFrame::default() };
    let frames = futures_util::stream::iter([frame]).chain(futures_util::stream::pending());
    let link = cluster.member(from).link(leader);
    let answers = link.exchange::<_, peer::LeaderFrame>(peer::StreamKind::Forward, 0, frames).await.unwrap();
    let ended = answers.take_while(|answer| std::future::ready(answer.is_ok())).for_each(|_| std::future::ready(()));
    timeout(PATIENCE, ended).await.expect("the leader closes a stream with an invalid proposal");
}

/// If such a proposal were committed, it would stop every member that applies it, again after each restart.
#[quorate_testkit::test(worker_threads = 2)]
async fn undecodable_proposal_is_not_committed() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let other = cluster.followers(leader)[0];

    let without_op = peer::Proposal {
        member: other.into(),
        incarnation: handshake_of(&cluster, other).await.incarnation,
        lane_seq: 1_000,
        command: Some(peer::Command::default()),
        traceparent: String::new(),
    };
    for proposal in [without_op.encode_to_vec(), vec![0xff; 10]] {
        propose_as(&cluster, other, leader, vec![proposal.into()]).await;
    }

    let running = cluster.member(leader);
    let session = timeout(PATIENCE, running.open_session(40_000)).await.unwrap();
    timeout(PATIENCE, running.write(session, create("/n"))).await.unwrap();
    cluster.agreed("/").await;
    cluster.stop().await;
}

/// Returns the status code with which a member rejects an attempt to open a stream.
async fn refusal(cluster: &Cluster, member: u8, handshake: Option<peer::Greeting>, kind: peer::StreamKind) -> Code {
    let opening = peer::StreamOpening { observer: None, greeting: handshake, kind: kind.into() };
    let socket = TcpStream::connect(&cluster.peers[&MemberId(member)]).await.unwrap();
    let frames = futures_util::stream::pending::<peer::ForwardFrame>();
    stream::open::<_, _, peer::LeaderFrame>(socket, opening, frames).await.map(|_| ()).unwrap_err().code()
}

#[quorate_testkit::test(worker_threads = 2)]
async fn unauthenticated_and_unknown_streams_are_rejected_with_a_reason() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let known = handshake_of(&cluster, leader).await;
    let link = cluster.member(cluster.followers(leader)[0]).link(leader);

    let frames = futures_util::stream::pending::<peer::ForwardFrame>();
    let unknown_kind = link.exchange::<_, peer::LeaderFrame>(peer::StreamKind::Unspecified, 0, frames).await;
    let refused = unknown_kind.map(|_| ()).unwrap_err().to_string();
    assert!(refused.contains("unsupported peer stream type"), "{refused}");
    let append = peer::StreamKind::Append;
    assert_eq!(refusal(&cluster, leader, Some(known.clone()), append).await, Code::Unauthenticated);
    let other_list = peer::Greeting { list_hash: known.list_hash + 1, ..known };
    assert_eq!(refusal(&cluster, leader, Some(other_list), append).await, Code::FailedPrecondition);
    assert_eq!(refusal(&cluster, leader, None, append).await, Code::FailedPrecondition);
    cluster.stop().await;
}

/// A single forged proposal in a member's stream would make that member treat its disk as stale and stop.
#[quorate_testkit::test(worker_threads = 2)]
async fn replayed_handshake_does_not_authenticate_a_caller() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [victim, other] = cluster.followers(leader)[..] else { panic!() };
    let session = cluster.member(victim).open_session(40_000).await;
    let own = handshake_of(&cluster, victim).await;
    // The leader gives any caller that claims to be the victim its next sequence number and a key hash.
    let told = asked(&cluster, leader, own.clone()).await;
    let past = told.past.unwrap();
    assert_eq!(told.call_key_hash.len(), 32);

    let forward = peer::StreamKind::Forward;
    for call_key in [Bytes::new(), told.call_key_hash, own.call_key_hash.clone()] {
        let handshake = peer::Greeting { call_key, past: None, ..own.clone() };
        let proposals = (past.next_seq..past.next_seq + 10).map(|seq| {
            let position =
                quorate_tree::StreamPosition { member: MemberId(victim), incarnation: past.incarnation, seq };
            let op = create(&format!("/forged{seq}"));
            encode_proposal(position, Author::default(), op, String::new())
        });
        let frame = peer::ForwardFrame { proposals: proposals.collect(), ..peer::ForwardFrame::default() };
        let opening = peer::StreamOpening { observer: None, greeting: Some(handshake.clone()), kind: forward.into() };
        let socket = TcpStream::connect(&cluster.peers[&MemberId(leader)]).await.unwrap();
        let frames = futures_util::stream::iter([frame]).chain(futures_util::stream::pending());
        if let Ok(taken) = stream::open::<_, _, peer::LeaderFrame>(socket, opening, frames).await {
            // The stream should have been rejected. Drive it, to report the damage that it does.
            let answers = taken.for_each(|_| std::future::ready(()));
            let ended = cluster.member(victim).ensemble.failed();
            tokio::select! {
                ended = ended => panic!("member {victim} stopped: {ended}"),
                _ = timeout(PATIENCE, answers) => panic!("the forged stream was accepted"),
            }
        }
        for kind in [peer::StreamKind::Append, peer::StreamKind::Heartbeat] {
            assert_eq!(refusal(&cluster, other, Some(handshake.clone()), kind).await, Code::Unauthenticated);
        }

        let term = cluster.member(leader).status().term + 1_000;
        let vote = Some(peer::Vote { leader: Some(peer::LeaderId { term, node: victim.into() }), committed: true });
        let mut caller = caller(&cluster, other).await;
        let asks_for_vote = peer::VoteRequest { vote, leadership_transfer: true, ..peer::VoteRequest::default() };
        let head = peer::SnapshotHead { vote, meta: Some(peer::SnapshotMeta::default()) };
        let part = peer::SnapshotPart { head: Some(head), data: Bytes::new() };
        let parts = futures_util::stream::iter([part]);
        let transfer = peer::TransferRequest { from: vote, to: other.into(), last_log_id: None };
        let mark = peer::DigestMark { zxid: crate::replica::DIGEST_MARK_EVERY, digest: 7, known: true };
        let answers = [
            caller.vote(request(asks_for_vote, &handshake)).await.map(drop),
            caller.install_snapshot(request(parts, &handshake)).await.map(drop),
            caller.transfer_leadership(request(transfer, &handshake)).await.map(drop),
            caller.compare_digest(request(mark, &handshake)).await.map(drop),
        ];
        let codes = answers.map(|answer| answer.map_err(|status| status.code()));
        assert_eq!(codes, [Err(Code::Unauthenticated); 4]);
    }

    cluster.member(victim).write(session, create("/own")).await;
    assert_eq!(cluster.agreed("/").await.iter().filter(|name| name.starts_with("forged")).count(), 0);
    cluster.kill(victim).await;
    cluster.start(victim).await;
    cluster.ready().await;
    assert_eq!(cluster.leader().await, leader);
    cluster.stop().await;
}

/// If it were trusted, a forged history or digest would stop a member and mark its directory as unusable.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn forged_history_or_digest_does_not_stop_a_member() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [target, other] = cluster.followers(leader)[..] else { panic!() };
    let own = handshake_of(&cluster, target).await;
    let mut caller = caller(&cluster, target).await;

    for member in [leader, other] {
        let past = peer::Past { incarnation: own.incarnation + 7, next_seq: 1_000, acknowledged: u64::MAX };
        let handshake = peer::Greeting { past: Some(past), ..handshake_of(&cluster, member).await };
        caller.greet(handshake.clone()).await.unwrap();
        let refused = caller.compare_digest(request(peer::DigestMark::default(), &handshake)).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
    }
    super::divergence::pass_a_mark(cluster.member(leader), "/a").await;
    cluster.agreed("/").await;
    // The target records the mark after its replica shows it, but before it applies a later entry.
    cluster.member(target).open_session(40_000).await;
    for member in [leader, other] {
        let applied = cluster.member(target).replica.read(Tree::zxid).0;
        let zxid = applied - applied % crate::replica::DIGEST_MARK_EVERY;
        let mark = peer::DigestMark { zxid, digest: 7, known: true };
        let call = cluster.member(member).link(target).request(mark, 0);
        let answer = caller.compare_digest(call).await.unwrap().into_inner();
        assert!(answer.known && answer.digest != 7);
    }

    // By the time the target has passed another mark, it has verified the conflicting digests.
    super::divergence::pass_a_mark(cluster.member(target), "/b").await;
    cluster.ready().await;
    cluster.kill(target).await;
    cluster.start(target).await;
    cluster.ready().await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn oversized_handshake_is_rejected_and_long_text_is_truncated() {
    let cluster = Cluster::started(3).await;
    let known = handshake_of(&cluster, 1).await;
    let mut caller = caller(&cluster, 1).await;
    let with_list =
        |bytes: usize| peer::Greeting { member_id: 2, list_hash: 7, list: "é".repeat(bytes / 2), ..known.clone() };

    assert!(caller.greet(with_list(32 << 20)).await.is_err());
    let refused_peers = || cluster.member(1).status().refused_peers;
    let too_large = peer::Greeting { member_id: 7, ..with_list(64 * 1024) };
    assert_eq!(caller.greet(too_large).await.unwrap_err().code(), Code::InvalidArgument);
    let is_unknown = |refusal: &PeerRefusal| matches!(refusal, PeerRefusal::NotListed { peer: 7, .. });
    assert!(!refused_peers().iter().any(is_unknown), "{:?}", refused_peers());
    caller.greet(peer::Greeting { member_id: 7, ..with_list(60 * 1024) }).await.unwrap();
    caller.greet(with_list(60 * 1024)).await.unwrap();

    let told = refused_peers();
    assert!(told.iter().any(is_unknown), "{told:?}");
    assert!(told.iter().all(|refusal| refusal.to_string().len() <= 2 * 1024), "{told:?}");
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn flooding_the_peer_ports_does_not_lock_members_out() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];
    cluster.kill(follower).await;

    // Open more connections than a listener has slots. They stay open, because they answer pings.
    let mut strangers = Vec::new();
    for (member, _) in cluster.running() {
        for _ in 0..150 {
            let address = format!("http://{}", cluster.peers[&MemberId(member)]);
            strangers.push(PeerClient::connect(address).await);
        }
    }
    cluster.start(follower).await;

    cluster.ready().await;
    cluster.agreed("/").await;
    drop(strangers);
    cluster.stop().await;
}

/// Only the leader may register disks, in its own proposal stream.
#[quorate_testkit::test(worker_threads = 2)]
async fn follower_cannot_propose_a_disk_registration() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let other = cluster.followers(leader)[0];
    let handshake = handshake_of(&cluster, other).await;
    let position = quorate_tree::StreamPosition { member: MemberId(other), incarnation: handshake.incarnation, seq: 2 };
    let op = Op::RegisterMember { member: MemberId(other), disk_id: 7, ensemble_id: 1 };
    let proposal = encode_proposal(position, Author::default(), op, String::new());

    propose_as(&cluster, other, leader, vec![proposal]).await;

    let session = cluster.member(other).open_session(40_000).await;
    cluster.member(other).write(session, create("/n")).await;
    cluster.agreed("/").await;
    cluster.stop().await;
}
