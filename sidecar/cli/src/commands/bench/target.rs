//! The servers under test, and a session with them that hides the protocol from the workloads.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future};
use quorate::{Admin, Error, Tls};
use quorate_tls::Connector;
use serde::Serialize;

use super::{
    grpc::GrpcSession,
    op::{Done, Op, broken, key, rejected, sequential_path},
    zookeeper::ZookeeperSession,
};
use crate::{
    exit::{Exit, Failure},
    signals::LEAVING_MAX,
};

const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of sessions that are opened concurrently.
pub(super) const CONNECTING_MAX: usize = 64;
/// The heartbeat interval of idle sessions, which would otherwise expire over the ZooKeeper protocol.
pub(super) const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(10);
/// The maximum number of nodes and bytes in one transaction. ZooKeeper's default request limit is 1 MiB.
const TOGETHER_MAX: usize = 100;
const TOGETHER_BYTES: usize = 512 * 1024;
/// The overhead of a node in a transaction, in addition to its data.
const NODE_BYTES: usize = 200;
/// The maximum number of concurrent deletes.
const DELETING_MAX: usize = 256;

/// The servers under test. Sessions are assigned to them round-robin.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) protocol: Protocol,
    pub(super) servers: Vec<String>,
    /// The `USER:PASSWORD` with which all sessions authenticate.
    pub(super) auth: Option<String>,
    /// For servers with `https://`.
    pub(super) tls: Tls,
    /// For servers with `zookeepers://`.
    pub(super) connector: Option<Arc<Connector>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Protocol {
    Grpc,
    Zookeeper,
}

/// A session and its connection.
pub(super) enum Session {
    Grpc(GrpcSession),
    Zookeeper(Box<ZookeeperSession>),
}

impl Target {
    /// Waits until no server accepts writes.
    pub(super) async fn unserved(&self) {
        while self.is_served().await {
            tokio::time::sleep(LEAVING_MAX).await;
        }
    }

    /// Whether any server accepts writes, as far as a quick probe can tell.
    async fn is_served(&self) -> bool {
        match self.protocol {
            Protocol::Grpc => {
                let is_ready = async |server: &String| {
                    let admin = Admin::new([server])?.tls(self.tls.clone());
                    match tokio::time::timeout(LEAVING_MAX, admin.status()).await {
                        Ok(status) => Ok(status?.ready),
                        // A slow server may still accept writes.
                        Err(_slow) => Ok::<_, Error>(true),
                    }
                };
                let ready = future::join_all(self.servers.iter().map(is_ready)).await;
                ready.into_iter().any(|ready| ready.unwrap_or(false))
            }
            Protocol::Zookeeper => match tokio::time::timeout(LEAVING_MAX, self.connect_any()).await {
                Ok(Ok(session)) => {
                    session.close().await;
                    true
                }
                Ok(Err(_refused)) => false,
                Err(_slow) => true,
            },
        }
    }

    pub(super) async fn connect(&self, session: usize) -> Result<Session, Failure> {
        self.connect_for(session, SESSION_TIMEOUT).await
    }

    pub(super) async fn connect_for(&self, session: usize, session_timeout: Duration) -> Result<Session, Failure> {
        let server = &self.servers[session % self.servers.len()];
        let auth = self.auth.as_deref();
        Ok(match self.protocol {
            Protocol::Grpc => Session::Grpc(GrpcSession::open(server, session_timeout, auth, self.tls.clone()).await?),
            Protocol::Zookeeper => {
                let session = ZookeeperSession::open(server, session_timeout, auth, self.connector.as_deref()).await;
                let failure = |error: std::io::Error| {
                    Failure::new(Exit::Unreachable, error)
                        .next("check that this is the ZooKeeper port of a server with a quorum, and any --auth")
                        .context(format_args!("failed to open a session with {server}"))
                };
                Session::Zookeeper(Box::new(session.map_err(failure)?))
            }
        })
    }

    /// Connects to the first server that accepts a session.
    pub(super) async fn connect_any(&self) -> Result<Session, Failure> {
        let mut connected = self.connect(0).await;
        for other in 1..self.servers.len() {
            if connected.is_ok() {
                break;
            }
            connected = self.connect(other).await;
        }
        connected
    }

    /// Opens sessions across all servers, and waits until each of them sees all earlier writes.
    pub(super) async fn connect_all(&self, sessions: usize, folder: &str) -> Result<Vec<Session>, Failure> {
        let opening = (0..sessions).map(|at| async move {
            let mut session = self.connect(at).await?;
            session.catch_up(folder).await?;
            Ok(session)
        });
        futures_util::stream::iter(opening).buffered(CONNECTING_MAX).try_collect().await
    }
}

impl Session {
    /// Starts an operation. [`Session::next`] returns its result.
    pub(super) fn start(&mut self, op: Op, slot: usize, since: Instant) {
        match self {
            Self::Grpc(session) => session.start(op, slot, since),
            Self::Zookeeper(session) => session.start(&op, slot, since),
        }
    }

    /// Sends the started operations and waits for at least one result. Waits forever if none is in flight.
    ///
    /// Cancel safe.
    pub(super) async fn next(&mut self, done: &mut Vec<Done>) -> Result<(), Failure> {
        match self {
            Self::Grpc(session) => {
                session.next(done).await;
                Ok(())
            }
            Self::Zookeeper(session) => session.next(done).await.map_err(broken),
        }
    }

    /// Runs one operation to completion.
    pub(super) async fn call(&mut self, op: Op) -> Result<(), Failure> {
        self.start(op.clone(), 0, Instant::now());
        let mut done = Vec::new();
        while done.is_empty() {
            self.next(&mut done).await.map_err(|lost| lost.context(format_args!("failed to {}", op.describe())))?;
        }
        match done.remove(0).outcome {
            Ok(()) => Ok(()),
            Err(error) => Err(rejected(&op.describe(), error)),
        }
    }

    /// Creates an empty persistent node.
    pub(super) async fn create(&mut self, path: &str) -> Result<(), Failure> {
        self.call(Op::Create { path: path.into(), data: Bytes::new(), ephemeral: false, sequential: false }).await
    }

    pub(super) async fn make_parents(&mut self, path: &str) -> Result<(), Failure> {
        let ends = path.match_indices('/').map(|(at, _)| at).skip(1).chain([path.len()]);
        for end in ends {
            // The node may already exist.
            if let Err(failure) = self.create(&path[..end]).await
                && self.children(&path[..end]).await.is_err()
            {
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Returns the ZooKeeper session, for workloads that do not support gRPC.
    pub(super) fn zookeeper(&mut self) -> Result<&mut ZookeeperSession, Failure> {
        match self {
            Self::Zookeeper(session) => Ok(session),
            Self::Grpc(_) => {
                Err(Failure::new(Exit::Usage, "it sets watches over the ZooKeeper protocol only; pass --zookeeper"))
            }
        }
    }

    /// Sleeps until `end` while keeping the session alive.
    pub(super) async fn rest_until(&mut self, end: Instant) -> Result<(), Failure> {
        while end.saturating_duration_since(Instant::now()) > KEEP_ALIVE_EVERY {
            tokio::time::sleep(KEEP_ALIVE_EVERY).await;
            self.keep_alive().await?;
        }
        // Even a timer with a past deadline can take up to a millisecond.
        if end > Instant::now() {
            tokio::time::sleep_until(end.into()).await;
        }
        Ok(())
    }

    /// Waits until this session's server has applied all earlier writes.
    async fn catch_up(&mut self, folder: &str) -> Result<(), Failure> {
        self.call(Op::Get { path: folder.into(), linearizable: true, bytes: 0 }).await
    }

    /// Creates nodes in batched, concurrent transactions. Reports the size and latency of each batch.
    pub(super) async fn fill(
        &mut self,
        folder: &str,
        keys: usize,
        value_size: usize,
        in_flight: usize,
        mut made: impl FnMut(usize, Duration),
    ) -> Result<(), Failure> {
        let folder: Arc<str> = folder.into();
        let data = Bytes::from(vec![b'x'; value_size]);
        let together = (TOGETHER_BYTES / (value_size + NODE_BYTES)).clamp(1, TOGETHER_MAX);
        let mut next = 0;
        let mut under_way = 0;
        let mut done = Vec::new();
        while next < keys || under_way > 0 {
            while next < keys && under_way < in_flight {
                let some = next..(next + together).min(keys);
                next = some.end;
                under_way += 1;
                let op = Op::CreateAll { folder: folder.clone(), keys: some.clone(), data: data.clone() };
                self.start(op, some.len(), Instant::now());
            }
            self.next(&mut done).await?;
            under_way -= done.len();
            for Done { slot: nodes, since, outcome } in done.drain(..) {
                outcome.map_err(|error| rejected(&format!("create the children of {folder}"), error))?;
                made(nodes, since.elapsed());
            }
        }
        Ok(())
    }

    /// Deletes the nodes that [`fill`](Self::fill) created, ignoring missing ones.
    pub(super) async fn delete_keys(&mut self, folder: &str, keys: usize) -> Result<(), Failure> {
        for first in (0..keys).step_by(DELETING_MAX) {
            let some: Vec<_> = (first..keys.min(first + DELETING_MAX)).map(|at| key(folder, at)).collect();
            self.delete_all(&some).await?;
        }
        Ok(())
    }

    /// Deletes a node and its descendants.
    pub(super) async fn delete_tree(&mut self, path: &str) -> Result<(), Failure> {
        let mut open = vec![path.to_owned()];
        while let Some(path) = open.pop() {
            let names = match self.children(&path).await {
                Ok(names) => names,
                // The list of children may exceed the response size limit.
                Err(failure) if self.delete_sequential(&path).await? == 0 => return Err(failure),
                Err(_too_many) => {
                    open.push(path);
                    continue;
                }
            };
            if names.is_empty() {
                // Requests that were in flight when their session closed may still be applied.
                if let Err(failure) = self.call(Op::Delete { path: path.clone() }).await {
                    if self.children(&path).await?.is_empty() {
                        return Err(failure);
                    }
                    open.push(path);
                }
                continue;
            }
            let below: Vec<_> = names.into_iter().map(|name| format!("{path}/{name}")).collect();
            open.push(path);
            // Most nodes are leaves, so delete them without listing, and revisit those whose delete fails.
            for some in below.chunks(DELETING_MAX) {
                let left = self.delete_all(some).await?;
                open.extend(left.into_iter().map(|at| some[at].clone()));
            }
        }
        Ok(())
    }

    /// Deletes a workload's sequential nodes by name, and returns how many were deleted.
    async fn delete_sequential(&mut self, folder: &str) -> Result<usize, Failure> {
        let mut deleted = 0;
        for first in (0..).step_by(DELETING_MAX) {
            let some: Vec<_> = (first..first + DELETING_MAX).map(|at| sequential_path(folder, at)).collect();
            match some.len() - self.delete_all(&some).await?.len() {
                0 => break,
                more => deleted += more,
            }
        }
        Ok(deleted)
    }

    /// Deletes the nodes concurrently, and returns the indexes of the paths that failed.
    async fn delete_all(&mut self, paths: &[String]) -> Result<Vec<usize>, Failure> {
        for (at, path) in paths.iter().enumerate() {
            self.start(Op::Delete { path: path.clone() }, at, Instant::now());
        }
        let mut done = Vec::new();
        while done.len() < paths.len() {
            self.next(&mut done).await?;
        }
        Ok(done.into_iter().filter(|done| done.outcome.is_err()).map(|done| done.slot).collect())
    }

    /// Keeps the session alive, and fails if it was lost.
    pub(super) async fn keep_alive(&mut self) -> Result<(), Failure> {
        let kept = match self {
            Self::Grpc(session) => session.is_kept(),
            Self::Zookeeper(session) => session.ping().await.map_err(broken),
        };
        kept.map_err(|lost| lost.context("failed to keep a session alive"))
    }

    pub(super) async fn children(&mut self, path: &str) -> Result<Vec<String>, Failure> {
        match self {
            Self::Grpc(session) => session.children(path).await,
            Self::Zookeeper(session) => session.children(path).await.map_err(broken),
        }
    }

    pub(super) async fn close(self) {
        match self {
            Self::Grpc(session) => session.close().await,
            Self::Zookeeper(session) => session.close().await,
        }
    }
}
