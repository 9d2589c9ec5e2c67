//! The values of the standard OpenTelemetry variables that the server does not support.

use quorate_common::otel::{Off, Variables, unsupported};

/// Unsupported standard variables, each with its alternative.
const NOT_READ: [(&str, &str); 8] = [
    ("OTEL_CONFIG_FILE", "configure tracing with environment variables"),
    ("OTEL_EXPERIMENTAL_CONFIG_FILE", "configure tracing with environment variables"),
    ("OTEL_LOG_LEVEL", "use --log-level"),
    ("OTEL_ATTRIBUTE_COUNT_LIMIT", "use OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT"),
    ("OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT", "unset it, because attribute values are always short"),
    ("OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT", "unset it, because attribute values are always short"),
    ("OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT", "unset it, because spans have no events"),
    ("OTEL_LINK_ATTRIBUTE_COUNT_LIMIT", "unset it, because spans have no links"),
];

/// The reason why tracing is off, or `None` if it is on.
pub(super) fn off(variables: &Variables<impl Fn(&str) -> Option<String>>) -> Option<Off> {
    variables.off().or_else(|| {
        let (name, protocol) = variables.keyword_of_exporter("PROTOCOL").filter(|(_, value)| value != "grpc")?;
        Some(Off::Unsupported(unsupported(&name, &protocol, "grpc (usually port 4317)")))
    })
}

/// One warning for each variable whose value is ignored.
pub(super) fn ignored(variables: &Variables<impl Fn(&str) -> Option<String>>) -> Vec<String> {
    let mut ignored = variables.warnings();
    for (name, instead) in NOT_READ {
        if variables.get(name).is_some() {
            ignored.push(format!("ignoring {name}: it is not supported; {instead}"));
        }
    }
    if let Some((name, value)) = variables.keyword_of_exporter("COMPRESSION").filter(|(_, value)| value != "none") {
        ignored.push(unsupported(&name, &value, "none; sending spans uncompressed"));
    }
    // Quorate uses no baggage, so that propagator can be ignored without a warning.
    let mut propagators = variables.propagators();
    propagators.retain(|name| name != "baggage");
    if propagators != ["tracecontext"] {
        let value = variables.propagators().join(",");
        ignored.push(unsupported("OTEL_PROPAGATORS", &value, "tracecontext, which is used instead"));
    }
    ignored
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standard(variables: &[(&'static str, &'static str)]) -> Variables<impl Fn(&str) -> Option<String>> {
        let variables = variables.to_vec();
        Variables::for_traces(move |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn traces_are_off_if_the_protocol_is_unsupported() {
        let general = ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");
        let reason =
            "unsupported value `http/protobuf` for OTEL_EXPORTER_OTLP_PROTOCOL: expected grpc (usually port 4317)";

        assert_eq!(off(&standard(&[])), None);
        assert_eq!(off(&standard(&[general])), Some(Off::Unsupported(reason.into())));
        assert_eq!(off(&standard(&[general, ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "GRPC")])), None);
    }

    #[test]
    fn unsupported_otel_variables_are_reported() {
        let ignored = |variables: &[_]| ignored(&standard(variables)).join("; ");

        assert_eq!(ignored(&[("OTEL_PROPAGATORS", "tracecontext,baggage"), ("OTEL_TRACES_SAMPLER", "always_on")]), "");
        assert_eq!(
            ignored(&[("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip")]),
            "unsupported value `gzip` for OTEL_EXPORTER_OTLP_COMPRESSION: expected none; sending spans uncompressed"
        );
        assert!(ignored(&[("OTEL_PROPAGATORS", "b3")]).starts_with("unsupported value `b3` for OTEL_PROPAGATORS"));
        assert!(ignored(&[("OTEL_TRACES_SAMPLER", "jaeger_remote")]).contains("using parentbased_always_on"));
        assert_eq!(
            ignored(&[("OTEL_LOG_LEVEL", "debug")]),
            "ignoring OTEL_LOG_LEVEL: it is not supported; use --log-level"
        );
    }
}
