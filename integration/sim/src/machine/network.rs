//! Connections between hosts: they take time, are cut, and break.
//!
//! A socket is one end of a local pair. The other end is here: what is written into it is carried to the far socket when
//! it is due. All hosts share one address; a port tells whose it is.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ffi::{c_int, c_void},
    net::{Ipv4Addr, SocketAddrV4},
    time::Duration,
};

use super::{
    End as Ending, Host, Process, State,
    raw::{self, fail, system_call},
    state, threads, try_state,
};

const LATENCY_MIN_NS: u64 = 50_000;
/// Where nobody says otherwise, a system gives up after so long.
const PATIENCE_NS: u64 = 900_000_000_000;
const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct Network {
    random: fastrand::Rng,
    latency_max_ns: u64,
    sockets: BTreeMap<c_int, Socket>,
    links: BTreeMap<u64, Link>,
    made: u64,
    next_port: u16,
    /// Which host listened there last.
    ports: BTreeMap<u16, Host>,
    /// Without power, since nothing was started there again.
    off: BTreeSet<Host>,
    /// Nothing gets from the first to the second.
    cuts: BTreeSet<(Host, Host)>,
    /// An epoll with our end of each connection.
    ends: c_int,
    /// Where what was sent is read into.
    buffer: Vec<u8>,
}

struct Socket {
    process: Process,
    local: SocketAddrV4,
    peer: SocketAddrV4,
    role: Role,
    /// What the next question for it is answered with.
    error: c_int,
    silence: Silence,
}

enum Role {
    New,
    /// A byte in `bell` for each caller.
    Listening {
        bell: c_int,
        callers: VecDeque<(u64, c_int, SocketAddrV4)>,
    },
    Connected {
        link: u64,
        side: usize,
    },
}

/// How long an end stands a peer that is silent; all in nanoseconds.
#[derive(Clone, Copy)]
struct Silence {
    is_probed: bool,
    probe_after: u64,
    probe_every: u64,
    probes: u64,
    unacknowledged_max: u64,
}

impl Default for Silence {
    /// As Linux has it.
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
    ends: [Option<Side>; 2],
    /// Of the bytes that each end sends.
    flows: [VecDeque<(u64, Packet)>; 2],
    /// Since when nothing gets through in one direction at least.
    blocked_since: Option<u64>,
    /// The power went at one end, and the other does not know.
    is_silent: bool,
}

struct Side {
    host: Host,
    process: Process,
    /// Our end of the pair; closed once the program's end is.
    fd: Option<c_int>,
    silence: Silence,
    /// Bytes that keep the program from writing before it is connected.
    stuffed: usize,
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
    /// Nothing more comes.
    End,
    /// The connection is gone.
    Reset,
}

impl Silence {
    fn patience(self) -> u64 {
        match self {
            Self { unacknowledged_max: max @ 1.., .. } => max,
            Self { is_probed: true, probe_after, probe_every, probes, .. } => probe_after + probe_every * probes,
            _ => PATIENCE_NS,
        }
    }
}

impl Network {
    pub(super) fn new(random: fastrand::Rng) -> Self {
        // SAFETY: it takes a number.
        let ends = unsafe { system_call(libc::SYS_epoll_create1, [libc::EPOLL_CLOEXEC as usize, 0, 0, 0, 0, 0]) };
        Self {
            random,
            latency_max_ns: 1_000_000,
            sockets: BTreeMap::new(),
            links: BTreeMap::new(),
            made: 0,
            next_port: 40_000,
            ports: BTreeMap::new(),
            off: BTreeSet::new(),
            cuts: BTreeSet::new(),
            ends: ends as c_int,
            buffer: vec![0; CHUNK_BYTES],
        }
    }

    pub(super) fn set_latency(&mut self, max: Duration) {
        self.latency_max_ns = (max.as_nanos() as u64).max(LATENCY_MIN_NS + 1);
    }

    pub(super) fn cut(&mut self, cuts: &BTreeSet<(Host, Host)>, now: u64) {
        self.cuts.extend(cuts);
        self.find_blocked(now);
    }

    pub(super) fn heal(&mut self, host: Host, others: &[Host], now: u64) {
        self.cuts.retain(|(from, to)| !(*from == host && others.contains(to) || *to == host && others.contains(from)));
        self.find_blocked(now);
    }

    /// Breaks the open connections of a host. What is on its way is lost.
    pub(super) fn reset(&mut self, host: Host, now: u64) {
        for link in self.links.values_mut() {
            let open = || link.ends.iter().flatten().filter(|end| end.fd.is_some());
            if open().count() == 2 && open().any(|end| end.host == host) {
                let due = now + self.random.u64(LATENCY_MIN_NS..self.latency_max_ns);
                link.flows = [(); 2].map(|()| VecDeque::from([(due, Packet::Reset)]));
            }
        }
    }

    fn find_blocked(&mut self, now: u64) {
        for link in self.links.values_mut() {
            let blocked = link.is_silent || (0..2).any(|side| link.is_cut(&self.cuts, side));
            link.blocked_since = if blocked { link.blocked_since.or(Some(now)) } else { None };
        }
    }

    /// Whoever still believes in a connection to this host hears that it is gone.
    pub(super) fn host_is_back(&mut self, host: Host) {
        if !self.off.remove(&host) {
            return;
        }
        for link in self.links.values_mut().filter(|link| link.is_silent) {
            if let Some(side) = (0..2).find(|side| link.ends[*side].as_ref().is_some_and(|end| end.host == host)) {
                (link.is_silent, link.blocked_since) = (false, None);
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

    /// When something is due next.
    pub(super) fn next(&self) -> Option<u64> {
        let due = |link: &Link| {
            let open = (0..2).filter(|side| !link.is_silent && !link.is_cut(&self.cuts, *side));
            let arrives = open.filter_map(|side| link.flows[side].front()).map(|(due, _)| *due).min();
            let breaks = link.blocked_since.and_then(|since| {
                link.ends
                    .iter()
                    .flatten()
                    .filter(|end| end.fd.is_some())
                    .map(|end| since + end.silence.patience())
                    .min()
            });
            arrives.into_iter().chain(breaks).min()
        };
        self.links.values().filter_map(due).min()
    }

    /// Takes what was sent, and delivers what is due.
    pub(super) fn carry(&mut self, now: u64) {
        self.collect(now);
        let has_news = |link: &Link| {
            link.blocked_since.is_some()
                || link.flows.iter().any(|flow| flow.front().is_some_and(|(due, _)| *due <= now))
                || link.is_over()
        };
        let links: Vec<u64> = self.links.iter().filter(|(_, link)| has_news(link)).map(|(id, _)| *id).collect();
        for id in links {
            for side in 0..2 {
                while let Some(packet) = self.take_due(id, side, now) {
                    self.deliver(id, side, packet, now);
                }
            }
            let link = self.links.get_mut(&id).expect("only this loop removes links");
            if let Some(since) = link.blocked_since {
                for side in 0..2 {
                    if link.ends[side]
                        .as_ref()
                        .is_some_and(|end| end.fd.is_some() && since + end.silence.patience() <= now)
                    {
                        link.give_up(side, now);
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
        if link.is_silent || link.is_cut(&self.cuts, side) || link.flows[side].front()?.0 > now {
            return None;
        }
        link.flows[side].pop_front().map(|(_, packet)| packet)
    }

    /// When what is sent now arrives.
    fn arrival(&mut self, id: u64, side: usize, now: u64) -> u64 {
        let due = now + self.random.u64(LATENCY_MIN_NS..self.latency_max_ns);
        let before = self.links.get(&id).and_then(|link| link.flows[side].back()).map_or(0, |(due, _)| *due);
        due.max(before)
    }

    fn send(&mut self, id: u64, side: usize, packet: Packet, now: u64) {
        let due = self.arrival(id, side, now);
        if let Some(link) = self.links.get_mut(&id) {
            link.flows[side].push_back((due, packet));
        }
    }

    fn collect(&mut self, now: u64) {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; 64];
        loop {
            let arguments = [self.ends as usize, events.as_mut_ptr() as usize, events.len(), 0, 0, 8];
            // SAFETY: there is room for as many.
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
            match receive(fd, &mut bytes) {
                Ok(0) | Err(libc::ECONNRESET) => {
                    forget(self.ends, fd);
                    self.send(id, side, Packet::End, now);
                    break;
                }
                Ok(read) => self.send(id, side, Packet::Bytes(bytes[..read].to_vec()), now),
                Err(_) => break,
            }
        }
        self.buffer = bytes;
    }

    fn deliver(&mut self, id: u64, from: usize, packet: Packet, now: u64) {
        let to = 1 - from;
        match packet {
            Packet::Call { socket, to, from } => {
                if self.ports.get(&to.port()).is_some_and(|host| self.off.contains(host)) {
                    return;
                }
                let answer = if self.ring(id, to, from) { Packet::Accepted } else { Packet::Refused { socket } };
                self.send(id, 1, answer, now);
            }
            Packet::Accepted => {
                let end = self.links.get_mut(&id).and_then(|link| link.ends[to].as_mut());
                if let Some(Side { fd: Some(fd), stuffed, .. }) = end {
                    while *stuffed > 0 {
                        *stuffed -=
                            receive(*fd, &mut self.buffer[..CHUNK_BYTES.min(*stuffed)]).expect("it was put there");
                    }
                    watch(self.ends, *fd, id, to);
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
                    // SAFETY: it takes numbers.
                    unsafe { system_call(libc::SYS_shutdown, [fd as usize, libc::SHUT_WR as usize, 0, 0, 0, 0]) };
                }
                let link = self.links.get_mut(&id).expect("something was delivered on it");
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

    /// As much as there is room for; the rest waits.
    fn write(&mut self, id: u64, from: usize, mut bytes: Vec<u8>, now: u64) {
        // Whoever writes to a program that is gone hears of it.
        let Some(fd) = self.fd(id, 1 - from) else { return self.send(id, 1 - from, Packet::Reset, now) };
        let arguments = [fd as usize, bytes.as_ptr() as usize, bytes.len(), FLAGS, 0, 0];
        // SAFETY: the bytes are there.
        let written = unsafe { system_call(libc::SYS_sendto, arguments) };
        match written {
            0.. if written as usize == bytes.len() => {}
            0.. | EAGAIN => {
                let rest = bytes.split_off(written.max(0).cast_unsigned());
                let link = self.links.get_mut(&id).expect("it has an end");
                link.flows[from].push_front((now + 1_000_000, Packet::Bytes(rest)));
            }
            _ => {
                self.close(id, 1 - from);
                self.send(id, 1 - from, Packet::Reset, now);
            }
        }
    }

    /// Whether somebody listens there, who has heard of the caller then.
    fn ring(&mut self, id: u64, to: SocketAddrV4, from: SocketAddrV4) -> bool {
        let listening = self.sockets.values_mut().filter(|socket| socket.local.port() == to.port());
        let found = listening.into_iter().find_map(|socket| match &mut socket.role {
            Role::Listening { bell, callers } if !is_closed(*bell) => Some((socket.process, *bell, callers)),
            _ => None,
        });
        let Some((process, bell, callers)) = found else { return false };
        let (theirs, ours) = pair();
        callers.push_back((id, theirs, from));
        // SAFETY: the byte is there.
        unsafe { system_call(libc::SYS_sendto, [bell as usize, [1_u8].as_ptr() as usize, 1, FLAGS, 0, 0]) };
        let host = self.ports[&to.port()];
        let end = Side { host, process, fd: Some(ours), silence: Silence::default(), stuffed: 0 };
        self.links.get_mut(&id).expect("its call has just arrived").ends[1] = Some(end);
        watch(self.ends, ours, id, 1);
        true
    }
}

impl Link {
    fn is_cut(&self, cuts: &BTreeSet<(Host, Host)>, from: usize) -> bool {
        match (&self.ends[from], &self.ends[1 - from]) {
            (Some(from), Some(to)) => cuts.contains(&(from.host, to.host)),
            _ => false,
        }
    }

    /// An end has heard nothing for too long.
    fn give_up(&mut self, side: usize, now: u64) {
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
            // SAFETY: it is ours, and nobody uses it any more.
            unsafe { system_call(libc::SYS_close, [fd as usize, 0, 0, 0, 0, 0]) };
        }
    }
}

const FLAGS: usize = (libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) as usize;
const EAGAIN: isize = -(libc::EAGAIN as isize);

/// Two ends of a connection.
fn pair() -> (c_int, c_int) {
    let mut ends = [0; 2];
    let kind = libc::SOCK_STREAM | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
    let arguments = [libc::AF_UNIX as usize, kind as usize, 0, ends.as_mut_ptr() as usize, 0, 0];
    // SAFETY: there is room for both.
    let made = unsafe { system_call(libc::SYS_socketpair, arguments) };
    assert_eq!(made, 0, "a simulation needs all of its sockets");
    (ends[0], ends[1])
}

/// Gives the connection of `end` to the program's `socket`.
fn put_in_place(end: c_int, socket: c_int) {
    // SAFETY: both are ours to change.
    unsafe {
        system_call(libc::SYS_dup3, [end as usize, socket as usize, libc::O_CLOEXEC as usize, 0, 0, 0]);
        system_call(libc::SYS_close, [end as usize, 0, 0, 0, 0, 0]);
    }
}

fn receive(fd: c_int, bytes: &mut [u8]) -> Result<usize, c_int> {
    let arguments = [fd as usize, bytes.as_mut_ptr() as usize, bytes.len(), FLAGS, 0, 0];
    // SAFETY: there is room for as many.
    let received = unsafe { system_call(libc::SYS_recvfrom, arguments) };
    usize::try_from(received).map_err(|_| (-received) as c_int)
}

/// Whether the program has closed its end.
fn is_closed(fd: c_int) -> bool {
    let mut poll = libc::pollfd { fd, events: 0, revents: 0 };
    let at_once = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: both live until it returns, which is at once.
    unsafe { system_call(libc::SYS_ppoll, [&raw mut poll as usize, 1, &raw const at_once as usize, 0, 0, 0]) };
    poll.revents & libc::POLLHUP != 0
}

fn watch(ends: c_int, fd: c_int, link: u64, side: usize) {
    let event = libc::epoll_event { events: libc::EPOLLIN as u32, u64: link * 2 + side as u64 };
    let arguments = [ends as usize, libc::EPOLL_CTL_ADD as usize, fd as usize, &raw const event as usize, 0, 0];
    // SAFETY: the event lives until it returns.
    unsafe { system_call(libc::SYS_epoll_ctl, arguments) };
}

fn forget(ends: c_int, fd: c_int) {
    // SAFETY: it takes numbers.
    unsafe { system_call(libc::SYS_epoll_ctl, [ends as usize, libc::EPOLL_CTL_DEL as usize, fd as usize, 0, 0, 0]) };
}

/// The address that a program gives.
///
/// # Safety
/// It is what calls of sockets take.
unsafe fn address(address: *const libc::sockaddr) -> Option<SocketAddrV4> {
    // SAFETY: the family says what it is.
    unsafe {
        if c_int::from((*address).sa_family) != libc::AF_INET {
            return None;
        }
        let found = &*address.cast::<libc::sockaddr_in>();
        Some(SocketAddrV4::new(Ipv4Addr::from(u32::from_be(found.sin_addr.s_addr)), u16::from_be(found.sin_port)))
    }
}

/// # Safety
/// Both are null, or there is room for an address.
unsafe fn write_address(from: SocketAddrV4, to: *mut libc::sockaddr, length: *mut libc::socklen_t) {
    if to.is_null() {
        return;
    }
    let found = libc::sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: from.port().to_be(),
        sin_addr: libc::in_addr { s_addr: u32::from(*from.ip()).to_be() },
        sin_zero: [0; 8],
    };
    // SAFETY: there is room.
    unsafe {
        to.cast::<libc::sockaddr_in>().write(found);
        length.write(size_of::<libc::sockaddr_in>() as libc::socklen_t);
    }
}

impl State {
    fn socket(&mut self, fd: c_int) -> Option<&mut Socket> {
        self.network.sockets.get_mut(&fd)
    }

    fn process(&self) -> Process {
        self.threads[threads::me()].process
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int {
    let Some(state) = try_state().filter(|_| family == libc::AF_INET && kind & 0xf == libc::SOCK_STREAM) else {
        // SAFETY: it takes numbers.
        return unsafe {
            raw::call(libc::SYS_socket, [family as usize, kind as usize, protocol as usize, 0, 0, 0]) as c_int
        };
    };
    // SAFETY: it takes numbers.
    let fd = unsafe { raw::call(libc::SYS_socket, [libc::AF_UNIX as usize, kind as usize, 0, 0, 0, 0]) as c_int };
    let none = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0);
    let process = state.process();
    let socket = Socket { process, local: none, peer: none, role: Role::New, error: 0, silence: Silence::default() };
    state.network.sockets.insert(fd, socket);
    fd
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(fd: c_int, to: *const libc::sockaddr, length: libc::socklen_t) -> c_int {
    let Some(state) = try_state().filter(|state| state.network.sockets.contains_key(&fd)) else {
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_bind, [fd as usize, to as usize, length as usize, 0, 0, 0]) as c_int };
    };
    // SAFETY: the caller's.
    let Some(mut local) = (unsafe { address(to) }) else { return fail(libc::EAFNOSUPPORT) };
    let network = &mut state.network;
    if local.port() == 0 {
        local.set_port(network.port());
    }
    let is_taken = network.sockets.values().any(|socket| {
        socket.local.port() == local.port() && matches!(socket.role, Role::Listening { bell, .. } if !is_closed(bell))
    });
    if is_taken {
        return fail(libc::EADDRINUSE);
    }
    network.sockets.get_mut(&fd).expect("it was looked for").local = local;
    0
}

impl Network {
    fn port(&mut self) -> u16 {
        self.next_port = if self.next_port == u16::MAX { 40_000 } else { self.next_port + 1 };
        self.next_port
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn listen(fd: c_int, waiting_max: c_int) -> c_int {
    let Some(state) = try_state().filter(|state| state.network.sockets.contains_key(&fd)) else {
        // SAFETY: it takes numbers.
        return unsafe { raw::call(libc::SYS_listen, [fd as usize, waiting_max as usize, 0, 0, 0, 0]) as c_int };
    };
    let (theirs, bell) = pair();
    put_in_place(theirs, fd);
    let host = state.processes[state.process().0].host;
    let socket = state.socket(fd).expect("it was looked for");
    socket.role = Role::Listening { bell, callers: VecDeque::new() };
    let port = socket.local.port();
    state.network.ports.insert(port, host);
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(
    fd: c_int,
    from: *mut libc::sockaddr,
    length: *mut libc::socklen_t,
    flags: c_int,
) -> c_int {
    let process = try_state().map(|state| state.process());
    let socket = try_state().and_then(|state| state.socket(fd));
    let (Some(process), Some(Socket { role: Role::Listening { callers, .. }, local, .. })) = (process, socket) else {
        let arguments = [fd as usize, from as usize, length as usize, flags as usize, 0, 0];
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_accept4, arguments) as c_int };
    };
    let (Some((link, accepted, peer)), local) = (callers.pop_front(), *local) else { return fail(libc::EAGAIN) };
    let _rung = receive(fd, &mut [0]);
    // SAFETY: the caller's.
    unsafe { write_address(peer, from, length) };
    let role = Role::Connected { link, side: 1 };
    let socket = Socket { process, local, peer, role, error: 0, silence: Silence::default() };
    state().network.sockets.insert(accepted, socket);
    accepted
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, to: *const libc::sockaddr, length: libc::socklen_t) -> c_int {
    let Some(state) = try_state().filter(|state| state.network.sockets.contains_key(&fd)) else {
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_connect, [fd as usize, to as usize, length as usize, 0, 0, 0]) as c_int };
    };
    // SAFETY: the caller's.
    let Some(to) = (unsafe { address(to) }) else { return fail(libc::EAFNOSUPPORT) };
    let (theirs, ours) = pair();
    // A socket can be written to once it is connected, and that is how programs find out.
    let (nothing, mut stuffed) = (vec![0_u8; CHUNK_BYTES], 0);
    loop {
        let arguments = [theirs as usize, nothing.as_ptr() as usize, nothing.len(), FLAGS, 0, 0];
        // SAFETY: the bytes are there.
        match unsafe { system_call(libc::SYS_sendto, arguments) } {
            sent @ 1.. => stuffed += sent.cast_unsigned(),
            _ => break,
        }
    }
    put_in_place(theirs, fd);

    let (process, now) = (state.process(), state.now);
    let host = state.processes[process.0].host;
    let network = &mut state.network;
    network.made += 1;
    let id = network.made;
    let port = network.port();
    let socket = network.sockets.get_mut(&fd).expect("it was looked for");
    if socket.local.port() == 0 {
        socket.local.set_port(port);
    }
    socket.peer = to;
    socket.role = Role::Connected { link: id, side: 0 };
    let call = Packet::Call { socket: fd, to, from: socket.local };
    let end = Side { host, process, fd: Some(ours), silence: socket.silence, stuffed };
    // Nobody is there yet, but a cut on the way there holds the call.
    let away = network.ports.get(&to.port()).copied();
    let far =
        away.map(|host| Side { host, process: Process(usize::MAX), fd: None, silence: Silence::default(), stuffed: 0 });
    let link = Link { ends: [Some(end), far], flows: Default::default(), blocked_since: None, is_silent: false };
    network.links.insert(id, link);
    network.find_blocked(now);
    network.send(id, 0, call, now);
    fail(libc::EINPROGRESS)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(fd: c_int, name: *mut libc::sockaddr, length: *mut libc::socklen_t) -> c_int {
    let Some(socket) = try_state().and_then(|state| state.socket(fd)) else {
        let arguments = [fd as usize, name as usize, length as usize, 0, 0, 0];
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_getsockname, arguments) as c_int };
    };
    // SAFETY: the caller's.
    unsafe { write_address(socket.local, name, length) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getpeername(fd: c_int, name: *mut libc::sockaddr, length: *mut libc::socklen_t) -> c_int {
    let Some(socket) = try_state().and_then(|state| state.socket(fd)) else {
        let arguments = [fd as usize, name as usize, length as usize, 0, 0, 0];
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_getpeername, arguments) as c_int };
    };
    // SAFETY: the caller's.
    unsafe { write_address(socket.peer, name, length) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    value: *mut c_void,
    length: *mut libc::socklen_t,
) -> c_int {
    let Some(socket) = try_state().and_then(|state| state.socket(fd)) else {
        let arguments = [fd as usize, level as usize, name as usize, value as usize, length as usize, 0];
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_getsockopt, arguments) as c_int };
    };
    let is_error = level == libc::SOL_SOCKET && name == libc::SO_ERROR;
    let number = if is_error { std::mem::take(&mut socket.error) } else { 0 };
    // SAFETY: the caller has room for what it asks for, which is a number or longer.
    unsafe {
        value.write_bytes(0, *length as usize);
        if *length as usize >= size_of::<c_int>() {
            value.cast::<c_int>().write(number);
        }
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn setsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    value: *const c_void,
    length: libc::socklen_t,
) -> c_int {
    let Some(state) = try_state().filter(|state| state.network.sockets.contains_key(&fd)) else {
        let arguments = [fd as usize, level as usize, name as usize, value as usize, length as usize, 0];
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_setsockopt, arguments) as c_int };
    };
    if (length as usize) < size_of::<c_int>() {
        return 0;
    }
    // SAFETY: it is as long as a number.
    let number = unsafe { value.cast::<c_int>().read_unaligned() }.max(0).cast_unsigned().into();
    let socket = state.network.sockets.get_mut(&fd).expect("it was looked for");
    let silence = &mut socket.silence;
    match (level, name) {
        (libc::SOL_SOCKET, libc::SO_KEEPALIVE) => silence.is_probed = number != 0,
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE) => silence.probe_after = number * 1_000_000_000,
        (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL) => silence.probe_every = number * 1_000_000_000,
        (libc::IPPROTO_TCP, libc::TCP_KEEPCNT) => silence.probes = number,
        (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => silence.unacknowledged_max = number * 1_000_000,
        _ => {}
    }
    if let Role::Connected { link, side } = socket.role
        && let Some(end) = state.network.links.get_mut(&link).and_then(|link| link.ends[side].as_mut())
    {
        end.silence = *silence;
    }
    0
}
