//! Sets up logging and tracing for the process. An unreachable collector never delays startup, and delays shutdown by
//! at most [`FLUSH_MAX`].

use std::{env, time::Duration};

use tonic::transport::Endpoint;
use tracing_appender::non_blocking::{ErrorCounter, WorkerGuard};
use tracing_subscriber::{Layer as _, layer::SubscriberExt, util::SubscriberInitExt};

mod collector;
mod logging;
mod standard;
mod traces;

use quorate_common::otel::{Off, Variables};
use quorate_sidecar::internal::spawn_blocking;

pub(crate) use logging::{LogFormat, json_line, log_level_of_env, print_warnings};
pub(crate) use traces::otlp_endpoint_of_env;

/// How long shutdown waits for the exporter, and for the reader of the log.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The target of log lines about a member: a filter such as `quorate_sidecar=info` must not leave them out.
pub(crate) const TARGET: &str = "quorate_sidecar";

/// The version of this build.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Logging and tracing options.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// A level or a list of filters, in the syntax of RUST_LOG.
    pub(crate) log_level: String,
    pub(crate) log_format: LogFormat,
    /// The endpoint of the trace collector. Tracing is disabled if it is unset or empty.
    pub(crate) otlp_endpoint: Option<String>,
}

/// An error in setting up logging or tracing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TelemetryError {
    /// The log filter is invalid.
    #[error(
        "cannot initialize logging: invalid --log-level `{filter}`: expected a level such as warn, or filters such as \
         info,quorate_sidecar=debug; correct the flag, QUORATE_LOG_LEVEL, RUST_LOG or the key `log_level`"
    )]
    Filter { filter: String, source: tracing_subscriber::filter::ParseError },
    /// The collector's address is invalid.
    #[error(
        "cannot export traces: invalid OTLP endpoint `{endpoint}`: {source}; set a URL such as http://127.0.0.1:4317 \
         in --otlp-endpoint, QUORATE_OTLP_ENDPOINT, an OTEL_EXPORTER_OTLP_* variable or the key `otlp_endpoint`"
    )]
    Otlp {
        /// The URL, without credentials.
        endpoint: String,
        source: tonic::transport::Error,
    },
    /// Logging was already initialized in this process.
    #[error("failed to initialize logging: {0}; report this as a bug")]
    Twice(#[from] tracing_subscriber::util::TryInitError),
}

/// Logs and traces of this process; [`Telemetry::shutdown`] sends what is still queued.
#[derive(Debug)]
pub(crate) struct Telemetry {
    traces: Option<traces::Traces>,
    /// Counts the log lines that were dropped because the queue was full.
    dropped: ErrorCounter,
    logs: WorkerGuard,
}

/// Sets up logging, and tracing if a collector is configured. Must be called inside the runtime, which the exporter
/// uses. Apart from an invalid endpoint, tracing problems such as missing CA certificates do not prevent startup.
pub(crate) fn init(options: &Options) -> Result<Telemetry, TelemetryError> {
    let variables = Variables::for_traces(|name: &str| env::var(name).ok());
    let named = options.otlp_endpoint.as_deref().filter(|endpoint| !endpoint.is_empty());
    let off = named.and_then(|_| standard::off(&variables));
    let collector = named.filter(|_| off.is_none());
    if let Some(endpoint) = collector
        && let Err(source) = Endpoint::from_shared(endpoint.to_owned())
    {
        return Err(TelemetryError::Otlp { endpoint: without_credentials(endpoint), source });
    }
    let started = collector.map(|endpoint| traces::start(endpoint, &variables)).transpose();
    let traces = started.as_ref().ok().and_then(Option::as_ref);
    let filter = logging::filter(&options.log_level)?;
    let (writer, logs) = logging::writer();
    let dropped = writer.error_counter();
    tracing_subscriber::registry()
        .with(logging::layer(options.log_format, writer).with_filter(filter))
        .with(traces.map(traces::Traces::layer))
        .try_init()?;
    logging::report_panics(options.log_format);
    match off {
        Some(Off::Wanted(why)) => tracing::info!(target: TARGET, why, "trace export is disabled"),
        Some(Off::Unsupported(why)) => tracing::warn!(target: TARGET, why, "trace export is disabled"),
        None if collector.is_some() => {
            standard::ignored(&variables).iter().for_each(|ignored| tracing::warn!(target: TARGET, "{ignored}"))
        }
        None => {}
    }
    let traces = started.unwrap_or_else(|error| {
        tracing::warn!(target: TARGET, %error, "trace export is disabled: failed to start the exporter; correct the OTLP settings and restart");
        None
    });
    Ok(Telemetry { traces, dropped, logs })
}

/// Hides the parts of a URL that can hold credentials: the user information and the query.
pub(crate) fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.find("://").map_or(("", url), |at| url.split_at(at + 3));
    let (user, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("(hidden)@", rest));
    let (query, rest) = rest.split_once('?').map_or(("", rest), |(rest, _)| ("?(hidden)", rest));
    format!("{scheme}{user}{rest}{query}")
}

impl Telemetry {
    /// Flushes queued spans, then queued log lines, for at most [`FLUSH_MAX`] each. Unless the shutdown is `orderly`,
    /// spans are discarded, so that a fatal error does not wait for the collector.
    pub(crate) async fn shutdown(self, orderly: bool) {
        let lines = self.dropped.dropped_lines();
        if lines > 0 {
            tracing::warn!(target: TARGET, lines, "dropped log lines because standard error was not read fast enough; use a less verbose --log-level");
        }
        if let Some(traces) = self.traces.filter(|_| orderly) {
            let flushed = spawn_blocking(move || traces.flush(FLUSH_MAX)).await;
            if let Ok(Err(error)) = flushed {
                tracing::warn!(target: TARGET, %error, "failed to export the remaining traces; check the collector at --otlp-endpoint");
            }
        }
        // The guard has its own timeout, but then prints to standard output, whose reader may also be stalled.
        let written = spawn_blocking(|| drop(self.logs));
        _ = tokio::time::timeout(FLUSH_MAX, written).await;
    }
}
