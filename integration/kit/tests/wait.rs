//! Waiting for conditions.

use std::time::Duration;

use quorate_testkit::wait::{PATIENCE, never, try_eventually};

#[tokio::test]
async fn eventually_polls_until_the_condition_holds() {
    let mut looks = 0;

    let found = try_eventually("the third poll", PATIENCE, || {
        looks += 1;
        std::future::ready(if looks == 3 { Ok(looks) } else { Err(looks) })
    })
    .await;

    assert_eq!(found, Ok(3));
}

#[tokio::test]
async fn timeout_reports_the_last_state() {
    let late = try_eventually::<(), _>("pigs fly", Duration::from_millis(50), async || Err("they walk")).await;

    let message = late.expect_err("the condition never holds").to_string();
    assert_eq!(message, "timed out after 50ms waiting until pigs fly; last state: they walk");
}

#[tokio::test]
async fn never_fails_only_if_the_condition_holds() {
    let brief = Duration::from_millis(50);

    never("they walk", brief, async || Err::<(), _>("they do not")).await.unwrap();
    let error = never("they fly", brief, async || Ok::<_, &str>(())).await.unwrap_err();

    assert_eq!(error.to_string(), "unexpectedly, they fly");
}

#[tokio::test]
async fn hanging_probe_is_cancelled_at_the_deadline() {
    let late = try_eventually::<(), &str>("an answer", Duration::from_millis(50), std::future::pending).await;

    let message = late.expect_err("the probe hangs").to_string();
    assert_eq!(message, "timed out after 50ms waiting until an answer; no probe completed");
}
