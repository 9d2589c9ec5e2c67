//! A server that does not announce conditional writes gets no request of the application.

use std::{future::IntoFuture, time::Duration};

use quorate::{Client, Error};
use quorate_proto::v1::{self, request::Op};
use tokio::time::Instant;

use crate::peer::{PATIENCE, Peer, soon};

/// Grants one session as an old server, and expects the client to close it without having used it.
async fn grant_unused_session(old: &mut Peer) {
    let mut opened = old.stream().await;
    assert_eq!(opened.attach.resume, None);
    opened.attached_without_conditional_writes(1).await;

    let mut closing = old.stream().await;
    assert_eq!(closing.attach.resume.as_ref().map(|key| key.session_id), Some(7));
    closing.attached_without_conditional_writes(1).await;
    let request = closing.request().await;
    assert!(matches!(request.op, Some(Op::Close(_))), "{request:?}");
    closing.done(&request).await;
    opened.ended().await;
}

async fn serve_as_old(old: &mut Peer) -> ! {
    loop {
        grant_unused_session(old).await;
    }
}

#[quorate_testkit::test]
async fn error_names_the_version_and_the_remedy_although_another_endpoint_is_down() {
    let mut old = Peer::start().await;
    let down = format!("http://127.0.0.1:{}", quorate_sidecar::testing::free_port());
    let client = Client::builder([old.endpoint(), down]).close_timeout(Duration::ZERO).build().unwrap();
    let began = Instant::now();

    let error = tokio::select! {
        ready = client.ready(Duration::from_secs(600)) => ready.unwrap_err(),
        written = client.set("/a", "x").mzxid(5).into_future() => panic!("{written:?}"),
        never = serve_as_old(&mut old) => never,
    };

    assert!(matches!(error, Error::Refused { .. }), "{error:?}");
    for part in [old.endpoint().trim_start_matches("http://"), "0.9.0", "`quorate upgrade finish`"] {
        assert!(error.to_string().contains(part), "{error}");
    }
    assert!(began.elapsed() < Duration::from_secs(60));
}

#[quorate_testkit::test]
async fn client_tries_another_endpoint() {
    let mut old = Peer::start().await;
    let mut current = Peer::start().await;
    let client = Client::builder([old.endpoint(), current.endpoint()]).close_timeout(Duration::ZERO).build().unwrap();
    // Whichever endpoint is first, the current server accepts only after the old one has been tried.
    let refuse = async {
        loop {
            current.stream().await.refuse(tonic::Status::unavailable("not yet")).await;
        }
    };
    tokio::select! {
        () = grant_unused_session(&mut old) => {}
        never = refuse => never,
    }

    let accept = async {
        let stream = current.stream().await;
        stream.attached_as(8, 1).await;
        client.ready(PATIENCE).await.unwrap();
    };
    tokio::select! {
        () = accept => {}
        never = serve_as_old(&mut old) => never,
    }

    assert_eq!(client.session().unwrap().id().0, 8);
}

#[quorate_testkit::test]
async fn client_connects_once_the_upgrade_is_finished() {
    let mut peer = Peer::start().await;
    let client = peer.client().build().unwrap();
    grant_unused_session(&mut peer).await;

    let upgraded = peer.stream().await;
    upgraded.attached(1).await;

    client.ready(PATIENCE).await.unwrap();
}

#[quorate_testkit::test]
async fn established_session_and_its_conditional_write_continue_at_the_next_server() {
    let mut peer = Peer::start().await;
    let builder = peer.client();
    let (client, mut first) = peer.opened(builder).await;
    let session = client.session().unwrap();

    let servers = async {
        let (_, sent) = first.write().await;
        assert_eq!(sent.op, None, "no server may find the write without its condition");
        assert_eq!(sent.conditional.as_ref().unwrap().conditions, [v1::Condition { mzxid: Some(5) }]);
        drop(first);

        let mut old = peer.stream().await;
        old.attached_without_conditional_writes(1).await;
        old.ended().await;

        let mut current = peer.stream().await;
        current.attached(1).await;
        let (number, resent) = current.write().await;
        assert_eq!((number, &resent.op, &resent.conditional), (1, &None, &sent.conditional));
        current.done(&resent).await;
        current
    };
    let (deleted, _stream) = tokio::join!(soon("the delete", client.delete("/a").mzxid(5).into_future()), servers);

    deleted.unwrap();
    assert!(session.is_live());
}
