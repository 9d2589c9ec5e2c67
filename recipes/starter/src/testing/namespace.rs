//! The namespace of one test, in an external or an embedded ensemble.

use std::{env, fmt::Debug, sync::mpsc, time::Duration};

use quorate::{Client, ClientBuilder};
use uuid::Uuid;

use super::{TestError, WAIT_MAX};

/// Long, so that a slow machine does not lose sessions. No test has to wait for it.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// An embedded server, which stops when it is dropped.
type Server = Box<dyn Debug + Send + Sync>;

/// A node with a random name, which is deleted with its descendants on drop.
#[derive(Debug)]
pub(super) struct Namespace {
    pub(super) path: String,
    /// Creates the client of each replica.
    pub(super) builder: ClientBuilder,
    /// The test kit's own session, which outlives those of the replicas.
    pub(super) client: Client,
    /// The same session, outside the namespace.
    root: Client,
    _server: Option<Server>,
}

impl Namespace {
    pub(super) async fn create(endpoints: Option<Vec<String>>) -> Result<Self, TestError> {
        // Parallel tests share the limit of one process.
        #[cfg(unix)]
        if let Err(error) = quorate_common::files::raise_limit() {
            tracing::warn!(%error, "failed to raise the open file limit; raise it with `ulimit -n`");
        }
        let variable = env::var("QUORATE_TEST_ENDPOINT").ok().filter(|value| !value.trim().is_empty());
        let (endpoints, _server) = match endpoints.or(variable.map(|value| vec![value])) {
            Some(endpoints) => (endpoints, None),
            None => start_embedded().await.map(|(endpoints, server)| (endpoints, Some(server)))?,
        };
        let builder = Client::builder(endpoints).session_timeout(SESSION_TIMEOUT);
        let root = builder.clone().connect().await.map_err(|error| TestError::Ensemble(error.into()))?;
        let path = format!("/quorate-test-{}", Uuid::new_v4());
        root.create(&path).await?;
        Ok(Self { builder: builder.namespace(&path), client: root.namespace(&path)?, path, root, _server })
    }

    /// Blocks until `request` has finished. It runs on the client's thread, because a test's runtime shuts down without
    /// running its remaining tasks.
    pub(super) fn clean_up(&self, request: impl Future<Output = quorate::Result<()>> + Send + 'static) {
        // The test may have stopped its ensemble.
        let limit = if self.root.state().is_connected() { WAIT_MAX } else { Duration::ZERO };
        let (sender, receiver) = mpsc::sync_channel(1);
        let task = self.root.spawn_keeper(async move { drop(sender.send(request.await)) });
        match receiver.recv_timeout(limit) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(namespace = self.path, %error, "failed to clean up after a test"),
            Err(_) => tracing::warn!(namespace = self.path, "timed out cleaning up after a test"),
        }
        task.abort();
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let root = self.root.unowned();
        let path = self.path.clone();
        self.clean_up(async move { root.delete(&path).recursive().await });
    }
}

#[cfg(feature = "embedded")]
async fn start_embedded() -> Result<(Vec<String>, Server), TestError> {
    // A session lasts at most 20 ticks.
    let builder = quorate_sidecar::testing::TestEnsemble::builder().members(1).tick(SESSION_TIMEOUT / 20);
    let ensemble = builder.start().await.map_err(|error| TestError::Ensemble(error.into()))?;
    let endpoints = ensemble.endpoints();
    let server: Server = Box::new(ensemble);
    Ok((endpoints, server))
}

#[cfg(not(feature = "embedded"))]
async fn start_embedded() -> Result<(Vec<String>, Server), TestError> {
    Err(TestError::NoEnsemble)
}
