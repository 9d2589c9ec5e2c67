//! How a client handles members that belong to a different ensemble than the one it has used.

use std::time::Duration;

use futures_util::StreamExt;
use quorate::{ChangeReason, Client, LostReason, TreeEvent};
use tonic::Status;

use crate::peer::{PATIENCE, Peer, soon};

fn other_ensemble() -> Status {
    Status::failed_precondition("this is another ensemble")
}

#[quorate_testkit::test]
async fn client_forgets_its_zxid_and_session_when_the_ensemble_is_replaced() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let mut states = client.states();
    let session = client.session().unwrap();
    let set = client.set("/a", "x");
    let (set, ()) = tokio::join!(async { set.await }, async {
        let request = conn.write().await.1;
        conn.stat(&request, 1).await;
    });
    set.unwrap();
    drop(conn);

    // The member has not sent an ensemble ID, so the rejection can only be based on the zxid.
    let conn = peer.stream().await;
    assert!(conn.attach.last_zxid > 0 && conn.attach.resume.is_some());
    conn.refuse(other_ensemble()).await;

    assert_eq!(soon("the loss", session.lost()).await, LostReason::OtherEnsemble);
    let told = soon("the reason", async {
        while states.next().await.unwrap().reason != ChangeReason::Lost(LostReason::OtherEnsemble) {}
    });
    told.await;
    let conn = peer.stream().await;
    assert_eq!((conn.attach.last_zxid, conn.attach.ensemble_id, &conn.attach.resume), (0, 0, &None));
    conn.attached(1).await;
    client.ready(PATIENCE).await.unwrap();
}

/// Otherwise, a cache of the tree would consider its data current.
#[quorate_testkit::test]
async fn recursive_watch_emits_resync_as_soon_as_the_ensemble_is_replaced() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let mut events = client.watch("/tree").recursive();
    let (begun, ()) = tokio::join!(events.next(), async {
        let watch = conn.request().await;
        conn.done(&watch).await;
    });
    assert!(matches!(begun, Some(Ok(TreeEvent::Resync))), "{begun:?}");

    drop(conn);
    peer.stream().await.refuse(other_ensemble()).await;
    let _silent = peer.stream().await;

    let told = soon("a resync", events.next()).await;
    assert!(matches!(told, Some(Ok(TreeEvent::Resync))), "{told:?}");
}

#[quorate_testkit::test]
async fn one_endpoint_of_another_ensemble_does_not_cause_session_loss() {
    let mut ours = Peer::start().await;
    let mut stray = Peer::start().await;
    let endpoints = [ours.endpoint(), stray.endpoint()];
    let client = Client::builder(&endpoints[..]).session_timeout(Duration::from_secs(20)).build().unwrap();
    let conn = loop {
        tokio::select! {
            conn = ours.stream() => break conn,
            // The client would adopt the ensemble of the first member that accepts it.
            conn = stray.stream() => conn.refuse(Status::unavailable("not ready")).await,
        }
    };
    conn.attached(1).await;
    client.ready(PATIENCE).await.unwrap();
    let session = client.session().unwrap();
    drop(conn);

    // The client's own ensemble has no leader for three attempts.
    let mut refusals = 0;
    let conn = loop {
        tokio::select! {
            conn = ours.stream() => {
                if refusals == 3 {
                    break conn;
                }
                refusals += 1;
                conn.refuse(Status::unavailable("no leader")).await;
            }
            conn = stray.stream() => conn.refuse(other_ensemble()).await,
        }
    };

    assert_eq!(conn.attach.resume.as_ref().map(|key| key.session_id), Some(session.id().0));
    conn.attached(1).await;
    client.ready(PATIENCE).await.unwrap();
    assert!(session.is_live());
}
