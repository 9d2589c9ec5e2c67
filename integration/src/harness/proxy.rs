//! A TCP proxy in front of every listener of a cluster, whose links can be cut, slowed down and reset.
//!
//! A link carries both directions of the connections that one side opens to one member. All members need one member
//! list, so there is one proxy per member and not per pair. The proxy identifies the caller by the process that owns
//! the other end of the connection, which works only on Linux.
//!
//! A cut link behaves like a network partition: connections stay open, and pending data arrives after the link heals.
//! Each listener and connection has a task that stops when the proxy is dropped. A connection holds at most one buffer
//! per direction.

use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use anyhow::{Context, Result};
use futures_util::FutureExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    select,
    sync::watch,
    task::JoinSet,
    time::sleep,
};

const BUFFER_BYTES: usize = 64 * 1024;

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// A member.
    Member(u8),
    /// Any other process.
    Client,
}

/// The faults that currently affect a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Condition {
    cut: bool,
    delay: Duration,
    /// The number of resets. A connection that was opened before the latest one is closed.
    resets: u64,
}

type Links = BTreeMap<(Side, u8), watch::Sender<Condition>>;

/// The links, shared with the tasks.
#[derive(Debug, Default)]
struct Network {
    links: Mutex<Links>,
    /// The process id of each member, to identify the owner of a connection.
    processes: Mutex<BTreeMap<u8, u32>>,
}

/// The port of a member to which a proxy forwards.
#[derive(Clone, Copy, Debug)]
struct Route {
    member: u8,
    target: SocketAddr,
    for_clients: bool,
}

/// The proxies of one cluster.
#[derive(Debug, Default)]
pub struct Proxies {
    network: Arc<Network>,
    listeners: JoinSet<()>,
}

impl Proxies {
    /// Opens a proxy for a port of a member. Unless it is for clients, it accepts connections only from members.
    pub async fn open(&mut self, address: SocketAddr, member: u8, target: SocketAddr, for_clients: bool) -> Result<()> {
        let listener = TcpListener::bind(address).await.with_context(|| format!("opening a proxy on {address}"))?;
        self.listeners.spawn(listen(listener, Arc::clone(&self.network), Route { member, target, for_clients }));
        Ok(())
    }

    /// Records the current process id of a member.
    pub fn know(&self, member: u8, process: u32) {
        self.network.processes.lock().expect("not poisoned").insert(member, process);
    }

    /// Holds the traffic, in both directions, of the connections that `from` opens to member `to`.
    pub fn cut(&self, from: Side, to: u8) {
        self.change(from, to, |condition| condition.cut = true);
    }

    /// Removes a link's cut and delay.
    pub fn heal(&self, from: Side, to: u8) {
        self.change(from, to, |condition| {
            condition.cut = false;
            condition.delay = Duration::ZERO;
        });
    }

    /// Delays a link's traffic in each direction.
    pub fn delay(&self, from: Side, to: u8, delay: Duration) {
        self.change(from, to, |condition| condition.delay = delay);
    }

    /// Resets both ends of a link's open connections.
    pub fn reset(&self, from: Side, to: u8) {
        self.change(from, to, |condition| condition.resets += 1);
    }

    fn change(&self, from: Side, to: u8, change: impl FnOnce(&mut Condition)) {
        self.network.links().entry((from, to)).or_default().send_modify(change);
    }
}

impl Network {
    fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock().expect("nothing panics while it holds the links")
    }

    fn link(&self, from: Side, to: u8) -> watch::Receiver<Condition> {
        self.links().entry((from, to)).or_default().subscribe()
    }

    /// Identifies the owner of the connection from `peer` to `local`, given the kernel's socket table.
    fn side(&self, table: &str, peer: SocketAddr, local: SocketAddr) -> Side {
        let processes = self.processes.lock().expect("not poisoned").clone();
        let owner = socket_inode(table, peer, local)
            .and_then(|inode| processes.into_iter().find(|(_, process)| owns_socket(*process, inode)));
        owner.map_or(Side::Client, |(member, _)| Side::Member(member))
    }
}

async fn listen(listener: TcpListener, network: Arc<Network>, route: Route) {
    let mut connections = JoinSet::new();
    let local = listener.local_addr().expect("a bound listener has an address");
    loop {
        select! {
            biased;
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => {
                // Read the socket table once for all waiting callers. On a busy machine, one read each would time out.
                let waiting = std::iter::from_fn(|| listener.accept().now_or_never()?.ok());
                let callers: Vec<_> = accepted.into_iter().chain(waiting).collect();
                let table = tokio::task::spawn_blocking(|| fs::read_to_string("/proc/net/tcp")).await;
                let table = table.ok().and_then(Result::ok).unwrap_or_default();
                for (stream, peer) in callers {
                    let side = network.side(&table, peer, local);
                    // Drop an unidentified peer, whose link could not be cut. It reconnects once its process is known.
                    if side != Side::Client || route.for_clients {
                        connections.spawn(carry(stream, route.target, network.link(side, route.member)));
                    }
                }
            }
        }
    }
}

/// Forwards one connection until either end closes it or the link is reset.
async fn carry(mut near: TcpStream, target: SocketAddr, mut link: watch::Receiver<Condition>) {
    let born = link.borrow_and_update().resets;
    let mut reset = link.clone();
    let mut far = None;
    let closed = select! {
        biased;
        _ = reset.wait_for(|condition| condition.resets != born) => false,
        carried = exchange(&mut near, &mut far, target, &mut link) => carried.is_ok(),
    };
    if !closed {
        // A zero linger resets both ends immediately, and discards the data in flight.
        for stream in [Some(near), far].into_iter().flatten() {
            let _ = stream.set_zero_linger();
        }
    }
}

async fn exchange(
    near: &mut TcpStream,
    far: &mut Option<TcpStream>,
    target: SocketAddr,
    link: &mut watch::Receiver<Condition>,
) -> io::Result<()> {
    passable(link).await;
    let far = far.insert(TcpStream::connect(target).await?);
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (near_in, near_out) = near.split();
    let (far_in, far_out) = far.split();
    tokio::try_join!(pump(near_in, far_out, link.clone()), pump(far_in, near_out, link.clone()))?;
    Ok(())
}

/// Waits until the link is not cut.
async fn passable(link: &mut watch::Receiver<Condition>) {
    // The channel closes only when the network is dropped, after which nothing may pass.
    if link.wait_for(|condition| !condition.cut).await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn pump(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, mut link: watch::Receiver<Condition>) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read = from.read(&mut buffer).await?;
        let delay = link.borrow().delay;
        if !delay.is_zero() {
            sleep(delay).await;
        }
        // Check after reading, so that data which arrives during a cut is held here.
        passable(&mut link).await;
        if read == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..read]).await?;
    }
}

/// The inode of the socket at the other end of a connection that came from `peer` to `local`, both on this machine.
fn socket_inode(table: &str, peer: SocketAddr, local: SocketAddr) -> Option<u64> {
    let ends = format!("{} {} ", in_table(peer)?, in_table(local)?);
    // sl local_address rem_address st tx:rx tr:when retrnsmt uid timeout inode
    table.split_once(&ends)?.1.split_whitespace().nth(6)?.parse().ok()
}

/// Formats an address as in `/proc/net/tcp`: the IP address as a native-endian number, and the port, in hex.
fn in_table(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}

fn owns_socket(process: u32, inode: u64) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    let socket = format!("socket:[{inode}]");
    files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == socket.as_str()))
}
