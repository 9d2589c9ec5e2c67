//! Where handshakes are worked out: threads of their own. Thousands of clients that come back at once cost seconds of
//! computing, which heartbeats must not wait for.
//!
//! Those from addresses that a listener has refused lately take turns, and the others pass between any two of their steps.

use std::{
    collections::HashSet, io, net::IpAddr, num::NonZero, pin::pin, sync::Arc, task::Poll, thread, time::Duration,
};

use futures_util::{pending, poll};
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Runtime},
    sync::Semaphore,
    task::yield_now,
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

/// A failure is remembered for at least so long, and at most twice as long.
const REMEMBERED: Duration = Duration::from_secs(10);
/// Or until so many other addresses have failed.
const ADDRESSES_MAX: usize = 16_384;
/// A busy thread comes back to a task that has yielded after so many others.
const STEPS_PASSING_MAX: u32 = 4;

/// Threads for handshakes: one, and two on large machines.
#[derive(Debug)]
pub(crate) struct HandshakeThreads(Option<Runtime>);

/// The handshakes of one listener. An application that is refused does not slow the member on its host.
#[derive(Debug)]
pub(crate) struct Handshakes {
    threads: Arc<HandshakeThreads>,
    order: Arc<Order>,
}

/// Who lets the others go first.
#[derive(Debug)]
struct Order {
    failed: Mutex<Failed>,
    /// Held while one of them computes, never while it waits for its caller.
    turn: Semaphore,
}

/// Addresses whose handshakes have failed lately.
#[derive(Debug)]
struct Failed {
    newer: HashSet<IpAddr>,
    older: HashSet<IpAddr>,
    newer_since: Instant,
}

impl HandshakeThreads {
    pub(crate) fn new() -> io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let threads = if cores < 8 { 1 } else { 2 };
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(threads).event_interval(STEPS_PASSING_MAX).thread_name("quorate-tls");
        Ok(Self(Some(builder.build()?)))
    }
}

impl Drop for HandshakeThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // It may be dropped by a task, which must not wait.
            runtime.shutdown_background();
        }
    }
}

impl Handshakes {
    pub(crate) fn on(threads: Arc<HandshakeThreads>) -> Self {
        Self { threads, order: Arc::new(Order::new()) }
    }

    /// Works out a handshake with `caller`. Its socket stays with the runtime it was opened in.
    ///
    /// # Cancel safety
    /// Cancel safe: the handshake ends.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        caller: IpAddr,
        handshake: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let (runtime, order) = (self.threads.0.as_ref().expect("it is taken when it is dropped"), self.order.clone());
        let task = runtime.spawn(async move { order.run(caller, handshake).await });
        AbortOnDropHandle::new(task).await.map_err(io::Error::other)
    }

    /// Has `caller` wait for others from now on. Not for one who hangs up: it may have waited too long already.
    pub(crate) fn note_refusal(&self, caller: IpAddr) {
        self.order.failed.lock().add(caller);
    }
}

impl Order {
    fn new() -> Self {
        let failed = Failed { newer: HashSet::new(), older: HashSet::new(), newer_since: Instant::now() };
        Self { failed: Mutex::new(failed), turn: Semaphore::new(1) }
    }

    /// Needs a task of its own: two in one would wake each other without end.
    async fn run<T>(&self, caller: IpAddr, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        loop {
            let mut turn = None;
            if self.failed.lock().contains(caller) {
                turn = self.turn.acquire().await.ok();
                // Whoever is ready goes first; those that have failed line up for the turn meanwhile.
                yield_now().await;
            }
            if let Poll::Ready(outcome) = poll!(&mut handshake) {
                return outcome;
            }
            drop(turn);
            pending!();
        }
    }
}

impl Failed {
    fn contains(&mut self, address: IpAddr) -> bool {
        self.forget();
        self.newer.contains(&address) || self.older.contains(&address)
    }

    fn add(&mut self, address: IpAddr) {
        self.forget();
        self.newer.insert(address);
    }

    fn forget(&mut self) {
        let age = self.newer_since.elapsed();
        if age >= 2 * REMEMBERED {
            self.newer.clear();
        }
        if age >= REMEMBERED || self.newer.len() >= ADDRESSES_MAX {
            (self.older, self.newer_since) = (std::mem::take(&mut self.newer), Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::task::JoinSet;

    use super::*;

    const BAD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const GOOD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

    /// How many of a hundred from `BAD` get through before one from `GOOD` that comes after them.
    async fn served_before_the_last(order: &Arc<Order>) -> usize {
        let (served, mut tasks) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        for caller in [BAD; 100].into_iter().chain([GOOD]) {
            let (order, served) = (order.clone(), served.clone());
            let handshake = async move { served.lock().push(caller) };
            tasks.spawn(async move { order.run(caller, handshake).await });
        }
        tasks.join_all().await;
        served.lock().iter().position(|caller| *caller == GOOD).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_has_failed_lets_others_go_first_for_a_while() {
        let order = Arc::new(Order::new());
        assert_eq!(served_before_the_last(&order).await, 100);

        order.failed.lock().add(BAD);

        assert!(served_before_the_last(&order).await <= 2);
        tokio::time::advance(2 * REMEMBERED).await;
        assert_eq!(served_before_the_last(&order).await, 100);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_falls_silent_keeps_no_turn() {
        let (order, mut tasks) = (Arc::new(Order::new()), JoinSet::new());
        order.failed.lock().add(BAD);

        for secs in [5, 1] {
            let order = order.clone();
            let slow = async move {
                tokio::time::sleep(Duration::from_secs(secs)).await;
                secs
            };
            tasks.spawn(async move { order.run(BAD, slow).await });
        }

        assert_eq!(tasks.join_all().await, [1, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_addresses_that_are_remembered_are_bounded() {
        let mut failed = Order::new().failed.into_inner();

        (0..5 * ADDRESSES_MAX as u32).for_each(|nth| failed.add(Ipv4Addr::from_bits(nth).into()));

        assert_eq!(failed.newer.len() + failed.older.len(), 2 * ADDRESSES_MAX);
    }
}
