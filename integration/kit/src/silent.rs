//! Addresses that never respond.

use std::net::{SocketAddr, TcpStream};

use tokio::net::{TcpListener, TcpSocket};

/// A listener that never accepts. It must be created inside a Tokio runtime.
#[derive(Debug)]
pub struct Silent {
    listener: TcpListener,
    _queued: TcpStream,
}

impl Silent {
    /// Drops connection attempts, like the address of a deleted pod. Linux does so once the backlog is full.
    /// Other systems may treat a backlog of 0 as their default, and behave like [`Self::accepting`].
    pub fn dropping(address: &str) -> Self {
        Self::listen(address, 0)
    }

    /// Completes the TCP handshake and then sends nothing, like a paused process.
    pub fn accepting(address: &str) -> Self {
        Self::listen(address, 1024)
    }

    /// The address of the listener.
    pub fn address(&self) -> SocketAddr {
        self.listener.local_addr().expect("a listener has an address")
    }

    fn listen(address: &str, backlog: u32) -> Self {
        let socket = TcpSocket::new_v4().expect("a socket is available");
        socket.bind(address.parse().expect("the address is valid")).expect("the address is free");
        let listener = socket.listen(backlog).expect("a bound socket can listen");
        let queued = listener.local_addr().and_then(TcpStream::connect).expect("the backlog holds one connection");
        Self { listener, _queued: queued }
    }
}
