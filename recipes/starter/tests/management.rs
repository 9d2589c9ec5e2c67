//! The management port, error responses and telemetry.

mod problems;
mod process;
mod traces;

use std::{io::Write, process::Command, time::Duration};

use process::{Process, ensemble};
use quorate_starter::{
    Boot, CancellationToken, Locks, Problem, Result, Service,
    axum::{extract::State, routing},
    reqwest::{self, Method},
    testing::TestService,
};
use quorate_testkit::{
    peers, timeouts,
    wait::{eventually, soon},
};
use tokio::net::TcpStream;

fn http() -> reqwest::Client {
    // With the `https` feature, this installs the provider that reqwest needs.
    drop(quorate_starter::Starter::new());
    reqwest::Client::builder().no_proxy().build().unwrap()
}

/// Returns the status and the body, or status 0 if the port is not open.
async fn get(url: String) -> (u16, String) {
    match http().get(url).send().await {
        Ok(response) => (response.status().as_u16(), response.text().await.unwrap()),
        Err(error) => (0, error.to_string()),
    }
}

async fn wait_for_text(url: String, text: &str) -> String {
    eventually(text, async || Some(get(url.clone()).await.1).filter(|body| body.contains(text))).await
}

async fn start_with_failing_task() -> TestService {
    async fn pay(State(locks): State<Locks>) -> Result<(), Problem> {
        locks.run("key", |_| async { Ok(()) }).await
    }
    async fn consume(_: Locks, _: CancellationToken) -> Result<()> {
        Err("secret".into())
    }
    async fn wiring(boot: Boot) -> Result<Service<Locks>> {
        let locks = boot.locks("orders")?;
        Ok(boot.service(locks).task("consume", consume).route("/orders/{id}", routing::get(pay)))
    }
    let builder = TestService::builder().set("spring.application.name", "orders");
    builder.set("quorate.locks.orders.wait", "30s").start(wiring).await.unwrap()
}

#[quorate_testkit::test]
async fn failing_task_is_named_without_its_error() {
    let service = start_with_failing_task().await;

    for path in ["/tasks", "/livez"] {
        let body = wait_for_text(service.management_url(path), "failing").await;
        assert!(body.contains("consume") && !body.contains("secret"), "{body}");
        assert_eq!(get(service.url(path)).await.0, 404);
    }
    assert_eq!(get(service.management_url("/actuator/health")).await, (200, r#"{"status":"UP"}"#.into()));
    service.stop().await.unwrap();
}

/// Returns the metrics after requests with unusual paths and methods.
async fn metrics_with_bounded_labels() -> String {
    let service = start_with_failing_task().await;
    for path in ["/orders/secret1", "/orders/secret2?secret", "/secret"] {
        get(service.url(path)).await;
        let request = http().request(Method::from_bytes(b"secret").unwrap(), service.url(path));
        request.header("content-type", "application/grpc").send().await.unwrap();
    }

    let text = wait_for_text(service.management_url("/metrics"), "quorate_task_restarts_total").await;
    let series = r#"_count{http_request_method="GET",http_response_status_code="200",http_route="/orders/{id}",url_scheme="http"}"#;
    assert!(text.contains(series) && !text.contains("secret"), "{text}");
    assert!(get(service.management_url("/actuator/prometheus")).await.1.contains(series));
    service.stop().await.unwrap();
    text
}

#[quorate_testkit::test]
async fn metrics_have_bounded_labels() {
    metrics_with_bounded_labels().await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: needs promtool"]
async fn metrics_pass_promtool() {
    let tools = peers::find(peers::DEPLOY);
    let text = metrics_with_bounded_labels().await;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    let mut promtool = Command::new(tools.join("bin/promtool"));
    let output = promtool.args(["check", "metrics"]).stdin(file.reopen().unwrap()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn starting_service_is_live_but_not_ready() {
    let ensemble = ensemble().await;
    let mut stock = Process::spawn(&ensemble, "stock", &[("CHILD_PAUSES", "1")]);

    eventually("liveness", async || stock.probe("/livez").await.0 == 200).await;
    assert_eq!(stock.probe("/readyz").await.0, 503);
    assert_eq!(stock.probe("/actuator/health/readiness").await, (503, r#"{"status":"OUT_OF_SERVICE"}"#.into()));
    assert_eq!(stock.probe("/tasks").await, (200, "[]".into()));

    stock.resume();
    stock.ready().await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn liveness_fails_while_the_runtime_of_a_service_without_tasks_is_blocked() {
    // Liveness fails after one session timeout. The test does not depend on keeping this short session.
    let ensemble = timeouts::ensemble(1).tick(Duration::from_secs(2)).start().await.unwrap();
    let mut stock = Process::spawn(&ensemble, "stock", &[("QUORATE_SESSION_TIMEOUT", "4s")]);
    stock.ready().await;

    let request = tokio::spawn(get(stock.url("/block")));
    eventually("the failure of liveness", async || stock.probe("/livez").await.0 == 503).await;
    assert_eq!(stock.probe("/actuator/health/liveness").await, (503, r#"{"status":"DOWN"}"#.into()));
    assert_eq!(stock.probe("/readyz").await.0, 503);
    assert_eq!(stock.probe("/metrics").await.0, 200);

    stock.resume();
    assert_eq!(request.await.unwrap().0, 200);
    eventually("liveness", async || stock.probe("/livez").await.0 == 200).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn log_follows_its_levels_and_has_each_cause_once() {
    let ensemble = ensemble().await;
    let levels = [
        ("LOGGING_LEVEL_ROOT", "WARN"),
        ("LOGGING_LEVEL_LOUD_CRATE", "DEBUG"),
        ("LOGGING_LEVEL_QUIET", "DEBUG"),
        ("RUST_LOG", "quiet=off"),
    ];
    let stock = Process::spawn(&ensemble, "stock", &levels);
    stock.ready().await;

    assert_eq!(get(stock.url("/fail")).await.0, 500);

    let log = stock.stop().await;
    for (text, count) in [("outer: inner", 1), ("loud line", 1), ("quiet line", 0), ("INFO", 0), ("\x1b", 0)] {
        assert_eq!(log.matches(text).count(), count, "{text:?} in {log}");
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn liveness_probe_responds_behind_more_idle_connections_than_the_limit() {
    let ensemble = ensemble().await;
    // The management port then has a limit of 16 connections, and none of them times out.
    let variables = [("CHILD_OPEN_FILES", "256"), ("SERVER_TOMCAT_CONNECTION_TIMEOUT", "-1")];
    let stock = Process::spawn(&ensemble, "stock", &variables);
    stock.ready().await;
    let mut idle = Vec::new();
    for _ in 0..260 {
        idle.push(soon("a connection", TcpStream::connect(("127.0.0.1", stock.management_port))).await.unwrap());
    }

    assert_eq!(soon("the probe", stock.probe("/livez")).await.0, 200);

    assert!(stock.stop().await.contains("connection limit reached"));
}

#[quorate_testkit::test]
async fn http_calls_are_measured_by_service_and_outcome() {
    async fn wiring(boot: Boot) -> Result<Service<()>> {
        let http = boot.http(["stock", "billing"]).await?;
        let call = async move || {
            assert_eq!(http.get("http://stock/items").send().await.unwrap().status(), 200);
            assert_eq!(http.get("http://stock/missing").send().await.unwrap().status(), 404);
            assert!(http.post("http://billing/bills").send().await.is_err());
        };
        Ok(boot.service(()).route("/call", routing::get(call)))
    }
    let stock = axum::Router::new().route("/items", routing::get(async || "[]"));
    let builder = TestService::builder().set("spring.application.name", "orders").stub("stock", stock);
    let service = builder.set("quorate.calls.billing.wait", "0s").start(wiring).await.unwrap();

    assert_eq!(get(service.url("/call")).await.0, 200);

    let text = get(service.management_url("/metrics")).await.1;
    for labels in [
        r#"http_request_method="GET",http_response_status_code="200",server_address="stock""#,
        r#"error_type="404",http_request_method="GET",http_response_status_code="404",server_address="stock""#,
        r#"error_type="_OTHER",http_request_method="POST",server_address="billing""#,
    ] {
        let series = format!(r#"http_client_request_duration_seconds_count{{{labels},server_port="80"}} 1"#);
        assert!(text.contains(&series), "no {series} in {text}");
    }
    // The conventions advise the first five, and the others are those of every duration.
    for bucket in ["0.075", "0.75", "2.5", "7.5", "10", "0.0005", "3600"] {
        assert!(text.contains(&format!(r#"server_port="80",le="{bucket}"}}"#)), "no {bucket} in {text}");
    }
}
