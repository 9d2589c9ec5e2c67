//! The client: a handle that is cheap to clone.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_proto::v1::{self, request::Op};
use tokio_util::sync::CancellationToken;

use crate::{
    admin::Admin,
    builder::ClientBuilder,
    connection::{
        closing::{self, Drained, Owner},
        core::Core,
        janitor::Janitor,
        session::SessionView,
        state::{SessionState, StateStream},
        transport::Failure,
    },
    endpoints::IntoSeeds,
    environment,
    error::{Error, Result},
    holdings::{Declared, Holding},
    metrics::Metrics,
    operations::{
        acl::Acl,
        call::Call,
        create::Create,
        delete::Delete,
        nodes::{Children, Exists, Get, GetAcl, Set, SetAcl, finish_done},
        path::Namespace,
        txn::Txn,
        watch::WatchBuilder,
    },
    retry::{RetryPolicy, Verdict, retry_on},
};

/// Members whose certificates do not fit are not waited for any longer.
const TLS_PATIENCE: Duration = Duration::from_secs(5);

/// A client of an ensemble, with one session.
///
/// Clones share the session. Threads of this crate keep it alive, so it survives long computations of the application
/// and the end of the runtime in which the client was created. [`ClientBuilder::runtime`] changes this.
///
/// **Closing.** [`Client::close`] releases what the client holds and closes the session. Dropping the last clone, guard
/// or registration does the same, and waits for it: usually a few milliseconds, at most 200 ms while no member serves
/// the client, and otherwise at most two seconds. In async code the drop blocks its thread for at most 200 ms, and the
/// end of the runtime waits for the rest. So a program may simply end. A client that is never dropped is not closed,
/// such as one in a `static` or one alive at [`std::process::exit`]. Its session ends with its timeout.
///
/// **Order.** Requests of one task reach the tree in the order in which they are first polled. While the session lives,
/// each write is applied once, however many connections are lost. If a connection is lost before a read is answered,
/// the read is sent again, and may show writes that were sent right after it. A write that was begun before the session
/// was lost is not repeated in the next session: it fails with [`Error::SessionLost`].
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) core: Arc<Core>,
    pub(crate) ns: Namespace,
    pub(crate) acl: Option<Arc<[Acl]>>,
    janitor: Janitor,
    /// Not in the hands of the client's own tasks.
    _owner: Option<Arc<Owner>>,
}

impl Client {
    /// Sets up a client. `seeds` are the addresses of one or more members, such as `http://host:port`, in a
    /// comma-separated string or in a collection. You need not list all members, but the client uses only those listed.
    pub fn builder(seeds: impl IntoSeeds) -> ClientBuilder {
        ClientBuilder::new(seeds)
    }

    /// Sets up a client from environment variables, so that one program runs unchanged on a laptop and in a container.
    ///
    /// | Variable | Says | Default |
    /// |---|---|---|
    /// | `QUORATE_ENDPOINT` | the members, as for [`Client::builder`] | `http://127.0.0.1:7101`, the member on this machine |
    /// | `QUORATE_FALLBACK` | [`ClientBuilder::fallback`] | none |
    /// | `QUORATE_NAMESPACE` | [`ClientBuilder::namespace`] | none |
    /// | `QUORATE_CLIENT_NAME` | [`ClientBuilder::client_name`] | the program's name and process id |
    /// | `QUORATE_AUTH` | `USER:PASSWORD`, for [`ClientBuilder::auth`] with `digest` | no identity |
    ///
    /// An empty variable counts as not set.
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// use quorate::Client;
    ///
    /// let client = Client::from_env().await?; // waits for a member
    /// let client = Client::from_env().build()?; // does not wait
    /// # Ok(()) }
    /// ```
    pub fn from_env() -> ClientBuilder {
        environment::builder()
    }

    pub(crate) fn new(
        core: Arc<Core>,
        janitor: Janitor,
        ns: Namespace,
        acl: Option<Arc<[Acl]>>,
        close_timeout: Duration,
    ) -> Self {
        let owner = Owner { core: core.clone(), janitor: janitor.clone(), close_timeout };
        let janitor = janitor.in_namespace(ns.clone());
        Self { core, ns, acl, janitor, _owner: Some(Arc::new(owner)) }
    }

    /// The same client, with `name` added to its namespace: every path is below it.
    pub fn namespace(&self, name: &str) -> Result<Self> {
        let ns = self.ns.below(name)?;
        Ok(Self { janitor: self.janitor.in_namespace(ns.clone()), ns, ..self.clone() })
    }

    pub(crate) fn without_namespace(&self) -> Self {
        let ns = Namespace::default();
        Self { janitor: self.janitor.in_namespace(ns.clone()), ns, ..self.clone() }
    }

    /// The current session, or the last one if the next is not open yet. `None` before the first.
    pub fn session(&self) -> Option<SessionView> {
        self.core.session()
    }

    /// The current state of the client, as far as the client has noticed. Never waits.
    ///
    /// If you hold something, use [`SessionView::is_live`]: it is right even in the moment after the machine was
    /// asleep.
    pub fn state(&self) -> SessionState {
        self.core.states.state()
    }

    /// The epoch of the latest change of state; 0 before the first.
    pub fn epoch(&self) -> u64 {
        self.core.states.epoch()
    }

    /// Reports every change of state from now on, without gaps.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// use futures_util::StreamExt;
    /// use quorate::{ChangeReason, SessionState};
    ///
    /// let mut states = client.states();
    /// client.close(std::time::Duration::from_secs(5)).await?;
    /// let change = states.next().await.expect("the end is a change too");
    /// assert_eq!((change.to, change.reason), (SessionState::Closed, ChangeReason::Closed));
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn states(&self) -> StateStream {
        self.core.states.subscribe()
    }

    /// Waits until a member serves the session.
    ///
    /// # Cancel safety
    /// Nothing is lost when the future is dropped.
    pub async fn ready(&self, within: Duration) -> Result<()> {
        let ready = async |within| {
            let mut latest = self.core.states.latest();
            let ready = latest.wait_for(|(_, state)| state.is_connected() || self.core.outbox.shut().is_some());
            self.core.runtime.timeout(within, ready).await.map(drop)
        };
        let mut waited = ready(within.min(TLS_PATIENCE)).await;
        // Certificates do not change by themselves.
        let is_hopeless = matches!(&*self.core.trouble.read(), Some(Failure::Tls(_) | Failure::NotPermitted(_)));
        if waited.is_err() && within > TLS_PATIENCE && !is_hopeless {
            waited = ready(within - TLS_PATIENCE).await;
        }
        if let Some(shut) = self.core.outbox.shut() {
            return Err(shut.error(false));
        }
        match waited {
            Ok(_) => Ok(()),
            Err(_) => Err(match &*self.core.trouble.read() {
                Some(failure) => failure.clone().into(),
                None => Error::Timeout { op: "ready", after: within, ambiguous: false },
            }),
        }
    }

    /// Creates a node.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// use quorate::CreateMode;
    ///
    /// client.create("/plain").data("x").await?;
    /// client.create("/deep/down").parents().await?;
    /// let first = client.create("/deep/item-").mode(CreateMode::EphemeralSequential).protected().await?;
    /// assert_eq!(first.stat.ephemeral_owner, client.session().map(|session| session.id()));
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn create<'a>(&'a self, path: &'a str) -> Create<'a> {
        Create::new(self, path)
    }

    /// Reads the data of a node.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// assert_eq!(client.get("/missing").opt().await?, None);
    /// client.create("/a").data("x").await?;
    /// assert_eq!(client.get("/a").linearizable().await?.data, "x");
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn get<'a>(&'a self, path: &'a str) -> Get<'a> {
        Get::new(self, path)
    }

    /// Sets the data of a node.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// let stat = client.set("/settings/color", "red").or_create().await?;
    /// client.set("/settings/color", "blue").version(stat.version).await?;
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn set<'a>(&'a self, path: &'a str, data: impl Into<Bytes>) -> Set<'a> {
        Set::new(self, path, data.into())
    }

    /// Deletes a node.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// client.create("/a/b/c").parents().await?;
    /// client.delete("/a").recursive().await?;
    /// assert_eq!(client.exists("/a").await?, None);
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn delete<'a>(&'a self, path: &'a str) -> Delete<'a> {
        Delete::new(self, path)
    }

    /// Returns the stat of a node, or `None` if the node does not exist.
    pub fn exists<'a>(&'a self, path: &'a str) -> Exists<'a> {
        Exists::new(self, path)
    }

    /// Lists the children of a node.
    pub fn children<'a>(&'a self, path: &'a str) -> Children<'a> {
        Children::new(self, path)
    }

    /// Reads the access control list of a node.
    pub fn get_acl<'a>(&'a self, path: &'a str) -> GetAcl<'a> {
        GetAcl::new(self, path)
    }

    /// Sets the access control list of a node.
    pub fn set_acl<'a>(&'a self, path: &'a str, acl: impl Into<Vec<Acl>>) -> SetAcl<'a> {
        SetAcl::new(self, path, acl.into())
    }

    /// Waits until the member that serves this client has applied everything that was committed before the call. A
    /// plain read after it sees every write that was acknowledged before. `path` can be any valid path.
    ///
    /// # Cancel safety
    /// This only reads, so the future may be dropped at any time.
    pub async fn sync(&self, path: &str) -> Result<()> {
        let op = self.ns.full(path).map(|_| Op::Sync(v1::SyncRequest {}));
        Call::single(&self.core, &self.ns, op, finish_done).await
    }

    /// Watches a node or everything below it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// use futures_util::StreamExt;
    /// use quorate::DataEvent;
    ///
    /// let mut color = client.watch("/color").data();
    /// assert_eq!(color.next().await.expect("it goes on")?, DataEvent::Absent);
    /// client.create("/color").data("red").await?;
    /// let Some(Ok(DataEvent::Value(node))) = color.next().await else { panic!("it exists now") };
    /// assert_eq!(node.data, "red");
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn watch<'a>(&'a self, path: &'a str) -> WatchBuilder<'a> {
        WatchBuilder::new(self, path)
    }

    /// Starts a transaction.
    pub fn txn(&self) -> Txn {
        Txn::new(self.clone())
    }

    /// Repeats `op` within the client's retry policy and budget, as long as its error is retryable
    /// ([`Error::is_retryable`]) and the client can go on. A client that was closed, or that has lost its only session,
    /// cannot.
    ///
    /// The retries continue in the next session. So do not use this for writes that need a lock: they might be made
    /// after the lock was lost.
    ///
    /// # Cancel safety
    /// As for `op`.
    pub async fn retry<T, Fut>(&self, op: impl FnMut() -> Fut) -> Result<T>
    where
        Fut: Future<Output = Result<T>>,
    {
        let classify = |error: &Error| if self.core.is_shut() { Verdict::Permanent } else { Verdict::from(error) };
        retry_on(Some(&self.core.runtime), &self.core.retry, Some(&self.core.budget), classify, op).await
    }

    /// The retry policy of this client.
    pub fn retry_policy(&self) -> &RetryPolicy {
        &self.core.retry
    }

    /// Deletes nodes even if their owner cannot wait for it, for instance in `Drop`.
    pub fn janitor(&self) -> &Janitor {
        &self.janitor
    }

    /// Requests for operators, sent to the same addresses.
    pub fn admin(&self) -> Admin {
        Admin::over(self.core.endpoints.clone(), self.core.tls.clone(), self.core.authorization.clone())
    }

    /// What the application holds through this client now: locks, leaderships, registrations, settings. For a debug route:
    /// each prints itself as a line.
    pub fn holdings(&self) -> Vec<Holding> {
        self.core.holdings.list()
    }

    /// Puts something into the list of [`Client::holdings`] until the result is dropped. For code that builds on the client,
    /// as the recipes do.
    pub fn declare(&self, kind: &'static str, path: &str, detail: impl Into<String>) -> Declared {
        self.core.holdings.add(kind, path, detail.into())
    }

    /// Takes measurements, if the client was given a [recorder](ClientBuilder::recorder). For code that builds on the client,
    /// as the recipes do.
    pub fn metrics(&self) -> &Metrics {
        &self.core.metrics
    }

    /// The clock that this client measures its lease with.
    pub fn clock(&self) -> &crate::clock::Clock {
        &self.core.clock
    }

    /// A token that is cancelled when this client is about to be closed, while it still works. Holders of locks and the
    /// like release them then, in a task of [`Client::spawn`] or [`Client::spawn_keeper`], which [`Client::close`]
    /// waits for.
    pub fn shutdown_token(&self) -> CancellationToken {
        self.core.shutdown.child_token()
    }

    /// Runs a task of the application that [`Client::close`] waits for. The task should end when
    /// [`Client::shutdown_token`] is cancelled.
    ///
    /// The task runs on the runtime given to [`ClientBuilder::runtime`], if any, otherwise on the current runtime, as
    /// with `tokio::spawn`. In blocking code it runs on threads of this crate. In any case the session stays alive,
    /// however long the task computes.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.core.runtime.spawn_foreign(&self.core.tasks, task)
    }

    /// Runs a task that maintains something for its holder, such as a lock or a registration, on the runtime that keeps
    /// the session alive. The task continues while the application computes, and after the caller's runtime has ended.
    /// It must not block. [`Client::close`] waits for it, as with [`Client::spawn`].
    ///
    /// Give the task a client from [`Client::unowned`]; otherwise the client stays open until the task has ended.
    pub fn spawn_keeper<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.core.tasks.spawn_on(task, self.core.runtime.own())
    }

    /// The same client for a background task: it does not keep the client open. When the last other clone is dropped,
    /// the client is closed as by [`Client::close`].
    pub fn unowned(&self) -> Self {
        Self { _owner: None, ..self.clone() }
    }

    /// Sleeps, using the timers that keep the session alive. Works in a runtime without timers, and in one whose time
    /// is paused.
    pub fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send + use<> {
        self.core.runtime.sleep(time)
    }

    /// Waits for `future` for at most `time`, using the timers of [`Client::sleep`]. `None` if the time is over.
    ///
    /// # Cancel safety
    /// As for `future`, which is dropped when the time is over.
    pub async fn within<T>(&self, time: Duration, future: impl Future<Output = T>) -> Option<T> {
        self.core.runtime.timeout(time, future).await.ok()
    }

    /// Closes the client in order: cancels [`Client::shutdown_token`], waits for the tasks of [`Client::spawn`], lets
    /// the janitor finish, then closes the session. One second of the time, or a quarter of it if that is less, is
    /// reserved for the session. The result says what could not be finished in time. Closes all clones: later calls
    /// fail with [`Error::Closed`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the client stays open, although its shutdown token is cancelled. Call it again.
    pub async fn close(self, within: Duration) -> Result<Drained> {
        Ok(closing::close(&self.core, &self.janitor, within).await)
    }
}
