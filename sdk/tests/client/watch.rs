//! Watch streams deliver the latest state across reconnects and lost sessions, and remove their watches on drop.

use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use quorate::{ChildrenEvent, DataEvent, Error, TreeEvent, WatchStream};
use quorate_proto::v1::{self, EventKind, goodbye::Reason, reply, request::Op, unwatch_request::Kind};

use crate::peer::{Conn, Peer, path, soon};

async fn next<T>(watch: &mut WatchStream<T>) -> T {
    soon("an item", watch.next()).await.expect("the watch stays open").expect("the item is not an error")
}

fn data(event: DataEvent) -> Option<String> {
    match event {
        DataEvent::Value(node) => Some(String::from_utf8(node.data.to_vec()).unwrap()),
        DataEvent::Absent => None,
        other => panic!("{other:?}"),
    }
}

/// Polls a watch for its next item in a task, so that it sends its requests.
fn background<T: Send + 'static>(mut watch: WatchStream<T>) -> tokio::task::JoinHandle<(T, WatchStream<T>)> {
    tokio::spawn(async move {
        let item = next(&mut watch).await;
        (item, watch)
    })
}

async fn answer_get(conn: &mut Conn, value: &str, mzxid: u64) {
    let get = conn.request().await;
    assert!(matches!(&get.op, Some(Op::Get(get)) if get.watch), "{get:?}");
    conn.at_zxid(mzxid);
    conn.node(&get, value, mzxid).await;
}

fn rearm(request: &v1::Request) -> &v1::RearmRequest {
    match &request.op {
        Some(Op::Rearm(rearm)) => rearm,
        other => panic!("{other:?}"),
    }
}

fn unwatched(request: &v1::Request) -> (&str, Kind) {
    match &request.op {
        Some(Op::Unwatch(unwatch)) => (&unwatch.path, unwatch.kind()),
        other => panic!("{other:?}"),
    }
}

#[quorate_testkit::test]
async fn data_watch_yields_the_current_state_and_then_each_change() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client().namespace("app")).await;

    let watch = background(client.watch("/a").data());
    answer_get(&mut conn, "one", 5).await;
    let (event, watch) = watch.await.unwrap();
    assert_eq!(data(event).as_deref(), Some("one"));

    conn.event(6, EventKind::DataChanged, "/app/a").await;
    let watch = background(watch);
    answer_get(&mut conn, "two", 6).await;
    let (event, _watch) = watch.await.unwrap();
    assert_eq!(data(event).as_deref(), Some("two"));
}

#[quorate_testkit::test]
async fn a_slow_consumer_gets_the_newest_state_and_no_backlog() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let watch = background(client.watch("/a").data());
    answer_get(&mut conn, "one", 5).await;
    let (_, mut watch) = watch.await.unwrap();

    for zxid in 6..10 {
        conn.event(zxid, EventKind::DataChanged, "/a").await;
    }
    conn.stays_silent(Duration::from_millis(20)).await;
    let next = tokio::spawn(async move {
        let event = next(&mut watch).await;
        (data(event), watch.next().now_or_never().is_none())
    });
    answer_get(&mut conn, "five", 9).await;

    let (value, nothing_more) = next.await.unwrap();
    assert_eq!(value.as_deref(), Some("five"));
    assert!(nothing_more);
}

#[quorate_testkit::test]
async fn missing_node_is_watched_for_creation() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;

    let watch = background(client.watch("/a").data());
    let get = conn.request().await;
    conn.refused(&get, v1::Refusal::NoNode).await;
    let exists = conn.request().await;
    assert!(matches!(&exists.op, Some(Op::Exists(exists)) if exists.watch), "{exists:?}");
    conn.exists(&exists, None).await;
    let (event, watch) = watch.await.unwrap();
    assert_eq!(data(event), None);

    conn.event(8, EventKind::Created, "/a").await;
    let watch = background(watch);
    answer_get(&mut conn, "born", 8).await;
    assert_eq!(data(watch.await.unwrap().0).as_deref(), Some("born"));
}

#[quorate_testkit::test]
async fn node_created_between_get_and_exists_is_not_missed() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;

    let watch = background(client.watch("/a").data());
    let get = conn.request().await;
    conn.refused(&get, v1::Refusal::NoNode).await;
    let exists = conn.request().await;
    conn.exists(&exists, Some(v1::Stat::default())).await;
    answer_get(&mut conn, "born", 8).await;

    assert_eq!(data(watch.await.unwrap().0).as_deref(), Some("born"));
}

#[quorate_testkit::test]
async fn children_are_watched_from_before_their_parent_exists() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;

    let watch = background(client.watch("/svc").children());
    let list = conn.request().await;
    conn.refused(&list, v1::Refusal::NoNode).await;
    let exists = conn.request().await;
    conn.exists(&exists, None).await;
    let (event, watch) = watch.await.unwrap();
    assert_eq!(event, ChildrenEvent::Absent);

    conn.event(8, EventKind::Created, "/svc").await;
    let watch = background(watch);
    let list = conn.request().await;
    assert!(matches!(&list.op, Some(Op::Children(list)) if list.watch), "{list:?}");
    conn.names(&list, &["a", "b"], 9).await;
    let (ChildrenEvent::Set(list), watch) = watch.await.unwrap() else { panic!("expected children") };
    assert_eq!(list.names, ["a", "b"]);

    // The exists watch has fired, so only the child watch is left to remove.
    drop(watch);
    let unwatch = conn.request().await;
    assert_eq!(unwatched(&unwatch), ("/svc", Kind::Children));
    conn.stays_silent(Duration::from_millis(20)).await;
}

#[quorate_testkit::test]
async fn watches_are_restored_from_the_last_seen_zxid() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client().auth("digest", "a:b")).await;
    let auth = conn.request().await;
    conn.done(&auth).await;
    let watch = background(client.watch("/a").data());
    answer_get(&mut conn, "one", 40).await;
    let (_, watch) = watch.await.unwrap();
    let absent = background(client.watch("/gone").data());
    let get = conn.request().await;
    conn.refused(&get, v1::Refusal::NoNode).await;
    let exists = conn.request().await;
    conn.at_zxid(42);
    conn.exists(&exists, None).await;
    let (_, absent) = absent.await.unwrap();
    let fired = background(watch);
    let waiting = background(absent);

    drop(conn);
    let mut conn = peer.stream().await;
    conn.attached(1).await;

    let auth = conn.request().await;
    assert!(matches!(auth.op, Some(Op::Auth(_))));
    conn.at_zxid(50);
    conn.done(&auth).await;
    let request = conn.request().await;
    let again = rearm(&request);
    assert_eq!(
        (again.since_zxid, &again.data[..], &again.exists[..]),
        (42, &["/a".to_owned()][..], &["/gone".to_owned()][..])
    );
    // Missed events arrive before the reply.
    conn.event(45, EventKind::DataChanged, "/a").await;
    conn.done(&request).await;
    answer_get(&mut conn, "two", 45).await;
    let (event, _watch) = fired.await.unwrap();
    assert_eq!(data(event).as_deref(), Some("two"));
    assert!(!waiting.is_finished());
    waiting.abort();
}

#[quorate_testkit::test]
async fn event_does_not_mark_its_whole_transaction_as_seen() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let first = background(client.watch("/a").data());
    answer_get(&mut conn, "one", 40).await;
    let (_, _first) = first.await.unwrap();
    let second = background(client.watch("/b").data());
    answer_get(&mut conn, "one", 40).await;
    let (_, _second) = second.await.unwrap();

    // One transaction wrote both nodes, and the stream breaks between their events.
    conn.event(45, EventKind::DataChanged, "/a").await;
    conn.stays_silent(Duration::from_millis(20)).await;
    drop(conn);

    let mut conn = peer.stream().await;
    conn.attached(1).await;
    assert_eq!(rearm(&conn.request().await).since_zxid, 44);
}

#[quorate_testkit::test]
async fn successive_child_deletions_with_one_zxid_are_not_missed() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let mut watch = background(client.watch("/svc").children());
    for names in [&["a", "b"][..], &["a"], &[]] {
        let list = conn.request().await;
        conn.names(&list, names, 9).await;
        let (ChildrenEvent::Set(list), then) = watch.await.unwrap() else { panic!("expected children") };
        assert_eq!(list.names, names);
        conn.event(9, EventKind::ChildrenChanged, "/svc").await;
        watch = background(then);
    }
    watch.abort();
}

#[quorate_testkit::test]
async fn interrupted_watch_restore_does_not_advance_the_last_seen_zxid() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let watch = background(client.watch("/a").data());
    answer_get(&mut conn, "one", 40).await;
    let (_, _watch) = watch.await.unwrap();
    drop(conn);

    let mut conn = peer.stream().await;
    conn.attached(1).await;
    assert_eq!(rearm(&conn.request().await).since_zxid, 40);
    drop(conn);

    let mut conn = peer.stream().await;
    conn.attached(1).await;
    assert_eq!(rearm(&conn.request().await).since_zxid, 40);
}

#[quorate_testkit::test]
async fn watch_misses_no_change_across_a_lost_session() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let watch = background(client.watch("/a").data());
    answer_get(&mut conn, "one", 40).await;
    let (_, watch) = watch.await.unwrap();
    let watch = background(watch);

    conn.goodbye(Reason::Expired).await;
    let mut conn = peer.stream().await;
    conn.attached_as(8, 1).await;
    let request = conn.request().await;
    assert_eq!(rearm(&request).since_zxid, 40);
    conn.event(41, EventKind::DataChanged, "/a").await;
    conn.done(&request).await;
    answer_get(&mut conn, "two", 41).await;

    assert_eq!(data(watch.await.unwrap().0).as_deref(), Some("two"));
}

#[quorate_testkit::test]
async fn watch_rereads_its_node_if_restoring_it_is_rejected() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let watch = background(client.watch("/a").data());
    answer_get(&mut conn, "one", 40).await;
    let (_, watch) = watch.await.unwrap();
    let watch = background(watch);
    drop(conn);

    let mut conn = peer.stream().await;
    conn.attached(1).await;
    let request = conn.request().await;
    conn.refused(&request, v1::Refusal::LimitExceeded).await;
    answer_get(&mut conn, "two", 44).await;

    assert_eq!(data(watch.await.unwrap().0).as_deref(), Some("two"));
}

#[quorate_testkit::test]
async fn watch_never_yields_an_older_state_after_a_newer_one() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let watch = background(client.watch("/a").data());
    answer_get(&mut conn, "new", 9).await;
    let (_, watch) = watch.await.unwrap();
    let watch = background(watch);

    conn.event(10, EventKind::DataChanged, "/a").await;
    answer_get(&mut conn, "old", 8).await;
    conn.event(11, EventKind::DataChanged, "/a").await;
    answer_get(&mut conn, "newest", 11).await;

    assert_eq!(data(watch.await.unwrap().0).as_deref(), Some("newest"));
}

#[quorate_testkit::test]
async fn shared_watch_is_removed_when_its_last_stream_is_dropped() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let one = background(client.watch("/a").data());
    let two = background(client.watch("/a").data());
    answer_get(&mut conn, "one", 5).await;
    answer_get(&mut conn, "one", 5).await;
    let (_, one) = one.await.unwrap();
    let (_, two) = two.await.unwrap();

    drop(one);
    conn.stays_silent(Duration::from_millis(20)).await;
    drop(two);

    let unwatch = conn.request().await;
    assert_eq!(unwatched(&unwatch), ("/a", Kind::Data));
}

#[quorate_testkit::test]
async fn watch_dropped_before_its_reply_is_removed_after_the_reply() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let watch = background(client.watch("/a").data());
    let get = conn.request().await;

    watch.abort();
    assert!(watch.await.is_err());
    conn.node(&get, "x", 5).await;

    let unwatch = conn.request().await;
    assert_eq!(unwatched(&unwatch), ("/a", Kind::Data));
}

#[quorate_testkit::test]
async fn watch_yields_an_error_and_continues() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client().namespace("app")).await;
    let mut watch = client.watch("/a").data();
    let watch = tokio::spawn(async move {
        let error = soon("an item", watch.next()).await.unwrap().unwrap_err();
        (error, watch)
    });
    let get = conn.request().await;
    conn.refused(&get, v1::Refusal::NoAuth).await;
    let (error, watch) = watch.await.unwrap();
    assert!(matches!(&error, Error::NoAuth { path, .. } if path == "/a"), "{error:?}");

    let watch = background(watch);
    answer_get(&mut conn, "one", 5).await;
    assert_eq!(data(watch.await.unwrap().0).as_deref(), Some("one"));
}

#[quorate_testkit::test]
async fn watch_on_an_invalid_path_yields_one_error_and_ends() {
    let peer = Peer::start().await;
    let client = peer.client().build().unwrap();
    let mut watch = client.watch("nonsense").children();

    assert!(matches!(watch.next().await, Some(Err(Error::InvalidPath { .. }))));
    assert!(watch.next().await.is_none());
}

#[quorate_testkit::test]
async fn a_watch_ends_when_the_client_is_closed() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let watch = background(client.watch("/a").data());
    answer_get(&mut conn, "one", 5).await;
    let (_, mut watch) = watch.await.unwrap();
    let end = tokio::spawn(async move { (watch.next().await.unwrap(), watch.next().await.is_none()) });

    let closing = tokio::spawn(client.close(crate::peer::PATIENCE));
    let close = conn.request().await;
    conn.done(&close).await;
    assert!(closing.await.unwrap().unwrap().is_complete());

    let (last, ended) = soon("the end", end).await.unwrap();
    assert!(matches!(last, Err(Error::Closed)), "{last:?}");
    assert!(ended);
}

#[quorate_testkit::test]
async fn once_deleted_completes_on_the_event_without_another_read() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let deleted = tokio::spawn(client.watch("/a").once_deleted());
    answer_get(&mut conn, "one", 5).await;

    conn.event(6, EventKind::DataChanged, "/a").await;
    answer_get(&mut conn, "two", 6).await;
    assert!(!deleted.is_finished());
    conn.event(7, EventKind::Deleted, "/a").await;

    soon("the deletion", deleted).await.unwrap().unwrap();
    conn.stays_silent(Duration::from_millis(20)).await;
}

#[quorate_testkit::test]
async fn once_deleted_detects_a_recreated_node() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let deleted = tokio::spawn(client.watch("/a").once_deleted());
    answer_get(&mut conn, "one", 5).await;

    // After a reconnect, a node that was deleted and recreated appears only as a data change.
    conn.event(7, EventKind::DataChanged, "/a").await;
    let get = conn.request().await;
    let stat = v1::Stat { czxid: 7, mzxid: 7, ..v1::Stat::default() };
    conn.answer(&get, reply::Result::Get(v1::GetReply { stat: Some(stat), ..v1::GetReply::default() })).await;

    soon("the deletion", deleted).await.unwrap().unwrap();
}

#[quorate_testkit::test]
async fn once_deleted_completes_for_a_missing_node_and_leaves_no_watch() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let deleted = tokio::spawn(client.watch("/a").once_deleted());

    let get = conn.request().await;
    conn.refused(&get, v1::Refusal::NoNode).await;

    soon("the answer", deleted).await.unwrap().unwrap();
    conn.stays_silent(Duration::from_millis(20)).await;
}

#[quorate_testkit::test]
async fn once_deleted_removes_its_watch_on_drop() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let deleted = tokio::spawn(client.watch("/a").once_deleted());
    answer_get(&mut conn, "one", 5).await;
    // Once the sync completes, the client has processed the earlier reply and registered the watch.
    let sync = tokio::spawn(async move { client.sync("/").await });
    let request = conn.request().await;
    conn.done(&request).await;
    soon("the answer", sync).await.unwrap().unwrap();

    deleted.abort();

    let unwatch = conn.request().await;
    assert_eq!(unwatched(&unwatch), ("/a", Kind::Data));
}

#[quorate_testkit::test]
async fn recursive_watch_yields_resync_and_then_every_change() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client().namespace("app")).await;
    let watch = background(client.watch("/tree").recursive());
    let request = conn.request().await;
    assert_eq!(path(&request), "/app/tree");
    assert!(matches!(&request.op, Some(Op::Watch(watch)) if watch.mode() == v1::WatchMode::PersistentRecursive));
    conn.done(&request).await;
    let (event, mut watch) = watch.await.unwrap();
    assert_eq!(event, TreeEvent::Resync);

    conn.event(5, EventKind::Created, "/app/tree/a").await;
    conn.event(6, EventKind::DataChanged, "/app/tree/a").await;
    conn.event(7, EventKind::Deleted, "/app/tree/a").await;

    assert_eq!(next(&mut watch).await, TreeEvent::Created("/tree/a".into()));
    assert_eq!(next(&mut watch).await, TreeEvent::Changed("/tree/a".into()));
    assert_eq!(next(&mut watch).await, TreeEvent::Deleted("/tree/a".into()));
    drop(watch);
    let unwatch = conn.request().await;
    assert_eq!(unwatched(&unwatch), ("/app/tree", Kind::PersistentRecursive));
}

#[quorate_testkit::test]
async fn recursive_watch_yields_resync_when_events_may_be_missing() {
    let mut peer = Peer::start().await;
    let (client, mut conn) = peer.opened(peer.client()).await;
    let watch = background(client.watch("/tree").recursive());
    let request = conn.request().await;
    conn.done(&request).await;
    let (_, mut watch) = watch.await.unwrap();

    // The member reports a gap after a reconnect.
    drop(conn);
    let mut conn = peer.stream().await;
    conn.attached(1).await;
    let request = conn.request().await;
    assert_eq!(rearm(&request).persistent_recursive, ["/tree"]);
    conn.event(0, EventKind::Resync, "/tree").await;
    conn.done(&request).await;
    assert_eq!(next(&mut watch).await, TreeEvent::Resync);

    // The consumer falls behind, and the buffer overflows.
    for zxid in 0..1500 {
        conn.event(100 + zxid, EventKind::DataChanged, "/tree/a").await;
    }
    let sync = tokio::spawn({
        let client = client.clone();
        async move { client.sync("/").await }
    });
    let request = conn.request().await;
    conn.done(&request).await;
    soon("the answer", sync).await.unwrap().unwrap();
    assert_eq!(next(&mut watch).await, TreeEvent::Resync);
    conn.event(2000, EventKind::Created, "/tree/b").await;
    assert_eq!(next(&mut watch).await, TreeEvent::Created("/tree/b".into()));
}
