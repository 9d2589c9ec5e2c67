//! The management port. It has its own thread, so that it responds while the application's runtime is blocked.
//!
//! It has no authentication, so no response contains the text of an error.

use std::{
    future::pending,
    io,
    net::TcpListener,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use axum::{
    Json, Router,
    extract::State,
    http::{StatusCode, header::CONTENT_TYPE},
    response::IntoResponse,
    routing::get,
};
use quorate::{CancellationToken, Client};
use quorate_recipes::{
    app::{Health, NotReady, Running},
    internal::check_runtime,
    task::{self, TaskKind, TaskStatus},
};
use serde_json::{Value, json};
use tokio::runtime::{self, Handle};

use crate::{
    member,
    server::{Limits, Port},
    telemetry::Metrics,
};

const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The server of the management port. It stops when it is dropped.
pub(crate) struct Management {
    shared: Arc<Shared>,
    runtime: Handle,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    metrics: Metrics,
    member: Option<member::Health>,
    service: OnceLock<Attached>,
    is_blocked: AtomicBool,
    has_failed: AtomicBool,
}

struct Attached {
    client: Client,
    health: Health,
    /// The background tasks that only run a leader, a job or a partition group, which is listed itself.
    recipe_loops: Vec<String>,
}

impl Management {
    /// Starts serving. The service is live but not ready until it is attached.
    pub(crate) fn start(
        listener: TcpListener,
        limits: Limits,
        metrics: Metrics,
        member: Option<member::Health>,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let shared = Arc::new(Shared {
            metrics,
            member,
            service: OnceLock::new(),
            is_blocked: false.into(),
            has_failed: false.into(),
        });
        let stop = CancellationToken::new();
        let (sender, started) = std::sync::mpsc::sync_channel(1);
        let stopped = stop.clone();
        let port = Port::new(router(shared.clone()), limits, None);
        // The thread creates its own runtime, because dropping one in the caller's asynchronous context would panic.
        let thread = thread::Builder::new().name("quorate-management".into()).spawn(move || {
            let served = runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
                runtime.block_on(async {
                    let server = port.serve(tokio::net::TcpListener::from_std(listener)?, pending());
                    _ = sender.send(Ok(Handle::current()));
                    stopped.run_until_cancelled(server).await;
                    io::Result::Ok(())
                })
            });
            if let Err(error) = served {
                _ = sender.send(Err(error));
            }
        })?;
        let runtime: io::Result<Handle> = started.recv().map_err(io::Error::other)?;
        Ok(Self { shared, runtime: runtime?, stop, thread: Some(thread) })
    }

    /// Reports from now on that the service has failed to start.
    pub(crate) fn report_failed_start(&self) {
        self.shared.has_failed.store(true, Relaxed);
    }

    /// Reports on this service from now on. Must be called inside the application's runtime.
    pub(crate) fn attach(&self, client: &Client, app: &Running, recipe_loops: Vec<String>) {
        let service = Attached { client: client.unowned(), health: app.health(), recipe_loops };
        if self.shared.service.set(service).is_ok() {
            self.runtime.spawn(watch_runtime(Handle::current(), client.unowned(), self.shared.clone()));
        }
    }
}

impl Drop for Management {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            _ = thread.join();
        }
    }
}

/// Detects that `runtime` runs no new task for one session timeout. The recipes check that only for their own tasks.
async fn watch_runtime(runtime: Handle, client: Client, shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let Some((waited, probe)) = check_runtime(&client, &runtime).await else { continue };
        let noticed = Instant::now();
        shared.is_blocked.store(true, Relaxed);
        tracing::error!(?waited, "the service's runtime is blocked; move blocking work to `spawn_blocking`");
        _ = probe.await;
        shared.is_blocked.store(false, Relaxed);
        tracing::info!(waited = ?(waited + noticed.elapsed()), "the service's runtime is no longer blocked");
    }
}

fn router(shared: Arc<Shared>) -> Router {
    let of_member = shared.member.as_ref().map(member::Health::routes).unwrap_or_default();
    Router::new()
        .route("/livez", get(liveness))
        .route("/readyz", get(readiness))
        .route("/metrics", get(metrics))
        .route("/tasks", get(tasks))
        .route("/actuator/health", get(actuator_health))
        .route("/actuator/health/liveness", get(actuator_liveness))
        .route("/actuator/health/readiness", get(actuator_readiness))
        .route("/actuator/prometheus", get(metrics))
        .with_state(shared)
        .merge(of_member)
}

async fn liveness(shared: State<Arc<Shared>>) -> (StatusCode, String) {
    match shared.service.get() {
        _ if shared.member.as_ref().is_some_and(|member| !member.is_live()) => {
            failure("liveness", "the member is stalled")
        }
        None => (StatusCode::OK, "live".into()),
        Some(_) if shared.is_blocked.load(Relaxed) => failure("liveness", "the runtime is blocked"),
        Some(service) => service.health.liveness(),
    }
}

async fn readiness(shared: State<Arc<Shared>>) -> (StatusCode, String) {
    match shared.service.get().map(|service| service.health.check()) {
        None if shared.has_failed.load(Relaxed) => failure("readiness", "the service failed to start"),
        None => failure("readiness", "the service is starting"),
        Some(_) if shared.is_blocked.load(Relaxed) => failure("readiness", "the runtime is blocked"),
        // The message of this variant quotes the registration's error.
        Some(Err(NotReady::Starting { .. })) => failure("readiness", "the instance is not registered yet"),
        Some(Err(reason)) => (StatusCode::SERVICE_UNAVAILABLE, reason.to_string()),
        Some(Ok(())) => (StatusCode::OK, "ready".into()),
    }
}

fn failure(probe: &str, reason: &str) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{probe} check failed: {reason}; see the instance's log"))
}

async fn metrics(shared: State<Arc<Shared>>) -> impl IntoResponse {
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], shared.metrics.render())
}

async fn tasks(shared: State<Arc<Shared>>) -> Json<Vec<TaskStatus>> {
    let Some(service) = shared.service.get() else { return Json(Vec::new()) };
    let is_loop = |task: &TaskStatus| task.kind == TaskKind::Background && service.recipe_loops.contains(&task.name);
    let mut tasks = task::statuses(&service.client);
    tasks.retain(|task| !is_loop(task) || !task.state.is_healthy());
    Json(tasks)
}

async fn actuator_health(shared: State<Arc<Shared>>) -> (StatusCode, Json<Value>) {
    let live = actuator_liveness(shared.clone()).await;
    if live.0.is_success() { actuator_readiness(shared).await } else { live }
}

async fn actuator_liveness(shared: State<Arc<Shared>>) -> (StatusCode, Json<Value>) {
    actuator(liveness(shared).await.0, "DOWN")
}

async fn actuator_readiness(shared: State<Arc<Shared>>) -> (StatusCode, Json<Value>) {
    actuator(readiness(shared).await.0, "OUT_OF_SERVICE")
}

fn actuator(status: StatusCode, on_failure: &str) -> (StatusCode, Json<Value>) {
    let name = if status.is_success() { "UP" } else { on_failure };
    (status, Json(json!({ "status": name })))
}
