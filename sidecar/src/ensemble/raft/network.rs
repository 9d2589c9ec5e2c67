//! Implements openraft's network traits on the peer links.
//!
//! Entries are pipelined to each follower on one stream. Heartbeats, votes and snapshots use other connections. A peer
//! receives entries only while its disk is the registered one.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream};
use openraft::{
    AnyError, BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use quorate_proto::peer;
use quorate_tree::MemberId;
use tokio::{sync::mpsc, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};
use tracing::warn;

use super::{
    batched_commits::{BatchedCommits, EarlyCommitTracker},
    heartbeats::HeartbeatStream,
    replication_stream::ReplicationStream,
    snapshot_sender::SnapshotSender,
    state_machine::{SnapshotFile, TypedSnapshot},
};
use crate::{
    clock::Clock,
    ensemble::{
        codec::{
            self,
            types::{LogId, Types, Vote},
        },
        config::Timing,
        identity::handshake::truncate,
        leadership::{heartbeat_quorum::HeartbeatQuorum, vote_promise::VotePromise},
        peers::{
            link::{LinkError, PeerLink, STREAMS_OF_A_LEADER},
            links::Links,
        },
        store::{
            election_pause::ElectionPause,
            snapshots::{SnapshotRequest, SnapshotStore},
        },
    },
    injection::is_injected,
    storage::Log,
    telemetry::metrics::EnsembleMetrics,
};

/// Creates openraft's client for each peer.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    pub(crate) links: Links,
    pub(crate) log: Log,
    pub(crate) snapshot_store: Arc<SnapshotStore>,
    pub(crate) snapshot_requests: mpsc::Sender<SnapshotRequest>,
    pub(crate) followers: Arc<HeartbeatQuorum>,
    pub(crate) promise: Arc<VotePromise>,
    pub(crate) election_pause: Arc<ElectionPause>,
    pub(crate) timing: Timing,
    pub(crate) metrics: EnsembleMetrics,
}

/// openraft's client for one peer.
#[derive(Debug)]
pub(crate) struct PeerNetwork {
    shared: Network,
    /// `None` if the log contains an invalid member id.
    link: Option<Arc<PeerLink>>,
    snapshots: SnapshotSender,
    /// The heartbeat stream; `None` if this client is for replication, votes or snapshots.
    heartbeats: Option<HeartbeatStream>,
    log: ReplicationStream,
}

type RpcResult<T> = Result<T, RPCError<Types>>;

impl Network {
    /// Resolves when a purge has been announced but not performed, though not before a healthy follower would have
    /// responded. openraft keeps a follower's entries for as long as a stream to it is being opened.
    async fn purge_is_waiting(&self) {
        loop {
            tokio::time::sleep(self.timing.lease()).await;
            let first = self.log.state().purged.map_or(0, |purged| purged.index + 1);
            if !self.snapshot_store.keeps_in_log(first) {
                return;
            }
        }
    }

    fn client(&self, target: u64, node: &BasicNode, heartbeats: Option<HeartbeatStream>) -> PeerNetwork {
        let member = u8::try_from(target).ok().map(MemberId);
        let link = member.and_then(|member| self.links.to(member, &node.addr));
        let snapshots = SnapshotSender::new(self.snapshot_store.clone(), self.snapshot_requests.clone());
        PeerNetwork { shared: self.clone(), link, snapshots, heartbeats, log: ReplicationStream::default() }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerNetwork {
        self.client(target, node, None)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> PeerNetwork {
        self.client(target, node, Some(HeartbeatStream::new(self.timing)))
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> PeerNetwork {
        self.client(target, node, None)
    }
}

impl PeerNetwork {
    fn link(&self) -> RpcResult<&Arc<PeerLink>> {
        let error = || AnyError::error("the Raft membership contains an invalid member id; report this as a bug");
        self.link.as_ref().ok_or_else(|| Unreachable::new(&error()).into())
    }

    async fn heartbeat(&mut self, request: AppendEntriesRequest<Types>) -> RpcResult<AppendResult<Types>> {
        let link = self.link()?.clone();
        let Network { followers, metrics, log, snapshot_store, timing, .. } = &self.shared;
        let term = request.vote.leader_id.term;
        if followers.heartbeats_suspended(term) {
            return Err(network_error("this leader is stepping down"));
        }
        // A heartbeat names the last entry that the follower has acknowledged.
        let next = request.prev_log_id.map(|matched| matched.index + 1);
        let last = log.state().last.map(|last| last.index);
        let needs_snapshot =
            next.map_or(link.gets_snapshot.load(Ordering::Relaxed), |next| !snapshot_store.keeps_in_log(next));
        let awaits_entries = next <= last && !needs_snapshot;
        let leader = followers.leader_state().map(|state| peer::LeaderState {
            awaits_entries,
            forwarded_parts: link.forwarded_parts.load(Ordering::Relaxed),
            forwarded_keepalive: link.forwarded_keepalive.load(Ordering::Relaxed),
            ..state
        });
        let request = peer::AppendRequest { leader, ..append_to_proto(request) };
        let heartbeats =
            self.heartbeats.as_mut().ok_or_else(|| network_error("this Raft client has no heartbeat stream"))?;
        let asked_at = Clock::now();
        let reply = heartbeats.ask(&link, request).await.map_err(rpc_error)?;
        let round_trip = Clock::now().since(asked_at);
        metrics.peer_answered(link.peer(), round_trip);
        let result = append_result(&reply)?;
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            followers.answered(link.peer(), term, asked_at, Duration::from_millis(reply.promise_ms.into()));
            // A longer wait is an outage, after which the followers elect another leader or this one has recovered.
            let is_late = (timing.lease()..timing.contact_lost()).contains(&round_trip);
            followers.reports.record(link.peer(), term, is_late, &reply);
        }
        if reply.replication_hung {
            warn!(
                peer = %link.peer(),
                "replication to a follower is stuck although it responds to heartbeats; reconnecting (if this repeats, \
                 check the network path and its MTU)"
            );
            link.replace_replication();
        }
        Ok(result)
    }

    async fn log_stream<S>(&mut self, requests: S) -> RpcResult<BoxStream<'static, RpcResult<AppendResult<Types>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let link = self.link()?.clone();
        link.gets_snapshot.store(false, Ordering::Relaxed);
        let disk_id = link.replication_disk_id().await.map_err(rpc_error)?;
        let gate = link.clone();
        // Check for every request, so replication to an unregistered disk stops before client writes are enabled.
        let requests = requests.take_while(move |_request| std::future::ready(gate.may_replicate_to(disk_id)));
        let snapshot_store = self.shared.snapshot_store.clone();
        let end = CancellationToken::new();
        let lags = end.clone();
        let requests = requests.take_while(move |request: &AppendEntriesRequest<Types>| {
            // Check requests without entries too, or openraft would open a new stream for each of them.
            let kept = snapshot_store.keeps_in_log(request.prev_log_id.as_ref().map_or(0, |before| before.index + 1));
            if !kept {
                lags.cancel();
            }
            std::future::ready(kept)
        });
        let early_commit = EarlyCommitTracker::new(link.reported_durable.clone());
        let known = early_commit.clone();
        let requests = BatchedCommits::new(requests, move |entry| known.is_at(entry)).map(append_to_proto);
        let replies = self.log.exchange(&link, disk_id, requests).await.map_err(rpc_error)?;
        *link.end_replication.lock() = end.clone();
        let replies = replies.map(move |reply| match reply {
            Ok(reply) => append_result(&reply).inspect(|result| early_commit.observe(result)),
            Err(status) => Err(rpc_error(link.failed("replication", status))),
        });
        Ok(until_ended(replies, end).boxed())
    }

    async fn ask_for_vote(&mut self, request: VoteRequest<Types>, pre: bool) -> RpcResult<VoteResponse<Types>> {
        let link = self.link()?;
        let disk_id = link.disk_id().await.map_err(rpc_error)?;
        let leadership_transfer = request.leadership_transfer_from.is_some();
        if !pre && !leadership_transfer {
            // A candidate votes for itself, so it must honor its own vote promise before it can win.
            self.shared.promise.over().await;
        }
        let request = peer::VoteRequest {
            vote: Some(codec::vote_to_proto(&request.vote)),
            last_log_id: request.last_log_id.as_ref().map(codec::log_id_to_proto),
            leadership_transfer,
            pre,
        };
        let request = link.request(request, disk_id);
        let timeout = if pre { self.shared.timing.contact_lost() } else { self.shared.timing.vote_timeout() };
        let asked_at = Instant::now();
        let reply = call(link, "vote", timeout, link.prompt().vote(request)).await?;
        let vote = required_vote(reply.vote.as_ref())?;
        let last_log_id = codec::optional_log_id_from_proto(reply.last_log_id.as_ref()).map_err(garbled)?;
        // Ignore the vote of an unregistered disk, which lacks what its replacement has acknowledged. Also ignore all
        // votes if this member's own disk has turned out to be stale.
        let counts = link.may_replicate_to(disk_id) || is_injected("let-an-empty-disk-vote");
        let has_yielded = pre && self.shared.election_pause.has_yielded_since(asked_at);
        let granted = reply.granted && counts && link.votes_now() && !has_yielded;
        Ok(VoteResponse::new(vote, last_log_id, granted))
    }
}

impl RaftNetworkV2<Types> for PeerNetwork {
    type SnapshotData = SnapshotFile;

    /// Required by the trait, although openraft calls `stream_append` instead.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        self.heartbeat(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.heartbeats.is_none() {
                let shared = self.shared.clone();
                return tokio::select! {
                    biased;
                    opened = self.log_stream(input) => opened,
                    () = shared.purge_is_waiting() => Err(network_error("the follower is silent, and the log must be purged")),
                };
            }
            let Some(request) = input.next().await else { return Ok(stream::empty().boxed()) };
            let result = self.heartbeat(request).await?;
            Ok(stream::once(std::future::ready(Ok(result))).boxed())
        })
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, _option: RPCOption) -> RpcResult<VoteResponse<Types>> {
        self.shared.election_pause.voted(rpc.vote.leader_id.term);
        self.link()?.expect_streams(STREAMS_OF_A_LEADER);
        self.ask_for_vote(rpc, false).await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<Types>, _option: RPCOption) -> RpcResult<VoteResponse<Types>> {
        if self.shared.election_pause.is_active() {
            return Err(network_error("the previous election may still be running"));
        }
        self.ask_for_vote(rpc, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: TypedSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let link = self.link()?.clone();
        link.gets_snapshot.store(true, Ordering::Relaxed);
        let reply = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = self.snapshots.send(&link, &vote, snapshot.snapshot.stored) => sent.map_err(rpc_error)?,
        };
        Ok(SnapshotResponse::new(required_vote(reply.vote.as_ref())?))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        // Every transfer passes through here, including the one that openraft starts for a removed leader.
        self.shared.followers.offer(request.from_leader().leader_id.term);
        let link = self.link()?;
        let disk_id = link.disk_id().await.map_err(rpc_error)?;
        let message = peer::TransferRequest {
            from: Some(codec::vote_to_proto(request.from_leader())),
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().map(codec::log_id_to_proto),
        };
        let message = link.request(message, disk_id);
        let timeout = self.shared.timing.give_up();
        let reply = call(link, "leadership transfer", timeout, link.prompt().transfer_leadership(message)).await?;
        if reply.refused.is_empty() {
            return Ok(Ok(()));
        }
        Err(network_error(truncate(&reply.refused)))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.shared.timing.retry())))
    }
}

/// Waits for the response to a gRPC request. openraft never cancels one, so they would pile up for a hung peer.
async fn call<T>(
    link: &PeerLink,
    request: &'static str,
    timeout: Duration,
    response: impl Future<Output = Result<Response<T>, Status>>,
) -> RpcResult<T> {
    let response = tokio::time::timeout(timeout, response).await;
    let response = response.map_err(|_elapsed| network_error(&format!("{request} request timed out")))?;
    response.map(Response::into_inner).map_err(|status| rpc_error(link.failed(request, status)))
}

pub(crate) fn append_to_proto(request: AppendEntriesRequest<Types>) -> peer::AppendRequest {
    peer::AppendRequest {
        vote: Some(codec::vote_to_proto(&request.vote)),
        prev: request.prev_log_id.as_ref().map(codec::log_id_to_proto),
        leader_commit: request.leader_commit.as_ref().map(codec::log_id_to_proto),
        entries: request.entries.iter().map(codec::entry_to_proto).collect(),
        leader: None,
    }
}

pub(crate) fn append_from_proto(
    request: peer::AppendRequest,
) -> Result<AppendEntriesRequest<Types>, codec::CodecError> {
    let vote = request.vote.ok_or(codec::CodecError::Missing { message: "append request", field: "vote" })?;
    Ok(AppendEntriesRequest {
        vote: codec::vote_from_proto(&vote)?,
        prev_log_id: codec::optional_log_id_from_proto(request.prev.as_ref())?,
        leader_commit: codec::optional_log_id_from_proto(request.leader_commit.as_ref())?,
        entries: request.entries.into_iter().map(codec::entry_from_proto).collect::<Result<_, _>>()?,
    })
}

pub(crate) fn append_reply(result: &AppendResult<Types>) -> peer::AppendReply {
    use peer::append_reply::Result as Proto;

    let result = match result {
        Ok(matched) => Proto::Matched(peer::Matched { log_id: matched.as_ref().map(codec::log_id_to_proto) }),
        Err(AppendError::Conflict { log_id, .. }) => Proto::Conflict(codec::log_id_to_proto(log_id)),
        Err(AppendError::HigherVote(vote)) => Proto::HigherVote(codec::vote_to_proto(vote)),
    };
    peer::AppendReply { result: Some(result), ..Default::default() }
}

fn append_result(reply: &peer::AppendReply) -> RpcResult<AppendResult<Types>> {
    use peer::append_reply::Result as Proto;

    let conflict = |log_id: &peer::LogId| -> RpcResult<LogId> { codec::log_id_from_proto(log_id).map_err(garbled) };
    match &reply.result {
        Some(Proto::Matched(matched)) => Ok(Ok(matched.log_id.as_ref().map(conflict).transpose()?)),
        Some(Proto::Conflict(log_id)) => Ok(Err(AppendError::Conflict { log_id: conflict(log_id)?, hint: None })),
        Some(Proto::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(required_vote(Some(vote))?))),
        None => Err(garbled(codec::CodecError::Missing { message: "append reply", field: "result" })),
    }
}

/// Ends the replies with an error, because the connection is hung or the follower needs entries that are about to be
/// purged. After a clean end of the stream, openraft would resume replication without purging them.
fn until_ended<T>(
    replies: impl Stream<Item = RpcResult<T>>,
    end: CancellationToken,
) -> impl Stream<Item = RpcResult<T>> {
    let error = || Unreachable::new(&AnyError::error("the follower needs a new connection or a snapshot"));
    let last = end.clone();
    let last = stream::once(async move { last.is_cancelled().then(|| Err(RPCError::Unreachable(error()))) });
    replies.take_until(end.cancelled_owned()).chain(last.filter_map(std::future::ready))
}

fn required_vote(vote: Option<&peer::Vote>) -> RpcResult<Vote> {
    let vote = vote.ok_or(codec::CodecError::Missing { message: "reply", field: "vote" }).map_err(garbled)?;
    codec::vote_from_proto(vote).map_err(garbled)
}

fn network_error(reason: &str) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&AnyError::error(reason)))
}

fn garbled(error: codec::CodecError) -> RPCError<Types> {
    network_error(&format!("invalid peer response: {error}; check that the members run compatible versions"))
}

/// Reports every link error as temporary, so openraft retries after its backoff.
fn rpc_error(error: LinkError) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(&error))
}
