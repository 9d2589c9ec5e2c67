//! Gives the probes of an HTTP check the same script of responses on both servers, and compares each request and the
//! status that precedes it. Counting probes makes the comparison of thresholds independent of timing.

use std::{future::pending, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, Method, StatusCode, Uri},
    routing::any,
};
use parking_lot::Mutex;
use quorate_testkit::wait::soon;
use rand::{SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};
use tokio::{net::TcpListener, time::sleep};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::Server;
use crate::harness::Http;

const PROBES: usize = 9;

#[derive(Clone, Copy, Debug)]
enum Response {
    /// A redirect leads to a path that returns 200.
    Status(u16),
    /// Takes longer than the interval and the default timeout of Quorate's own checks.
    Slow,
    Never,
}

struct Endpoint {
    http: Http,
    id: String,
    script: Vec<Response>,
    /// The check's status and the request, for each probe.
    trace: Mutex<Vec<Value>>,
    registered: CancellationToken,
    finished: CancellationToken,
}

pub(super) async fn compare(seed: u64, consul: &Server, quorate: &Server) -> Result<(), String> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut check = json!({"Interval": "1s"});
    for (field, values) in [
        ("Status", json!([null, "passing", "warning", "critical"])),
        ("SuccessBeforePassing", json!([null, 0, 1, 2, 3])),
        ("FailuresBeforeCritical", json!([null, 0, 1, 2, 3])),
        ("DeregisterCriticalServiceAfter", json!([null, "1s"])),
        ("Timeout", json!([null, "4s"])),
        ("Method", json!([null, "GET", "HEAD", "POST"])),
        ("Body", json!([null, "{}"])),
        ("Header", json!([null, {"X-Example": ["a", "b"]}, {"Accept": ["text/html"], "User-Agent": ["test"]}])),
    ] {
        check[field] = values.as_array().unwrap().choose(rng).unwrap().clone();
    }
    let responses = [200, 204, 302, 307, 429, 429, 304, 404, 500, 503].map(Response::Status);
    let mut script: Vec<_> = (0..PROBES).map(|_| *responses.choose(rng).unwrap()).collect();
    script[PROBES / 2] = if check["Timeout"].is_null() { Response::Slow } else { Response::Never };

    let id = format!("p{seed}");
    let attempt = async || {
        let (theirs, ours) = tokio::join!(trace(consul, &id, &check, &script), trace(quorate, &id, &check, &script));
        match theirs.iter().zip(&ours).enumerate().find(|(_, (theirs, ours))| theirs != ours) {
            Some((probe, (theirs, ours))) => {
                Err(format!("seed {seed}: {check} after {:?}\n Consul: {theirs}\nQuorate: {ours}", &script[..probe]))
            }
            None => Ok(()),
        }
    };
    // On an overloaded machine, a probe can time out by accident. A real difference repeats.
    if attempt().await.is_ok() { Ok(()) } else { attempt().await }
}

async fn trace(server: &Server, id: &str, check: &Value, script: &[Response]) -> Vec<Value> {
    let endpoint = Arc::new(Endpoint {
        http: server.http.clone(),
        id: format!("service:{id}"),
        script: script.to_vec(),
        trace: Mutex::default(),
        registered: CancellationToken::new(),
        finished: CancellationToken::new(),
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut service = json!({"Name": id, "Address": "127.0.0.1", "Port": 1, "Check": check});
    service["Check"]["HTTP"] = format!("http://{}/health?full=1", listener.local_addr().unwrap()).into();
    let routes = Router::new().route("/health", any(respond)).route("/moved", any(async || ()));
    let _task =
        AbortOnDropHandle::new(tokio::spawn(axum::serve(listener, routes.with_state(endpoint.clone())).into_future()));

    server.put("service/register", &service).await.ok();
    endpoint.registered.cancel();
    soon(&format!("the probes of {service}"), endpoint.finished.cancelled()).await;
    server.put(&format!("service/deregister/{id}"), &Value::Null).await.ok();
    endpoint.trace.lock().clone()
}

async fn respond(
    State(endpoint): State<Arc<Endpoint>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, [(&'static str, &'static str); 1]) {
    endpoint.registered.cancelled().await;
    let status = endpoint.http.get("/v1/agent/checks").await.ok()[&endpoint.id]["Status"].take();
    let headers = ["accept", "user-agent", "x-example"].map(|name| headers.get_all(name).iter().collect::<Vec<_>>());
    let response = {
        let mut trace = endpoint.trace.lock();
        trace.push(json!([status, format!("{method} {uri} {headers:?} {body:?}")]));
        endpoint.script.get(trace.len() - 1).copied()
    };
    let status = match response {
        Some(Response::Status(status)) => status,
        Some(Response::Slow) => {
            sleep(Duration::from_millis(2500)).await;
            200
        }
        Some(Response::Never) => pending().await,
        None => {
            endpoint.finished.cancel();
            200
        }
    };
    (StatusCode::from_u16(status).unwrap(), [("location", "/moved")])
}
