//! The callers of one client, and their work under the mutex.

use std::{
    future::pending,
    panic::resume_unwind,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Result, anyhow, bail};
use futures_util::{
    FutureExt, StreamExt,
    future::{join, join_all},
};
use quorate::Client;
use quorate_integration::load::pause;
use quorate_recipes::{CancellationToken, Hold, Locks, SharedGuard};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{
    KEY, LOCK, RESOURCE, ROOT, entries,
    history::{Holder, SharedHistory, View, Write},
};
use crate::{durability, machine, verdict};

/// Outlasts the run, so that a time limit does not hide a waiter that is never woken.
const PATIENCE: Duration = Duration::from_secs(3600);

/// One client. Its clones share the session.
#[derive(Clone)]
pub(super) struct Replica {
    client: Client,
    locks: Locks,
    session_timeout: Duration,
    history: SharedHistory,
    grants: Arc<AtomicU64>,
    disconnects: Arc<AtomicU64>,
}

/// How the work of [`Locks::run`] ends.
#[derive(Clone, Copy)]
enum Ending {
    Success,
    Error,
    Panic,
    Overrun,
}

/// Work that has started. Dropping this records its end, so it must be dropped before the mutex is released.
struct Work {
    history: SharedHistory,
    index: usize,
    is_successful: bool,
}

impl Replica {
    pub(super) fn new(client: Client, session_timeout: Duration, history: SharedHistory) -> Result<Self> {
        let disconnects = Arc::<AtomicU64>::default();
        let counter = disconnects.clone();
        tokio::spawn(client.states().for_each(move |change| {
            counter.fetch_add(u64::from(!change.to.is_connected()), Relaxed);
            async {}
        }));
        let locks = Locks::new(&client, ROOT)?;
        Ok(Self { client, locks, session_timeout, history, grants: Arc::default(), disconnects })
    }

    pub(super) fn grants(&self) -> u64 {
        self.grants.load(Relaxed)
    }

    /// The callers of one burst usually get adjacent entries.
    pub(super) async fn call_in_bursts(self, rest: Duration, stop: CancellationToken) {
        while !stop.is_cancelled() {
            join_all((0..machine::random().u8(1..=4)).map(|_| self.call())).await;
            sleep(rest.mul_f64(2.0 * machine::random().f64())).await;
        }
    }

    /// Requests the mutex once. Some callers have a short wait, and some are cancelled while they wait, work or release.
    async fn call(&self) {
        let mut random = machine::random();
        let short = Duration::from_millis(random.u64(1..150));
        let (wait, cancel_after) = match random.u8(..10) {
            0 => (short, PATIENCE),
            1 => (PATIENCE, short),
            _ => (PATIENCE, PATIENCE),
        };
        let call = if random.bool() { self.run(wait).boxed() } else { self.lock(wait).boxed() };
        // Outages, evictions and the callers themselves cause errors. The history decides what is a violation.
        _ = timeout(cancel_after, call).await;
    }

    async fn run(&self, wait: Duration) -> Result<()> {
        let release_delay = Duration::from_millis(machine::random().u64(..30));
        let mut locks = self.locks.clone().wait(wait).release_delay(release_delay);
        let ending = match machine::random().u8(..16) {
            0 => Ending::Error,
            1 => Ending::Panic,
            2 => Ending::Overrun,
            _ => Ending::Success,
        };
        if matches!(ending, Ending::Overrun) {
            locks = locks.run_within(Duration::from_millis(machine::random().u64(2..20)));
        }
        let replica = self.clone();
        let work = move |guard: SharedGuard| async move {
            let work = replica.work(&guard).await;
            match ending {
                Ending::Success => work.succeed(),
                Ending::Error => bail!("injected failure"),
                // This bypasses the panic hook, which would fail the run.
                Ending::Panic => resume_unwind(Box::new("injected panic")),
                Ending::Overrun => pending().await,
            }
            Ok(())
        };
        locks.run(KEY, work).await
    }

    async fn lock(&self, wait: Duration) -> Result<()> {
        let request = self.locks.mutex(KEY).lock();
        let guard =
            if machine::random().bool() { request.try_for(wait).await? } else { Some(request.timeout(wait).await?) };
        let Some(guard) = guard else { return Ok(()) };
        let work = self.work(&guard).await;
        if machine::random().u8(..8) == 0 {
            drop(work);
            drop(guard);
            return Ok(());
        }
        work.succeed();
        Ok(guard.release().await?)
    }

    /// Some work ends before the monitor of its hold starts, which takes up to 10 ms, and some work ends later.
    async fn work(&self, hold: &Hold) -> Work {
        let mut random = machine::random();
        let holder = Holder { path: hold.path().to_owned(), token: hold.token(), session: hold.session().clone() };
        let index = verdict::require(self.history.lock().start(holder));
        let work = Work { history: self.history.clone(), index, is_successful: false };
        self.grants.fetch_add(1, Relaxed);
        // Some work sends no request of its own.
        if random.u8(..4) != 0 {
            self.read(index);
        }
        if self.history.lock().is_handed_over(index) && random.u8(..15) == 0 {
            tokio::spawn(reset_connections(Duration::from_millis(random.u64(..4))));
        }
        if random.u8(..40) == 0 {
            // This blocks all callers, while the SDK's own thread keeps receiving grants and evictions.
            #[expect(clippy::disallowed_methods, reason = "blocking is the fault")]
            std::thread::sleep(Duration::from_millis(random.u64(..100)));
        }
        match random.u8(..4) {
            0 => sleep(Duration::from_millis(random.u64(10..25))).await,
            1 | 2 => sleep(Duration::from_millis(random.u64(..5))).await,
            _ => {}
        }
        if hold.is_held() && random.u8(..3) != 0 {
            let write = self.write(hold, random.bool());
            match random.u8(..6) {
                0 | 1 => write.await.expect("a panic ends the run"),
                2 => write.abort(),
                _ => {}
            }
        }
        let is_evicted = self.history.lock().is_evicted(hold.path());
        if is_evicted {
            self.expect_loss(hold).await;
        }
        work
    }

    /// Reads the queue and the resource with the first requests of a holder. The work does not wait for the replies.
    fn read(&self, index: usize) {
        let Self { client, history, disconnects, .. } = self.clone();
        let earlier_disconnects = disconnects.load(Relaxed);
        let earlier_term = durability::last_committed().term;
        self.send(async move {
            let replies = join(client.children(LOCK).into_future(), client.get(RESOURCE).into_future()).await;
            let (Ok(children), Ok(resource)) = replies else { return Ok(()) };
            let view = View {
                entries: entries(&children.names),
                resource_zxid: resource.stat.mzxid,
                has_reconnected: disconnects.load(Relaxed) > earlier_disconnects,
                has_new_leader: durability::last_committed().term > earlier_term,
            };
            let mut history = history.lock();
            // This reveals the writes whose futures were dropped.
            if !resource.data.is_empty() {
                history.written(resource.stat.mzxid, Write::decode(&resource.data)?);
            }
            history.viewed(index, view)
        });
    }

    fn write(&self, hold: &Hold, is_fenced: bool) -> JoinHandle<()> {
        let Self { client, history, .. } = self.clone();
        let fenced = hold.fenced();
        let write = Write { token: hold.token(), is_fenced };
        let is_evicted = history.lock().is_evicted(hold.path());
        self.send(async move {
            let stat = if is_fenced {
                fenced.set(RESOURCE, write.encode()).await.ok()
            } else {
                client.set(RESOURCE, write.encode()).await.ok()
            };
            match stat {
                Some(_) if is_fenced && is_evicted => {
                    bail!("a fenced write succeeded after the eviction of {}", fenced.hold().path())
                }
                Some(stat) => history.lock().written(stat.mzxid, write),
                None => {}
            }
            Ok(())
        })
    }

    /// Polls `requests` once, which fixes their order in the session, and continues in a task. An error fails the run.
    fn send(&self, requests: impl Future<Output = Result<()>> + Send + 'static) -> JoinHandle<()> {
        let pending = self.history.pending_request();
        let mut requests = Box::pin(requests);
        let result = requests.as_mut().now_or_never();
        verdict::spawn(async move {
            let _pending = pending;
            match result {
                Some(result) => result,
                None => requests.await,
            }
        })
    }

    /// A live session has seen the deletion after one timeout, unless it had to move first.
    async fn expect_loss(&self, hold: &Hold) {
        let bound = self.session_timeout * 3;
        if timeout(bound, hold.lost()).await.is_err() {
            verdict::fail(&anyhow!("{} is still held {bound:?} after its eviction", hold.path()));
        }
    }
}

impl Work {
    fn succeed(mut self) {
        self.is_successful = true;
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        self.history.lock().end(self.index, self.is_successful);
    }
}

/// Disconnects all clients while a release is in flight. The faults of a plan rarely hit that moment.
async fn reset_connections(delay: Duration) {
    pause(delay).await;
    machine::here().reset_connections();
}
