//! The write-ahead log of one member: Raft entries, votes, truncations and purges, persisted in one total order.
//!
//! Votes and entries share that order so that an entry is never durable before the vote that allowed it. Handles update
//! the in-memory state and queue a request; one thread writes the requests (`writer`) and completes their callbacks.
//! The only other disk accesses are reads of uncached entries, and a thread that creates and removes segment files
//! (`preallocated`). See `block`, `segment`, `record` and `recover` for the format and recovery.
//!
//! Limits: producers of entries wait once `queue_bytes` are queued. Apart from queued entries, memory holds
//! `cache_bytes` of payloads and 16 bytes of index per entry. The threads `quorate-log` and `quorate-spares` exit on
//! [`Log::close`], when the last handle is dropped, or on a failure.
//!
//! # Why the log is purpose-built
//!
//! Corruption must never be mistaken for a torn write. A log that repairs itself by dropping its tail silently loses
//! acknowledged entries, and if two members do that, the ensemble loses them.
//!
//! The `raft-log` crate is as fast, but an adapter would need more code than this log, and would still depend on one
//! maintainer's format. The adapter would have to add:
//!
//! - batching, because the crate syncs each request separately unless it delays them;
//! - checksummed lengths, because the crate mistakes one flipped bit in a length for a torn write;
//! - a fixed-width, checksummed vote that is ordered with the entries;
//! - fault injection through a preloaded library, because the crate opens its own files.
//!
//! The loss of the last batch cannot be detected locally if its mark is destroyed too, as when a sector reverts after a
//! sync, or if a crash prevented the mark from being written. The other members still have those entries.

mod backlog;
mod block;
mod cache;
mod error;
mod index;
mod preallocated;
mod read;
mod record;
mod recover;
mod segment;
mod shared;
mod tail;
mod writer;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    fmt, io,
    ops::Range,
    path::Path,
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::Bytes;

pub(crate) use self::error::{LogError, LogFailure, OpenError};
use self::{
    cache::Cache,
    index::{Location, LogIndex},
    preallocated::Spares,
    read::Plan,
    record::Checkpoint,
    recover::{OpenMode, Recovered},
    segment::{SEGMENT_HEADER_BYTES, Segment, SegmentHeader},
    shared::{Request, Shared, Stop, Waiting, WriterExitGuard},
    tail::Tail,
    writer::Writer,
};
use super::{data_dir::DirLock, durable};
use crate::blocking::spawn_blocking;

/// The maximum size of an entry's payload.
const PAYLOAD_BYTES_MAX: usize = 64 << 20;
/// A smaller segment would have no space for entries between its header, checkpoint and seal.
const SEGMENT_BYTES_MIN: u32 = 256;

/// A handle to an open log. Dropping the last handle stops the writer and discards queued requests.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<Shared>,
    _last: Arc<LastHandle>,
}

/// The index of a log entry, and the term of the leader that created it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryId {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// A log entry. Its payload is opaque to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub(crate) id: EntryId,
    pub(crate) payload: Bytes,
}

/// The state of the log, including requests that are queued but not yet durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    pub(crate) vote: Option<Bytes>,
    /// The last purged entry.
    pub(crate) purged: Option<EntryId>,
    /// The last entry, or the last purged one if there is none.
    pub(crate) last: Option<EntryId>,
}

/// One flush, for metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlushReport {
    /// The combined duration of the write and the sync.
    pub(crate) duration: Duration,
    pub(crate) bytes: usize,
}

/// Called by the log's thread after each flush; must not block.
pub(crate) type FlushObserver = Arc<dyn Fn(FlushReport) + Send + Sync>;

#[derive(Clone)]
pub(crate) struct LogOptions {
    /// The size of a segment file. An entry that does not fit gets a larger segment of its own.
    pub(crate) segment_bytes: u32,
    pub(crate) cache_bytes: usize,
    pub(crate) queue_bytes: u32,
    /// Whether acknowledged writes survive a power loss. If false, they only survive a process crash.
    pub(crate) sync: bool,
    pub(crate) on_flush: Option<FlushObserver>,
}

impl LogOptions {
    /// Options for an observer, which shares its host with an application: small buffers and no syncing.
    pub(crate) fn for_observer() -> Self {
        Self { segment_bytes: 2 << 20, cache_bytes: 1 << 20, queue_bytes: 2 << 20, sync: false, on_flush: None }
    }
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { segment_bytes: 16 << 20, cache_bytes: 8 << 20, queue_bytes: 8 << 20, sync: true, on_flush: None }
    }
}

struct LastHandle(Arc<Shared>);

impl Drop for LastHandle {
    fn drop(&mut self) {
        self.0.stop(Stop::Now);
    }
}

impl Log {
    /// Opens or creates the log `log_id` in `dir`. The log holds `lock` until its writer thread exits. Blocks until the
    /// whole log has been read.
    pub(super) fn open(dir: &Path, log_id: u64, lock: Option<DirLock>, options: LogOptions) -> Result<Self, OpenError> {
        let failed = |action| move |source| OpenError::Io { action, path: dir.to_owned(), source };
        durable::make_private_dir(dir, options.sync).map_err(failed("creating"))?;
        let recovered = match recover::recover(dir, log_id, OpenMode::Append { sync: options.sync })? {
            Some(recovered) => recovered,
            None => begin(dir, log_id, &options).map_err(failed("creating a segment in"))?,
        };
        let Recovered { log_index, checkpoint, segments, offset, next_batch } = recovered;

        let cache = Cache::new(options.cache_bytes);
        let files = segments.iter().map(|segment| (segment.head.sequence, segment.file.clone()));
        let shared = Arc::new(Shared::new(log_index, cache, files.collect::<BTreeMap<_, _>>(), options.queue_bytes));
        let log = Self { _last: Arc::new(LastHandle(shared.clone())), shared: shared.clone() };
        log.warm_up(options.cache_bytes as u64).map_err(failed("reading the last entries in"))?;

        let last = segments.back().expect("a log has a segment");
        let tail = Tail::of(last, offset, options.sync).map_err(failed("opening the last segment in"))?;
        let segment_bytes = options.segment_bytes.max(SEGMENT_BYTES_MIN);
        let spares =
            Spares::new(dir, segment_bytes, options.sync).map_err(failed("starting the preallocation thread for"))?;
        let writer = Writer {
            shared: shared.clone(),
            spares,
            dir: dir.to_owned(),
            log_id,
            options,
            segments,
            tail,
            offset,
            next_batch,
            checkpoint,
            batch: Vec::new(),
            placed: Vec::new(),
            votes: false,
            waiting: Vec::new(),
        };
        let end = WriterExitGuard { shared, lock };
        let thread = thread::Builder::new().name("quorate-log".to_owned());
        let run = move || {
            // Dropped after the writer, even on a panic, to signal that the thread has exited.
            let _end = end;
            writer.run();
        };
        thread.spawn(run).map_err(failed("starting the writer thread for"))?;
        Ok(log)
    }

    /// Opens the log `log_id` in `dir` read-only, as if it were closed, without modifying the disk. Returns `None` if
    /// there is no log. Blocks on the disk.
    pub(super) fn open_read_only(dir: &Path, log_id: u64) -> Result<Option<Self>, OpenError> {
        let Some(Recovered { log_index, segments, .. }) = recover::recover(dir, log_id, OpenMode::ReadOnly)? else {
            return Ok(None);
        };
        let files = segments.iter().map(|segment| (segment.head.sequence, segment.file.clone()));
        let shared = Arc::new(Shared::new(log_index, Cache::new(0), files.collect::<BTreeMap<_, _>>(), 0));
        drop(WriterExitGuard { shared: shared.clone(), lock: None });
        Ok(Some(Self { _last: Arc::new(LastHandle(shared.clone())), shared }))
    }

    /// Loads the newest entries into the cache.
    fn warm_up(&self, bytes_max: u64) -> io::Result<()> {
        let plan = {
            let inner = self.shared.inner.lock();
            let log_index = &inner.log_index;
            let next = log_index.next_index();
            let mut first = next;
            while first > log_index.first_index() && log_index.bytes_after((first - 1).checked_sub(1)) <= bytes_max {
                first -= 1;
            }
            Plan::new(&inner, first..next, usize::MAX)
        };
        let entries = plan.read()?;
        let mut inner = self.shared.inner.lock();
        for entry in entries {
            // Copy the payload, so that the cache does not keep the whole read buffer alive.
            inner.cache.push(entry.id.index, Bytes::copy_from_slice(&entry.payload));
        }
        inner.shrink_cache();
        Ok(())
    }

    /// Whether the queue is within its limit, so that a producer may hand over more entries.
    pub(crate) fn has_capacity(&self) -> bool {
        self.shared.backlog.has_capacity()
    }

    /// Waits until the queue is within its limit.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub(crate) async fn capacity(&self) {
        self.shared.backlog.capacity().await;
    }

    /// Waits for capacity, and then appends entries as [`Log::append_now`] does.
    ///
    /// # Cancel safety
    ///
    /// When cancelled, nothing was appended.
    pub(crate) async fn append(
        &self,
        entries: Vec<LogEntry>,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> Result<(), LogError> {
        self.capacity().await;
        self.append_now(entries, done)
    }

    /// Appends entries whose producer has waited for [`Log::capacity`]. They are readable when this returns, and
    /// durable when `done` reports success. A rejected append changes nothing and does not call `done`. Otherwise, the
    /// writer thread calls `done` exactly once, in request order, so it must not block.
    pub(crate) fn append_now(
        &self,
        entries: Vec<LogEntry>,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> Result<(), LogError> {
        for LogEntry { id, payload } in &entries {
            let bytes = payload.len();
            if bytes > PAYLOAD_BYTES_MAX {
                return Err(LogError::TooLarge { index: id.index, bytes, bytes_max: PAYLOAD_BYTES_MAX });
            }
        }
        let bytes = entries.iter().map(|entry| entry.payload.len() + record::ENTRY_HEADER_BYTES).sum();
        let waiting = Waiting::new(Some(Box::new(done)), self.shared.backlog.charge(bytes));
        self.shared.request(waiting, |inner| {
            inner.log_index.check(&entries)?;
            let ticket = inner.next_ticket;
            for LogEntry { id, payload } in &entries {
                let queued = Location::Queued(inner.next_ticket);
                inner.next_ticket = inner.next_ticket.wrapping_add(1);
                inner.log_index.append(*id, payload.len() as u32, queued)?;
                inner.cache.push(id.index, payload.clone());
            }
            inner.shrink_cache();
            Ok(Some(Request::Append { entries, ticket }))
        })
    }

    /// Replaces the vote. The vote and all earlier requests are durable when `done` succeeds (see [`Log::append_now`]).
    pub(crate) fn save_vote(&self, vote: Bytes, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let waiting = Waiting::new(Some(Box::new(done)), self.shared.backlog.charge(vote.len()));
        let Ok(()) = self.shared.request::<Infallible>(waiting, |inner| {
            inner.log_index.set_vote(vote.clone());
            Ok(Some(Request::Vote(vote)))
        });
    }

    /// Removes the entries after `keep`, or all entries for `None`. This becomes durable before any later request.
    pub(crate) fn truncate_after(&self, keep: Option<u64>) -> Result<(), LogError> {
        let waiting = Waiting::new(None, self.shared.backlog.charge(0));
        self.shared.request(waiting, |inner| {
            let keep = inner.log_index.truncation(keep)?;
            if inner.log_index.last() == keep {
                return Ok(None);
            }
            inner.log_index.truncate_after(keep);
            inner.cache.truncate(keep.map_or(0, |keep| keep.index + 1));
            Ok(Some(Request::Truncate { keep }))
        })
    }

    /// Removes the entries up to `upto`, which may be beyond the last entry. Segments are deleted once that is durable.
    pub(crate) fn purge(&self, upto: EntryId) {
        let waiting = Waiting::new(None, self.shared.backlog.charge(0));
        let Ok(()) = self.shared.request::<Infallible>(waiting, |inner| {
            if inner.log_index.purged().is_some_and(|purged| purged.index >= upto.index) {
                return Ok(None);
            }
            inner.log_index.purge(upto);
            inner.cache.purge(upto.index + 1);
            Ok(Some(Request::Purge { upto }))
        });
    }

    /// Resolves when the writer has completed all earlier requests. Never resolves if the log has failed or is closed.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub(crate) async fn wait_for_writer(&self) {
        let (done, answer) = tokio::sync::oneshot::channel();
        // Sending fails only if the caller has stopped waiting.
        let done: shared::Done = Box::new(|result| _ = done.send(result));
        let waiting = Waiting::new(Some(done), self.shared.backlog.charge(0));
        let Ok(()) = self.shared.request::<Infallible>(waiting, |_inner| Ok(Some(Request::Nothing)));
        if !matches!(answer.await, Ok(Ok(()))) {
            std::future::pending().await
        }
    }

    /// The age of the oldest write that the disk has not completed; zero if there is none. Time in the queue does not
    /// count, so a disk that works through a backlog does not look stalled.
    pub(crate) fn pending_write_age(&self) -> Duration {
        self.shared.inner.lock().writing_since.map(|since| since.elapsed()).unwrap_or_default()
    }

    /// Reads the existing entries in `range`, in order, up to `bytes_max` of payload but always at least one entry.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub(crate) async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        let plan = Plan::new(&self.shared.inner.lock(), range, bytes_max);
        if !plan.needs_disk() {
            return plan.read();
        }
        spawn_blocking(|| plan.read()).await.map_err(io::Error::other)?
    }

    pub(crate) fn state(&self) -> LogState {
        let inner = self.shared.inner.lock();
        let log_index = &inner.log_index;
        LogState { vote: log_index.vote().cloned(), purged: log_index.purged(), last: log_index.last() }
    }

    /// The term of the entry at `index`, which may be the last purged entry.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        self.shared.inner.lock().log_index.term(index)
    }

    /// Payload bytes of all entries after `index`.
    pub(crate) fn bytes_after(&self, index: Option<u64>) -> u64 {
        self.shared.inner.lock().log_index.bytes_after(index)
    }

    /// Waits until the log fails, after which the process must exit.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub(crate) async fn failed(&self) -> LogFailure {
        self.shared.failed().await
    }

    /// Rejects new requests, flushes the queued ones, and waits for the writer thread to exit.
    ///
    /// # Cancel safety
    ///
    /// The log continues to close if the future is dropped.
    pub(crate) async fn close(&self) {
        self.shared.stop(Stop::Drained);
        self.shared.ended().await;
    }

    /// Simulates a process crash: discards the queued requests, and waits for the writer thread to exit.
    ///
    /// # Cancel safety
    ///
    /// The writer still stops if the future is dropped.
    #[cfg(test)]
    pub(crate) async fn abandon(&self) {
        self.shared.stop(Stop::Now);
        self.shared.ended().await;
    }
}

/// Creates an empty log.
fn begin(dir: &Path, log_id: u64, options: &LogOptions) -> io::Result<Recovered> {
    let head = SegmentHeader {
        sequence: 1,
        log_id,
        salt: rand::random(),
        first_index: 0,
        first_batch: 1,
        segment_bytes: options.segment_bytes.max(SEGMENT_BYTES_MIN),
    };
    let segment = Segment::create(dir, head, None, options.sync)?;
    Ok(Recovered {
        log_index: LogIndex::default(),
        checkpoint: Checkpoint::default(),
        segments: VecDeque::from([segment]),
        offset: SEGMENT_HEADER_BYTES,
        next_batch: 1,
    })
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("state", &self.state()).finish_non_exhaustive()
    }
}
