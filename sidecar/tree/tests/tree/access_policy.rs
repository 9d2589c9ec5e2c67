//! Tests of the access policy in writes, reads and snapshots.

use bytes::Bytes;
use quorate_tree::{
    AccessMode, AccessRequest, AccessRules, Check, CreateMode, Delete, Grant, Identity, MultiOp, Op, Permissions,
    Refusal, Reply, SetData, Token, Zxid, secret_hash,
};

use crate::{
    driver::{Driver, PASSWORD, create, entry, named, numbered, set_acl},
    snapshots::{load, parts},
};

fn web() -> Vec<Identity> {
    vec![Identity { scheme: "x509".into(), id: "CN=web".into() }]
}

fn rules(mode: AccessMode) -> AccessRules {
    let grant = Grant {
        name: "web".into(),
        who: vec!["x509:CN=web".into()],
        read: vec!["/config".into()],
        write: vec!["/services/web".into()],
        ..Grant::default()
    };
    let token = Token { name: "web".into(), hash: secret_hash(b"token").into(), since_ms: 7 };
    AccessRules { text: "# rules".into(), mode: mode.into(), grants: vec![grant], tokens: vec![token] }
}

fn set(replaces: u64, mode: AccessMode) -> Op {
    Op::SetAccess { rules: rules(mode).into(), replaces: Zxid(replaces) }
}

#[test]
fn setting_the_policy_needs_level_2_and_the_current_version() {
    let mut driver = Driver::new();
    let reason = |driver: &mut Driver, op| driver.own(op).outcome.unwrap_err().reason;

    assert_eq!(reason(&mut driver, set(0, AccessMode::On)), Refusal::BadArguments);
    driver.own(Op::RaiseLevel { level: 2 });
    assert_eq!(reason(&mut driver, set(1, AccessMode::On)), Refusal::BadVersion);
    let first = driver.own(set(0, AccessMode::On));
    assert_eq!((first.outcome, driver.tree.access().zxid()), (Ok(Reply::Done), first.zxid));
    assert_eq!(reason(&mut driver, set(0, AccessMode::Off)), Refusal::BadVersion);
    driver.own(set(first.zxid.0, AccessMode::Trial));
    assert_eq!(driver.tree.access().mode(), AccessMode::Trial);
}

#[test]
fn client_without_grants_is_denied_whether_or_not_the_node_exists() {
    let mut driver = Driver::new();
    let root = named(&driver.open(), &[Identity::superuser()]);
    let stranger = driver.open();
    for path in ["/config", "/config/a", "/services", "/secret"] {
        driver.create(&root, path, CreateMode::Persistent);
    }
    driver.own(Op::RaiseLevel { level: 2 });
    driver.own(set(0, AccessMode::On));

    for path in ["/secret", "/config/a", "/", "/missing"] {
        let refused = Err(Refusal::NoAuth.into());
        assert_eq!(driver.tree.get(path, &[]), refused.map(|()| unreachable!()), "{path}");
        assert_eq!(driver.tree.stat(path, &[]).map(|_| ()), refused);
        assert_eq!(driver.tree.look(path, &[]).map(|_| ()), refused);
        assert_eq!(driver.tree.children(path, &[]).map(|_| ()), refused);
        assert_eq!(driver.tree.children_extent(path, &[]).map(|_| ()), refused);
        assert_eq!(driver.tree.acl(path, &[]).map(|_| ()), refused);
        assert_eq!(driver.tree.count_below(path, &[]).map(|_| ()), refused);
        for version in [-1, 3] {
            let data = Some(Bytes::new());
            driver.refused(&stranger, Op::SetData(SetData { path: path.into(), data, version }), Refusal::NoAuth);
            driver.refused(&stranger, Op::Delete(Delete { path: path.into(), version }), Refusal::NoAuth);
        }
        driver.refused(&stranger, Op::Create(create(path, CreateMode::Persistent)), Refusal::NoAuth);
    }
    let check = MultiOp::Check(Check { path: "/secret".into(), version: -1 });
    driver.refused(&stranger, Op::Multi(vec![check]), Refusal::NoAuth);
}

#[test]
fn grant_allows_its_subtree_and_creating_its_ancestors() {
    let mut driver = Driver::new();
    let web_author = named(&driver.open(), &web());
    driver.own(Op::RaiseLevel { level: 2 });
    driver.own(set(0, AccessMode::On));

    assert_eq!(driver.tree.look("/services", &web()), Err(Refusal::NoNode.into()), "ancestors are visible");
    driver.create(&web_author, "/services", CreateMode::Container);
    driver.create(&web_author, "/services/web", CreateMode::Persistent);
    driver.create(&web_author, "/services/web/n-", CreateMode::EphemeralSequential);
    driver.refused(&web_author, Op::Create(create("/services/other", CreateMode::Persistent)), Refusal::NoAuth);
    // A sequential node gets a suffix, which makes it a sibling of the granted path.
    driver.refused(&web_author, Op::Create(create("/services/web", CreateMode::EphemeralSequential)), Refusal::NoAuth);
    let seen = driver.tree.look("/services", &web()).unwrap();
    assert_eq!((seen.czxid, seen.num_children), (driver.stat("/services").czxid, 0), "only existence is visible");
    assert_eq!(driver.tree.children("/services", &web()), Err(Refusal::NoAuth.into()));
    assert_eq!(driver.tree.get("/config/x", &web()), Err(Refusal::NoNode.into()));
}

#[test]
fn denied_write_consumes_its_write_number() {
    let mut driver = Driver::new();
    let session = named(&driver.open(), &web());
    driver.own(Op::RaiseLevel { level: 2 });
    driver.own(set(0, AccessMode::On));
    let numbered = |number| quorate_tree::Author {
        write: Some(quorate_tree::WriteNumber { number, answered: 0 }),
        ..session.clone()
    };
    let make = |path| Op::Create(create(path, CreateMode::Persistent));

    driver.accepted(&numbered(1), make("/services"));
    let refused = driver.apply(&numbered(2), make("/other"));
    driver.accepted(&numbered(3), make("/services/web"));

    // Retry both writes, as if their responses had been lost.
    assert_eq!(driver.apply(&numbered(2), make("/other")).outcome, refused.outcome);
    assert_eq!(refused.outcome.unwrap_err().reason, Refusal::NoAuth);
    assert!(driver.apply(&numbered(3), make("/services/web")).outcome.is_ok());
}

#[test]
fn snapshots_keep_the_policy_and_only_password_hashes_from_level_2() {
    let mut driver = Driver::new();
    let before = driver.open();
    let holds = |driver: &mut Driver| parts(&mut driver.tree, usize::MAX).concat().windows(16).any(|w| w == &*PASSWORD);
    assert!(holds(&mut driver));

    driver.own(Op::RaiseLevel { level: 2 });
    driver.own(set(0, AccessMode::On));
    let hashed = Bytes::copy_from_slice(&secret_hash(&PASSWORD));
    let open = Op::OpenSession { timeout_ms: 1, password: hashed.clone(), client_name: String::new() };
    let Ok(Reply::Opened { session: after, .. }) = driver.own(open).outcome else { panic!("failed to open") };

    assert!(!holds(&mut driver));
    let tree = load(&parts(&mut driver.tree, usize::MAX)).unwrap();
    assert_eq!(tree.digest(), driver.tree.digest());
    assert_eq!(tree.access().rules(), driver.tree.access().rules());
    assert_eq!(tree.access().zxid(), driver.tree.access().zxid());
    assert!(tree.access().refuses(&[], AccessRequest::Read("/")));
    assert_eq!(tree.access().token(&secret_hash(b"token")).unwrap().name, "web");
    for session in [before.session, after] {
        assert!(tree.password_matches(session, &PASSWORD));
        // The hash from a stolen snapshot is not accepted as a client's password.
        assert!(!tree.password_matches(session, &hashed) && !tree.password_matches(session, &hashed[..16]));
        let attach = |password| Op::AttachSession { session, password, timeout_ms: 1 };
        assert!(driver.own(attach(hashed.clone())).outcome.is_ok());
        assert!(driver.own(attach(PASSWORD)).outcome.is_ok());
        assert_eq!(driver.own(attach(hashed.slice(..16))).outcome, Err(Refusal::WrongPassword.into()));
    }
}

#[test]
fn from_level_5_a_denied_session_may_delete_its_own_ephemeral_nodes_and_nothing_else() {
    let mut driver = Driver::new();
    let owner = driver.open();
    let other = driver.open();
    for path in ["/a", "/b", "/c"] {
        driver.create(&owner, path, CreateMode::Ephemeral);
    }
    driver.create(&owner, "/persistent", CreateMode::Persistent);
    driver.create(&other, "/foreign", CreateMode::Ephemeral);
    let delete = |path: &str| Delete { path: path.into(), version: -1 };
    let both = |first, second| Op::Multi(vec![MultiOp::Delete(delete(first)), MultiOp::Delete(delete(second))]);
    driver.own(Op::RaiseLevel { level: 4 });
    driver.own(set(0, AccessMode::On));
    driver.refused(&owner, Op::Delete(delete("/a")), Refusal::NoAuth);

    driver.own(Op::RaiseLevel { level: 5 });

    for path in ["/persistent", "/foreign", "/missing"] {
        driver.refused(&owner, Op::Delete(delete(path)), Refusal::NoAuth);
        assert_eq!(driver.apply(&owner, both("/a", path)).outcome.unwrap_err().reason, Refusal::NoAuth);
    }
    driver.accepted(&owner, Op::Delete(delete("/a")));
    driver.accepted(&owner, both("/b", "/c"));
}

#[test]
fn from_level_5_a_numbered_write_may_delete_its_own_ephemeral_node_despite_the_parents_acl() {
    let mut driver = Driver::new();
    let owner = driver.open();
    let other = driver.open();
    driver.create(&owner, "/lock", CreateMode::Persistent);
    driver.create(&owner, "/lock/own", CreateMode::Ephemeral);
    let read_only = vec![entry(Permissions::READ, "world", "anyone")];
    driver.accepted(&owner, Op::SetAcl(set_acl("/lock", read_only, -1)));
    let delete = || Op::Delete(Delete { path: "/lock/own".into(), version: -1 });
    driver.refused(&numbered(&owner, 1, 0), delete(), Refusal::NoAuth);

    driver.own(Op::RaiseLevel { level: 5 });

    driver.refused(&owner, delete(), Refusal::NoAuth);
    driver.refused(&numbered(&other, 1, 0), delete(), Refusal::NoAuth);
    driver.accepted(&numbered(&owner, 2, 0), delete());
}
