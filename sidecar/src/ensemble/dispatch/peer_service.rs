//! Serves the requests and streams of peers, and passes each to Raft, the leader task or the snapshot store.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::{FutureExt, SinkExt, StreamExt, stream::BoxStream};
use openraft::{
    errors::RaftError,
    raft::{AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest},
};
use quorate_proto::peer::{self, StreamKind, peer_server::Peer};
use quorate_tree::{MemberId, Zxid};
use tokio::{
    sync::watch,
    task::unconstrained,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, info, warn};

use crate::{
    config::limits,
    ensemble::{
        codec::{self, types::Types},
        config::Timing,
        forward::stream::serve_stream,
        health::{
            divergence::DigestMarks,
            progress::{ProgressCheck, ReplicationProgress, Verdict},
            status::StatusView,
        },
        identity::{MemberIdentity, handshake, registered_disks::RegisteredDisks},
        leader::queue::{LeaderGone, LeaderHandle, Sender},
        leadership::{Contact, Leadership, changes::LeaderChanges, reports::encode_members, vote_promise::VotePromise},
        membership::init::Initializer,
        peers::{
            links::Links,
            socket::{PeerAtSocket, PeerIo},
            stream::Caller,
        },
        raft::{
            append_memory::{AppendMemory, Arrival},
            batched_replies::BatchedReplies,
            network::{append_from_proto, append_reply},
            on_behalf,
            state_machine::{Raft, SnapshotFile, TypedSnapshot},
        },
        store::{
            snapshot_writer,
            snapshots::{SnapshotPoint, SnapshotStore},
        },
        topology::slots::Slots,
    },
    injection::{ON_VOTE, hook, is_injected},
    net::Connection,
    storage::{DataDir, DiskSpace, Log},
};

/// The number of replication requests that may wait for the disk. Raft applies committed entries before they are on
/// this disk, so the replica stays current for as long as requests are read.
const APPENDS_IN_FLIGHT_MAX: usize = 16_384;

/// The server side of the peer protocol.
pub(crate) struct PeerService {
    pub(crate) raft: Raft,
    pub(crate) identity: Arc<MemberIdentity>,
    /// Weak, because a connection that lingers must not keep the directory locked.
    pub(crate) dir: Weak<DataDir>,
    pub(crate) links: Links,
    pub(crate) initializer: Arc<Initializer>,
    pub(crate) disks: Arc<RegisteredDisks>,
    pub(crate) view: Arc<StatusView>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) contact: watch::Sender<Contact>,
    pub(crate) leader_changes: LeaderChanges,
    pub(crate) promise: Arc<VotePromise>,
    pub(crate) log: Log,
    pub(crate) leader: LeaderHandle,
    pub(crate) snapshot_store: Arc<SnapshotStore>,
    pub(crate) space: DiskSpace,
    pub(crate) digests: Arc<DigestMarks>,
    pub(crate) slots: Arc<Slots>,
    pub(crate) append_memory: Arc<AppendMemory>,
    /// See [`ReplicationProgress::activity`].
    pub(crate) append_activity: Arc<AtomicU64>,
    pub(crate) timing: Timing,
    pub(crate) tasks: TaskTracker,
    /// Closes all streams when it is cancelled.
    pub(crate) stop: CancellationToken,
}

impl PeerService {
    /// Authenticates an incoming stream, and serves it until it closes.
    pub(crate) async fn serve_stream(&self, socket: PeerIo<Connection>) -> io::Result<()> {
        let at_socket = socket.peer();
        let caller = Caller::read(socket, limits::CONNECTION_OPENING_MAX).await?;
        if caller.opening.observer.is_some() {
            let reason = "cannot accept an observer: this is a peer port; an observer must join at a --feed-addr, and \
                 a new member needs an --id";
            return caller.refuse(&Status::invalid_argument(reason)).await;
        }
        let arrival = self.append_memory.arrival();
        let handshake = caller.opening.greeting.clone().unwrap_or_default();
        let peer = match self.identity.admit_handshake(&handshake) {
            Ok(peer) => peer,
            Err(refused) => return caller.refuse(&refused).await,
        };
        let is_from_leader = matches!(caller.kind(), StreamKind::Append | StreamKind::Heartbeat);
        // An injected fault can block the admission indefinitely, so shutdown must be able to interrupt it.
        let admitted = async {
            at_socket.admit(peer).await;
            self.check_caller(peer, &handshake, Some(&at_socket)).await?;
            if is_from_leader { self.admit_leader(peer, &handshake).await } else { Ok(()) }
        };
        tokio::select! {
            biased;
            () = self.stop.cancelled() => return Ok(()),
            admitted = admitted => if let Err(refused) = admitted {
                return caller.refuse(&refused).await;
            },
            () = at_socket.over() => return Ok(()),
        }
        let mut known = self.identity.known().subscribe();
        tokio::select! {
            // Close the stream if the peer is removed. This cannot fail, because the identity owns the sender.
            _ = known.wait_for(|known| known.address(peer).is_none()) => Ok(()),
            ended = self.serve_kind(caller, peer, handshake.incarnation, arrival) => ended,
        }
    }

    async fn serve_kind(
        &self,
        caller: Caller<PeerIo<Connection>>,
        peer: MemberId,
        incarnation: u64,
        arrival: Arrival,
    ) -> io::Result<()> {
        match caller.kind() {
            StreamKind::Append => {
                let Some(replaced) = self.append_memory.register_stream(peer, arrival) else { return Ok(()) };
                replaced.run_until_cancelled(self.append(caller)).await.unwrap_or(Ok(()))
            }
            StreamKind::Heartbeat => self.heartbeats(caller).await,
            StreamKind::Forward => self.forward(Sender { member: peer, incarnation }, caller).await,
            StreamKind::Unspecified | StreamKind::Uplink | StreamKind::Follow => {
                let kind = caller.opening.kind;
                let reason = format!(
                    "cannot accept the stream: unsupported peer stream type {kind}; check that the members run \
                     compatible versions"
                );
                caller.refuse(&Status::unimplemented(reason)).await
            }
        }
    }

    /// Serves a leader's heartbeat stream, and records the leader state that the heartbeats carry.
    async fn heartbeats(&self, caller: Caller<PeerIo<Connection>>) -> io::Result<()> {
        let (mut replies, mut requests) = caller.accept::<peer::AppendReply, peer::AppendRequest>().await?;
        let mut progress = ProgressCheck::new(self.timing, Instant::now());
        let answering = async {
            while let Some(request) = requests.next().await.transpose()? {
                if self.view.is_blocked_by_disk() {
                    // The leader closes the stream when no response arrives. Waiting for Raft would keep it open.
                    continue;
                }
                let leader = request.leader;
                let request = append_from_proto(request).map_err(malformed_frame)?;
                // A leader of an older term gets no vote promise, and Raft rejects its heartbeat.
                let term = request.vote.leader_id.term;
                if term >= self.leadership.borrow().term {
                    self.promise.renew();
                }
                progress.forwarded(leader.map_or(0, |leader| leader.forwarded_parts), Instant::now());
                let Verdict { stuck, is_replication_hung } =
                    self.check_progress(&mut progress, &request, leader.is_some_and(|leader| leader.awaits_entries));
                let answer = self.heartbeat(request).await?;
                let mut reply = append_reply(&answer);
                if !matches!(answer, Err(AppendError::HigherVote(_))) {
                    reply.promise_ms = u32::try_from(self.promise.lasts().as_millis()).unwrap_or(0);
                    reply.cannot_forward = stuck.is_some();
                    reply.replication_hung = is_replication_hung;
                    reply.distant_peers = encode_members(&self.view.peers.slower_than(self.timing.lease()));
                    self.view.election_pause.leader_heard();
                    if let Some(leader) = leader {
                        Contact::record(&self.contact, &leader, stuck, self.timing);
                    } else if stuck.is_some() {
                        self.contact.send_modify(|contact| contact.stuck = stuck);
                    }
                }
                replies.send(reply).await?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            () = self.stop.cancelled() => Ok(()),
            ended = answering => ended,
        }
    }

    fn check_progress(
        &self,
        check: &mut ProgressCheck,
        heartbeat: &AppendEntriesRequest<Types>,
        awaits_entries: bool,
    ) -> Verdict {
        let progress = (awaits_entries && self.log.pending_write_age().is_zero()).then(|| ReplicationProgress {
            matched: heartbeat.prev_log_id.map(|matched| matched.index),
            applied: self.view.replica.applied().borrow().log_index,
            activity: self.append_activity.load(Ordering::Relaxed),
        });
        let unreachable =
            self.contact.borrow().unreachable_since.filter(|(term, _)| *term == heartbeat.vote.leader_id.term);
        check.heartbeat(progress, unreachable.map(|(_, since)| since), Instant::now())
    }

    /// Passes a heartbeat to Raft. At the start of a term or during a snapshot's installation, Raft's response can wait
    /// for the disk. The leader only needs to know that this member follows it, so that is then reported without it.
    async fn heartbeat(&self, request: AppendEntriesRequest<Types>) -> io::Result<AppendResult<Types>> {
        if is_injected("heartbeat-waits-for-the-disk") {
            self.log.wait_for_writer().await;
        }
        let vote = request.vote;
        let mut answer = std::pin::pin!(self.raft.append_entries(request));
        if let Ok(answer) = timeout(self.timing.retry(), &mut answer).await {
            return answer.map_err(io::Error::other);
        }
        // Raft handles requests in order, so this sees the effect of the heartbeat.
        let follows = self.raft.with_raft_state(move |state| *state.vote_ref() == vote).await;
        if !follows.map_err(io::Error::other)? {
            return answer.await.map_err(io::Error::other);
        }
        answer.now_or_never().unwrap_or(Ok(Ok(None))).map_err(io::Error::other)
    }

    /// Serves a leader's replication stream: passes AppendEntries requests to Raft, and sends back the replies. The
    /// stream closes after a rejected request.
    async fn append(&self, mut caller: Caller<PeerIo<Connection>>) -> io::Result<()> {
        caller.count_partial_reads(self.append_activity.clone());
        let (replies, requests) = caller.accept::<peer::AppendReply, peer::AppendRequest>().await?;
        let results = BatchedReplies::new(self.submit_appends(requests.boxed())).inspect(|result| {
            if matches!(result, Ok(Err(AppendError::Conflict { .. }))) {
                self.append_activity.fetch_add(1, Ordering::Relaxed);
            }
        });
        let sending = results.map(|result| result.map(|result| append_reply(&result)).map_err(io::Error::other));
        tokio::select! {
            biased;
            // Stop before Raft does: a request that is still waiting would make openraft log an error.
            () = self.stop.cancelled() => Ok(()),
            sent = sending.forward(replies) => sent,
        }
    }

    /// Passes requests to Raft, and yields the results in order. `Raft::stream_append` would stop reading at 64.
    fn submit_appends(
        &self,
        requests: BoxStream<'static, io::Result<peer::AppendRequest>>,
    ) -> BoxStream<'_, Result<AppendResult<Types>, RaftError<Types>>> {
        let requests = requests.then(|request| self.admit_entries(request)).scan((), |(), request| {
            if let Err(error) = &request {
                // The leader notices a broken connection and reconnects.
                debug!(%error, "replication stream from the leader closed");
            }
            std::future::ready(request.ok())
        });
        // The first poll submits a request. Tokio's budget must not defer that, or a later one could overtake it.
        let results = requests.map(|request| unconstrained(self.raft.append_entries(request)));
        results.buffered(APPENDS_IN_FLIGHT_MAX).boxed()
    }

    /// Waits until the log and the memory budget have capacity for a request, and decodes it.
    async fn admit_entries(&self, request: io::Result<peer::AppendRequest>) -> io::Result<AppendEntriesRequest<Types>> {
        self.log.capacity().await;
        append_from_proto(self.append_memory.admit(request?).await).map_err(malformed_frame)
    }

    async fn forward(&self, from: Sender, mut caller: Caller<PeerIo<Connection>>) -> io::Result<()> {
        // The caller has been removed if it has no link.
        let Some(link) = self.links.get(from.member) else { return Ok(()) };
        caller.count_partial_reads(link.forwarded_parts.clone());
        let (answers, frames) = caller.accept::<peer::LeaderFrame, peer::ForwardFrame>().await?;
        let sender = link.clone();
        let frames = frames.inspect(move |frame| {
            if let Ok(peer::ForwardFrame { touch: Some(touch), .. }) = frame {
                sender.forwarded_keepalive.store(touch.number, Ordering::Relaxed);
            }
        });
        let note_durable = |frame: &peer::LeaderFrame| {
            if frame.stored.is_some() {
                *link.reported_durable.lock() = frame.stored;
            }
        };
        let end = self.stop.child_token();
        let frames = frames.take_until(end.clone().cancelled_owned());
        let _end = end.drop_guard();
        match serve_stream(&self.leader, from, frames, &self.tasks).await {
            Ok(given) => ReceiverStream::new(given).inspect(note_durable).map(Ok).forward(answers).await,
            // This member is shutting down.
            Err(LeaderGone) => Ok(()),
        }
    }
}

pub(super) fn ended<E: std::fmt::Display>(fatal: E) -> Status {
    Status::unavailable(format!("cannot handle the peer request: {fatal}"))
}

fn malformed(error: codec::CodecError) -> Status {
    Status::invalid_argument(format!("invalid peer request: {error}; check that the members run compatible versions"))
}

fn malformed_frame(error: codec::CodecError) -> io::Error {
    io::Error::other(malformed(error).message())
}

fn missing(message: &'static str, field: &'static str) -> Status {
    malformed(codec::CodecError::Missing { message, field })
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn greet(&self, request: Request<peer::Greeting>) -> Result<Response<peer::Greeting>, Status> {
        let caller = u8::try_from(request.get_ref().member_id).ok().map(MemberId);
        let socket = request.extensions().get::<PeerAtSocket>();
        if let (Some(peer), Some(socket)) = (caller, socket) {
            socket.admit(peer).await;
        }
        if let Some(socket) = socket {
            self.check_handshake_caller(request.get_ref(), socket)?;
        }
        self.identity.check_not_removed()?;
        let theirs = request.get_ref();
        handshake::check_size(theirs).map_err(|refusal| Status::invalid_argument(refusal.to_string()))?;
        let removed = caller.is_some_and(|caller| self.was_removed(caller, theirs.disk_id));
        if !removed {
            // Respond even if the handshake is rejected, so that the caller can detect and log the mismatch too.
            let _ = self.identity.note(theirs);
        }
        let leader = self.leadership.borrow().leader;
        let report = Some(self.view.report());
        let link = caller.and_then(|caller| self.links.get(caller));
        if let (Some(link), Some(socket)) = (&link, socket)
            && link.proof().is_known(&theirs.call_key)
        {
            socket.mark_authenticated();
        }
        let call_key_hash = link.map(|link| link.proof().own_key_hash()).unwrap_or_default();
        let own = self.identity.handshake(leader, theirs.disk_id);
        let established = self.disks.writes_open();
        let is_ready = self.view.readiness.borrow().is_ready();
        let leads = self.leadership.borrow().leads;
        let free_slot_depth = if is_ready { self.slots.free_slot_hops(!leads) } else { 0 };
        Ok(Response::new(peer::Greeting { report, call_key_hash, removed, established, free_slot_depth, ..own }))
    }

    async fn vote(&self, request: Request<peer::VoteRequest>) -> Result<Response<peer::VoteReply>, Status> {
        let (peer, handshake) = self.admit(request.metadata(), request.extensions()).await?;
        self.check_ensemble(peer, &handshake)?;
        self.check_vote()?;
        let request = request.into_inner();
        let vote = request.vote.ok_or_else(|| missing("vote request", "vote"))?;
        let vote = codec::vote_from_proto(&vote).map_err(malformed)?;
        let last_log_id = codec::optional_log_id_from_proto(request.last_log_id.as_ref()).map_err(malformed)?;
        let current = self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(ended)?;
        // Only a transfer by the current leader waives its lease and the vote promise. The request need not name that
        // leader, because a term has only one, and its successor campaigns in the next term.
        let is_offered = request.leadership_transfer && vote.leader_id.term == current.leader_id.term + 1;
        let asked = VoteRequest::<Types> { vote, last_log_id, leadership_transfer_from: is_offered.then_some(current) };
        let answer = if request.pre { self.raft.pre_vote(asked).await } else { self.raft.vote(asked).await };
        let answer = answer.map_err(ended)?;
        let pause = &self.view.election_pause;
        // Over a long round trip, openraft's lease lapses between two heartbeats of a healthy leader.
        let has_quorum = self.leadership.borrow().leads && self.contact.borrow().is_held(self.timing);
        let is_paused = request.pre && (pause.is_active() || has_quorum);
        if answer.vote_granted && request.pre && !is_paused && peer < self.identity.member() {
            pause.yield_to_other();
        }
        if answer.vote_granted && !request.pre {
            pause.voted(vote.leader_id.term);
            if let Some(report) = hook(&ON_VOTE) {
                report(&codec::encode_vote(&answer.vote));
            }
        }
        if answer.vote_granted && !request.pre && !is_offered {
            // The candidate can win as soon as it has this vote, so withhold it until the vote promise has expired.
            self.promise.over().await;
        }
        Ok(Response::new(peer::VoteReply {
            vote: Some(codec::vote_to_proto(&answer.vote)),
            granted: answer.vote_granted && !is_paused,
            last_log_id: answer.last_log_id.as_ref().map(codec::log_id_to_proto),
        }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotPart>>,
    ) -> Result<Response<peer::SnapshotReply>, Status> {
        let (peer, handshake) = self.admit(request.metadata(), request.extensions()).await?;
        self.admit_leader(peer, &handshake).await?;
        let mut parts = Box::pin(request.into_inner().take_until(self.stop.clone().cancelled_owned()));
        let head = parts.next().await.transpose()?.and_then(|part| part.head);
        let head = head.ok_or_else(|| missing("snapshot stream", "header"))?;
        let vote = head.vote.ok_or_else(|| missing("snapshot header", "vote"))?;
        let vote = codec::vote_from_proto(&vote).map_err(malformed)?;
        let meta = head.meta.ok_or_else(|| missing("snapshot header", "metadata"))?;
        // Store the leader's vote first. Otherwise, a restart could find the snapshot and still accept an earlier leader.
        if let Err(AppendError::HigherVote(vote)) = on_behalf::follow(&self.raft, vote).await.map_err(ended)? {
            return Ok(Response::new(peer::SnapshotReply { vote: Some(codec::vote_to_proto(&vote)) }));
        }
        info!(%peer, bytes = meta.bytes, "receiving snapshot");
        let point = SnapshotPoint::from_proto(&meta).map_err(malformed)?;
        let chunks = parts.map(|part| part.map(|part| part.data).map_err(io::Error::other));
        let received =
            snapshot_writer::receive(self.snapshot_store.clone(), self.space.clone(), point, meta.bytes, chunks);
        let (stored, tree) = received
            .await
            .map_err(|error| Status::internal(format!("cannot receive the snapshot from member {peer}: {error}")))?;
        self.identity.received_snapshot(stored.index());
        let meta = stored.meta.clone();
        let snapshot = SnapshotFile { stored, tree: Some(Box::new(tree)) };
        let answer = self.raft.install_full_snapshot(vote, TypedSnapshot { meta, snapshot }).await.map_err(ended)?;
        Ok(Response::new(peer::SnapshotReply { vote: Some(codec::vote_to_proto(&answer.vote)) }))
    }

    async fn transfer_leadership(
        &self,
        request: Request<peer::TransferRequest>,
    ) -> Result<Response<peer::TransferReply>, Status> {
        let (peer, _) = self.admit(request.metadata(), request.extensions()).await?;
        let request = request.into_inner();
        let from = request.from.ok_or_else(|| missing("leadership transfer request", "vote"))?;
        let from = codec::vote_from_proto(&from).map_err(malformed)?;
        let last_log_id = codec::optional_log_id_from_proto(request.last_log_id.as_ref()).map_err(malformed)?;
        self.leader_changes.note_transfer(from.leader_id.term);
        let request = TransferLeaderRequest::new(from, request.to, last_log_id);
        let refused = match self.raft.handle_transfer_leader(request).await.map_err(ended)? {
            Ok(()) => String::new(),
            Err(refused) => {
                warn!(
                    %peer, %refused,
                    "failed to accept a leadership transfer; retry the transfer once this member has caught up"
                );
                refused.to_string()
            }
        };
        Ok(Response::new(peer::TransferReply { refused }))
    }

    async fn list_observers(
        &self,
        request: Request<peer::ObserversRequest>,
    ) -> Result<Response<peer::ObserverReports>, Status> {
        self.admit(request.metadata(), request.extensions()).await?;
        let reports = self.stop.run_until_cancelled(self.slots.report(&self.view.replica, request.into_inner())).await;
        reports.map(Response::new).ok_or_else(|| ended("the member is shutting down"))
    }

    async fn initialize(&self, request: Request<peer::EnsembleId>) -> Result<Response<peer::EnsembleId>, Status> {
        self.admit(request.metadata(), request.extensions()).await?;
        let existing = self.initializer.run(request.into_inner().id).await;
        let id = existing.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(peer::EnsembleId { id }))
    }

    async fn compare_digest(&self, request: Request<peer::DigestMark>) -> Result<Response<peer::DigestMark>, Status> {
        let (peer, _) = self.admit(request.metadata(), request.extensions()).await?;
        let peer::DigestMark { zxid, digest, known: _ } = request.into_inner();
        let ours = self.digests.handle_request(peer, Zxid(zxid), digest);
        Ok(Response::new(peer::DigestMark { zxid, digest: ours.unwrap_or_default(), known: ours.is_some() }))
    }
}
