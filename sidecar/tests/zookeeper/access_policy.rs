//! A client without grants in the access policy gets no data, name, count or event from any ZooKeeper operation.

use std::collections::BTreeSet;

use quorate::Admin;
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::timeouts;
use quorate_wire::{
    AddWatchMode, CreateKind, Delete, ErrorCode, GetPath, MultiOp, MultiRead, OpResult, Reconfig, Request, Response,
    SetAcl, SetData, SetWatches, WatcherType, create_flags,
};

use super::client::{Client, Raw, auth, create, creation, open_acl};

/// The digest of `root:root`.
const ROOT: &str = "root:qiTlqPLK7XM2ht3HMn02qRpkKIE=";

/// The expected outcome of an operation for a client without grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    /// Denied, whether or not the node exists.
    Refused,
    /// Allowed, because it concerns only the caller's session. The test checks that it reveals nothing.
    Own,
    /// Unavailable to all clients of this server.
    Never,
}

/// Returns the operation's index and expected outcome. Add each new operation here and to `all`.
fn end(request: &Request<'_>) -> (u8, End) {
    match request {
        Request::Create(_) => (0, End::Refused),
        Request::Delete(_) => (1, End::Refused),
        Request::Exists(_) => (2, End::Refused),
        Request::GetData(_) => (3, End::Refused),
        Request::SetData(_) => (4, End::Refused),
        Request::GetAcl { .. } => (5, End::Refused),
        Request::SetAcl(_) => (6, End::Refused),
        Request::GetChildren(_) => (7, End::Refused),
        Request::GetChildren2(_) => (8, End::Refused),
        Request::Sync { .. } => (9, End::Own),
        Request::Ping => (10, End::Own),
        Request::Multi(parts) => match parts[0] {
            MultiOp::Create(_) => (11, End::Refused),
            MultiOp::Delete(_) => (25, End::Refused),
            MultiOp::SetData(_) => (26, End::Refused),
            MultiOp::Check { .. } => (27, End::Refused),
        },
        Request::MultiRead(parts) => match parts[0] {
            MultiRead::GetData(_) => (12, End::Refused),
            MultiRead::GetChildren(_) => (28, End::Refused),
        },
        Request::Reconfig(_) => (13, End::Never),
        Request::CheckWatches { .. } => (14, End::Own),
        Request::RemoveWatches { .. } => (15, End::Own),
        Request::Auth { .. } => (16, End::Own),
        Request::SetWatches(_) => (17, End::Own),
        Request::SetWatches2(_) => (18, End::Own),
        Request::Sasl { .. } => (19, End::Never),
        Request::GetEphemerals { .. } => (20, End::Own),
        Request::GetAllChildrenNumber { .. } => (21, End::Refused),
        Request::AddWatch { .. } => (22, End::Refused),
        Request::WhoAmI => (23, End::Own),
        Request::CloseSession => (24, End::Own),
    }
}

/// Returns a request for each operation, except SASL and `CloseSession`.
fn all(path: &str) -> Vec<Request<'_>> {
    let get = |watch| GetPath { path: path.into(), watch };
    let delete = || Delete { path: path.into(), version: -1 };
    let set = || SetData { path: path.into(), data: None, version: -1 };
    let make = |kind, flags| Request::Create(creation(kind, path, "", flags));
    let watches = || SetWatches {
        data: vec![path.into()],
        exist: vec![path.into()],
        child: vec![path.into()],
        ..SetWatches::default()
    };
    let mut all = vec![
        make(CreateKind::Create, create_flags::PERSISTENT),
        make(CreateKind::Create2, create_flags::EPHEMERAL_SEQUENTIAL),
        make(CreateKind::Container, create_flags::CONTAINER),
        Request::Delete(delete()),
        Request::SetData(set()),
        Request::GetAcl { path: path.into() },
        Request::SetAcl(SetAcl { path: path.into(), acl: open_acl(), version: -1 }),
        Request::Sync { path: Some(path.into()) },
        Request::Ping,
        Request::Multi(vec![MultiOp::Create(creation(CreateKind::Create, path, "", 0))]),
        Request::Multi(vec![MultiOp::Delete(delete())]),
        Request::Multi(vec![MultiOp::SetData(set())]),
        Request::Multi(vec![MultiOp::Check { path: path.into(), version: -1 }]),
        Request::MultiRead(vec![MultiRead::GetData(get(false))]),
        Request::MultiRead(vec![MultiRead::GetChildren(get(false))]),
        Request::Reconfig(Reconfig { joining: None, leaving: None, new_members: None, current_config_id: -1 }),
        Request::GetEphemerals { prefix: None },
        Request::GetAllChildrenNumber { path: path.into() },
        Request::AddWatch { path: path.into(), mode: AddWatchMode::Persistent },
        Request::AddWatch { path: path.into(), mode: AddWatchMode::Recursive },
        Request::CheckWatches { path: path.into(), watcher: WatcherType::Any },
        Request::RemoveWatches { path: path.into(), watcher: WatcherType::Recursive },
        Request::SetWatches(watches()),
        Request::SetWatches2(SetWatches { persistent: vec![path.into()], recursive: vec![path.into()], ..watches() }),
        auth("digest", "somebody:else"),
        Request::WhoAmI,
    ];
    for watch in [false, true] {
        all.extend([
            Request::Exists(get(watch)),
            Request::GetData(get(watch)),
            Request::GetChildren(get(watch)),
            Request::GetChildren2(get(watch)),
        ]);
    }
    all
}

async fn with_policy() -> (TestEnsemble, Client) {
    let builder = TestEnsemble::builder().tick(timeouts::TICK).settings(|settings| {
        settings.auth.super_digest = Some(ROOT.parse().unwrap());
        settings.zookeeper.four_letter_words = "*".parse().unwrap();
    });
    let ensemble = builder.start().await.unwrap();
    let admin = Admin::new(ensemble.endpoints()).unwrap();
    admin.set_access("mode = \"on\"\n[operators]\nwho = [\"local\"]\nensemble = [\"access\"]\n", None).await.unwrap();
    let mut root = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    root.ask(auth("digest", "root:root")).await.unwrap();
    for (path, flags) in [("/secret", 0), ("/secret/child", 0), ("/secret/held", create_flags::EPHEMERAL)] {
        root.ask(create(path, "data", flags)).await.unwrap();
    }
    (ensemble, root)
}

#[quorate_testkit::test]
async fn client_without_grants_is_denied_every_operation_on_nodes() {
    let (ensemble, mut root) = with_policy().await;
    let mut stranger = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    let mut asked = BTreeSet::new();

    for path in ["/secret", "/secret/child", "/secret/missing", "/"] {
        for request in all(path) {
            let (place, expected) = end(&request);
            asked.insert(place);
            if matches!(request, Request::Reconfig(_)) {
                assert!(stranger.ask(request).await.is_err());
                continue;
            }
            let said = format!("{request:?}");
            let result = stranger.ask(request).await;
            let is_refused = match &result {
                Err(error) => *error == ErrorCode::NO_AUTH,
                // Each operation of a multi has its own result.
                Ok(Response::Multi(results)) => {
                    results.iter().all(|result| *result == OpResult::Failed(ErrorCode::NO_AUTH))
                }
                Ok(_) => false,
            };
            assert_eq!(is_refused, expected == End::Refused, "{said}: {result:?}");
            if let Ok(Response::Names(names)) = result {
                assert_eq!(names, [""; 0], "{said}");
            }
        }
    }
    // SASL and `CloseSession` are left out because they close the connection.
    assert_eq!(asked.len(), 27, "every operation is covered: {asked:?}");

    // The client gets no watch events either. They would arrive before the reply to the sync.
    root.ask(create("/secret/child/new", "", 0)).await.unwrap();
    root.ask(Request::SetData(SetData { path: "/secret".into(), data: None, version: -1 })).await.unwrap();
    root.ask(Request::Delete(Delete { path: "/secret/child/new".into(), version: -1 })).await.unwrap();
    stranger.ask(Request::Sync { path: None }).await.unwrap();
    assert_eq!(stranger.take_events(), []);
    assert!(stranger.ask(Request::CloseSession).await.is_ok());
}

#[quorate_testkit::test]
async fn four_letter_words_reveal_no_sessions_or_nodes_without_a_grant() {
    let (ensemble, mut root) = with_policy().await;
    root.ask(Request::Exists(GetPath { path: "/secret".into(), watch: true })).await.unwrap();
    let ask = async |word: &str| {
        let mut raw = Raw::connect(&ensemble.zookeeper_endpoint(1)).await;
        raw.send(word.as_bytes()).await;
        String::from_utf8(raw.rest().await).unwrap()
    };

    for word in ["stat", "cons", "dump", "wchs", "wchc", "wchp", "crst", "srst"] {
        assert_eq!(ask(word).await, format!("{word} is not executed because it is for operators.\n"));
    }
    for word in ["ruok", "srvr", "mntr", "isro", "conf", "dirs", "hash"] {
        assert!(!ask(word).await.contains("secret"), "{word}");
    }
}

/// Withdrawing a read grant stops the events of watches that are already set.
#[quorate_testkit::test]
async fn policy_change_applies_to_existing_watches() {
    let (ensemble, mut root) = with_policy().await;
    let admin = Admin::new(ensemble.endpoints()).unwrap();
    let open = "mode = \"on\"\n[operators]\nwho = [\"local\"]\nensemble = [\"access\"]\nread = [\"/secret\"]\n";
    admin.set_access(open, None).await.unwrap();
    let mut client = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    client.ask(Request::AddWatch { path: "/secret".into(), mode: AddWatchMode::Recursive }).await.unwrap();
    root.ask(create("/secret/seen", "", 0)).await.unwrap();
    client.ask(Request::Sync { path: None }).await.unwrap();
    assert_eq!(client.take_events().len(), 1);

    admin.set_access(&open.replace("/secret", "/other"), None).await.unwrap();
    root.ask(create("/secret/unseen", "", 0)).await.unwrap();

    client.ask(Request::Sync { path: None }).await.unwrap();
    assert_eq!(client.take_events(), []);
}
