//! The options of a client.

use std::{
    future::IntoFuture,
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::runtime::Handle;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    authorization::Authorization,
    client::Client,
    clock::Clock,
    connection::{
        core::Core,
        janitor,
        link::{self, Credential, LinkOptions},
        outbox::Outbox,
        runtime::ClientRuntime,
        state::StateLog,
        watches::WatchTable,
    },
    endpoints::{Endpoints, IntoSeeds},
    error::{Error, Result},
    holdings::Holdings,
    metrics::{Metrics, Recorder},
    operations::{acl::Acl, create, path::Namespace},
    retry::{RetryBudget, RetryPolicy},
    tls::Tls,
};

/// A service that starts learns within this time that its ensemble is away.
const CONNECT_WITHIN: Duration = Duration::from_secs(15);

/// Sets up a [`Client`]; from [`Client::builder`]. Awaiting it calls [`ClientBuilder::connect`].
#[derive(Debug, Clone)]
#[must_use = "nothing happens before it is connected or built"]
pub struct ClientBuilder {
    seeds: Vec<String>,
    fallback: Vec<String>,
    session_timeout: Duration,
    connect_timeout: Duration,
    request_timeout: Duration,
    close_timeout: Duration,
    namespaces: Vec<String>,
    create_chroot: bool,
    credentials: Vec<Credential>,
    acl: Option<Arc<[Acl]>>,
    retry: Option<RetryPolicy>,
    connect_within: Option<Duration>,
    client_name: Option<String>,
    single_session: bool,
    one_ensemble: bool,
    in_flight_max: u32,
    janitor_slots: usize,
    clock: Clock,
    runtime: Option<Handle>,
    metrics: Metrics,
    tls: Option<Tls>,
    authorization: Option<Authorization>,
}

impl ClientBuilder {
    pub(crate) fn new(seeds: impl IntoSeeds) -> Self {
        Self {
            seeds: seeds.into_seeds(),
            fallback: Vec::new(),
            session_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(3),
            request_timeout: Duration::from_secs(30),
            close_timeout: Duration::from_secs(5),
            namespaces: Vec::new(),
            create_chroot: false,
            credentials: Vec::new(),
            acl: None,
            retry: None,
            connect_within: None,
            client_name: None,
            single_session: false,
            one_ensemble: false,
            in_flight_max: 1024,
            janitor_slots: janitor::SLOTS_MAX,
            clock: Clock::system(),
            runtime: None,
            metrics: Metrics::default(),
            tls: None,
            authorization: None,
        }
    }

    /// Sets the members to use while none of those given to [`Client::builder`] serves, because they are dead, hang, are
    /// not ready or shut down. Default: none.
    ///
    /// From there the client asks the preferred ones about once a second, and goes back when one of them serves. The session
    /// moves with its ephemeral nodes, locks and watches. [`Client::states`] shows the way back as a short suspension with
    /// [`ChangeReason::Returning`](crate::ChangeReason::Returning).
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// use quorate::Client;
    ///
    /// let client = Client::builder("http://127.0.0.1:7101") // the sidecar on this machine
    ///     .fallback("https://q1:7101,https://q2:7101,https://q3:7101")
    ///     .connect()
    ///     .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// Access lists and rules that go by the client's address or certificate must allow it on both ways.
    pub fn fallback(mut self, seeds: impl IntoSeeds) -> Self {
        self.fallback = seeds.into_seeds();
        self
    }

    /// Sets how long the ensemble keeps the session without a sign of life from the client. Default: 10 s. The ensemble
    /// limits it to between 2 and 20 of its ticks.
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = timeout;
        self
    }

    /// Sets how long one attempt to connect to one address may take. Default: 3 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets how long a request may wait for its answer, including the time without a connection. Default: 30 s. A write
    /// never waits longer than its session lives: it then fails with [`Error::SessionLost`](crate::Error::SessionLost).
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets how long a client that was dropped without [`Client::close`] tries to close its session. Default: 5 s.
    /// Dropping the last handle waits for part of this time (see [`Client`]); zero means that it does not wait.
    pub fn close_timeout(mut self, timeout: Duration) -> Self {
        self.close_timeout = timeout;
        self
    }

    /// Prefixes every path with this namespace. Further calls add namespaces below it.
    pub fn namespace(mut self, name: impl Into<String>) -> Self {
        self.namespaces.push(name.into());
        self
    }

    /// Sets whether [`ClientBuilder::connect`] creates the namespace if it does not exist.
    pub fn create_chroot(mut self, create: bool) -> Self {
        self.create_chroot = create;
        self
    }

    /// Adds an identity of this client. For `digest`, the credential is `user:password`. Can be called several times.
    pub fn auth(mut self, scheme: impl Into<String>, credential: impl Into<Vec<u8>>) -> Self {
        self.credentials.push(Credential { scheme: scheme.into(), secret: credential.into() });
        self
    }

    /// Sets the default ACL of nodes that this client creates. Default: everybody may do everything.
    pub fn acl(mut self, acl: impl Into<Vec<Acl>>) -> Self {
        self.acl = Some(acl.into().into());
        self
    }

    /// Sets the delays between attempts to find a member, between attempts of [`Client::retry`], and between those of
    /// protected creates. The last two also give up when the policy says so; the search for a member never does.
    pub fn retry(mut self, policy: RetryPolicy) -> Self {
        self.retry = Some(policy);
        self
    }

    /// Sets how long [`ClientBuilder::connect`] may take in total. Default: [`RetryPolicy::max_elapsed`] if you set a
    /// retry policy, otherwise 15 s. A service that should start without the ensemble uses [`ClientBuilder::build`].
    pub fn connect_within(mut self, within: Duration) -> Self {
        self.connect_within = Some(within);
        self
    }

    /// Sets the name that people see in the list of sessions. Default: the program's name and process id.
    pub fn client_name(mut self, name: impl Into<String>) -> Self {
        self.client_name = Some(name.into());
        self
    }

    /// Sets whether every call fails once the session is lost. Default: no, the client goes on with a new session.
    pub fn single_session(mut self, strict: bool) -> Self {
        self.single_session = strict;
        self
    }

    /// Sets whether the client stops when it meets another ensemble than before: every call then fails with
    /// [`LostReason::OtherEnsemble`](crate::LostReason::OtherEnsemble). Default: no. The client goes on there with a
    /// new session, as a service should whose ensemble was set up again, and reports the same reason in
    /// [`Client::states`].
    pub fn one_ensemble(mut self, strict: bool) -> Self {
        self.one_ensemble = strict;
        self
    }

    /// Sets how many requests may be in flight. Further requests wait for their turn, in the order in which they were
    /// first polled. A request counts as one more for every 16 KiB of data. Default: 1024.
    pub fn in_flight_max(mut self, requests: u32) -> Self {
        self.in_flight_max = requests;
        self
    }

    /// Sets the size of the janitor's queue, which limits how many guards can be alive. Each contender that waits for a
    /// lock needs a slot as well. Default: 65,536.
    pub fn janitor_slots(mut self, slots: usize) -> Self {
        self.janitor_slots = slots;
        self
    }

    /// Sets the clock that leases are measured with; for tests.
    pub fn clock(mut self, clock: Clock) -> Self {
        self.clock = clock;
        self
    }

    /// Sets the runtime that keeps the session alive. By default, all clients of a process share threads of this crate
    /// for this.
    ///
    /// The runtime must run until [`Client::close`] has returned. While other work blocks it, no heartbeats are sent,
    /// and the session may be lost. If the runtime ends, the client is closed, and its session ends with its timeout.
    pub fn runtime(mut self, runtime: Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }

    /// Sets who is told what the client and the recipes measure; see [`metrics`](crate::metrics). Default: nobody.
    pub fn recorder(mut self, recorder: impl Recorder) -> Self {
        self.metrics = Metrics::new(recorder);
        self
    }

    /// Sets the certificates for endpoints that begin with `https://`. Default: what the environment says; see [`Tls`].
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Shows this token to members: one of the ensemble (`quorate access token`), or a signed one (JWT) of a service that they
    /// trust. It is only sent by TLS or to this machine. Default: what `QUORATE_TOKEN_FILE` or `QUORATE_TOKEN` says.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.authorization = Some(Authorization::Token(token.into().into()));
        self
    }

    /// The same with the token in a file, which is read for each connection. So it can be replaced without a restart.
    pub fn token_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.authorization = Some(Authorization::TokenFile(Arc::new(file.into())));
        self
    }

    /// Starts the client without waiting for a member. Can be called outside a runtime.
    pub fn build(self) -> Result<Client> {
        let config = |message: &str| Error::Config { message: message.into() };
        let endpoints = Endpoints::parse(&self.seeds)?.with_fallback(&self.fallback)?;
        if self.session_timeout < Duration::from_millis(10) || self.session_timeout.as_millis() > u32::MAX.into() {
            return Err(config("the session timeout must lie between 10 ms and 49 days"));
        }
        if self.in_flight_max == 0 || self.janitor_slots == 0 {
            return Err(config("at least one request in flight and one janitor slot are needed"));
        }
        let tls = self.tls.unwrap_or_else(Tls::from_env);
        let connector = endpoints.connector(&tls)?;
        let authorization = self.authorization.unwrap_or_else(Authorization::from_env);
        let runtime = ClientRuntime::new(self.runtime)?;
        let mut ns = Namespace::default();
        for name in &self.namespaces {
            ns = ns.below(name)?;
        }
        let outbox = Arc::new(Outbox::new(self.in_flight_max, self.clock.clone()));
        let core = Arc::new(Core {
            clock: self.clock,
            holdings: Holdings::new(self.metrics.clone()),
            metrics: self.metrics,
            endpoints,
            watches: Arc::new(WatchTable::new(outbox.clone())),
            outbox,
            states: StateLog::new(),
            session: Default::default(),
            retry: self.retry.unwrap_or_default(),
            budget: runtime.inside(RetryBudget::default),
            request_timeout: self.request_timeout,
            trouble: Default::default(),
            tls,
            authorization: authorization.clone(),
            shutdown: CancellationToken::new(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            own_tasks: TaskTracker::new(),
            runtime,
        });
        let options = LinkOptions {
            session_timeout: self.session_timeout,
            connect_timeout: self.connect_timeout,
            credentials: self.credentials,
            client_name: self.client_name.unwrap_or_else(default_name),
            single_session: self.single_session,
            one_ensemble: self.one_ensemble,
            tls: connector,
            authorization,
        };
        link::start(&core, options);
        let janitor = janitor::start(&core, self.janitor_slots);
        Ok(Client::new(core, janitor, ns, self.acl, self.close_timeout))
    }

    fn patience(&self) -> Duration {
        let by_policy = self.retry.as_ref().map(|policy| policy.max_elapsed().unwrap_or(Duration::MAX));
        self.connect_within.or(by_policy).unwrap_or(CONNECT_WITHIN)
    }

    /// Starts the client and waits until a member serves it, at most for [`ClientBuilder::connect_within`]. The error
    /// is that of the last attempt.
    ///
    /// # Cancel safety
    /// Dropping the future closes what was opened.
    pub async fn connect(self) -> Result<Client> {
        let (create_chroot, within) = (self.create_chroot, self.patience());
        let begun = Instant::now();
        let client = self.build()?;
        client.ready(within).await?;
        if create_chroot {
            let created = create::create_chroot(&client);
            let created = client.core.runtime.timeout(within.saturating_sub(begun.elapsed()), created).await;
            created.map_err(|_| Error::Timeout { op: "create_chroot", after: within, ambiguous: true })??;
        }
        Ok(client)
    }
}

impl IntoFuture for ClientBuilder {
    type Output = Result<Client>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Client>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.connect())
    }
}

fn default_name() -> String {
    let program = std::env::args().next().unwrap_or_default();
    let program = program.rsplit(['/', '\\']).next().unwrap_or_default();
    format!("{program}[{}]", std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connecting_takes_as_long_as_was_said_or_as_the_retry_policy_has_it() {
        let builder = || Client::builder("http://127.0.0.1:1");
        let minute = Duration::from_secs(60);

        assert_eq!(builder().patience(), CONNECT_WITHIN);
        assert_eq!(builder().retry(RetryPolicy::default()).patience(), minute);
        assert_eq!(builder().retry(RetryPolicy::forever()).patience(), Duration::MAX);
        assert_eq!(builder().connect_within(minute).patience(), minute);
        assert_eq!(builder().connect_within(minute).retry(RetryPolicy::forever()).patience(), minute);
    }

    #[tokio::test]
    async fn connecting_to_nobody_ends_in_its_time() {
        let builder = Client::builder("http://127.0.0.1:1").create_chroot(true).namespace("app");

        let refused = builder.connect_within(Duration::from_millis(200)).connect().await;

        assert!(matches!(refused, Err(Error::Unreachable { .. } | Error::Timeout { .. })), "{refused:?}");
    }
}
