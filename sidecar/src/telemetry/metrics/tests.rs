use std::collections::BTreeSet;

use super::*;

/// Returns the value of one series in the Prometheus text.
#[track_caller]
fn value(text: &str, series: &str) -> f64 {
    let line = text.lines().find(|line| line.split(' ').next() == Some(series));
    let line = line.unwrap_or_else(|| panic!("no {series} in\n{text}"));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn duration_is_counted_in_the_next_higher_bucket() {
    let metrics = Metrics::new(MemberId(1));

    metrics.storage.fsync.record(Duration::from_millis(3));

    let text = metrics.render(&Levels::default());
    assert_eq!(value(&text, r#"quorate_wal_fsync_duration_seconds_bucket{le="0.0025"}"#), 0.0);
    assert_eq!(value(&text, r#"quorate_wal_fsync_duration_seconds_bucket{le="0.005"}"#), 1.0);
    assert_eq!(value(&text, "quorate_wal_fsync_duration_seconds_sum"), 0.003);
}

#[test]
fn every_duration_has_the_same_buckets() {
    let metrics = Metrics::new(MemberId(1));

    let tick = Duration::from_millis(1);
    metrics.storage.fsync.record(tick);
    metrics.ensemble.snapshot_written(tick, tick);
    metrics.ensemble.proposal.record(tick);
    metrics.ensemble.leaderless.record(tick);
    metrics.ensemble.peer_answered(MemberId(2), tick);
    metrics.sessions.watch_delivery.record(tick);

    let text = metrics.render(&Levels::default());
    let kinds = text.matches("# TYPE").count();
    let histograms = text.lines().filter(|line| line.starts_with("# TYPE") && line.ends_with(" histogram")).count();
    let buckets = text.lines().filter(|line| line.contains("_bucket{")).count();
    assert!(kinds > histograms && histograms == 6, "{text}");
    assert_eq!(buckets, histograms * (SECONDS.len() + 1));
    for name in ["wal_fsync", "snapshot", "proposal", "leaderless", "watch_delivery"] {
        assert_eq!(value(&text, &format!(r#"quorate_{name}_duration_seconds_bucket{{le="0.001"}}"#)), 1.0);
    }
    assert_eq!(value(&text, r#"quorate_peer_rtt_seconds_bucket{peer="2",le="0.001"}"#), 1.0);
}

#[test]
fn gauges_show_the_values_of_the_latest_scrape() {
    let metrics = Metrics::new(MemberId(3));
    let before = Levels { term: 1, commit_index: 9, applied_index: 9, ..Levels::default() };
    let now = Levels {
        is_leader: true,
        term: 2,
        commit_index: 12,
        applied_index: 10,
        sessions: 5,
        sessions_here: 2,
        znodes: 7,
        ephemerals: 3,
        ..Levels::default()
    };

    metrics.render(&before);
    let text = metrics.render(&now);

    assert_eq!(value(&text, "quorate_is_leader"), 1.0);
    assert_eq!(value(&text, "quorate_term"), 2.0);
    assert_eq!(value(&text, "quorate_apply_lag_entries"), 2.0);
    assert_eq!(value(&text, r#"quorate_sessions{state="attached_here"}"#), 2.0);
    assert_eq!(value(&text, r#"quorate_znodes{kind="lasting"}"#), 4.0);
    assert_eq!(value(&text, r#"quorate_znodes{kind="ephemeral"}"#), 3.0);
}

#[test]
fn events_are_counted_under_their_labels() {
    let metrics = Metrics::new(MemberId(1));
    let client = metrics.connections.of("client");

    client.opened();
    client.opened();
    client.closed();
    client.refused();
    metrics.ensemble.leader_changed();
    metrics.ensemble.proposals_ended(ProposalEnd::SentAgain, 2);
    metrics.sessions.opened();
    metrics.sessions.detached(DetachReason::TooSlow);

    let text = metrics.render(&Levels::default());
    assert_eq!(value(&text, r#"quorate_connections{door="client"}"#), 1.0);
    assert_eq!(value(&text, r#"quorate_connections_refused_total{door="client"}"#), 1.0);
    assert_eq!(value(&text, "quorate_leader_changes_total"), 1.0);
    assert_eq!(value(&text, r#"quorate_proposals_total{result="sent_again"}"#), 2.0);
    assert_eq!(value(&text, r#"quorate_proposals_total{result="unknown"}"#), 0.0);
    assert_eq!(value(&text, r#"quorate_session_attached_total{how="opened"}"#), 1.0);
    assert_eq!(value(&text, r#"quorate_session_detached_total{reason="too_slow"}"#), 1.0);
}

#[test]
fn members_in_one_process_do_not_share_their_metrics() {
    let one = Metrics::new(MemberId(1));
    let two = Metrics::new(MemberId(2));

    one.ensemble.leader_changed();

    assert_eq!(value(&one.render(&Levels::default()), "quorate_leader_changes_total"), 1.0);
    assert_eq!(value(&two.render(&Levels::default()), "quorate_leader_changes_total"), 0.0);
}

#[test]
fn output_has_build_and_process_metrics_but_no_otel_metadata() {
    let metrics = Metrics::new(MemberId(1));

    let text = metrics.render(&Levels::default());

    assert!(!text.contains("otel_scope") && !text.contains("target_info"), "{text}");
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(value(&text, &format!(r#"quorate_build_info{{member="1",version="{version}"}}"#)), 1.0);
    assert!(value(&text, "process_cpu_seconds_total") > 0.0);
    let age = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64() - value(&text, "process_start_time_seconds");
    assert!(age.abs() < 86_400.0, "{age}");
    if cfg!(target_os = "linux") {
        assert!(value(&text, "process_resident_memory_bytes") > 1e6);
        assert!(value(&text, "process_open_fds") > 2.0);
    }
}

#[test]
fn documented_metrics_match_the_served_metrics() {
    let metrics = Metrics::new(MemberId(1));
    let tick = Duration::from_millis(1);
    metrics.connections.of("client").holds(1);
    metrics.connections.of("client").handshake_finished(Handshake::Made);
    metrics.connections.of("client").keys_exchanged("X25519MLKEM768");
    metrics.tls.expires("clients", 1.0);
    metrics.tls.reloaded(true);
    metrics.tls.reload_failing(false);
    metrics.storage.fsync.record(tick);
    metrics.ensemble.snapshot_written(tick, tick);
    metrics.ensemble.proposal.record(tick);
    metrics.ensemble.leaderless.record(tick);
    metrics.ensemble.peer_answered(MemberId(2), tick);
    metrics.ensemble.peer_is_up(MemberId(2), true);
    metrics.sessions.watch_delivery.record(tick);
    let mut requests = metrics.zookeeper.requests();
    requests.add(None);
    requests.record();
    let text = metrics.render(&Levels {
        disk_free_bytes: Some(1),
        tree_budget_bytes: Some(1),
        memory_limit_bytes: Some(1),
        quorum: Some(QuorumLevels::default()),
        warnings: vec![("gateway", false)],
        ..Levels::default()
    });

    let served: BTreeSet<_> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    let page = include_str!("../../../../docs/reference/metrics.md");
    let (server_metrics, _) = page.split_once("## Client metrics").unwrap();
    // The gateway registers its own metrics.
    let sections = server_metrics.split("\n### ").filter(|section| !section.starts_with("HTTP API"));
    let rows = sections.flat_map(str::lines).filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
    let documented: BTreeSet<_> =
        rows.filter_map(|(name, rest)| Some((name.split('{').next()?, rest.split(' ').next()?))).collect();

    assert_eq!(documented, served);
}
