//! The socket functions of the C library, implemented on the simulated network.

use std::{
    collections::VecDeque,
    ffi::{c_int, c_void},
    net::{Ipv4Addr, SocketAddrV4},
};

use super::{
    CHUNK_BYTES, FLAGS, Keepalive, Link, Network, Packet, Role, Side, Socket, is_closed, pair, receive,
    replace_descriptor,
};
use crate::{
    Process, State,
    filter::Route,
    raw::{self, fail, system_call},
    state, threads, try_state, unsupported,
};

/// Reads an IPv4 address.
///
/// # Safety
/// `address` must point to a valid socket address.
unsafe fn address(address: *const libc::sockaddr) -> Option<SocketAddrV4> {
    // SAFETY: the family determines the type.
    unsafe {
        if c_int::from((*address).sa_family) != libc::AF_INET {
            return None;
        }
        let found = &*address.cast::<libc::sockaddr_in>();
        Some(SocketAddrV4::new(Ipv4Addr::from(u32::from_be(found.sin_addr.s_addr)), u16::from_be(found.sin_port)))
    }
}

/// # Safety
/// Both pointers must be null, or point to space for an address and its length.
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
    // SAFETY: the caller provides the space.
    unsafe {
        to.cast::<libc::sockaddr_in>().write(found);
        length.write(size_of::<libc::sockaddr_in>() as libc::socklen_t);
    }
}

impl State {
    fn socket(&mut self, fd: c_int) -> Option<&mut Socket> {
        self.network.sockets.get_mut(&fd)
    }

    pub(crate) fn process(&self) -> Process {
        self.threads[threads::me()].process
    }
}

/// Records the result of a call that the kernel has handled.
fn real_socket(fd: c_int) -> c_int {
    if let Some(state) = try_state().filter(|_| fd >= 0) {
        state.own_real_socket(fd);
    }
    fd
}

#[unsafe(no_mangle)]
unsafe extern "C" fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int {
    // The simulated hosts have only IPv4.
    if try_state().is_some() && family == libc::AF_INET6 {
        return fail(libc::EAFNOSUPPORT);
    }
    let Some(state) = try_state().filter(|_| family == libc::AF_INET && kind & 0xf == libc::SOCK_STREAM) else {
        // SAFETY: the arguments are integers.
        let fd = unsafe { raw::call(libc::SYS_socket, [family as usize, kind as usize, protocol as usize, 0, 0, 0]) };
        return real_socket(fd as c_int);
    };
    // SAFETY: the arguments are integers.
    let fd = unsafe { raw::call(libc::SYS_socket, [libc::AF_UNIX as usize, kind as usize, 0, 0, 0, 0]) as c_int };
    let none = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0);
    let process = state.process();
    let socket =
        Socket { process, local: none, peer: none, role: Role::New, error: 0, keepalive: Keepalive::default() };
    state.network.sockets.insert(fd, socket);
    fd
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(fd: c_int, to: *const libc::sockaddr, length: libc::socklen_t) -> c_int {
    let Some(state) = try_state().filter(|state| state.network.sockets.contains_key(&fd)) else {
        // SAFETY: the caller guarantees a valid pointer.
        if unsafe { address(to) }.is_some_and(|local| local.port() != 0) {
            // The port would be a real one, which other runs compete for.
            unsupported::reject("bind a UDP port");
        }
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_bind, [fd as usize, to as usize, length as usize, 0, 0, 0]) as c_int };
    };
    // SAFETY: the caller guarantees a valid pointer.
    let Some(mut local) = (unsafe { address(to) }) else { return fail(libc::EAFNOSUPPORT) };
    let network = &mut state.network;
    if local.port() == 0 {
        local.set_port(network.port());
    }
    let is_taken = network.sockets.values().any(|socket| {
        socket.local.port() == local.port()
            && matches!(socket.role, Role::Listening { notifier, .. } if !is_closed(notifier))
    });
    if is_taken {
        return fail(libc::EADDRINUSE);
    }
    network.sockets.get_mut(&fd).expect("the socket was found above").local = local;
    0
}

impl Network {
    /// Removes the entry of a closed socket whose descriptor has been reused.
    pub(crate) fn forget(&mut self, fd: c_int) {
        self.sockets.remove(&fd);
    }

    fn port(&mut self) -> u16 {
        self.next_port = if self.next_port == u16::MAX { 40_000 } else { self.next_port + 1 };
        self.next_port
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn listen(fd: c_int, waiting_max: c_int) -> c_int {
    let Some(state) = try_state().filter(|state| state.network.sockets.contains_key(&fd)) else {
        // SAFETY: the arguments are integers.
        return unsafe { raw::call(libc::SYS_listen, [fd as usize, waiting_max as usize, 0, 0, 0, 0]) as c_int };
    };
    let (theirs, notifier) = pair();
    replace_descriptor(theirs, fd);
    let host = state.processes[state.process().0].host;
    let socket = state.socket(fd).expect("the socket was found above");
    socket.role = Role::Listening { notifier, backlog: VecDeque::new() };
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
    let (Some(process), Some(Socket { role: Role::Listening { backlog, .. }, local, .. })) = (process, socket) else {
        let arguments = [fd as usize, from as usize, length as usize, flags as usize, 0, 0];
        // SAFETY: the arguments are the caller's.
        return real_socket(unsafe { raw::call(libc::SYS_accept4, arguments) as c_int });
    };
    let (Some((link, accepted, peer)), local) = (backlog.pop_front(), *local) else { return fail(libc::EAGAIN) };
    let _rung = receive(fd, &mut [0]);
    // SAFETY: the caller guarantees a valid pointer.
    unsafe { write_address(peer, from, length) };
    let role = Role::Connected { link, side: 1 };
    let socket = Socket { process, local, peer, role, error: 0, keepalive: Keepalive::default() };
    state().network.sockets.insert(accepted, socket);
    accepted
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, to: *const libc::sockaddr, length: libc::socklen_t) -> c_int {
    let Some(state) = try_state().filter(|state| state.network.sockets.contains_key(&fd)) else {
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_connect, [fd as usize, to as usize, length as usize, 0, 0, 0]) as c_int };
    };
    // SAFETY: the caller guarantees a valid pointer.
    let Some(mut to) = (unsafe { address(to) }) else { return fail(libc::EAFNOSUPPORT) };
    if let Some(port) = state.network.redirects.get(&to.port()) {
        to.set_port(*port);
    }
    let (theirs, ours) = pair();
    // Programs detect a completed connection by writability, so the buffer is filled until then.
    let nothing = vec![0_u8; CHUNK_BYTES];
    let mut filler_bytes = 0;
    loop {
        let arguments = [theirs as usize, nothing.as_ptr() as usize, nothing.len(), FLAGS, 0, 0];
        // SAFETY: the buffer is valid.
        match unsafe { system_call(libc::SYS_sendto, arguments) } {
            sent @ 1.. => filler_bytes += sent.cast_unsigned(),
            _ => break,
        }
    }
    replace_descriptor(theirs, fd);

    let process = state.process();
    let now = state.now;
    let host = state.processes[process.0].host;
    let network = &mut state.network;
    network.made += 1;
    let id = network.made;
    let port = network.port();
    let socket = network.sockets.get_mut(&fd).expect("the socket was found above");
    if socket.local.port() == 0 {
        socket.local.set_port(port);
    }
    socket.peer = to;
    socket.role = Role::Connected { link: id, side: 0 };
    let call = Packet::Call { socket: fd, to, from: socket.local };
    let end = Side { host, process, fd: Some(ours), keepalive: socket.keepalive, filler_bytes, is_throttled: false };
    // The server has no socket yet, but its host is needed to match cuts.
    let away = network.ports.get(&to.port()).copied();
    let far = away.map(|host| Side {
        host,
        process: Process(usize::MAX),
        fd: None,
        keepalive: Keepalive::default(),
        filler_bytes: 0,
        is_throttled: false,
    });
    let mut link = Link {
        route: Route { client: host, server: away, port: to.port(), is_established: false },
        is_filtered: [false; 2],
        is_stalled: [false; 2],
        ends: [Some(end), far],
        flows: Default::default(),
        blocked_since: None,
        is_silent: false,
        is_hung: false,
    };
    link.apply(&network.filter, now);
    network.links.insert(id, link);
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
    // SAFETY: the caller guarantees a valid pointer.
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
    // SAFETY: the caller guarantees a valid pointer.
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
    // SAFETY: the caller provides `length` bytes.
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
    // SAFETY: the value has at least the size of an integer.
    let number = unsafe { value.cast::<c_int>().read_unaligned() }.max(0).cast_unsigned().into();
    let socket = state.network.sockets.get_mut(&fd).expect("the socket was found above");
    let keepalive = &mut socket.keepalive;
    match (level, name) {
        (libc::SOL_SOCKET, libc::SO_KEEPALIVE) => keepalive.is_probed = number != 0,
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE) => keepalive.probe_after = number * 1_000_000_000,
        (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL) => keepalive.probe_every = number * 1_000_000_000,
        (libc::IPPROTO_TCP, libc::TCP_KEEPCNT) => keepalive.probes = number,
        (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => keepalive.unacknowledged_max = number * 1_000_000,
        _ => {}
    }
    if let Role::Connected { link, side } = socket.role
        && let Some(end) = state.network.links.get_mut(&link).and_then(|link| link.ends[side].as_mut())
    {
        end.keepalive = *keepalive;
    }
    0
}
