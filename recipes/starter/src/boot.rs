//! What the wiring uses to build the state of a service.

use std::{
    collections::BTreeSet,
    fmt,
    num::NonZeroUsize,
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quorate::Client;
use quorate_recipes::{Config, Discovery, Locks, Semaphore, election::Roles};

use crate::{
    HttpClient, Result,
    calls::{Callee, http_client, strategy::Configured, tls::ClientTls},
    error::context,
    settings::{Settings, StartOffline, check::Names},
    telemetry::Metrics,
};

const RESERVED_ROOTS: [&str; 7] = ["services", "config", "config-status", "tasks-status", "locks", "jobs", "zookeeper"];
const RUN_WITHIN_DEFAULT: Duration = Duration::from_secs(10);
const CALL_WAIT_DEFAULT: Duration = Duration::from_secs(1);
/// The services that one client opens together. Each can have a cache file open, and a process may have only 256 files.
const OPENING_MAX: usize = 128;

/// The argument of the wiring function. It provides settings, locks, and clients for other services.
///
/// ```
/// use quorate_starter::{Boot, HttpClient, Locks, Result, Service};
///
/// #[derive(Clone)]
/// struct Orders {
///     locks: Locks,
///     http: HttpClient,
/// }
///
/// async fn orders(boot: Boot) -> Result<Service<Orders>> {
///     Ok(boot.service(Orders { locks: boot.locks("orders")?, http: boot.http(["stock"]).await? }))
/// }
/// ```
#[derive(Clone)]
pub struct Boot {
    client: Client,
    pub(crate) settings: Arc<Settings>,
    #[cfg_attr(not(feature = "otlp"), expect(dead_code))]
    metrics: Metrics,
    names: Arc<Mutex<Names>>,
    client_tls: Arc<OnceLock<ClientTls>>,
    /// Whether the wiring uses forwarding.
    pub(crate) forwards: Arc<AtomicBool>,
}

/// The reason why [`Boot`] cannot provide locks, permits or a client.
// Unlike a boxed error, it also converts into `anyhow::Error`.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct BootError(#[from] crate::Error);

impl Boot {
    pub(crate) fn new(client: &Client, settings: Settings, metrics: Metrics) -> Self {
        Self {
            client: client.clone(),
            names: Arc::new(Mutex::new(Names::new(&settings.local.name))),
            settings: Arc::new(settings),
            metrics,
            client_tls: Arc::default(),
            forwards: Arc::default(),
        }
    }

    /// Returns the name of the service, `spring.application.name`.
    pub fn name(&self) -> &str {
        &self.settings.local.name
    }

    /// Returns the client, for use with other recipes. After an offline start, it is not connected yet.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the live settings. The environment overrides the ensemble, which overrides the files.
    pub fn config(&self) -> &Config {
        &self.settings.config
    }

    /// Returns the OpenTelemetry meter of the service. Its metrics appear at `/metrics`, and are exported over OTLP if
    /// [`Starter::telemetry`](crate::Starter::telemetry) has a collector. Requires the `otlp` feature.
    ///
    /// ```
    /// # fn example(boot: quorate_starter::Boot) {
    /// use quorate_starter::opentelemetry::KeyValue;
    ///
    /// let sold = boot.meter().u64_counter("orders.items").with_description("Items sold").build();
    /// sold.add(3, &[KeyValue::new("region", "eu")]);
    /// # }
    /// ```
    ///
    /// Give a histogram in seconds its own buckets with `with_boundaries`. The starter does not install a global meter
    /// provider.
    #[cfg(feature = "otlp")]
    pub fn meter(&self) -> opentelemetry::metrics::Meter {
        self.metrics.meter()
    }

    /// Declares a set of locks, configured by `quorate.locks.NAME`. Call it once for each name, and clone the result.
    ///
    /// The [settings reference](crate::settings_reference#locks-and-tasks) lists the keys.
    ///
    /// # Errors
    /// Fails if the name is invalid or already declared, or if a setting is invalid.
    pub fn locks(&self, name: &str) -> Result<Locks, BootError> {
        let locks = self.declare("locks", name).and_then(|prefix| {
            let path = self.path(&prefix, "/locks", name)?;
            let limit = self.run_within(&prefix)?;
            let wait = self.config().live(&format!("{prefix}.wait")).into_future().into_inner()?;
            let locks = Locks::new(&self.client, path)?.name(name).run_within(limit).live_wait(wait);
            Ok(locks.release_delay(self.settings.release_delay(&prefix)?).on_overrun(self.settings.on_overrun))
        });
        Ok(locks.map_err(|error| context(format!("cannot add {name:?} to the locks"), error))?)
    }

    /// Declares a semaphore that all replicas share, configured by `quorate.permits.NAME`. Its `limit` is required, and
    /// can be changed while the service runs. Call this once for each name, and clone the result.
    ///
    /// ```
    /// # async fn example(boot: quorate_starter::Boot) -> anyhow::Result<()> {
    /// let provider = boot.permits("provider")?;
    /// provider.run(1, async |_permit| anyhow::Ok(println!("calling the provider"))).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The [settings reference](crate::settings_reference#locks-and-tasks) lists the keys.
    ///
    /// # Errors
    /// Fails if the name is invalid or already declared, if the limit is missing, or if a setting is invalid.
    pub fn permits(&self, name: &str) -> Result<Semaphore, BootError> {
        let semaphore = self.declare("permits", name).and_then(|prefix| {
            let path = self.path(&prefix, "/locks", name)?;
            let limit = self.config().live::<NonZeroUsize>(&format!("{prefix}.limit")).into_future().into_inner()?;
            let wait = self.config().live(&format!("{prefix}.wait")).into_future().into_inner()?;
            Ok(Semaphore::new(&self.client, path, limit.load().get())?
                .name(name)
                .live_limit(limit)
                .live_wait(wait)
                .run_within(self.run_within(&prefix)?)
                .release_delay(self.settings.release_delay(&prefix)?)
                .on_overrun(self.settings.on_overrun))
        });
        Ok(semaphore.map_err(|error| context(format!("cannot add {name:?} to the permits"), error))?)
    }

    fn run_within(&self, prefix: &str) -> Result<Duration> {
        let key = format!("{prefix}.run-within");
        let limit = self.settings.timeout(&key)?.unwrap_or(RUN_WITHIN_DEFAULT);
        self.settings.warn_if_too_long(&key, limit);
        Ok(limit)
    }

    /// Returns the handle with which a handler requires one of the service's leaders or partitions. See [`Roles`].
    pub fn roles(&self) -> Roles {
        Roles::of(&self.client)
    }

    /// Returns a client that balances requests for `http://SERVICE/...` over the instances of these services,
    /// configured by `quorate.calls.SERVICE`. The services do not have to be running yet.
    ///
    /// The [settings reference](crate::settings_reference#calls) lists the keys.
    ///
    /// Other URLs work as in reqwest, including those of a service that is missing from this list, and only they
    /// use the proxy of the environment. Requests time out after 10 s by default, which excludes
    /// the wait for the holder of a role. The body of a response from a declared service may take longer, unless it pauses
    /// for 10 s, so send heartbeats more often than axum's default of 15 s. A timeout that you set covers the body too,
    /// and so does the default for other hosts.
    ///
    /// [`CalledService`](crate::CalledService) shows how to add middleware. For a declared service, a middleware can shorten
    /// the default timeout, but cannot read or extend it, and is dropped when it passes. To avoid that, set a timeout in
    /// the settings or on the request, for example with `ClientBuilder::with_init`.
    ///
    /// HTTPS needs the `https` feature, or a TLS feature of your own dependency on reqwest, which has one by default.
    /// Otherwise, the call fails with an error that names the feature. The files of
    /// `quorate.calls.tls` are checked every 5 s. If they are invalid, the service logs an error and keeps the previous ones.
    /// An expired certificate does not affect readiness. On macOS and Windows, the system verifies each server that `ca`
    /// does not. The same applies to forwarded requests.
    ///
    /// If reqwest has native-tls, the files are reloaded only if it also has rustls and `cert` is set. Otherwise, the service
    /// warns at startup, and needs a restart after a renewal. With native-tls on macOS and Windows, use a key in PKCS#8.
    ///
    /// ```
    /// # async fn example(boot: quorate_starter::Boot) -> anyhow::Result<()> {
    /// let http = boot.http(["stock", "payments"]).await?;
    /// let count = http.get("http://stock/items/42").send().await?.text().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Redirects
    /// A redirect to the same server is followed with the request's headers. A redirect to HTTPS on the same host, or to
    /// another instance of the called service, loses only `Authorization` and cookies. Any other host or port receives
    /// only `Accept*`, `Content-*`, `If-*`, `Range`, `Cache-Control` and `User-Agent`. That request skips your middleware,
    /// which sees the redirect instead, and uses the proxy of the environment if it goes to another host. The same applies
    /// to calls to outside hosts.
    ///
    /// After 307 or 308, the target also receives the body, as you passed it to the request. A streamed body cannot be sent
    /// again, so the call then fails.
    ///
    /// # Errors
    /// Fails if a name or a setting is invalid, or if the instances of a service cannot be read.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn http(&self, services: impl IntoIterator<Item = impl Into<String>>) -> Result<HttpClient, BootError> {
        self.http_for(services.into_iter().map(Into::into).collect()).await
    }

    async fn http_for(&self, names: BTreeSet<String>) -> Result<HttpClient, BootError> {
        let opening: Vec<_> = names.iter().map(|name| self.callee(name)).collect();
        let callees: Vec<_> = stream::iter(opening).buffered(OPENING_MAX).try_collect().await?;
        let idle_time = self.settings.get("quorate.calls.max-idle-time")?;
        let metrics = self.client.metrics().clone();
        let client = self.client_tls().and_then(|tls| http_client(&callees, tls, idle_time, metrics));
        Ok(client.map_err(|error| context("cannot create the HTTP client", error))?)
    }

    /// Returns a tonic channel that balances calls over the instances of a service, configured by
    /// `quorate.calls.SERVICE`. There is no default deadline, because it would also limit streams.
    ///
    /// For other TLS options, such as one `domain_name` for all instances, replace the configuration with
    /// `.endpoint(move |endpoint| endpoint.tls_config(tls.clone()))`, which is not reloaded.
    ///
    /// Requires the `grpc` feature. The [settings reference](crate::settings_reference#calls) lists the keys.
    ///
    /// ```
    /// # use tonic_health::pb::health_client::HealthClient as StockClient;
    /// # async fn example(boot: quorate_starter::Boot) -> quorate_starter::Result<()> {
    /// let stock = StockClient::new(boot.grpc("stock").await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails like [`Boot::http`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[cfg(feature = "grpc")]
    pub async fn grpc(&self, service: &str) -> Result<quorate_recipes::calls::Grpc, BootError> {
        let Callee { balancer, wait, timeout, healthy_within } = self.callee(service).await?;
        let mut channel = self.client_tls()?.for_grpc(balancer.grpc().wait_up_to(wait))?;
        if let Some(timeout) = timeout {
            channel = channel.default_timeout(timeout);
        }
        if let Some(time) = healthy_within {
            channel = channel.healthy_within(time);
        }
        Ok(channel)
    }

    /// All clients of the service share one set of certificates.
    pub(crate) fn client_tls(&self) -> Result<&ClientTls> {
        let tls = ClientTls::of_settings(&self.settings.local)?;
        Ok(self.client_tls.get_or_init(|| tls))
    }

    pub(crate) async fn callee(&self, service: &str) -> Result<Callee> {
        if !service.split(['.', '/']).all(is_name) {
            return Err(format!("invalid service name {service:?}; use the name that it registers, not a URL").into());
        }
        self.names.lock().insert("calls", service);
        let wait = self.settings.get(&format!("quorate.calls.{service}.wait"))?.unwrap_or(CALL_WAIT_DEFAULT);
        let timeout = self.settings.timeout(&format!("quorate.calls.{service}.timeout"))?;
        let healthy_within = self.settings.timeout(&format!("quorate.calls.{service}.healthy-within"))?;
        let strategy = Configured::read(&self.settings, service)?;
        let mut builder = Discovery::curator(&self.client, &self.settings.local.discovery_root).service(service);
        if let Some(directory) = &self.settings.local.cache_dir {
            builder = builder.cache_in(directory);
        }
        if self.settings.local.start_offline == StartOffline::Defaults {
            builder = builder.optional();
        }
        let view = builder.watch().await.map_err(|error| context(format!("cannot watch service {service}"), error))?;
        Ok(Callee { balancer: view.balancer(strategy), wait, timeout, healthy_within })
    }

    /// Records a name, and returns the prefix of its settings.
    pub(crate) fn declare(&self, group: &'static str, name: &str) -> Result<String> {
        if !is_name(name) {
            return Err("the name is invalid; use ASCII letters, digits, `-` and `_`".into());
        }
        let mut names = self.names.lock();
        if !names.insert(group, name) {
            return Err("the name is declared twice, ignoring case, `-` and `_`; rename one".into());
        }
        if names.contains("locks", name) && names.contains("permits", name) {
            return Err("locks and permits with the same name would share their path and metrics; rename one".into());
        }
        Ok(format!("quorate.{group}.{name}"))
    }

    /// The configured path of a recipe, or else `ROOT/APPLICATION/NAME`.
    pub(crate) fn path(&self, prefix: &str, root: &str, name: &str) -> Result<String> {
        if let Some(path) = self.settings.get(&format!("{prefix}.path"))? {
            return Ok(path);
        }
        let path = format!("{root}/{}/{name}", self.name());
        if root.is_empty() && path.split('/').nth(1).is_some_and(|top| RESERVED_ROOTS.contains(&top)) {
            return Err(format!("the default path {path} is in a reserved subtree; set {prefix}.path").into());
        }
        Ok(path)
    }

    pub(crate) fn names(&self) -> Names {
        self.names.lock().clone()
    }
}

impl fmt::Debug for Boot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Boot").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// Whether the text is exactly one part of a key and of a path.
fn is_name(text: &str) -> bool {
    let rest = text.replace(['-', '_'], "");
    !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_alphanumeric())
}
