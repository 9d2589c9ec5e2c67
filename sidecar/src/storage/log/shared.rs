//! The state that the log's handles share with its writer thread: the in-memory log and the request queue.
//!
//! The in-memory state is ahead of the disk by exactly the queued requests. Both change under one lock, so requests
//! take effect in queue order. The lock is never held across I/O or an await.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::File,
    io, mem,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use super::{
    EntryId, LogEntry, LogFailure,
    backlog::{Backlog, Charge},
    cache::Cache,
    index::{Location, LogIndex},
};
use crate::storage::data_dir::DirLock;

pub(super) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

pub(super) struct Shared {
    pub(super) inner: Mutex<Inner>,
    wake: Condvar,
    pub(super) backlog: Arc<Backlog>,
    failure: watch::Sender<Option<LogFailure>>,
    ended: watch::Sender<bool>,
}

pub(super) struct Inner {
    pub(super) log_index: LogIndex,
    pub(super) cache: Cache,
    /// The open segment files, by sequence number.
    pub(super) files: BTreeMap<u32, Arc<File>>,
    /// Bounded, because producers wait while the [`Backlog`] has no capacity.
    pub(super) queue: VecDeque<Queued>,
    pub(super) next_ticket: u32,
    /// When the writer was woken or began its current disk operation; `None` while it is idle.
    pub(super) writing_since: Option<Instant>,
    /// Set when the log fails or closes. Later requests complete with this error.
    closed_with: Option<LogFailure>,
    stop: Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Running,
    /// Exit after flushing all queued requests.
    Drained,
    /// Exit immediately, and discard the queued requests.
    Now,
}

/// A request in the writer's queue.
pub(super) struct Queued {
    pub(super) request: Request,
    pub(super) waiting: Waiting,
}

/// See [`Shared::next`].
pub(super) enum Next {
    /// All queued requests, to be written as one batch.
    Requests(VecDeque<Queued>),
    Idle,
    End,
}

pub(super) enum Request {
    /// The entries have consecutive tickets, starting at `ticket`.
    Append {
        entries: Vec<LogEntry>,
        ticket: u32,
    },
    Vote(Bytes),
    Truncate {
        keep: Option<EntryId>,
    },
    Purge {
        upto: EntryId,
    },
    /// Writes nothing. Its completion shows that the writer is making progress.
    Nothing,
}

/// A request's callback and its share of the queue capacity. The callback runs exactly once, at the latest on drop.
pub(super) struct Waiting {
    done: Option<Done>,
    _charge: Charge,
}

impl Waiting {
    pub(super) fn new(done: Option<Done>, charge: Charge) -> Self {
        Self { done, _charge: charge }
    }

    pub(super) fn complete(mut self, result: io::Result<()>) {
        if let Some(done) = self.done.take() {
            done(result);
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(Err(LogFailure::Closed.into()));
        }
    }
}

impl Shared {
    pub(super) fn new(log_index: LogIndex, cache: Cache, files: BTreeMap<u32, Arc<File>>, queue_bytes: u32) -> Self {
        let inner = Inner {
            log_index,
            cache,
            files,
            queue: VecDeque::new(),
            next_ticket: 0,
            writing_since: None,
            closed_with: None,
            stop: Stop::Running,
        };
        Self {
            inner: Mutex::new(inner),
            wake: Condvar::new(),
            backlog: Arc::new(Backlog::new(queue_bytes as usize)),
            failure: watch::channel(None).0,
            ended: watch::channel(false).0,
        }
    }

    /// Runs `change` on the in-memory state, and queues the request that it returns, if any, under the same lock. If
    /// `change` fails, the error is returned and the callback does not run. If the log has failed or is closed, the
    /// callback receives that error.
    pub(super) fn request<E>(
        &self,
        mut waiting: Waiting,
        change: impl FnOnce(&mut Inner) -> Result<Option<Request>, E>,
    ) -> Result<(), E> {
        let mut inner = self.inner.lock();
        if let Some(failure) = inner.closed_with.clone() {
            drop(inner);
            waiting.complete(Err(failure.into()));
            return Ok(());
        }
        let request = match change(&mut inner) {
            Ok(request) => request,
            Err(refused) => {
                waiting.done = None;
                return Err(refused);
            }
        };
        let Some(request) = request else {
            drop(inner);
            waiting.complete(Ok(()));
            return Ok(());
        };
        inner.writing_since.get_or_insert_with(Instant::now);
        inner.queue.push_back(Queued { request, waiting });
        drop(inner);
        self.wake.notify_one();
        Ok(())
    }

    /// Blocks until the writer has work. Returns [`Next::Idle`] if the timeout `idle_timeout` passes without a request.
    pub(super) fn next(&self, idle_timeout: Option<Duration>) -> Next {
        let deadline = idle_timeout.map(|idle_timeout| Instant::now() + idle_timeout);
        let mut inner = self.inner.lock();
        inner.writing_since = None;
        loop {
            match (inner.stop, deadline) {
                (Stop::Now, _) => return Next::End,
                _ if !inner.queue.is_empty() => return Next::Requests(mem::take(&mut inner.queue)),
                (Stop::Drained, None) => return Next::End,
                (Stop::Drained, Some(_)) => return Next::Idle,
                (Stop::Running, None) => self.wake.wait(&mut inner),
                (Stop::Running, Some(deadline)) => {
                    if self.wake.wait_until(&mut inner, deadline).timed_out() && inner.queue.is_empty() {
                        return Next::Idle;
                    }
                }
            }
        }
    }

    /// Records that the writer is about to wait for the disk.
    pub(super) fn begin_write(&self) {
        self.inner.lock().writing_since = Some(Instant::now());
    }

    /// Rejects further requests, and makes the writer exit.
    pub(super) fn stop(&self, stop: Stop) {
        let mut inner = self.inner.lock();
        inner.closed_with.get_or_insert(LogFailure::Closed);
        if inner.stop != Stop::Now {
            inner.stop = stop;
        }
        drop(inner);
        self.wake.notify_one();
    }

    /// Fails the requests in `affected`, all queued requests and all future requests.
    pub(super) fn fail(&self, failure: LogFailure, affected: impl Iterator<Item = Waiting>) {
        // First, so that a caller whose request fails can find the cause.
        self.failure.send_replace(Some(failure.clone()));
        let queue = {
            let mut inner = self.inner.lock();
            inner.closed_with = Some(failure.clone());
            mem::take(&mut inner.queue)
        };
        tracing::error!(%failure, error = %failure, "write-ahead log failed and accepts no more writes");

        for waiting in affected.chain(queue.into_iter().map(|queued| queued.waiting)) {
            waiting.complete(Err(failure.clone().into()));
        }
    }

    pub(super) async fn failed(&self) -> LogFailure {
        let mut failure = self.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await.expect("the sender lives as long as self");
        failed.clone().expect("`wait_for` checked that it is set")
    }

    pub(super) async fn ended(&self) {
        let mut ended = self.ended.subscribe();
        ended.wait_for(|&ended| ended).await.expect("the sender lives as long as self");
    }
}

impl Inner {
    pub(super) fn shrink_cache(&mut self) {
        let log_index = &self.log_index;
        self.cache.shrink(|index| matches!(log_index.location(index), Some(Location::Written { .. })));
    }
}

/// A guard that the writer thread drops last, even on a panic, to signal its exit.
pub(super) struct WriterExitGuard {
    pub(super) shared: Arc<Shared>,
    /// Keeps the data directory locked for as long as the thread may write.
    pub(super) lock: Option<DirLock>,
}

impl Drop for WriterExitGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared.fail(LogFailure::Panicked, std::iter::empty());
        }
        let dropped = {
            let mut inner = self.shared.inner.lock();
            inner.closed_with.get_or_insert(LogFailure::Closed);
            mem::take(&mut inner.queue)
        };
        // Dropping the requests completes their callbacks with `LogFailure::Closed`.
        drop(dropped);
        self.lock = None;
        self.shared.ended.send_replace(true);
    }
}
