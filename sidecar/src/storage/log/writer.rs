//! The thread that writes the log, and the only one that does.
//!
//! It takes all that waits, writes it as one batch, flushes once, and completes the callbacks in the order of the
//! requests: whatever arrives while a flush is in the air shares the next one, and no request waits for a timer. The first
//! failure ends it for ever (see [`LogFailure`]).

use std::{
    collections::VecDeque,
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use fail::fail_point;

use super::{
    FlushReport, LogFailure, LogOptions, SEGMENT_BYTES_MIN,
    block::{BATCH_HEAD_BYTES, BatchHead, BlockPosition, MARK_BYTES, Mark},
    preallocated::Spares,
    record::{Checkpoint, Record},
    segment::{SEGMENT_HEAD_BYTES, Segment, SegmentHead},
    shared::{Next, Queued, Request, Shared, Waiting},
    tail::Tail,
};

/// A batch that grew to this is written before more goes into it, so that memory and the wait of its first request
/// stay bounded.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The mark after the last batch waits so long for a next one to take it along.
const SETTLED_WITHIN: Duration = Duration::from_millis(20);

/// Owns the files of the log for writing.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) dir: PathBuf,
    pub(super) log_id: u64,
    pub(super) options: LogOptions,
    pub(super) spares: Spares,
    /// In order; the last one is written to.
    pub(super) segments: VecDeque<Segment>,
    /// Of the last one.
    pub(super) tail: Tail,
    /// Where the next batch goes.
    pub(super) offset: u32,
    pub(super) next_batch: u64,
    /// What the log says with everything that is in `batch`.
    pub(super) checkpoint: Checkpoint,
    /// The batch in the making, after room for its head.
    pub(super) batch: Vec<u8>,
    /// The entries in `batch`.
    pub(super) placed: Vec<PendingEntry>,
    /// There is a vote in `batch`.
    pub(super) votes: bool,
    /// Whom the next flush completes.
    pub(super) waiting: Vec<Waiting>,
}

/// An entry in the batch in the making.
pub(super) struct PendingEntry {
    index: u64,
    ticket: u32,
    offset: u32,
}

impl Writer {
    /// Runs until the log is closed or fails.
    pub(super) fn run(mut self) {
        self.batch.resize(BATCH_HEAD_BYTES, 0);
        self.drop_purged_segments();
        loop {
            let mut queue = match self.shared.next(self.tail.owes().then_some(SETTLED_WITHIN)) {
                Next::Requests(queue) => queue,
                Next::Idle => VecDeque::new(),
                Next::End => return,
            };
            let done = if queue.is_empty() { self.settle() } else { self.write(&mut queue) };
            if let Err(failure) = done {
                let rest = queue.drain(..).map(|queued| queued.waiting);
                self.shared.fail(failure, self.waiting.drain(..).chain(rest));
                return;
            }
        }
    }

    /// Writes and flushes all of `queue`. On failure, `queue` and `waiting` hold whoever is to be told.
    fn write(&mut self, queue: &mut VecDeque<Queued>) -> Result<(), LogFailure> {
        while let Some(Queued { request, waiting }) = queue.pop_front() {
            let put = self.put_request(&request);
            self.waiting.push(waiting);
            put?;
        }
        self.flush()
    }

    /// Writes the last mark, which no batch took along.
    fn settle(&mut self) -> Result<(), LogFailure> {
        self.tail.settle().map_err(|error| LogFailure::io("writing", &self.current().path, error))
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

    /// Adds a record to the batch; before that, flushes a batch that is full and begins a segment where the last one is.
    fn put(&mut self, record: &Record<'_>) -> Result<(), LogFailure> {
        let bytes = record.encoded_bytes();
        let full = self.batch.len() + bytes > BATCH_BYTES_MAX;
        if self.batch.len() > BATCH_HEAD_BYTES && (full || !self.fits(bytes)) {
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

    /// The batch is empty and will be the first of its segment.
    fn opens_segment(&self) -> bool {
        self.offset == SEGMENT_HEAD_BYTES && self.batch.len() == BATCH_HEAD_BYTES
    }

    fn fits(&self, record_bytes: usize) -> bool {
        let checkpoint = if self.opens_segment() { self.checkpoint.record().encoded_bytes() } else { 0 };
        // A mark, and the seal that says that the log goes on elsewhere.
        let after = 2 * MARK_BYTES;
        let end = self.offset as usize + self.batch.len() + checkpoint + record_bytes + after;
        end <= self.current().head.segment_bytes as usize
    }

    fn current(&self) -> &Segment {
        self.segments.back().expect("a log has a segment")
    }

    /// Goes on in a new segment that has room for a record of so many bytes. All before it is flushed.
    fn begin_segment(&mut self, record_bytes: usize) -> Result<(), LogFailure> {
        let needed = SEGMENT_HEAD_BYTES as usize
            + BATCH_HEAD_BYTES
            + self.checkpoint.record().encoded_bytes()
            + record_bytes
            + 2 * MARK_BYTES;
        let needed = u32::try_from(needed).expect("records have a bound");
        let head = SegmentHead {
            sequence: self.current().head.sequence.checked_add(1).expect("no disk has room for so many segments"),
            log_id: self.log_id,
            salt: rand::random(),
            first_index: self.checkpoint.last.map_or(0, |last| last.index + 1),
            first_batch: self.next_batch,
            segment_bytes: self.options.segment_bytes.max(SEGMENT_BYTES_MIN).max(needed),
        };
        let segment = Segment::create(&self.dir, head, self.spares.take(&head), self.options.sync)
            .map_err(|error| LogFailure::io("creating a segment in", &self.dir, error))?;
        self.spares.prepare();

        // From here on, losing the new segment would be noticed.
        let full = self.current();
        let place = BlockPosition { salt: full.head.salt, offset: self.offset };
        let seal = Mark::Sealed(self.next_batch - 1).encode(place);
        self.tail.write(self.offset, &seal).map_err(|error| LogFailure::io("sealing", &self.current().path, error))?;
        // Its end may never have been written.
        self.segments.back_mut().expect("a log has a segment").trodden = self.tail.trodden();
        self.tail = Tail::of(&segment, SEGMENT_HEAD_BYTES, self.options.sync)
            .map_err(|error| LogFailure::io("opening", &segment.path, error))?;

        self.shared.inner.lock().files.insert(segment.head.sequence, segment.file.clone());
        self.segments.push_back(segment);
        self.offset = SEGMENT_HEAD_BYTES;
        Ok(())
    }

    /// Writes the batch, flushes it, and completes all who wait.
    fn flush(&mut self) -> Result<(), LogFailure> {
        if self.batch.len() > BATCH_HEAD_BYTES {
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
            self.batch.resize(BATCH_HEAD_BYTES, 0);
        }
        for waiting in self.waiting.drain(..) {
            waiting.complete(Ok(()));
        }
        self.drop_purged_segments();
        Ok(())
    }

    fn flush_batch(&mut self) -> io::Result<FlushReport> {
        let segment = self.segments.back().expect("a log has a segment");
        let place = BlockPosition { salt: segment.head.salt, offset: self.offset };
        let head = BatchHead::of(self.next_batch, &self.batch[BATCH_HEAD_BYTES..]);
        self.batch[..BATCH_HEAD_BYTES].copy_from_slice(&head.encode(place));

        let started = Instant::now();
        fail_point!(&self.fail_point("log-before-write"), |_| Err(io::Error::other("fail point")));
        self.tail.write(self.offset, &self.batch)?;
        fail_point!(&self.fail_point("log-after-sync"), |_| Err(io::Error::other("fail point")));
        // Once this is written, the batch is known to have been here.
        let slot = BlockPosition { offset: self.offset + self.batch.len() as u32, ..place };
        self.tail.write_later(slot.offset, &Mark::Flushed(self.next_batch).encode(slot))?;
        // The other members have the entries, but nobody else knows this one's vote.
        if std::mem::take(&mut self.votes) {
            self.tail.settle()?;
        }
        Ok(FlushReport { duration: started.elapsed(), bytes: self.batch.len() })
    }

    /// Tells readers where the flushed entries stand; they may leave the cache now.
    fn publish(&mut self) {
        let segment = self.segments.back().expect("a log has a segment").head.sequence;
        let mut inner = self.shared.inner.lock();
        for PendingEntry { index, ticket, offset } in self.placed.drain(..) {
            inner.log_index.written(index, ticket, segment, offset);
        }
        inner.shrink_cache();
    }

    /// Lets go of the segments before the current one of which every entry is purged, on disk as well.
    fn drop_purged_segments(&mut self) {
        // The checkpoint that replaces them must be on disk.
        if self.offset == SEGMENT_HEAD_BYTES {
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

    /// Fail points carry the log's directory, so that a test can make one member of many fail.
    #[allow(dead_code, reason = "releases are built without fail points")]
    fn fail_point(&self, point: &str) -> String {
        format!("{point}@{}", self.dir.display())
    }
}
