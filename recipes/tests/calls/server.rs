//! A server in a child process. The child is this test binary, which runs the ignored test `serves`.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, OpenOptions},
    future::pending,
    io::{BufRead, BufReader, Write},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::{Path as Segment, State},
    http::StatusCode,
    routing::get,
};
use futures_util::stream;
use quorate::Client;
use quorate_recipes::{App, Instance};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpListener;
use tonic::{Request, Response, Status, transport::server::TcpIncoming};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health, HealthServer},
};

pub(crate) const SERVICE: &str = "payments";

/// While a file with one of these extensions exists next to its log of processed calls, a server has that fault.
pub(crate) const DEADLOCKED: &str = "deadlocked";
pub(crate) const UNHEALTHY: &str = "unhealthy";

const ARGUMENTS: &str = "QUORATE_TEST_SERVER";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Http,
}

/// How a server responds to calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behavior {
    Answers,
    /// Returns an error for every call.
    Refuses,
    /// Answers the first `ANSWERED` calls, and leaves the rest pending.
    Holds,
}

/// A server with `Behavior::Holds` answers this many calls, and prints "holding" at the next. Callers prefer servers with
/// few pending calls, so it cannot count on more.
const ANSWERED: usize = 5;

/// A server process, which is sent SIGKILL on drop.
pub(crate) struct Server {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Server {
    /// Starts a server that registers itself, and appends each call that it processes to the file `processed`.
    pub(crate) fn start(protocol: Protocol, manner: Behavior, id: &str, endpoint: &str, processed: &Path) -> Self {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["calls::server::serves", "--exact", "--ignored", "--nocapture"]);
        // Callers keep calling a killed server, so no other server may reuse its port.
        let port = quorate_sidecar::testing::free_port();
        command.env(ARGUMENTS, format!("{protocol:?} {manner:?} {id} {port} {endpoint} {}", processed.display()));
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self { child, output }
    }

    /// Waits until the server prints this line.
    pub(crate) fn says(&mut self, word: &str) {
        let mut line = String::new();
        while line.trim_end() != word {
            line.clear();
            assert_ne!(self.output.read_line(&mut line).unwrap(), 0, "the server exited before printing {word}");
        }
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub(crate) fn kill(mut self) {
        self.end();
    }

    pub(crate) fn pause(&self) {
        kill_process(Pid::from_child(&self.child), Signal::STOP).unwrap();
    }

    pub(crate) fn resume(&self) {
        kill_process(Pid::from_child(&self.child), Signal::CONT).unwrap();
    }

    /// Sends SIGTERM, and waits until the process has exited.
    pub(crate) fn terminate(mut self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        assert!(self.child.wait().unwrap().success());
    }

    fn end(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
    }
}

/// How often each call was processed.
pub(crate) fn processed(path: &Path) -> BTreeMap<String, usize> {
    let mut calls = BTreeMap::new();
    for call in fs::read_to_string(path).unwrap().lines() {
        *calls.entry(call.to_owned()).or_default() += 1;
    }
    calls
}

fn say(line: &str) {
    // Use a single write, so that lines are not interleaved.
    std::io::stdout().lock().write_all(format!("{line}\n").as_bytes()).unwrap();
}

struct Handler {
    manner: Behavior,
    path: PathBuf,
    processed: fs::File,
    calls: AtomicUsize,
}

impl Handler {
    fn has_fault(&self, fault: &str) -> bool {
        self.path.with_extension(fault).exists()
    }

    /// Returns whether the call succeeds.
    async fn handle(&self, call: &str) -> bool {
        while self.has_fault(DEADLOCKED) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        (&self.processed).write_all(format!("{call}\n").as_bytes()).unwrap();
        let before = self.calls.fetch_add(1, Ordering::Relaxed);
        if self.manner == Behavior::Holds && before >= ANSWERED {
            if before == ANSWERED {
                say("holding");
            }
            pending::<()>().await;
        }
        self.manner != Behavior::Refuses && !self.has_fault(UNHEALTHY)
    }
}

struct Checks(Arc<Handler>);

#[tonic::async_trait]
impl Health for Checks {
    type WatchStream = stream::Pending<Result<HealthCheckResponse, Status>>;

    async fn check(&self, call: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        match self.0.handle(&call.get_ref().service).await {
            true => Ok(Response::new(HealthCheckResponse { status: ServingStatus::Serving.into() })),
            false => Err(Status::unavailable("the disk is full")),
        }
    }

    async fn watch(&self, _: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(stream::pending()))
    }
}

async fn answer(State(handler): State<Arc<Handler>>, Segment(call): Segment<String>) -> (StatusCode, String) {
    match handler.handle(&call).await {
        true => (StatusCode::OK, call),
        false => (StatusCode::INTERNAL_SERVER_ERROR, "the disk is full".to_owned()),
    }
}

impl FromStr for Behavior {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::Answers, Self::Refuses, Self::Holds];
        all.into_iter().find(|manner| format!("{manner:?}") == text).ok_or(format!("unknown behavior {text}"))
    }
}

#[quorate_testkit::test(worker_threads = 2, real_time = "is a child process")]
#[ignore = "run as a child process by another test"]
async fn serves() {
    let arguments = env::var(ARGUMENTS).expect("this runs only as the child process of a test");
    let [protocol, manner, id, port, endpoint, processed] = arguments.splitn(6, ' ').collect::<Vec<_>>()[..] else {
        panic!("{arguments}")
    };
    let path = PathBuf::from(processed);
    let processed = OpenOptions::new().create(true).append(true).open(&path).unwrap();
    let handler = Arc::new(Handler { manner: manner.parse().unwrap(), path, processed, calls: AtomicUsize::new(0) });
    let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()))).await.unwrap();
    let address = listener.local_addr().unwrap();
    let client = Client::builder([endpoint]).session_timeout(Duration::from_secs(30)).connect().await.unwrap();
    let app = App::new(&client, Instance::builder(SERVICE).id(id).http(address)).drain_for(Duration::from_millis(100));
    let app =
        app.check("disk", || async { if handler.has_fault(UNHEALTHY) { Err("the disk is full") } else { Ok(()) } });
    let handler = handler.clone();
    let served = app.run(async |app| match protocol {
        "Http" => {
            let router = Router::new().route("/calls/{call}", get(answer).post(answer)).with_state(handler);
            axum::serve(listener, router)
                .with_graceful_shutdown(app.stopping())
                .await
                .map_err(|error| error.to_string())
        }
        _ => {
            let server = tonic::transport::Server::builder().add_service(HealthServer::new(Checks(handler)));
            let calls = TcpIncoming::from(listener);
            server.serve_with_incoming_shutdown(calls, app.stopping()).await.map_err(|error| error.to_string())
        }
    });
    served.await.unwrap();
}
