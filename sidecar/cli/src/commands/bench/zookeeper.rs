//! A benchmark session over the ZooKeeper protocol. It keeps its overhead minimal, because the load generator shares
//! the machine with the servers.

use std::{
    io,
    ops::Range,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_tls::Connector;
use quorate_wire::{
    Acl, Create, CreateKind, Delete, ErrorCode, GetPath, MultiOp, OpResult, Request, Response, SetData, SetWatches,
    create_flags,
};
use tokio::time::timeout;

use super::op::{Done, Op, broken, key};
use crate::{
    exit::Failure,
    zookeeper::{Connection, Heard, SECURED},
};

/// The connection counts as failed if the server sends nothing for this long while a request is in flight.
const WITHIN: Duration = Duration::from_secs(60);
const CLOSE_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct ZookeeperSession {
    connection: Connection<Note>,
    server: String,
    /// The error of a linearizable read's `sync`, kept until the read itself is answered.
    refused: Option<ErrorCode>,
    /// The number of watch events received and not yet consumed.
    events: usize,
    pongs: usize,
    acl: Vec<Acl>,
}

/// The context of a request, which is returned with its response.
#[derive(Clone, Copy, Debug)]
enum Note {
    /// The `sync` that precedes a linearizable read.
    Sync,
    Op {
        slot: usize,
        since: Instant,
        /// The expected size of the data, for reads.
        bytes: Option<usize>,
    },
    /// A request whose caller waits for the response directly.
    Call,
}

impl ZookeeperSession {
    pub(super) async fn open(
        server: &str,
        session_timeout: Duration,
        auth: Option<&str>,
        tls: Option<&Connector>,
    ) -> io::Result<Self> {
        let (server, tls) = match server.strip_prefix(SECURED) {
            Some(server) => (server, tls),
            None => (server, None),
        };
        let timeout_ms = i32::try_from(session_timeout.as_millis()).unwrap_or(i32::MAX);
        let opened = timeout(WITHIN, Connection::open(server, tls, timeout_ms, false)).await;
        let (connection, _granted) = opened.map_err(|_| no_response())??;
        let acl = vec![Acl { permissions: 31, scheme: "world".into(), id: Some("anyone".into()) }];
        let mut session = Self { connection, server: server.into(), refused: None, events: 0, pongs: 0, acl };
        if let Some(auth) = auth {
            let auth = Bytes::copy_from_slice(auth.as_bytes());
            let taken = session.call(Request::Auth { scheme: "digest".into(), credential: auth }).await?;
            taken.map_err(|code| io::Error::other(format!("authentication failed: {code}")))?;
        }
        Ok(session)
    }

    fn creation<'a>(&self, path: &'a str, data: Bytes, flags: i32) -> Create<'a> {
        let acl = self.acl.clone();
        Create { kind: CreateKind::Create, path: path.into(), data: Some(data), acl, flags, ttl_ms: 0 }
    }

    /// Starts an operation. [`ZookeeperSession::next`] returns its result.
    pub(super) fn start(&mut self, op: &Op, slot: usize, since: Instant) {
        let mut bytes = None;
        let request = match op {
            Op::Create { path, data, ephemeral, sequential } => {
                let flags = match (ephemeral, sequential) {
                    (false, false) => create_flags::PERSISTENT,
                    (true, false) => create_flags::EPHEMERAL,
                    (false, true) => create_flags::PERSISTENT_SEQUENTIAL,
                    (true, true) => create_flags::EPHEMERAL_SEQUENTIAL,
                };
                Request::Create(self.creation(path, data.clone(), flags))
            }
            Op::CreateAll { folder, keys, data } => {
                let paths: Vec<_> = keys.clone().map(|at| key(folder, at)).collect();
                let creations = paths.iter().map(|path| {
                    let creation = self.creation(path, data.clone(), create_flags::PERSISTENT);
                    MultiOp::Create(creation)
                });
                let request = Request::Multi(creations.collect());
                return self.connection.ask(&request, Note::Op { slot, since, bytes });
            }
            Op::Set { path, data } => {
                Request::SetData(SetData { path: (&**path).into(), data: Some(data.clone()), version: -1 })
            }
            Op::Get { path, linearizable, bytes: expected } => {
                bytes = Some(*expected);
                if *linearizable {
                    self.connection.ask(&Request::Sync { path: Some((&**path).into()) }, Note::Sync);
                }
                Request::GetData(GetPath { path: (&**path).into(), watch: false })
            }
            Op::Delete { path } => Request::Delete(Delete { path: path.into(), version: -1 }),
        };
        self.connection.ask(&request, Note::Op { slot, since, bytes });
    }

    /// Sends the started operations and waits for at least one result. Waits forever if none is in flight.
    ///
    /// Cancel safe.
    pub(super) async fn next(&mut self, done: &mut Vec<Done>) -> io::Result<()> {
        if self.connection.unanswered() == 0 {
            return std::future::pending().await;
        }
        let before = done.len();
        loop {
            while let Some((note, result)) = self.hear()? {
                match note {
                    Note::Sync => self.refused = result.err(),
                    Note::Op { slot, since, bytes } => {
                        let result = self.refused.take().map_or(result, Err);
                        done.push(Done { slot, since, outcome: checked(result, bytes) });
                    }
                    Note::Call => {}
                }
            }
            if done.len() > before {
                return Ok(());
            }
            self.exchange().await?;
        }
    }

    /// [`Connection::exchange`] with a timeout, and the server's address in its errors.
    async fn exchange(&mut self) -> io::Result<()> {
        let result = timeout(WITHIN, self.connection.exchange()).await.unwrap_or_else(|_| Err(no_response()));
        result.map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> io::Error {
        io::Error::other(format!("the connection to {} failed: {error}", self.server))
    }

    /// Returns the next buffered response, and counts the watch events and heartbeat responses before it.
    fn hear(&mut self) -> io::Result<Option<(Note, Result<Response, ErrorCode>)>> {
        loop {
            match self.connection.hear().map_err(|error| self.failed(&error))? {
                None => return Ok(None),
                Some(Heard::Response(note, result)) => return Ok(Some((note, result))),
                Some(Heard::Event) => self.events += 1,
                Some(Heard::Pong) => self.pongs += 1,
            }
        }
    }

    /// Sends a request and waits for its response. No other request may be in flight.
    async fn call(&mut self, request: Request<'_>) -> io::Result<Result<Response, ErrorCode>> {
        self.connection.ask(&request, Note::Call);
        loop {
            if let Some((_, result)) = self.hear()? {
                return Ok(result);
            }
            self.exchange().await?;
        }
    }

    pub(super) async fn children(&mut self, path: &str) -> io::Result<Vec<String>> {
        match self.call(Request::GetChildren(GetPath { path: path.into(), watch: false })).await? {
            Ok(Response::Names(names)) => Ok(names),
            other => Err(io::Error::other(format!("failed to list {path}: {}", unexpected(&other)))),
        }
    }

    /// Creates an ephemeral sequential node and returns its path.
    pub(super) async fn create_sequential(&mut self, path: &str) -> io::Result<String> {
        let create = self.creation(path, Bytes::new(), create_flags::EPHEMERAL_SEQUENTIAL);
        match self.call(Request::Create(create)).await? {
            Ok(Response::Path(Some(path))) => Ok(path),
            other => Err(io::Error::other(format!("failed to create {path}: {}", unexpected(&other)))),
        }
    }

    /// Returns whether the node exists, and if so sets a watch on it.
    pub(super) async fn watch(&mut self, path: &str) -> io::Result<bool> {
        match self.call(Request::GetData(GetPath { path: path.into(), watch: true })).await? {
            Ok(Response::Data { .. }) => Ok(true),
            Err(ErrorCode::NO_NODE) => Ok(false),
            other => Err(io::Error::other(format!("failed to watch {path}: {}", unexpected(&other)))),
        }
    }

    /// Sets existence watches on the nonexistent nodes with these key numbers.
    pub(super) async fn watch_absent(&mut self, folder: &str, keys: Range<usize>) -> Result<(), Failure> {
        for at in keys {
            let path = key(folder, at).into();
            self.connection.ask(&Request::Exists(GetPath { path, watch: true }), Note::Call);
        }
        self.answers(folder, |answer| matches!(answer, Err(ErrorCode::NO_NODE))).await
    }

    /// Restores those existence watches with `SetWatches`, as a client does after reconnecting.
    pub(super) async fn watch_again(&mut self, folder: &str, keys: Range<usize>) -> Result<(), Failure> {
        let exist = keys.map(|at| key(folder, at).into()).collect();
        let data = Vec::new();
        let child = Vec::new();
        let persistent = Vec::new();
        let recursive = Vec::new();
        let watches = SetWatches { relative_zxid: i64::MAX, data, exist, child, persistent, recursive };
        self.connection.ask(&Request::SetWatches(watches), Note::Call);
        self.answers(folder, |answer| matches!(answer, Ok(Response::Empty))).await
    }

    /// Waits for all outstanding responses, and fails if `as_it_must` rejects one.
    async fn answers(
        &mut self,
        folder: &str,
        as_it_must: impl Fn(&Result<Response, ErrorCode>) -> bool,
    ) -> Result<(), Failure> {
        while self.connection.unanswered() > 0 {
            match self.hear().map_err(broken)? {
                Some((_, answer)) if as_it_must(&answer) => {}
                Some((_, answer)) => {
                    return Err(super::op::rejected(&format!("set watches under {folder}"), unexpected(&answer)));
                }
                None => self.exchange().await.map_err(broken)?,
            }
        }
        Ok(())
    }

    /// Waits for the next event.
    pub(super) async fn event(&mut self) -> io::Result<()> {
        loop {
            if self.events > 0 {
                self.events -= 1;
                return Ok(());
            }
            if self.hear()?.is_none() && self.events == 0 {
                self.exchange().await?;
            }
        }
    }

    /// Sends a heartbeat and waits for the response.
    pub(super) async fn ping(&mut self) -> io::Result<()> {
        self.connection.ping();
        loop {
            if self.pongs > 0 {
                self.pongs -= 1;
                return Ok(());
            }
            if self.hear()?.is_none() && self.pongs == 0 {
                self.exchange().await?;
            }
        }
    }

    pub(super) async fn close(mut self) {
        // If closing fails, the session expires.
        let _ = timeout(CLOSE_WITHIN, self.call(Request::CloseSession)).await;
    }
}

fn no_response() -> io::Error {
    io::Error::other(format!("no response within {WITHIN:?}"))
}

/// Checks that the operation succeeded, and that a read returned the expected number of bytes.
fn checked(result: Result<Response, ErrorCode>, bytes: Option<usize>) -> Result<(), String> {
    match (result, bytes) {
        (Err(code), _) => Err(format!("the server returned the error {code:?}")),
        (Ok(Response::Data { data, .. }), Some(bytes)) => {
            let came = data.map_or(0, |data| data.len());
            if came == bytes { Ok(()) } else { Err(format!("read {came} bytes of data, expected {bytes}")) }
        }
        (Ok(Response::Multi(results)), None) => {
            let codes = results.iter().filter_map(|result| match result {
                OpResult::Failed(code) => Some(*code),
                _ => None,
            });
            // The operations before the one that failed report `OK`.
            let refused = codes.min_by_key(|code| *code == ErrorCode::OK);
            refused.map_or(Ok(()), |code| Err(format!("the server rejected the multi with the error {code}")))
        }
        (Ok(_), None) => Ok(()),
        (Ok(other), Some(_)) => Err(format!("unexpected response: {other:?}")),
    }
}

fn unexpected(answer: &Result<Response, ErrorCode>) -> String {
    match answer {
        Ok(_) => "unexpected response".into(),
        Err(code) => format!("the server returned the error {code}"),
    }
}
