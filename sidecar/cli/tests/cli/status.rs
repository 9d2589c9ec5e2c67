//! `quorate status`, and what members tell of each other.

use rustix::process::Signal;
use serde_json::Value;

use crate::{
    members::Members,
    process::{eventually, quorate, run},
};

#[test]
fn one_endpoint_tells_how_all_members_are_and_who_is_gone_is_warned_of() {
    let mut members = Members::started();
    let told = eventually("all are up", || {
        let told = run(&mut members.status(1));
        (told.err.contains("1 more of 3 voters may fail")).then_some(told)
    });
    assert_eq!(told.code, Some(0), "{told:?}");
    let ids = |out: &str| -> Vec<String> {
        out.lines().filter_map(|line| line.split_whitespace().nth(1)).filter(|id| *id != "ID").map(Into::into).collect()
    };
    assert_eq!(ids(&told.out), ["1", "2", "3"], "{}", told.out);
    // A slow disk of the machine that tests is worth a warning.
    let checked = run(&mut members.check(1));
    assert!(checked.code == Some(0) && !checked.out.contains("FAULT"), "{checked:?}");

    members.kill(3);

    let told = eventually("one is down", || {
        let told = run(&mut members.status(1));
        told.out.contains(" down ").then_some(told)
    });
    assert_eq!(told.code, Some(0), "the member that is asked serves: {told:?}");
    assert!(told.err.contains("0 more of 3 voters may fail\nwarning: member 3 does not answer"), "{told:?}");
    assert_eq!(members.metric(1, "quorate_peer_up{peer=\"3\"}").as_deref(), Some("0"));
    assert_eq!(members.metric(1, "quorate_peer_up{peer=\"2\"}").as_deref(), Some("1"));
    members.running[0].as_mut().unwrap().logged("a member does not answer; if another one fails");
    let checked = run(&mut members.check(1));
    assert!(checked.code == Some(0) && checked.out.contains("warning: member 3 at "), "{checked:?}");

    // Whoever is left leads or follows without a majority, and says so.
    members.kill(2);
    eventually("no leader", || members.metric(1, "quorate_has_leader").filter(|value| value == "0"));
    let told = run(members.status(1).args(["-o", "json"]));
    let told: Value = serde_json::from_str(&told.out).unwrap();
    assert_eq!((&told[0]["leader"], &told[0]["may_fail"]), (&Value::Null, &Value::Null), "{told}");
    let checked = run(members.check(1).args(["-o", "json"]));
    let found: Value = serde_json::from_str(&checked.out).unwrap();
    assert_eq!((checked.code, &found[0]["kind"]), (Some(5), &"fault".into()), "{checked:?}");
}

#[test]
fn a_member_that_hangs_keeps_nobody_from_hearing_of_the_others() {
    let members = Members::started();
    members.running[2].as_ref().unwrap().signal(Signal::STOP);

    // Without a bound of its own for each member this takes an hour.
    let all = [1, 2, 3].map(|id| members.endpoint(id)).join(",");
    let told = run(&mut quorate(["status", "--timeout", "1h", "--endpoint", &all]));

    assert_eq!(told.code, Some(5), "{told:?}");
    let roles: Vec<_> = told.out.lines().filter(|line| line.starts_with("http")).collect();
    assert!(roles.len() == 3 && roles[2].contains("unreachable"), "{told:?}");
    assert!(told.err.contains("no answer, 2s after that of another member"), "{told:?}");
    members.running[2].as_ref().unwrap().signal(Signal::CONT);
}
