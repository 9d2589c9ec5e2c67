//! Reads the standard `OTEL_*` variables that the OpenTelemetry crates ignore, or interpret differently from the
//! specification. An empty variable counts as unset, and keywords are case-insensitive. An unsupported value results in
//! a warning, and never in an error.

const SAMPLERS: &str = "always_on, always_off or traceidratio, optionally after parentbased_";

/// The standard variables, read through a lookup function.
#[derive(Debug)]
pub struct Variables<F> {
    lookup: F,
    /// The part of a variable's name that selects a signal.
    signal: &'static str,
}

/// The reason why a signal is not exported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Off {
    /// A variable disables the export.
    Wanted(String),
    /// A variable selects an unsupported exporter or protocol.
    Unsupported(String),
}

/// Which traces are recorded.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sampling {
    /// The share of traces, from 0 to 1.
    pub ratio: f64,
    /// Whether the decision of a caller takes precedence.
    pub follows_parent: bool,
}

impl<F: Fn(&str) -> Option<String>> Variables<F> {
    /// Reads the variables that apply to traces.
    pub fn for_traces(lookup: F) -> Self {
        Self { lookup, signal: "TRACES" }
    }

    /// Reads the variables that apply to metrics.
    pub fn for_metrics(lookup: F) -> Self {
        Self { lookup, signal: "METRICS" }
    }

    /// The value of a variable.
    pub fn get(&self, name: &str) -> Option<String> {
        (self.lookup)(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// The name and value of an exporter variable. The variable of the signal overrides the general one.
    pub fn of_exporter(&self, suffix: &str) -> Option<(String, String)> {
        let names = [format!("OTEL_EXPORTER_OTLP_{}_{suffix}", self.signal), format!("OTEL_EXPORTER_OTLP_{suffix}")];
        names.into_iter().find_map(|name| self.get(&name).map(|value| (name, value)))
    }

    /// Like [`Variables::of_exporter`], with the value in lower case.
    pub fn keyword_of_exporter(&self, suffix: &str) -> Option<(String, String)> {
        self.of_exporter(suffix).map(|(name, value)| (name, value.to_lowercase()))
    }

    /// Whether an endpoint without a scheme uses plaintext.
    pub fn is_insecure(&self) -> bool {
        self.keyword_of_exporter("INSECURE").is_some_and(|(_, value)| value == "true")
    }

    /// Whether a variable selects the OTLP exporter or names its endpoint.
    pub fn selects_exporter(&self) -> bool {
        self.get(&self.exporter_name()).is_some() || self.of_exporter("ENDPOINT").is_some()
    }

    /// The reason why the signal is not exported over OTLP, if there is one.
    pub fn off(&self) -> Option<Off> {
        if self.get("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Some(Off::Wanted("OTEL_SDK_DISABLED is true".into()));
        }
        let name = self.exporter_name();
        let exporters = self.list(&name)?;
        if exporters.iter().any(|exporter| exporter == "otlp") {
            None
        } else if exporters.iter().all(|exporter| exporter == "none") {
            Some(Off::Wanted(format!("{name} is none")))
        } else {
            Some(Off::Unsupported(unsupported(&name, &exporters.join(","), "otlp or none")))
        }
    }

    /// The sampler. It records every trace by default, unless the caller does not.
    pub fn sampling(&self) -> Sampling {
        self.parse_sampling().unwrap_or(Sampling { ratio: 1.0, follows_parent: true })
    }

    /// The percent-decoded keys and values of `OTEL_RESOURCE_ATTRIBUTES`.
    pub fn resource_attributes(&self) -> Vec<(String, String)> {
        let decode = |text: &str| percent_encoding::percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
        let list = self.get("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
        let pairs = list.split(',').filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, value)| (decode(key), decode(value))).collect()
    }

    /// The names of the propagators.
    pub fn propagators(&self) -> Vec<String> {
        self.list("OTEL_PROPAGATORS").unwrap_or_else(|| vec!["tracecontext".into(), "baggage".into()])
    }

    /// One warning for each exporter or sampler that is ignored.
    pub fn warnings(&self) -> Vec<String> {
        let name = self.exporter_name();
        let exporters = self.list(&name).unwrap_or_default();
        let ignored = exporters.iter().filter(|exporter| !["otlp", "none"].contains(&exporter.as_str()));
        let mut warnings: Vec<_> =
            ignored.map(|exporter| unsupported(&name, exporter, "otlp or none; ignoring it")).collect();
        let Some(sampler) = self.get("OTEL_TRACES_SAMPLER").filter(|_| self.signal == "TRACES") else {
            return warnings;
        };
        if self.parse_sampling().is_none() {
            let expected = format!("{SAMPLERS}; using parentbased_always_on");
            warnings.push(unsupported("OTEL_TRACES_SAMPLER", &sampler, &expected));
        } else if let Some(ratio) = self.get("OTEL_TRACES_SAMPLER_ARG")
            && sampler.to_lowercase().ends_with("traceidratio")
            && self.ratio().is_none()
        {
            warnings.push(unsupported("OTEL_TRACES_SAMPLER_ARG", &ratio, "a number from 0 to 1; using 1"));
        }
        warnings
    }

    fn parse_sampling(&self) -> Option<Sampling> {
        let sampler = self.get("OTEL_TRACES_SAMPLER")?.to_lowercase();
        let root = sampler.strip_prefix("parentbased_");
        let ratio = match root.unwrap_or(&sampler) {
            "always_on" => 1.0,
            "always_off" => 0.0,
            "traceidratio" => self.ratio().unwrap_or(1.0),
            _ => return None,
        };
        Some(Sampling { ratio, follows_parent: root.is_some() })
    }

    fn ratio(&self) -> Option<f64> {
        self.get("OTEL_TRACES_SAMPLER_ARG")?.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio))
    }

    fn exporter_name(&self) -> String {
        format!("OTEL_{}_EXPORTER", self.signal)
    }

    fn list(&self, name: &str) -> Option<Vec<String>> {
        Some(self.get(name)?.split(',').map(|item| item.trim().to_lowercase()).collect())
    }
}

/// Describes a value that is not supported.
pub fn unsupported(name: &str, value: &str, expected: &str) -> String {
    format!("unsupported value `{}` for {name}: expected {expected}", value.escape_debug())
}

/// The name of a gRPC status code, as `rpc.status_code` has it.
pub fn grpc_status_name(code: i64) -> &'static str {
    const NAMES: [&str; 17] = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];
    usize::try_from(code).ok().and_then(|code| NAMES.get(code)).unwrap_or(&"UNKNOWN")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traces(variables: &[(&'static str, &'static str)]) -> Variables<impl Fn(&str) -> Option<String> + use<>> {
        let variables = variables.to_vec();
        Variables::for_traces(move |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn export_is_off_if_disabled_or_no_exporter_is_supported() {
        let wanted = |why: &str| Some(Off::Wanted(why.into()));
        let zipkin = "unsupported value `zipkin` for OTEL_TRACES_EXPORTER: expected otlp or none";
        for (variable, expected) in [
            (("OTEL_SDK_DISABLED", "TRUE"), wanted("OTEL_SDK_DISABLED is true")),
            (("OTEL_SDK_DISABLED", "1"), None),
            (("OTEL_TRACES_EXPORTER", "None"), wanted("OTEL_TRACES_EXPORTER is none")),
            (("OTEL_TRACES_EXPORTER", "console, OTLP"), None),
            (("OTEL_TRACES_EXPORTER", ""), None),
            (("OTEL_TRACES_EXPORTER", "zipkin"), Some(Off::Unsupported(zipkin.into()))),
            (("OTEL_METRICS_EXPORTER", "none"), None),
        ] {
            assert_eq!(traces(&[variable]).off(), expected, "{variable:?}");
        }
    }

    #[test]
    fn sampler_is_case_insensitive_and_an_unknown_one_is_ignored() {
        for (sampler, ratio, follows_parent, warnings) in [
            ("ALWAYS_OFF", 0.0, false, 0),
            ("parentbased_traceidratio", 0.25, true, 0),
            ("parentbased_jaeger_remote", 1.0, true, 1),
        ] {
            let variables = traces(&[("OTEL_TRACES_SAMPLER", sampler), ("OTEL_TRACES_SAMPLER_ARG", "0.25")]);

            assert_eq!(variables.sampling(), Sampling { ratio, follows_parent }, "{sampler}");
            assert_eq!(variables.warnings().len(), warnings, "{sampler}");
        }
    }
}
