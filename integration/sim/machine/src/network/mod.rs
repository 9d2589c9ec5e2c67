//! Simulated TCP connections, with latency, flow control, limited bandwidth, dropped packets, hung proxies and resets.
//!
//! A socket is one end of a Unix socket pair. This module holds the other end, and delivers what is written to it to the peer after
//! a random latency. All hosts share one IP address, so the port identifies the host.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ffi::c_int,
    net::SocketAddrV4,
    time::Duration,
};

use super::{
    End as Ending, Host, Process,
    filter::{Direction, Filter, Route},
    raw::system_call,
};

mod calls;

const LATENCY_MIN_NS: u64 = 50_000;
/// The default time after which the kernel gives up on an unresponsive peer.
const USER_TIMEOUT_NS: u64 = 900_000_000_000;
const CHUNK_BYTES: usize = 64 << 10;
/// How much data can be in flight in one direction before the sender blocks. It is the largest send buffer of Linux.
const WINDOW_BYTES: usize = 4 << 20;

/// Constant delays of the connections between hosts.
#[derive(Clone, Debug, Default)]
pub struct Delays {
    /// A new connection needs one more round trip than TCP does, as it would with TLS.
    pub round_trip: Duration,
    /// The further delay of a new connection.
    pub handshake: Duration,
    /// The ports whose callers count as being on the same host.
    pub local_ports: Vec<u16>,
    /// By listening port, the bits per second of each connection in each direction.
    pub bandwidths: BTreeMap<u16, u64>,
}

pub(super) struct Network {
    random: fastrand::Rng,
    latency_max_ns: u64,
    pub(super) delays: Delays,
    pub(super) redirects: BTreeMap<u16, u16>,
    sockets: BTreeMap<c_int, Socket>,
    links: BTreeMap<u64, Link>,
    made: u64,
    next_port: u16,
    /// The host that last listened on each port.
    ports: BTreeMap<u16, Host>,
    /// Hosts that have lost power and have not started a process since.
    off: BTreeSet<Host>,
    filter: Filter,
    /// An epoll instance with our end of each connection.
    epoll: c_int,
    /// A reusable receive buffer.
    buffer: Vec<u8>,
}

struct Socket {
    process: Process,
    local: SocketAddrV4,
    peer: SocketAddrV4,
    role: Role,
    /// The pending `SO_ERROR`.
    error: c_int,
    keepalive: Keepalive,
}

enum Role {
    New,
    /// Each pending connection puts one byte into `notifier`, which makes the listener readable.
    Listening {
        notifier: c_int,
        backlog: VecDeque<(u64, c_int, SocketAddrV4)>,
    },
    Connected {
        link: u64,
        side: usize,
    },
}

/// The keepalive and user timeout settings of a socket. Times are in nanoseconds.
#[derive(Clone, Copy)]
struct Keepalive {
    is_probed: bool,
    probe_after: u64,
    probe_every: u64,
    probes: u64,
    unacknowledged_max: u64,
}

impl Default for Keepalive {
    /// The defaults of Linux.
    fn default() -> Self {
        let second = 1_000_000_000;
        Self {
            is_probed: false,
            probe_after: 7_200 * second,
            probe_every: 75 * second,
            probes: 9,
            unacknowledged_max: 0,
        }
    }
}

struct Link {
    route: Route,
    /// Whether the packets of each end are dropped by the filter.
    is_filtered: [bool; 2],
    /// Whether the packets of each end are dropped by a fault of this connection alone.
    is_stalled: [bool; 2],
    /// The client's end and the server's.
    ends: [Option<Side>; 2],
    /// The packets in flight from each end, with their arrival times.
    flows: [VecDeque<(u64, Packet)>; 2],
    /// Since when packets have been dropped in at least one direction.
    blocked_since: Option<u64>,
    /// One end has lost power, and the other has not noticed.
    is_silent: bool,
    /// A proxy acknowledges and discards all packets, so neither kernel times out.
    is_hung: bool,
}

struct Side {
    host: Host,
    process: Process,
    /// Our end of the pair. It is closed once the program has closed its end.
    fd: Option<c_int>,
    keepalive: Keepalive,
    /// Filler bytes that keep the socket unwritable until it is connected.
    filler_bytes: usize,
    /// Whether `fd` has left the epoll instance until the window has space again.
    is_throttled: bool,
}

enum Packet {
    Call {
        socket: c_int,
        to: SocketAddrV4,
        from: SocketAddrV4,
    },
    Accepted,
    Refused {
        socket: c_int,
    },
    Bytes(Vec<u8>),
    /// A FIN.
    End,
    /// An RST.
    Reset,
}

impl Keepalive {
    fn timeout(self) -> u64 {
        match self {
            Self { unacknowledged_max: max @ 1.., .. } => max,
            Self { is_probed: true, probe_after, probe_every, probes, .. } => probe_after + probe_every * probes,
            _ => USER_TIMEOUT_NS,
        }
    }
}

impl Network {
    pub(super) fn new(random: fastrand::Rng) -> Self {
        // SAFETY: the argument is an integer.
        let epoll = unsafe { system_call(libc::SYS_epoll_create1, [libc::EPOLL_CLOEXEC as usize, 0, 0, 0, 0, 0]) };
        Self {
            random,
            latency_max_ns: 1_000_000,
            delays: Delays::default(),
            redirects: BTreeMap::new(),
            sockets: BTreeMap::new(),
            links: BTreeMap::new(),
            made: 0,
            next_port: 40_000,
            ports: BTreeMap::new(),
            off: BTreeSet::new(),
            filter: Filter::default(),
            epoll: epoll as c_int,
            buffer: vec![0; CHUNK_BYTES],
        }
    }

    pub(super) fn set_latency(&mut self, max: Duration) {
        self.latency_max_ns = (max.as_nanos() as u64).max(LATENCY_MIN_NS + 1);
    }

    /// Changes the rules, and applies them to the existing connections.
    pub(super) fn change_filter(&mut self, now: u64, change: impl FnOnce(&mut Filter)) {
        change(&mut self.filter);
        for link in self.links.values_mut() {
            link.apply(&self.filter, now);
            if link.is_open() && self.filter.rejects(link.route) {
                link.reset(now + self.random.u64(LATENCY_MIN_NS..self.latency_max_ns));
            }
        }
    }

    /// Resets all open connections of a host.
    pub(super) fn reset_all(&mut self, host: Host, now: u64) {
        for link in self.links.values_mut().filter(|link| link.is_open() && link.side_of(host).is_some()) {
            link.reset(now + self.random.u64(LATENCY_MIN_NS..self.latency_max_ns));
        }
    }

    /// Resets one random connection of a host. Returns the listening port of that connection.
    pub(super) fn reset_one(&mut self, host: Host, now: u64) -> Option<u16> {
        let id = self.choose(host)?;
        let link = self.links.get_mut(&id)?;
        link.reset(now + self.random.u64(LATENCY_MIN_NS..self.latency_max_ns));
        Some(link.route.port)
    }

    /// Drops the packets of one random connection of a host. Returns the listening port of that connection.
    pub(super) fn stall_one(&mut self, host: Host, direction: Direction, now: u64) -> Option<u16> {
        let id = self.choose(host)?;
        let link = self.links.get_mut(&id)?;
        let side = link.side_of(host)?;
        [link.is_stalled[1 - side], link.is_stalled[side]] = direction.includes();
        link.apply(&self.filter, now);
        Some(link.route.port)
    }

    /// Resumes all stalled connections of a host.
    pub(super) fn resume_all(&mut self, host: Host, now: u64) {
        for link in self.links.values_mut().filter(|link| link.side_of(host).is_some()) {
            link.is_stalled = [false; 2];
            link.apply(&self.filter, now);
        }
    }

    /// Makes the open connections to a port hang for good.
    pub(super) fn hang(&mut self, port: u16) {
        for link in self.links.values_mut().filter(|link| link.is_open() && link.route.port == port) {
            link.is_hung = true;
            link.flows = Default::default();
        }
    }

    fn choose(&mut self, host: Host) -> Option<u64> {
        let open = self.links.iter().filter(|(_, link)| link.is_open() && link.side_of(host).is_some());
        self.random.choice(open.map(|(id, _)| *id).collect::<Vec<_>>())
    }

    /// Resets the connections that peers still have to a host that has restarted after a power loss.
    pub(super) fn host_is_back(&mut self, host: Host) {
        if !self.off.remove(&host) {
            return;
        }
        for link in self.links.values_mut().filter(|link| link.is_silent) {
            if let Some(side) = link.side_of(host) {
                link.is_silent = false;
                link.blocked_since = None;
                link.flows[side] = VecDeque::from([(0, Packet::Reset)]);
            }
        }
    }

    pub(super) fn process_ended(&mut self, process: Process, host: Host, how: Ending, now: u64) {
        self.collect(now);
        if how == Ending::PowerLost {
            self.off.insert(host);
        }
        for link in self.links.values_mut() {
            for side in 0..2 {
                let Some(end) = link.ends[side].as_mut().filter(|end| end.process == process) else { continue };
                end.close();
                match how {
                    Ending::Killed => link.flows[side].push_back((now + LATENCY_MIN_NS, Packet::Reset)),
                    Ending::PowerLost => {
                        link.flows[side].clear();
                        link.is_silent = true;
                        link.blocked_since.get_or_insert(now);
                    }
                }
            }
        }
        self.sockets.retain(|_, socket| socket.process != process);
    }

    /// The time of the next arrival or connection timeout.
    pub(super) fn next(&self) -> Option<u64> {
        let due = |link: &Link| {
            let open = (0..2).filter(|side| !link.drops(*side));
            let arrives = open.filter_map(|side| link.flows[side].front()).map(|(due, _)| *due).min();
            let breaks = link.blocked_since.and_then(|since| {
                link.ends
                    .iter()
                    .flatten()
                    .filter(|end| end.fd.is_some())
                    .map(|end| since + end.keepalive.timeout())
                    .min()
            });
            arrives.into_iter().chain(breaks).min()
        };
        self.links.values().filter_map(due).min()
    }

    /// Collects the bytes that were sent, and delivers the packets that are due.
    pub(super) fn deliver_due(&mut self, now: u64) {
        self.collect(now);
        let has_news = |link: &Link| {
            link.blocked_since.is_some()
                || link.flows.iter().any(|flow| flow.front().is_some_and(|(due, _)| *due <= now))
                || link.ends.iter().flatten().any(|end| end.is_throttled)
                || link.is_over()
        };
        let links: Vec<u64> = self.links.iter().filter(|(_, link)| has_news(link)).map(|(id, _)| *id).collect();
        for id in links {
            for side in 0..2 {
                while let Some(packet) = self.take_due(id, side, now) {
                    self.deliver(id, side, packet, now);
                }
                self.resume_sender(id, side, now);
            }
            let link = self.links.get_mut(&id).expect("only this loop removes links");
            if let Some(since) = link.blocked_since {
                for side in 0..2 {
                    if link.ends[side]
                        .as_ref()
                        .is_some_and(|end| end.fd.is_some() && since + end.keepalive.timeout() <= now)
                    {
                        link.time_out(side, now);
                    }
                }
            }
            if link.is_over() {
                self.links.remove(&id);
            }
        }
    }

    fn take_due(&mut self, id: u64, side: usize, now: u64) -> Option<Packet> {
        let link = self.links.get_mut(&id)?;
        if link.drops(side) || link.flows[side].front()?.0 > now {
            return None;
        }
        link.flows[side].pop_front().map(|(_, packet)| packet)
    }

    /// The arrival time of a packet that is sent now.
    fn arrival(&mut self, id: u64, side: usize, now: u64) -> u64 {
        let due = now + self.random.u64(LATENCY_MIN_NS..self.latency_max_ns);
        let before = self.links.get(&id).and_then(|link| link.flows[side].back()).map_or(0, |(due, _)| *due);
        due.max(before)
    }

    fn send(&mut self, id: u64, side: usize, packet: Packet, now: u64) {
        let is_remote = self.links.get(&id).is_some_and(|link| !self.delays.local_ports.contains(&link.route.port));
        let delay = match packet {
            _ if !is_remote => Duration::ZERO,
            Packet::Accepted => self.delays.round_trip * 3 / 2 + self.delays.handshake,
            _ => self.delays.round_trip / 2,
        };
        let due = self.arrival(id, side, now + delay.as_nanos() as u64);
        if let Some(link) = self.links.get_mut(&id).filter(|link| !link.is_hung) {
            let transmission = match (&packet, self.delays.bandwidths.get(&link.route.port)) {
                (Packet::Bytes(bytes), Some(bits_per_second)) => bytes.len() as u64 * 8_000_000_000 / bits_per_second,
                _ => 0,
            };
            link.flows[side].push_back((due + transmission, packet));
        }
    }

    fn collect(&mut self, now: u64) {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; 64];
        loop {
            let arguments = [self.epoll as usize, events.as_mut_ptr() as usize, events.len(), 0, 0, 8];
            // SAFETY: the buffer has the given length.
            let found = unsafe { system_call(libc::SYS_epoll_pwait, arguments) }.max(0).cast_unsigned();
            let mut ready: Vec<u64> = events[..found].iter().map(|event| event.u64).collect();
            ready.sort_unstable();
            for end in ready {
                self.read(end / 2, (end % 2) as usize, now);
            }
            if found < events.len() {
                return;
            }
        }
    }

    fn read(&mut self, id: u64, side: usize, now: u64) {
        let end = self.links.get(&id).and_then(|link| link.ends[side].as_ref()).and_then(|end| end.fd);
        let Some(fd) = end else { return };
        let mut bytes = std::mem::take(&mut self.buffer);
        loop {
            let link = self.links.get_mut(&id).expect("the link was found above");
            if link.is_window_full(side) {
                epoll_remove(self.epoll, fd);
                link.ends[side].as_mut().expect("the end was found above").is_throttled = true;
                break;
            }
            match receive(fd, &mut bytes) {
                Ok(0) | Err(libc::ECONNRESET) => {
                    epoll_remove(self.epoll, fd);
                    self.send(id, side, Packet::End, now);
                    break;
                }
                Ok(read) => self.send(id, side, Packet::Bytes(bytes[..read].to_vec()), now),
                Err(_) => break,
            }
        }
        self.buffer = bytes;
    }

    /// Reads from a throttled end again if its window has space.
    fn resume_sender(&mut self, id: u64, side: usize, now: u64) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(Side { fd: Some(fd), is_throttled: true, .. }) = link.ends[side] else { return };
        if !link.is_window_full(side) {
            link.ends[side].as_mut().expect("the end was found above").is_throttled = false;
            epoll_add(self.epoll, fd, id, side);
            self.read(id, side, now);
        }
    }

    fn deliver(&mut self, id: u64, from: usize, packet: Packet, now: u64) {
        let to = 1 - from;
        match packet {
            Packet::Call { socket, to, from } => {
                if self.ports.get(&to.port()).is_some_and(|host| self.off.contains(host)) {
                    return;
                }
                let is_accepted =
                    !self.filter.rejects(self.links[&id].route) && self.enqueue_connection(id, to, from, now);
                let response = if is_accepted { Packet::Accepted } else { Packet::Refused { socket } };
                self.send(id, 1, response, now);
            }
            Packet::Accepted => {
                let end = self.links.get_mut(&id).and_then(|link| link.ends[to].as_mut());
                if let Some(Side { fd: Some(fd), filler_bytes, .. }) = end {
                    while *filler_bytes > 0 {
                        *filler_bytes -= receive(*fd, &mut self.buffer[..CHUNK_BYTES.min(*filler_bytes)])
                            .expect("the filler bytes were written before");
                    }
                    epoll_add(self.epoll, *fd, id, to);
                }
            }
            Packet::Refused { socket } => {
                if let Some(socket) = self.sockets.get_mut(&socket)
                    && matches!(socket.role, Role::Connected { link, .. } if link == id)
                {
                    socket.error = libc::ECONNREFUSED;
                }
                self.close(id, to);
            }
            Packet::Bytes(bytes) => self.write(id, from, bytes, now),
            Packet::End => {
                if let Some(fd) = self.fd(id, to) {
                    // SAFETY: the arguments are integers.
                    unsafe { system_call(libc::SYS_shutdown, [fd as usize, libc::SHUT_WR as usize, 0, 0, 0, 0]) };
                }
                let link = self.links.get_mut(&id).expect("a link that delivered a packet exists");
                for end in link.ends.iter_mut().flatten().filter(|end| end.fd.is_some_and(is_closed)) {
                    end.close();
                }
            }
            Packet::Reset => {
                self.close(id, to);
                self.close(id, from);
            }
        }
    }

    fn fd(&self, id: u64, side: usize) -> Option<c_int> {
        self.links.get(&id)?.ends[side].as_ref()?.fd
    }

    fn close(&mut self, id: u64, side: usize) {
        if let Some(end) = self.links.get_mut(&id).and_then(|link| link.ends[side].as_mut()) {
            end.close();
        }
    }

    /// Delivers as many bytes as the receiver has buffer space for, and requeues the rest.
    fn write(&mut self, id: u64, from: usize, mut bytes: Vec<u8>, now: u64) {
        // Writing to a closed socket causes a reset.
        let Some(fd) = self.fd(id, 1 - from) else { return self.send(id, 1 - from, Packet::Reset, now) };
        let arguments = [fd as usize, bytes.as_ptr() as usize, bytes.len(), FLAGS, 0, 0];
        // SAFETY: the buffer is valid.
        let written = unsafe { system_call(libc::SYS_sendto, arguments) };
        match written {
            0.. if written as usize == bytes.len() => {}
            0.. | EAGAIN => {
                let rest = bytes.split_off(written.max(0).cast_unsigned());
                let link = self.links.get_mut(&id).expect("the link of an open socket exists");
                link.flows[from].push_front((now + 1_000_000, Packet::Bytes(rest)));
            }
            _ => {
                self.close(id, 1 - from);
                self.send(id, 1 - from, Packet::Reset, now);
            }
        }
    }

    /// Queues a connection on the listener of a port. Returns `false` if there is none.
    fn enqueue_connection(&mut self, id: u64, to: SocketAddrV4, from: SocketAddrV4, now: u64) -> bool {
        let listening = self.sockets.values_mut().filter(|socket| socket.local.port() == to.port());
        let found = listening.into_iter().find_map(|socket| match &mut socket.role {
            Role::Listening { notifier, backlog } if !is_closed(*notifier) => {
                Some((socket.process, *notifier, backlog))
            }
            _ => None,
        });
        let Some((process, notifier, backlog)) = found else { return false };
        let (theirs, ours) = pair();
        backlog.push_back((id, theirs, from));
        // SAFETY: the buffer is valid.
        unsafe { system_call(libc::SYS_sendto, [notifier as usize, [1_u8].as_ptr() as usize, 1, FLAGS, 0, 0]) };
        let host = self.ports[&to.port()];
        let end = Side {
            host,
            process,
            fd: Some(ours),
            keepalive: Keepalive::default(),
            filler_bytes: 0,
            is_throttled: false,
        };
        let link = self.links.get_mut(&id).expect("its connection attempt has just arrived");
        link.ends[1] = Some(end);
        link.route = Route { server: Some(host), is_established: true, ..link.route };
        link.apply(&self.filter, now);
        epoll_add(self.epoll, ours, id, 1);
        true
    }
}

impl Link {
    /// Whether the packets of this end are dropped. TCP delivers them later if the connection survives.
    fn drops(&self, from: usize) -> bool {
        self.is_silent || self.is_filtered[from] || self.is_stalled[from]
    }

    /// Must be called whenever the filter, the route or `is_stalled` has changed.
    fn apply(&mut self, filter: &Filter, now: u64) {
        self.is_filtered = filter.drops(self.route);
        self.blocked_since = (self.drops(0) || self.drops(1)).then(|| self.blocked_since.unwrap_or(now));
    }

    fn is_window_full(&self, from: usize) -> bool {
        let length = |(_, packet): &(u64, Packet)| if let Packet::Bytes(bytes) = packet { bytes.len() } else { 0 };
        self.flows[from].iter().map(length).sum::<usize>() >= WINDOW_BYTES
    }

    fn is_open(&self) -> bool {
        self.ends.iter().flatten().filter(|end| end.fd.is_some()).count() == 2
    }

    /// The end that is on `host`, if any.
    fn side_of(&self, host: Host) -> Option<usize> {
        self.ends.iter().position(|end| end.as_ref().is_some_and(|end| end.host == host))
    }

    /// Discards the packets in flight and resets both ends at `due`.
    fn reset(&mut self, due: u64) {
        self.flows = [(); 2].map(|()| VecDeque::from([(due, Packet::Reset)]));
    }

    /// Closes an end whose peer has been unresponsive for too long.
    fn time_out(&mut self, side: usize, now: u64) {
        if let Some(end) = &mut self.ends[side] {
            end.close();
        }
        self.flows[side] = VecDeque::from([(now, Packet::Reset)]);
    }

    fn is_over(&self) -> bool {
        let has_ended = |end: &Option<Side>| end.as_ref().is_none_or(|end| end.fd.is_none());
        self.flows.iter().all(VecDeque::is_empty) && self.ends.iter().all(has_ended)
    }
}

impl Side {
    fn close(&mut self) {
        if let Some(fd) = self.fd.take() {
            // SAFETY: we own the descriptor and never use it again.
            unsafe { system_call(libc::SYS_close, [fd as usize, 0, 0, 0, 0, 0]) };
        }
    }
}

const FLAGS: usize = (libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) as usize;
const EAGAIN: isize = -(libc::EAGAIN as isize);

/// A Unix socket pair.
fn pair() -> (c_int, c_int) {
    let mut ends = [0; 2];
    let kind = libc::SOCK_STREAM | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
    let arguments = [libc::AF_UNIX as usize, kind as usize, 0, ends.as_mut_ptr() as usize, 0, 0];
    // SAFETY: the array holds both descriptors.
    let made = unsafe { system_call(libc::SYS_socketpair, arguments) };
    assert_eq!(made, 0, "failed to create a socket pair");
    (ends[0], ends[1])
}

/// Makes the program's descriptor `socket` refer to `end`.
fn replace_descriptor(end: c_int, socket: c_int) {
    // SAFETY: the simulation owns both descriptors.
    unsafe {
        system_call(libc::SYS_dup3, [end as usize, socket as usize, libc::O_CLOEXEC as usize, 0, 0, 0]);
        system_call(libc::SYS_close, [end as usize, 0, 0, 0, 0, 0]);
    }
}

fn receive(fd: c_int, bytes: &mut [u8]) -> Result<usize, c_int> {
    let arguments = [fd as usize, bytes.as_mut_ptr() as usize, bytes.len(), FLAGS, 0, 0];
    // SAFETY: the buffer has the given length.
    let received = unsafe { system_call(libc::SYS_recvfrom, arguments) };
    usize::try_from(received).map_err(|_| (-received) as c_int)
}

/// Whether the program has closed its end.
fn is_closed(fd: c_int) -> bool {
    let mut poll = libc::pollfd { fd, events: 0, revents: 0 };
    let no_wait = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: both buffers outlive the call, which returns immediately.
    unsafe { system_call(libc::SYS_ppoll, [&raw mut poll as usize, 1, &raw const no_wait as usize, 0, 0, 0]) };
    poll.revents & libc::POLLHUP != 0
}

fn epoll_add(epoll: c_int, fd: c_int, link: u64, side: usize) {
    let event = libc::epoll_event { events: libc::EPOLLIN as u32, u64: link * 2 + side as u64 };
    let arguments = [epoll as usize, libc::EPOLL_CTL_ADD as usize, fd as usize, &raw const event as usize, 0, 0];
    // SAFETY: the event outlives the call.
    unsafe { system_call(libc::SYS_epoll_ctl, arguments) };
}

fn epoll_remove(epoll: c_int, fd: c_int) {
    // SAFETY: the arguments are integers.
    unsafe { system_call(libc::SYS_epoll_ctl, [epoll as usize, libc::EPOLL_CTL_DEL as usize, fd as usize, 0, 0, 0]) };
}
