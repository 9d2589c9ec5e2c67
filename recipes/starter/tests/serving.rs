//! The limits of the server, and the client's middleware.

use axum::{
    Router,
    extract::State,
    http::{Extensions, HeaderMap},
    routing::get,
};
use futures_util::future::BoxFuture;
use quorate_starter::{
    Boot, CalledService, HttpClient, Result, Service,
    opentelemetry::KeyValue,
    reqwest::{Request, Response},
    reqwest_middleware::{self, ClientBuilder, Next},
    testing::{TestService, TestServiceBuilder},
};
use quorate_testkit::wait::soon;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic::transport::Endpoint;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

const SILENT: &str = "";
const HALF_A_REQUEST: &str = "GET / HTTP/1.1\r\nhost: a\r\n";
const ONE_REQUEST: &str = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const HALF_AN_UPLOAD: &str = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\na";

fn builder() -> TestServiceBuilder {
    TestService::builder().set("spring.application.name", "orders")
}

async fn wiring(boot: Boot) -> Result<Service<u32>> {
    boot.meter().u64_counter("orders.items").build().add(3, &[KeyValue::new("region", "eu")]);
    boot.client().metrics().count("orders:paid_total", &[]);
    for name in ["twice", "twice_total"] {
        boot.meter().u64_counter(name).build().add(1, &[KeyValue::new("1st:try", "yes")]);
    }
    let existing: Router = Router::new().route("/", get(async || "ok").post(async |body: String| body));
    Ok(boot.service(7).router(existing).grpc(tonic_health::server::health_reporter().1))
}

async fn open(url: &str, text: &str) -> TcpStream {
    let mut socket = TcpStream::connect(url.trim_start_matches("http://")).await.unwrap();
    socket.write_all(text.as_bytes()).await.unwrap();
    socket
}

#[quorate_testkit::test]
async fn open_grpc_streams_do_not_block_further_calls() {
    let (reporter, health) = tonic_health::server::health_reporter();
    let service = builder().start(async |boot: Boot| -> Result<_> { Ok(boot.service(()).grpc(health)) }).await.unwrap();
    let mut client = HealthClient::new(Endpoint::from_shared(service.url("/")).unwrap().connect().await.unwrap());

    let mut streams = Vec::new();
    for _ in 0..250 {
        streams.push(soon("a stream", client.watch(HealthCheckRequest::default())).await.unwrap());
    }

    soon("a call", client.check(HealthCheckRequest::default())).await.unwrap();
    drop(reporter);
}

#[quorate_testkit::test]
async fn idle_connections_are_closed_on_both_ports() {
    let service = builder().set("server.tomcat.connection-timeout", "200ms").start(wiring).await.unwrap();

    for url in [service.url(""), service.management_url("")] {
        for text in [SILENT, HALF_A_REQUEST, ONE_REQUEST, HALF_AN_UPLOAD] {
            // A reset also closes it.
            drop(soon("the server to close", open(&url, text).await.read_to_end(&mut Vec::new())).await);
        }
    }
}

#[quorate_testkit::test]
async fn keep_alive_timeout_applies_only_after_the_first_request() {
    let service = builder().set("server.tomcat.keep-alive-timeout", "100ms").start(wiring).await.unwrap();
    let mut slow = open(&service.url(""), HALF_A_REQUEST).await;
    // This takes the keep-alive timeout.
    for _ in 0..2 {
        drop(soon("the server to close", open(&service.url(""), ONE_REQUEST).await.read_to_end(&mut Vec::new())).await);
    }

    slow.write_all(b"\r\n").await.unwrap();

    let mut response = String::new();
    soon("the response", slow.read_to_string(&mut response)).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[quorate_testkit::test]
async fn idle_connections_yield_to_a_caller_at_the_limit() {
    for text in [SILENT, HALF_A_REQUEST, ONE_REQUEST] {
        let builder = builder().set("server.tomcat.max-connections", 1).set("server.tomcat.connection-timeout", -1);
        let service = builder.start(wiring).await.unwrap();
        let mut idle = open(&service.url(""), text).await;

        let response = soon("the response", service.http().get(service.url("/")).send()).await.unwrap();

        assert_eq!(response.text().await.unwrap(), "ok");
        drop(soon("the server to close", idle.read_to_end(&mut Vec::new())).await);
    }
}

#[quorate_testkit::test]
async fn metrics_include_those_of_the_application_and_the_process() {
    let service = builder().start(wiring).await.unwrap();

    let text = service.http().get(service.management_url("/metrics")).send().await.unwrap().text().await.unwrap();

    for series in [
        r#"orders_items_total{region="eu"} 3"#,
        "orders_paid_total 1",
        "process_cpu_seconds_total ",
        "quorate_connected 1",
    ] {
        assert!(text.contains(series), "no {series} in {text}");
    }
    assert_eq!(text.matches(r#"twice_total{key_1st_try="yes"} 1"#).count(), 1, "{text}");
}

fn name_the_callee<'a>(
    mut request: Request,
    extensions: &'a mut Extensions,
    next: Next<'a>,
) -> BoxFuture<'a, reqwest_middleware::Result<Response>> {
    let callee = extensions.get::<CalledService>().map_or("outside", CalledService::name);
    request.headers_mut().insert("callee", callee.parse().unwrap());
    next.run(request, extensions)
}

#[quorate_testkit::test]
async fn middleware_runs_for_declared_services_and_other_hosts() {
    let echo = get(async |headers: HeaderMap| format!("{:?}", headers.get("callee")));
    let stock = Router::new().route("/echo", echo.clone());
    let wiring = async |boot: Boot| -> Result<_> {
        let http = ClientBuilder::from_client(boot.http(["stock"]).await?).with(name_the_callee).build();
        let call = async |State(http): State<HttpClient>, url: String| {
            http.get(url).send().await.unwrap().text().await.unwrap()
        };
        Ok(boot.service(http).route("/call", get(call)).router(Router::new().route("/echo", echo)))
    };
    let service = builder().stub("stock", stock).start(wiring).await.unwrap();

    for (url, callee) in [("http://stock/echo".to_owned(), "stock"), (service.url("/echo"), "outside")] {
        let response = service.http().get(service.url("/call")).body(url).send().await.unwrap();

        assert_eq!(response.text().await.unwrap(), format!("Some({callee:?})"));
    }
}

/// Sends the request without the environment's proxy, and wraps its error.
fn wrap_error<'a>(
    request: Request,
    _: &'a mut Extensions,
    _: Next<'a>,
) -> BoxFuture<'a, reqwest_middleware::Result<Response>> {
    Box::pin(async {
        let response = reqwest::Client::builder().no_proxy().build()?.execute(request).await;
        let response = response.map_err(reqwest_middleware::Error::from);
        Ok(anyhow::Context::context(response, "the call failed")?)
    })
}

#[quorate_testkit::test(real_time = "needs a name without a dot that does not resolve")]
async fn failed_lookup_is_recognized_inside_the_error_of_a_middleware() {
    let wiring = async |boot: Boot| -> Result<_> {
        let http = ClientBuilder::from_client(boot.http(["stock"]).await?).with(wrap_error).build();
        let call = async |State(http): State<HttpClient>| {
            http.get(crate::startup::unresolvable_url()).send().await.unwrap_err().to_string()
        };
        Ok(boot.service(http).route("/call", get(call)))
    };
    let service = builder().start(wiring).await.unwrap();

    let error = service.http().get(service.url("/call")).send().await.unwrap().text().await.unwrap();

    assert!(error.contains("it is not declared"), "{error}");
}
