//! How `quorate serve` handles the standard OpenTelemetry environment variables.

use std::process::Command;

use quorate_testkit::otlp::{Collector, ResourceSpans, attribute};
use tokio::runtime::Runtime;
use tonic::transport::Server;

use crate::{
    init::initialize,
    process::{eventually_blocking, start},
    serve::serve_alone,
    timeouts,
};

/// Returns the first batch that a member exports with these environment variables.
fn resource(variables: &[(&str, &str)]) -> ResourceSpans {
    let dir = tempfile::tempdir().unwrap();
    let mut command = serve_alone(dir.path());
    export_trace(command.envs(variables.iter().copied()), Server::builder(), "http")
}

/// Asserts that a member exports a traced write to a collector on `server`, and returns the first batch.
pub(crate) fn export_trace(command: &mut Command, server: Server, scheme: &str) -> ResourceSpans {
    let runtime = Runtime::new().unwrap();
    let _inside = runtime.enter();
    let collector = Collector::default();
    let endpoint = collector.serve_grpc(server, scheme);

    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint).env("OTEL_BSP_SCHEDULE_DELAY", "50");
    let mut member = start(command);
    let door = member.err("client door: ").replace(" (gRPC, no TLS)", "");
    initialize(&mut member);
    runtime.block_on(async {
        let client = timeouts::client(format!("http://{door}")).await.unwrap();
        let caller = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        quorate::with_traceparent(caller, async { client.create("/traced").await }).await.unwrap().unwrap();
    });
    eventually_blocking("the export of a trace", || collector.batches().into_iter().next())
}

#[test]
fn resource_attributes_override_defaults_and_service_name_overrides_both() {
    let attributes =
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=orders,service.version=mine,deployment.environment=a%2Cb");

    let told = resource(&[attributes]);
    assert_eq!(
        (attribute(&told, "service.name"), attribute(&told, "service.version")),
        (Some("orders"), Some("mine")),
        "{told:?}"
    );
    assert_eq!(attribute(&told, "deployment.environment"), Some("a,b"));
    let first = attribute(&told, "service.instance.id").unwrap().to_owned();

    let told = resource(&[attributes, ("OTEL_SERVICE_NAME", "named")]);
    assert_eq!(attribute(&told, "service.name"), Some("named"));
    assert_ne!(attribute(&told, "service.instance.id").unwrap(), first);
}

#[test]
fn disabled_or_unsupported_trace_export_is_logged_at_startup() {
    for (name, value, told) in [
        ("OTEL_SDK_DISABLED", "true", "OTEL_SDK_DISABLED is true"),
        (
            "OTEL_EXPORTER_OTLP_PROTOCOL",
            "http/protobuf",
            "unsupported value `http/protobuf` for OTEL_EXPORTER_OTLP_PROTOCOL",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut command = serve_alone(dir.path());
        let mut member = start(command.env("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:9").env(name, value));

        member.logged(told);
        initialize(&mut member);
    }
}
