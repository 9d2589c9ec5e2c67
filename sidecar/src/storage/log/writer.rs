//! The log's only writer thread.
//!
//! It uses group commit: it writes all queued requests as one batch, syncs once, and runs the callbacks in request
//! order. Requests that arrive during a flush share the next one, and none waits for a timer. The first I/O error stops
//! the thread permanently (see [`LogFailure`]).

use std::{
    collections::VecDeque,
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    FlushReport, LogFailure, LogOptions, SEGMENT_BYTES_MIN,
    block::{BATCH_HEADER_BYTES, BatchHeader, BlockPosition, MARK_BYTES, Mark},
    preallocated::Spares,
    record::{Checkpoint, Record},
    segment::{SEGMENT_HEADER_BYTES, Segment, SegmentHeader},
    shared::{Next, Queued, Request, Shared, Waiting},
    tail::Tail,
};
use crate::injection::disk_fault;

/// A batch is flushed when it reaches this size, which limits memory use and the latency of its first request.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// How long the last flush mark waits to be written with the next batch, before it is written separately.
const MARK_DELAY: Duration = Duration::from_millis(20);

/// Owns the files of the log for writing.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) dir: PathBuf,
    pub(super) log_id: u64,
    pub(super) options: LogOptions,
    pub(super) spares: Spares,
    /// The segments in sequence order. The last one is the active segment.
    pub(super) segments: VecDeque<Segment>,
    /// Appends to the active segment.
    pub(super) tail: Tail,
    /// The offset of the next batch in the active segment.
    pub(super) offset: u32,
    pub(super) next_batch: u64,
    /// The state of the log, including the records in `batch`.
    pub(super) checkpoint: Checkpoint,
    /// The batch being built. It starts with space for its header.
    pub(super) batch: Vec<u8>,
    /// The entries in `batch`.
    pub(super) placed: Vec<PendingEntry>,
    /// Whether `batch` contains a vote.
    pub(super) votes: bool,
    /// The callbacks that the next flush completes.
    pub(super) waiting: Vec<Waiting>,
}

/// An entry in the batch being built.
pub(super) struct PendingEntry {
    index: u64,
    ticket: u32,
    offset: u32,
}

impl Writer {
    /// Runs until the log is closed or fails.
    pub(super) fn run(mut self) {
        self.batch.resize(BATCH_HEADER_BYTES, 0);
        self.drop_purged_segments();
        loop {
            let mut queue = match self.shared.next(self.tail.has_buffered().then_some(MARK_DELAY)) {
                Next::Requests(queue) => queue,
                Next::Idle => VecDeque::new(),
                Next::End => return,
            };
            let done = if queue.is_empty() { self.write_buffered() } else { self.write(&mut queue) };
            if let Err(failure) = done {
                let rest = queue.drain(..).map(|queued| queued.waiting);
                self.shared.fail(failure, self.waiting.drain(..).chain(rest));
                return;
            }
        }
    }

    /// Writes and flushes all of `queue`. On failure, the uncompleted requests remain in `queue` and `self.waiting`.
    fn write(&mut self, queue: &mut VecDeque<Queued>) -> Result<(), LogFailure> {
        while let Some(Queued { request, waiting }) = queue.pop_front() {
            let put = self.put_request(&request);
            self.waiting.push(waiting);
            put?;
        }
        self.flush()
    }

    /// Writes the last flush mark when no batch has followed it.
    fn write_buffered(&mut self) -> Result<(), LogFailure> {
        self.shared.begin_write();
        self.tail.write_buffered().map_err(|error| LogFailure::io("writing", &self.current().path, error))
    }

    fn put_request(&mut self, request: &Request) -> Result<(), LogFailure> {
        match request {
            Request::Append { entries, ticket } => {
                let mut ticket = *ticket;
                for entry in entries {
                    let record = Record::Entry { id: entry.id, payload: &entry.payload };
                    self.put(&record)?;
                    let offset = self.offset + (self.batch.len() - record.encoded_bytes()) as u32;
                    self.placed.push(PendingEntry { index: entry.id.index, ticket, offset });
                    ticket = ticket.wrapping_add(1);
                    let segment = self.segments.back_mut().expect("a log has a segment");
                    segment.index_max = segment.index_max.max(Some(entry.id.index));
                }
                Ok(())
            }
            Request::Vote(vote) => {
                self.put(&Record::Vote(vote))?;
                self.votes = true;
                Ok(())
            }
            Request::Truncate { keep } => self.put(&Record::Truncate { keep: *keep }),
            Request::Purge { upto } => self.put(&Record::Purge { upto: *upto }),
            Request::Nothing => Ok(()),
        }
    }

    /// Adds a record to the batch. First flushes a full batch, and starts a new segment if the record does not fit.
    fn put(&mut self, record: &Record<'_>) -> Result<(), LogFailure> {
        let bytes = record.encoded_bytes();
        let full = self.batch.len() + bytes > BATCH_BYTES_MAX;
        if self.batch.len() > BATCH_HEADER_BYTES && (full || !self.fits(bytes)) {
            self.flush()?;
        }
        if !self.fits(bytes) {
            self.begin_segment(bytes)?;
        }
        if self.opens_segment() {
            self.checkpoint.record().put(&mut self.batch);
        }
        record.put(&mut self.batch);
        self.checkpoint.advance(record);
        Ok(())
    }

    /// Whether the batch is empty and will be the first of its segment.
    fn opens_segment(&self) -> bool {
        self.offset == SEGMENT_HEADER_BYTES && self.batch.len() == BATCH_HEADER_BYTES
    }

    fn fits(&self, record_bytes: usize) -> bool {
        let checkpoint = if self.opens_segment() { self.checkpoint.record().encoded_bytes() } else { 0 };
        // Leave space for the flush mark and the seal.
        let after = 2 * MARK_BYTES;
        let end = self.offset as usize + self.batch.len() + checkpoint + record_bytes + after;
        end <= self.current().head.segment_bytes as usize
    }

    fn current(&self) -> &Segment {
        self.segments.back().expect("a log has a segment")
    }

    /// Switches to a new segment that can hold a record of `record_bytes`. All earlier batches must be flushed.
    fn begin_segment(&mut self, record_bytes: usize) -> Result<(), LogFailure> {
        let needed = SEGMENT_HEADER_BYTES as usize
            + BATCH_HEADER_BYTES
            + self.checkpoint.record().encoded_bytes()
            + record_bytes
            + 2 * MARK_BYTES;
        let needed = u32::try_from(needed).expect("the record size is limited");
        let head = SegmentHeader {
            sequence: self.current().head.sequence.checked_add(1).expect("a log has fewer than 2^32 segments"),
            log_id: self.log_id,
            salt: rand::random(),
            first_index: self.checkpoint.last.map_or(0, |last| last.index + 1),
            first_batch: self.next_batch,
            segment_bytes: self.options.segment_bytes.max(SEGMENT_BYTES_MIN).max(needed),
        };
        self.shared.begin_write();
        let segment = Segment::create(&self.dir, head, self.spares.take(&head), self.options.sync)
            .map_err(|error| LogFailure::io("creating a segment in", &self.dir, error))?;
        self.spares.prepare();

        // Once the old segment is sealed, recovery detects the loss of the new one.
        let full = self.current();
        let position = BlockPosition { salt: full.head.salt, offset: self.offset };
        let seal = Mark::Sealed(self.next_batch - 1).encode(position);
        self.shared.begin_write();
        self.tail.write(self.offset, &seal).map_err(|error| LogFailure::io("sealing", &self.current().path, error))?;
        // Record how much of the file was written, because its last blocks may never have been.
        self.segments.back_mut().expect("a log has a segment").initialized = self.tail.initialized();
        self.shared.begin_write();
        self.tail = Tail::of(&segment, SEGMENT_HEADER_BYTES, self.options.sync)
            .map_err(|error| LogFailure::io("opening", &segment.path, error))?;

        self.shared.inner.lock().files.insert(segment.head.sequence, segment.file.clone());
        self.segments.push_back(segment);
        self.offset = SEGMENT_HEADER_BYTES;
        Ok(())
    }

    /// Writes and syncs the batch, then runs the waiting callbacks.
    fn flush(&mut self) -> Result<(), LogFailure> {
        if self.batch.len() > BATCH_HEADER_BYTES {
            let report = self.flush_batch().map_err(|error| LogFailure::io("writing", &self.current().path, error))?;
            if let Some(on_flush) = &self.options.on_flush {
                on_flush(report);
            }
            self.next_batch += 1;
            self.offset += self.batch.len() as u32 + MARK_BYTES as u32;
            self.publish();
            if self.batch.capacity() > 2 * BATCH_BYTES_MAX {
                self.batch = Vec::new();
            }
            self.batch.resize(BATCH_HEADER_BYTES, 0);
        }
        for waiting in self.waiting.drain(..) {
            waiting.complete(Ok(()));
        }
        self.drop_purged_segments();
        Ok(())
    }

    fn flush_batch(&mut self) -> io::Result<FlushReport> {
        let segment = self.segments.back().expect("a log has a segment");
        let position = BlockPosition { salt: segment.head.salt, offset: self.offset };
        let head = BatchHeader::of(self.next_batch, &self.batch[BATCH_HEADER_BYTES..]);
        self.batch[..BATCH_HEADER_BYTES].copy_from_slice(&head.encode(position));

        self.shared.begin_write();
        let started = Instant::now();
        disk_fault("log-before-write", &self.dir)?;
        self.tail.write(self.offset, &self.batch)?;
        disk_fault("log-after-sync", &self.dir)?;
        // The mark lets recovery distinguish later corruption of this batch from a torn write.
        let slot = BlockPosition { offset: self.offset + self.batch.len() as u32, ..position };
        self.tail.write_later(slot.offset, &Mark::Flushed(self.next_batch).encode(slot))?;
        // Lost entries can be fetched from other members, but a lost vote cannot, so write its mark immediately.
        if std::mem::take(&mut self.votes) {
            self.tail.write_buffered()?;
        }
        Ok(FlushReport { duration: started.elapsed(), bytes: self.batch.len() })
    }

    /// Records the locations of the flushed entries in the index, which allows the cache to evict them.
    fn publish(&mut self) {
        let segment = self.segments.back().expect("a log has a segment").head.sequence;
        let mut inner = self.shared.inner.lock();
        for PendingEntry { index, ticket, offset } in self.placed.drain(..) {
            inner.log_index.written(index, ticket, segment, offset);
        }
        inner.shrink_cache();
    }

    /// Discards the leading segments whose entries are all durably purged. The active segment always stays.
    fn drop_purged_segments(&mut self) {
        // The active segment's checkpoint replaces them, so it must be durable first.
        if self.offset == SEGMENT_HEADER_BYTES {
            return;
        }
        let purged = self.checkpoint.purged.map(|purged| purged.index);
        while self.segments.len() > 1
            && self.segments[0].index_max <= purged
            && let Some(segment) = self.segments.pop_front()
        {
            self.shared.inner.lock().files.remove(&segment.head.sequence);
            self.spares.discard(segment);
        }
    }
}
