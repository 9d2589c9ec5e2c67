//! The connections to one peer, and its last handshake.
//!
//! There are two gRPC connections, to avoid head-of-line blocking: `prompt` for votes and handshakes, and `bulk` for
//! lists of observers. Each is opened on first use, and reopened if it breaks or reaches another member. Replication,
//! heartbeats and forwarding each use a dedicated connection ([`stream`]), and so does each snapshot.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use futures_util::{Stream, future::select_ok};
use parking_lot::Mutex;
use prost::Message;
use quorate_common::Backoff;
use quorate_proto::peer::{Greeting, LogId, StreamKind, StreamOpening, peer_client::PeerClient};
use quorate_tree::MemberId;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

use super::{
    caller_proof::CallerProof,
    direct::{ask_at, timed_out},
    early_connections::EarlyConnections,
    socket::{PeerConnector, PeerIo, PeerSockets},
    stream::{self, Frames, MESSAGE_BYTES_MAX, PeerStream},
};
use crate::{
    ensemble::{
        config::Timing,
        identity::{
            MemberIdentity,
            handshake::{self, HANDSHAKE_BYTES_MAX},
            refusal::PeerRefusal,
            registered_disks::RegisteredDisks,
        },
    },
    injection::is_injected,
};

/// The HTTP/2 flow control windows, which are large enough not to throttle a snapshot on a fast network.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// The number of streams that a leader opens to each follower: one for replication and one for heartbeats.
pub(crate) const STREAMS_OF_A_LEADER: usize = 2;

/// The connections to one peer.
#[derive(Debug)]
pub(crate) struct PeerLink {
    peer: MemberId,
    identity: Arc<MemberIdentity>,
    disks: Arc<RegisteredDisks>,
    timing: Timing,
    endpoint: Endpoint,
    sockets: PeerSockets,
    connector: PeerConnector,
    early: EarlyConnections,
    calls: Mutex<Calls>,
    handshake: Mutex<Option<Greeting>>,
    /// Held by the request that fetches a missing handshake, so that the others share its result.
    fetching: tokio::sync::Mutex<()>,
    proof: CallerProof,
    /// Whether this member has last started to send the peer a snapshot, rather than entries.
    pub(crate) gets_snapshot: AtomicBool,
    /// Ends the replication stream to the peer that was opened last.
    pub(crate) end_replication: Mutex<CancellationToken>,
    /// Counts the received parts of the frames that the peer forwards.
    pub(crate) forwarded_parts: Arc<AtomicU64>,
    /// The number of the last keepalive that the peer has forwarded.
    pub(crate) forwarded_keepalive: AtomicU64,
    /// The last entry that this leader has reported to the peer as durable, so that the peer can commit it early.
    pub(crate) reported_durable: Arc<Mutex<Option<LogId>>>,
}

/// The gRPC clients for one peer.
#[derive(Debug)]
struct Calls {
    prompt: PeerClient<Channel>,
    bulk: PeerClient<Channel>,
}

/// Why a request to a peer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    /// A handshake got no response.
    #[error(
        "member {peer} does not answer at {address}: {}",
        status.message()
    )]
    Unreachable { peer: MemberId, address: Arc<str>, status: Status },
    /// The peer returned an error, or a request other than a handshake got no response.
    #[error(
        "{request} request to member {peer} at {address} failed: {}",
        status.message()
    )]
    Failed { request: &'static str, peer: MemberId, address: Arc<str>, status: Status },
    #[error("handshake with member {peer} failed: {refusal}")]
    Refused { peer: MemberId, refusal: PeerRefusal },
    /// The peer's disk is not the registered one, so its acknowledgements would not count toward a quorum.
    #[error(
        "cannot replicate to member {peer}: its data directory (id {disk_id:016x}) is not registered with the \
         ensemble yet; wait for the leader to register it"
    )]
    Unregistered { peer: MemberId, disk_id: u64 },
}

impl Calls {
    /// Creates both clients. Each connects lazily.
    fn new(endpoint: &Endpoint, connector: &PeerConnector) -> Self {
        let client = || {
            PeerClient::new(endpoint.connect_with_connector_lazy(connector.clone()))
                // No response is larger than a handshake.
                .max_decoding_message_size(HANDSHAKE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX)
        };
        Self { prompt: client(), bulk: client() }
    }
}

impl PeerLink {
    pub(crate) fn new(
        peer: MemberId,
        addresses: &[String],
        identity: Arc<MemberIdentity>,
        disks: Arc<RegisteredDisks>,
        sockets: &PeerSockets,
        timing: Timing,
    ) -> Self {
        // The URI is a placeholder: the connector supplies the address.
        let endpoint = Endpoint::from_static("http://member")
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(timing.ping())
            .keep_alive_timeout(timing.give_up());
        let connector = sockets.connector(peer, addresses);
        let calls = Mutex::new(Calls::new(&endpoint, &connector));
        let handshake = Mutex::default();
        let proof = CallerProof::new(peer);
        Self {
            peer,
            identity,
            disks,
            timing,
            endpoint,
            sockets: sockets.clone(),
            connector,
            early: EarlyConnections::default(),
            calls,
            handshake,
            fetching: Default::default(),
            proof,
            gets_snapshot: AtomicBool::new(false),
            end_replication: Mutex::default(),
            forwarded_parts: Arc::default(),
            forwarded_keepalive: AtomicU64::default(),
            reported_durable: Arc::default(),
        }
    }

    /// Sets the peer's candidate addresses. Existing connections stay open if their address is among them.
    pub(crate) fn set_addresses(&self, addresses: &[String]) {
        if self.connector.set_addresses(addresses) {
            self.reconnect();
        }
    }

    /// The peer's candidate addresses.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.connector.addresses()
    }

    /// Discards the gRPC connections and the cached handshake. A healthy channel would never reconnect on its own.
    fn reconnect(&self) {
        let anew = Calls::new(&self.endpoint, &self.connector);
        *self.calls.lock() = anew;
        self.early.close();
        *self.handshake.lock() = None;
    }

    /// Closes the connections that were opened in advance. Whatever hung another one has probably hung them too.
    pub(crate) fn close_early_connections(&self) {
        self.early.close();
    }

    /// Ends the replication stream to the peer, so that Raft opens a new connection.
    pub(crate) fn replace_replication(&self) {
        self.close_early_connections();
        if !is_injected("keep-hung-replication") {
            self.end_replication.lock().cancel();
        }
    }

    pub(crate) fn peer(&self) -> MemberId {
        self.peer
    }

    pub(crate) fn prompt(&self) -> PeerClient<Channel> {
        self.calls.lock().prompt.clone()
    }

    pub(crate) fn bulk(&self) -> PeerClient<Channel> {
        self.calls.lock().bulk.clone()
    }

    /// Returns a client with a new connection, for a snapshot that has failed this many times. A ping can wait behind
    /// the data that a proxy has buffered, so its timeout doubles after each failure.
    pub(crate) fn for_snapshot(&self, failures: u32) -> PeerClient<Channel> {
        let timeouts = Backoff::new(self.timing.give_up(), self.timing.hung_after_max());
        Calls::new(&self.endpoint.clone().keep_alive_timeout(timeouts.delay(failures)), &self.connector).bulk
    }

    /// Whether this member takes part in elections now.
    pub(crate) fn votes_now(&self) -> bool {
        self.identity.votes_now()
    }

    /// Whether the peer's host refuses connections, which means that the peer's process has exited.
    pub(crate) async fn refuses_connections(&self) -> bool {
        self.connector.is_refused().await
    }

    /// The peer's last accepted handshake.
    pub(crate) fn known(&self) -> Option<Greeting> {
        self.handshake.lock().clone()
    }

    /// Exchanges handshakes with the peer, and caches its response if it is accepted.
    pub(crate) async fn handshake(&self, leader: Option<MemberId>) -> Result<Greeting, LinkError> {
        let tried = self.connector.address();
        let answer = self.ask(self.prompt(), leader).await;
        let theirs = answer.map_err(|status| match self.failed_at("handshake", tried.clone(), status) {
            LinkError::Failed { peer, address, status, .. } if status.code() != Code::Unauthenticated => {
                LinkError::Unreachable { peer, address, status }
            }
            other => other,
        })?;
        if self.identity.is_superseded_by(&theirs, &self.addresses()) {
            self.confirm_successor(&tried).await;
        }
        let accepted = match u8::try_from(theirs.member_id).map(MemberId) {
            Ok(found) if found != self.peer => {
                Err(PeerRefusal::OtherMember { peer: self.peer, address: tried.clone(), found })
            }
            _ => self.identity.hear(&theirs),
        };
        if let Err(refusal) = accepted {
            self.identity.refused_by(self.peer, &refusal);
            self.connector.try_next_address(&tried);
            // Reconnect even without another address, because this one may resolve to the peer by now.
            self.reconnect();
            return Err(LinkError::Refused { peer: self.peer, refusal });
        }
        self.identity.heard_from(self.peer);
        *self.handshake.lock() = Some(theirs.clone());
        Ok(theirs)
    }

    /// Dismisses this member if DNS leads to the successor. The link's connection may use a last known address.
    async fn confirm_successor(&self, address: &str) {
        let answers = ask_at([&address.to_owned()], &self.identity, &self.sockets, self.timing.give_up()).await;
        let mut answers = answers.iter().flatten();
        if let Some(successor) = answers.find(|answer| self.identity.is_superseded_by(answer, &self.addresses())) {
            self.identity.dismiss_for(successor);
        }
    }

    /// Like [`Self::handshake`], for a task that polls and must not wait long for a silent peer. A slow connection
    /// attempt is kept, and the next call continues it.
    pub(crate) async fn poll_handshake(&self, leader: Option<MemberId>) -> Result<Greeting, LinkError> {
        let within = self.timing.lease();
        timeout(within, self.handshake(leader)).await.unwrap_or_else(|_elapsed| Err(self.silent_for(within)))
    }

    /// The error for a handshake that has had no response for this long.
    pub(crate) fn silent_for(&self, waited: Duration) -> LinkError {
        let status = timed_out("peer handshake", waited);
        LinkError::Unreachable { peer: self.peer, address: self.connector.address(), status }
    }

    /// Sends a handshake. If the response is late, also sends it on a new connection, and keeps the one that responds.
    async fn greet(&self, client: PeerClient<Channel>, leader: Option<MemberId>) -> Result<Greeting, Status> {
        let send = |mut client: PeerClient<Channel>, is_new: bool| async move {
            let theirs = client.greet(self.own_handshake(leader, 0)).await?;
            Ok::<_, Status>((theirs.into_inner(), is_new.then_some(client)))
        };
        let address = self.connector.address();
        let mut first = Box::pin(send(client, false));
        if let Ok(answer) = timeout(self.timing.second_handshake_after(), &mut first).await {
            return Ok(answer?.0);
        }
        let second = Box::pin(send(Calls::new(&self.endpoint, &self.connector).prompt, true));
        let ((theirs, new_client), _slower) = select_ok([first, second]).await?;
        if let Some(client) = new_client.filter(|_| self.connector.address() == address) {
            self.calls.lock().prompt = client;
            self.close_early_connections();
        }
        Ok(theirs)
    }

    async fn ask(&self, client: PeerClient<Channel>, leader: Option<MemberId>) -> Result<Greeting, Status> {
        let tried = self.connector.address();
        let asked = timeout(self.timing.give_up(), self.greet(client, leader)).await;
        let answer = asked.unwrap_or_else(|_elapsed| Err(timed_out("peer handshake", self.timing.give_up())));
        if answer.is_err() && self.connector.try_next_address(&tried) {
            self.reconnect();
        }
        let theirs = answer?;
        // Record the key hash even if the handshake is rejected later: the member id matches the address.
        if theirs.member_id == u32::from(self.peer.0) {
            self.proof.learn(&theirs.call_key_hash);
        }
        Ok(theirs)
    }

    /// This member's handshake with the secret call key, which only this peer may see.
    fn own_handshake(&self, leader: Option<MemberId>, to_disk_id: u64) -> Greeting {
        Greeting { call_key: self.proof.own_key(), ..self.identity.handshake(leader, to_disk_id) }
    }

    /// The keys that authenticate calls between this process and the peer.
    pub(crate) fn proof(&self) -> &CallerProof {
        &self.proof
    }

    /// Fetches the hash of the key with which the peer calls this member. The error is the reason for the failure.
    pub(crate) async fn fetch_key_hash(&self) -> Result<(), String> {
        // Try the existing connection first, which takes only one round trip.
        let soon = self.timing.lease();
        let is_peer = |theirs: &Greeting| theirs.member_id == u32::from(self.peer.0);
        let before = self.proof.expected_hash();
        if let Ok(Ok(theirs)) = timeout(soon, self.ask(self.prompt(), None)).await
            && is_peer(&theirs)
            && self.proof.expected_hash() != before
        {
            return Ok(());
        }
        // The existing connection may lead to a previous process of the peer at an old address, so open a new one.
        let Calls { prompt, .. } = Calls::new(&self.endpoint, &self.connector);
        let answer = self.ask(prompt, None).await;
        let theirs = answer.map_err(|status| handshake::truncate(status.message()).to_owned())?;
        if is_peer(&theirs) {
            Ok(())
        } else {
            Err(format!("the address belongs to member {}; check the peer addresses", theirs.member_id))
        }
    }

    /// Builds a gRPC request that is addressed to the peer's disk `disk_id`.
    pub(crate) fn request<T>(&self, message: T, disk_id: u64) -> tonic::Request<T> {
        handshake::request(message, &self.own_handshake(None, disk_id))
    }

    /// Builds the opening message of a stream that is addressed to the peer's disk `disk_id`.
    pub(crate) fn opening(&self, kind: StreamKind, disk_id: u64) -> StreamOpening {
        StreamOpening { greeting: Some(self.own_handshake(None, disk_id)), kind: kind.into(), observer: None }
    }

    /// Returns the peer's disk id, with a handshake if necessary. Requests carry it, so a replaced disk rejects them.
    pub(crate) async fn disk_id(&self) -> Result<u64, LinkError> {
        if let Some(handshake) = self.known() {
            return Ok(handshake.disk_id);
        }
        let within = self.timing.give_up();
        let _fetching = timeout(within, self.fetching.lock()).await.map_err(|_elapsed| self.silent_for(within))?;
        if let Some(handshake) = self.known() {
            return Ok(handshake.disk_id);
        }
        let mut handshake = pin!(self.handshake(None));
        if let Ok(handshake) = timeout(self.timing.redial_after(), &mut handshake).await {
            return Ok(handshake?.disk_id);
        }
        // Connecting is slow, so the streams that follow should not start only afterwards.
        self.expect_streams(STREAMS_OF_A_LEADER);
        Ok(handshake.await?.disk_id)
    }

    /// Returns the peer's disk id, or fails if this member must not replicate to that disk.
    pub(crate) async fn replication_disk_id(&self) -> Result<u64, LinkError> {
        let disk_id = self.disk_id().await?;
        if self.disks.may_replicate_to(self.peer, disk_id) {
            return Ok(disk_id);
        }
        // Discard the cached handshake, because the peer's disk may have been replaced since.
        *self.handshake.lock() = None;
        Err(LinkError::Unregistered { peer: self.peer, disk_id })
    }

    /// Whether this member may replicate to the peer's disk `disk_id` and count its responses.
    pub(crate) fn may_replicate_to(&self, disk_id: u64) -> bool {
        self.disks.may_replicate_to(self.peer, disk_id)
    }

    /// Starts connecting for `count` streams that are about to be opened.
    pub(crate) fn expect_streams(&self, count: usize) {
        self.early.fill(&self.connector, count, self.timing.give_up());
    }

    /// With TLS, keeps the connections open that this member would need as the leader.
    pub(crate) fn keep_connections_ready(&self) {
        if self.connector.requires_tls() {
            self.early.fill(&self.connector, STREAMS_OF_A_LEADER, Duration::MAX);
        }
    }

    /// Opens a stream of `kind` to the peer's disk `disk_id`.
    pub(crate) async fn exchange<S, In>(
        &self,
        kind: StreamKind,
        disk_id: u64,
        outgoing: S,
    ) -> Result<PeerStream<PeerIo<quorate_tls::Stream>, S, In>, LinkError>
    where
        S: Stream + Unpin,
        S::Item: Message,
        In: Message + Default,
    {
        let opening = self.opening(kind, disk_id);
        self.open_with_timeout(kind, async {
            stream::open(self.early.take_or_connect(&self.connector).await?, opening, outgoing).await
        })
        .await
    }

    /// Like [`Self::exchange`], but the caller sends and receives each message itself.
    pub(crate) async fn open_frames<Out, In>(
        &self,
        kind: StreamKind,
        disk_id: u64,
    ) -> Result<Frames<PeerIo<quorate_tls::Stream>, Out, In>, LinkError>
    where
        Out: Message,
        In: Message + Default,
    {
        let opening = self.opening(kind, disk_id);
        self.open_with_timeout(kind, async {
            stream::begin(self.early.take_or_connect(&self.connector).await?, opening).await
        })
        .await
    }

    async fn open_with_timeout<T>(
        &self,
        kind: StreamKind,
        opening: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, LinkError> {
        let opened = timeout(self.timing.give_up(), opening).await;
        let opened = opened.unwrap_or_else(|_elapsed| Err(timed_out("opening the stream", self.timing.give_up())));
        let request = match kind {
            StreamKind::Heartbeat => "heartbeat",
            StreamKind::Forward => "proposal stream",
            _ => "replication",
        };
        opened.map_err(|status| self.failed(request, status))
    }

    /// Converts the status of a failed request into an error, and records a rejected handshake.
    pub(crate) fn failed(&self, request: &'static str, status: Status) -> LinkError {
        self.failed_at(request, self.connector.address(), status)
    }

    fn failed_at(&self, request: &'static str, address: Arc<str>, status: Status) -> LinkError {
        // After any failure, the next request starts with a new handshake.
        *self.handshake.lock() = None;
        if status.code() == Code::FailedPrecondition {
            let refusal = PeerRefusal::ByPeer { reason: handshake::truncate(status.message()).to_owned() };
            self.identity.refused_by(self.peer, &refusal);
            return LinkError::Refused { peer: self.peer, refusal };
        }
        LinkError::Failed { request, peer: self.peer, address, status }
    }
}
