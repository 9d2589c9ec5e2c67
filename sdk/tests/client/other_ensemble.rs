//! Members of another ensemble than the one the client has seen.

use std::time::Duration;

use futures_util::StreamExt;
use quorate::{ChangeReason, Client, LostReason, TreeEvent};
use tonic::Status;

use crate::peer::{PATIENCE, Peer, soon};

fn other_ensemble() -> Status {
    Status::failed_precondition("this is another ensemble")
}

#[tokio::test]
async fn nothing_that_was_seen_is_held_against_another_ensemble() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let mut states = client.states();
    let (session, set) = (client.session().unwrap(), client.set("/a", "x"));
    let (set, ()) = tokio::join!(async { set.await }, async {
        let request = conn.write().await.1;
        conn.stat(&request, 1).await;
    });
    set.unwrap();
    drop(conn);

    // A member that does not name its ensemble refuses for the zxid alone.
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

/// Else whoever keeps a copy of a tree takes what it has for the newest.
#[tokio::test]
async fn a_recursive_watch_says_that_changes_are_missing_before_the_other_ensemble_has_set_it() {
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

    let told = soon("a word", events.next()).await;
    assert!(matches!(told, Some(Ok(TreeEvent::Resync))), "{told:?}");
}

#[tokio::test]
async fn a_stray_member_costs_no_session_that_others_may_take_up_again() {
    let (mut ours, mut stray) = (Peer::start().await, Peer::start().await);
    let endpoints = [ours.endpoint(), stray.endpoint()];
    let client = Client::builder(&endpoints[..]).session_timeout(Duration::from_secs(20)).build().unwrap();
    let conn = loop {
        tokio::select! {
            conn = ours.stream() => break conn,
            // Whichever comes first is the one that the client belongs to.
            conn = stray.stream() => conn.refuse(Status::unavailable("not ready")).await,
        }
    };
    conn.attached(1).await;
    client.ready(PATIENCE).await.unwrap();
    let session = client.session().unwrap();
    drop(conn);

    // For some rounds its own members have no leader.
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
