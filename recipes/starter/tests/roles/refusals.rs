//! How the starter responds after a handler has been refused a role.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use axum::{
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::post,
};
use quorate_recipes::task::describe;
use quorate_starter::{
    Boot, Locks, Problem, Result, RoleError, Roles, Service,
    testing::{TestService, TestServiceBuilder},
};
use quorate_testkit::wait::{eventually, soon};

use super::idle;

#[derive(Clone)]
struct Orders {
    roles: Roles,
    locks: Locks,
    /// The requests that the replicas have started to handle.
    handled: Arc<AtomicUsize>,
}

async fn handle(State(Orders { roles, locks, handled }): State<Orders>, Path(variant): Path<String>) -> Response {
    handled.fetch_add(1, Relaxed);
    let require = |role| roles.as_leader(role, async |_| Ok::<_, RoleError>(()));
    match variant.as_str() {
        "anyhow" => roles.as_leader("relay", async |_| anyhow::Ok(())).await.map_err(Problem::from).into_response(),
        "boxed" => roles.as_leader("relay", async |_| Result::<_>::Ok(())).await.map_err(Problem::from).into_response(),
        "text" => require("relay").await.map_err(|error| (StatusCode::BAD_REQUEST, describe(error))).into_response(),
        "spawned" => tokio::spawn(require("relay")).await.unwrap().map_err(|_| StatusCode::CONFLICT).into_response(),
        "grpc" => require("relay").await.map_err(|_| tonic::Status::internal("").into_http::<String>()).into_response(),
        "fallback" => require("relay").await.map_or(StatusCode::ACCEPTED, |()| StatusCode::OK).into_response(),
        "after-role" => {
            require("relay").await.unwrap();
            require("other").await.map_err(Problem::from).into_response()
        }
        "after-lock" => {
            locks.run("key", async |_| anyhow::Ok(())).await.unwrap();
            require("other").await.map_err(Problem::from).into_response()
        }
        "in-lock" => {
            let required = require("other");
            locks.run("key", async |_| Ok::<_, Problem>(required.await?)).await.into_response()
        }
        "in-lock-task" => {
            let work = async move |_| roles.as_leader("other", async |_| Ok::<_, Problem>(())).await;
            locks.run("key", work).await.into_response()
        }
        "before-guard" => {
            let refused = require("other").await;
            let _guard = locks.mutex("key").lock().await.unwrap();
            refused.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR).into_response()
        }
        "after-spawned-lock" => {
            tokio::spawn(locks.run("key", async |_| anyhow::Ok(()))).await.unwrap().unwrap();
            require("other").await.map_err(Problem::from).into_response()
        }
        "all-spawned" => {
            let work = async move {
                roles.as_leader("relay", async |_| Ok::<_, Problem>(())).await?;
                roles.as_leader("other", async |_| Ok::<_, Problem>(())).await
            };
            tokio::spawn(work).await.unwrap().into_response()
        }
        "after-role-grpc" => {
            require("relay").await.unwrap();
            tonic::Status::from(require("other").await.unwrap_err()).into_http::<String>().into_response()
        }
        _ => unreachable!("{variant}"),
    }
}

async fn start(builder: TestServiceBuilder, handled: &Arc<AtomicUsize>) -> TestService {
    let handled = handled.clone();
    let wiring = async move |boot: Boot| -> Result<Service<Orders>> {
        Ok(boot
            .service(Orders { roles: boot.roles(), locks: boot.locks("orders")?, handled })
            .leader("relay", async |_, hold| idle(&hold).await)
            .route("/plain/{variant}", post(handle))
            .route("/forwarded/{variant}", boot.forwarding().await?.route(post(handle))))
    };
    builder.set("spring.application.name", "orders").start(wiring).await.unwrap()
}

/// Returns the leader, a follower and their count of handled requests.
async fn replicas() -> (TestService, TestService, Arc<AtomicUsize>) {
    let handled = Arc::default();
    let leader = start(TestService::builder(), &handled).await;
    let follower = start(leader.replica(), &handled).await;
    (leader, follower, handled)
}

/// Returns the status, the gRPC status, and whether the response is a refusal.
async fn send(replica: &TestService, path: &str) -> (u16, Option<String>, bool) {
    let response = replica.http().post(replica.url(path)).send().await.unwrap();
    let code = response.headers().get("grpc-status").map(|code| code.to_str().unwrap().to_owned());
    (response.status().as_u16(), code, response.headers().contains_key(RoleError::HEADER))
}

#[quorate_testkit::test]
async fn refusal_does_not_depend_on_the_error_type() {
    let (_leader, follower, _) = replicas().await;

    for variant in ["anyhow", "boxed", "text", "spawned"] {
        assert_eq!(send(&follower, &format!("/plain/{variant}")).await, (421, None, true), "{variant}");
        assert_eq!(send(&follower, &format!("/forwarded/{variant}")).await, (200, None, false), "{variant}");
    }
    assert_eq!(send(&follower, "/plain/grpc").await, (200, Some("9".into()), true));
    assert_eq!(send(&follower, "/forwarded/grpc").await, (200, None, false));
}

#[quorate_testkit::test]
async fn handler_that_recovers_from_a_refusal_keeps_its_response() {
    let (_leader, follower, handled) = replicas().await;

    assert_eq!(send(&follower, "/forwarded/fallback").await, (202, None, false));
    assert_eq!(handled.load(Relaxed), 1);
}

#[quorate_testkit::test]
async fn request_that_has_worked_under_a_role_or_a_lock_is_never_refused() {
    let (leader, _follower, handled) = replicas().await;

    for (variant, status, code) in [
        ("after-role", 504, None),
        ("after-lock", 504, None),
        ("in-lock", 504, None),
        ("in-lock-task", 504, None),
        ("after-spawned-lock", 504, None),
        ("all-spawned", 504, None),
        ("before-guard", 500, None),
        ("after-role-grpc", 200, Some("4".to_owned())),
    ] {
        for route in ["plain", "forwarded"] {
            let response = send(&leader, &format!("/{route}/{variant}")).await;

            assert_eq!((response, handled.swap(0, Relaxed)), ((status, code.clone(), false), 1), "{route}/{variant}");
        }
    }
}

#[quorate_testkit::test]
async fn replica_that_shuts_down_stops_waiting_for_a_holder_in_time_to_respond() {
    const REGISTER: &str = "spring.cloud.zookeeper.discovery.register";
    let handled = Arc::default();
    let hidden = start(TestService::builder().set(REGISTER, false), &handled).await;
    let builder = hidden.replica().set(REGISTER, true).set("spring.lifecycle.timeout-per-shutdown-phase", "6s");
    let replica = start(builder, &handled).await;
    let request = tokio::spawn(replica.http().post(replica.url("/forwarded/anyhow")).send());
    eventually("the request", async || handled.load(Relaxed) > 0).await;

    replica.stop().await.unwrap();

    let response = soon("the response", request).await.unwrap().unwrap().text().await.unwrap();
    assert!(response.contains(r#""status":503"#), "{response}");
}
