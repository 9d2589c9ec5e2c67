//! Tests of the commands that join and leave a wait queue.

use quorate_tree::{
    AccessMode, AccessRules, Acl, Author, Create, CreateMode, Grant, GrowthKind, Identity, JOIN_ANCESTORS_MAX, Join,
    Op, Permissions, QUEUE_LEVEL, Refusal, Reply, SINGLE_NODE_LEVEL, Zxid,
};

use crate::driver::{Driver, create, delete, entry, identity, named, set, set_acl};

fn start() -> (Driver, Author) {
    let mut driver = Driver::new();
    driver.own(Op::RaiseLevel { level: QUEUE_LEVEL });
    let author = driver.open();
    (driver, author)
}

/// An entry with two nodes.
fn join(queue: &str) -> Join {
    let first = create(&format!("{queue}/first-"), CreateMode::EphemeralSequential);
    Join { first, second: "second-".into(), if_empty: false, is_single: false }
}

fn leave(path: String) -> Op {
    Op::Leave { path, with_parent: false }
}

/// Joins the queue, and returns the path of the first node.
#[track_caller]
fn joined(driver: &mut Driver, author: &Author, queue: &str) -> String {
    match driver.accepted(author, Op::Join(join(queue))) {
        Reply::Created { path, .. } => path,
        other => panic!("unexpected reply: {other:?}"),
    }
}

fn sorted_children(driver: &Driver, path: &str) -> Vec<String> {
    let mut names = driver.children(path);
    names.sort();
    names
}

#[test]
fn join_and_leave_are_rejected_below_their_feature_level() {
    let mut driver = Driver::new();
    driver.own(Op::RaiseLevel { level: QUEUE_LEVEL - 1 });
    let author = driver.open();
    let path = driver.create(&author, "/own", CreateMode::Ephemeral);

    driver.refused(&author, Op::Join(join("/lock")), Refusal::BadArguments);
    driver.refused(&author, leave(path), Refusal::BadArguments);
}

#[test]
fn join_needs_an_ephemeral_sequential_node_and_a_sibling() {
    let (mut driver, author) = start();

    for mode in [CreateMode::Ephemeral, CreateMode::PersistentSequential] {
        let first = create("/lock/first-", mode);
        driver.refused(&author, Op::Join(Join { first, ..join("/lock") }), Refusal::BadArguments);
    }
    driver.refused(&author, Op::Join(Join { second: "a/b".into(), ..join("/lock") }), Refusal::BadArguments);
}

#[test]
fn join_creates_its_nodes_and_missing_ancestors_under_one_zxid() {
    let (mut driver, author) = start();

    let first = joined(&mut driver, &author, "/locks/a");

    assert_eq!(first, "/locks/a/first-0000000000");
    assert_eq!(sorted_children(&driver, "/locks/a"), ["first-0000000000", "second-0000000001"]);
    for path in ["/locks", "/locks/a", "/locks/a/second-0000000001"] {
        assert_eq!(driver.stat(path).czxid, driver.stat(&first).czxid, "{path}");
    }
}

#[test]
fn join_creates_a_limited_number_of_ancestors() {
    let (mut driver, author) = start();

    driver.refused(&author, Op::Join(join(&"/a".repeat(JOIN_ANCESTORS_MAX + 1))), Refusal::NoNode);
    assert!(!driver.exists("/a"));

    joined(&mut driver, &author, &"/a".repeat(JOIN_ANCESTORS_MAX));
}

#[test]
fn join_that_fails_at_its_second_node_leaves_nothing() {
    let (mut driver, author) = start();
    let before = (driver.stat("/"), driver.tree.memory());

    driver.refused(&author, Op::Join(Join { second: "\0".into(), ..join("/locks/a") }), Refusal::BadArguments);

    assert_eq!((driver.stat("/"), driver.tree.memory()), before);
    assert_eq!(driver.tree.ephemeral_bytes(author.session), 0);
}

#[test]
fn join_if_empty_does_not_change_a_queue_with_a_child() {
    let (mut driver, author) = start();
    let attempt = Op::Join(Join { if_empty: true, ..join("/lock") });
    driver.accepted(&author, attempt.clone());
    let before = driver.stat("/lock");

    driver.refused(&author, attempt, Refusal::NotEmpty);

    assert_eq!(driver.stat("/lock"), before);
}

#[test]
fn join_creates_no_ancestor_that_the_policy_does_not_grant() {
    for mode in [AccessMode::On, AccessMode::Trial] {
        let (mut driver, author) = start();
        let web = named(&author, &[identity("x509", "CN=web")]);
        let grant = Grant {
            name: "web".into(),
            who: vec!["x509:CN=web".into()],
            write: vec!["/locks/web".into()],
            ..Grant::default()
        };
        let rules = AccessRules { mode: mode.into(), grants: vec![grant], ..AccessRules::default() };
        driver.own(Op::SetAccess { rules: rules.into(), replaces: Zxid(0) }).outcome.unwrap();
        // A client may create the ancestors of its grant only with an open ACL.
        let open = join("/locks/web/a");
        let first = Create { acl: vec![entry(Permissions::ALL, "x509", "CN=web")], ..open.first.clone() };

        driver.refused(&web, Op::Join(Join { first, ..open.clone() }), Refusal::NoNode);
        assert!(!driver.exists("/locks"), "{mode:?}");

        driver.accepted(&web, Op::Join(open));
    }
}

#[test]
fn leave_deletes_only_the_nodes_of_its_entry() {
    let (mut driver, author) = start();
    let first = joined(&mut driver, &author, "/lock");
    joined(&mut driver, &author, "/lock");

    driver.accepted(&author, leave(first.clone()));

    assert_eq!(sorted_children(&driver, "/lock"), ["first-0000000002", "second-0000000003"]);
    driver.refused(&author, leave(first), Refusal::NoNode);
}

#[test]
fn leave_succeeds_without_the_second_node() {
    let (mut driver, author) = start();
    let path = joined(&mut driver, &author, "/lock");
    driver.accepted(&author, Op::Delete(delete("/lock/second-0000000001", -1)));

    driver.accepted(&author, leave(path));

    assert!(driver.children("/lock").is_empty());
}

#[test]
fn leave_deletes_no_node_that_its_session_does_not_own() {
    let (mut driver, author) = start();
    let other = driver.open();
    let path = joined(&mut driver, &author, "/lock");

    driver.refused(&other, leave(path), Refusal::NoNode);
    driver.refused(&author, leave("/lock".into()), Refusal::NoNode);
}

#[test]
fn leave_needs_no_permission() {
    let (mut driver, author) = start();
    let path = joined(&mut driver, &author, "/lock");
    driver.accepted(&author, Op::SetAcl(set_acl("/lock", vec![entry(Permissions::READ, "world", "anyone")], -1)));
    let rules = AccessRules { mode: AccessMode::On.into(), ..AccessRules::default() };
    driver.own(Op::SetAccess { rules: rules.into(), replaces: Zxid(0) }).outcome.unwrap();
    driver.refused(&author, Op::Join(join("/lock")), Refusal::NoAuth);

    driver.accepted(&author, leave(path));

    assert_eq!(driver.tree.ephemeral_bytes(author.session), 0);
}

#[test]
fn growth_of_a_join_covers_its_ancestors_and_nodes() {
    let (mut driver, author) = start();
    let op = Op::Join(join("/locks/a"));

    for kind in [GrowthKind::Container, GrowthKind::Ephemeral] {
        let growth = driver.tree.growth(&op, author.session);
        let before = driver.tree.memory().total;
        driver.accepted(&author, op.clone());
        let added = driver.tree.memory().total - before;

        assert_eq!(growth.kind, kind);
        assert!((added / 2..added * 2).contains(&growth.bytes), "{growth:?} for {added} bytes");
        assert_eq!(growth.entry_bytes > 0, kind == GrowthKind::Container);
        assert!(growth.entry_bytes < growth.bytes);
    }
    assert_eq!(driver.tree.growth(&leave("/locks/a/first-0000000000".into()), author.session).bytes, 0);
}

fn start_at(level: u32) -> (Driver, Author) {
    let (mut driver, author) = start();
    driver.own(Op::RaiseLevel { level });
    (driver, author)
}

/// Joins with a single node, and returns its path.
#[track_caller]
fn joined_single(driver: &mut Driver, author: &Author, path: &str) -> String {
    let first = create(path, CreateMode::EphemeralSequential);
    match driver.accepted(author, Op::Join(Join { first, second: String::new(), if_empty: false, is_single: true })) {
        Reply::Created { path, .. } => path,
        other => panic!("unexpected reply: {other:?}"),
    }
}

#[test]
fn single_node_has_its_number_wherever_a_client_looks_for_it() {
    let (mut driver, author) = start_at(SINGLE_NODE_LEVEL);

    let paths = ["/q/m__WRIT__", "/q/r__READ__", "/q/llatch-"].map(|path| joined_single(&mut driver, &author, path));

    let expected = [
        "/q/0000000000m__WRIT__0000000000__lock__0000000000",
        "/q/0000000001r__READ__0000000001__lock__0000000001",
        "/q/0000000002llatch-0000000002__WRIT__0000000002__lock__0000000002",
    ];
    assert_eq!(paths, expected);
}

/// Members of 0.9.0 apply the same commands without knowing these fields.
#[test]
fn single_node_and_its_parent_are_ordinary_below_their_feature_level() {
    let (mut driver, author) = start_at(SINGLE_NODE_LEVEL - 1);

    let path = joined_single(&mut driver, &author, "/q/m__WRIT__");
    driver.accepted(&author, Op::Leave { path: path.clone(), with_parent: true });

    assert_eq!(path, "/q/m__WRIT__0000000000");
    assert!(driver.exists("/q"));
}

#[test]
fn open_acl_of_a_single_node_is_omitted_only_from_its_feature_level() {
    let open = vec![Acl::open()];
    let read_only = vec![entry(Permissions::READ.or(Permissions::CREATE), "world", "anyone")];
    for (level, acl, is_omitted) in [
        (SINGLE_NODE_LEVEL, &open, true),
        (SINGLE_NODE_LEVEL, &read_only, false),
        (SINGLE_NODE_LEVEL - 1, &open, false),
    ] {
        let (mut driver, author) = start_at(level);
        let first = Create { acl: acl.clone(), ..create("/q/m__WRIT__", CreateMode::EphemeralSequential) };
        let mut join = Join { first, second: String::new(), if_empty: false, is_single: true };

        join.omit_open_acl(level);

        assert_eq!(join.first.acl.is_empty(), is_omitted);
        let Reply::Created { path, .. } = driver.accepted(&author, Op::Join(join)) else { panic!("expected a node") };
        for path in [path.as_str(), "/q"] {
            assert_eq!(driver.tree.acl(path, &[Identity::superuser()]).unwrap().0, *acl, "{path} at level {level}");
        }
    }
}

/// Members of 0.9.0 reject it too.
#[test]
fn single_node_needs_an_acl_below_its_feature_level() {
    let (mut driver, author) = start_at(SINGLE_NODE_LEVEL - 1);
    let first = Create { acl: Vec::new(), ..create("/m__WRIT__", CreateMode::EphemeralSequential) };
    let join = Join { first, second: String::new(), if_empty: false, is_single: true };

    driver.refused(&author, Op::Join(join), Refusal::InvalidAcl);
}

#[test]
fn leave_deletes_the_parent_that_its_join_created_and_no_other_ancestor() {
    for with_parent in [false, true] {
        let (mut driver, author) = start_at(SINGLE_NODE_LEVEL);
        let path = joined_single(&mut driver, &author, "/locks/a/m__WRIT__");

        driver.accepted(&author, Op::Leave { path, with_parent });

        assert_eq!((driver.exists("/locks/a"), driver.exists("/locks")), (!with_parent, true));
    }
}

#[test]
fn leave_keeps_a_parent_that_is_in_use_or_that_a_client_relies_on() {
    let uses = [
        Op::SetData(set("/q", "", -1)),
        Op::SetAcl(set_acl("/q", vec![entry(Permissions::ALL, "world", "anyone")], -1)),
        Op::Create(create("/q/child", CreateMode::Persistent)),
        Op::Join(join("/q")),
    ];
    for op in uses {
        let (mut driver, author) = start_at(SINGLE_NODE_LEVEL);
        let path = joined_single(&mut driver, &author, "/q/m__WRIT__");
        driver.accepted(&author, op.clone());

        driver.accepted(&author, Op::Leave { path, with_parent: true });

        assert!(driver.exists("/q"), "{op:?}");
    }
}

#[test]
fn leave_keeps_a_parent_that_its_join_did_not_create() {
    let (mut driver, author) = start_at(SINGLE_NODE_LEVEL);
    driver.create(&author, "/q", CreateMode::Parent);
    let path = joined_single(&mut driver, &author, "/q/m__WRIT__");

    driver.accepted(&author, Op::Leave { path, with_parent: true });

    assert!(driver.exists("/q"));
}

#[test]
fn leave_keeps_a_parent_in_which_kazoo_has_queued() {
    let (mut driver, author) = start_at(SINGLE_NODE_LEVEL);
    let path = joined_single(&mut driver, &author, "/q/m__WRIT__");
    let kazoo = driver.create(&author, "/q/0a1b__lock__", CreateMode::EphemeralSequential);
    driver.accepted(&author, Op::Delete(delete(&kazoo, -1)));

    driver.accepted(&author, Op::Leave { path, with_parent: true });

    assert!(driver.exists("/q"));
}
