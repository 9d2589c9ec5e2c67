//! Formats each log event as one line of JSON, in the structured formats of Spring Boot.

use std::fmt;

use serde_json::{Map, Value, json};
use tracing::{Event, Subscriber};
use tracing_subscriber::{
    fmt::{
        FmtContext, FormatEvent, FormatFields, FormattedFields,
        format::{JsonFields, Writer},
        time::{FormatTime, SystemTime},
    },
    registry::LookupSpan,
};

#[derive(Clone)]
pub(super) enum Json {
    /// The Elastic Common Schema.
    Ecs {
        service: String,
    },
    Logstash,
}

impl<S: Subscriber + for<'span> LookupSpan<'span>> FormatEvent<S, JsonFields> for Json {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, JsonFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = Map::new();
        for span in context.event_scope().into_iter().flat_map(|scope| scope.from_root()) {
            if let Some(fields) = span.extensions().get::<FormattedFields<JsonFields>>() {
                line.append(&mut parse(fields));
            }
        }
        line.retain(|name, _| !name.starts_with("otel.") && name != "trace_id");
        let mut fields = String::new();
        context.format_fields(Writer::new(&mut fields), event)?;
        line.append(&mut parse(&fields));

        let mut timestamp = String::new();
        SystemTime.format_time(&mut Writer::new(&mut timestamp))?;
        // In an event, it names a service that this one calls.
        let callee = line.get("service").cloned();
        let mut set = |name: &str, value: Value| drop(line.insert(name.to_owned(), value));
        set("@timestamp", timestamp.into());
        let level = event.metadata().level().as_str();
        let logger = event.metadata().target();
        match self {
            Self::Ecs { service } => {
                set("log", json!({ "level": level, "logger": logger }));
                match callee.filter(|callee| callee != service) {
                    Some(callee) => set("service", json!({ "name": service, "target": { "name": callee } })),
                    None => set("service", json!({ "name": service })),
                }
                set("ecs", json!({ "version": "8.11" }));
            }
            Self::Logstash => {
                set("@version", "1".into());
                set("level", level.into());
                set("logger_name", logger.into());
            }
        }
        #[cfg(feature = "otlp")]
        if let Some(span) = super::traces::current_span() {
            set("traceId", span.trace_id().to_string().into());
            set("spanId", span.span_id().to_string().into());
        }
        // The schema defines `error` as an object, so an index would reject the line.
        if let (Self::Ecs { .. }, Some(error)) = (self, line.get_mut("error")) {
            *error = json!({ "message": error.take() });
        }
        writeln!(writer, "{}", Value::Object(line))
    }
}

/// A span without fields has an empty text.
fn parse(fields: &str) -> Map<String, Value> {
    serde_json::from_str(fields).unwrap_or_default()
}
