//! A member whose disk or apply task is stalled, while its peers keep running.

use std::sync::mpsc;

use futures_util::{FutureExt, StreamExt, stream};
use quorate_proto::peer;
use quorate_testkit::failpoint::Blocked;
use tokio::net::TcpStream;

use super::*;
use crate::ensemble::{
    codec::{self, types::Vote},
    health::liveness::applier_responds,
    peers,
};

const MIB: usize = 1 << 20;

/// The name of the failpoint that pauses a member's next log write.
pub(super) fn log_write(cluster: &Cluster, member: u8) -> String {
    format!("log-before-write@{}", cluster.hosts[&member].data_dir.path().join("log").display())
}

/// Without a shared memory budget, each new connection could queue another 66 requests.
#[quorate_testkit::test(worker_threads = 3)]
async fn reconnecting_peer_cannot_exhaust_a_stalled_members_memory() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [identity, peer] = cluster.followers(leader)[..] else { panic!("there are three members") };
    let opening = cluster.member(peer).link(identity).opening(peer::StreamKind::Append, 0);
    let entry = peer::Entry {
        log_id: Some(codec::log_id_to_proto(&codec::log_id_of(1, 1))),
        payload: Some(peer::entry::Payload::Batch(vec![7; MIB].into())),
    };
    // The request is from an old term, so the member rejects it when it resumes.
    let vote = Some(codec::vote_to_proto(&Vote::new_committed(0, peer.into())));
    let request = peer::AppendRequest { vote, entries: vec![entry], ..peer::AppendRequest::default() };

    let (resume, told) = mpsc::channel::<()>();
    let raft = cluster.member(identity).ensemble.voter().unwrap().raft.clone();
    let block = move |_: &_| tokio::task::block_in_place(move || told.recv());
    let blocked = tokio::spawn(async move { raft.with_raft_state(block).await });
    let mut sent = 0;
    for _ in 0..5 {
        let requests = stream::iter(std::iter::repeat_with(|| {
            sent += 1;
            request.clone()
        }));
        let socket = TcpStream::connect(&cluster.peers[&MemberId(identity)]).await.unwrap();
        let mut answers =
            peers::stream::open::<_, _, peer::AppendReply>(socket, opening.clone(), requests).await.unwrap();
        // Requests are sent only while the responses are being polled.
        while timeout(Duration::from_secs(1), answers.next()).await.is_ok() {}
    }
    drop(resume);

    // The limit allows for the socket buffers in addition to the budget.
    assert!(sent < 150, "{sent} MiB were accepted");
    assert!(blocked.await.unwrap().is_ok());
    cluster.agreed("/").await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn follower_catches_up_after_a_disk_stall_with_connection_resets() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let held = cluster.followers(leader)[0];
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.member(leader).write(session, create("/big")).await;

    let hung = Blocked::at(log_write(&cluster, held));
    // Write more than the log's queue and the append budget can hold.
    for written in 1..=50 {
        cluster.member(leader).write(session, set("/big", MIB)).await;
        if written % 10 == 0 {
            cluster.member(held).faults.reset();
        }
    }
    drop(hung);

    cluster.agreed("/").await;
    cluster.stop().await;
}

/// A follower that is always behind must not make the leader's log grow until its disk is full.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn slow_follower_gets_a_snapshot_and_does_not_block_log_compaction() {
    let mut cluster = Cluster::new(3);
    cluster.snapshot_log_bytes_min = MIB as u64;
    // The replication connection must not time out, because that alone would allow the purge.
    cluster.election_timeout_ms = 10_000;
    cluster.start_all().await;
    let leader = cluster.leader().await;
    let slow = cluster.followers(leader)[0];
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.member(leader).write(session, create("/big")).await;
    let point = log_write(&cluster, slow);
    let (let_one_pass, passes) = mpsc::channel::<()>();
    let passes = parking_lot::Mutex::new(passes);
    fail::cfg_callback(&point, move || _ = passes.lock().recv()).unwrap();
    let status = || cluster.member(leader).status();

    let mut written = 0;
    // Each log write is at most 4 MiB. The match index is no usable bound, because a snapshot can raise it at any time.
    let mut on_its_disk_max = status().last_log_index + 4;
    while status().purged_index <= on_its_disk_max {
        assert!(written < 300, "the log of the leader has {} bytes", status().log_bytes);
        let_one_pass.send(()).unwrap();
        on_its_disk_max += 4;
        for _ in 0..10 {
            cluster.member(leader).write(session, set("/big", MIB)).await;
            written += 1;
        }
        cluster.member(leader).ensemble.take_snapshot().await.unwrap();
    }
    drop(let_one_pass);
    fail::remove(&point);

    cluster.agreed("/").await;
    cluster.stop().await;
}

/// The test is single-threaded, so that its subscriber captures the member's log output.
#[quorate_testkit::test]
async fn cancelled_liveness_probe_logs_no_error() {
    let cluster = Cluster::started(1).await;
    let ensemble = &cluster.member(1).ensemble;
    let raft = &ensemble.voter().unwrap().raft;
    let log = tempfile::NamedTempFile::new().unwrap();
    let errors = tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR).with_writer(log.reopen().unwrap());
    let heard = tracing::subscriber::set_default(errors.finish());
    let (resume, told) = tokio::sync::oneshot::channel::<()>();
    raft.external_state_machine_request(|_machine| told.map(drop).boxed()).await.unwrap();

    let asked = tokio::task::unconstrained(applier_responds(raft, &ensemble.parts.replica));
    assert_eq!(asked.now_or_never(), None);
    drop(resume);

    applier_responds(raft, &ensemble.parts.replica).await;
    drop(heard);
    assert_eq!(std::fs::read_to_string(&log).unwrap(), "");
    cluster.stop().await;
}
