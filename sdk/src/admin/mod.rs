//! The administration client. It opens a connection for each request, and tries the endpoints in turn.

use std::{any::Any, io, net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt, TryFutureExt as _, future::BoxFuture, stream::FuturesUnordered};
use quorate_proto::v1;
use tokio::io::{AsyncRead, AsyncWrite};

use self::{backup::Backup, status::MemberStatus};
use crate::{
    error::{Error, Result},
    model::stat::SessionId,
    runtime::within_shared,
    transport::{
        authorization::Authorization,
        connector::StreamConnector,
        endpoints::{Endpoints, IntoSeeds, Seed},
        failure::Failure,
        grpc,
        tls::Tls,
    },
};

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod ephemerals;
mod init;
pub(crate) mod members;
pub(crate) mod observers;
pub(crate) mod status;
pub(crate) mod usage;

/// The default request timeout.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for the remaining members' status after the first one has responded.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(2);

/// A client for the administration API. It does not open a session.
///
/// Unless documented otherwise, a method tries the endpoints one at a time, in random order, until one responds. The
/// [timeout](Admin::timeout) is divided evenly among them, so an unresponsive member cannot use all of it.
///
/// ```no_run
/// # async fn example() -> quorate::Result<()> {
/// let admin = quorate::Admin::new("http://127.0.0.1:7101")?;
/// let status = admin.status().await?;
/// println!("member {} is a {}", status.id, status.role);
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Every request can fail with:
///
/// - [`Error::Unreachable`] or [`Error::Tls`] if no member responds. A change may still have been applied.
/// - [`Error::NotPermitted`] if the caller is not authorized.
/// - [`Error::BadArguments`] if the request is invalid or names something that does not exist.
/// - [`Error::Refused`] if the ensemble's current state does not allow the request.
///
/// # Cancel safety
///
/// Methods that only read are cancel safe. If the future of any other method is dropped, the change may or may not take
/// effect.
#[derive(Debug, Clone)]
pub struct Admin {
    endpoints: Endpoints,
    timeout: Duration,
    tls: Tls,
    authorization: Authorization,
}

/// The result of [`Admin::finish_upgrade`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinishedUpgrade {
    /// The feature level of the ensemble after the call.
    pub level: u32,
    /// The feature level before the call.
    pub level_before: u32,
}

/// A session, as listed by [`Admin::sessions`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionInfo {
    /// The session ID.
    pub id: SessionId,
    /// The negotiated session timeout.
    pub timeout: Duration,
    /// The member that the session was last attached to.
    pub member: u32,
    /// The number of times the session has been attached to a member.
    pub attachment: u64,
    /// The number of ephemeral nodes that the session owns.
    pub ephemerals: u64,
    /// The name set with [`ClientBuilder::client_name`](crate::ClientBuilder::client_name).
    pub client_name: String,
    /// Whether the client is connected to the responding member.
    pub connected_here: bool,
    /// The client's identity as it appears in the audit log, such as `token:web` or `anyone`. Known only if the client
    /// is connected to the responding member.
    pub identity: Option<String>,
    /// The client's IP address. Known under the same conditions as `identity`.
    pub address: Option<IpAddr>,
    /// With [crash detection](crate::ClientBuilder::crash_detection), how long the session outlives its process. `None`
    /// if it has no crash detection, or if the client is not connected to the responding member.
    pub crash_delay: Option<Duration>,
}

/// A snapshot on a member's disk. Returned by [`Admin::snapshot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// The zxid of the last change in the snapshot.
    pub zxid: u64,
    /// The size of the snapshot on disk.
    pub bytes: u64,
}

impl Admin {
    /// Creates an administration client for the given endpoints, which have the same format as for
    /// [`Client::builder`](crate::Client::builder).
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if the list is empty or an endpoint is invalid.
    pub fn new(seeds: impl IntoSeeds) -> Result<Self> {
        Ok(Self::over(Endpoints::parse(&seeds.into_seeds())?, Tls::from_env(), Authorization::from_env()))
    }

    /// Creates an administration client that calls `connect` for each request, instead of opening a TCP connection.
    ///
    /// It ignores the environment and any TLS configuration. See
    /// [`Client::with_connector`](crate::Client::with_connector) for details and an example.
    pub fn with_connector<F, Fut, S>(connect: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        Self::over(Endpoints::with_connector(StreamConnector::new(connect)), Tls::new(), Authorization::Nothing)
    }

    /// Sets the timeout of each request. Defaults to 10 seconds.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the TLS configuration for `https://` endpoints. Defaults to [`Tls::from_env`].
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = tls;
        self
    }

    /// Authenticates with a bearer token. See [`ClientBuilder::token`](crate::ClientBuilder::token).
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.authorization = Authorization::Token(token.into().into());
        self
    }

    /// Authenticates with a bearer token read from a file. See
    /// [`ClientBuilder::token_file`](crate::ClientBuilder::token_file).
    pub fn token_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.authorization = Authorization::TokenFile(Arc::new(file.into()));
        self
    }

    /// Authenticates as a digest user, given as `user:password`. The ensemble's superuser has operator permissions.
    pub fn user(mut self, user: impl Into<Vec<u8>>) -> Self {
        self.authorization = Authorization::User(user.into().into());
        self
    }

    pub(crate) fn over(endpoints: Endpoints, tls: Tls, authorization: Authorization) -> Self {
        Self { endpoints, timeout: TIMEOUT, tls, authorization }
    }

    /// Returns the configured endpoints.
    pub fn endpoints(&self) -> Vec<String> {
        self.endpoints.seeds().iter().map(Seed::to_string).collect()
    }

    /// Queries all endpoints concurrently and returns the status of the first member that responds.
    pub async fn status(&self) -> Result<MemberStatus> {
        let mut results: FuturesUnordered<_> =
            self.endpoints.shuffled().into_iter().map(|seed| self.status_of(seed)).collect();
        let mut last_error = Error::Closed;
        while let Some(result) = results.next().await {
            match result {
                Ok(status) => return Ok(status),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    async fn status_of(&self, seed: Seed) -> Result<MemberStatus> {
        let one = Self { endpoints: Endpoints::one(seed.clone()), ..self.clone() };
        let reply = one.call("status", |mut admin| async move { admin.status(v1::StatusRequest {}).await }).await?;
        let endpoints: Vec<_> = reply.members.iter().map(|member| seed.of_member(member, seed.is_loopback())).collect();
        let mut status = MemberStatus::from(reply);
        for (member, endpoint) in status.members.iter_mut().zip(endpoints) {
            member.endpoint = endpoint.map(|endpoint| endpoint.to_string());
        }
        Ok(status)
    }

    /// Queries all endpoints concurrently and returns the status or error of each, in the configured order.
    ///
    /// Once one member has responded, the others have two more seconds, since a healthy member responds immediately.
    pub async fn status_of_each(&self) -> Vec<(String, Result<MemberStatus>)> {
        within_shared(self.query_each()).await
    }

    async fn query_each(&self) -> Vec<(String, Result<MemberStatus>)> {
        let seeds = self.endpoints.seeds();
        let pending =
            seeds.iter().enumerate().map(|(index, seed)| async move { (index, self.status_of(seed.clone()).await) });
        let mut pending: FuturesUnordered<_> = pending.collect();
        let mut results: Vec<Option<Result<MemberStatus>>> = seeds.iter().map(|_| None).collect();
        let mut deadline = None;
        loop {
            let next = match deadline {
                Some(deadline) => tokio::time::timeout_at(deadline, pending.next()).await,
                None => Ok(pending.next().await),
            };
            let Ok(Some((index, result))) = next else { break };
            if result.is_ok() && deadline.is_none() {
                deadline = Some(tokio::time::Instant::now() + STRAGGLER_TIMEOUT);
            }
            results[index] = Some(result);
        }
        let silent = |seed: &Seed| {
            let message = format!(
                "cannot get the status of {seed}: no response within {STRAGGLER_TIMEOUT:?} after another member responded"
            );
            Err(Error::Unreachable { message })
        };
        seeds
            .iter()
            .zip(results)
            .map(|(seed, result)| (seed.to_string(), result.unwrap_or_else(|| silent(seed))))
            .collect()
    }

    /// Lists all sessions of the ensemble, from the responding member's replica.
    pub async fn sessions(&self) -> Result<Vec<SessionInfo>> {
        let mut sessions: Vec<SessionInfo> = Vec::new();
        loop {
            let request = v1::ListSessionsRequest { after: sessions.last().map_or(0, |last| last.id.0) };
            let page =
                self.call("list sessions", |mut admin| async move { admin.list_sessions(request).await }).await?;
            let more = page.more && !page.sessions.is_empty();
            sessions.extend(page.sessions.into_iter().map(SessionInfo::from));
            if !more {
                return Ok(sessions);
            }
        }
    }

    /// Expires a session as if it had timed out, which deletes its ephemeral nodes. Requires a quorum.
    pub async fn expire(&self, session: SessionId) -> Result<()> {
        let request = v1::ExpireSessionRequest { session_id: session.0 };
        self.call("expire session", |mut admin| async move { admin.expire_session(request).await }).await.map(|_| ())
    }

    /// Makes one member write a snapshot, and waits until it is on disk. To choose the member, create the `Admin` with
    /// a single endpoint.
    pub async fn snapshot(&self) -> Result<SnapshotInfo> {
        let reply =
            self.call("snapshot", |mut admin| async move { admin.snapshot(v1::SnapshotRequest {}).await }).await?;
        Ok(SnapshotInfo { zxid: reply.zxid, bytes: reply.bytes })
    }

    /// Starts downloading a backup that contains every write acknowledged before this call.
    ///
    /// The file is the input for `quorate snapshot restore`. This requires operator permissions, even on a plaintext
    /// connection.
    pub async fn backup(&self) -> Result<Backup> {
        let parts = self.call("backup", |mut admin| async move { admin.backup(v1::BackupRequest {}).await }).await?;
        Backup::begin(parts).await
    }

    /// Transfers leadership to the member with ID `to`. The current leader must be among the endpoints.
    pub async fn transfer(&self, to: u32) -> Result<()> {
        let request = v1::TransferLeadershipRequest { to };
        self.call("transfer leadership", |mut admin| async move { admin.transfer_leadership(request).await })
            .await
            .map(|_| ())
    }

    /// Raises the ensemble's feature level to the highest that its version supports.
    ///
    /// All members must be reachable and run that version. Members that run older versions cannot rejoin afterwards.
    pub async fn finish_upgrade(&self) -> Result<FinishedUpgrade> {
        let request = v1::FinishUpgradeRequest {};
        let reply = self.call("finish upgrade", |mut admin| async move { admin.finish_upgrade(request).await }).await?;
        Ok(FinishedUpgrade { level: reply.level, level_before: reply.level_before })
    }

    /// [`Admin::call_on`] for the admin service.
    fn call<T, F, Fut>(&self, op: &'static str, send: F) -> impl Future<Output = Result<T>>
    where
        T: Send + 'static,
        F: Fn(grpc::AdminClient) -> Fut + Sync,
        Fut: Future<Output = Result<grpc::Response<T>, grpc::Status>> + Send,
    {
        self.call_on(op, EndpointTimeout::Share, move |connection: grpc::Connection| send(connection.admin()))
    }

    /// Tries each endpoint in turn, until one succeeds or returns an error that every member would return. `op`
    /// names the request in errors.
    async fn call_on<T, F, Fut>(&self, op: &'static str, timeout: EndpointTimeout, send: F) -> Result<T>
    where
        T: Send + 'static,
        F: Fn(grpc::Connection) -> Fut + Sync,
        Fut: Future<Output = Result<grpc::Response<T>, grpc::Status>> + Send,
    {
        let send = |connection| send(connection).map_ok(|response| Box::new(response.into_inner()) as AnyReply).boxed();
        let reply = self.try_endpoints(op, timeout, &send).await?;
        Ok(*reply.downcast().expect("`send` returns a `T`"))
    }

    /// Not generic, so that connecting is compiled once and not for each kind of request.
    async fn try_endpoints<'a>(
        &self,
        op: &'static str,
        timeout: EndpointTimeout,
        send: &(dyn Fn(grpc::Connection) -> BoxFuture<'a, Result<AnyReply, grpc::Status>> + Sync),
    ) -> Result<AnyReply> {
        let mut last_error = Error::Closed;
        let unreachable = |message| Error::Unreachable { message };
        let tls = self.endpoints.tls_connector(&self.tls)?;
        let seeds = self.endpoints.shuffled();
        let within = match timeout {
            EndpointTimeout::Share => self.timeout / seeds.len().try_into().unwrap_or(u32::MAX).max(1),
            EndpointTimeout::Whole => self.timeout,
        };
        for seed in seeds {
            let pending = async {
                let connection = grpc::admin(&seed, tls.as_ref(), &self.authorization, within).await?;
                let result = send(connection.clone()).await;
                result.map_err(|status| connection.failure(status))
            };
            let attempt = async { tokio::time::timeout(within, pending).await };
            match within_shared(attempt).await {
                Ok(Ok(result)) => return Ok(result),
                Ok(Err(Failure::Refused(tonic::Code::Unimplemented, message))) => {
                    return Err(Error::Config {
                        message: format!("cannot send the {op} request to {seed}: {message}"),
                    });
                }
                Ok(Err(failure)) if failure.is_final() => return Err(failure.into()),
                Ok(Err(failure @ Failure::Tls(_))) => last_error = failure.into(),
                // The gRPC library's own errors do not name the endpoint.
                Ok(Err(Failure::Refused(tonic::Code::Internal, cause))) => {
                    last_error = Error::Refused { message: format!("{seed}: {cause}") };
                }
                // Another member may accept the request. If none does, a rejection is more informative than a timeout.
                Ok(Err(Failure::Refused(_, message))) => last_error = Error::Refused { message },
                Ok(Err(_)) | Err(_) if matches!(last_error, Error::Refused { .. }) => {}
                Ok(Err(Failure::Unavailable(cause))) => last_error = unreachable(format!("{seed}: {cause}")),
                Ok(Err(failure)) => last_error = unreachable(format!("{seed}: {op} request failed: {failure}")),
                Err(_) => {
                    last_error = unreachable(format!("{seed}: no response within {within:?} to the {op} request"))
                }
            }
        }
        Err(last_error)
    }
}

/// How much of the [timeout](Admin::timeout) each endpoint gets.
#[derive(Clone, Copy, Debug)]
enum EndpointTimeout {
    Share,
    Whole,
}

/// The reply to any request.
type AnyReply = Box<dyn Any + Send>;

impl From<v1::SessionInfo> for SessionInfo {
    fn from(session: v1::SessionInfo) -> Self {
        Self {
            id: SessionId(session.session_id),
            timeout: Duration::from_millis(session.timeout_ms.into()),
            member: session.member_id,
            attachment: session.attachment,
            ephemerals: session.ephemerals,
            client_name: session.client_name,
            connected_here: session.connected_here,
            identity: Some(session.identity).filter(|identity| !identity.is_empty()),
            address: session.address.parse().ok(),
            crash_delay: session.crash_delay_ms.map(|ms| Duration::from_millis(ms.into())),
        }
    }
}
