//! Tests of the command that advances the zxid to the clock.

use quorate_tree::{CLOCK_LEVEL, Op, Refusal, Zxid};

use crate::driver::Driver;
use crate::snapshots::{load, parts, populated};

const NOW_MS: i64 = 1_800_000_000_000;

fn at_level(level: u32) -> Driver {
    let mut driver = populated();
    driver.own(Op::RaiseLevel { level });
    driver
}

#[test]
fn zxid_advances_only_from_level_10() {
    let mut driver = at_level(CLOCK_LEVEL - 1);
    let before = driver.tree.zxid();

    let done = driver.own(Op::AdvanceZxid { clock_ms: NOW_MS });

    assert_eq!((done.outcome.unwrap_err().reason, driver.tree.zxid()), (Refusal::BadArguments, before.next()));
}

#[test]
fn zxid_never_goes_back() {
    let mut driver = at_level(CLOCK_LEVEL);
    driver.own(Op::AdvanceZxid { clock_ms: NOW_MS });
    assert_eq!(driver.tree.zxid(), Zxid(1_800_000_000 << 20));

    for clock_ms in [NOW_MS, 0, i64::MIN] {
        let before = driver.tree.zxid();
        driver.own(Op::AdvanceZxid { clock_ms });
        assert_eq!(driver.tree.zxid(), before.next());
    }
}

#[test]
fn snapshot_keeps_the_newest_skipped_zxids_whatever_the_clock() {
    let mut driver = at_level(CLOCK_LEVEL);
    for second in 0..20 {
        driver.own(Op::AdvanceZxid { clock_ms: NOW_MS + second * 1_000 });
    }
    let last_used = driver.tree.zxid();
    driver.own(Op::AdvanceZxid { clock_ms: i64::MAX });

    let loaded = load(&parts(&mut driver.tree, 100)).unwrap();

    assert_eq!((loaded.digest(), loaded.digest_recomputed()), (driver.tree.digest(), driver.tree.digest()));
    assert!(loaded.has_skipped(last_used.next()) && loaded.has_skipped(Zxid(last_used.0 - 1)));
    assert!(!loaded.has_skipped(last_used) && !loaded.has_skipped(loaded.zxid()));
    assert!(!loaded.has_skipped(Zxid(1 << 40)), "the oldest range is forgotten");
}
