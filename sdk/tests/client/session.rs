//! How a client handles the loss of its member, its stream or its session.

use std::time::Duration;

use futures_util::StreamExt;
use quorate::{ChangeReason, Client, Error, LostReason, SessionId, SessionState, StateStream, clock::Clock};
use quorate_proto::v1::{self, goodbye::Reason, request::Op};
use tonic::Status;

use crate::peer::{PATIENCE, Peer, eventually, path, soon};

async fn next(states: &mut StateStream) -> (SessionState, ChangeReason) {
    let change = soon("a change of state", states.next()).await.expect("the client is open");
    (change.to, change.reason)
}

fn connected(session: u64) -> SessionState {
    SessionState::Connected { session: SessionId(session) }
}

#[quorate_testkit::test]
async fn lease_starts_when_the_attach_request_is_sent() {
    let mut peer = Peer::start().await;
    let client = peer.client().build().unwrap();
    let conn = peer.stream().await;
    let before = client.clock().now();
    // A slow response must not extend the lease.
    tokio::time::sleep(Duration::from_millis(50)).await;
    conn.attached(1).await;
    client.ready(PATIENCE).await.unwrap();

    let session = client.session().unwrap();

    let lease = session.lease_until().saturating_duration_since(before);
    assert!(lease <= Duration::from_secs(18), "{lease:?}");
    assert!(session.is_live());
}

#[quorate_testkit::test]
async fn client_resumes_its_session_after_the_stream_breaks() {
    let mut peer = Peer::start().await;
    let client = peer.client().client_name("tester").build().unwrap();
    let mut states = client.states();
    let conn = peer.stream().await;
    assert_eq!(conn.attach.client_name, "tester");
    assert_eq!(conn.attach.timeout_ms, 20_000);
    conn.attached(1).await;
    assert_eq!(next(&mut states).await, (connected(7), ChangeReason::Opened));

    drop(conn);

    let conn = peer.stream().await;
    let key = conn.attach.resume.clone().unwrap();
    assert_eq!((key.session_id, &key.password[..]), (7, &[7; 16][..]));
    conn.attached(1).await;
    let (suspended, reason) = next(&mut states).await;
    assert!(matches!(suspended, SessionState::Suspended { session: SessionId(7), .. }), "{suspended:?}");
    assert_eq!(reason, ChangeReason::ConnectionLost);
    assert_eq!(next(&mut states).await, (connected(7), ChangeReason::Resumed));
    assert_eq!(client.epoch(), 3);
}

#[quorate_testkit::test]
async fn unanswered_requests_are_resent_in_order_with_their_sequence_numbers() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let calls = tokio::spawn(async move {
        tokio::join!(
            async { client.set("/a", "1").await.unwrap().version },
            async { client.set("/b", "2").await.unwrap().version },
            async { client.get("/c").await.unwrap().data },
            async { client.set("/d", "3").await.unwrap().version },
        )
    });
    let (first, a) = conn.write().await;
    assert_eq!((first, path(&a)), (1, "/a"));
    conn.stat(&a, 11).await;
    let (second, b) = conn.write().await;
    assert_eq!((second, path(&b)), (2, "/b"));
    let c = conn.request().await;
    assert_eq!((c.write, path(&c)), (0, "/c"));
    let (third, d) = conn.write().await;
    assert_eq!((third, path(&d)), (3, "/d"));
    assert_eq!((a.seq, b.seq, c.seq, d.seq), (1, 2, 3, 4));

    drop(conn);
    let mut conn = peer.stream().await;
    // The second write was applied, but its reply was lost. The third never arrived.
    conn.attached(3).await;

    let (again, b) = conn.write().await;
    assert_eq!((again, path(&b), b.seq, b.answered), (2, "/b", 1, 1));
    conn.stat(&b, 22).await;
    let c = conn.request().await;
    assert_eq!(path(&c), "/c");
    conn.node(&c, "data", 5).await;
    let (again, d) = conn.write().await;
    assert_eq!((again, path(&d)), (3, "/d"));
    conn.stat(&d, 33).await;
    let answers = soon("the answers", calls).await.unwrap();
    assert_eq!(answers, (11, 22, "data".into(), 33));
}

#[quorate_testkit::test]
async fn writes_are_renumbered_after_a_sequence_gap() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let call = tokio::spawn(async move {
        // The member rejects this write locally, so its sequence number never reaches the log.
        let refused = client.set("/a", "1").await;
        assert!(matches!(refused, Err(Error::Busy { .. })), "{refused:?}");
        client.set("/b", "2").await.unwrap().version
    });
    let (_, a) = conn.write().await;
    conn.refused(&a, v1::Refusal::LimitExceeded).await;
    let (number, b) = conn.write().await;
    assert_eq!((number, b.answered), (2, 1));
    conn.refused(&b, v1::Refusal::Gap).await;

    let mut conn = peer.stream().await;
    conn.attached(1).await;

    let (number, b) = conn.write().await;
    assert_eq!((number, b.answered, path(&b)), (1, 0, "/b"));
    conn.stat(&b, 5).await;
    assert_eq!(soon("the answer", call).await.unwrap(), 5);
}

#[quorate_testkit::test]
async fn sequence_number_of_a_rejected_write_is_reused_once_no_write_is_in_flight() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let set = |path: &'static str| {
        let client = client.clone();
        tokio::spawn(async move { client.set(path, "x").await })
    };
    let ok = set("/ok");
    let (_, request) = conn.write().await;
    conn.stat(&request, 1).await;
    soon("the answer", ok).await.unwrap().unwrap();
    let first = set("/2");
    let second = set("/3");
    let two = conn.write().await;
    let three = conn.write().await;
    assert_eq!((two.0, three.0), (2, 3));

    conn.refused(&two.1, v1::Refusal::DiskFull).await;
    assert!(matches!(soon("the answer", first).await.unwrap(), Err(Error::DiskFull)));
    // The client holds back new writes until the write in flight is answered.
    let held = set("/4");
    conn.stays_silent(Duration::from_millis(30)).await;
    conn.refused(&three.1, v1::Refusal::DiskFull).await;
    assert!(matches!(soon("the answer", second).await.unwrap(), Err(Error::DiskFull)));

    let (number, request) = conn.write().await;
    assert_eq!((number, path(&request), request.answered), (2, "/4", 1));
    conn.stat(&request, 1).await;
    soon("the answer", held).await.unwrap().unwrap();
}

#[quorate_testkit::test]
async fn sequence_number_of_a_rejected_write_is_reused_after_a_reconnect() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let set = |path: &'static str| {
        let client = client.clone();
        tokio::spawn(async move { client.set(path, "x").await })
    };
    let first = set("/1");
    let second = set("/2");
    let one = conn.write().await.1;
    conn.write().await;
    conn.refused(&one, v1::Refusal::DiskFull).await;
    assert!(matches!(soon("the answer", first).await.unwrap(), Err(Error::DiskFull)));

    drop(conn);
    let mut conn = peer.stream().await;
    conn.attached(1).await;

    let (number, request) = conn.write().await;
    assert_eq!((number, path(&request)), (1, "/2"));
    conn.stat(&request, 1).await;
    soon("the answer", second).await.unwrap().unwrap();
}

#[quorate_testkit::test]
async fn session_is_lost_if_the_server_reports_writes_that_were_never_sent() {
    let mut peer = Peer::start().await;
    let (client, conn) = peer.opened(peer.client()).await;
    let session = client.session().unwrap();
    drop(conn);

    let conn = peer.stream().await;
    conn.attached(99).await;

    assert_eq!(soon("the loss", session.lost()).await, LostReason::Protocol);
}

#[quorate_testkit::test]
async fn each_goodbye_reason_resumes_or_loses_the_session() {
    for (reason, expected) in [
        (Reason::GoElsewhere, ChangeReason::MemberLeft),
        (Reason::Moved, ChangeReason::ConnectionLost),
        (Reason::TooSlow, ChangeReason::ConnectionLost),
        (Reason::Protocol, ChangeReason::ConnectionLost),
        (Reason::Expired, ChangeReason::Lost(LostReason::SessionExpired)),
        (Reason::Closed, ChangeReason::Lost(LostReason::SessionExpired)),
    ] {
        let mut peer = Peer::start().await;
        let (client, conn) = peer.opened(peer.client()).await;
        let mut states = client.states();

        conn.goodbye(reason).await;

        assert_eq!(next(&mut states).await.1, expected, "{reason:?}");
        let resumes = !matches!(expected, ChangeReason::Lost(_));
        assert_eq!(peer.stream().await.attach.resume.is_some(), resumes, "{reason:?}");
    }
}

#[quorate_testkit::test]
async fn client_fails_over_when_its_member_sends_go_elsewhere() {
    // Repeat, because the client tries endpoints in random order.
    for _ in 0..5 {
        let mut leaving = Peer::start().await;
        let mut staying = Peer::start().await;
        let endpoints = [leaving.endpoint(), staying.endpoint()];
        let client = Client::builder(&endpoints[..]).session_timeout(Duration::from_secs(20)).build().unwrap();
        let (conn, other) = tokio::select! {
            conn = leaving.stream() => (conn, &mut staying),
            conn = staying.stream() => (conn, &mut leaving),
        };
        conn.attached(1).await;
        client.ready(PATIENCE).await.unwrap();

        conn.goodbye(Reason::GoElsewhere).await;

        let conn = other.stream().await;
        assert!(conn.attach.resume.is_some());
        conn.attached(1).await;
        eventually("being connected", async || client.state().is_connected()).await;
    }
}

#[quorate_testkit::test]
async fn client_skips_an_unreachable_endpoint() {
    let dead = format!("http://127.0.0.1:{}", quorate_sidecar::testing::free_port());

    // Repeat, because the client tries endpoints in random order.
    for _ in 0..5 {
        let mut peer = Peer::start().await;
        let builder = Client::builder([dead.clone(), peer.endpoint()]);
        peer.opened(builder).await;
    }
}

#[quorate_testkit::test]
async fn connection_error_names_the_endpoint_and_the_cause() {
    let dead = format!("http://127.0.0.1:{}", quorate_sidecar::testing::free_port());
    let client = Client::builder(dead.as_str()).build().unwrap();

    let error = soon("a failed attempt", async {
        loop {
            match client.ready(Duration::from_millis(300)).await.unwrap_err() {
                // No attempt has finished yet.
                Error::Timeout { .. } => {}
                error => return error,
            }
        }
    })
    .await;

    let Error::Unreachable { message } = &error else { panic!("{error:?}") };
    assert!(message.contains(dead.trim_start_matches("http://")), "{message}");
    assert!(message.contains("refused"), "{message}");
}

#[quorate_testkit::test]
async fn client_fails_over_on_unanswered_heartbeats_before_its_lease_expires() {
    let mut one = Peer::start().await;
    let mut two = Peer::start().await;
    let endpoints = [one.endpoint(), two.endpoint()];
    let client = Client::builder(&endpoints[..]).session_timeout(Duration::from_secs(3)).build().unwrap();
    let (conn, other) = tokio::select! {
        conn = one.stream() => (conn, &mut two),
        conn = two.stream() => (conn, &mut one),
    };
    conn.attached(1).await;
    client.ready(PATIENCE).await.unwrap();
    let session = client.session().unwrap();
    let mut states = client.states();

    conn.mute(true);

    assert_eq!(next(&mut states).await.1, ChangeReason::ConnectionLost);
    assert!(session.is_live());
    let conn = other.stream().await;
    assert_eq!(conn.attach.resume.as_ref().unwrap().session_id, 7);
    conn.attached(1).await;
    assert_eq!(next(&mut states).await, (connected(7), ChangeReason::Resumed));
}

#[quorate_testkit::test]
async fn heartbeats_keep_an_idle_session_alive() {
    let mut peer = Peer::start().await;
    let builder = peer.client().session_timeout(Duration::from_millis(600));
    let (client, _conn) = peer.opened(builder).await;
    let session = client.session().unwrap();
    let first = session.lease_until();

    eventually("a lease renewed several times", async || {
        session.lease_until().saturating_duration_since(first) > Duration::from_millis(1500)
    })
    .await;

    assert!(session.is_live());
    assert_eq!(client.epoch(), 1);
}

#[quorate_testkit::test]
async fn locally_expired_session_is_closed_before_the_next_is_opened() {
    let mut peer = Peer::start().await;
    let (clock, skew) = Clock::skewed();
    let (client, mut conn) = peer.opened(peer.client().clock(clock)).await;
    let session = client.session().unwrap();
    let mut states = client.states();
    let call = tokio::spawn({
        let client = client.clone();
        async move { client.set("/a", "1").await }
    });
    conn.write().await;

    skew.sleep(Duration::from_secs(60));

    // The session is lost immediately, even before the connection task notices.
    assert!(!session.is_live());
    assert_eq!(soon("the loss", session.lost()).await, LostReason::LocalDeadline);
    let lost = SessionState::Lost { reason: LostReason::LocalDeadline };
    assert_eq!(next(&mut states).await, (lost, ChangeReason::Lost(LostReason::LocalDeadline)));
    assert_eq!(next(&mut states).await, (SessionState::Connecting, ChangeReason::Reopening));
    let unknown = soon("the answer", call).await.unwrap().unwrap_err();
    assert!(unknown.is_unknown_outcome(), "{unknown}");

    let mut old = peer.stream().await;
    assert_eq!(old.attach.resume.as_ref().unwrap().session_id, 7);
    old.attached(2).await;
    let close = old.request().await;
    assert!(matches!(close.op, Some(Op::Close(_))), "{close:?}");
    peer.assert_no_stream(Duration::from_millis(50)).await;
    old.done(&close).await;

    let conn = peer.stream().await;
    assert_eq!(conn.attach.resume, None);
    conn.attached_as(8, 1).await;
    assert_eq!(next(&mut states).await, (connected(8), ChangeReason::Opened));
    assert!(!session.is_live());
    assert!(client.session().unwrap().is_live());
}

#[quorate_testkit::test]
async fn reply_after_lease_expiry_does_not_revive_the_session() {
    let mut peer = Peer::start().await;
    let (clock, skew) = Clock::skewed();
    let (client, mut conn) = peer.opened(peer.client().clock(clock)).await;
    let session = client.session().unwrap();
    let call = tokio::spawn({
        let client = client.clone();
        async move { client.get("/a").await }
    });
    let get = conn.request().await;

    skew.sleep(Duration::from_secs(60));
    conn.node(&get, "old", 5).await;

    assert_eq!(soon("the loss", session.lost()).await, LostReason::LocalDeadline);
    // The read is retried in the next session.
    let mut old = peer.stream().await;
    old.attached(1).await;
    let close = old.request().await;
    old.done(&close).await;
    let mut conn = peer.stream().await;
    conn.attached_as(8, 1).await;
    let get = conn.request().await;
    conn.node(&get, "new", 6).await;
    assert_eq!(soon("the answer", call).await.unwrap().unwrap().data, "new");
}

#[quorate_testkit::test]
async fn session_loss_fails_pending_writes_and_retries_pending_reads() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let call = |path: &'static str| {
        let client = client.clone();
        tokio::spawn(async move { client.set(path, "x").await })
    };
    let sent = call("/sent");
    conn.write().await;
    let read = tokio::spawn({
        let client = client.clone();
        async move { client.get("/read").await }
    });
    conn.request().await;
    drop(conn);
    eventually("the suspension", async || !client.state().is_connected()).await;
    // This write may depend on a lock that another client will hold by the time of the next session.
    let unsent = call("/unsent");
    tokio::task::yield_now().await;
    let session = client.session().unwrap();

    peer.stream().await.refuse(Status::not_found("expired")).await;

    let error = soon("the answer", sent).await.unwrap().unwrap_err();
    let Error::SessionLost { reason: LostReason::SessionExpired, ambiguous: true } = error else { panic!("{error:?}") };
    let error = soon("the answer", unsent).await.unwrap().unwrap_err();
    let Error::SessionLost { reason: LostReason::SessionExpired, ambiguous: false } = error else {
        panic!("{error:?}")
    };
    assert!(error.is_retryable());
    // A write that starts after the loss was reported goes to the next session.
    soon("the loss", session.lost()).await;
    let later = call("/later");
    let mut conn = peer.stream().await;
    assert_eq!(conn.attach.resume, None);
    conn.attached_as(8, 1).await;
    let get = conn.request().await;
    assert_eq!(path(&get), "/read");
    conn.node(&get, "x", 1).await;
    let (number, set) = conn.write().await;
    assert_eq!((number, path(&set), set.answered), (1, "/later", 0));
    conn.stat(&set, 1).await;
    assert!(soon("the answer", read).await.unwrap().is_ok());
    assert!(soon("the answer", later).await.unwrap().is_ok());
}

#[quorate_testkit::test]
async fn multi_step_call_does_not_write_in_the_next_session() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let create = tokio::spawn({
        let client = client.clone();
        async move { client.create("/a/b").parents().await }
    });
    let request = conn.request().await;
    conn.refused(&request, v1::Refusal::NoNode).await;
    let exists = conn.request().await;
    let delete = tokio::spawn({
        let client = client.clone();
        async move { client.delete("/c").recursive().await }
    });
    let children = conn.request().await;
    assert_eq!((path(&exists), path(&children)), ("/a", "/c"));

    conn.goodbye(Reason::Expired).await;

    // The pending reads are answered in the next session, but neither call writes in it.
    let mut conn = peer.stream().await;
    conn.attached_as(8, 1).await;
    let exists = conn.request().await;
    let children = conn.request().await;
    conn.exists(&exists, Some(v1::Stat::default())).await;
    conn.names(&children, &["d"], 1).await;
    let children = conn.request().await;
    assert_eq!(path(&children), "/c/d");
    conn.names(&children, &[], 1).await;
    for error in
        [soon("an error", create).await.unwrap().unwrap_err(), soon("an error", delete).await.unwrap().unwrap_err()]
    {
        assert!(matches!(error, Error::SessionLost { ambiguous: false, .. }), "{error:?}");
    }
}

#[quorate_testkit::test]
async fn single_session_client_fails_permanently_after_session_loss() {
    let mut peer = Peer::start().await;
    let (client, conn) = peer.opened(peer.client().single_session(true)).await;
    let mut watch = client.watch("/a").data();

    conn.goodbye(Reason::Expired).await;

    eventually("the loss", async || matches!(client.state(), SessionState::Lost { .. })).await;
    let error = client.get("/a").await.unwrap_err();
    assert!(matches!(error, Error::SessionLost { reason: LostReason::SessionExpired, ambiguous: false }), "{error:?}");
    assert!(client.ready(PATIENCE).await.is_err());
    let mut attempts = 0;
    let retried = client.retry(|| {
        attempts += 1;
        client.get("/a").into_future()
    });
    assert!(soon("an answer", retried).await.is_err());
    assert_eq!(attempts, 1, "the call is not retried");
    assert!(soon("the end of a watch", watch.next()).await.unwrap().is_err());
    for _ in 0..2 {
        assert!(soon("the end of a watch", watch.next()).await.is_none());
    }
    peer.assert_no_stream(Duration::from_millis(50)).await;
    let drained = soon("closing", client.close(PATIENCE)).await.unwrap();
    assert!(drained.is_complete(), "{drained:?}");
}

#[quorate_testkit::test]
async fn credentials_are_sent_first_on_every_stream() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client().auth("digest", "tom:secret").auth("digest", "tim:x")).await;
    let call = tokio::spawn(async move { client.get("/a").await });
    for _ in 0..2 {
        for credential in ["tom:secret", "tim:x"] {
            let request = conn.request().await;
            let Some(Op::Auth(auth)) = &request.op else { panic!("{request:?}") };
            assert_eq!((auth.scheme.as_str(), &auth.credential[..]), ("digest", credential.as_bytes()));
            conn.done(&request).await;
        }
        let get = conn.request().await;
        assert_eq!(path(&get), "/a");

        drop(conn);
        conn = peer.stream().await;
        conn.attached(1).await;
    }
    call.abort();
}

#[quorate_testkit::test]
async fn rejected_credential_fails_the_client_permanently() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client().auth("digest", "nonsense")).await;

    let auth = conn.request().await;
    conn.refused(&auth, v1::Refusal::AuthFailed).await;

    eventually("the end", async || client.state() == SessionState::Lost { reason: LostReason::Auth }).await;
    assert!(matches!(client.get("/a").await, Err(Error::AuthFailed)));
}

#[quorate_testkit::test]
async fn unanswered_requests_time_out_and_the_write_is_still_resent() {
    let mut peer = Peer::start().await;
    let builder = peer.client().request_timeout(Duration::from_millis(200));
    let (client, mut conn) = peer.opened(builder).await;

    let (write, read) = soon("the answers", async { tokio::join!(client.set("/a", "1"), client.get("/b")) }).await;

    let write = write.unwrap_err();
    assert!(matches!(write, Error::Timeout { op: "set", ambiguous: true, .. }), "{write:?}");
    let read = read.unwrap_err();
    assert!(matches!(read, Error::Timeout { op: "get", ambiguous: false, .. }), "{read:?}");
    // The write has been assigned a sequence number, so it is resent on the next stream.
    conn.write().await;
    drop(conn);
    let mut conn = peer.stream().await;
    conn.attached(1).await;
    let (number, set) = conn.write().await;
    assert_eq!(number, 1);
    conn.stat(&set, 1).await;
    conn.stays_silent(Duration::from_millis(20)).await;
}

#[quorate_testkit::test]
async fn oversized_request_is_rejected_without_using_a_sequence_number() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;

    let large = client.set("/a", vec![0; 2 * 1024 * 1024]).await.unwrap_err();
    assert!(matches!(large, Error::RequestTooLarge { bytes_max: 1_048_576, .. }), "{large:?}");

    let call = tokio::spawn(async move { client.set("/b", "small").await });
    let (number, set) = conn.write().await;
    assert_eq!((number, set.seq), (1, 1));
    conn.stat(&set, 1).await;
    assert!(soon("the answer", call).await.unwrap().is_ok());
}

#[quorate_testkit::test]
async fn a_reply_out_of_order_is_not_given_to_the_wrong_caller() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let call = tokio::spawn(async move { client.get("/a").await });
    let get = conn.request().await;

    conn.node(&v1::Request { seq: get.seq + 5, ..get }, "wrong", 1).await;

    let mut conn = peer.stream().await;
    conn.attached(1).await;
    let get = conn.request().await;
    conn.node(&get, "right", 1).await;
    assert_eq!(soon("the answer", call).await.unwrap().unwrap().data, "right");
}

#[quorate_testkit::test]
async fn close_waits_for_spawned_tasks_and_then_closes_the_session() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let mut states = client.states();
    let shutdown = client.shutdown_token();
    client.spawn({
        let client = client.clone();
        async move {
            shutdown.cancelled().await;
            client.delete("/mine").await.unwrap();
        }
    });
    let session = client.session().unwrap();
    let other = client.clone();

    let closing = tokio::spawn(client.close(PATIENCE));
    let delete = conn.request().await;
    assert_eq!(path(&delete), "/mine");
    conn.done(&delete).await;
    let close = conn.request().await;
    assert!(matches!(close.op, Some(Op::Close(_))), "{close:?}");
    conn.done(&close).await;

    let drained = soon("closing", closing).await.unwrap().unwrap();
    assert!(drained.is_complete(), "{drained:?}");
    assert_eq!(session.lost_reason(), Some(LostReason::ClientClosed));
    assert_eq!(next(&mut states).await, (SessionState::Closed, ChangeReason::Closed));
    assert!(soon("the end", states.next()).await.is_none());
    assert!(matches!(other.get("/a").await, Err(Error::Closed)));
    conn.ended().await;
}

#[quorate_testkit::test]
async fn dropping_the_last_clone_closes_the_session() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client().close_timeout(PATIENCE)).await;
    let clone = client.clone();

    drop(client);
    conn.stays_silent(Duration::from_millis(20)).await;
    drop(clone);

    let close = conn.request().await;
    assert!(matches!(close.op, Some(Op::Close(_))), "{close:?}");
    conn.done(&close).await;
    conn.ended().await;
}

#[quorate_testkit::test]
async fn close_returns_within_its_timeout_when_no_member_is_reachable() {
    let client = Client::builder("http://127.0.0.1:1").build().unwrap();
    let drained = soon("closing", client.close(Duration::from_millis(100))).await.unwrap();
    assert!(drained.is_complete(), "there was no session: {drained:?}");

    let mut peer = Peer::start().await;
    let (client, conn) = peer.opened(peer.client()).await;
    drop(conn);
    peer.vanish();
    eventually("the suspension", async || !client.state().is_connected()).await;
    let drained = soon("closing", client.close(Duration::from_millis(100))).await.unwrap();
    assert!(!drained.session_closed);
}

#[quorate_testkit::test]
async fn new_session_sends_the_last_seen_zxid() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let call = tokio::spawn({
        let client = client.clone();
        async move { client.get("/a").await }
    });
    let get = conn.request().await;
    conn.at_zxid(42);
    conn.node(&get, "x", 40).await;
    soon("the answer", call).await.unwrap().unwrap();
    conn.goodbye(Reason::Expired).await;

    // The last seen zxid carries over to the next session.
    assert_eq!(peer.stream().await.attach.last_zxid, 42);
}

#[quorate_testkit::test]
async fn request_carries_the_trace_context() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let header = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    let call = tokio::spawn(async move { quorate::with_traceparent(header, client.sync("/")).await });

    let sync = conn.request().await;
    assert_eq!(sync.traceparent, header);
    conn.done(&sync).await;
    soon("the answer", call).await.unwrap().unwrap().unwrap();
}
