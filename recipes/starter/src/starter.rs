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
    member::{Member, restart_process},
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
/// # Slim images
///
/// A service needs only its binary, the libraries that `ldd` lists, and its settings. It runs with a read-only root and
/// as a user without a name.
///
/// | Missing from the image | Effect |
/// |---|---|
/// | CA certificates | Plaintext calls and exports work. Calls over TLS trust only `quorate.calls.tls.ca`. A reqwest client that you build yourself fails if reqwest has rustls |
/// | Time zones | Jobs use the database that is compiled into the binary |
/// | A writable `/tmp` | An embedded member needs only its `data-dir`. Without its private socket, the service reaches it over TCP |
/// | `/etc/hostname` | None, because the host name comes from the kernel |
///
/// # The registered address
///
/// A service registers the first of these that exists:
///
/// 1. `QUORATE_ADVERTISE`, as `host`, `host:port` or `[ipv6]:port`. Include the port if a container publishes another
///    port than the one it listens on.
/// 2. The setting `spring.cloud.zookeeper.discovery.instance-host`.
/// 3. `POD_IP`, which Kubernetes can set from `status.podIP`.
/// 4. The listen address, unless it is a wildcard such as `0.0.0.0`.
/// 5. The only non-loopback address of the machine.
/// 6. The source address of the route to the ensemble, if an endpoint or a fallback is neither loopback nor a Unix
///    socket.
/// 7. The source address of the default route.
/// 8. `127.0.0.1`, if the ensemble is `quorate dev` or a member in development mode.
///
/// Steps 5 to 7 consider IPv6 only if the machine has no IPv4 address apart from its container bridges. The last three
/// cover a machine with Docker, a VPN or no network, and the service logs its choice. If none applies, startup fails
/// with an error that lists the machine's addresses. A running service keeps its address. If callers use a private
/// network, but the service has a local sidecar and a public default route, set `QUORATE_ADVERTISE`.
///
/// The starter listens on IPv4 and IPv6 by default. If `server.address` excludes `POD_IP`, the start fails. The first
/// two choices are not checked, because a proxy or a container runtime can translate them.
///
/// # Starting without the ensemble
///
/// With `quorate.cache-dir` and `quorate.start-offline`, a service can start from its last known state. Each
/// configuration, view and cache has one file in the directory. The file is written at startup, at most once a second
/// after a change, and when the client closes. It is used only if no member responds within three seconds of a start.
///
/// - The files contain all values of the settings, so caching is off by default. Each file has mode 0600. Defaults and
///   environment variables are not saved, and are applied again at each start.
/// - Files are replaced atomically, so replicas can share a directory. Programs that use different ensembles or client
///   namespaces must not, because a file is identified only by the paths that it covers.
///
/// With `start-offline: defaults` and no file, settings start from their defaults and views start empty. Both log a
/// warning, are stale, and write no cache file until they have read the ensemble. An existing cache file takes
/// precedence.
///
/// | Event | Result |
/// |---|---|
/// | No member responds, and there is a file | The program starts from it and logs a warning. `freshness()` reports the data as stale since that start, however old the file is. |
/// | A member rejects the client's token or certificate, or denies the read | The start fails with that error, even with a file or `defaults`. Only the import `optional:zookeeper:` skips a denied context. |
/// | The client does not trust the member's certificate | Without a file, the start fails, even with `defaults`. |
/// | A member returns | The differences are reported as ordinary changes. |
/// | No member responds, and there is no file | Without `defaults`, the start waits for 60 s by default, and then it fails. |
/// | The file is corrupt, or has an unknown format | It is treated as missing. |
/// | The file cannot be written | The program logs a warning and retries. |
/// | A cached instance has stopped since | The balancer ejects it. |
/// | The last saved settings are invalid | The start fails, as it would with the ensemble. |
///
/// Revisions are zxids, so those of a `Config` or `Cache` decrease when it moves to a newly bootstrapped ensemble.
///
/// # A member for development
///
/// With `quorate.member.dev`, the data directory is `~/.local/state/quorate/dev-7101`, which is named after the client
/// port and honors `XDG_STATE_HOME`. Fencing tokens keep growing after a restart and after a clean start, because new
/// data starts with a token that is derived from the clock. They can go back if you return to older data, for example
/// from `quorate dev` to this directory; start clean then. If you set `quorate.member.data-dir`, give all services the
/// same directory.
///
/// After Ctrl-C or `kill -9`, a restarted service serves and leads again without waiting for any timeout. It does not
/// drain its callers, expires the sessions of its earlier runs, and has no delay after crashes. The same applies to any
/// service that connects to `quorate dev`. Earlier runs are recognized by their default client name, unless
/// `quorate.crash-detection` is `false`. Set that if some replicas run in containers, where a running process can
/// appear to have exited. Ctrl-C still waits for requests in flight, and for the `grace` of a task that ignores its
/// cancellation. To test drains and delays after crashes, use `quorate serve`. For a drain, setting `quorate.drain` is
/// enough.
///
/// The service listens on loopback by default, and refuses to start in Kubernetes or with another address, unless the
/// value of `quorate.member.dev` is `force`. It always refuses another `quorate.endpoint`.
///
/// It also fails if the client port belongs to a server that is not for development, or to `quorate dev --tls`. It
/// records that in the data directory, in `.real-server`, and does not start a member until you delete the file,
/// because the server may only be restarting. A running client never moves between a real ensemble and one for
/// development; it keeps trying to reach its own kind, so restart clients when you switch. **It cannot know of a real
/// sidecar that is down and that it has never met.** It then takes the port, and the sidecar cannot start until you
/// stop the service.
///
/// # A member for production
///
/// The member has its own threads, so blocked application code does not affect it. It starts before the wiring, and the
/// service waits without a limit until it has caught up. A replica that waits logs the next step every 10 s. Without a
/// client certificate or `tls-only`, a replica reaches its member through a private socket in the temporary directory.
///
/// After a fatal error of the member, such as a failed or full disk, the process exits immediately, with the message
/// and the exit code of `quorate serve`. The log names flags, which are keys below `quorate.member`. If the data
/// directory is damaged, the member quarantines it and gets its data from the others. Crash detection does not apply,
/// because it needs a member that outlives the process.
///
/// A replica that is new in `quorate.member.ensemble` is not ready until you run `quorate member add`, and logs that
/// command. To make a removed replica a member again, add it, and restart it with an empty data directory.
///
/// A replica whose data directory belongs to a member does not become a client just because the list omits it, for
/// example after a rollback or a new host name. Otherwise, it would be ready while the ensemble lacks its vote, and the
/// rollout would stop the next member. Its service does not start, and the log names the missing command. Its member
/// keeps running, and the service starts as soon as you remove that member. With a data directory but no list, the
/// process exits instead.
///
/// A client that knows only the replicas loses its locks when the ensemble moves to separate members, unless it follows
/// the membership, and cannot start again. A service stays ready meanwhile, and calls the instances that it last knew.
/// If none of them fits, the error says that its list is stale. A replica that was down during that move, or has lost
/// its disk since, does not serve until it is deployed without `quorate.member`.
///
/// # Imports of settings
///
/// The start fails if a location is missing, unless it has the prefix `optional:`. As in Spring, an optional location
/// is also skipped if it has a placeholder without a value, an unknown extension or prefix, or a directory that cannot
/// be read. So is an unreadable file of an optional `configtree:`. A warning names what exists but was skipped. Invalid
/// content still fails the start.
///
/// `optional:zookeeper:` makes `defaults` the default of `quorate.start-offline`. It also skips a context that the
/// service may not read, logs a warning with the missing grant, and reads the context once it is granted. Rejected
/// credentials still fail the start.
///
/// With `zookeeper:` in `application.yml`, as in Spring, the contexts of a profile override `application-prod.yml`,
/// which overrides the contexts without a profile. The service still connects to `quorate.endpoint`. Without that
/// import, all contexts override all files.
///
/// Like Spring, the starter resolves that import first, so it ignores `spring.cloud.zookeeper.config.*` in
/// `application-prod.yml`, with a warning. Set these keys in `application.yml` or in the environment.
///
/// # Invalid settings
///
/// A running service keeps the previous value after an invalid change, and reports the rejection. Correct it before the
/// next start. An invalid log level in the ensemble does not fail the start; the service warns, and keeps all previous
/// levels. The service also warns of a local key in the ensemble, of a change that needs a restart, and of a `grace` or
/// a lock's `run-within` above the shutdown timeout. The service warns of `quorate.tls.*` without an `https://`
/// endpoint, and of a session timeout below one second.
///
/// Nothing replaces a Maven property such as `@name@`. It fails the start in the starter's keys and in unquoted YAML,
/// and otherwise logs a warning.
///
/// # Ports
///
/// The management port opens before the client connects, and the service's port after the wiring function and the
/// migrations. SIGTERM or Ctrl-C during the startup lets a started migration or the work of `Locks::run` finish, and
/// then stops the process within five seconds. A second signal always exits immediately. On Windows, Ctrl-Break always
/// has the same effect as Ctrl-C.
///
/// The keys below `server.tomcat` set the connection limit and the timeouts of the port of the service.
///
/// At its limit, a port admits new callers by closing the connections that have had no request for a second. It does
/// not interrupt a response. The management port has the same timeouts, a limit of a sixteenth of the open file limit,
/// and closes idle connections after 40 ms at that limit. An HTTP/2 connection has no limit on concurrent calls, and
/// stays open while it responds to pings within 20 s. Handlers have no time limit, so add a layer to the router if you
/// need one. WebSockets do not count toward the limit.
///
/// # Proxies
///
/// Calls to the services that the wiring declares ignore `HTTP_PROXY`, except after a redirect to a host that is not
/// one of their instances. If that host uses plaintext, the proxy receives no credentials.
///
/// A request for a service that is not declared goes to DNS or the proxy, like that for any other host. If the name has
/// no dot and the lookup fails, the error suggests declaring it.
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
    /// A signal during the startup drops the wiring, lets a migration or the work of `Locks::run` finish, and is not an
    /// error. The process exits with code 1 after a second
    /// signal, or if blocked code prevents the shutdown. After a fatal error of an embedded member, it exits with the
    /// code of `quorate serve`.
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
        report_failure(&format!("the service failed to start, but its member keeps running: {}", error_chain(&*error)));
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
