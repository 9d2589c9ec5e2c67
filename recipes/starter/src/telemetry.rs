//! Installs the process's `tracing` subscriber. Logs and traces have separate filters, so the log level does not affect
//! tracing.

#[cfg(feature = "otlp")]
mod exporter;
#[cfg(feature = "otlp")]
mod traces;

use std::{
    env,
    io::{self, IsTerminal},
};

use quorate_recipes::{Config, config::Origin};
#[cfg(feature = "otlp")]
pub(crate) use traces::continue_trace;
use tracing_subscriber::{EnvFilter, Layer, fmt, layer::SubscriberExt, util::SubscriberInitExt};

use crate::{Error, Result};

/// The logs and traces of this process.
pub(crate) struct Telemetry {
    #[cfg(feature = "otlp")]
    traces: Option<traces::Traces>,
}

impl Telemetry {
    /// Must be called inside the runtime, which the gRPC exporter uses. It does not wait for the collector.
    #[cfg_attr(not(feature = "otlp"), expect(unused_variables))]
    pub(crate) fn init(service: &str, local: &Config) -> Result<Self> {
        let has_colors = io::stderr().is_terminal() && variable("NO_COLOR").is_none();
        let logs = fmt::layer().with_writer(io::stderr).with_ansi(has_colors).with_filter(log_filter(local)?);
        let subscriber = tracing_subscriber::registry().with(logs);
        #[cfg(not(feature = "otlp"))]
        if exports_traces()? {
            return Err("cannot export traces: quorate-starter was built without its `otlp` feature; enable it, or \
                        set OTEL_TRACES_EXPORTER=none"
                .into());
        }
        #[cfg(feature = "otlp")]
        let traces = exports_traces()?.then(|| traces::Traces::start(service)).transpose()?;
        #[cfg(feature = "otlp")]
        let subscriber = subscriber.with(traces.as_ref().map(traces::Traces::layer));
        subscriber.try_init().map_err(
            |_| "cannot set up telemetry: the process already has a subscriber or logger; remove it, or `.telemetry()`",
        )?;
        Ok(Self {
            #[cfg(feature = "otlp")]
            traces,
        })
    }

    /// Sends the queued spans, within a time limit.
    pub(crate) async fn shutdown(self) {
        #[cfg(feature = "otlp")]
        if let Some(traces) = self.traces {
            traces.flush().await;
        }
    }
}

/// Combines `logging.level.*` and RUST_LOG. A later directive replaces an earlier one for the same target.
fn log_filter(local: &Config) -> Result<EnvFilter> {
    let mut directives = vec!["info".to_owned()];
    let snapshot = local.snapshot();
    for setting in snapshot.settings() {
        let key = setting.key.to_lowercase().replace('-', "_").replace('[', ".").replace(']', "");
        let Some(target) = key.strip_prefix("logging.level.").map(|target| target.trim_matches('.')) else { continue };
        let value = setting.value.unwrap_or_default().to_lowercase();
        let level = match value.as_str() {
            level @ ("trace" | "debug" | "info" | "warn" | "error" | "off") => level,
            // Spring also accepts these two.
            "fatal" => "error",
            "false" => "off",
            _ => {
                let name = format!("{} ({})", setting.key, setting.origin);
                return Err(unsupported(&name, &value, "trace, debug, info, warn, error or off"));
            }
        };
        if target == "root" {
            directives.push(level.to_owned());
            continue;
        }
        directives.push(format!("{}={level}", target.replace('.', "::")));
        // An underscore in a variable's name has become a dot, but it can also be part of a crate's name.
        if matches!(setting.origin, Origin::Environment { .. }) {
            directives.push(format!("{}={level}", target.replace('.', "_")));
        }
    }
    directives.extend(variable("RUST_LOG"));
    let text = directives.join(",");
    let invalid = |_| unsupported("RUST_LOG and logging.level", &text, "filters such as warn,orders=debug");
    EnvFilter::builder().parse(&text).map_err(invalid)
}

fn exports_traces() -> Result<bool> {
    if variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Ok(false);
    }
    match variable("OTEL_TRACES_EXPORTER").map(|value| value.to_lowercase()).as_deref() {
        None => Ok(exporter_variable("ENDPOINT").is_some()),
        Some("otlp") => Ok(true),
        Some("none") => Ok(false),
        Some(other) => Err(unsupported("OTEL_TRACES_EXPORTER", other, "otlp or none")),
    }
}

/// An empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Returns the name and value of an exporter variable. The one for traces overrides the general one.
fn exporter_variable(suffix: &str) -> Option<(String, String)> {
    let names = [format!("OTEL_EXPORTER_OTLP_TRACES_{suffix}"), format!("OTEL_EXPORTER_OTLP_{suffix}")];
    names.into_iter().find_map(|name| variable(&name).map(|value| (name, value)))
}

fn unsupported(name: &str, value: &str, expected: &str) -> Error {
    format!("unsupported value {value:?} for {name}: expected {expected}").into()
}
