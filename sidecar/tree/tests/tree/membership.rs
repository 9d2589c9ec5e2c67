//! Tests of changing the desired membership, and of storing it in snapshots.

use std::collections::BTreeMap;

use quorate_tree::{MemberId, Op, Refusal, VOTERS_MAX, Zxid};

use crate::{
    driver::Driver,
    snapshots::{load, parts},
};

type Members = BTreeMap<MemberId, String>;

fn members(list: &[(u8, &str)]) -> Members {
    list.iter().map(|(member, address)| (MemberId(*member), (*address).to_owned())).collect()
}

fn change(members: Members, replaces: u64) -> Op {
    Op::ChangeMembers { members, replaces: Zxid(replaces) }
}

#[test]
fn membership_change_needs_level_3_and_the_current_version() {
    let mut driver = Driver::new();
    let three = || members(&[(1, "a:1"), (2, "b:1"), (4, "d:1")]);
    let reason = |driver: &mut Driver, op| driver.own(op).outcome.unwrap_err().reason;

    driver.own(Op::RaiseLevel { level: 2 });
    assert_eq!(reason(&mut driver, change(three(), 0)), Refusal::BadArguments);
    driver.own(Op::RaiseLevel { level: 3 });
    assert_eq!(reason(&mut driver, change(three(), 1)), Refusal::BadVersion);
    let zxid = driver.own(change(three(), 0)).zxid;
    assert_eq!(reason(&mut driver, change(three(), 0)), Refusal::BadVersion);

    let loaded = load(&parts(&mut driver.tree, 100)).unwrap();
    for tree in [&driver.tree, &loaded] {
        let desired = tree.roster().unwrap();
        assert_eq!((&desired.members, desired.zxid), (&three(), zxid));
        assert_eq!(tree.digest(), tree.digest_recomputed());
    }
    assert_eq!(loaded.digest(), driver.tree.digest());
}

#[test]
fn invalid_memberships_are_rejected() {
    let mut driver = Driver::new();
    driver.own(Op::RaiseLevel { level: 3 });
    let many = |count: usize| (1..=count).map(|id| (MemberId(id as u8), format!("host{id}:1"))).collect::<Members>();
    let long = "h".repeat(261);

    for impossible in [
        members(&[]),
        members(&[(1, "a:1"), (2, "A:1")]),
        members(&[(1, "")]),
        members(&[(0, "a:1")]),
        members(&[(255, "a:1")]),
        members(&[(1, &long)]),
        many(VOTERS_MAX + 1),
    ] {
        let refused = driver.own(change(impossible, 0)).outcome.unwrap_err();
        assert_eq!(refused.reason, Refusal::BadArguments);
    }
    driver.own(change(many(VOTERS_MAX), 0)).outcome.unwrap();
}
