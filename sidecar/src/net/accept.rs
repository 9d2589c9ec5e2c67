//! A listening door: binds, takes connections in within bounds, survives what an accept may fail of.
//!
//! Bounds: [`Bounds`]. A connection over one of them is closed at once, or, on a door [`with_guests`](Door::with_guests),
//! stays as a guest; both are counted. On a door [`with_proof`](Door::with_proof) the newest callers push out the oldest of
//! those who have not proved who they are.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_core::Stream as Incoming;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use quorate_tls::{Certificate, Stream};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    time::Sleep,
};
use tonic::transport::server::Connected;

use super::{
    connection_limit::{ConnectionLimit, Occupancy, Place, TURNED_AWAY_PAUSE, Visit},
    listen::{BindError, listen},
    secured_door::{DoorSecurity, notice_tls},
};
use crate::{
    config::{Address, limits},
    telemetry::metrics::DoorMetrics,
};

/// `PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n`, and the head of the frame that must follow it.
const HTTP2_OPENING_BYTES: usize = 24 + 9;

/// A door that listens.
#[derive(Debug)]
pub(crate) struct Door {
    entrance: Entrance,
    /// Set on a door with TLS.
    security: Option<Arc<DoorSecurity>>,
    /// Connections of which it is not known yet whether they can be used.
    opening: FuturesUnordered<Pin<Box<dyn Future<Output = Option<Connection>> + Send>>>,
}

/// What takes connections in.
#[derive(Debug)]
struct Entrance {
    name: &'static str,
    listener: TcpListener,
    address: SocketAddr,
    places: ConnectionLimit,
    per_address: PerAddress,
    metrics: DoorMetrics,
    pause: Pause,
}

/// How many connections a door holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) connections_max: usize,
    /// 0 is unlimited.
    pub(crate) connections_per_address_max: usize,
}

/// A connection somebody opened, before anything was read of it.
#[derive(Debug)]
struct Arrival {
    socket: TcpStream,
    peer: SocketAddr,
    counted: Counted,
    place: Place,
    address_place: Option<AddressPlace>,
}

/// A connection that can be used, and its place among those the door holds.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: Stream,
    peer: SocketAddr,
    /// What it must have said by when, if that is not for the protocol above to see to.
    opening: Option<Opening>,
    /// Whether the door asks for a proof that the caller has not given.
    lacks_proof: bool,
    /// On a door without TLS, until something was read.
    may_speak_tls: bool,
    place: Place,
    _counted: Counted,
    _address_place: Option<AddressPlace>,
}

/// One of the open connections in the metrics of its door.
#[derive(Debug)]
struct Counted(DoorMetrics);

impl Counted {
    fn new(metrics: DoorMetrics) -> Self {
        metrics.opened();
        Self(metrics)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.closed();
    }
}

/// The first bytes of a connection that are still to come.
#[derive(Debug)]
struct Opening {
    bytes_missing: usize,
    deadline: Pin<Box<Sleep>>,
}

impl Door {
    /// Listens on `address`, as soon as its name leads to this machine. `name` is that of the door in logs, metrics and
    /// flags.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn bind(
        name: &'static str,
        address: &Address,
        bounds: Bounds,
        metrics: DoorMetrics,
    ) -> Result<Self, BindError> {
        let listener = listen(name, address).await?;
        let local = listener.local_addr();
        let local = local.map_err(|source| BindError::Listen { door: name, address: address.clone(), source })?;
        let entrance = Entrance {
            name,
            listener,
            address: local,
            places: ConnectionLimit::new(name, bounds.connections_max, metrics.clone()),
            per_address: PerAddress::new(bounds.connections_per_address_max),
            metrics,
            pause: Pause::default(),
        };
        Ok(Self { entrance, security: None, opening: FuturesUnordered::new() })
    }

    /// Speaks TLS with those who connect.
    pub(crate) fn secured(self, security: DoorSecurity) -> Self {
        Self { security: Some(Arc::new(security)), ..self }
    }

    /// Lets some of those who come when there is no place stay for a while, as guests: [`Caller::is_guest`] tells them
    /// from others, so that they can be told, and answered what costs little.
    pub(crate) fn with_guests(mut self, guests_max: usize) -> Self {
        self.entrance.places = self.entrance.places.with_guests(guests_max);
        self
    }

    /// Keeps half of the places for callers who have [proved who they are](Visit::has_proved_itself).
    pub(crate) fn with_proof(mut self) -> Self {
        self.entrance.places = self.entrance.places.with_proof();
        self
    }

    /// How full it is, now and from now on.
    pub(crate) fn occupancy(&self) -> Occupancy {
        self.entrance.places.occupancy().clone()
    }

    /// Where it listens, with the port the system chose if it was left to it.
    pub(crate) fn address(&self) -> SocketAddr {
        self.entrance.address
    }

    /// What is counted of its connections.
    pub(crate) fn metrics(&self) -> &DoorMetrics {
        &self.entrance.metrics
    }

    /// The next connection within the bounds. Handshakes do not hold each other up.
    ///
    /// # Cancel safety
    /// A future dropped before it is ready has taken no connection, or closed one for which there was no place.
    pub(crate) async fn accept(&mut self) -> Connection {
        let Some(security) = &self.security else { return self.entrance.take().await.in_plain_text() };
        loop {
            tokio::select! {
                biased;
                Some(opened) = self.opening.next(), if !self.opening.is_empty() => if let Some(connection) = opened {
                    return connection;
                },
                arrival = self.entrance.take() => self.opening.push(Box::pin(arrival.open(security.clone()))),
            }
        }
    }

    /// The connections as a stream that never ends, as tonic's server takes them. A client that does not say the
    /// opening of HTTP/2 in time loses its place: the server's own pings begin only behind it.
    pub(crate) fn into_incoming(self) -> impl Incoming<Item = io::Result<Connection>> + Send {
        futures_util::stream::unfold(self, |mut door| async move {
            let connection = door.accept().await;
            Some((Ok(connection.opening_http2()), door))
        })
    }
}

impl Entrance {
    async fn take(&mut self) -> Arrival {
        loop {
            let (stream, peer) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.failed(&error).await;
                    continue;
                }
            };
            self.pause.reset();
            // A door for both families hears IPv4 in the form of IPv6; whoever comes is known by the address he has.
            let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
            let Some(address_place) = self.per_address.take(peer.ip()) else {
                self.metrics.refused();
                tracing::debug!(door = self.name, %peer, "too many connections from this address");
                continue;
            };
            let Some(place) = self.places.take().await else {
                drop(stream);
                // Whoever comes again at once must not cost more than those who are served.
                tokio::time::sleep(TURNED_AWAY_PAUSE).await;
                continue;
            };
            if let Err(error) = prepare(&stream) {
                tracing::debug!(door = self.name, %peer, %error, "the connection was gone at once");
                continue;
            }
            return Arrival { socket: stream, peer, counted: Counted::new(self.metrics.clone()), place, address_place };
        }
    }

    async fn failed(&mut self, error: &io::Error) {
        // These tell of one connection that went away before we took it, not of us.
        let gone = [io::ErrorKind::ConnectionAborted, io::ErrorKind::ConnectionReset, io::ErrorKind::Interrupted];
        if gone.contains(&error.kind()) {
            return;
        }
        self.metrics.accept_failed();
        let pause = self.pause.next();
        if pause == limits::ACCEPT_PAUSE_MIN {
            tracing::warn!(door = self.name, %error, "no connection can be taken in; trying again");
        }
        tokio::time::sleep(pause).await;
    }
}

/// Small frames go out at once, and a peer that vanished without a word is found out.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(limits::KEEPALIVE_IDLE).with_interval(limits::KEEPALIVE_INTERVAL);
    SockRef::from(stream).set_tcp_keepalive(&keepalive.with_retries(limits::KEEPALIVE_PROBES))
}

/// The pause after a failed accept.
#[derive(Debug, Default)]
struct Pause(Option<Duration>);

impl Pause {
    fn next(&mut self) -> Duration {
        let next = self.0.map_or(limits::ACCEPT_PAUSE_MIN, |last| (last * 2).min(limits::ACCEPT_PAUSE_MAX));
        self.0 = Some(next);
        next
    }

    fn reset(&mut self) {
        self.0 = None;
    }
}

/// Counts the connections of each address; an address without one takes no memory.
#[derive(Debug)]
struct PerAddress {
    max: usize,
    open: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// One connection's share of its address's bound, given back when it is dropped.
#[derive(Debug)]
struct AddressPlace {
    address: IpAddr,
    open: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

impl PerAddress {
    fn new(max: usize) -> Self {
        Self { max, open: Arc::default() }
    }

    /// A place for `address`; the inner `None` where there is no bound, the outer one where there is no place.
    fn take(&self, address: IpAddr) -> Option<Option<AddressPlace>> {
        if self.max == 0 {
            return Some(None);
        }
        let mut open = self.open.lock();
        let count = open.entry(address).or_default();
        if *count >= self.max {
            return None;
        }
        *count += 1;
        Some(Some(AddressPlace { address, open: Arc::clone(&self.open) }))
    }
}

impl Drop for AddressPlace {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        if let Some(count) = open.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.address);
            }
        }
    }
}

impl Arrival {
    fn in_plain_text(self) -> Connection {
        self.counted.0.spoke_plain(self.peer.ip());
        let Self { socket, peer, counted, place, address_place } = self;
        Connection {
            stream: socket.into(),
            peer,
            opening: None,
            lacks_proof: false,
            may_speak_tls: true,
            place,
            _counted: counted,
            _address_place: address_place,
        }
    }

    async fn open(self, security: Arc<DoorSecurity>) -> Option<Connection> {
        let Self { socket, peer, counted, mut place, address_place } = self;
        let opening = security.open(socket, peer.ip(), &counted.0);
        let stream = tokio::select! {
            biased;
            opened = tokio::time::timeout(limits::CONNECTION_OPENING_MAX, opening) => opened.ok()??,
            () = std::future::poll_fn(|cx| place.poll_over(cx)) => return None,
        };
        let lacks_proof = security.wants_proof && stream.is_secured() && stream.certificate().is_none();
        let (_counted, _address_place) = (counted, address_place);
        Some(Connection {
            stream,
            peer,
            opening: None,
            lacks_proof,
            may_speak_tls: false,
            place,
            _counted,
            _address_place,
        })
    }
}

impl Connection {
    /// Who opened it.
    pub(crate) fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Ends the connection unless the opening of HTTP/2 comes in time.
    pub(crate) fn opening_http2(self) -> Self {
        self.opened_within(HTTP2_OPENING_BYTES, limits::CONNECTION_OPENING_MAX)
    }

    /// Ends the connection unless its first bytes come in time.
    fn opened_within(mut self, bytes: usize, within: Duration) -> Self {
        self.opening = Some(Opening { bytes_missing: bytes, deadline: Box::pin(tokio::time::sleep(within)) });
        self
    }

    /// Whether there is something to read, or the end of it. Needs no memory to read into.
    pub(crate) fn poll_read_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.poll_read_ready(context)
    }

    /// Sends what can be sent at once, and says how much. What is left has to be flushed.
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.try_write(bytes)
    }

    /// Whether all that was written has been given to the system.
    pub(crate) fn is_flushed(&self) -> bool {
        self.stream.is_flushed()
    }

    /// Who is at the other end.
    pub(crate) fn caller(&self) -> Caller {
        Caller {
            address: self.peer,
            is_secured: self.is_secured(),
            certificate: self.stream.certificate().and_then(Certificate::read).map(Arc::new),
            lacks_proof: self.lacks_proof,
            is_guest: self.place.is_guest(),
        }
    }

    /// Whether it is encrypted.
    pub(crate) fn is_secured(&self) -> bool {
        self.stream.is_secured()
    }

    /// For its options.
    pub(crate) fn as_socket(&self) -> SockRef<'_> {
        SockRef::from(self.stream.tcp())
    }

    /// What tells a caller that has not proved who it is from one that has; `None` where nobody needs to.
    pub(crate) fn visit(&self) -> Option<Arc<Visit>> {
        self.place.visit()
    }

    /// The first byte of what comes, which stays to be read; `None` if nothing comes any more.
    pub(crate) async fn first_byte(&mut self) -> io::Result<Option<u8>> {
        tokio::select! {
            biased;
            first = self.stream.first_byte() => first,
            () = std::future::poll_fn(|cx| self.place.poll_over(cx)) => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }

    /// Writes, unless the connection has to go: whoever takes nothing would keep its place otherwise.
    fn unless_over(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let written = write(Pin::new(&mut self.stream), cx);
        if written.is_pending() && self.place.poll_over(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        written
    }
}

/// Who is at the other end, as requests over HTTP/2 carry it.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) address: SocketAddr,
    /// By TLS.
    pub(crate) is_secured: bool,
    pub(crate) certificate: Option<Arc<Certificate>>,
    /// The door asks for a proof that it has not given.
    pub(crate) lacks_proof: bool,
    /// The door is full: there is no place for what stays.
    pub(crate) is_guest: bool,
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.caller()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.place.poll_over(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let filled = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if read.is_ready() && std::mem::take(&mut self.may_speak_tls) {
            notice_tls(&buf.filled()[filled..], self.peer.ip());
        }
        let Some(opening) = &mut self.opening else { return read };
        opening.bytes_missing = opening.bytes_missing.saturating_sub(buf.filled().len() - filled);
        if opening.bytes_missing == 0 {
            self.opening = None;
        } else if read.is_pending() && opening.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.unless_over(cx, |stream, cx| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unless_over(cx, |stream, cx| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use quorate_tree::MemberId;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        time::timeout,
    };

    use super::*;
    use crate::telemetry::metrics::{Levels, Metrics};

    const WITHIN: Duration = Duration::from_secs(10);

    async fn door(bounds: Bounds) -> (Door, Metrics) {
        let metrics = Metrics::new(MemberId(1));
        let door = Door::bind("client", &Address::loopback(0), bounds, metrics.doors.of("client")).await.unwrap();
        (door, metrics)
    }

    fn bounds(connections_max: usize, connections_per_address_max: usize) -> Bounds {
        Bounds { connections_max, connections_per_address_max }
    }

    #[tokio::test]
    async fn a_taken_port_is_explained_with_its_address() {
        let (taken, metrics) = door(bounds(1, 0)).await;
        let address = Address::loopback(taken.address().port());

        let again = Door::bind("client", &address, bounds(1, 0), metrics.doors.of("client")).await;

        let told = format!("the client door cannot listen on {address}: the address is already in use");
        assert_eq!(again.unwrap_err().to_string(), told);
    }

    #[tokio::test]
    async fn a_restarted_door_listens_again_at_once() {
        let (mut first, metrics) = door(bounds(4, 0)).await;
        let address = Address::loopback(first.address().port());
        let client = TcpStream::connect(first.address()).await.unwrap();
        let server = first.accept().await;

        // Closed by the server first: its side of the connection lingers in the system.
        drop((server, first));
        let again = Door::bind("client", &address, bounds(4, 0), metrics.doors.of("client")).await;

        assert!(again.is_ok(), "{again:?}");
        drop(client);
    }

    #[tokio::test]
    async fn a_door_for_both_families_knows_who_comes_by_the_address_he_has() {
        let metrics = Metrics::new(MemberId(1)).doors.of("client");
        // Where there is no IPv6 there is no such door.
        let Ok(mut door) = Door::bind("client", &"[::]:0".parse().unwrap(), bounds(1, 0), metrics).await else {
            return;
        };
        let Ok(client) = TcpStream::connect(("127.0.0.1", door.address().port())).await else { return };

        let connection = door.accept().await;

        assert_eq!(connection.peer(), client.local_addr().unwrap());
    }

    #[tokio::test]
    async fn who_comes_to_a_full_door_hears_it_at_once_and_the_operator_too() {
        let (mut door, metrics) = door(bounds(1, 0)).await;
        let address = door.address();
        let _one = TcpStream::connect(address).await.unwrap();
        let first = door.accept().await;

        let mut over = TcpStream::connect(address).await.unwrap();
        let ended = tokio::select! {
            biased;
            read = timeout(WITHIN, over.read_u8()) => read.expect("it is closed"),
            _ = door.accept() => panic!("a second connection was taken in"),
        };

        assert!(ended.is_err(), "{ended:?}");
        let occupancy = door.occupancy();
        assert_eq!((occupancy.connections(), occupancy.turned_away(), occupancy.is_full()), (1, 1, true));
        let text = metrics.render(&Levels::default());
        for series in [
            r#"quorate_connections{door="client"} 1"#,
            r#"quorate_connections_max{door="client"} 1"#,
            r#"quorate_connections_turned_away_total{door="client"} 1"#,
        ] {
            assert!(text.contains(series), "{series} in {text}");
        }

        drop(first);
        let _three = TcpStream::connect(address).await.unwrap();
        timeout(WITHIN, door.accept()).await.expect("a place is free again");
    }

    #[tokio::test]
    async fn the_newest_guest_of_a_full_door_takes_the_place_of_the_oldest() {
        let (door, _metrics) = door(bounds(1, 0)).await;
        let guests_max = 4;
        let mut door = door.with_guests(guests_max);
        let address = door.address();
        let _one = TcpStream::connect(address).await.unwrap();
        let first = door.accept().await;
        assert!(!first.connect_info().is_guest);

        let mut callers = Vec::new();
        let mut guests = Vec::new();
        for _ in 0..guests_max {
            callers.push(TcpStream::connect(address).await.unwrap());
            guests.push(door.accept().await);
        }
        assert!(guests.iter().all(|guest| guest.connect_info().is_guest));
        let mut oldest = guests.remove(0);
        let leaves = tokio::spawn(async move { oldest.read_u8().await.map_err(|error| error.kind()) });
        callers.push(TcpStream::connect(address).await.unwrap());
        let newest = timeout(WITHIN, door.accept()).await.expect("there is room for another guest");

        assert!(newest.connect_info().is_guest);
        assert_eq!(leaves.await.unwrap(), Err(io::ErrorKind::ConnectionAborted));
    }

    #[tokio::test]
    async fn whoever_has_proved_itself_is_not_pushed_out_by_those_who_come() {
        let (door, _metrics) = door(bounds(4, 0)).await;
        let mut door = door.with_proof();
        let address = door.address();
        let _member = TcpStream::connect(address).await.unwrap();
        let mut proved = door.accept().await;
        proved.visit().unwrap().has_proved_itself();

        let mut callers = Vec::new();
        let mut strangers = VecDeque::new();
        for _ in 0..20 {
            callers.push(TcpStream::connect(address).await.unwrap());
            if strangers.len() == 2 {
                let mut oldest: Connection = strangers.pop_front().unwrap();
                tokio::spawn(async move { oldest.read_u8().await });
            }
            strangers.push_back(timeout(WITHIN, door.accept()).await.expect("the newest comes in"));
        }

        assert!(timeout(Duration::from_millis(20), proved.read_u8()).await.is_err(), "it stays");
        let occupancy = door.occupancy();
        assert_eq!((occupancy.connections(), occupancy.turned_away(), occupancy.is_full()), (3, 18, true));
        strangers.back().unwrap().visit().unwrap().has_proved_itself();
        assert!(!occupancy.is_full());
        drop((proved, strangers));
        assert_eq!(occupancy.connections(), 0);
    }

    #[tokio::test]
    async fn one_address_cannot_take_more_than_its_share() {
        let (mut door, metrics) = door(bounds(8, 1)).await;
        let address = door.address();
        let _one = TcpStream::connect(address).await.unwrap();
        let first = door.accept().await;

        let mut over = TcpStream::connect(address).await.unwrap();
        let refused = tokio::select! {
            biased;
            read = over.read_u8() => read,
            _ = door.accept() => panic!("a second connection was taken in"),
        };
        assert!(refused.is_err(), "it was closed");
        let text = metrics.render(&Levels::default());
        assert!(text.contains(r#"quorate_connections_refused_total{door="client"} 1"#), "{text}");

        drop(first);
        let _three = TcpStream::connect(address).await.unwrap();
        timeout(WITHIN, door.accept()).await.expect("its share is free again");
    }

    #[tokio::test]
    async fn whoever_does_not_say_the_opening_in_time_loses_its_place() {
        let (mut door, metrics) = door(bounds(1, 0)).await;
        let mut silent = TcpStream::connect(door.address()).await.unwrap();
        silent.write_all(b"PRI * HTTP/2.0\r\n").await.unwrap();
        let mut first = door.accept().await.opened_within(HTTP2_OPENING_BYTES, Duration::from_millis(20));

        let mut read = Vec::new();
        let ended = timeout(WITHIN, first.read_to_end(&mut read)).await.expect("it waits for more");

        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(read, b"PRI * HTTP/2.0\r\n");
        drop((first, metrics));
    }

    #[tokio::test]
    async fn whoever_has_said_the_opening_may_be_silent() {
        let (mut door, _metrics) = door(bounds(1, 0)).await;
        let mut client = TcpStream::connect(door.address()).await.unwrap();
        client.write_all(b"opened").await.unwrap();
        let mut connection = door.accept().await.opened_within(6, Duration::from_millis(20));
        connection.read_exact(&mut [0; 6]).await.unwrap();

        let silence = timeout(Duration::from_millis(60), connection.read_u8()).await;

        assert!(silence.is_err(), "{silence:?}");
    }

    #[test]
    fn pauses_grow_to_their_bound_and_start_again() {
        let mut pause = Pause::default();

        let grown: Vec<_> = (0..12).map(|_| pause.next()).collect();
        assert!(grown.is_sorted() && grown[0] == limits::ACCEPT_PAUSE_MIN && grown[11] == limits::ACCEPT_PAUSE_MAX);

        pause.reset();
        assert_eq!(pause.next(), limits::ACCEPT_PAUSE_MIN);
    }
}
