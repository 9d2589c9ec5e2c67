//! Runs TLS handshakes on dedicated threads. When thousands of clients reconnect together, their handshakes take
//! seconds of CPU time, which must not delay heartbeats. The same threads verify the chains that a reloaded CRL lists.
//!
//! Addresses whose handshakes failed recently have a lower priority: they run one at a time, and yield before each
//! step.

use std::{
    collections::HashSet, io, net::IpAddr, num::NonZero, pin::pin, sync::Arc, task::Poll, thread, time::Duration,
};

use futures_util::{pending, poll};
use parking_lot::Mutex;
use tokio::{runtime::Builder, sync::Semaphore, task::yield_now, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::handshake_backlog::Backlog;
use crate::background::OwnedRuntime;

/// A failed address is remembered for one to two times this duration.
const REMEMBERED: Duration = Duration::from_secs(10);
/// The size limit of one generation of failed addresses. Reaching it rotates the generations early.
const ADDRESSES_MAX: usize = 16_384;
/// The number of other tasks that a busy thread polls before it resumes a task that has yielded.
const STEPS_PASSING_MAX: u32 = 4;

/// The runtime for handshakes. It has one thread, or two on machines with at least eight cores.
#[derive(Debug)]
pub(crate) struct HandshakeThreads(OwnedRuntime);

/// Schedules one listener's handshakes, so that a rejected application cannot slow a member's on the same host.
#[derive(Debug)]
pub(crate) struct Handshakes {
    threads: Arc<HandshakeThreads>,
    backlog: Backlog,
    /// Deprioritized handshakes start late, so they would occupy all slots of a shared backlog.
    deprioritized: Backlog,
    scheduler: Arc<Scheduler>,
}

/// Deprioritizes the handshakes of addresses that failed recently.
#[derive(Debug)]
struct Scheduler {
    failed: Mutex<Failed>,
    /// Held while a deprioritized handshake computes, but never while it waits for the network.
    turn: Semaphore,
}

/// The addresses whose handshakes failed recently, in two generations.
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
        OwnedRuntime::build(&mut builder).map(Self)
    }
}

impl Handshakes {
    pub(crate) fn on(threads: Arc<HandshakeThreads>) -> Self {
        Self { threads, backlog: Backlog::new(), deprioritized: Backlog::new(), scheduler: Arc::new(Scheduler::new()) }
    }

    /// Runs a handshake with `caller` on the handshake threads. The socket stays registered with its original runtime.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future aborts the handshake.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        caller: IpAddr,
        handshake: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let scheduler = self.scheduler.clone();
        let has_failed = scheduler.failed.lock().contains(caller);
        let backlog = if has_failed { &self.deprioritized } else { &self.backlog };
        let slot = backlog.slot().await;
        let handshake = async move {
            drop(slot);
            handshake.await
        };
        let task = self.threads.0.handle().spawn(async move { scheduler.run(caller, handshake).await });
        AbortOnDropHandle::new(task).await.map_err(io::Error::other)
    }

    /// Deprioritizes `caller`. Do not call this for a client that disconnected, which may just have waited too long.
    pub(crate) fn note_refusal(&self, caller: IpAddr) {
        self.scheduler.failed.lock().add(caller);
    }
}

impl Scheduler {
    fn new() -> Self {
        let failed = Failed { newer: HashSet::new(), older: HashSet::new(), newer_since: Instant::now() };
        Self { failed: Mutex::new(failed), turn: Semaphore::new(1) }
    }

    /// Drives one handshake. Each needs its own task, because two in one task would wake each other forever.
    async fn run<T>(&self, caller: IpAddr, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        loop {
            let mut turn = None;
            if self.failed.lock().contains(caller) {
                turn = self.turn.acquire().await.ok();
                // Let ready handshakes run first. Other deprioritized ones queue on the semaphore meanwhile.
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
            self.older = std::mem::take(&mut self.newer);
            self.newer_since = Instant::now();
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

    /// Starts 100 handshakes from `BAD`, then one from `GOOD`, and returns how many complete before the latter.
    async fn served_before_the_last(scheduler: &Arc<Scheduler>) -> usize {
        let served = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        for caller in [BAD; 100].into_iter().chain([GOOD]) {
            let scheduler = scheduler.clone();
            let served = served.clone();
            let handshake = async move { served.lock().push(caller) };
            tasks.spawn(async move { scheduler.run(caller, handshake).await });
        }
        tasks.join_all().await;
        served.lock().iter().position(|caller| *caller == GOOD).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn failed_address_is_deprioritized_temporarily() {
        let scheduler = Arc::new(Scheduler::new());
        assert_eq!(served_before_the_last(&scheduler).await, 100);

        scheduler.failed.lock().add(BAD);

        assert!(served_before_the_last(&scheduler).await <= 2);
        tokio::time::advance(2 * REMEMBERED).await;
        assert_eq!(served_before_the_last(&scheduler).await, 100);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_handshake_does_not_block_others() {
        let scheduler = Arc::new(Scheduler::new());
        let mut tasks = JoinSet::new();
        scheduler.failed.lock().add(BAD);

        for secs in [5, 1] {
            let scheduler = scheduler.clone();
            let slow = async move {
                tokio::time::sleep(Duration::from_secs(secs)).await;
                secs
            };
            tasks.spawn(async move { scheduler.run(BAD, slow).await });
        }

        assert_eq!(tasks.join_all().await, [1, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn set_of_failed_addresses_is_bounded() {
        let mut failed = Scheduler::new().failed.into_inner();

        (0..5 * ADDRESSES_MAX as u32).for_each(|nth| failed.add(Ipv4Addr::from_bits(nth).into()));

        assert_eq!(failed.newer.len() + failed.older.len(), 2 * ADDRESSES_MAX);
    }
}
