//! Tests that start the production wiring: `cargo test --example orders`.

use std::{
    fs,
    time::{Duration, Instant},
};

use quorate_starter::{
    Result,
    axum::{Router, http::StatusCode},
    testing::{TestService, TestServiceBuilder},
    tokio,
};
use tempfile::TempDir;

use crate::orders;

#[tokio::test]
async fn concurrent_payments_on_two_replicas_charge_once() -> Result<()> {
    let db = TempDir::new()?;
    let first = builder(&db, StatusCode::OK).start(orders).await?;
    let second = first.replica().start(orders).await?;

    assert_eq!(tokio::try_join!(pay(&first, 1), pay(&second, 1))?, (StatusCode::OK, StatusCode::OK));

    assert_eq!(count(&db, " paid 42 "), 1);
    Ok(())
}

#[tokio::test]
async fn failed_charge_leaves_the_order_unpaid() -> Result<()> {
    let db = TempDir::new()?;
    let service = builder(&db, StatusCode::INTERNAL_SERVER_ERROR).start(orders).await?;

    assert_eq!(pay(&service, 1).await?, StatusCode::BAD_GATEWAY);

    assert_eq!(count(&db, " paid "), 0);
    Ok(())
}

#[tokio::test]
async fn quantity_limit_changes_without_a_restart() -> Result<()> {
    let db = TempDir::new()?;
    let service = builder(&db, StatusCode::OK).start(orders).await?;
    assert_eq!(pay(&service, 11).await?, StatusCode::UNPROCESSABLE_ENTITY);

    service.set("orders.max-quantity", 11).await?;
    assert!(service.set("orders.max-quantity", 0).await.is_err());

    assert_eq!(pay(&service, 11).await?, StatusCode::OK);
    Ok(())
}

#[tokio::test]
async fn expiry_job_runs_after_the_session_has_expired() -> Result<()> {
    let db = TempDir::new()?;
    let service = builder(&db, StatusCode::OK).start(orders).await?;

    service.expire_session().await?;
    service.run_job("expire").await?;

    assert_eq!(count(&db, " expire "), 1);
    Ok(())
}

#[tokio::test]
async fn healthy_replica_takes_over_from_one_without_its_database() -> Result<()> {
    let db = TempDir::new()?;
    let first = builder(&db, StatusCode::OK).set("db.replica", "first").start(orders).await?;
    wait_for(&db, "first relay").await;
    let _second = first.replica().set("db.replica", "second").start(orders).await?;

    fs::write(db.path().join("fault-ping-first"), "error")?;

    for work in ["relay", "ship 0", "ship 1", "ship 2", "ship 3"] {
        wait_for(&db, &format!("second {work}")).await;
    }
    Ok(())
}

fn builder(db: &TempDir, payments: StatusCode) -> TestServiceBuilder {
    TestService::builder()
        .file("orders/application.yml")
        .set("db.dir", db.path().display())
        .set("quorate.jobs.expire.cron", "-")
        // The limits of production are too short for a busy test machine.
        .set("quorate.locks.orders.wait", "30s")
        .set("quorate.calls.stock.wait", "30s")
        .set("quorate.calls.stock.timeout", "30s")
        .set("quorate.calls.payments.wait", "30s")
        .set("quorate.calls.payments.timeout", "30s")
        .stub("stock", Router::new().fallback(StatusCode::OK))
        .stub("payments", Router::new().fallback(payments))
}

async fn pay(service: &TestService, quantity: u32) -> Result<StatusCode> {
    let request = service.http().post(service.url("/orders/42/pay")).header("content-type", "application/json");
    Ok(request.body(format!(r#"{{"quantity":{quantity}}}"#)).send().await?.status())
}

fn count(db: &TempDir, record: &str) -> usize {
    fs::read_to_string(db.path().join("db.log")).unwrap_or_default().matches(record).count()
}

async fn wait_for(db: &TempDir, record: &str) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while count(db, record) == 0 {
        assert!(Instant::now() < deadline, "timed out waiting for {record:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
