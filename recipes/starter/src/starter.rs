//! The startup sequence: signals, local settings, telemetry, an embedded member, the management port, the ensemble, the wiring, the server.
//!
//! The management port opens before the client connects, so that the liveness probe responds during the remaining
//! steps. The service's port opens only after the wiring function has returned, and `server` then passes the
//! declared checks and tasks to an `App`. `TestService` runs the same sequence with its own client and ports.

use std::{
    any::Any,
    fmt::{self, Display},
    net::SocketAddr,
    panic::{AssertUnwindSafe, resume_unwind},
    path::PathBuf,
    process::ExitCode,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::FutureExt;
use quorate::{
    Client, ClientBuilder,
    internal::{locked_work, shared_state},
};
use quorate_common::error_chain;
use quorate_recipes::{CancellationToken, app::Running, task::describe};
use tokio::{
    runtime::{Handle, Runtime},
    task::block_in_place,
};

use crate::{
    Boot, Error, Result, Service, calls, development,
    error::context,
    management::Management,
    member::{Member, initialize_if_requested, restart_process},
    middleware,
    server::{Limits, ListenAddress, Server, ServerTls},
    service::MigrationOutcome,
    settings::{self, LocalSettings, Settings, Sources},
    signals::{STARTUP_LIMIT, Signals},
    telemetry::{Metrics, Telemetry, report_failure},
};

/// How long an abandoned start waits for its client, and `main` for the threads of its runtime.
const CLEANUP_WITHIN: Duration = Duration::from_secs(1);
/// More than `App` needs to deregister and to close the client.
const SHUTDOWN_MARGIN: Duration = Duration::from_secs(15);
/// More than a member needs to move its clients and to shut down.
const MEMBER_STOP_WITHIN: Duration = Duration::from_secs(25);

/// Loads the settings, calls the wiring function, and runs the [`Service`] that it returns.
///
/// ```no_run
/// use quorate_starter::{Boot, Result, Service, Starter};
///
/// async fn orders(boot: Boot) -> Result<Service> {
///     Ok(boot.service(()))
/// }
///
/// fn main() -> std::process::ExitCode {
///     Starter::new().file("config/orders.yml").set("server.port", 9000).telemetry().main(orders)
/// }
/// ```
///
/// Run it with [`Starter::main`], or with [`Starter::run`] in an existing async `main`. The
/// [settings reference](crate::settings_reference) lists the sources of settings and every key. An error can quote the
/// invalid value of one of these keys, such as `QUORATE_SESSION_TIMEOUT`, but never a local value of your own settings.
///
/// # Startup
///
/// 1. The starter reads the files and the environment, and installs [telemetry](Starter::telemetry) if you asked for it.
/// 2. It starts an embedded member, if one is configured, and opens the management port.
/// 3. It waits for that member, connects to the ensemble, and reads the settings that are stored there.
/// 4. It calls the wiring function, and runs the [migrations](Service::migration).
/// 5. It opens the service's port, registers the instance, and starts the checks and tasks.
///
/// The liveness probe therefore responds during a slow start, while callers of the service are refused and fail over.
///
/// SIGTERM or Ctrl-C shuts the service down [gracefully](quorate_recipes::app#shutdown), and a second signal exits
/// immediately. On Windows, Ctrl-Break has the same effect as Ctrl-C.
///
/// The manual covers operating a service, starting from `docs/guides/starter.md`.
///
/// # The registered address
///
/// The first of these that exists is used until the service stops:
///
/// 1. `QUORATE_ADVERTISE`: `host`, `host:port` or `[ipv6]:port`.
/// 2. `spring.cloud.zookeeper.discovery.instance-host`.
/// 3. `POD_IP`. The start fails if `server.address` excludes it. The first two are not checked, because a proxy can
///    translate them.
/// 4. The listen address, unless it is a wildcard.
/// 5. The machine's only non-loopback address. IPv6 counts only if there is no IPv4 apart from container bridges.
/// 6. Among several, that of the route to a remote ensemble, or else of the default route.
/// 7. `127.0.0.1`, with a development ensemble. Otherwise, the start fails.
///
/// # Container images
///
/// An image needs only the binary, the libraries that `ldd` lists, and the settings. It can have a read-only root, a user
/// without a name, and no time zone files. Without CA certificates, calls over TLS trust only `quorate.calls.tls.ca`, and
/// building your own reqwest client with rustls fails.
///
/// # A member for development
///
/// Replicas on three machines would elect three leaders, so a service refuses `quorate.member.dev: true` if it runs in
/// Kubernetes, at another address than loopback, or neither through Cargo nor from its target directory. If all of its
/// replicas run on one machine, set the value to `force`. An image that runs the program in its target directory is not
/// recognized. The service always refuses another `quorate.endpoint`.
///
/// The data is kept below `XDG_STATE_HOME`, or else `~/.local/state`. If you set `quorate.member.data-dir`, give all
/// services the same one. A restarted service expires the sessions of its earlier runs, which it recognizes by their
/// default client name.
///
/// A service that finds a real server or `quorate dev --tls` on the port fails. That server may later be just restarting,
/// so no service starts a member until you delete `.real-server` from the data directory. Restart all clients when you
/// switch between the two kinds of ensemble.
///
/// If an invalid live setting fails the start, the member exits with the service. Override the setting with an environment
/// variable for one run, as in `SHOP_PRICE=1 cargo run`, and correct it with `quorate config set` meanwhile.
///
/// # A member for production
///
/// The service waits for its member without a limit, and logs the next step every 10 s. Without a client certificate or
/// `tls-only`, it reaches that member through a private socket, which needs no credentials, or over TCP if `/tmp` is
/// read-only.
///
/// The member replaces damaged data from the others. The flags in the message of a fatal error are keys below
/// `quorate.member`.
///
/// If `quorate.member.ensemble` omits a replica that is still a member, that member runs, but its service does not start.
/// Otherwise, a rollout would continue while the ensemble lacks a vote. With a member's data but no list, the process exits.
#[must_use = "the service does not start until you call `main` or `run`"]
pub struct Starter {
    sources: Sources,
    telemetry: bool,
    /// The program to run again after a failed start, if the starter may replace the process.
    program: Option<PathBuf>,
    launcher: Launcher,
}

impl Starter {
    /// Creates a starter that reads the environment and the files that Spring Boot reads, such as `application.yml` in the
    /// working directory or in `config/`.
    ///
    /// If the program links aws-lc, this makes it the default provider of rustls. Otherwise, if reqwest has rustls, it
    /// installs ring, with the post-quantum key exchange X25519MLKEM768 added. To select a provider yourself, call its
    /// `install_default` before this function. A later call can return an error.
    ///
    /// Without a default provider, some TLS clients panic, so build them after this call:
    ///
    /// | The program has | Clients that panic earlier |
    /// |---|---|
    /// | aws-lc, as with reqwest's defaults or the AWS SDK | Those that let rustls choose, such as Redis. With only the AWS SDK's aws-lc and `https`, also reqwest |
    /// | Only ring, and rustls in reqwest, as with `https` | reqwest, even for plaintext |
    /// | Only ring, and native-tls or no TLS in reqwest | None |
    pub fn new() -> Self {
        calls::tls::install_provider();
        Self { sources: Sources::of_process(), telemetry: false, program: None, launcher: Launcher::default() }
    }

    /// Reads this YAML, TOML or properties file instead of `application.yml`, unless `spring.config.location` is set. The
    /// file must exist.
    pub fn file(mut self, path: impl Into<PathBuf>) -> Self {
        self.sources.file = Some(path.into());
        self
    }

    /// Adds a default, which every other source overrides.
    pub fn set(mut self, key: impl Into<String>, value: impl Display) -> Self {
        self.sources.defaults.push((key.into(), value.to_string()));
        self
    }

    /// Installs a global `tracing` subscriber that writes logs, and exports traces and metrics, configured by `logging.*` and
    /// the standard `OTEL_*` variables. Omit it if the program installs its own.
    ///
    /// Spans and events at `info` and above are exported, regardless of the log level. At exit, the service waits up to
    /// 5 s for the collector. A service that exports no traces still passes its caller's context on.
    ///
    /// The logs of `openraft`, which an embedded member uses, are off unless `logging.level` or `RUST_LOG` names it.
    ///
    /// | Variable | Values |
    /// |---|---|
    /// | `OTEL_TRACES_EXPORTER`, `OTEL_METRICS_EXPORTER` | `otlp` or `none`. The default is `otlp` only if an endpoint is set |
    /// | `OTEL_LOGS_EXPORTER` | `none`, because logs are not exported |
    /// | `OTEL_EXPORTER_OTLP_PROTOCOL` | `grpc` or `http/protobuf`. The default is `grpc`, unless the endpoint has port 4318 or a path such as `/v1/traces` |
    /// | `OTEL_EXPORTER_OTLP_CERTIFICATE`, `_CLIENT_CERTIFICATE`, `_CLIENT_KEY` | PEM files, reloaded like those of calls. TLS with `http/protobuf` needs the `https` feature |
    /// | `OTEL_EXPORTER_OTLP_COMPRESSION` | `none`, or `gzip` with `http/protobuf` |
    /// | `OTEL_PROPAGATORS` | `tracecontext`, `baggage`, both (the default), or `none` |
    /// | `OTEL_TRACES_SAMPLER` | `always_on`, `always_off` or `traceidratio`, optionally after `parentbased_` |
    ///
    /// Any other value results in a warning, and the service starts. `OTEL_SERVICE_NAME` defaults to the application's
    /// name, and `service.instance.id` to a random one. `OTEL_SDK_DISABLED`, `OTEL_RESOURCE_ATTRIBUTES`,
    /// `OTEL_TRACES_SAMPLER_ARG`, `OTEL_METRIC_EXPORT_INTERVAL`, and the exporter's `_HEADERS`, `_TIMEOUT` and
    /// `_INSECURE` have their standard meanings, except that a timeout must be positive. Use
    /// `OTEL_EXPORTER_OTLP_METRICS_TIMEOUT` instead of `OTEL_METRIC_EXPORT_TIMEOUT`. For a receiver that accepts only
    /// metrics, such as Prometheus, set only `OTEL_EXPORTER_OTLP_METRICS_ENDPOINT`, to its full URL.
    /// `OTEL_RESOURCE_ATTRIBUTES` is percent-decoded, so write `%25` for a percent sign that precedes two hexadecimal
    /// digits.
    pub fn telemetry(mut self) -> Self {
        self.telemetry = true;
        self
    }

    /// Calls [`Starter::run`] on the current Tokio runtime, or else on a new one. If that fails, prints the error with its causes and returns exit
    /// code 1. On a new runtime, it does not wait for threads that are still blocked after the shutdown. With JSON
    /// logs, it logs `service failed` instead of printing the error, and the field `error` has the cause.
    ///
    /// If the start fails while the process hosts a member of a production ensemble, it does not return. It keeps the
    /// member running, and later retries by running the program again in the same process.
    ///
    /// The replica retries a few seconds after its live settings change, and otherwise after 40 to 52 s. The wiring can
    /// run only once, so `Starter::main` runs the program again, with the same process id and arguments. That restarts
    /// the member, as a rollout would. The replicas take turns, and wait up to 30 s more while another member is down.
    /// If that member stays down, each retry interrupts the quorum, and clients lose their locks if the restart takes
    /// longer than their lease. Until the retry, tasks that the wiring has spawned itself keep running, with a closed
    /// client.
    ///
    /// `Starter::run` does not replace the process. It returns the error when the retry is due, and the member is then
    /// down until a supervisor restarts the process, so prefer `Starter::main`. A mistake in the local settings that is
    /// found before the member starts, such as an unknown key, exits immediately.
    ///
    /// # Panics
    /// Panics inside a single-threaded runtime. Use [`Starter::run`] there.
    pub fn main<F, S, E>(mut self, wiring: impl FnOnce(Boot) -> F) -> ExitCode
    where
        F: Future<Output = Result<Service<S>, E>>,
        S: Clone + Send + Sync + 'static,
        E: Into<Error>,
    {
        // Once the file has been replaced, for example by a fixed version, Linux no longer reports its path.
        self.program = std::env::current_exe().ok();
        let result = match Handle::try_current() {
            Ok(runtime) => block_in_place(|| runtime.block_on(self.run(wiring))),
            Err(_) => Runtime::new().map_err(|error| context("cannot start the runtime", error)).and_then(|runtime| {
                let result = runtime.block_on(self.run(wiring));
                runtime.shutdown_timeout(CLEANUP_WITHIN);
                result
            }),
        };
        let Err(error) = result else { return ExitCode::SUCCESS };
        report_failure(&describe(error));
        ExitCode::FAILURE
    }

    /// Runs the service until SIGTERM or Ctrl-C, and then shuts it down [gracefully](quorate_recipes::app#shutdown).
    ///
    /// A signal during the startup drops the wiring, lets a migration or the work of `Locks::run` finish, and then stops
    /// the service within five seconds. That is not an error. The process exits with code 1 after a second
    /// signal, or if blocked code prevents the shutdown. After a fatal error of an embedded member, it exits with the
    /// code of `quorate serve`.
    ///
    /// With the `embedded` feature, a program whose only argument is `quorate-init` does not start the service. It creates
    /// the ensemble from the running replicas, as `quorate init` does, and returns. It waits for up to a minute, and fails
    /// if a member already has data.
    ///
    /// # Errors
    /// Fails if a setting is invalid, a port is in use, or the wiring fails. Also fails if the ensemble rejects the
    /// client, or is unreachable for a minute and `quorate.start-offline` does not apply.
    ///
    /// If the process hosts a member of a production ensemble, the member keeps running until a setting changes, or for
    /// about a minute, before the error is returned. Prefer [`Starter::main`] there, which also retries the start.
    ///
    /// # Cancel safety
    /// Dropping the future stops the service without draining its callers.
    pub async fn run<F, S, E>(self, wiring: impl FnOnce(Boot) -> F) -> Result<()>
    where
        F: Future<Output = Result<Service<S>, E>>,
        S: Clone + Send + Sync + 'static,
        E: Into<Error>,
    {
        let Self { sources, telemetry, program, mut launcher } = self;
        if launcher.test_client.is_none() {
            let signals = Signals::listen(launcher.stop.clone()).await;
            launcher.signals = Some(signals.map_err(|error| context("cannot install signal handlers", error))?);
        }
        let local = LocalSettings::load(sources)?;
        // A test has a namespace of its own, whatever its files select.
        if launcher.test_client.is_none() {
            settings::environment::reject_ignored(&local)?;
            if initialize_if_requested(&local).await? {
                return Ok(());
            }
        }
        let telemetry = if telemetry { Some(Telemetry::init(&local)?) } else { None };
        tracing::info!(service = local.name, profiles = ?local.profiles, "service is starting");
        local.warn_of_ignored_keys();
        let result = Box::pin(launcher.run(Arc::new(local), telemetry.as_ref(), wiring)).await;
        if let Some(member) = launcher.member.take() {
            launcher.limit_shutdown(MEMBER_STOP_WITHIN);
            member.stop().await;
        }
        if let Some(telemetry) = telemetry {
            telemetry.shutdown().await;
        }
        if let Some(program) = program
            && launcher.is_retry_due
            && !launcher.stop.is_cancelled()
        {
            return Err(context("cannot restart the process", restart_process(&program)));
        }
        result
    }

    /// Isolates the service from the process's environment, and from the settings of a deployment.
    #[cfg(feature = "testing")]
    pub(crate) fn for_test(mut self, setup: TestSetup) -> Self {
        let TestSetup { client, overrides, stop, on_start } = setup;
        let isolation = [
            ("server.address", "127.0.0.1"),
            ("server.port", "0"),
            ("server.ssl.enabled", "false"),
            ("management.server.address", "127.0.0.1"),
            ("management.server.port", "0"),
            ("spring.cloud.zookeeper.discovery.root", ""),
            ("spring.cloud.zookeeper.discovery.initial-status", ""),
            ("spring.cloud.zookeeper.discovery.instance-host", "127.0.0.1"),
            ("spring.cloud.zookeeper.discovery.instance-port", ""),
            ("spring.cloud.zookeeper.discovery.instance-id", ""),
            ("spring.cloud.zookeeper.connect-string", ""),
            ("quorate.cache-dir", ""),
            ("quorate.start-offline", "never"),
            ("quorate.drain", "0s"),
            ("quorate.on-overrun", "warn"),
        ];
        self.sources.overrides = overrides;
        self.sources.overrides.extend(isolation.map(|(key, value)| (key.to_owned(), value.to_owned())));
        self.sources.variables.clear();
        self.launcher = Launcher { stop, test_client: Some(client), on_start: Some(on_start), ..Launcher::default() };
        self
    }
}

impl Default for Starter {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Starter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Starter").field("file", &self.sources.file).finish_non_exhaustive()
    }
}

/// Receives a service that is listening, and may not be ready yet, with the address of its management port.
type OnStart = Box<dyn FnOnce(&Server, &Running, SocketAddr) + Send + Sync>;

/// Runs the steps that follow the setup of telemetry.
#[derive(Default)]
struct Launcher {
    stop: CancellationToken,
    signals: Option<Signals>,
    member: Option<Member>,
    is_retry_due: bool,
    test_client: Option<ClientBuilder>,
    on_start: Option<OnStart>,
}

impl Launcher {
    /// Starts the member and the management port, which both outlive a failed start of the application.
    async fn run<F, S, E>(
        &mut self,
        local: Arc<LocalSettings>,
        telemetry: Option<&Telemetry>,
        wiring: impl FnOnce(Boot) -> F,
    ) -> Result<()>
    where
        F: Future<Output = Result<Service<S>, E>>,
        S: Clone + Send + Sync + 'static,
        E: Into<Error>,
    {
        let metrics = telemetry.map_or_else(Metrics::local, Telemetry::metrics);
        let builder = match self.test_client.take() {
            Some(builder) => builder,
            None => {
                let (member, endpoints) = Member::start(&local)?;
                self.member = member;
                settings::client::builder(&local, endpoints)?
            }
        };
        let limits = Limits::of_server(&local, false)?;
        let mut management = None;
        if let Some(listen) = ListenAddress::management(&local)? {
            let listener = listen.bind().await?.into_std()?;
            let address = listener.local_addr()?;
            let member = self.member.as_ref().map(Member::health);
            management =
                Some((Management::start(listener, limits.for_management(), metrics.clone(), member)?, address));
            tracing::info!(%address, "management port is listening");
        }
        if let Some(member) = &self.member
            && self.stop.run_until_cancelled(member.settled()).await.transpose()?.is_none()
        {
            return Ok(());
        }
        let Err(error) = self.serve(&local, builder.clone(), telemetry, metrics, management.as_ref(), wiring).await
        else {
            return Ok(());
        };
        let Some(member) = self.member_to_keep() else { return Err(error) };
        report_failure(&format!(
            "the service failed to start, but its member keeps running: {}",
            describe(error_chain(&*error))
        ));
        if let Some((management, _)) = &management {
            management.report_failed_start();
        }
        self.is_retry_due = self.stop.run_until_cancelled(member.retry_due(&local, builder)).await.is_some();
        Err(error)
    }

    /// The member that must not stop because of the application.
    fn member_to_keep(&self) -> Option<&Member> {
        self.member.as_ref().filter(|member| member.is_in_production() && !self.stop.is_cancelled())
    }

    /// Wires the application, and runs it until it has shut down.
    async fn serve<F, S, E>(
        &mut self,
        local: &Arc<LocalSettings>,
        builder: ClientBuilder,
        telemetry: Option<&Telemetry>,
        metrics: Metrics,
        management: Option<&(Management, SocketAddr)>,
        wiring: impl FnOnce(Boot) -> F,
    ) -> Result<()>
    where
        F: Future<Output = Result<Service<S>, E>>,
        S: Clone + Send + Sync + 'static,
        E: Into<Error>,
    {
        let tls = ServerTls::load(local)?;
        let listen = ListenAddress::server(local)?;
        let client = builder.recorder(metrics.recorder()).build()?;

        let wire = async {
            let boot = Boot::new(&client, Settings::load(local.clone(), &client).await?, metrics.clone());
            if development::is_connected(&client)
                && local.get("quorate.crash-detection")? != Some(false)
                && let Err(error) = development::expire_predecessors(&client).await
            {
                tracing::warn!(%error, "cannot expire the sessions of earlier runs; their timeouts apply");
            }
            if let Some(telemetry) = telemetry {
                telemetry.follow_levels(boot.config());
            }
            let (router, mut parts) = wiring(boot).await.map_err(Into::<Error>::into)?.finish()?;
            if !parts.migrations.is_empty() {
                // A migration can block this thread, which could then not lift the limit after a signal.
                self.limit_shutdown(Duration::MAX);
            }
            parts.migrate().await?;
            // Only now, so that the callers of a previous process are refused and fail over instead of waiting.
            let listener = match listen {
                Some(listen) => Some(listen.bind().await?),
                None => None,
            };
            self.limit_shutdown(parts.shutdown_limit().saturating_add(SHUTDOWN_MARGIN));
            let forwards = parts.boot.forwards.load(Relaxed);
            let limits = Limits::of_server(local, forwards)?;
            let router = middleware::wrap(router, &metrics, forwards);
            Ok::<_, Error>(Server { listener, limits, tls, router, parts })
        };
        let outcome = self.stop.run_until_cancelled(AssertUnwindSafe(wire).catch_unwind()).await;
        if let Some(Err(panic)) = &outcome {
            explain_late_provider(&**panic);
        }
        let wired = match outcome {
            Some(Ok(result)) => Some(result),
            Some(Err(_)) if self.member_to_keep().is_some() => Some(Err("the wiring panicked".into())),
            Some(Err(panic)) => resume_unwind(panic),
            None => None,
        };
        let server = match wired {
            Some(Ok(server)) if !self.stop.is_cancelled() => server,
            abandoned => {
                let migration = shared_state::<MigrationOutcome>(&client);
                self.abandon(client).await;
                abandoned.transpose()?;
                if migration.is_incomplete.load(Relaxed) {
                    return Err("a migration failed during the shutdown; see the log".into());
                }
                return Ok(());
            }
        };

        let callback = self.on_start.take();
        let on_start = |server: &Server, app: &Running| {
            let Some((management, address)) = management else { return };
            management.attach(&client, app, server.parts.recipe_loops.clone());
            if let Some(callback) = callback {
                callback(server, app, *address);
            }
        };
        server.run(self.stop.clone(), on_start).await
    }

    /// Closes the client of a service that does not start, after the work that has started under a lock.
    async fn abandon(&self, client: Client) {
        let work = locked_work(&client);
        work.close();
        if !work.is_empty() {
            tracing::info!("waiting for work under a lock before shutting down; a second signal exits immediately");
            self.limit_shutdown(Duration::MAX);
            work.wait().await;
        }
        self.limit_shutdown(STARTUP_LIMIT);
        drop(client.close(CLEANUP_WITHIN).await);
    }

    fn limit_shutdown(&self, limit: Duration) {
        if let Some(signals) = &self.signals {
            signals.set_limit(limit);
        }
    }
}

/// Explains the panic of `install_default().expect(..)`, whose message only lists the installed provider's algorithms.
fn explain_late_provider(panic: &(dyn Any + Send)) {
    if panic.downcast_ref::<String>().is_some_and(|message| message.contains("CryptoProvider {")) {
        report_failure("rustls already has a default provider; call `install_default` before `Starter::new`");
    }
}

/// What a test supplies instead of the process's environment.
#[cfg(feature = "testing")]
pub(crate) struct TestSetup {
    pub(crate) client: ClientBuilder,
    /// Above the files, and below the ensemble.
    pub(crate) overrides: Vec<(String, String)>,
    pub(crate) stop: CancellationToken,
    pub(crate) on_start: OnStart,
}
