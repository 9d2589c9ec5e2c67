//! How errors, panics and rejections become responses.

use std::{io, time::Duration};

use quorate_recipes::{Error as RecipeError, ServiceView, discovery::RoundRobin};
use quorate_starter::{
    Boot, Error, LockError, Locks, Problem, Result, Service,
    axum::{
        self, Extension, Json,
        extract::{Path, Query},
        http::StatusCode,
        routing::{get, post},
    },
    testing::TestService,
};
use serde_json::Value;
use tonic::{
    Code, Request, Status,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Endpoint,
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use super::http;

#[derive(Clone)]
struct Panics;

impl Interceptor for Panics {
    fn call(&mut self, _: Request<()>) -> Result<Request<()>, Status> {
        panic!("secret")
    }
}

async fn panics() -> StatusCode {
    panic!("secret")
}

async fn wiring(boot: Boot) -> Result<Service<()>> {
    Ok(boot
        .service(())
        .route("/json", post(|_: Json<u32>| async {}))
        .route("/path/{id}", get(|_: Path<u32>| async {}))
        .route("/query", get(|_: Query<Vec<(String, u32)>>| async {}))
        .route("/extension", get(|_: Extension<Panics>| async {}))
        .route("/panic", get(panics))
        .route("/error", get(|| async { Problem::from(io::Error::other("secret")) }))
        .route("/problem", get(|| async { Problem::new(StatusCode::GONE, "the order has expired") }))
        .route("/own/404", get(|| async { StatusCode::NOT_FOUND }))
        .route("/own/405", get(|| async { (StatusCode::METHOD_NOT_ALLOWED, [("allow", "PUT")]) }))
        .route("/own/400", get(|| async { (StatusCode::BAD_REQUEST, "own text") }))
        .grpc(InterceptedService::new(tonic_health::server::health_reporter().1, Panics)))
}

async fn start() -> TestService {
    TestService::builder().set("spring.application.name", "orders").start(wiring).await.unwrap()
}

#[quorate_testkit::test]
async fn errors_panics_and_rejections_become_problems() {
    let service = start().await;
    let get = |path: &str| http().get(service.url(path));
    let json =
        |body: &'static str| http().post(service.url("/json")).header("content-type", "application/json").body(body);

    for (request, status, detail) in [
        (get("/missing"), 404_u16, "no route"),
        (get("/json"), 405, "method"),
        (http().post(service.url("/json")), 415, "Content-Type"),
        (json("x"), 400, "JSON"),
        (json("true"), 422, "boolean"),
        (get("/path/x"), 400, "Cannot parse"),
        (get("/query?a=x"), 400, "query string"),
        (get("/problem"), 410, "the order has expired"),
        (get("/extension"), 500, "internal error"),
        (get("/panic"), 500, "internal error"),
        (get("/error"), 500, "internal error"),
    ] {
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), status, "{response:?}");
        assert_eq!(response.headers()["content-type"], "application/problem+json", "{response:?}");
        assert_eq!(response.headers().contains_key("allow"), status == 405);
        let text = response.text().await.unwrap();
        let body: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(body["status"], status);
        assert!(body["detail"].as_str().unwrap().contains(detail) && !text.contains("secret"), "{text}");
    }
    service.stop().await.unwrap();
}

#[quorate_testkit::test]
async fn deliberate_responses_are_unchanged() {
    let service = start().await;

    for (status, body) in [(404, ""), (405, ""), (400, "own text")] {
        assert_eq!(super::get(service.url(&format!("/own/{status}"))).await, (status, body.to_owned()));
    }
    service.stop().await.unwrap();
}

#[quorate_testkit::test]
async fn grpc_panic_is_internal_and_an_unknown_service_is_unimplemented() {
    let service = start().await;
    let channel = Endpoint::from_shared(service.url("/")).unwrap().connect().await.unwrap();

    let status = HealthClient::new(channel).check(HealthCheckRequest::default()).await.unwrap_err();
    let unknown = http().post(service.url("/a.B/C")).header("content-type", "application/grpc").send().await.unwrap();

    assert_eq!((status.code(), status.message()), (Code::Internal, "internal error; see the service's log"));
    assert_eq!(unknown.headers()["grpc-status"], "12");
    let series = concat!(
        r#"_count{error_type="INTERNAL",rpc_method="grpc.health.v1.Health/Check","#,
        r#"rpc_status_code="INTERNAL","#,
        r#"rpc_system_name="grpc"} 1"#
    );
    super::wait_for_text(service.management_url("/metrics"), series).await;
    service.stop().await.unwrap();
}

#[quorate_testkit::test]
async fn busy_lock_is_409_and_interrupted_work_is_504() {
    let service = start().await;
    let client = service.client().clone();
    let locks = Locks::new(&client, "/secret").unwrap().wait(Duration::ZERO).run_within(Duration::from_millis(1));
    let guard = locks.mutex("held").lock().await.unwrap();

    for (key, status, code) in [("held", 409, Code::Aborted), ("free", 504, Code::DeadlineExceeded)] {
        let error = locks.run(key, |_| std::future::pending::<Result<(), LockError>>()).await.unwrap_err();
        assert_problem(anyhow::Error::new(error).into(), status, code);
    }
    drop(guard);
    service.stop().await.unwrap();
}

#[quorate_testkit::test]
async fn only_an_operation_without_effect_is_reported_as_retryable() {
    let timeout = |ambiguous| quorate::Error::Timeout { op: "secret", after: Duration::ZERO, ambiguous };
    let lost = || RecipeError::Lost { path: "/secret".into(), reason: quorate::LostReason::NodeDeleted };
    let responded = |status: u16| {
        let response = axum::http::Response::builder().status(status).body("").unwrap();
        reqwest::Response::from(response).error_for_status().unwrap_err()
    };
    let no_instances = ServiceView::fixed("secret", []).balancer(RoundRobin).pick().map(drop).unwrap_err();

    assert_wrapped(|| timeout(false), 503, Code::Unavailable);
    assert_wrapped(|| reqwest_middleware::Error::middleware(no_instances.clone()), 503, Code::Unavailable);
    assert_wrapped(|| timeout(true), 504, Code::DeadlineExceeded);
    assert_wrapped(|| RecipeError::from(timeout(true)), 504, Code::DeadlineExceeded);
    assert_wrapped(lost, 504, Code::DeadlineExceeded);
    assert_wrapped(|| reqwest_middleware::Error::from(responded(504)), 504, Code::DeadlineExceeded);
    assert_wrapped(|| Status::cancelled("secret"), 504, Code::DeadlineExceeded);
    assert_wrapped(|| responded(503), 502, Code::Unknown);
    assert_wrapped(|| Status::unavailable("secret"), 502, Code::Unknown);
    assert_wrapped(|| quorate::internal::no_auth("/secret"), 500, Code::Internal);
}

/// Checks an error on its own, in a box, and in an `anyhow::Error` with and without context.
#[track_caller]
fn assert_wrapped<E: std::error::Error + Send + Sync + 'static>(error: impl Fn() -> E, status: u16, code: Code) {
    assert_problem(Problem::from(error()), status, code);
    assert_problem(Problem::from(Error::from(error())), status, code);
    assert_problem(Problem::from(anyhow::Error::new(error())), status, code);
    assert_problem(Problem::from(anyhow::Error::new(error()).context("secret")), status, code);
}

#[track_caller]
fn assert_problem(problem: Problem, status: u16, code: Code) {
    assert_eq!(problem.status(), status, "{problem:?}");
    let sent = Status::from(problem);
    assert!(sent.code() == code && !format!("{sent:?}").contains("secret"), "{sent:?}");
}

#[test]
fn cause_omits_the_user_info_and_query_of_urls() {
    let error = anyhow::anyhow!("https://stock#secret").context("bad url (http://me:secret@stock/a@b?key=secret)");

    let problem = format!("{:?}", Problem::from(error));

    assert!(problem.contains(r#"cause: Some("bad url (http://stock/a@b): https://stock")"#), "{problem}");
}
