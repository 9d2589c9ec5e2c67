//! A TCP proxy whose connections can be redirected, cut, slowed down and reset.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    select,
    sync::{Mutex, Semaphore, mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep},
};

/// A listener that forwards its connections to a target. Dropping it closes them.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    target: watch::Sender<String>,
    _listening: JoinSet<()>,
}

impl Proxy {
    /// Listens on `address`, and forwards through `link`. Both addresses have the form `host:port`.
    pub async fn start(address: &str, target: &str, link: Link) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let (target, current_target) = watch::channel(target.to_owned());
        let mut listening = JoinSet::new();
        listening.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (near, _) = listener.accept().await.expect("the proxy can accept connections");
                connections.spawn(link.clone().forward(near, current_target.borrow().clone()));
            }
        });
        Ok(Self { address, target, _listening: listening })
    }

    /// The address of the listener.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Forwards new connections to another target. Open connections keep theirs.
    pub fn redirect(&self, target: &str) {
        self.target.send_replace(target.to_owned());
    }
}

/// What a [`Link`] does to its traffic, in each direction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Like a network partition: connections stay open, and pending data arrives after the link heals.
    pub is_cut: bool,
    /// The time before the proxy connects to the target.
    pub connect_delay: Duration,
    /// The time between reading a buffer and writing it.
    pub delay: Duration,
    /// The bandwidth that all connections share.
    pub bits_per_second: Option<u32>,
    /// A byte pattern, and a pause before each buffer that contains it.
    pub pause_at: Option<(&'static [u8], Duration)>,
    /// A byte pattern at which the connection is closed without an error.
    pub close_at: Option<&'static [u8]>,
}

/// The network path of a group of connections. Clones share their faults.
#[derive(Clone, Debug)]
pub struct Link {
    faults: watch::Sender<Faults>,
    resets: watch::Sender<()>,
    hangs: watch::Sender<()>,
    /// For each direction, when the bandwidth is free again.
    free_at: Arc<[Mutex<Instant>; 2]>,
    buffers: usize,
    buffer_bytes: usize,
}

impl Default for Link {
    /// A link with one buffer, so that backpressure reaches the sender, and a delay also limits the bandwidth.
    fn default() -> Self {
        Self::with_buffers(1, 64 * 1024)
    }
}

impl Link {
    /// A link on which each direction of a connection can have this many buffers in flight.
    pub fn with_buffers(buffers: usize, buffer_bytes: usize) -> Self {
        let free_at = Arc::new([(); 2].map(|()| Mutex::new(Instant::now())));
        Self {
            faults: watch::Sender::default(),
            resets: watch::Sender::default(),
            hangs: watch::Sender::default(),
            free_at,
            buffers,
            buffer_bytes,
        }
    }

    /// Changes the faults of open and future connections.
    pub fn change(&self, change: impl FnOnce(&mut Faults)) {
        self.faults.send_modify(change);
    }

    /// Resets both ends of the open connections.
    pub fn reset(&self) {
        self.resets.send_replace(());
    }

    /// Makes the open connections accept data, but forward nothing, not even that an end has closed. New ones work.
    pub fn hang(&self) {
        self.hangs.send_replace(());
    }

    /// Forwards one connection until both ends have closed it, either end fails, or the link is reset.
    pub async fn forward(self, mut near: TcpStream, target: String) {
        let mut resets = self.resets.subscribe();
        let mut far = None;
        let closed = select! {
            biased;
            _ = resets.changed() => false,
            exchanged = self.exchange(&mut near, &mut far, &target) => exchanged.is_ok(),
        };
        if !closed {
            // A zero linger resets both ends immediately, and discards the data in flight.
            for stream in [Some(near), far].into_iter().flatten() {
                #[allow(deprecated, reason = "`set_zero_linger` needs a later Tokio than our minimum")]
                let _ = stream.set_linger(Some(Duration::ZERO));
            }
        }
    }

    async fn exchange(&self, near: &mut TcpStream, far: &mut Option<TcpStream>, target: &str) -> io::Result<()> {
        self.hold(self.faults().connect_delay).await;
        let far = far.insert(TcpStream::connect(target).await?);
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let (near_in, near_out) = near.split();
        let (far_in, far_out) = far.split();
        let [up, down] = &*self.free_at;
        let mut hangs = self.hangs.subscribe();
        select! {
            biased;
            _ = hangs.changed() => {}
            copied = async { tokio::try_join!(self.copy(near_in, far_out, up), self.copy(far_in, near_out, down)) } => {
                return copied.map(drop);
            }
        }
        let discard = async |from: &mut TcpStream| tokio::io::copy(from, &mut tokio::io::sink()).await;
        // The first end that closes or fails must not close the other one.
        _ = tokio::join!(discard(near), discard(far));
        Ok(())
    }

    async fn copy(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, free_at: &Mutex<Instant>) -> io::Result<()> {
        // Unlike the channel's capacity, a permit also covers the buffer that is being written.
        let free_buffers = Semaphore::new(self.buffers);
        let (sender, mut in_flight) = mpsc::channel(self.buffers);
        let read = async {
            let mut buffer = vec![0; self.buffer_bytes];
            loop {
                let permit = free_buffers.acquire().await.expect("the semaphore is never closed");
                let count = from.read(&mut buffer).await?;
                let due = self.transmit(count, free_at).await + self.faults().delay;
                sender.try_send((due, buffer[..count].to_vec(), permit)).expect("each permit has a slot");
                if count == 0 {
                    return Ok(());
                }
            }
        };
        let write = async {
            loop {
                let (due, bytes, _permit) = in_flight.recv().await.expect("the sender outlives this future");
                let contains = |pattern: &[u8]| bytes.windows(pattern.len()).any(|window| window == pattern);
                if let Some((pattern, pause)) = self.faults().pause_at
                    && contains(pattern)
                {
                    sleep(pause).await;
                }
                self.hold(due.saturating_duration_since(Instant::now())).await;
                if bytes.is_empty() || self.faults().close_at.is_some_and(contains) {
                    return to.shutdown().await;
                }
                to.write_all(&bytes).await?;
            }
        };
        tokio::try_join!(read, write).map(drop)
    }

    /// Reserves the bandwidth for these bytes, and returns when the last one will have been sent.
    async fn transmit(&self, bytes: usize, free_at: &Mutex<Instant>) -> Instant {
        let Some(rate) = self.faults().bits_per_second else { return Instant::now() };
        let mut free_at = free_at.lock().await;
        *free_at = Instant::now().max(*free_at) + Duration::from_secs(8 * bytes as u64) / rate;
        *free_at
    }

    /// Waits for `delay`, and then until the link is not cut.
    async fn hold(&self, delay: Duration) {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        self.faults.subscribe().wait_for(|faults| !faults.is_cut).await.expect("the link owns a sender");
    }

    fn faults(&self) -> Faults {
        *self.faults.borrow()
    }
}
