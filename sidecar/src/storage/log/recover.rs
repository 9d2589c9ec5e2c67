//! Recovers the log at startup, and distinguishes a torn write from corruption.
//!
//! Batch numbers must have no gaps. Bytes after the last valid batch are a torn write, and are erased, only if nothing
//! in them proves that a later batch was flushed (see `block`). Otherwise, acknowledged data may be lost, and opening
//! fails. Segments are read whole, one at a time. Read-only recovery finds the same state, but repairs nothing.

use std::{
    collections::VecDeque,
    fs::{self, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use tracing::warn;

use super::{
    block::{self, BATCH_HEADER_BYTES, BatchHeader, BlockPosition, MARK_BYTES, Mark},
    error::OpenError,
    index::{Location, LogIndex},
    record::{Checkpoint, Record},
    segment::{self, FORMAT, HeaderError, SEGMENT_HEADER_BYTES, Segment, SegmentHeader},
};
use crate::storage::durable;

/// The result of recovery.
#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) log_index: LogIndex,
    pub(super) checkpoint: Checkpoint,
    /// The segments in sequence order. Never empty.
    pub(super) segments: VecDeque<Segment>,
    /// The offset of the next batch in the last segment.
    pub(super) offset: u32,
    pub(super) next_batch: u64,
}

/// How the log is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenMode {
    /// For appending. Recovery repairs the end of the log.
    Append { sync: bool },
    /// For reading only. Recovery modifies nothing.
    ReadOnly,
}

/// The result of scanning the valid batches at the start of a segment.
#[derive(Debug)]
struct Scan {
    /// The offset just after the last valid batch and its mark.
    end: u32,
    /// The number of the last valid batch, or of the batch before this segment if there is none.
    last: u64,
    /// The offset of the last valid batch, if its flush mark is missing.
    unmarked: Option<u32>,
}

/// Recovers the log in `dir`, or returns `None` if it has no segments.
pub(super) fn recover(dir: &Path, log_id: u64, purpose: OpenMode) -> Result<Option<Recovered>, OpenError> {
    let mut segments = open_segments(dir, log_id, purpose)?;
    let Some(first) = segments.front() else { return Ok(None) };
    if purpose == (OpenMode::Append { sync: true }) {
        // If the previous process crashed right after renaming a segment, the rename may not be durable yet.
        durable::sync_dir(dir).map_err(|source| OpenError::Io { action: "syncing", path: dir.to_owned(), source })?;
    }

    let mut replay = Replay::default();
    let mut next_batch = first.head.first_batch;
    let mut offset = SEGMENT_HEADER_BYTES;
    // Reuse one buffer, because faulting in fresh memory for each segment costs more than reading it.
    let mut image = Vec::new();
    for at in 0..segments.len() {
        let expected = segments.get(at + 1).map(|next| next.head.first_batch);
        let segment = &mut segments[at];
        if segment.head.first_batch != next_batch {
            let what =
                format!("the segment starts with batch {}, expected batch {next_batch}", segment.head.first_batch);
            return Err(OpenError::Damaged { file: segment.path.clone(), offset: 0, what });
        }
        read_image(segment, &mut image)?;
        let scan = scan(segment, &image, &mut replay)?;
        match expected {
            // The next segment was created only after every batch of this one was flushed.
            Some(expected) if expected != scan.last + 1 => return Err(damaged(segment, scan.end, scan.last)),
            Some(_) => {}
            None => end_of_log(dir, segment, &image, &scan, purpose)?,
        }
        next_batch = scan.last + 1;
        offset = scan.end;
    }
    let Replay { log_index, checkpoint, began } = replay;
    if !began && segments[0].head.sequence != 1 {
        let file = dir.join(segment::file_name(segments[0].head.sequence - 1));
        return Err(OpenError::Missing { file });
    }
    if let Some((first, last)) = log_index.missing() {
        return Err(OpenError::EntriesMissing { dir: dir.to_owned(), first, last });
    }
    Ok(Some(Recovered { log_index, checkpoint, segments, offset, next_batch }))
}

fn open_segments(dir: &Path, log_id: u64, purpose: OpenMode) -> Result<VecDeque<Segment>, OpenError> {
    let mut sequences = sequences(dir, purpose)?;
    sequences.sort_unstable();
    for pair in sequences.windows(2) {
        if pair[0] + 1 != pair[1] {
            return Err(OpenError::Missing { file: dir.join(segment::file_name(pair[0] + 1)) });
        }
    }
    sequences
        .into_iter()
        .map(|sequence| open_segment(&dir.join(segment::file_name(sequence)), sequence, log_id, purpose))
        .collect()
}

/// Lists the sequence numbers of the segments in `dir`. Hidden files are ignored, temporary files are removed unless
/// the log is read-only, and any other file is an error.
fn sequences(dir: &Path, purpose: OpenMode) -> Result<Vec<u32>, OpenError> {
    let failed = |action, path: &Path| {
        let path = path.to_owned();
        move |source| OpenError::Io { action, path, source }
    };
    if purpose != OpenMode::ReadOnly {
        durable::remove_unfinished(dir).map_err(failed("removing temporary files in", dir))?;
    }
    let mut sequences = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed("listing", dir))? {
        let entry = entry.map_err(failed("listing", dir))?;
        let name = entry.file_name();
        if durable::is_hidden(&name) || durable::is_unfinished(&name) {
            continue;
        }
        let sequence = name.to_str().and_then(segment::sequence_of);
        let Some(sequence) = sequence else { return Err(OpenError::Foreign { file: entry.path() }) };
        sequences.push(sequence);
    }
    Ok(sequences)
}

fn open_segment(path: &Path, sequence: u32, log_id: u64, purpose: OpenMode) -> Result<Segment, OpenError> {
    let failed = |source| OpenError::Io { action: "opening", path: path.to_owned(), source };
    let file = OpenOptions::new().read(true).write(purpose != OpenMode::ReadOnly).open(path).map_err(failed)?;
    let found = file.metadata().map_err(failed)?.len();
    let mut head = [0; SEGMENT_HEADER_BYTES as usize];
    match file.read_exact_at(&mut head, 0) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            let what = "the file ends before its header is complete".to_owned();
            return Err(OpenError::Damaged { file: path.to_owned(), offset: found, what });
        }
        Err(error) => return Err(failed(error)),
    }
    let damaged = |what: &str| OpenError::Damaged { file: path.to_owned(), offset: 0, what: what.to_owned() };
    let head = SegmentHeader::decode(&head).map_err(|error| match error {
        HeaderError::UnknownFormat(found) => OpenError::UnknownFormat { file: path.to_owned(), found, known: FORMAT },
        HeaderError::Damaged => damaged("segment header checksum mismatch"),
    })?;
    if head.log_id != log_id {
        return Err(OpenError::OtherLog { file: path.to_owned(), found: head.log_id, expected: log_id });
    }
    if head.sequence != sequence {
        return Err(damaged(&format!("the header identifies it as segment {}", head.sequence)));
    }
    let expected = u64::from(head.segment_bytes);
    if found != expected {
        return Err(OpenError::WrongLength { file: path.to_owned(), found, expected });
    }
    Ok(Segment { head, path: path.to_owned(), file: Arc::new(file), initialized: 0, index_max: None })
}

fn read_image(segment: &Segment, image: &mut Vec<u8>) -> Result<(), OpenError> {
    if image.len() != segment.head.segment_bytes as usize {
        // Unlike `resize`, this gets zeroed pages from the allocator without writing to them.
        *image = vec![0; segment.head.segment_bytes as usize];
    }
    let read = segment.file.read_exact_at(image, 0);
    read.map_err(|source| OpenError::Io { action: "reading", path: segment.path.clone(), source })
}

/// Replays the batches of a segment, up to the first one that is missing or invalid.
fn scan(segment: &mut Segment, image: &[u8], replay: &mut Replay) -> Result<Scan, OpenError> {
    let salt = segment.head.salt;
    let mut scan = Scan { end: SEGMENT_HEADER_BYTES, last: segment.head.first_batch - 1, unmarked: None };
    loop {
        let offset = scan.end;
        let Some(payload) = batch_at(image, BlockPosition { salt, offset }, scan.last + 1) else { return Ok(scan) };
        let payload_offset = offset + BATCH_HEADER_BYTES as u32;
        replay.batch(segment, payload_offset, payload)?;
        scan.last += 1;
        let slot = payload_offset + payload.len() as u32;
        let mark = Mark::decode(&image[slot as usize..], BlockPosition { salt, offset: slot });
        scan.unmarked = if mark == Some(Mark::Flushed(scan.last)) { None } else { Some(offset) };
        scan.end = slot + MARK_BYTES as u32;
    }
}

/// The payload of batch `number`, if a valid batch is at this position and its mark fits in the segment.
fn batch_at(image: &[u8], position: BlockPosition, number: u64) -> Option<&[u8]> {
    let bytes = image.get(position.offset as usize..)?;
    let head = BatchHeader::decode(bytes, position)?;
    let (payload, rest) = bytes[BATCH_HEADER_BYTES..].split_at_checked(head.payload_bytes as usize)?;
    (head == BatchHeader::of(number, payload) && rest.len() >= MARK_BYTES).then_some(payload)
}

/// Checks that any bytes after the last valid batch are harmless, and prepares the segment for the next append.
fn end_of_log(dir: &Path, segment: &Segment, image: &[u8], scan: &Scan, purpose: OpenMode) -> Result<(), OpenError> {
    let salt = segment.head.salt;
    let end = scan.end;
    let last = scan.last;
    let tail = &image[end as usize..];
    let behind = without_zeros(tail);
    // Search past the last nonzero byte, because a mark or header can itself end with zeros.
    let searched = &tail[..tail.len().min(behind.len() + BATCH_HEADER_BYTES)];
    if block::flush_proven(searched, salt, end).is_some_and(|proven| proven > last) {
        return Err(damaged(segment, end, last));
    }
    if Mark::decode(&image[end as usize..], BlockPosition { salt, offset: end }) == Some(Mark::Sealed(last)) {
        return Err(OpenError::Missing { file: dir.join(segment::file_name(segment.head.sequence + 1)) });
    }
    let OpenMode::Append { sync } = purpose else { return Ok(()) };
    let repair = || {
        let Scan { unmarked, .. } = *scan;
        if BatchHeader::decode(tail, BlockPosition { salt, offset: end }).is_some() {
            warn!(
                file = %segment.path.display(),
                offset = end,
                "discarded an incomplete write at the end of the log; it was never acknowledged, so no action is needed"
            );
        }
        if !behind.is_empty() {
            // Erase the torn write, or the stale contents of a recycled file.
            segment.file.write_all_at(&vec![0; behind.len()], u64::from(end))?;
        }
        if let Some(start) = unmarked {
            // The last batch's sync may have failed, after which the kernel can treat its pages as clean. Rewriting
            // them makes the next sync flush them again.
            segment.file.write_all_at(&image[start as usize..end as usize], u64::from(start))?;
        }
        if sync && (unmarked.is_some() || !behind.is_empty()) {
            segment.file.sync_data()?;
        }
        if unmarked.is_some() {
            let slot = BlockPosition { salt, offset: end - MARK_BYTES as u32 };
            segment.file.write_all_at(&Mark::Flushed(last).encode(slot), u64::from(slot.offset))?;
        }
        Ok(())
    };
    repair().map_err(|source| OpenError::Io { action: "writing", path: segment.path.clone(), source })
}

/// `bytes` without its trailing zeros.
fn without_zeros(bytes: &[u8]) -> &[u8] {
    const CHUNK: usize = 4096;
    let mut rest = bytes;
    // Most of the tail is usually zeros, and comparing whole chunks is faster.
    while let Some((front, chunk)) = rest.split_last_chunk::<CHUNK>()
        && chunk == &[0; CHUNK]
    {
        rest = front;
    }
    let len = rest.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    &rest[..len]
}

fn damaged(segment: &Segment, offset: u32, last: u64) -> OpenError {
    let what = format!("batch {} was flushed, but is missing or corrupt", last + 1);
    OpenError::Damaged { file: segment.path.clone(), offset: u64::from(offset), what }
}

/// The state that is rebuilt by replaying batches.
#[derive(Debug, Default)]
struct Replay {
    log_index: LogIndex,
    checkpoint: Checkpoint,
    /// Whether the first checkpoint has been read.
    began: bool,
}

impl Replay {
    /// Replays one batch of `segment`, whose payload starts at `offset`.
    fn batch(&mut self, segment: &mut Segment, offset: u32, payload: &[u8]) -> Result<(), OpenError> {
        let file: PathBuf = segment.path.clone();
        let damaged = |at: u32, what: String| OpenError::Damaged { file: file.clone(), offset: u64::from(at), what };
        let mut rest = payload;
        while !rest.is_empty() {
            let at = offset + (payload.len() - rest.len()) as u32;
            let record = Record::take(&mut rest).map_err(|error| damaged(at, error.to_string()))?;
            let opens_segment = at == SEGMENT_HEADER_BYTES + BATCH_HEADER_BYTES as u32;
            if opens_segment != matches!(record, Record::Checkpoint { .. }) {
                return Err(damaged(at, "missing or misplaced checkpoint record".to_owned()));
            }
            self.record(segment, at, &record).map_err(|what| damaged(at, what))?;
        }
        Ok(())
    }

    fn record(&mut self, segment: &mut Segment, offset: u32, record: &Record<'_>) -> Result<(), String> {
        match *record {
            Record::Checkpoint { vote, purged, last } => {
                if self.began && self.checkpoint.record() != *record {
                    return Err("the segment does not continue from the previous one".to_owned());
                }
                if !self.began {
                    self.log_index = LogIndex::from_checkpoint(vote.map(Bytes::copy_from_slice), purged, last);
                    self.began = true;
                }
            }
            Record::Entry { id, payload } => {
                let location = Location::Written { segment: segment.head.sequence, offset };
                let appended = self.log_index.append(id, payload.len() as u32, location);
                appended.map_err(|_gap| format!("entry {} does not follow the previous entry", id.index))?;
                segment.index_max = segment.index_max.max(Some(id.index));
            }
            Record::Vote(vote) => self.log_index.set_vote(Bytes::copy_from_slice(vote)),
            Record::Truncate { keep } => self.log_index.truncate_after(keep),
            Record::Purge { upto } => self.log_index.purge(upto),
        }
        self.checkpoint.advance(record);
        Ok(())
    }
}
