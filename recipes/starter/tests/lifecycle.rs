//! Migrations, and the phases of a shutdown.

use std::sync::Arc;

use axum::{extract::State, routing::get};
use parking_lot::Mutex;
use quorate_recipes::task::describe;
use quorate_starter::{
    Boot, CancellationToken, Result, Shutdown,
    testing::{TestService, TestServiceBuilder},
};
use quorate_testkit::wait::{eventually, soon};

#[derive(Clone, Default)]
struct Events(Arc<Mutex<Vec<&'static str>>>);

impl Events {
    async fn add(self, event: &'static str) -> Result<()> {
        self.0.lock().push(event);
        Ok(())
    }

    fn all(&self) -> Vec<&'static str> {
        self.0.lock().clone()
    }

    async fn wait_for(&self, event: &'static str) {
        eventually(event, async || self.all().contains(&event)).await;
    }
}

fn builder() -> TestServiceBuilder {
    TestService::builder().set("spring.application.name", "orders")
}

async fn poll(State(events): State<Events>, shutdown: Shutdown) {
    events.clone().add("request started").await.unwrap();
    shutdown.wait().await;
    events.add("request finished").await.unwrap();
}

async fn flush(events: Events, stop: CancellationToken) -> Result<()> {
    stop.cancelled().await;
    events.add("task stopped").await
}

#[quorate_testkit::test]
async fn requests_finish_before_tasks_and_tasks_before_hooks() {
    let events = Events::default();
    let state = events.clone();
    let wiring = async move |boot: Boot| -> Result<_> {
        let service = boot.service(state).route("/poll", get(poll)).task("flush", flush);
        Ok(service.on_shutdown("pool", |events| events.add("pool")).on_shutdown("cache", |events| events.add("cache")))
    };
    let service = builder().start(wiring).await.unwrap();
    let request = tokio::spawn(service.http().get(service.url("/poll")).send());
    events.wait_for("request started").await;

    service.stop().await.unwrap();

    assert_eq!(request.await.unwrap().unwrap().status(), 200);
    assert_eq!(events.all(), ["request started", "request finished", "task stopped", "cache", "pool"]);
}

#[quorate_testkit::test]
async fn failing_task_gets_a_last_run_to_flush() {
    async fn write(events: Events, stop: CancellationToken) -> Result<()> {
        if stop.is_cancelled() {
            return events.add("flushed").await;
        }
        events.add("failed").await?;
        Err("the database is down".into())
    }
    let events = Events::default();
    let state = events.clone();
    let wiring = async move |boot: Boot| -> Result<_> { Ok(boot.service(state).task("write", write)) };
    let service = builder().start(wiring).await.unwrap();
    events.wait_for("failed").await;

    service.stop().await.unwrap();

    assert_eq!(events.all().last(), Some(&"flushed"));
}

#[quorate_testkit::test]
async fn failed_hook_fails_the_shutdown_after_the_other_hooks() {
    let events = Events::default();
    let state = events.clone();
    let wiring = async move |boot: Boot| -> Result<_> {
        let service = boot.service(state).on_shutdown("pool", |events| events.add("pool"));
        Ok(service.on_shutdown("cache", |_| async { Err::<(), _>("disk is full") }))
    };
    let service = builder().start(wiring).await.unwrap();

    let error = describe(service.stop().await.unwrap_err());

    assert!(error.contains("shutdown hook cache failed: disk is full"), "{error}");
    assert_eq!(events.all(), ["pool"]);
}

#[quorate_testkit::test]
async fn replicas_migrate_one_at_a_time_before_they_are_ready() {
    let events = Events::default();
    let finish = CancellationToken::new();
    let first = builder().start(async |boot: Boot| -> Result<_> { Ok(boot.service(())) }).await.unwrap();
    let start = || {
        let state = events.clone();
        let finish = finish.clone();
        let migrate = async move |events: Events, _| {
            events.clone().add("begin").await?;
            finish.cancelled().await;
            events.add("end").await
        };
        let wiring = async move |boot: Boot| -> Result<_> { Ok(boot.service(state).migration("schema", migrate)) };
        tokio::spawn(first.replica().start(wiring))
    };
    let replicas = [start(), start()];

    eventually("both replicas to queue", async || {
        let queue = first.client().children("/locks/orders/schema/migration").opt().await.unwrap();
        queue.is_some_and(|queue| queue.names.len() == 2)
    })
    .await;
    events.wait_for("begin").await;
    assert!(!replicas.iter().any(|replica| replica.is_finished()));
    finish.cancel();

    for replica in replicas {
        soon("the start", replica).await.unwrap().unwrap();
    }
    assert_eq!(events.all(), ["begin", "end", "begin", "end"]);
}

#[quorate_testkit::test]
async fn failed_migration_fails_the_start() {
    let wiring = async |boot: Boot| -> Result<_> {
        Ok(boot.service(()).migration("schema", |(), _| async { Err::<(), _>("no such table") }))
    };

    let error = describe(builder().start(wiring).await.unwrap_err());

    assert!(error.contains("migration schema failed: no such table"), "{error}");
}
