//! Writes that require the mzxid of nodes.

use quorate_tree::{
    Author, CONDITIONAL_LEVEL, Conditional, CreateMode, MultiOp, Op, Permissions, Refusal, Refused, Zxid,
};

use crate::driver::{Driver, check, create, delete, entry, numbered, set, set_acl};

/// Returns a tree with the node `/a`, and the mzxid of that node.
fn at_level(level: u32) -> (Driver, Author, Zxid) {
    let mut driver = Driver::new();
    driver.own(Op::RaiseLevel { level });
    let author = driver.open();
    driver.create(&author, "/a", CreateMode::Persistent);
    let mzxid = driver.stat("/a").mzxid;
    (driver, author, mzxid)
}

fn conditional(write: Op, mzxids: &[Option<Zxid>]) -> Op {
    Op::Conditional(Conditional::new(write, mzxids.to_vec()).unwrap())
}

fn every_write(mzxid: Zxid) -> [Op; 5] {
    let writes = [
        Op::SetData(set("/a", "x", 0)),
        Op::Delete(delete("/a", 0)),
        Op::Multi(vec![check("/a", 0)]),
        Op::Multi(vec![MultiOp::SetData(set("/a", "x", 0))]),
        Op::Multi(vec![MultiOp::Delete(delete("/a", 0))]),
    ];
    writes.map(|write| conditional(write, &[Some(mzxid)]))
}

#[test]
fn condition_accepts_only_the_node_that_was_read() {
    for index in 0..every_write(Zxid(0)).len() {
        let (mut driver, author, first) = at_level(CONDITIONAL_LEVEL);
        driver.accepted(&author, Op::Delete(delete("/a", -1)));
        driver.refused(&author, every_write(first)[index].clone(), Refusal::NoNode);
        driver.create(&author, "/a", CreateMode::Persistent);
        let second = driver.stat("/a").mzxid;

        driver.refused(&author, every_write(first)[index].clone(), Refusal::BadVersion);
        driver.accepted(&author, every_write(second)[index].clone());
    }
}

#[test]
fn condition_is_rejected_below_its_feature_level() {
    let (mut driver, author, mzxid) = at_level(CONDITIONAL_LEVEL - 1);

    for write in every_write(mzxid) {
        driver.refused(&author, write, Refusal::BadArguments);
    }
}

#[test]
fn version_must_match_too() {
    let (mut driver, author, mzxid) = at_level(CONDITIONAL_LEVEL);

    driver.refused(&author, conditional(Op::Delete(delete("/a", 1)), &[Some(mzxid)]), Refusal::BadVersion);
}

#[test]
fn condition_needs_only_the_permission_of_its_write() {
    let (mut driver, author, mzxid) = at_level(CONDITIONAL_LEVEL);
    driver.accepted(&author, Op::SetAcl(set_acl("/a", vec![entry(Permissions::WRITE, "world", "anyone")], -1)));

    driver.refused(&author, conditional(Op::Multi(vec![check("/a", -1)]), &[Some(Zxid(0))]), Refusal::NoAuth);
    driver.accepted(&author, conditional(Op::SetData(set("/a", "x", -1)), &[Some(mzxid)]));
}

#[test]
fn condition_in_a_multi_sees_the_earlier_operations_and_rolls_them_back() {
    let (mut driver, author, mzxid) = at_level(CONDITIONAL_LEVEL);
    let multi = Op::Multi(vec![MultiOp::SetData(set("/a", "x", -1)), check("/a", -1)]);

    let done = driver.apply(&author, conditional(multi, &[None, Some(mzxid)]));

    assert_eq!(done.outcome, Err(Refused { reason: Refusal::BadVersion, failed_op: Some(1) }));
    assert_eq!(driver.stat("/a").mzxid, mzxid);
}

#[test]
fn resent_write_gets_its_first_outcome() {
    let (mut driver, author, mzxid) = at_level(CONDITIONAL_LEVEL);
    let author = numbered(&author, 1, 0);
    let write = conditional(Op::SetData(set("/a", "x", -1)), &[Some(mzxid)]);

    let first = driver.accepted(&author, write.clone());

    assert_eq!(driver.accepted(&author, write), first);
}

#[test]
fn condition_that_no_operation_would_check_is_invalid() {
    let mzxid = Some(Zxid(1));
    let creation = create("/a", CreateMode::Persistent);
    let deletion = Op::Delete(delete("/a", -1));

    for (write, mzxids) in [
        (Op::Create(creation.clone()), vec![mzxid]),
        (Op::Multi(vec![MultiOp::Create(creation)]), vec![mzxid]),
        (Op::Multi(vec![check("/a", -1)]), vec![None, mzxid]),
        (Op::Leave { path: "/a".into(), with_parent: false }, vec![mzxid]),
        (conditional(deletion.clone(), &[mzxid]), vec![mzxid]),
        (deletion, vec![None, mzxid]),
    ] {
        assert_eq!(Conditional::new(write, mzxids), None);
    }
}
