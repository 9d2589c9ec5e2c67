//! Checks that different versions with the same [`RULES`] apply a log identically.

use bytes::Bytes;
use quorate_tree::{CreateMode, MemberId, MultiOp, Op, Permissions, RULES};

use crate::driver::{Driver, PASSWORD, check, create, delete, entry, identity, named, numbered, set, set_acl};

/// If this fails, this build would diverge from the previous one on the same log. If that is intended, increment
/// [`RULES`], so that the two versions reject each other, and update the digest.
#[test]
fn fixed_command_history_produces_the_pinned_digest() {
    let mut driver = Driver::new();
    driver.own(Op::RegisterMember { member: MemberId(1), disk_id: 7, ensemble_id: 42 });
    driver.own(Op::PublishConfig { servers: "server.1=a:1:2:participant;b:3".into() });
    let alice = driver.open();
    let bob = driver.open();
    let carol = driver.open();
    let user = identity("digest", "u:p");
    let quota = "/zookeeper/quota/q";
    let guarded = || vec![entry(Permissions::ALL, "digest", "u:p"), entry(Permissions::READ, "world", "anyone")];
    let persistent = |path: &str| Op::Create(create(path, CreateMode::Persistent));
    let ops = [
        persistent("/a"),
        persistent("/a"),
        persistent("/no/parent"),
        persistent("/bad//path"),
        persistent("/a/b"),
        Op::Create(create("/a/s-", CreateMode::PersistentSequential)),
        Op::Create(create("/a/e-", CreateMode::EphemeralSequential)),
        Op::Create(create("/a/e-0000000002/below", CreateMode::Persistent)),
        Op::Create(create("/c", CreateMode::Container)),
        Op::Create(create("/t", CreateMode::PersistentWithTtl { ttl_ms: 5 })),
        Op::Create(create("/t", CreateMode::PersistentWithTtl { ttl_ms: 0 })),
        Op::SetData(set("/a", "one", -1)),
        Op::SetData(set("/a", "two", 7)),
        Op::Delete(delete("/a", -1)),
        Op::Delete(delete("/a/b", 0)),
        Op::SetAcl(set_acl("/c", guarded(), -1)),
        Op::SetAcl(set_acl("/c", vec![], -1)),
        Op::SetData(set("/c", "x", -1)),
        Op::Multi(vec![
            check("/a", 1),
            MultiOp::Create(create("/m", CreateMode::Ephemeral)),
            MultiOp::SetData(set("/m", "x", 0)),
        ]),
        Op::Multi(vec![MultiOp::Delete(delete("/m", 1)), check("/a", 9)]),
        persistent("/q"),
        persistent(quota),
        persistent(&format!("{quota}/zookeeper_limits")),
        Op::SetData(set(
            &format!("{quota}/zookeeper_limits"),
            "count=1,bytes=-1=;byteHardLimit=2;countHardLimit=1",
            -1,
        )),
        persistent("/q/one-too-many"),
    ];
    for (number, op) in (1..).zip(ops) {
        // Number the writes, so that their outcomes become part of the digest.
        driver.apply(&numbered(&alice, number, number / 2), op);
    }
    driver.apply(&named(&bob, &[user]), Op::SetData(set("/c", "y", -1)));
    driver.apply(&bob, Op::Create(create("/of-bob", CreateMode::Ephemeral)));
    driver.apply(&carol, Op::Create(create("/of-carol", CreateMode::Ephemeral)));
    driver.own(Op::AttachSession { session: alice.session, password: PASSWORD, timeout_ms: 20_000 });
    driver.own(Op::AttachSession { session: alice.session, password: Bytes::new(), timeout_ms: 1 });
    driver.apply(&alice, Op::SetData(set("/a", "moved", -1)));
    driver.apply(&bob, Op::Create(create("/also-of-bob", CreateMode::Ephemeral)));
    driver.apply(&bob, Op::CloseSession { nodes_max: 1 });
    driver.own(Op::ExpireSession { session: carol.session, attachment: carol.attachment, nodes_max: u32::MAX });
    driver.now_ms += 1_000;
    for reap in driver.tree.due_for_reaping(driver.now_ms, 10) {
        driver.own(Op::Reap(reap));
    }

    assert_eq!((RULES, driver.tree.digest()), (2, 3_277_198_703_582_839_179));
}
