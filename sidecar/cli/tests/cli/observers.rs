//! `quorate observer list`, and what `check` and `upgrade finish` report about observers.

use std::{collections::BTreeSet, time::Duration};

use serde_json::Value;

use crate::{
    process::{eventually_blocking, http_get, quorate, run},
    timeouts,
};

/// Starts three members and `count` observers, lists them from every member, and pauses one.
fn all_are_listed_and_a_paused_one_is_flagged(count: u8, feed_max: usize, election_timeout: Duration) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let builder = timeouts::ensemble(3).observers(count).feed_max(feed_max).election_timeout(election_timeout);
    let mut ensemble = runtime.block_on(builder.start()).unwrap();
    let endpoints: Vec<String> = (1..=3 + count).map(|id| ensemble.endpoint(id)).collect();
    let command =
        |id: u8, line: &str| run(quorate(line.split(' ')).args(["--endpoint", &endpoints[usize::from(id) - 1]]));
    let address = |id: u8| endpoints[usize::from(id) - 1].trim_start_matches("http://");
    let all: BTreeSet<&str> = ensemble.observers().map(address).collect();
    // Waits for a complete list in which exactly these observers are not ready.
    let list = |member: u8, unresponsive: &[&str]| {
        eventually_blocking("a complete list", || {
            let listed: Value = serde_json::from_str(&command(member, "observer list -o json").out).ok()?;
            let rows = listed["observers"].as_array()?.clone();
            let has_expected_state = |row: &Value| {
                row["state"]
                    == if unresponsive.iter().any(|one| row["address"] == *one) { "unresponsive" } else { "ready" }
            };
            let is_complete =
                rows.len() == all.len() && all.iter().all(|one| rows.iter().any(|row| row["address"] == *one));
            (is_complete && rows.iter().all(has_expected_state) && listed["incomplete"].as_array()?.is_empty())
                .then_some(rows)
        })
    };

    let rows = [1, 2, 3].map(|member| list(member, &[]));
    for row in rows.iter().flatten() {
        assert!(row["name"].is_string() && row["lag"].is_u64() && row["version"] == env!("CARGO_PKG_VERSION"), "{row}");
        let upstream = row["upstream"].as_str().unwrap();
        assert!(
            if row["depth"] == 1 { upstream == format!("member-{}", row["member"]) } else { all.contains(upstream) },
            "{row}"
        );
    }
    let deepest = rows[0].iter().max_by_key(|row| row["depth"].as_u64()).unwrap();
    assert!(deepest["depth"].as_u64() > Some(1), "{deepest}");
    let paused = ensemble.observers().find(|id| deepest["address"] == address(*id)).unwrap();
    command(paused, "observer list").refused(1, "not available on an observer");
    let metrics =
        |id| http_get(&ensemble.settings(id).listeners.admin_addr.as_ref().unwrap().to_string(), "/metrics").unwrap().1;
    let gauge =
        |id, name| Some(metrics(id).lines().find(|line| line.starts_with(name))?.rsplit_once(' ')?.1.to_owned());
    eventually_blocking("one tolerated failure", || {
        gauge(1, "quorate_tolerated_failures").filter(|value| value == "1")
    });
    assert_eq!((gauge(1, "quorate_voters"), gauge(paused, "quorate_voters")), (Some("3".into()), None));

    runtime.block_on(ensemble.pause(paused)).unwrap();

    list(1, &[address(paused)]);
    // Its upstream frees the slot after three and a half election timeouts, and must keep listing it.
    let is_disconnected = |row: &Value| row["silent_ms"].as_u64() > Some(election_timeout.as_millis() as u64 * 5);
    eventually_blocking("it has lost its slot", || list(2, &[address(paused)]).into_iter().find(is_disconnected));
    let table = command(3, "observer list").out;
    assert!(table.lines().any(|line| line.contains(address(paused)) && line.contains("unresponsive for")), "{table}");
    let checked = command(1, "check");
    let finished = command(1, "upgrade finish");
    for (code, text) in [(checked.code, checked.out), (finished.code, finished.err)] {
        assert!(
            code == Some(0) && text.contains("warning: unresponsive observers") && text.contains(address(paused)),
            "{text}"
        );
    }

    ensemble.resume(paused).unwrap();

    list(1, &[]);
    runtime.block_on(ensemble.shutdown());
}

#[test]
#[ignore = "second tier: long"]
fn observers_behind_relays_are_listed_and_a_paused_one_is_flagged() {
    all_are_listed_and_a_paused_one_is_flagged(4, 1, Duration::from_millis(600));
}

#[test]
#[ignore = "slow"]
fn a_hundred_observers_are_listed_and_a_paused_one_is_flagged() {
    all_are_listed_and_a_paused_one_is_flagged(100, 8, Duration::from_secs(3));
}
