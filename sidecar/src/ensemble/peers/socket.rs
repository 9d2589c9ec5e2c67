//! TCP sockets between members, which can be aborted on shutdown, time out when the peer is silent, and support fault
//! injection.
//!
//! Peer streams never finish on their own, so a graceful shutdown would wait forever. Aborting a socket closes the
//! stream on both sides as soon as a read or write would block.

use std::{
    collections::VecDeque,
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_core::Stream as _;
use futures_util::future::select_ok;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_tls::{Certificate, Loaded, Problem, Stream, TlsError};
use quorate_tree::MemberId;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Sleep, sleep, timeout},
};
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::codegen::{Service, http::Uri};

use super::{
    faults::{FaultState, Faults},
    names::HostNames,
};
use crate::{
    ensemble::config::Timing,
    injection::is_injected,
    net::{Admission, Connection, PeerSecurity},
};

/// The TCP keepalive idle time and probe interval. The operating system rounds it to whole seconds.
const PROBE_AFTER: Duration = Duration::from_secs(1);

/// Creates the peer sockets of one member, and holds the settings that they share.
#[derive(Clone, Debug)]
pub(crate) struct PeerSockets {
    hangup: CancellationToken,
    /// The injected faults; set only in tests.
    faults: Option<Arc<Faults>>,
    timing: Timing,
    pub(crate) names: Arc<HostNames>,
    /// Set if peer connections use TLS.
    security: Option<PeerSecurity>,
}

/// A peer socket with support for aborting and fault injection.
#[derive(Debug)]
pub(crate) struct PeerIo<S> {
    socket: S,
    /// Each direction has its own state, because different tasks may wait on them.
    reading: Direction,
    writing: Direction,
    peer: PeerAtSocket,
}

/// The abort signal and the injected faults for one direction of a socket.
#[derive(Debug)]
struct Direction {
    hangup: Pin<Box<WaitForCancellationFutureOwned>>,
    /// How long an injected fault may hold traffic before the connection times out, as it would on a real network.
    silence_max: Duration,
    gate: Option<FaultGate>,
}

/// The underlying transport: an outgoing socket, or one that a listener accepted.
pub(crate) trait PeerSocket: AsyncRead + AsyncWrite + Unpin {
    fn as_socket(&self) -> SockRef<'_>;
}

/// The identity of the peer on a socket. An accepted socket learns it from the first request.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerAtSocket {
    peer: Arc<AtomicU8>,
    /// The listener's connection slot, for an accepted socket.
    admission: Option<Arc<Admission>>,
    /// The injected faults, which can hold a caller once it is identified.
    faults: Option<Arc<Faults>>,
    /// The certificate that the caller presented, with TLS.
    certificate: Option<Arc<Certificate>>,
    /// The certificates that this member presented.
    own: Option<Arc<Loaded>>,
}

#[derive(Debug)]
struct FaultGate {
    changes: WatchStream<FaultState>,
    state: FaultState,
    /// The number of injected resets when the socket was created.
    resets_at_open: u64,
    /// The timeout that runs while traffic is held.
    timeout: Option<Pin<Box<Sleep>>>,
}

/// Opens sockets to one peer, for gRPC and for streams.
#[derive(Clone, Debug)]
pub(crate) struct PeerConnector {
    sockets: PeerSockets,
    peer: MemberId,
    /// The peer's candidate addresses. The first is used until it fails.
    targets: Arc<Mutex<VecDeque<PeerAddress>>>,
}

/// A peer address, and the TLS connector for it.
#[derive(Clone, Debug)]
struct PeerAddress {
    address: Arc<str>,
    secure: Option<Arc<quorate_tls::Connector>>,
}

impl PeerSockets {
    pub(crate) fn new(
        hangup: CancellationToken,
        faults: Option<Arc<Faults>>,
        timing: Timing,
        security: Option<PeerSecurity>,
    ) -> Self {
        Self { hangup, faults, timing, names: Arc::default(), security }
    }

    /// Creates a connector for a peer with these candidate addresses, in order of preference.
    pub(crate) fn connector(&self, peer: MemberId, addresses: &[String]) -> PeerConnector {
        let connector = PeerConnector { sockets: self.clone(), peer, targets: Arc::default() };
        connector.set_addresses(addresses);
        connector
    }

    /// Creates a connector for whichever member is at `found`, an address that the name `address` resolved to.
    pub(crate) fn connector_to_any(&self, address: &str, found: SocketAddr) -> PeerConnector {
        let anybody = MemberId(0);
        let target = self.target(anybody, &found.to_string(), host_of(address));
        PeerConnector { sockets: self.clone(), peer: anybody, targets: Arc::new(Mutex::new([target].into())) }
    }

    fn target(&self, peer: MemberId, address: &str, host: &str) -> PeerAddress {
        let secure = self.security.as_ref().map(|security| Arc::new(security.connector(peer.0, host)));
        PeerAddress { address: address.into(), secure }
    }

    /// Connects to the feed listener at `at`, an address that `name` resolved to. The caller must apply a timeout.
    pub(crate) async fn connect_to_feed(&self, name: &str, at: SocketAddr) -> io::Result<PeerIo<Stream>> {
        let target = self.target(MemberId::OBSERVER, &at.to_string(), host_of(name));
        let targets = Arc::new(Mutex::new([target].into()));
        let connector = PeerConnector { sockets: self.clone(), peer: MemberId::OBSERVER, targets };
        let peer = PeerAtSocket::default();
        peer.set(MemberId::OBSERVER);
        Ok(self.wrap(connector.open().await?, peer))
    }

    /// Wraps a socket that a listener accepted.
    pub(crate) fn accepted(&self, connection: Connection) -> PeerIo<Connection> {
        let admission = connection.admission();
        let faults = self.faults.clone();
        let certificate = connection.caller().certificate;
        let own = self.security.as_ref().map(PeerSecurity::current);
        let peer = PeerAtSocket { admission, faults, certificate, own, ..PeerAtSocket::default() };
        self.limit_silence(&connection.as_socket());
        self.wrap(connection, peer)
    }

    fn limit_silence(&self, socket: &SockRef<'_>) {
        // Without TCP keepalives, a side that only reads would never notice that the peer has vanished.
        let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_AFTER));
        // On other systems, or if this fails, TCP retransmits for minutes before it gives up.
        #[cfg(target_os = "linux")]
        let _ = socket.set_tcp_user_timeout(Some(self.timing.silence_max()));
    }

    fn wrap<S: PeerSocket>(&self, socket: S, peer: PeerAtSocket) -> PeerIo<S> {
        PeerIo { socket, reading: self.direction(), writing: self.direction(), peer }
    }

    fn direction(&self) -> Direction {
        let gate = self.faults.as_ref().map(|faults| {
            let changes = faults.subscribe();
            let state = changes.borrow().clone();
            let resets_at_open = state.count_of_resets();
            FaultGate { changes: WatchStream::from_changes(changes), state, resets_at_open, timeout: None }
        });
        Direction {
            hangup: Box::pin(self.hangup.clone().cancelled_owned()),
            silence_max: self.timing.silence_max(),
            gate,
        }
    }
}

impl PeerAtSocket {
    /// Records which peer is calling, and waits until injected faults let its traffic pass.
    pub(crate) async fn admit(&self, peer: MemberId) {
        self.set(peer);
        if let Some(faults) = &self.faults {
            faults.passable(peer).await;
        }
    }

    /// The certificate that the caller presented, with TLS.
    pub(crate) fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_deref()
    }

    /// The certificate that this member presented.
    pub(crate) fn own_certificate(&self) -> Option<&Certificate> {
        self.own.as_deref().and_then(Loaded::certificate)
    }

    fn set(&self, peer: MemberId) {
        self.peer.store(peer.0, Ordering::Relaxed);
    }

    /// Marks the connection as a verified member's, so the listener does not evict it for new connections.
    pub(crate) fn mark_authenticated(&self) {
        if let Some(admission) = &self.admission {
            admission.mark_authenticated();
        }
    }

    /// Resolves when the listener evicts this unauthenticated connection to make room for others.
    pub(crate) async fn over(&self) {
        match &self.admission {
            Some(admission) => admission.over().await,
            None => std::future::pending().await,
        }
    }

    fn get(&self) -> Option<MemberId> {
        match self.peer.load(Ordering::Relaxed) {
            0 => None,
            peer => Some(MemberId(peer)),
        }
    }
}

/// The host part of a `HOST:PORT` address, without the brackets of an IPv6 address.
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

impl PeerSocket for Stream {
    fn as_socket(&self) -> SockRef<'_> {
        SockRef::from(self.tcp())
    }
}

impl PeerSocket for Connection {
    fn as_socket(&self) -> SockRef<'_> {
        Connection::as_socket(self)
    }
}

impl<S> PeerIo<S> {
    pub(crate) fn peer(&self) -> PeerAtSocket {
        self.peer.clone()
    }
}

impl Direction {
    /// Checks whether injected faults let traffic pass now. Wakes the task when that changes.
    fn poll(&mut self, peer: &PeerAtSocket, socket: &impl PeerSocket, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(gate) = &mut self.gate else { return Poll::Ready(Ok(())) };
        while let Poll::Ready(Some(state)) = Pin::new(&mut gate.changes).poll_next(cx) {
            gate.state = state;
        }
        if gate.state.resets(gate.resets_at_open, peer.get()) {
            // A zero linger makes the peer see a reset, as after a crash. If it fails, a normal close suffices.
            let _ = socket.as_socket().set_linger(Some(Duration::ZERO));
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if !gate.state.holds(peer.get()) {
            gate.timeout = None;
            return Poll::Ready(Ok(()));
        }
        let timeout = gate.timeout.get_or_insert_with(|| Box::pin(sleep(self.silence_max)));
        timeout.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Runs `transfer` if traffic may pass. To keep the fast path cheap, the abort signal is checked only when the
    /// transfer would block.
    fn pass<S: PeerSocket, T>(
        &mut self,
        peer: &PeerAtSocket,
        socket: &mut S,
        cx: &mut Context<'_>,
        transfer: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let moved = match self.poll(peer, socket, cx) {
            Poll::Ready(Ok(())) => transfer(Pin::new(socket), cx),
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        };
        if moved.is_pending() && self.hangup.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        moved
    }
}

impl<S: PeerSocket> AsyncRead for PeerIo<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.reading.pass(&this.peer, &mut this.socket, cx, |socket, cx| socket.poll_read(cx, buf))
    }
}

impl<S: PeerSocket> AsyncWrite for PeerIo<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.writing.pass(&this.peer, &mut this.socket, cx, |socket, cx| socket.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.writing.pass(&this.peer, &mut this.socket, cx, |socket, cx| socket.poll_write_vectored(cx, bufs))
    }

    quorate_common::forward_write_control!(socket);
}

impl Service<Uri> for PeerConnector {
    type Response = TokioIo<PeerIo<Stream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<PeerIo<Stream>>>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect().await.map(TokioIo::new) })
    }
}

impl PeerConnector {
    /// Sets the candidate addresses, in order of preference. The current address stays in use if it is among them.
    /// Returns whether the address in use has changed.
    pub(crate) fn set_addresses(&self, addresses: &[String]) -> bool {
        let mut targets = self.targets.lock();
        let in_use = targets.front().and_then(|used| addresses.iter().position(|address| **address == *used.address));
        let target = |address: &String| {
            let known = targets.iter().find(|target| *target.address == **address).cloned();
            known.unwrap_or_else(|| self.sockets.target(self.peer, address, host_of(address)))
        };
        *targets = addresses.iter().map(target).collect();
        targets.rotate_left(in_use.unwrap_or_default());
        in_use.is_none()
    }

    /// Moves on to the next candidate after `tried` failed, and returns whether it did. Of several callers that failed
    /// at the same address, only the first moves on.
    pub(crate) fn try_next_address(&self, tried: &str) -> bool {
        let mut targets = self.targets.lock();
        let moves_on = targets.len() > 1 && *targets[0].address == *tried;
        if moves_on {
            targets.rotate_left(1);
        }
        moves_on
    }

    /// Whether plaintext connections are disallowed.
    pub(crate) fn requires_tls(&self) -> bool {
        self.sockets.security.as_ref().is_some_and(|security| !security.speaks_plain)
    }

    /// The address in use.
    pub(crate) fn address(&self) -> Arc<str> {
        self.target().address
    }

    /// All candidate addresses.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.targets.lock().iter().map(|target| target.address.to_string()).collect()
    }

    fn target(&self) -> PeerAddress {
        self.targets.lock().front().cloned().expect("a connector has at least one address")
    }

    /// Whether every address that the peer's name resolves to refuses connections. Timeouts and routing errors do not
    /// count as refusals.
    pub(crate) async fn is_refused(&self) -> bool {
        let ask = async {
            let address = self.target().address;
            let Ok(addresses) = self.sockets.names.get(&address).resolve().await else { return false };
            let mut refused = false;
            for address in addresses {
                match self.dial(address).await {
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => refused = true,
                    Ok(_) | Err(_) => return false,
                }
            }
            refused
        };
        timeout(self.sockets.timing.lease(), ask).await.unwrap_or(false)
    }

    async fn dial(&self, address: SocketAddr) -> io::Result<TcpStream> {
        if let Some(faults) = &self.sockets.faults {
            faults.connect_to(self.peer).await?;
        }
        TcpStream::connect(address).await
    }

    /// Returns the first connection that succeeds. All addresses are tried concurrently, because one of them may
    /// silently drop packets.
    async fn dial_any(&self, name: &str) -> io::Result<TcpStream> {
        let addresses = self.sockets.names.get(name).resolve().await?;
        let attempts = addresses.into_iter().map(|address| Box::pin(self.dial(address)));
        select_ok(attempts).await.map(|(socket, _others)| socket)
    }

    async fn open(&self) -> io::Result<Stream> {
        let PeerAddress { address, secure } = self.target();
        let socket = self.reach(&address).await?;
        let Some(secure) = secure else { return Ok(socket.into()) };
        let error = match secure.connect(socket, host_of(&address)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };
        let problem = TlsError::with_server(&error, &address, secure.certificates().current().certificate());
        let speaks_plain = self.sockets.security.as_ref().is_some_and(|security| security.speaks_plain);
        if speaks_plain && problem.problem == Problem::PlainThere {
            return Ok(self.reach(&address).await?.into());
        } else if problem.problem == Problem::PlainThere {
            return Err(io::Error::new(error.kind(), format!("{address} responded in plaintext; enable TLS there")));
        }
        Err(io::Error::new(error.kind(), problem))
    }

    /// Opens a TCP connection. The first attempt continues however long the round trip is. Short ones run alongside it,
    /// because they notice the end of an outage before TCP retransmits, and use the result of a slow lookup.
    async fn reach(&self, address: &str) -> io::Result<TcpStream> {
        let interval = self.sockets.timing.redial_after();
        let redial = async {
            sleep(interval).await;
            loop {
                if let Ok(dialled) = timeout(interval, self.dial_any(address)).await {
                    return dialled;
                }
            }
        };
        let socket = tokio::select! {
            biased;
            dialled = self.dial_any(address) => dialled?,
            dialled = redial => dialled?,
        };
        self.sockets.limit_silence(&SockRef::from(&socket));
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    /// Opens a new connection to the peer, within the connect timeout.
    pub(crate) async fn connect(&self) -> io::Result<PeerIo<Stream>> {
        let timing = self.sockets.timing;
        let within = if is_injected("abandon-slow-connections") { timing.redial_after() } else { timing.give_up() };
        let opened = timeout(within, self.open()).await;
        let socket = opened.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))?;
        let peer = PeerAtSocket::default();
        peer.set(self.peer);
        Ok(self.sockets.wrap(socket, peer))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use socket2::{Domain, Socket, Type};
    use tokio::net::TcpListener;

    use super::*;

    /// A listener that never accepts. Once one connection fills its backlog, the kernel drops further SYN packets.
    fn black_hole() -> (Socket, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
        socket.listen(0).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        (socket, address)
    }

    const PATIENCE: Duration = Duration::from_secs(60);
    const NAME: &str = "peer.test:1";

    fn connector(resolver: fn(&str) -> io::Result<Vec<SocketAddr>>) -> PeerConnector {
        let sockets = PeerSockets::new(CancellationToken::new(), None, Timing::of(Duration::from_millis(600)), None);
        sockets.names.set_resolver(NAME, resolver);
        sockets.connector(MemberId(2), &[NAME.to_owned()])
    }

    async fn reached(connector: &PeerConnector) -> SocketAddr {
        timeout(PATIENCE, connector.reach(NAME)).await.unwrap().unwrap().peer_addr().unwrap()
    }

    #[quorate_testkit::test(real_time = "needs a full listen backlog")]
    async fn unresponsive_address_delays_neither_the_next_one_nor_one_from_a_later_lookup() {
        static LOOKUPS: Mutex<Vec<Vec<SocketAddr>>> = Mutex::new(Vec::new());
        let (_listener, silent) = black_hole();
        let _waits = std::net::TcpStream::connect(silent).unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let answering = listener.local_addr().unwrap();
        *LOOKUPS.lock() = vec![vec![silent, answering], vec![silent]];
        let connector = connector(|_| LOOKUPS.lock().pop().ok_or(io::ErrorKind::NotFound.into()));

        assert_eq!(reached(&connector).await, answering);
    }

    #[quorate_testkit::test]
    async fn last_known_address_is_dialed_with_a_warning_until_dns_recovers() {
        static RECORD: Mutex<Option<SocketAddr>> = Mutex::new(None);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let connector = connector(|_| Ok(vec![RECORD.lock().ok_or(io::Error::other("no name server"))?]));
        let names = &connector.sockets.names;
        *RECORD.lock() = Some(address);
        reached(&connector).await;

        *RECORD.lock() = None;

        assert_eq!(reached(&connector).await, address);
        names.get(NAME).refreshed().await.unwrap();
        let warning = names.check().unwrap();
        assert!(warning.contains("DNS lookup of peer.test:1 fails (no name server)"), "{warning}");

        *RECORD.lock() = Some(address);
        let cleared = async {
            while names.check().is_some() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, cleared).await.unwrap();
    }
}
