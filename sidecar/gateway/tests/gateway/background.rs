//! What runs on the background runtime, and what does not wait for it.

use std::{
    sync::{Arc, OnceLock, mpsc},
    time::Duration,
};

use futures_util::future::BoxFuture;
use hyper::Method;
use quorate_gateway::{Host, Settings, StartError};
use quorate_sidecar::internal::gateway::{Plugin, Started};
use quorate_testkit::lock_id;
use serde_json::json;
use tokio::{runtime::Handle, sync::oneshot, time::sleep};

use crate::{harness::Harness, locks, registrar};

/// The gateway, which also reveals its background runtime.
#[derive(Debug, Default)]
struct Observed {
    settings: Settings,
    background: OnceLock<Handle>,
}

impl Plugin for Observed {
    fn start(&self, host: Host) -> BoxFuture<'_, Result<Started, StartError>> {
        self.background.get_or_init(|| host.background().clone());
        self.settings.start(host)
    }
}

async fn start() -> (Harness, Handle) {
    let observed = Arc::new(Observed::default());
    let plugin = observed.clone();
    let ensemble = registrar::builder(1).gateway(move |_| plugin.clone()).start().await.unwrap();
    (Harness { ensemble }, observed.background.get().unwrap().clone())
}

#[quorate_testkit::test]
async fn locks_and_registrations_outlast_a_blocked_background_runtime() {
    let (harness, background) = start().await;
    let http = harness.http(1);
    let client = harness.client().await;
    let (unblock, blocked) = mpsc::channel::<()>();
    background.spawn(async move { blocked.recv() });
    let reports = ["/api/v1/status", "/api/v1/search?q=a", "/v1/catalog/datacenters"].map(|path| {
        let http = http.clone();
        tokio::spawn(async move { http.get(path).await })
    });

    let lock = json!({"id": lock_id("a"), "path": locks::PATH, "ttl_ms": 10_000, "wait_ms": 5_000});
    locks::post(&http, "acquire", lock).await.ok();
    http.post(registrar::REGISTER, registrar::orders(json!([]))).await.ok();
    let consul = json!({"Name": "web", "Address": "127.0.0.1", "Port": 80, "Check": {"TTL": "10s"}});
    assert_eq!(http.send(Method::PUT, "/v1/agent/service/register", consul.to_string()).await.status, 200);
    let registered = registrar::node(&client).await.unwrap();
    // Longer than the timeouts of the sessions.
    for _ in 0..12 {
        sleep(Duration::from_secs(1)).await;
        locks::post(&http, "renew", json!({"id": lock_id("a")})).await.ok();
        assert_eq!(http.send(Method::PUT, "/v1/agent/check/pass/service:web", "").await.status, 200);
    }

    assert_eq!(registrar::node(&client).await.unwrap().czxid, registered.czxid);
    assert!(!reports.iter().any(|report| report.is_finished()), "a report ran on the serving runtime");
    drop(unblock);
    for report in reports {
        report.await.unwrap().ok();
    }
}

#[quorate_testkit::test]
async fn only_cached_reads_pass_a_blocked_background_runtime() {
    let (harness, background) = start().await;
    let http = harness.http(1);
    let cached = ["/api/v1/instances?at=a", "/api/v1/config?at=a", "/v1/health/service/a"];
    for path in cached {
        http.get(path).await.ok();
    }
    let (unblock, blocked) = mpsc::channel::<()>();
    background.spawn(async move { blocked.recv() });

    let others =
        ["/api/v1/instances?at=b", "/api/v1/instances?at=a&tag=new", "/api/v1/config?at=a&limit=1"].map(|path| {
            let http = http.clone();
            tokio::spawn(async move { http.get(path).await })
        });
    sleep(Duration::from_secs(1)).await;
    for path in cached {
        http.get(path).await.ok();
    }

    assert!(!others.iter().any(|read| read.is_finished()), "a view was loaded or rendered on the serving runtime");
    drop(unblock);
    for read in others {
        read.await.unwrap().ok();
    }
}

#[quorate_testkit::test]
async fn background_tasks_are_dropped_with_their_member() {
    let (harness, background) = start().await;
    let (held, dropped) = oneshot::channel::<()>();
    background.spawn(async move {
        let _held = held;
        std::future::pending::<()>().await;
    });

    drop(harness);

    dropped.await.unwrap_err();
}
