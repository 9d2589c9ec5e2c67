//! What an application and its log see of changes in the ensemble.

use std::time::Duration;

use super::{client, ensemble, next, orders, put};
use crate::logs;

#[quorate_testkit::test]
async fn watchers_start_with_an_edit_that_came_before_them() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    put(&client, "/config/orders/size", 10).await;
    let config = orders(&client).await;
    let size = config.live::<u32>("size").await.unwrap();
    config.edit().set("size", 20).commit().await.unwrap();

    let mut sizes = size.watch();
    let mut snapshots = config.watch();

    for expected in [20, 21] {
        assert_eq!(*next(&mut sizes).await, expected);
        assert_eq!(next(&mut snapshots).await.get::<u32>("size").unwrap(), expected);
        put(&client, "/config/orders/size", expected + 1).await;
    }
}

#[quorate_testkit::test]
async fn accepted_change_is_logged_without_its_value() {
    logs::capture();
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let config = orders(&client).await;
    let _limit = config.live::<Option<u64>>("logged-limit").await.unwrap();

    config.edit().set("logged-limit", "invalid").commit().await.unwrap();
    config.edit().set("logged-limit.withheld", 1).commit().await.unwrap();
    let revision = config.edit().set("logged-limit", 987_654_321).commit().await.unwrap();
    config.edit().remove("logged-limit").remove("logged-limit.withheld").commit().await.unwrap();
    config.refresh().await.unwrap();

    assert_eq!(logs::count(&["settings changed", "logged-limit"]), 2);
    assert_eq!(logs::count(&["settings changed", "logged-limit.withheld", &format!("revision={revision}")]), 1);
    assert_eq!(logs::count(&["logged-limit", "987654321"]), 0);
}

#[quorate_testkit::test]
async fn duration_without_a_unit_is_logged_once() {
    logs::capture();
    let ensemble = ensemble(1).await;
    let config = orders(&client(&ensemble).await).await;

    for (value, warnings) in [("2ms", 0), ("0", 0), ("2", 1), ("2", 1), ("3", 2)] {
        config.edit().set("bare-timeout", value).commit().await.unwrap();
        config.get::<Duration>("bare-timeout").unwrap();
        assert_eq!(logs::count(&["has no unit", "bare-timeout"]), warnings, "{value}");
    }
}

#[quorate_testkit::test]
async fn shutdown_of_the_member_is_not_logged_as_a_revocation() {
    logs::capture();
    let ensemble = ensemble(1).await;
    let _client = client(&ensemble).await;

    ensemble.shutdown().await;

    quorate_testkit::wait::eventually("the reason", async || logs::count(&["is shutting down; attach to"]) > 0).await;
    assert_eq!(logs::count(&["shutting down", "revoked"]), 0);
}
