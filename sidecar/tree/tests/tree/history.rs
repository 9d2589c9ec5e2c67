//! Tests of the rules for the history of settings.

use quorate_tree::{
    AccessMode, AccessRequest, AccessRules, Create, CreateMode, Grant, Identity, Op, Refusal, Reply, Zxid,
};

use crate::{
    driver::{Driver, create, identity, named, set},
    snapshots::{load, parts},
};

const DIRECTORY: &str = "/config.quorate-history/web";

fn record(data: &'static str) -> Op {
    Op::Create(Create { data: Some(data.into()), ..create(&format!("{DIRECTORY}/"), CreateMode::PersistentSequential) })
}

#[test]
fn from_level_6_a_history_has_the_grants_of_its_context() {
    let mut driver = Driver::new();
    let grant = Grant {
        who: vec!["anyone".into()],
        read: vec!["/config/web".into(), "/config/docs".into(), "/ns/web".into(), "/config/db/key".into()],
        write: vec!["/config/web/key".into()],
        ..Grant::default()
    };
    let rules = AccessRules { mode: AccessMode::On.into(), grants: vec![grant], ..AccessRules::default() };
    driver.own(Op::RaiseLevel { level: 5 });
    driver.own(Op::SetAccess { rules: rules.into(), replaces: Zxid(0) });
    let actions = [
        (AccessRequest::Read("/config.quorate-history/web/1"), true),
        (AccessRequest::Write("/config.quorate-history/web/1"), true),
        (AccessRequest::MakeWay("/config.quorate-history"), true),
        (AccessRequest::Read("/config.quorate-history/docs"), true),
        (AccessRequest::Read("/ns/.quorate-history/web/1"), true),
        (AccessRequest::Write("/config.quorate-history/docs/1"), false),
        (AccessRequest::Read("/config.quorate-history/db/key"), false),
        (AccessRequest::Read("/config.quorate-history/web,prod"), false),
        (AccessRequest::Read("/config.quorate-history"), false),
        (AccessRequest::Write("/config.quorate-history"), false),
        (AccessRequest::SetAcl("/config.quorate-history/web"), false),
        (AccessRequest::Read("/config.quorate-history2/web"), false),
    ];
    assert!(actions.iter().all(|(action, _)| driver.tree.access().refuses(&[], *action)));

    driver.own(Op::RaiseLevel { level: 6 });

    let loaded = load(&parts(&mut driver.tree, 100)).unwrap();
    for (action, is_granted) in actions {
        assert_eq!(
            [&driver.tree, &loaded].map(|tree| !tree.access().refuses(&[], action)),
            [is_granted; 2],
            "{action:?}"
        );
    }
}

#[test]
fn from_level_6_a_record_names_its_creator_and_cannot_be_overwritten() {
    let mut driver = Driver::new();
    let anonymous = driver.open();
    let ann = named(&anonymous, &[identity("ip", "::1"), identity("digest", "bob:hash"), identity("token", "ann")]);
    driver.create(&ann, "/config.quorate-history", CreateMode::Persistent);
    driver.create(&ann, DIRECTORY, CreateMode::Persistent);
    driver.own(Op::RaiseLevel { level: 5 });
    let Reply::Created { path, .. } = driver.accepted(&ann, record("token:bob\n{}")) else { panic!("not created") };
    driver.accepted(&ann, Op::SetData(set(&path, "token:ann\n{}", -1)));

    driver.own(Op::RaiseLevel { level: 6 });

    for data in ["token:bob\n{}", "token:anna\n{}", "digest:bob\n{}", "token:ann", "\n{}", ""] {
        driver.refused(&ann, record(data), Refusal::NoAuth);
    }
    driver.refused(&anonymous, record("token:ann\n{}"), Refusal::NoAuth);
    driver.refused(&ann, Op::SetData(set(&path, "token:ann\n{}", -1)), Refusal::NoAuth);
    let below = Create { data: Some("token:ann\n".into()), ..create(&format!("{path}/child"), CreateMode::Persistent) };
    driver.refused(&ann, Op::Create(below), Refusal::NoAuth);
    driver.accepted(&ann, record("token:ann\n{}"));
    driver.accepted(&anonymous, record("\n{}"));
    driver.accepted(&named(&anonymous, &[Identity::superuser()]), record("token:ann\n{}"));
}

#[test]
#[ignore = "second tier: long"]
fn from_level_6_a_history_is_no_way_around_a_quota() {
    let mut driver = Driver::new();
    let author = driver.open();
    let sized = |path: &str, bytes: usize| {
        Op::Create(Create { data: Some(vec![b'\n'; bytes].into()), ..create(path, CreateMode::PersistentSequential) })
    };
    driver.own(Op::RaiseLevel { level: 6 });
    for path in ["/config.quorate-history", DIRECTORY, "/config.quorate-history/api", "/zookeeper/quota/config"] {
        driver.create(&author, path, CreateMode::Persistent);
    }

    for (path, count, bytes) in
        [("/config.quorate-history/web/", 8, 1 << 20), ("/config.quorate-history/api/", 4095, 1)]
    {
        for _ in 0..count {
            driver.accepted(&author, sized(path, bytes));
        }
        driver.refused(&author, sized(path, 1), Refusal::QuotaExceeded);
    }

    let limits = |subtree: &str, data: &'static str| {
        let path = format!("/zookeeper/quota{subtree}/zookeeper_limits");
        Op::Create(Create { data: Some(data.into()), ..create(&path, CreateMode::Persistent) })
    };
    driver.accepted(&author, limits("/config", "countHardLimit=100"));
    driver.refused(&author, sized("/config.quorate-history/new", 0), Refusal::QuotaExceeded);
    driver.create(&author, "/config", CreateMode::Persistent);
    driver.create(&author, "/zookeeper/quota/config.quorate-history", CreateMode::Persistent);
    driver.accepted(&author, limits("/config.quorate-history", "countHardLimit=10000"));
    driver.accepted(&author, sized("/config.quorate-history/new", 0));
}
