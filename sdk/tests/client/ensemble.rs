//! The client against real members: every operation, and failover when members crash.

use std::time::Duration;

use futures_util::{StreamExt, future::join_all};
use quorate::{
    Acl, Admin, ChildrenEvent, Client, CreateMode, DataEvent, Error, LostReason, Permissions, Role, SessionState,
    TreeEvent,
};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::wait::{PATIENCE, soon};

async fn one() -> (TestEnsemble, Client) {
    let ensemble = TestEnsemble::start(1).await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    (ensemble, client)
}

/// The default tick would limit a requested session timeout of 20 s to 2 s.
async fn three_with_long_sessions() -> TestEnsemble {
    TestEnsemble::builder().members(3).tick(Duration::from_secs(1)).start().await.unwrap()
}

#[quorate_testkit::test]
async fn node_can_be_created_read_updated_and_deleted() {
    let (ensemble, client) = one().await;

    let created = client.create("/a").data("one").await.unwrap();
    assert_eq!((created.path.as_str(), created.stat.version), ("/a", 0));
    let again = client.create("/a").await.unwrap_err();
    assert!(matches!(&again, Error::NodeExists { path } if path == "/a"), "{again:?}");
    assert_eq!(again.code(), -110);

    let stat = client.set("/a", "two").version(0).await.unwrap();
    assert_eq!((stat.version, stat.czxid), (1, created.stat.czxid));
    assert!(matches!(client.set("/a", "three").version(0).await, Err(Error::BadVersion { .. })));
    let node = client.get("/a").linearizable().await.unwrap();
    assert_eq!((&node.data[..], node.stat), (&b"two"[..], stat));
    assert_eq!(client.exists("/a").await.unwrap(), Some(stat));

    let orphan = client.create("/x/y").await.unwrap_err();
    assert!(matches!(&orphan, Error::NoNode { .. }), "{orphan:?}");
    let read_only = Acl::world(Permissions::READ);
    client.create("/x/y/z").acl([read_only.clone()]).parents().await.unwrap();
    assert_eq!(client.get_acl("/x/y/z").await.unwrap().acl, [read_only]);
    client.create("/x/y/beside").await.unwrap();
    assert!(matches!(client.delete("/x").await, Err(Error::NotEmpty { .. })));
    client.delete("/x").recursive().await.unwrap();
    assert_eq!(client.exists("/x").await.unwrap(), None);
    assert_eq!(client.get("/x").opt().await.unwrap(), None);
    assert_eq!(client.children("/x").opt().await.unwrap(), None);

    client.sync("/").await.unwrap();
    client.delete("/a").version(1).await.unwrap();
    assert!(matches!(client.get("/a").await, Err(Error::NoNode { .. })));
    assert!(client.close(PATIENCE).await.unwrap().is_complete());
    ensemble.shutdown().await;
}

#[quorate_testkit::test]
async fn or_create_updates_an_existing_node_and_creates_a_missing_one() {
    let (_ensemble, client) = one().await;

    assert_eq!(client.set("/deep/down", "one").or_create().await.unwrap().version, 0);
    assert_eq!(client.set("/deep/down", "two").or_create().await.unwrap().version, 1);

    assert_eq!(client.get("/deep/down").await.unwrap().data, "two");
}

#[quorate_testkit::test]
async fn sequence_numbers_increase_and_close_deletes_ephemerals() {
    let (ensemble, client) = one().await;
    let other = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    client.create("/q").await.unwrap();

    let mut last = -1;
    for _ in 0..3 {
        let created = other.create("/q/item-").ephemeral().sequential().await.unwrap();
        assert_eq!(created.stat.ephemeral_owner, other.session().map(|session| session.id()));
        assert!(created.sequence().unwrap() > last);
        last = created.sequence().unwrap();
    }
    let locked = other.create("/q/lock-").mode(CreateMode::EphemeralSequential).protected().await.unwrap();
    assert!(locked.name().starts_with("_c_"));
    assert_eq!(client.children("/q").linearizable().await.unwrap().names.len(), 4);
    let child = other.create(&format!("{}/child", locked.path)).await.unwrap_err();
    assert!(matches!(child, Error::NoChildrenForEphemerals { .. }), "{child:?}");

    assert!(other.close(PATIENCE).await.unwrap().is_complete());

    assert_eq!(client.children("/q").linearizable().await.unwrap().names, [""; 0]);
}

#[quorate_testkit::test]
async fn abandoned_client_leaves_its_nodes_until_the_session_expires() {
    let (ensemble, observer) = one().await;
    let builder = Client::builder(ensemble.endpoints()).session_timeout(Duration::from_secs(3));
    let client = builder.connect().await.unwrap();
    let session = client.session().unwrap();
    let slot = client.janitor().reserve().await.unwrap();
    let (guarded, guard) = client.create("/guarded").guarded(slot).await.unwrap();
    client.create("/ephemeral").ephemeral().await.unwrap();
    let holder = client.unowned();
    let release = client.spawn_keeper(async move {
        holder.shutdown_token().cancelled().await;
        holder.delete("/ephemeral").await
    });

    client.abandon();
    drop(guard);

    assert_eq!(session.lost_reason(), Some(LostReason::ClientClosed));
    assert!(matches!(soon("the task's exit", release).await.unwrap(), Err(Error::Closed)));
    soon("the expiry", observer.watch("/ephemeral").once_deleted()).await.unwrap();
    assert_eq!(session.lease_remaining(), Duration::ZERO, "the session was closed before its timeout");
    assert!(observer.exists(&guarded.path).await.unwrap().is_some());
}

#[quorate_testkit::test]
async fn namespace_prefixes_requests_and_is_stripped_from_results() {
    let (ensemble, client) = one().await;
    let app = Client::builder(ensemble.endpoints()).namespace("teams/app").create_chroot(true).connect().await.unwrap();

    assert_eq!(app.create("/a").await.unwrap().path, "/a");
    let below = app.namespace("sub").unwrap();
    assert_eq!(below.create("/b").parents().await.unwrap().path, "/b");

    assert!(client.exists("/teams/app/a").linearizable().await.unwrap().is_some());
    assert!(client.exists("/teams/app/sub/b").linearizable().await.unwrap().is_some());
    assert_eq!(app.children("/").await.unwrap().names, ["a", "sub"]);
    let missing = below.get("/missing").await.unwrap_err();
    assert!(matches!(&missing, Error::NoNode { path } if path == "/missing"), "{missing:?}");
}

#[quorate_testkit::test]
async fn missing_namespace_is_created_with_its_first_node() {
    let (ensemble, client) = one().await;
    let app = Client::builder(ensemble.endpoints()).namespace("teams/orders/eu").connect().await.unwrap();

    assert_eq!(app.create("/a/b").parents().await.unwrap().path, "/a/b");
    let root = app.namespace("deep/down").unwrap();
    assert_eq!(root.create("/").parents().await.unwrap().path, "/");
    assert_eq!(
        app.namespace("in/turn").unwrap().create("/n-").sequential().parents().await.unwrap().path,
        "/n-0000000000"
    );

    for path in ["/teams/orders/eu/a/b", "/teams/orders/eu/deep/down", "/teams/orders/eu/in/turn/n-0000000000"] {
        assert!(client.exists(path).linearizable().await.unwrap().is_some(), "{path}");
    }
}

#[quorate_testkit::test]
async fn acls_restrict_reads_and_writes() {
    let (ensemble, stranger) = one().await;
    let owner = Client::builder(ensemble.endpoints())
        .auth("digest", "tom:secret")
        .acl([Acl::creator(Permissions::ALL)])
        .connect()
        .await
        .unwrap();
    owner.create("/mine").data("x").await.unwrap();

    let refused = stranger.get("/mine").linearizable().await.unwrap_err();
    assert!(matches!(&refused, Error::NoAuth { path, .. } if path == "/mine"), "{refused:?}");
    let list = owner.get_acl("/mine").await.unwrap();
    assert_eq!(list.acl, [Acl::digest(Permissions::ALL, "tom", "secret")]);

    owner.set_acl("/mine", [Acl::world(Permissions::READ)]).version(list.stat.aversion).await.unwrap();

    assert_eq!(stranger.get("/mine").linearizable().await.unwrap().data, "x");
    assert!(matches!(stranger.set("/mine", "y").await, Err(Error::NoAuth { .. })));
}

#[quorate_testkit::test]
async fn transaction_is_atomic() {
    let (_ensemble, client) = one().await;
    client.create("/a").data("one").await.unwrap();

    let results = client.txn().check("/a", 0).create("/b", "x").set("/a", "two").version(0).commit().await.unwrap();
    assert_eq!(results.created(1).unwrap().stat.czxid, results.zxid());
    assert_eq!(results.stat(2).unwrap().version, 1);

    let error = client.txn().delete("/b").set("/a", "three").version(0).commit().await.unwrap_err();
    let Error::Txn { index: 1, source } = &error else { panic!("{error:?}") };
    assert!(matches!(&**source, Error::BadVersion { path } if path == "/a"), "{source:?}");
    assert!(client.exists("/b").await.unwrap().is_some());
}

#[quorate_testkit::test]
async fn each_watch_kind_delivers_its_events() {
    let (_ensemble, client) = one().await;
    let mut data = client.watch("/dir").data();
    let mut children = client.watch("/dir").children();
    let mut tree = client.watch("/dir").recursive();
    assert_eq!(soon("a state", data.next()).await.unwrap().unwrap(), DataEvent::Absent);
    assert_eq!(soon("a state", children.next()).await.unwrap().unwrap(), ChildrenEvent::Absent);
    assert_eq!(soon("a state", tree.next()).await.unwrap().unwrap(), TreeEvent::Resync);

    client.create("/dir").data("x").await.unwrap();
    let DataEvent::Value(node) = soon("a state", data.next()).await.unwrap().unwrap() else { panic!("no node") };
    assert_eq!(node.data, "x");
    client.create("/dir/a").await.unwrap();
    let names = loop {
        let ChildrenEvent::Set(list) = soon("a state", children.next()).await.unwrap().unwrap() else { continue };
        if !list.names.is_empty() {
            break list.names;
        }
    };
    assert_eq!(names, ["a"]);
    client.set("/dir/a", "y").await.unwrap();
    client.create("/dir/b").await.unwrap();
    let deleted = client.watch("/dir/a").once_deleted();
    let (deleted, ()) = tokio::join!(soon("the deletion", deleted), async {
        client.delete("/dir/a").await.unwrap();
    });
    deleted.unwrap();

    for expected in [
        TreeEvent::Created("/dir".into()),
        TreeEvent::Created("/dir/a".into()),
        TreeEvent::Changed("/dir/a".into()),
        TreeEvent::Created("/dir/b".into()),
        TreeEvent::Deleted("/dir/a".into()),
    ] {
        assert_eq!(soon("a change", tree.next()).await.unwrap().unwrap(), expected);
    }
}

#[quorate_testkit::test]
async fn admin_reports_status_and_lists_and_expires_sessions() {
    let ensemble = three_with_long_sessions().await;
    let client = Client::builder(ensemble.endpoints()).client_name("worker").connect().await.unwrap();
    let admin = client.admin();

    let statuses = admin.status_of_each().await;
    let leaders = statuses.iter().filter(|(_, status)| status.as_ref().is_ok_and(|s| s.role == Role::Leader)).count();
    assert_eq!((statuses.len(), leaders), (3, 1), "{statuses:?}");
    assert_eq!(admin.status().await.unwrap().members.len(), 3);

    let id = client.session().unwrap().id();
    client.sync("/").await.unwrap();
    let serving = soon("the session on some member", async {
        loop {
            for endpoint in admin.endpoints() {
                let sessions = Admin::new(endpoint).unwrap().sessions().await.unwrap();
                if let Some(found) = sessions.into_iter().find(|session| session.id == id && session.connected_here) {
                    return found;
                }
            }
        }
    })
    .await;
    assert_eq!(serving.client_name, "worker");

    admin.expire(id).await.unwrap();
    let lost = client.session().unwrap();
    if lost.id() == id {
        assert_eq!(soon("the loss", lost.lost()).await, LostReason::SessionExpired);
    }
    soon("a new session", async {
        while client.session().unwrap().id() == id {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;

    let nobody = Admin::new("http://127.0.0.1:1").unwrap().status().await.unwrap_err();
    assert!(matches!(nobody, Error::Unreachable { .. }), "{nobody:?}");
}

/// The sessions own more ephemeral nodes than one log entry deletes.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn close_and_expire_return_only_after_all_ephemerals_are_deleted() {
    const NODES: usize = 3000;
    // The timeouts are long because heartbeats queue behind all these writes.
    let ensemble = TestEnsemble::builder().members(3).tick(PATIENCE / 20).start().await.unwrap();
    let patient = || Client::builder(ensemble.endpoints()).session_timeout(PATIENCE).request_timeout(PATIENCE);
    let client = || async { patient().connect().await.unwrap() };
    let expiring = client().await;
    let closing = client().await;
    let other = client().await;
    for (owner, path) in [(&expiring, "/expiring"), (&closing, "/closing")] {
        other.create(path).await.unwrap();
        let create =
            || async { owner.create(&format!("{path}/")).mode(CreateMode::EphemeralSequential).await.unwrap() };
        join_all((0..NODES).map(|_| create())).await;
    }
    let asked = &other;
    let left = |path| async move { asked.children(path).linearizable().await.unwrap().names.len() };
    assert_eq!((left("/expiring").await, left("/closing").await), (NODES, NODES));

    let session = expiring.session().unwrap();
    other.admin().expire(session.id()).await.unwrap();
    assert_eq!(left("/expiring").await, 0);
    assert_eq!(soon("the loss", session.lost()).await, LostReason::SessionExpired);

    assert!(closing.close(PATIENCE).await.unwrap().is_complete());
    assert_eq!(left("/closing").await, 0);
    ensemble.shutdown().await;
}

/// Kills and restarts members in turn while writes are in flight.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn writes_are_applied_once_and_in_order_while_members_die() {
    let mut ensemble = three_with_long_sessions().await;
    let client = Client::builder(ensemble.endpoints())
        .session_timeout(Duration::from_secs(20))
        .request_timeout(Duration::from_secs(60))
        .connect()
        .await
        .unwrap();
    client.create("/counter").await.unwrap();
    client.create("/queue").await.unwrap();
    let session = client.session().unwrap();
    let writers: Vec<_> = (0..8)
        .map(|writer| {
            let client = client.clone();
            tokio::spawn(async move {
                for n in 0..100 {
                    client.create("/queue/n-").data(format!("{writer} {n}")).sequential().await.unwrap();
                    client.set("/counter", format!("{writer} {n}")).await.unwrap();
                }
            })
        })
        .collect();

    for round in 0..4 {
        let leader = ensemble.leader().await.unwrap();
        let victim = if round % 2 == 0 { leader } else { leader % 3 + 1 };
        ensemble.kill(victim);
        // The remaining members make progress.
        ensemble.leader().await.unwrap();
        let before = client.get("/counter").linearizable().await.unwrap().stat.version;
        soon("more writes", async {
            while client.get("/counter").linearizable().await.unwrap().stat.version <= before.min(799) {}
        })
        .await;
        ensemble.restart(victim).await.unwrap();
        ensemble.ready().await.unwrap();
    }

    for done in join_all(writers).await {
        done.unwrap();
    }
    // A write that was applied twice would show as an extra child or an extra version.
    let list = client.children("/queue").linearizable().await.unwrap();
    assert_eq!(list.names.len(), 800);
    assert_eq!(client.get("/counter").await.unwrap().stat.version, 800);
    let mut last = [-1; 8];
    for name in list.names {
        let data = client.get(&format!("/queue/{name}")).await.unwrap().data;
        let text = String::from_utf8(data.to_vec()).unwrap();
        let (writer, n) = text.split_once(' ').unwrap();
        let writer: usize = writer.parse().unwrap();
        let n: i32 = n.parse().unwrap();
        assert_eq!(n, last[writer] + 1, "writer {writer}");
        last[writer] = n;
    }
    assert!(session.is_live(), "{:?}", session.lost_reason());
    ensemble.agreed().await.unwrap();
}

#[quorate_testkit::test(worker_threads = 2)]
async fn session_fails_over_with_its_ephemerals_and_watches() {
    let mut ensemble = three_with_long_sessions().await;
    let client =
        Client::builder(ensemble.endpoints()).session_timeout(Duration::from_secs(20)).connect().await.unwrap();
    let writer =
        Client::builder(ensemble.endpoints()).session_timeout(Duration::from_secs(20)).connect().await.unwrap();
    let session = client.session().unwrap();
    client.create("/mine").mode(CreateMode::Ephemeral).await.unwrap();
    client.create("/seen").data("0").await.unwrap();
    let mut seen = client.watch("/seen").data();
    assert!(matches!(soon("a state", seen.next()).await.unwrap().unwrap(), DataEvent::Value(_)));

    for round in 1..=3 {
        let serving = serving_member(&ensemble, session.id()).await;
        ensemble.kill(serving);
        writer.set("/seen", round.to_string()).await.unwrap();

        let newest = soon("the newest state", async {
            loop {
                match seen.next().await.unwrap() {
                    Ok(DataEvent::Value(node)) if node.data == round.to_string() => return node,
                    _ => {}
                }
            }
        })
        .await;
        assert_eq!(newest.stat.version, round);
        let owner = writer.exists("/mine").linearizable().await.unwrap().unwrap().ephemeral_owner;
        assert_eq!(owner, Some(session.id()));
        ensemble.restart(serving).await.unwrap();
        ensemble.ready().await.unwrap();
    }

    assert_eq!(client.session().unwrap().id(), session.id());
    assert!(session.is_live());
}

async fn serving_member(ensemble: &TestEnsemble, session: quorate::SessionId) -> u8 {
    soon("a member that serves the session", async {
        loop {
            for member in ensemble.members() {
                let Ok(sessions) = Admin::new(ensemble.endpoint(member)).unwrap().sessions().await else { continue };
                if sessions.iter().any(|found| found.id == session && found.connected_here) {
                    return member;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await
}

#[quorate_testkit::test(worker_threads = 2)]
async fn client_detects_session_loss_during_an_outage_and_opens_a_new_session() {
    let mut ensemble = TestEnsemble::builder().members(1).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).session_timeout(Duration::from_secs(1)).connect().await.unwrap();
    let session = client.session().unwrap();
    client.create("/mine").mode(CreateMode::Ephemeral).await.unwrap();

    ensemble.kill(1);

    assert_eq!(soon("the loss", session.lost()).await, LostReason::LocalDeadline);
    assert!(!session.is_live());
    ensemble.restart(1).await.unwrap();
    soon("a new session", async {
        while client.session().unwrap().id() == session.id() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    // The old session was closed before the new one was opened.
    assert_eq!(client.exists("/mine").linearizable().await.unwrap(), None);
    assert!(matches!(client.state(), SessionState::Connected { .. }));
}
