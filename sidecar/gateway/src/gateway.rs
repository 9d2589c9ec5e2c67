//! The state that all features of the gateway share, and its shutdown sequence.

use std::{convert::Infallible, fmt, hash::Hash, path::PathBuf, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{HeaderValue, header},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, join_all},
    stream,
};
use parking_lot::Mutex;
use quorate_sidecar::internal::gateway::{Host, Principal, StartError};
use serde::Serialize;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    buffers::{Buffers, Charged},
    error::ApiError,
    limits::Limits,
    local_token::LocalToken,
    pool::Pool,
    views::{Snapshot, Views},
    waiters::Waiters,
};

const SWEEP_PERIOD: Duration = Duration::from_secs(5);
/// How a cached response begins.
const FRESH_PREFIX: &str = r#"{"stale_ms":0"#;

/// A handle to the gateway's clients, views and tasks.
#[derive(Clone)]
pub struct Gateway(Arc<Inner>);

struct Inner {
    host: Host,
    pool: Pool,
    views: Views,
    waiters: Waiters,
    buffers: Buffers,
    local_token: LocalToken,
    tasks: TaskTracker,
    leave_hooks: Mutex<Vec<BoxFuture<'static, ()>>>,
    leaving: CancellationToken,
    stopped: CancellationToken,
}

impl Gateway {
    pub(crate) async fn start(
        host: Host,
        token_file: Option<PathBuf>,
        session_timeout: Option<Duration>,
    ) -> Result<Self, StartError> {
        let local_token = LocalToken::load(host.clone(), token_file).await?;
        let tasks = TaskTracker::new();
        let pool = Pool::new(host.clone(), tasks.clone(), session_timeout);
        let waiters = Waiters::new(host.clone());
        let buffers = Buffers::new(Limits::of(&host));
        let gateway = Self(Arc::new(Inner {
            views: Views::new(host.clone(), pool.clone(), waiters.clone()),
            waiters,
            buffers,
            host,
            pool,
            local_token,
            tasks,
            leave_hooks: Mutex::default(),
            leaving: CancellationToken::new(),
            stopped: CancellationToken::new(),
        }));
        gateway.observe(
            "quorate_gateway_clients",
            "Sessions that the gateway keeps for its callers.",
            &gateway.0,
            |inner| inner.pool.len(),
        );
        gateway.observe(
            "quorate_gateway_view_bytes",
            "Estimated memory of the gateway's cached views.",
            &gateway.0,
            |inner| inner.views.bytes(),
        );
        gateway.spawn_in_background(gateway.clone().sweep());
        Ok(gateway)
    }

    /// Registers a gauge that reads `state` for as long as that exists.
    pub(crate) fn observe<T: Send + Sync + 'static>(
        &self,
        name: &'static str,
        description: &'static str,
        state: &Arc<T>,
        read: fn(&T) -> usize,
    ) {
        let state = Arc::downgrade(state);
        let gauge = self.host().meter().u64_observable_gauge(name).with_description(description);
        let gauge = gauge.with_callback(move |gauge| {
            if let Some(state) = state.upgrade() {
                gauge.observe(read(&state) as u64, &[]);
            }
        });
        gauge.build();
    }

    async fn sweep(self) {
        loop {
            tokio::time::sleep(SWEEP_PERIOD).await;
            self.views().sweep();
            self.pool().sweep();
        }
    }

    /// Returns the sidecar in which the gateway runs.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.0.host
    }

    /// Returns the clients.
    #[must_use]
    pub fn pool(&self) -> &Pool {
        &self.0.pool
    }

    /// Returns the cached views.
    #[must_use]
    pub fn views(&self) -> &Views {
        &self.0.views
    }

    pub(crate) fn waiters(&self) -> &Waiters {
        &self.0.waiters
    }

    pub(crate) fn buffers(&self) -> &Buffers {
        &self.0.buffers
    }

    /// Returns the identity of a program on this machine, with the token in `--gateway-token-file` if that is set.
    ///
    /// # Errors
    /// Fails if the token is invalid or cannot be verified yet.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn local_principal(&self) -> Result<Principal, ApiError> {
        self.0.local_token.principal().await
    }

    /// Fails instead of reporting that there are no instances while they may still have to register with a restored or
    /// recovered ensemble. Proxies keep their servers after an error, but not after an empty list.
    pub(crate) fn check_instances(&self, has_instances: bool) -> Result<(), ApiError> {
        if has_instances || !self.host().is_in_lease_wait() {
            return Ok(());
        }
        Err(ApiError::unavailable(
            "cannot list instances: the ensemble was just restored or recovered, and none has registered again yet; \
             keep the last known instances and retry",
        ))
    }

    /// Responds to a blocking read with the JSON object that `body` returns, and with `index` and `stale_ms`. The
    /// response is serialized once per snapshot and `variant`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn respond<T, B: Serialize>(
        &self,
        snapshot: &Snapshot<T>,
        variant: impl Hash,
        body: impl FnOnce() -> B,
    ) -> Response {
        #[derive(Serialize)]
        struct Indexed<B> {
            stale_ms: u64,
            index: u64,
            #[serde(flatten)]
            body: B,
        }
        let indexed = || Indexed { stale_ms: 0, index: snapshot.index, body: body() };
        let json = match snapshot.render(self.buffers(), variant, indexed).await {
            Ok(json) => json,
            Err(error) => return error.into_response(),
        };
        let freshness = (snapshot.freshness)(&snapshot.value);
        let view_stale_ms = freshness.age().as_millis().max((!freshness.is_fresh()).into());
        let mut response = match self.host().stale_for().as_millis().max(view_stale_ms) {
            0 => Response::new(Body::from(json)),
            stale_ms => {
                // Two chunks, so that all readers still share the second.
                let chunks = [Bytes::from(format!(r#"{{"stale_ms":{stale_ms}"#)), json.slice(FRESH_PREFIX.len()..)];
                let length = HeaderValue::from(chunks[0].len() + chunks[1].len());
                let body = Body::from_stream(stream::iter(chunks.map(Ok::<_, Infallible>)));
                ([(header::CONTENT_LENGTH, length)], body).into_response()
            }
        };
        response.extensions_mut().insert(Charged);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }

    /// Runs a task on the current runtime until the gateway has [stopped](Gateway::stopped).
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed, so that Tokio's task code is compiled once.
        self.0.tasks.spawn(self.0.stopped.child_token().run_until_cancelled_owned(task.boxed()));
    }

    /// Like [`Gateway::spawn`], for a task whose cost grows with the data.
    pub(crate) fn spawn_in_background(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.host().background().enter();
        self.spawn(task);
    }

    /// Adds work to a graceful shutdown. The sidecar keeps serving until all such work has finished or
    /// `--leave-within-ms` has passed.
    pub fn on_leave(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.0.leave_hooks.lock().push(Box::pin(work));
    }

    /// Returns the token that is cancelled when a shutdown begins.
    #[must_use]
    pub fn leaving(&self) -> &CancellationToken {
        &self.0.leaving
    }

    /// Returns the token that is cancelled when the clients have stopped. From then on, dropping a lock or a registration
    /// deletes nothing.
    #[must_use]
    pub fn stopped(&self) -> &CancellationToken {
        &self.0.stopped
    }

    pub(crate) async fn leave(self) {
        self.0.leaving.cancel();
        let hooks = std::mem::take(&mut *self.0.leave_hooks.lock());
        join_all(hooks).await;
    }

    pub(crate) async fn stop(self) {
        self.0.leaving.cancel();
        self.0.pool.stop();
        self.0.stopped.cancel();
        self.0.views.clear();
        // Hooks that never ran hold handles to the gateway.
        drop(std::mem::take(&mut *self.0.leave_hooks.lock()));
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").finish_non_exhaustive()
    }
}
