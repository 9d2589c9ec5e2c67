//! A client without grants in the access policy gets nothing from any gRPC request or admin call.

use std::collections::BTreeSet;

use prost::Message as _;
use prost_types::FileDescriptorSet;
use quorate::{AccessMode, Acl, Admin, Client, Error, Permissions, SessionState};
use quorate_proto::v1::{
    self as proto, Refusal, admin_client::AdminClient, reply::Result as ReplyResult, request::Op, server_item::Item,
    session_client::SessionClient, transaction_op,
};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::timeouts;
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};

/// Returns the request's index and whether it needs a grant. Add each new request here and to `all`.
fn end(op: &Op) -> (u8, bool) {
    match op {
        Op::Get(_) => (0, true),
        Op::Exists(_) => (1, true),
        Op::Children(_) => (2, true),
        Op::GetAcl(_) => (3, true),
        Op::Sync(_) => (4, false),
        Op::Create(_) => (5, true),
        Op::SetData(_) => (6, true),
        Op::SetAcl(_) => (7, true),
        Op::Delete(_) => (8, true),
        Op::Transaction(transaction) => match transaction.ops[0].op.as_ref().unwrap() {
            transaction_op::Op::Create(_) => (9, true),
            transaction_op::Op::SetData(_) => (16, true),
            transaction_op::Op::Delete(_) => (17, true),
            transaction_op::Op::Check(_) => (18, true),
        },
        Op::Watch(_) => (10, true),
        Op::Unwatch(_) => (11, false),
        Op::Rearm(_) => (12, false),
        Op::Auth(_) => (13, false),
        Op::Heartbeat(_) => (14, false),
        Op::Close(_) => (15, false),
    }
}

fn all(path: &str) -> Vec<Op> {
    let path = || path.to_owned();
    let create = || proto::CreateRequest { path: path(), ..Default::default() };
    let set = || proto::SetDataRequest { path: path(), version: -1, ..Default::default() };
    let delete = || proto::DeleteRequest { path: path(), version: -1, leave: false };
    let part = |op| Op::Transaction(proto::TransactionRequest { ops: vec![proto::TransactionOp { op: Some(op) }] });
    let mut all = vec![
        Op::GetAcl(proto::GetAclRequest { path: path(), ..Default::default() }),
        Op::Sync(proto::SyncRequest {}),
        Op::Create(create()),
        Op::SetData(set()),
        Op::SetAcl(proto::SetAclRequest { path: path(), acl: Vec::new(), version: -1 }),
        Op::Delete(delete()),
        part(transaction_op::Op::Create(create())),
        part(transaction_op::Op::SetData(set())),
        part(transaction_op::Op::Delete(delete())),
        part(transaction_op::Op::Check(proto::CheckRequest { path: path(), version: -1 })),
        Op::Watch(proto::WatchRequest { path: path(), mode: 2 }),
        Op::Watch(proto::WatchRequest { path: path(), mode: 3 }),
        Op::Unwatch(proto::UnwatchRequest { path: path(), kind: 0 }),
        Op::Rearm(proto::RearmRequest {
            since_zxid: 1,
            data: vec![path()],
            exists: vec![path()],
            children: vec![path()],
            persistent: vec![path()],
            persistent_recursive: vec![path()],
        }),
        Op::Auth(proto::AuthRequest { scheme: "digest".into(), credential: "somebody:else".into() }),
        Op::Heartbeat(proto::HeartbeatRequest {}),
    ];
    for watch in [false, true] {
        all.extend([
            Op::Get(proto::GetRequest { path: path(), watch, linearizable: watch }),
            Op::Exists(proto::ExistsRequest { path: path(), watch, linearizable: watch }),
            Op::Children(proto::ChildrenRequest { path: path(), watch, linearizable: watch, ..Default::default() }),
        ]);
    }
    all
}

/// Starts an ensemble whose access policy only lets local clients change the policy.
async fn with_policy() -> (TestEnsemble, Admin) {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    client.create("/secret/child").parents().await.unwrap();
    let admin = client.admin();
    admin.set_access("mode = \"on\"\n[operators]\nwho = [\"local\"]\nensemble = [\"access\"]\n", None).await.unwrap();
    (ensemble, admin)
}

#[quorate_testkit::test]
async fn client_without_grants_is_denied_every_request_on_nodes() {
    let (ensemble, admin) = with_policy().await;
    let token = admin.issue_token("owner").await.unwrap();
    let rules = "mode = \"on\"\n[owner]\nwho = [\"token:owner\"]\nwrite = [\"/\"]\n\
                 [operators]\nwho = [\"local\"]\nensemble = [\"access\"]\n";
    admin.set_access(rules, None).await.unwrap();
    let owner = Client::builder(ensemble.endpoints()).token(token).connect().await.unwrap();
    let mut session = SessionClient::connect(ensemble.endpoint(1)).await.unwrap();
    let (frames, outbound) = tokio::sync::mpsc::channel(1);
    let attach = proto::AttachRequest { timeout_ms: 30_000, ..Default::default() };
    frames.send(proto::ClientFrame { attach: Some(attach), requests: Vec::new() }).await.unwrap();
    let mut inbound = session.attach(ReceiverStream::new(outbound)).await.unwrap().into_inner();
    let mut write = 0;
    let mut asked = BTreeSet::new();

    let close = Op::Close(proto::CloseRequest {});
    let everything = ["/secret", "/secret/child", "/missing", "/"].into_iter().flat_map(all).chain([close]);
    for (seq, op) in (1..).zip(everything) {
        let (place, is_refused) = end(&op);
        asked.insert(place);
        if matches!(op, Op::Close(_)) {
            // An event for any of these writes would arrive before the reply.
            owner.set("/secret", "changed").await.unwrap();
            owner.delete("/secret/child").await.unwrap();
            owner.create("/missing").await.unwrap();
        }
        let is_write =
            matches!(op, Op::Create(_) | Op::SetData(_) | Op::SetAcl(_) | Op::Delete(_) | Op::Transaction(_));
        write += u64::from(is_write);
        let number = if is_write { write } else { 0 };
        let request = proto::Request { seq, write: number, op: Some(op.clone()), ..Default::default() };
        frames.send(proto::ClientFrame { attach: None, requests: vec![request] }).await.unwrap();
        let reply = loop {
            let frame = inbound.next().await.unwrap_or_else(|| panic!("{op:?}: the stream closed")).unwrap();
            let found = frame.items.into_iter().find_map(|item| match item.item {
                Some(Item::Reply(reply)) => Some(reply),
                // A resync event reveals only the current zxid, as every reply does.
                Some(Item::Event(event)) if event.kind() == proto::EventKind::Resync => None,
                Some(other @ (Item::Event(_) | Item::Goodbye(_))) => panic!("{op:?}: {other:?}"),
                _ => None,
            });
            if let Some(reply) = found {
                break reply;
            }
        };
        let answer = reply.result.unwrap();
        let refused = matches!(&answer, ReplyResult::Refused(refused) if refused.reason() == Refusal::NoAuth);
        assert_eq!(refused, is_refused, "{op:?}: {answer:?}");
    }
    assert_eq!(asked.len(), 19, "every request type is covered: {asked:?}");
}

#[quorate_testkit::test]
async fn denial_says_whether_the_policy_or_an_acl_lacks_which_permission() {
    let (ensemble, admin) = with_policy().await;
    let [owner, web] = [admin.issue_token("owner").await.unwrap(), admin.issue_token("web").await.unwrap()];
    let rules = "mode = 'on'\n[owner]\nwho = ['token:owner']\nwrite = ['/']\n[operators]\nwho = ['local']\n\
                 ensemble = ['access']\n[web]\nwho = ['token:web']\napplication = 'web'\nacl = ['/web']\n";
    admin.set_access(rules, None).await.unwrap();
    let owner = Client::builder(ensemble.endpoints()).token(owner).connect().await.unwrap();
    for path in ["/web/closed", "/web/closed/child", "/closed"] {
        owner.create(path).parents().acl([Acl::creator(Permissions::ALL)]).await.unwrap();
    }
    owner.create("/config.quorate-history/web").parents().await.unwrap();
    let plain = Client::builder(ensemble.endpoints()).token(web.clone()).connect().await.unwrap();
    let web = Client::builder(ensemble.endpoints()).token(web).explain_denials(true).connect().await.unwrap();
    let open = || [Acl::world(Permissions::ALL)];
    let policy = |grant| format!("the access policy does not grant token:web {grant}");
    let acl = |permission| format!("the ACL of /web/closed does not grant token:web the {permission} permission");

    for (error, expected) in [
        // A node with an ACL and a missing node look the same.
        (web.get("/closed").await.err(), policy(r#"read = ["/closed"]"#)),
        (web.get("/missing").await.err(), policy(r#"read = ["/missing"]"#)),
        (web.create("/closed/a").await.err(), policy(r#"write = ["/closed/a"]"#)),
        (web.create("/closed/a-").sequential().await.err(), policy(r#"write = ["/closed"]"#)),
        (web.set_acl("/locks/web", open()).await.err(), policy(r#"acl = ["/locks/web"]"#)),
        (web.txn().create("/web/a", "").delete("/closed").await.err(), policy(r#"write = ["/closed"]"#)),
        // A grant on the history itself would have no effect.
        (web.get("/config.quorate-history/shop/1").await.err(), policy(r#"read = ["/config/shop"]"#)),
        (web.get("/web/closed").await.err(), acl("READ")),
        (web.set("/web/closed", "").await.err(), acl("WRITE")),
        (web.create("/web/closed/a").await.err(), acl("CREATE")),
        (web.delete("/web/closed/child").await.err(), acl("DELETE")),
        (web.set_acl("/web/closed", open()).await.err(), acl("ADMIN")),
        (web.txn().create("/web/a", "").check("/web/closed", 0).await.err(), acl("READ")),
        (web.create("/config.quorate-history/web/1").data("token:ann\n").await.err(), "name another author".into()),
    ] {
        let error = error.unwrap();
        assert!(error.code() == -102 && error.summary().ends_with(&expected), "{error}");
    }
    assert!(matches!(plain.get("/closed").await, Err(Error::NoAuth { path, denial: None, .. }) if path == "/closed"));
}

/// Each admin call, and whether every client that can open a session may make it.
const CALLS: [(&str, bool); 18] = [
    ("Status", true),
    // It returns only the nodes that the caller may read.
    ("ListEphemerals", true),
    ("Initialize", false),
    ("ListObservers", false),
    ("ListSessions", false),
    ("ExpireSession", false),
    ("Snapshot", false),
    ("Backup", false),
    ("TransferLeadership", false),
    ("FinishUpgrade", false),
    ("GetMembers", false),
    ("ChangeMembers", false),
    // It requires an invitation.
    ("Enroll", false),
    ("GetAccess", false),
    ("SetAccess", false),
    ("CheckAccess", false),
    ("IssueToken", false),
    ("EndTokens", false),
];

#[quorate_testkit::test]
async fn client_without_grants_can_only_get_status_and_list_readable_ephemerals() {
    let (ensemble, admin) = with_policy().await;
    // The new policy grants nothing to local clients.
    let token = admin.issue_token("root").await.unwrap();
    let rules = "mode = \"on\"\n[operators]\nwho = [\"token:root\"]\nensemble = [\"access\"]\n";
    assert!(matches!(admin.set_access(rules, None).await, Err(Error::Refused { .. })), "a lockout is rejected");
    let root = Admin::new(ensemble.endpoints()).unwrap().token(token);
    root.set_access(rules, None).await.unwrap();

    let set = FileDescriptorSet::decode(proto::FILE_DESCRIPTOR_SET).unwrap();
    let services = set.file.iter().flat_map(|file| &file.service).filter(|service| service.name() == "Admin");
    let names: BTreeSet<&str> = services.flat_map(|service| &service.method).map(|method| method.name()).collect();
    assert_eq!(names, CALLS.map(|(name, _)| name).into(), "every RPC needs an entry in CALLS");

    for (name, is_open) in CALLS {
        let outcome = match name {
            "Status" => admin.status().await.map(drop),
            // The SDK does not send this request to a member that has data.
            "Initialize" => {
                let mut client = AdminClient::connect(ensemble.endpoint(1)).await.unwrap();
                let denied = client.initialize(proto::InitializeRequest { ensemble_id: 1 }).await.unwrap_err();
                assert_eq!(denied.code(), tonic::Code::PermissionDenied, "{denied}");
                continue;
            }
            "ListSessions" => admin.sessions().await.map(drop),
            "ListEphemerals" => admin.ephemerals(Default::default()).await.map(|nodes| assert!(nodes.is_empty())),
            "ListObservers" => admin.observers().await.map(drop),
            "ExpireSession" => admin.expire(quorate::SessionId(1)).await,
            "Snapshot" => admin.snapshot().await.map(drop),
            "Backup" => admin.backup().await.map(drop),
            "TransferLeadership" => admin.transfer(1).await,
            "GetMembers" => admin.members().await.map(drop),
            "ChangeMembers" => admin.change_members([(1, "a:1".into())], 0).await.map(drop),
            "FinishUpgrade" => admin.finish_upgrade().await.map(drop),
            "Enroll" => admin.enroll(Vec::new(), Vec::new()).await.map(drop),
            "GetAccess" => admin.access().await.map(drop),
            "SetAccess" => admin.set_access("", None).await.map(drop),
            "CheckAccess" => admin.can("token:root", "read", "/").await.map(drop),
            "IssueToken" => admin.issue_token("x").await.map(drop),
            "EndTokens" => admin.end_tokens("root", None).await.map(drop),
            other => panic!("no test case for {other}"),
        };
        let is_refused = matches!(outcome, Err(Error::NotPermitted { .. } | Error::Refused { .. }));
        assert_eq!(outcome.is_ok(), is_open, "{name}");
        assert_eq!(is_refused, !is_open, "{name}: {outcome:?}");
    }
    assert_eq!(root.access().await.unwrap().mode, AccessMode::On);
    assert!(matches!(root.sessions().await, Err(Error::NotPermitted { .. })), "only what is granted");
}

#[quorate_testkit::test]
async fn policy_in_trial_mode_denies_nothing_until_it_is_turned_on() {
    let ensemble = TestEnsemble::builder().members(1).start().await.unwrap();
    let admin = Admin::new(ensemble.endpoints()).unwrap();
    let token = admin.issue_token("web").await.unwrap();
    let trial = "mode = \"trial\"\n[web]\nwho = [\"token:web\"]\nwrite = [\"/services/web\"]\n\
                 [operators]\nwho = [\"local\"]\nensemble = [\"access\"]\n";
    let version = admin.set_access(trial, None).await.unwrap();
    let web = Client::builder(ensemble.endpoints()).token(token.clone()).connect().await.unwrap();

    web.create("/elsewhere").await.unwrap();
    assert_eq!(admin.can("web", "write", "/services/web/1").await.unwrap().as_deref(), Some("web"));
    assert_eq!(admin.can("token:web", "write", "/elsewhere").await.unwrap(), None);
    let on = trial.replace("trial", "on");
    assert!(matches!(admin.set_access(&on, Some(version - 1)).await, Err(Error::Refused { .. })), "outdated version");
    admin.set_access(&on, Some(version)).await.unwrap();

    assert!(matches!(web.create("/elsewhere/a").await, Err(Error::NoAuth { .. })));
    web.create("/services/web/1").parents().await.unwrap();
    let lock = Client::builder(ensemble.endpoints()).token(token).namespace("services/web").create_chroot(true);
    lock.connect().await.unwrap().create("/locks/build").parents().await.unwrap();

    // Revoking a token disconnects the clients that used it, and they cannot reconnect.
    assert_eq!(admin.end_tokens("web", None).await.unwrap(), 1);
    let mut states = web.states();
    while matches!(web.state(), SessionState::Connected { .. }) {
        states.next().await;
    }
    assert!(admin.access().await.unwrap().tokens.is_empty());
}

/// Local plaintext clients may perform every other operation, but must not take backups.
#[quorate_testkit::test]
async fn backup_requires_an_operator_or_a_backup_grant() {
    // The digest of super:secret.
    let builder = TestEnsemble::builder()
        .members(1)
        .settings(|settings| settings.auth.super_digest = "super:lK75jTNcA+U9vtVEw5vB51mj/w4=".parse().ok());
    let ensemble = builder.start().await.unwrap();
    let local = || Admin::new(ensemble.endpoints()).unwrap();
    let nightly = local().issue_token("nightly").await.unwrap();

    for (who, admin) in [
        ("no credential", local()),
        ("a user", local().user("ann:her-password")),
        ("a wrong password", local().user("super:wrong")),
        ("a token", local().token(&nightly)),
    ] {
        let outcome = admin.backup().await.map(drop);
        assert!(matches!(outcome, Err(Error::NotPermitted { .. })), "{who}: {outcome:?}");
    }

    // In trial mode, the policy denies nothing, but its grants already apply.
    let rules = "mode = 'trial'\n[backups]\nwho = ['token:nightly']\nensemble = ['backup']\n\
                 [operators]\nwho = ['local']\nensemble = ['access']\n";
    local().set_access(rules, None).await.unwrap();
    assert!(matches!(local().backup().await, Err(Error::NotPermitted { .. })), "a trial opens no backups");
    for admin in [local().user("super:secret"), local().token(&nightly)] {
        let mut backup = admin.backup().await.unwrap();
        let mut bytes = 0;
        while let Some(piece) = backup.next().await.unwrap() {
            bytes += piece.len() as u64;
        }
        assert!(bytes > 0);
        assert_eq!(bytes, backup.bytes());
    }
}
