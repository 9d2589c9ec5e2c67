//! Replicas report the revision that they have applied or rejected.

use std::time::Duration;

use futures_util::StreamExt;
use quorate::{Acl, Client, Permissions};
use quorate_recipes::{
    config::{Config, ReplicaReport, ReplicaState, applications, replica_reports},
    internal::{KeyStates, KeySummary, covers_key},
};
use quorate_testkit::timeouts;

use super::{client, ensemble, live, next, orders, put, soon};

/// Waits until the reports of all applications satisfy a condition.
async fn reports_when(client: &Client, condition: impl Fn(&[ReplicaReport]) -> bool) -> Vec<ReplicaReport> {
    let mut events = client.watch("/config-status").recursive();
    let wait = async {
        loop {
            events.next().await;
            let reports = replica_reports(client, "/config", None).await.unwrap();
            if condition(&reports) {
                return reports;
            }
        }
    };
    soon("the expected reports", wait).await
}

fn only(state: ReplicaState) -> impl Fn(&[ReplicaReport]) -> bool {
    move |reports| matches!(reports, [report] if report.state == state)
}

#[quorate_testkit::test]
async fn a_replica_reports_what_it_applied_and_why_it_rejected() {
    let ensemble = ensemble(1).await;
    let replica = client(&ensemble).await;
    let operator = client(&ensemble).await;
    put(&operator, "/config/orders,prod/pool/max", 1).await;
    let viewer = Config::spring(&operator).application("orders").profiles(["prod"]).viewer().await.unwrap();
    let config = orders(&replica).await;
    let pool = live(&config).await;
    let applied = reports_when(&operator, only(ReplicaState::Applied)).await.remove(0);
    assert_eq!((&*applied.application, applied.pid, applied.revision), ("orders", std::process::id(), pool.revision()));

    let revision = viewer.edit().profile("prod").set("pool.max", "hunter2").commit().await.unwrap();
    let rejected = reports_when(&operator, only(ReplicaState::Rejected)).await.remove(0).rejected.remove(0);
    assert_eq!((rejected.revision, rejected.applied_revision), (revision, applied.revision));
    assert!(rejected.reason.contains("pool.max") && !rejected.reason.contains("hunter2"), "{rejected:?}");
    assert!(covers_key(&rejected, "Pool.max") && !covers_key(&rejected, "pools"));

    // The report follows the replica into a new session.
    ensemble.expire_session(applied.session).await.unwrap();
    reports_when(&operator, |reports| matches!(reports, [report] if report.session != applied.session)).await;

    drop(pool);
    reports_when(&operator, only(ReplicaState::Applied)).await;
    assert_eq!(replica_reports(&operator, "/config", Some("orders")).await.unwrap().len(), 1);
    assert_eq!(replica_reports(&operator, "/config", Some("other")).await.unwrap(), []);
    assert_eq!(applications(&operator, "/config").await.unwrap(), [("orders".to_owned(), vec!["prod".to_owned()])]);

    drop(config);
    reports_when(&operator, <[_]>::is_empty).await;
}

#[quorate_testkit::test]
async fn a_replica_that_has_not_read_a_change_is_pending() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let config = Config::spring(&client).application("orders").debounce(Duration::from_secs(3_600)).await.unwrap();
    reports_when(&client, only(ReplicaState::Applied)).await;

    put(&client, "/config/application/a", 1).await;
    reports_when(&client, only(ReplicaState::Pending)).await;

    config.refresh().await.unwrap();
    reports_when(&client, only(ReplicaState::Applied)).await;
}

#[quorate_testkit::test]
async fn reports_are_written_at_most_once_a_second() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let started = std::time::Instant::now();
    let config = orders(&client).await;

    for value in 0..30 {
        config.edit().set("a", value).commit().await.unwrap();
    }
    reports_when(&client, only(ReplicaState::Applied)).await;

    let name = client.children("/config-status/orders").await.unwrap().names.remove(0);
    let rewrites = client.get(&format!("/config-status/orders/{name}")).await.unwrap().stat.version;
    assert!(rewrites as u64 <= started.elapsed().as_secs(), "{rewrites} in {:?}", started.elapsed());
}

#[quorate_testkit::test]
async fn settings_work_without_the_permission_to_report() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    client.create("/config-status").acl([Acl::world(Permissions::READ)]).await.unwrap();
    let config = orders(&client).await;
    let mut changes = config.changes();

    put(&client, "/config/orders/a", 1).await;

    assert_eq!(next(&mut changes).await.added, ["a"]);
    assert_eq!(replica_reports(&client, "/config", None).await.unwrap(), []);
}

/// Waits until the only replica has rejected this revision.
async fn rejecting(client: &Client, revision: u64) -> ReplicaReport {
    let has_rejected = |report: &ReplicaReport| report.rejected.iter().any(|one| one.revision == revision);
    reports_when(client, |reports| reports.iter().any(has_rejected)).await.remove(0)
}

fn state(report: &ReplicaReport, context: &str, key: &str) -> String {
    KeySummary::of(key, &format!("/config/{context}"), &[KeyStates::new(report)]).to_string()
}

#[quorate_testkit::test]
async fn only_keys_whose_values_are_not_in_use_are_rejected() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = client(&ensemble).await;
    put(&client, "/config/orders/pool.max", 1).await;
    let config = orders(&client).await;
    let pool = live(&config).await;
    config.edit().set("pool.hosts", "a").commit().await.unwrap();
    let reject = async |key, value| {
        let revision = config.edit().set(key, value).commit().await.unwrap();
        let report = rejecting(&client, revision).await;
        ["pool.max", "pool.hosts"].map(|key| state(&report, "orders", key))
    };

    assert_eq!(reject("pool.max", "many").await, ["1 rejected", "1 applied"]);
    assert_eq!(reject("pool.hosts", "b").await, ["1 rejected", "1 rejected"], "a valid change is held back too");
    assert_eq!(reject("pool.hosts", "${host:a}").await, ["1 rejected", "1 applied"]);
    assert_eq!(reject("host", "c").await, ["1 rejected", "1 rejected"]);
    assert_eq!(pool.load().hosts, ["a"]);
}

#[quorate_testkit::test]
async fn a_value_that_an_invalid_one_hides_is_shadowed() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = client(&ensemble).await;
    put(&client, "/config/orders/pool.max", 1).await;
    let config = orders(&client).await;
    let _pool = live(&config).await;

    let revision = config.edit().profile("prod").set("pool.max", 0).commit().await.unwrap();

    let report = rejecting(&client, revision).await;
    assert_eq!(state(&report, "orders,prod", "pool.max"), "1 rejected");
    assert_eq!(state(&report, "orders", "pool.max"), "1 shadowed");
}

#[quorate_testkit::test]
async fn a_rejection_that_lists_no_keys_covers_its_prefix() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = client(&ensemble).await;
    put(&client, "/config/orders/pool.max", 1).await;
    let config = orders(&client).await;
    let _pool = live(&config).await;

    let edit = (0..200).fold(config.edit(), |edit, number| edit.set(format!("pool.hosts[{number}]"), "a"));
    let revision = edit.set("pool.max", 0).commit().await.unwrap();

    let report = rejecting(&client, revision).await;
    assert!(serde_json::json!(report.rejected[0]).get("keys").is_none(), "{report:?}");
    assert_eq!(state(&report, "orders", "pool.max"), "1 rejected");
    assert_eq!(state(&report, "orders", "pool.hosts[7]"), "1 rejected");
}

#[quorate_testkit::test]
async fn suggestions_follow_later_reads_and_omit_keys_that_differ_only_in_a_number() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    for key in ["tenants.7.max", "tenants.18.mux", "oauth.client", "timeuot"] {
        put(&client, &format!("/config/orders/{key}"), 1).await;
    }
    let config = orders(&client).await;
    let nearest = |report: &ReplicaReport| report.unbound.clone().unwrap().nearest;
    for key in ["tenants.18.max", "tenants.18.min", "oauth2.client"] {
        config.get::<Option<u32>>(key).unwrap();
    }
    reports_when(&client, |reports| reports.iter().any(|report| !nearest(report).is_empty())).await;

    // This leaves the unused keys as they are.
    config.get::<Option<u32>>("timeout").unwrap();

    let reports = reports_when(&client, |reports| nearest(&reports[0]).contains_key("timeuot")).await;
    let expected = [("oauth.client", "oauth2.client"), ("tenants.18.mux", "tenants.18.max"), ("timeuot", "timeout")];
    assert_eq!(nearest(&reports[0]), expected.map(|(key, nearest)| (key.to_owned(), nearest.to_owned())).into());
}
