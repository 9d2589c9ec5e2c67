//! `quorate status`, and what members report about each other.

use quorate::Admin;
use quorate_reports::ensemble::problems;
use quorate_testkit::wait::eventually;
use rustix::process::Signal;
use serde_json::Value;

use crate::{
    members::Members,
    process::{eventually_blocking, http_get, quorate, run},
    timeouts,
};

#[test]
#[ignore = "second tier: long"]
fn status_of_one_endpoint_covers_all_members_and_warns_of_failed_ones() {
    let mut members = Members::started();
    let told = eventually_blocking("all are up", || {
        let told = run(&mut members.status(1));
        (told.err.contains("failure tolerance: 1 of 3 voters")).then_some(told)
    });
    assert_eq!(told.code, Some(0), "{told:?}");
    let ids = |out: &str| -> Vec<String> {
        out.lines().filter_map(|line| line.split_whitespace().nth(1)).filter(|id| *id != "ID").map(Into::into).collect()
    };
    assert_eq!(ids(&told.out), ["1", "2", "3"], "{}", told.out);
    // A slow disk on the test machine may cause a warning, so check only for faults.
    let checked = run(&mut members.check(1));
    assert!(checked.code == Some(0) && !checked.out.contains("FAULT"), "{checked:?}");

    members.kill(3);

    let told = eventually_blocking("one is down", || {
        let told = run(&mut members.status(1));
        told.out.contains(" down ").then_some(told)
    });
    assert_eq!(told.code, Some(0), "the member that is asked serves: {told:?}");
    assert!(told.err.contains("failure tolerance: 0 of 3 voters\nwarning: member 3 does not answer"), "{told:?}");
    assert_eq!(members.metric(1, "quorate_peer_up{peer=\"3\"}").as_deref(), Some("0"));
    assert_eq!(members.metric(1, "quorate_peer_up{peer=\"2\"}").as_deref(), Some("1"));
    members.running[0].as_mut().unwrap().logged("peer is unreachable; one more failure");
    let checked = run(&mut members.check(1));
    assert!(checked.code == Some(5) && checked.out.contains("FAULT: member 3 at "), "{checked:?}");

    // The last member has no quorum, and reports that whether it was leader or follower.
    members.kill(2);
    eventually_blocking("no leader", || members.metric(1, "quorate_has_leader").filter(|value| value == "0"));
    let told = run(members.status(1).args(["-o", "json"]));
    let told: Value = serde_json::from_str(&told.out).unwrap();
    assert_eq!((&told[0]["leader"], &told[0]["may_fail"]), (&Value::Null, &Value::Null), "{told}");
    let checked = run(members.check(1).args(["-o", "json"]));
    let found: Value = serde_json::from_str(&checked.out).unwrap();
    assert_eq!((checked.code, &found[0]["kind"]), (Some(5), &"fault".into()), "{checked:?}");
}

/// As through a port forward, the command reaches one member. It does not recognize `127.1` as a loopback address, so
/// it takes the loopback addresses of the other members for those of another machine.
#[test]
#[ignore = "second tier: long"]
fn check_through_the_only_reachable_member_covers_the_others() {
    let mut members = Members::started();
    let endpoint = members.endpoint(1).replace("127.0.0.1", "127.1");
    let check = || run(&mut quorate(["check", "--endpoint", &endpoint]));

    // A slow or full disk on the test machine may cause a warning.
    let unexpected = |line: &str| line.starts_with("warning") && !line.contains("disk");
    eventually_blocking("a healthy ensemble", || {
        let checked = check();
        checked.code == Some(0) && !checked.out.lines().any(unexpected)
    });

    // Member 1 has yet to notice this when the command starts.
    members.kill(3);
    eventually_blocking("a fault", || {
        let checked = check();
        assert!(!checked.out.contains("is healthy"), "{checked:?}");
        checked.code == Some(5) && checked.out.contains("FAULT: member 3 at ")
    });
}

#[quorate_testkit::test]
async fn check_warns_until_an_upgrade_is_finished() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let finished = Admin::new(ensemble.endpoint(1)).unwrap().status().await.unwrap();
    let mut unfinished = finished.clone();
    unfinished.level -= 1;
    let mut too_low = finished.clone();
    too_low.level = quorate_tree::LEVEL_MIN - 1;
    let found = |status| format!("{:?}", problems(&[(ensemble.endpoint(1), Ok(status))], &[]));

    assert!(found(too_low).contains("`quorate upgrade finish` before you upgrade"));
    assert!(found(unfinished).contains("the upgrade is unfinished"));
    assert!(!found(finished).contains("upgrade"));
}

#[quorate_testkit::test]
async fn problems_of_a_member_are_found_in_the_report_of_its_peer() {
    let ensemble = timeouts::ensemble(3).start().await.unwrap();
    let admin = Admin::new(ensemble.endpoint(1)).unwrap();
    let mut status = eventually("all members are ready", async || {
        admin.status().await.ok().filter(|status| status.members.iter().all(|member| member.ready == Some(true)))
    })
    .await;
    status.zxid = 100_000;
    for member in &mut status.members {
        member.zxid = Some(status.zxid);
    }
    let mut peer = status.members[2].clone();
    peer.zxid = Some(50_000);
    peer.ready = Some(false);
    peer.version = Some("0.0.1".into());
    peer.disk_free_bytes = Some(1 << 20);
    let mut ahead = status.clone();
    ahead.members[1].zxid = Some(300_000);

    let found = format!("{:?}", problems(&[(ensemble.endpoint(1), Ok(status))], &[peer]));
    for problem in ["is 50000 zxids behind", "is not serving clients", "runs version 0.0.1", "has only 1 MiB"] {
        assert!(found.contains(&format!("member 3 {problem}")), "{problem}: {found}");
    }
    let found = format!("{:?}", problems(&[(ensemble.endpoint(1), Ok(ahead))], &[]));
    assert!(found.contains("member 1 is 200000 zxids behind"), "{found}");
}

#[test]
fn hung_member_does_not_block_the_status_of_the_others() {
    let members = Members::started();
    members.running[2].as_ref().unwrap().signal(Signal::STOP);

    // Without a separate timeout for each member, this would take an hour.
    let all = [1, 2, 3].map(|id| members.endpoint(id)).join(",");
    let told = run(&mut quorate(["status", "--timeout", "1h", "--endpoint", &all]));

    assert_eq!(told.code, Some(5), "{told:?}");
    let roles: Vec<_> = told.out.lines().filter(|line| line.starts_with("http")).collect();
    assert!(roles.len() == 3 && roles[2].contains("unreachable"), "{told:?}");
    assert!(told.err.contains("no response within 2s after another member responded"), "{told:?}");
    members.running[2].as_ref().unwrap().signal(Signal::CONT);
}

/// This must remain the only test that installs a global log subscriber.
#[test]
fn nearly_full_disk_is_reported_in_logs_status_and_readiness() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let lines =
        tracing_subscriber::fmt().json().with_max_level(tracing::Level::ERROR).with_writer(log.reopen().unwrap());
    tracing::subscriber::set_global_default(lines.finish()).unwrap();
    let logged =
        |what: &str| eventually_blocking(what, || std::fs::read_to_string(&log).unwrap().contains(what).then_some(()));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let ensemble = runtime.block_on(timeouts::ensemble(3).observers(1).start()).unwrap();
    let status = |sidecar| run(&mut quorate(["status", "--endpoint", &ensemble.endpoint(sidecar)]));
    let observer = ensemble.observers().next().unwrap();

    ensemble.fill_disk(2).unwrap();
    ensemble.fill_disk(observer).unwrap();

    logged(r#"will exit when the disk is full, so free up space now","member":"2""#);
    logged(r#"nearly out of disk space; free up space on the disks of their data directories","members":"2""#);
    logged("disk is nearly full; this observer");
    let warning = "the disk of member 2 is nearly full: ";
    let told = eventually_blocking("a warning", || Some(status(2)).filter(|told| told.err.contains(warning)));
    let free: Vec<_> = told.out.lines().take(2).filter_map(|line| line.split_whitespace().last()).collect();
    assert!(free[0] == "DISK-FREE" && free[1].trim_end_matches('M').parse::<u64>().is_ok(), "{told:?}");
    let admin = ensemble.settings(2).listeners.admin_addr.as_ref().unwrap().to_string();
    let is_ready_and_warns = |(code, checks): &(u16, String)| *code == 200 && checks.contains(warning);
    eventually_blocking("a detail of readiness", || {
        http_get(&admin, "/readyz?verbose").ok().filter(is_ready_and_warns)
    });
    assert!(status(observer).err.contains("pass a member as --endpoint"));
}

#[test]
#[ignore = "second tier: long"]
fn a_restarted_member_is_not_reported_as_down_in_the_table_that_shows_it_ready() {
    let mut members = Members::started();
    members.kill(3);
    for id in [1, 2] {
        eventually_blocking("member 3 is reported down", || {
            run(&mut members.status(id)).out.contains(" down ").then_some(())
        });
    }
    members.start(3);
    members.running[2].as_mut().unwrap().err("ready");

    let status = run(&mut quorate(["status", "--endpoint", &[1, 2, 3].map(|id| members.endpoint(id)).join(",")]));

    assert!(status.err.contains("failure tolerance: 1 of 3") && !status.err.contains("member 3"), "{status:?}");
}
