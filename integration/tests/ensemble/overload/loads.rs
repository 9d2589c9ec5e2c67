//! Clients that use as much of one resource as they can, and ignore rejections.

use std::{collections::VecDeque, net::SocketAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use quorate::{CancellationToken, Client, CreateMode};
use quorate_integration::{
    admin,
    cluster::Cluster,
    ensemble::Ensemble,
    eventually::SOON,
    load::connect_here,
    raw::{self, RawSession},
};
use quorate_wire::{ConnectRequest, GetPath, Request};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::memory::{SESSION_MS, names_the_limit, watch};

const WORKERS_PER_MEMBER: usize = 3;
const LARGE_PATH: &str = "/large";
static LARGE_VALUE: [u8; 500_000] = [0; 500_000];
/// The reads of the large value that each session sends without receiving the responses.
const UNREAD_RESPONSES: i32 = 100;
/// How long those sessions stay connected before new ones replace them.
const UNREAD_FOR: Duration = Duration::from_secs(10);
/// Keeps a worker within the file limit even if the member rejects nothing.
const CONNECTIONS_MAX: usize = 1_500;
/// Keeps rejected connections from using up the local ports.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    LargeValues,
    TinyNodes,
    EphemeralNodes,
    Watches,
    Sessions,
    UnreadGrpc,
    UnreadZooKeeper,
    HttpWaiters,
}

/// Creates the nodes that the loads need.
pub(super) async fn prepare(client: &Client) -> Result<()> {
    client.create("/load").await?;
    client.create(LARGE_PATH).data(LARGE_VALUE.as_slice()).await?;
    Ok(())
}

impl Load {
    /// Starts the workers, and returns when one has been rejected or has more unread responses than `limit`.
    pub(super) async fn saturate(self, cluster: &Cluster, members: &[u8], limit: u64) -> Result<JoinSet<()>> {
        let mut workers = JoinSet::new();
        let saturated = CancellationToken::new();
        for (number, id) in members.repeat(WORKERS_PER_MEMBER).into_iter().enumerate() {
            let endpoint = cluster.endpoint(id);
            let zookeeper = cluster.zookeeper_address(id);
            let http = cluster.http_address(id);
            workers.spawn(Worker { number, endpoint, zookeeper, http, limit, saturated: saturated.clone() }.run(self));
        }
        timeout(SOON, saturated.cancelled()).await.context("the load did not reach a limit")?;
        Ok(workers)
    }
}

struct Worker {
    number: usize,
    endpoint: String,
    zookeeper: SocketAddr,
    http: SocketAddr,
    limit: u64,
    saturated: CancellationToken,
}

impl Worker {
    async fn run(self, load: Load) {
        loop {
            let result = match load {
                Load::LargeValues => self.write_large_values().await,
                Load::TinyNodes => self.create_nodes(CreateMode::PersistentSequential).await,
                Load::EphemeralNodes => self.create_nodes(CreateMode::EphemeralSequential).await,
                Load::Watches => self.add_watches().await,
                Load::Sessions => self.open_sessions().await,
                Load::UnreadGrpc => self.ignore_grpc_responses().await,
                Load::UnreadZooKeeper => self.ignore_zookeeper_responses().await,
                Load::HttpWaiters => self.wait_over_http().await,
            };
            // Later errors are expected, because members restart.
            if let Err(error) = result
                && !self.saturated.is_cancelled()
            {
                println!("{load:?}: worker {} restarts: {error:#}", self.number);
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    fn record(&self, outcome: &impl std::fmt::Debug) {
        if !self.saturated.is_cancelled() && names_the_limit(outcome) {
            self.saturated.cancel();
        }
    }

    async fn connect(&self) -> Result<Client> {
        connect_here(vec![self.endpoint.clone()], Duration::from_millis(SESSION_MS.into())).await
    }

    /// Overwrites the values that fit, so that the log grows and snapshots are written while the tree is full.
    async fn write_large_values(&self) -> Result<()> {
        let client = &self.connect().await?;
        loop {
            let writes = (0..self.limit / 3 / LARGE_VALUE.len() as u64).map(|index| async move {
                let path = format!("/load/large-{}-{index}", self.number);
                let created = client.create(&path).data(LARGE_VALUE.as_slice()).await;
                self.record(&created);
                if matches!(created, Err(quorate::Error::NodeExists { .. })) {
                    _ = client.set(&path, LARGE_VALUE.as_slice()).await;
                }
            });
            join_all(writes).await;
        }
    }

    async fn create_nodes(&self, mode: CreateMode) -> Result<()> {
        let client = self.connect().await?;
        loop {
            let txn = |nodes: usize| (0..nodes).fold(client.txn(), |txn, _| txn.create("/load/n", "x").mode(mode));
            let results = join_all([200, 200, 200, 200, 20, 1].map(|nodes| txn(nodes).commit())).await;
            self.record(&results[0].as_ref().err());
        }
    }

    async fn add_watches(&self) -> Result<()> {
        let mut session = RawSession::open(&self.endpoint, SESSION_MS).await?;
        let mut seq = 0_u64;
        // Short paths have the most overhead, and long ones reach the limit sooner.
        let width = self.number % 2 * 1_000;
        loop {
            session.send(raw::heartbeat()).await?;
            for _ in 0..200 {
                let path = format!("/{}-{seq:0width$}", self.number);
                seq = session.send(watch(&path)).await?;
            }
            self.record(&session.reply_to(seq).await?);
        }
    }

    /// Abandons a session after each rejection, so that sessions without a connection accumulate too.
    async fn open_sessions(&self) -> Result<()> {
        let mut sessions = VecDeque::new();
        loop {
            match RawSession::open(&self.endpoint, SESSION_MS).await {
                Ok(session) => sessions.push_front(session),
                Err(error) => {
                    self.record(&raw::status_of(&error));
                    sessions.pop_back();
                    sleep(RECONNECT_PAUSE).await;
                }
            }
            sessions.truncate(CONNECTIONS_MAX);
        }
    }

    fn unread_sessions(&self) -> u64 {
        self.limit / (16 << 20)
    }

    async fn ignore_grpc_responses(&self) -> Result<()> {
        let mut sessions = Vec::new();
        for _ in 0..self.unread_sessions() {
            let mut session = RawSession::open(&self.endpoint, SESSION_MS).await?;
            for _ in 0..UNREAD_RESPONSES {
                // The member may already have closed the stream.
                _ = session.send(raw::get(LARGE_PATH)).await;
            }
            sessions.push(session);
        }
        self.saturated.cancel();
        sleep(UNREAD_FOR).await;
        Ok(())
    }

    async fn ignore_zookeeper_responses(&self) -> Result<()> {
        let connect = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout_ms: SESSION_MS as i32,
            session_id: 0,
            password: Bytes::from_static(&[0; 16]),
            read_only: Some(false),
        };
        let mut handshake = BytesMut::new();
        let mut reads = BytesMut::new();
        let mut streams = Vec::new();
        quorate_wire::frame(&mut handshake, |out| connect.encode(out));
        for xid in 1..=UNREAD_RESPONSES {
            Request::GetData(GetPath { path: LARGE_PATH.into(), watch: false }).encode(xid, &mut reads);
        }
        for _ in 0..self.unread_sessions() {
            let mut stream = TcpStream::connect(self.zookeeper).await?;
            stream.write_all(&handshake).await?;
            stream.read_i32().await.context("no response to the handshake")?;
            stream.write_all(&reads).await?;
            streams.push(stream);
        }
        self.saturated.cancel();
        sleep(UNREAD_FOR).await;
        Ok(())
    }

    async fn wait_over_http(&self) -> Result<()> {
        let route = format!("/api/v1/config?at=app-{}", self.number);
        let (status, view) = admin::call(self.http, &route, None, None).await?;
        ensure!(status == 200, "{status} {view}");
        let request =
            format!("GET {route}&index={}&wait_ms=600000 HTTP/1.1\r\nHost: {}\r\n\r\n", view["index"], self.http);
        let mut waiters = JoinSet::new();
        loop {
            let mut stream = TcpStream::connect(self.http).await?;
            // At its connection limit, the member closes the connection without a response.
            _ = stream.write_all(request.as_bytes()).await;
            let saturated = self.saturated.clone();
            waiters.spawn(async move {
                let mut status = [0_u8; 12];
                if stream.read_exact(&mut status).await.is_ok() && status.ends_with(b"429") {
                    saturated.cancel();
                }
                status
            });
            let finished =
                if waiters.len() < CONNECTIONS_MAX { waiters.try_join_next() } else { waiters.join_next().await };
            if let Some(status) = finished.transpose()? {
                ensure!(!status.ends_with(b"200"), "the index has changed");
                sleep(RECONNECT_PAUSE).await;
            }
        }
    }
}
