//! Configures and starts a service for a test.

use std::{io, path::PathBuf, pin::pin, sync::Arc, time::Duration};

use axum::Router;
use quorate::IntoSeeds;
use tokio::sync::oneshot;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{Namespace, Started, TestError, TestService, WAIT_MAX, join, stub::Stub};
use crate::{Boot, Error, Result, Service, Starter, starter::TestSetup};

/// Configures a [`TestService`]. Created by [`TestService::builder`] or [`TestService::replica`].
#[derive(Clone, Debug, Default)]
#[must_use = "call `start` to start the service"]
pub struct TestServiceBuilder {
    file: Option<PathBuf>,
    overrides: Vec<(String, String)>,
    endpoints: Option<Vec<String>>,
    ready_within: Option<Duration>,
    new_stubs: Vec<(String, Router)>,
    /// Dropped before the namespace, so that they do not register again while it is being deleted.
    running_stubs: Vec<Arc<Stub>>,
    namespace: Option<Arc<Namespace>>,
}

impl TestServiceBuilder {
    /// Reads this file instead of application.yml. Cargo runs tests in the directory of their package.
    pub fn file(mut self, path: impl Into<PathBuf>) -> Self {
        self.file = Some(path.into());
        self
    }

    /// Overrides a setting of the files. [`TestService::set`] can change it later.
    pub fn set(mut self, key: impl Into<String>, value: impl ToString) -> Self {
        let key = key.into();
        self.overrides.retain(|(other, _)| *other != key);
        self.overrides.push((key, value.to_string()));
        self
    }

    /// Serves `router` on a free port, and registers it as an instance of `service`. It also receives the calls for any
    /// leader or partition of that service. For a gRPC service, pass `tonic::service::Routes::new(server).into_axum_router()`.
    ///
    /// ```
    /// # use quorate_starter::{axum::{Router, routing::get}, testing::TestService};
    /// let builder = TestService::builder().stub("stock", Router::new().route("/items/{id}", get("7")));
    /// ```
    pub fn stub(mut self, service: impl Into<String>, router: Router) -> Self {
        self.new_stubs.push((service.into(), router));
        self
    }

    /// Uses this ensemble, for example one in which the test injects faults. A replica always uses the ensemble of the
    /// first service.
    pub fn endpoint(mut self, endpoints: impl IntoSeeds) -> Self {
        self.endpoints = Some(endpoints.into_seeds());
        self
    }

    /// Sets how long the service may take to become ready. Default: 30 s.
    pub fn ready_within(mut self, limit: Duration) -> Self {
        self.ready_within = Some(limit);
        self
    }

    /// Starts the service on the current runtime, and waits until it is ready. It also waits until the tasks of its leaders
    /// and partitions have started, except for those that another replica competes for.
    ///
    /// # Errors
    /// Returns [`TestError::Service`] if the settings are invalid or the wiring fails. After the
    /// [limit](Self::ready_within), returns [`TestError::NotReady`], or [`TestError::Timeout`] if the wiring has not
    /// returned. Also fails if no ensemble is available.
    ///
    /// # Cancel safety
    /// Dropping the future drops the service.
    pub async fn start<S, W, E>(
        mut self,
        wiring: impl FnOnce(Boot) -> W + Send + 'static,
    ) -> Result<TestService, TestError>
    where
        S: Clone + Send + Sync + 'static,
        W: Future<Output = Result<Service<S>, E>> + Send + 'static,
        E: Into<Error> + Send + 'static,
    {
        crate::calls::tls::install_provider();
        let namespace = self.prepare_namespace().await?;
        let http = crate::calls::tls::http_builder().no_proxy().build().map_err(io::Error::other)?;
        let stop = CancellationToken::new();
        let (started, receiver) = oneshot::channel();
        let overrides = self.overrides.clone();
        let setup = TestSetup {
            client: namespace.builder.clone(),
            overrides,
            stop: stop.clone(),
            on_start: Box::new(|server, app, management| drop(started.send(Started::new(server, app, management)))),
        };
        let starter = self.file.clone().map_or_else(Starter::new, |file| Starter::new().file(file));
        let mut task = AbortOnDropHandle::new(tokio::spawn(starter.for_test(setup).run(wiring)));

        let after = self.ready_within.unwrap_or(WAIT_MAX);
        let mut deadline = pin!(namespace.client.sleep(after));
        let started = tokio::select! {
            biased;
            Ok(started) = receiver => started,
            result = join(&mut task) => return Err(early_exit(result)),
            () = &mut deadline => return Err(TestError::Timeout { what: "the wiring to return", after }),
        };
        let health = started.app.health();
        let mut service = TestService { started, task, stop, http, template: self, namespace };
        tokio::select! {
            biased;
            result = join(&mut service.task) => return Err(early_exit(result)),
            () = health.ready() => {}
            () = &mut deadline => health.check().map_err(|source| TestError::NotReady { after, source })?,
        }
        // A test may expect that a role is unavailable, for example without a permission.
        if service.namespace.client.within(after, service.uncontested_roles()).await.is_none() {
            tracing::warn!(?after, "timed out waiting for the leader and partition tasks of a test's service");
        }
        Ok(service)
    }

    /// Returns the namespace, with all stubs registered in it.
    async fn prepare_namespace(&mut self) -> Result<Arc<Namespace>, TestError> {
        let namespace = match self.namespace.take() {
            Some(namespace) => namespace,
            None => Arc::new(Namespace::create(self.endpoints.take()).await?),
        };
        self.namespace = Some(namespace.clone());
        for (service, router) in std::mem::take(&mut self.new_stubs) {
            self.running_stubs.push(Arc::new(Stub::start(&namespace.client, service, router).await?));
        }
        Ok(namespace)
    }
}

fn early_exit(result: Result<(), TestError>) -> TestError {
    result.err().unwrap_or_else(|| TestError::Service("it shut down before it was ready".into()))
}
