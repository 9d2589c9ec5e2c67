//! The end of a segment, where the log grows.
//!
//! Where the file system allows it, writes go past the page cache and are on disk when the system call returns: that
//! takes half the CPU of a write with a flush after it, and members that share a disk do not wait for one another's
//! journal (decision 0010). Such writes take whole blocks, so the last block is kept in memory and written again with
//! what follows.
//!
//! Only Linux has such writes. Elsewhere each is flushed, on Apple's systems down to the disk itself (`F_FULLFSYNC`).
//!
//! This holds only for blocks that have been written before, where no metadata changes. Whatever enters new ground is
//! followed by a flush, because not every kernel makes the new metadata durable by itself. A small write that enters new
//! ground takes some zeros ahead along, so that this is rare.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    sync::Arc,
};

use rustix::fs::OFlags;

use super::segment::Segment;
use crate::injection::is_injected;

/// How a file is opened whose writes go past the page cache, where there is such a way.
#[cfg(target_os = "linux")]
const PAST_THE_CACHE: Option<OFlags> = Some(OFlags::DIRECT);
#[cfg(not(target_os = "linux"))]
const PAST_THE_CACHE: Option<OFlags> = None;

/// What all file systems and disks take as a unit.
const BLOCK_BYTES: usize = 4096;
/// So much is written ahead, at once.
const AHEAD_BYTES: usize = 64 << 10;
/// Memory for larger writes is given back after them.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Writes to the end of one segment.
pub(super) struct Tail {
    file: Arc<File>,
    sync: bool,
    direct: Option<Direct<Handles>>,
}

impl Tail {
    /// Goes on at `end`.
    pub(super) fn of(segment: &Segment, end: u32, sync: bool) -> io::Result<Self> {
        let whole_blocks = (segment.head.segment_bytes as usize).is_multiple_of(BLOCK_BYTES);
        let direct = if sync && whole_blocks { Direct::open(segment, end)? } else { None };
        Ok(Self { file: segment.file.clone(), sync, direct })
    }

    /// Adds `bytes` at `end`, where the last call ended: they are on disk when this returns, and so is all that was added
    /// before them.
    pub(super) fn write(&mut self, end: u32, bytes: &[u8]) -> io::Result<()> {
        if let Some(direct) = &mut self.direct {
            direct.put(end, bytes);
            return direct.write(Lasts::Power);
        }
        self.file.write_all_at(bytes, u64::from(end))?;
        if self.sync { self.file.sync_data() } else { Ok(()) }
    }

    /// Adds `bytes` that need not be on disk before the next write is. A killed process may lose them before that, or
    /// before [`Self::settle`].
    pub(super) fn write_later(&mut self, end: u32, bytes: &[u8]) -> io::Result<()> {
        match &mut self.direct {
            Some(direct) => {
                direct.put(end, bytes);
                Ok(())
            }
            None => self.file.write_all_at(bytes, u64::from(end)),
        }
    }

    /// All blocks of the segment before this have been written, and that is on disk. 0 if it is not known.
    pub(super) fn trodden(&self) -> u32 {
        self.direct.as_ref().map_or(0, Direct::trodden)
    }

    /// Whether something would be lost with this process.
    pub(super) fn owes(&self) -> bool {
        self.direct.as_ref().is_some_and(|direct| direct.clean < direct.end())
    }

    /// Writes what is owed, without a flush: only a loss of power still takes it.
    pub(super) fn settle(&mut self) -> io::Result<()> {
        match &mut self.direct {
            Some(direct) if direct.clean < direct.end() => direct.write(Lasts::Process),
            _ => Ok(()),
        }
    }
}

/// What a write outlives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lasts {
    /// The end of the process.
    Process,
    /// And a loss of power.
    Power,
}

/// The blocks of a segment on a disk, written past the page cache.
trait Disk {
    /// Replaces blocks that have been written before, and are known to be. On disk when it returns.
    fn overwrite(&self, blocks: &[u8], at: usize) -> io::Result<()>;

    /// Gives blocks to the disk, which may not have stored them yet, nor the file system where they are.
    fn write(&self, blocks: &[u8], at: usize) -> io::Result<()>;

    /// Makes all that was written last, and the metadata that it takes to read it.
    fn flush(&self) -> io::Result<()>;
}

/// An open file that takes only whole blocks.
struct Handles {
    synced: File,
    unsynced: File,
}

impl Disk for Handles {
    fn overwrite(&self, blocks: &[u8], at: usize) -> io::Result<()> {
        self.synced.write_all_at(blocks, at as u64)
    }

    fn write(&self, blocks: &[u8], at: usize) -> io::Result<()> {
        self.unsynced.write_all_at(blocks, at as u64)
    }

    fn flush(&self) -> io::Result<()> {
        self.unsynced.sync_data()
    }
}

/// The last blocks of a segment, on their way past the page cache.
struct Direct<D> {
    disk: D,
    segment_bytes: usize,
    /// The first block that was written through this.
    begun_at: usize,
    /// Where `blocks` begin.
    start: usize,
    blocks: Blocks,
    /// All before this has been given to the disk.
    clean: usize,
    /// From `begun_at` up to this, all blocks have been written at some time, and that is on disk.
    trodden: usize,
}

impl Direct<Handles> {
    /// `None` if the system or the file system has none of it.
    fn open(segment: &Segment, end: u32) -> io::Result<Option<Self>> {
        let Some(past_the_cache) = PAST_THE_CACHE else { return Ok(None) };
        match Self::begin(segment, end as usize, past_the_cache) {
            Ok(direct) => Ok(Some(direct)),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn begin(segment: &Segment, end: usize, past_the_cache: OFlags) -> io::Result<Self> {
        let open =
            |flags: OFlags| OpenOptions::new().write(true).custom_flags(flags.bits().cast_signed()).open(&segment.path);
        let disk = Handles { synced: open(past_the_cache | OFlags::DSYNC)?, unsynced: open(past_the_cache)? };
        // What recovery repaired went through the page cache, and later writes flush only themselves.
        segment.file.sync_data()?;
        let start = end - end % BLOCK_BYTES;
        let mut last = vec![0; end - start];
        segment.file.read_exact_at(&mut last, start as u64)?;
        Self::go_on(disk, segment.head.segment_bytes, segment.trodden, end, &last)
    }
}

impl<D: Disk> Direct<D> {
    /// Goes on at `end`, where `last` is what the last block holds before it. Writes that block as it stands, or zeros
    /// behind it, because some file systems refuse only that.
    fn go_on(disk: D, segment_bytes: u32, trodden: u32, end: usize, last: &[u8]) -> io::Result<Self> {
        let mut blocks = Blocks::default();
        blocks.put(last);
        let start = end - last.len();
        let trodden = start.max(trodden as usize);
        let segment_bytes = segment_bytes as usize;
        let mut direct = Self { disk, segment_bytes, begun_at: start, start, blocks, clean: end, trodden };
        direct.write(Lasts::Power)?;
        Ok(direct)
    }

    fn trodden(&self) -> u32 {
        if self.begun_at == 0 { self.trodden as u32 } else { 0 }
    }

    fn end(&self) -> usize {
        self.start + self.blocks.len
    }

    fn put(&mut self, end: u32, bytes: &[u8]) {
        assert_eq!(self.end(), end as usize, "a segment grows at its end");
        self.blocks.put(bytes);
    }

    fn write(&mut self, lasts: Lasts) -> io::Result<()> {
        let lasts = if is_injected("acknowledge-before-sync") { Lasts::Process } else { lasts };
        let end = self.end();
        let mut upto = end.next_multiple_of(BLOCK_BYTES);
        // Where much is written at once, the ground ahead is soon written anyway.
        if lasts == Lasts::Power && upto >= self.trodden && end - self.clean < AHEAD_BYTES / 4 {
            upto = (upto + AHEAD_BYTES).min(self.segment_bytes);
        }
        let blocks = self.blocks.padded(upto - self.start);
        match lasts {
            Lasts::Process => {
                self.disk.write(blocks, self.start)?;
                // All of these blocks are written again with what follows: the disk may not have stored them yet, and if this is
                // new ground, it still is.
                self.clean = end;
                return Ok(());
            }
            Lasts::Power if upto <= self.trodden => self.disk.overwrite(blocks, self.start)?,
            Lasts::Power => {
                self.disk.write(blocks, self.start)?;
                self.disk.flush()?;
                self.trodden = upto;
            }
        }
        self.clean = end;
        let start = end - end % BLOCK_BYTES;
        self.blocks.drop_front(start - self.start);
        self.start = start;
        Ok(())
    }
}

/// Bytes that begin where a block of memory begins, as such writes demand.
#[derive(Default)]
struct Blocks {
    memory: Vec<u8>,
    /// Where the first block begins.
    first: usize,
    len: usize,
}

impl Blocks {
    fn put(&mut self, bytes: &[u8]) {
        self.reserve(self.len + bytes.len());
        let at = self.first + self.len;
        self.memory[at..at + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// What was put, and zeros up to `len`.
    fn padded(&mut self, len: usize) -> &[u8] {
        self.reserve(len);
        self.memory[self.first + self.len..self.first + len].fill(0);
        &self.memory[self.first..self.first + len]
    }

    fn drop_front(&mut self, bytes: usize) {
        let rest = self.first + bytes..self.first + self.len;
        if self.memory.len() > KEPT_BYTES_MAX {
            let rest = self.memory[rest].to_vec();
            *self = Self::default();
            self.put(&rest);
            return;
        }
        self.memory.copy_within(rest, self.first);
        self.len -= bytes;
    }

    fn reserve(&mut self, len: usize) {
        if self.first + len <= self.memory.len() {
            return;
        }
        let room = if len < KEPT_BYTES_MAX { len.next_power_of_two() } else { len.next_multiple_of(BLOCK_BYTES) };
        let memory = vec![0; room + BLOCK_BYTES];
        let first = memory.as_ptr().align_offset(BLOCK_BYTES);
        let old = std::mem::replace(&mut self.memory, memory);
        self.memory[first..first + self.len].copy_from_slice(&old[self.first..self.first + self.len]);
        self.first = first;
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, fs, rc::Rc};

    use proptest::prelude::*;

    use super::{
        super::segment::{SEGMENT_HEAD_BYTES, SegmentHead},
        *,
    };

    fn segment(dir: &std::path::Path, segment_bytes: u32) -> Segment {
        let head = SegmentHead { sequence: 1, log_id: 1, salt: 2, first_index: 0, first_batch: 1, segment_bytes };
        Segment::create(dir, head, None, true).unwrap()
    }

    /// What is written, what may wait, and where the process ends and another goes on.
    #[derive(Clone, Debug)]
    enum Step {
        Write(usize),
        WriteLater(usize),
        Settle,
        Reopen,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => (1..300_usize).prop_map(Step::Write),
            2 => (1..40_000_usize).prop_map(Step::Write),
            1 => (1..20_usize).prop_map(|blocks| Step::Write(blocks * BLOCK_BYTES)),
            4 => (1..40_usize).prop_map(Step::WriteLater),
            1 => Just(Step::Settle),
            1 => Just(Step::Reopen),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

        #[test]
        fn file_holds_what_was_written_and_zeros(
            // The last one has no whole blocks, and goes through the page cache.
            segment_bytes in prop::sample::select(vec![1 << 20, 256 << 10, (1 << 20) + 1]),
            steps in prop::collection::vec(step(), 1..60),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let segment = segment(dir.path(), segment_bytes);
            let mut expected = fs::read(&segment.path).unwrap();
            let (mut end, mut on_disk) = (SEGMENT_HEAD_BYTES as usize, SEGMENT_HEAD_BYTES as usize);
            let mut tail = Tail::of(&segment, SEGMENT_HEAD_BYTES, true).unwrap();
            for (number, step) in steps.into_iter().enumerate() {
                let bytes = match step {
                    Step::Write(bytes) | Step::WriteLater(bytes) => vec![number as u8 + 1; bytes],
                    _ => Vec::new(),
                };
                if end + bytes.len() > expected.len() {
                    break;
                }
                match step {
                    Step::Write(_) => tail.write(end as u32, &bytes).unwrap(),
                    Step::WriteLater(_) => tail.write_later(end as u32, &bytes).unwrap(),
                    Step::Settle => tail.settle().unwrap(),
                    Step::Reopen => {
                        // What was owed is lost with the process.
                        end = on_disk;
                        tail = Tail::of(&segment, end as u32, true).unwrap();
                    }
                }
                expected[end..end + bytes.len()].copy_from_slice(&bytes);
                end += bytes.len();
                if !tail.owes() {
                    on_disk = end;
                }
                expected[end..].fill(0);

                let found = fs::read(&segment.path).unwrap();

                prop_assert_eq!(found.len(), expected.len());
                prop_assert!(found[..on_disk] == expected[..on_disk], "after step {}", number);
                prop_assert!(found[on_disk..].iter().all(|&byte| byte == 0), "after step {}", number);
            }
        }
    }

    /// A disk that loses its power, under a kernel that syncs a write only where no metadata changes: as some of Linux 6.15
    /// and 6.16 do on disks that need no flush.
    #[derive(Clone)]
    struct Fickle(Rc<RefCell<Stored>>);

    struct Stored {
        bytes: Vec<u8>,
        /// What a loss of power leaves.
        lasting: Vec<u8>,
        /// Which blocks have been written.
        written: Vec<bool>,
        /// Which of them the file system knows to be, also after a loss of power.
        known: Vec<bool>,
    }

    impl Fickle {
        fn new(bytes: usize) -> Self {
            let (zeros, none) = (vec![0; bytes], vec![false; bytes / BLOCK_BYTES]);
            Self(Rc::new(RefCell::new(Stored {
                bytes: zeros.clone(),
                lasting: zeros,
                written: none.clone(),
                known: none,
            })))
        }
    }

    impl Disk for Fickle {
        fn overwrite(&self, blocks: &[u8], at: usize) -> io::Result<()> {
            self.write(blocks, at)?;
            let Stored { lasting, known, .. } = &mut *self.0.borrow_mut();
            for (number, block) in blocks.chunks(BLOCK_BYTES).enumerate() {
                let at = at + number * BLOCK_BYTES;
                if known[at / BLOCK_BYTES] {
                    lasting[at..at + BLOCK_BYTES].copy_from_slice(block);
                }
            }
            Ok(())
        }

        fn write(&self, blocks: &[u8], at: usize) -> io::Result<()> {
            let Stored { bytes, written, .. } = &mut *self.0.borrow_mut();
            bytes[at..at + blocks.len()].copy_from_slice(blocks);
            written[at / BLOCK_BYTES..(at + blocks.len()) / BLOCK_BYTES].fill(true);
            Ok(())
        }

        fn flush(&self) -> io::Result<()> {
            let Stored { bytes, lasting, written, known } = &mut *self.0.borrow_mut();
            lasting.copy_from_slice(bytes);
            known.copy_from_slice(written);
            Ok(())
        }
    }

    /// The disk may have only the second of its blocks.
    #[test]
    fn mark_that_was_settled_across_two_blocks_is_on_disk_with_the_next_write() {
        let disk = Fickle::new(256 << 10);
        let mut direct = Direct::go_on(disk.clone(), 256 << 10, 0, 0, &[]).unwrap();
        let parts = [(2 * BLOCK_BYTES - 8, Lasts::Power), (16, Lasts::Process), (100, Lasts::Power)];

        let mut written = Vec::new();
        for (number, (bytes, lasts)) in parts.into_iter().enumerate() {
            direct.put(written.len() as u32, &vec![number as u8 + 1; bytes]);
            written.resize(written.len() + bytes, number as u8 + 1);
            direct.write(lasts).unwrap();
        }

        assert!(disk.0.borrow().lasting[..written.len()] == written);
    }

    proptest! {
        #[test]
        fn what_was_acknowledged_outlives_a_loss_of_power_also_on_new_ground(
            // The file is one segment after the other: none need be full when it ends.
            lives in prop::collection::vec(prop::collection::vec(step(), 1..40), 1..4),
        ) {
            const SEGMENT_BYTES: usize = 256 << 10;
            let disk = Fickle::new(SEGMENT_BYTES);
            let mut trodden = 0;
            for (life, steps) in lives.into_iter().enumerate() {
                let go_on = |trodden, written: &[u8]| {
                    let last = &written[written.len() - written.len() % BLOCK_BYTES..];
                    Direct::go_on(disk.clone(), SEGMENT_BYTES as u32, trodden, written.len(), last).unwrap()
                };
                let mut written = vec![life as u8 + 1; SEGMENT_HEAD_BYTES as usize];
                let mut direct = go_on(trodden, &written);
                let mut acknowledged = written.len();
                for (number, step) in steps.into_iter().enumerate() {
                    let bytes = match step {
                        Step::Write(bytes) | Step::WriteLater(bytes) => vec![number as u8 + 1; bytes],
                        _ => Vec::new(),
                    };
                    if written.len() + bytes.len() > SEGMENT_BYTES {
                        break;
                    }
                    direct.put(written.len() as u32, &bytes);
                    written.extend(&bytes);
                    match step {
                        Step::Write(_) => {
                            direct.write(Lasts::Power).unwrap();
                            acknowledged = written.len();
                        }
                        Step::WriteLater(_) => {}
                        Step::Settle => direct.write(Lasts::Process).unwrap(),
                        Step::Reopen => {
                            written.truncate(acknowledged);
                            direct = go_on(0, &written);
                        }
                    }

                    let left = disk.0.borrow();
                    prop_assert!(left.lasting[..acknowledged] == written[..acknowledged], "life {life}, step {number}");
                }
                trodden = direct.trodden();
            }
        }
    }
}
