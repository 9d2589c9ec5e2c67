//! Appends to the active segment.
//!
//! Where the file system supports it, writes use `O_DIRECT | O_DSYNC` and are durable when the system call returns.
//! This takes half the CPU time of a write followed by a sync, and members that share a disk do not wait for each
//! other's journal commits. Direct I/O writes whole blocks, so the last partial block stays in memory
//! and is rewritten by the next append.
//!
//! Direct I/O is used only on Linux. Elsewhere, each write is followed by a sync (`F_FULLFSYNC` on Apple systems).
//!
//! `O_DSYNC` is trusted only for blocks that were written before, where no metadata changes. The first write to a block
//! is followed by an explicit sync, because some kernels do not persist the extent metadata otherwise. To make that
//! rare, a small write that reaches unwritten blocks also zero-fills the blocks ahead.
//!
//! The affected kernels are Linux 6.15 until commit `6b65028e2b51` in `fs/iomap`, on disks that have no write cache or
//! support FUA. After a power loss, such blocks read as zeros, which looks like a torn write. On these kernels, a
//! reflink copy of a running member's segment makes its writes unsafe. The extra sync has no measurable cost on other
//! kernels. FUSE file systems have not been evaluated.
//!
//! # Sync latency
//!
//! Locks, elections and sessions consist of single writes that wait for their own sync, so the log keeps syncs short:
//!
//! - Creating or deleting a file makes a sync wait for the file system's journal, so purged segments are reused.
//! - A sync waits for everything that was submitted to the disk before it, so snapshots slow down while the log is
//!   active. Zeroing whole segments in advance would multiply the tail latency for the same reason.
//! - A batch's mark would need a write of its own, so it is written with the next batch, or without a sync after 20 ms.
//!   A batch with a vote is marked immediately, because no other member has a copy of the vote.
//!
//! The price of direct I/O is that uncached entries are read from the disk instead of the page cache. The buffered
//! fallback writes the same format.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    sync::Arc,
};

use rustix::fs::OFlags;

use super::segment::Segment;
use crate::injection::is_injected;

/// The open flag for direct I/O, on systems that have one.
#[cfg(target_os = "linux")]
const DIRECT_IO: Option<OFlags> = Some(OFlags::DIRECT);
#[cfg(not(target_os = "linux"))]
const DIRECT_IO: Option<OFlags> = None;

/// The block size for direct I/O, which satisfies the alignment of all file systems and disks.
const BLOCK_BYTES: usize = 4096;
/// The number of bytes to zero-fill ahead of a small write.
const AHEAD_BYTES: usize = 64 << 10;
/// A write buffer above this size is freed after use.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Writes to the end of one segment.
pub(super) struct Tail {
    file: Arc<File>,
    sync: bool,
    direct: Option<Direct<Handles>>,
}

impl Tail {
    /// Opens `segment` for appending at offset `end`.
    pub(super) fn of(segment: &Segment, end: u32, sync: bool) -> io::Result<Self> {
        let whole_blocks = (segment.head.segment_bytes as usize).is_multiple_of(BLOCK_BYTES);
        let direct = if sync && whole_blocks { Direct::open(segment, end)? } else { None };
        Ok(Self { file: segment.file.clone(), sync, direct })
    }

    /// Appends `bytes` at `end`, the current end of the data. They and all earlier bytes are durable when this returns.
    pub(super) fn write(&mut self, end: u32, bytes: &[u8]) -> io::Result<()> {
        if let Some(direct) = &mut self.direct {
            direct.put(end, bytes);
            return direct.write(Survives::PowerLoss);
        }
        self.file.write_all_at(bytes, u64::from(end))?;
        if self.sync { self.file.sync_data() } else { Ok(()) }
    }

    /// Appends `bytes` that need not be durable until the next write. A process crash before that write or
    /// [`Self::write_buffered`] can lose them.
    pub(super) fn write_later(&mut self, end: u32, bytes: &[u8]) -> io::Result<()> {
        match &mut self.direct {
            Some(direct) => {
                direct.put(end, bytes);
                Ok(())
            }
            None => self.file.write_all_at(bytes, u64::from(end)),
        }
    }

    /// The offset before which all blocks have been durably written at least once, or 0 if unknown.
    pub(super) fn initialized(&self) -> u32 {
        self.direct.as_ref().map_or(0, Direct::initialized)
    }

    /// Whether there are buffered bytes that a process crash would lose.
    pub(super) fn has_buffered(&self) -> bool {
        self.direct.as_ref().is_some_and(|direct| direct.clean < direct.end())
    }

    /// Writes the buffered bytes without a sync, so that they survive a process crash but not a power loss.
    pub(super) fn write_buffered(&mut self) -> io::Result<()> {
        match &mut self.direct {
            Some(direct) if direct.clean < direct.end() => direct.write(Survives::ProcessCrash),
            _ => Ok(()),
        }
    }
}

/// The kind of failure that a write must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Survives {
    /// A process crash.
    ProcessCrash,
    /// A process crash or a power loss.
    PowerLoss,
}

/// Direct I/O to the blocks of a segment. Tests substitute a disk that loses power.
trait Disk {
    /// Durably overwrites blocks whose first write is already durable.
    fn overwrite(&self, blocks: &[u8], at: usize) -> io::Result<()>;

    /// Writes blocks without a sync. Neither the data nor the extent metadata need be durable yet.
    fn write(&self, blocks: &[u8], at: usize) -> io::Result<()>;

    /// Makes all earlier writes durable, including the metadata that is needed to read them.
    fn flush(&self) -> io::Result<()>;
}

/// The segment file, opened for direct I/O with and without `O_DSYNC`.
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

/// Buffers the last blocks of a segment, and writes them with direct I/O.
struct Direct<D> {
    disk: D,
    segment_bytes: usize,
    /// The offset of the first block that this writer wrote.
    begun_at: usize,
    /// The file offset at which `blocks` starts.
    start: usize,
    blocks: Blocks,
    /// All bytes before this offset have been submitted to the disk.
    clean: usize,
    /// All blocks from `begun_at` to this offset have been durably written at least once.
    initialized: usize,
}

impl Direct<Handles> {
    /// Returns `None` if the operating system or the file system does not support direct I/O.
    fn open(segment: &Segment, end: u32) -> io::Result<Option<Self>> {
        let Some(direct_io) = DIRECT_IO else { return Ok(None) };
        match Self::begin(segment, end as usize, direct_io) {
            Ok(direct) => Ok(Some(direct)),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn begin(segment: &Segment, end: usize, direct_io: OFlags) -> io::Result<Self> {
        let open =
            |flags: OFlags| OpenOptions::new().write(true).custom_flags(flags.bits().cast_signed()).open(&segment.path);
        let disk = Handles { synced: open(direct_io | OFlags::DSYNC)?, unsynced: open(direct_io)? };
        // Recovery's repairs went through the page cache, and an `O_DSYNC` write syncs only its own range.
        segment.file.sync_data()?;
        let start = end - end % BLOCK_BYTES;
        let mut last = vec![0; end - start];
        segment.file.read_exact_at(&mut last, start as u64)?;
        Self::resume(disk, segment.head.segment_bytes, segment.initialized, end, &last)
    }
}

impl<D: Disk> Direct<D> {
    /// Resumes at `end`; `last` holds the bytes of the partial block before it. Immediately rewrites that block, or the
    /// zeros after it, because some file systems accept `O_DIRECT` on open and only reject the write.
    fn resume(disk: D, segment_bytes: u32, initialized: u32, end: usize, last: &[u8]) -> io::Result<Self> {
        let mut blocks = Blocks::default();
        blocks.put(last);
        let start = end - last.len();
        let initialized = start.max(initialized as usize);
        let segment_bytes = segment_bytes as usize;
        let mut direct = Self { disk, segment_bytes, begun_at: start, start, blocks, clean: end, initialized };
        direct.write(Survives::PowerLoss)?;
        Ok(direct)
    }

    fn initialized(&self) -> u32 {
        if self.begun_at == 0 { self.initialized as u32 } else { 0 }
    }

    fn end(&self) -> usize {
        self.start + self.blocks.len
    }

    fn put(&mut self, end: u32, bytes: &[u8]) {
        assert_eq!(self.end(), end as usize, "segments are append-only");
        self.blocks.put(bytes);
    }

    fn write(&mut self, survives: Survives) -> io::Result<()> {
        let survives = if is_injected("acknowledge-before-sync") { Survives::ProcessCrash } else { survives };
        let end = self.end();
        let mut upto = end.next_multiple_of(BLOCK_BYTES);
        // Zero-fill ahead only for small writes. Large writes soon reach those blocks anyway.
        if survives == Survives::PowerLoss && upto >= self.initialized && end - self.clean < AHEAD_BYTES / 4 {
            upto = (upto + AHEAD_BYTES).min(self.segment_bytes);
        }
        let blocks = self.blocks.padded(upto - self.start);
        match survives {
            Survives::ProcessCrash => {
                self.disk.write(blocks, self.start)?;
                // Keep the blocks buffered, so that the next write repeats them: they may not be durable yet, and
                // blocks that were unwritten still count as unwritten.
                self.clean = end;
                return Ok(());
            }
            Survives::PowerLoss if upto <= self.initialized => self.disk.overwrite(blocks, self.start)?,
            Survives::PowerLoss => {
                self.disk.write(blocks, self.start)?;
                self.disk.flush()?;
                self.initialized = upto;
            }
        }
        self.clean = end;
        let start = end - end % BLOCK_BYTES;
        self.blocks.drop_front(start - self.start);
        self.start = start;
        Ok(())
    }
}

/// A block-aligned buffer, as direct I/O requires.
#[derive(Default)]
struct Blocks {
    memory: Vec<u8>,
    /// The offset of the first aligned byte in `memory`.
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

    /// The buffer's contents, padded with zeros to `len`.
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
        super::segment::{SEGMENT_HEADER_BYTES, SegmentHeader},
        *,
    };

    fn segment(dir: &std::path::Path, segment_bytes: u32) -> Segment {
        let head = SegmentHeader { sequence: 1, log_id: 1, salt: 2, first_index: 0, first_batch: 1, segment_bytes };
        Segment::create(dir, head, None, true).unwrap()
    }

    /// An operation on the tail. `Reopen` simulates a process crash and restart.
    #[derive(Clone, Debug)]
    enum Step {
        Write(usize),
        WriteLater(usize),
        WriteBuffered,
        Reopen,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => (1..300_usize).prop_map(Step::Write),
            2 => (1..40_000_usize).prop_map(Step::Write),
            1 => (1..20_usize).prop_map(|blocks| Step::Write(blocks * BLOCK_BYTES)),
            4 => (1..40_usize).prop_map(Step::WriteLater),
            1 => Just(Step::WriteBuffered),
            1 => Just(Step::Reopen),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

        #[test]
        #[ignore = "second tier: long"]
        fn file_contains_the_written_bytes_followed_by_zeros(
            // The last size is not a multiple of the block size, so it uses the page cache.
            segment_bytes in prop::sample::select(vec![1 << 20, 256 << 10, (1 << 20) + 1]),
            steps in prop::collection::vec(step(), 1..60),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let segment = segment(dir.path(), segment_bytes);
            let mut expected = fs::read(&segment.path).unwrap();
            let mut end = SEGMENT_HEADER_BYTES as usize;
            let mut on_disk = SEGMENT_HEADER_BYTES as usize;
            let mut tail = Tail::of(&segment, SEGMENT_HEADER_BYTES, true).unwrap();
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
                    Step::WriteBuffered => tail.write_buffered().unwrap(),
                    Step::Reopen => {
                        // Buffered bytes are lost in the crash.
                        end = on_disk;
                        tail = Tail::of(&segment, end as u32, true).unwrap();
                    }
                }
                expected[end..end + bytes.len()].copy_from_slice(&bytes);
                end += bytes.len();
                if !tail.has_buffered() {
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

    /// Simulates a power loss on a kernel whose `O_DSYNC` writes are durable only if they change no metadata, as in
    /// some releases of Linux 6.15 and 6.16 on disks that need no cache flush.
    #[derive(Clone)]
    struct PowerLossDisk(Rc<RefCell<Stored>>);

    struct Stored {
        bytes: Vec<u8>,
        /// The contents that survive a power loss.
        durable: Vec<u8>,
        /// Which blocks have been written.
        written: Vec<bool>,
        /// Which blocks are recorded as written in durable metadata.
        known: Vec<bool>,
    }

    impl PowerLossDisk {
        fn new(bytes: usize) -> Self {
            let zeros = vec![0; bytes];
            let none = vec![false; bytes / BLOCK_BYTES];
            Self(Rc::new(RefCell::new(Stored {
                bytes: zeros.clone(),
                durable: zeros,
                written: none.clone(),
                known: none,
            })))
        }
    }

    impl Disk for PowerLossDisk {
        fn overwrite(&self, blocks: &[u8], at: usize) -> io::Result<()> {
            self.write(blocks, at)?;
            let Stored { durable, known, .. } = &mut *self.0.borrow_mut();
            for (number, block) in blocks.chunks(BLOCK_BYTES).enumerate() {
                let at = at + number * BLOCK_BYTES;
                if known[at / BLOCK_BYTES] {
                    durable[at..at + BLOCK_BYTES].copy_from_slice(block);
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
            let Stored { bytes, durable, written, known } = &mut *self.0.borrow_mut();
            durable.copy_from_slice(bytes);
            known.copy_from_slice(written);
            Ok(())
        }
    }

    /// The mark's write is not synced, so the disk may have stored only the second of its two blocks.
    #[test]
    fn unsynced_mark_spanning_two_blocks_is_durable_after_the_next_write() {
        let disk = PowerLossDisk::new(256 << 10);
        let mut direct = Direct::resume(disk.clone(), 256 << 10, 0, 0, &[]).unwrap();
        let parts =
            [(2 * BLOCK_BYTES - 8, Survives::PowerLoss), (16, Survives::ProcessCrash), (100, Survives::PowerLoss)];

        let mut written = Vec::new();
        for (number, (bytes, survives)) in parts.into_iter().enumerate() {
            direct.put(written.len() as u32, &vec![number as u8 + 1; bytes]);
            written.resize(written.len() + bytes, number as u8 + 1);
            direct.write(survives).unwrap();
        }

        assert!(disk.0.borrow().durable[..written.len()] == written);
    }

    proptest! {
        #[test]
        fn acknowledged_writes_survive_power_loss_on_unwritten_blocks(
            // Each inner list reuses the file as a new segment, which need not be filled.
            reuses in prop::collection::vec(prop::collection::vec(step(), 1..40), 1..4),
        ) {
            const SEGMENT_BYTES: usize = 256 << 10;
            let disk = PowerLossDisk::new(SEGMENT_BYTES);
            let mut initialized = 0;
            for (reuse, steps) in reuses.into_iter().enumerate() {
                let resume = |initialized, written: &[u8]| {
                    let last = &written[written.len() - written.len() % BLOCK_BYTES..];
                    Direct::resume(disk.clone(), SEGMENT_BYTES as u32, initialized, written.len(), last).unwrap()
                };
                let mut written = vec![reuse as u8 + 1; SEGMENT_HEADER_BYTES as usize];
                let mut direct = resume(initialized, &written);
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
                            direct.write(Survives::PowerLoss).unwrap();
                            acknowledged = written.len();
                        }
                        Step::WriteLater(_) => {}
                        Step::WriteBuffered => direct.write(Survives::ProcessCrash).unwrap(),
                        Step::Reopen => {
                            written.truncate(acknowledged);
                            direct = resume(0, &written);
                        }
                    }

                    let left = disk.0.borrow();
                    prop_assert!(left.durable[..acknowledged] == written[..acknowledged], "reuse {reuse}, step {number}");
                }
                initialized = direct.initialized();
            }
        }
    }
}
