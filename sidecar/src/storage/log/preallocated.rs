//! Preallocates and recycles segment files.
//!
//! Creating or removing a segment file writes the file system's journal, which an append should not wait for. A
//! background thread does both, and keeps a few spare files ready. Purged segments are recycled as spares: their blocks
//! have already been written, so overwriting them changes no metadata.
//!
//! A spare has a temporary file name, so startup removes it. Its stale contents are invalid in the new segment, which
//! has a different salt (see `block`). Spares are deleted when disk space is low.
//!
//! Limits: [`SPARES_MAX`] files, and one or two jobs per segment. The thread `quorate-spares` exits with the writer.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
};

use parking_lot::Mutex;
use tracing::warn;

use super::segment::{Segment, SegmentHeader};
use crate::storage::{DiskSpace, durable};

/// The minimum number of default-sized segments that a purge after a snapshot releases.
const SPARES_MAX: usize = 4;

/// A file that is ready to become a segment.
#[derive(Debug)]
pub(crate) struct PreallocatedFile {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
    /// All blocks before this offset have been durably written at least once.
    pub(crate) initialized: u32,
}

impl PreallocatedFile {
    /// Creates the temporary file that will be renamed to `segment`.
    pub(crate) fn create(segment: &Path, bytes: u32, sync: bool) -> io::Result<Self> {
        let path = durable::unfinished(segment);
        let file = durable::create_preallocated(&path, u64::from(bytes), sync)?;
        Ok(Self { file, path, initialized: 0 })
    }
}

/// The spare files, and the thread that maintains them.
pub(crate) struct Spares {
    /// The size of every spare file.
    segment_bytes: u32,
    ready: Arc<Mutex<Vec<PreallocatedFile>>>,
    /// Set to `None` to stop the thread.
    jobs: Option<mpsc::Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

enum Job {
    /// Recycle or delete a segment whose entries are all purged. No new read will use it.
    Discard(Segment),
    /// Create a spare file if there is none.
    Prepare,
}

impl Spares {
    /// Starts the thread for the log in `dir`. Only segments of the regular size, `segment_bytes`, use spares.
    pub(crate) fn new(dir: &Path, segment_bytes: u32, sync: bool) -> io::Result<Self> {
        let ready = Arc::<Mutex<Vec<PreallocatedFile>>>::default();
        let (jobs, queue) = mpsc::channel();
        let space = DiskSpace::new(dir, DiskSpace::RESERVE_BYTES_DEFAULT);
        let preallocator = Preallocator::new(dir, segment_bytes, sync, space, ready.clone());
        let thread =
            thread::Builder::new().name("quorate-spares".to_owned()).spawn(move || preallocator.run(&queue))?;
        Ok(Self { segment_bytes, ready, jobs: Some(jobs), thread: Some(thread) })
    }

    /// Takes a spare file, if there is one of the size that `head` specifies.
    pub(crate) fn take(&self, head: &SegmentHeader) -> Option<PreallocatedFile> {
        if head.segment_bytes != self.segment_bytes {
            return None;
        }
        let spare = self.ready.lock().pop()?;
        // An operator may have deleted the file, mistaking it for a leftover.
        (link_count(&spare.file) > 0).then_some(spare)
    }

    /// Requests a spare file for the next segment.
    pub(crate) fn prepare(&self) {
        self.submit(Job::Prepare);
    }

    /// Queues a purged segment for recycling or deletion. Segments are removed in order, even across a crash, because
    /// recovery rejects a gap in their sequence numbers.
    pub(crate) fn discard(&self, segment: Segment) {
        self.submit(Job::Discard(segment));
    }

    fn submit(&self, job: Job) {
        // Sending fails only if the thread panicked. Old segments then remain, and the writer creates new ones itself.
        _ = self.jobs.as_ref().expect("only `drop` takes the sender").send(job);
    }
}

impl Drop for Spares {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic has already been reported by the panic hook.
            _ = thread.join();
        }
    }
}

/// The state of the background thread.
struct Preallocator {
    dir: PathBuf,
    segment_bytes: u32,
    sync: bool,
    space: DiskSpace,
    ready: Arc<Mutex<Vec<PreallocatedFile>>>,
    /// Segments to remove, in order. If removing the first one fails, the others wait for it.
    to_remove: VecDeque<Segment>,
    /// The number of spare files created so far.
    made: u64,
}

impl Preallocator {
    fn new(
        dir: &Path,
        segment_bytes: u32,
        sync: bool,
        space: DiskSpace,
        ready: Arc<Mutex<Vec<PreallocatedFile>>>,
    ) -> Self {
        Self { dir: dir.to_owned(), segment_bytes, sync, space, ready, to_remove: VecDeque::new(), made: 0 }
    }

    fn run(mut self, queue: &mpsc::Receiver<Job>) {
        while let Ok(job) = queue.recv() {
            match job {
                Job::Discard(segment) => {
                    self.to_remove.push_back(segment);
                    self.clear();
                    if self.is_disk_low() {
                        self.remove_spares();
                    }
                }
                Job::Prepare => self.prepare(),
            }
        }
    }

    fn clear(&mut self) {
        while let Some(segment) = self.to_remove.front() {
            if let Err(error) = self.recycle_or_remove(segment) {
                // This only wastes space. The removal is retried before any later segment is removed.
                warn!(
                    file = %segment.path.display(), %error,
                    "failed to remove a compacted log segment; will retry (if this repeats, check the disk and the \
                     directory's permissions)"
                );
                return;
            }
            self.to_remove.pop_front();
        }
    }

    /// Recycles a segment's file as a spare, or deletes it.
    fn recycle_or_remove(&self, segment: &Segment) -> io::Result<()> {
        let wanted = segment.head.segment_bytes == self.segment_bytes && self.ready.lock().len() < SPARES_MAX;
        // A file that still has a reader or another hard link must not be overwritten.
        let unread = Arc::strong_count(&segment.file) == 1 && link_count(&segment.file) == 1;
        let path = durable::unfinished(&segment.path);
        if !(wanted && unread && fs::rename(&segment.path, &path).is_ok()) {
            return segment.remove(self.sync);
        }
        if self.sync {
            // Make the rename durable before the file is reused. Under its old name, it would look corrupt.
            durable::sync_dir(&self.dir)?;
        }
        let file = segment.file.try_clone()?;
        self.ready.lock().push(PreallocatedFile { file, path, initialized: segment.initialized });
        Ok(())
    }

    fn prepare(&mut self) {
        if !self.ready.lock().is_empty() || self.is_disk_low() {
            return;
        }
        // Use a unique name, because the writer may not have renamed the previous spare yet.
        self.made += 1;
        let name = format!("spare-{}", self.made);
        match PreallocatedFile::create(&self.dir.join(name), self.segment_bytes, self.sync) {
            Ok(spare) => self.ready.lock().push(spare),
            // The writer creates the file itself when it needs one, and the log fails if that fails too.
            Err(error) => {
                warn!(
                    dir = %self.dir.display(), %error,
                    "failed to preallocate the next log segment; check free disk space"
                )
            }
        }
    }

    /// Whether free space is below the reserve, or cannot be measured.
    fn is_disk_low(&self) -> bool {
        self.space.measure().is_ok_and(|space| space.low)
    }

    fn remove_spares(&self) {
        for spare in std::mem::take(&mut *self.ready.lock()) {
            if let Err(error) = fs::remove_file(&spare.path) {
                warn!(
                    file = %spare.path.display(), %error,
                    "failed to remove a preallocated log segment to free disk space; check the disk and the \
                     directory's permissions"
                );
            }
        }
    }
}

/// The file's hard link count, which is 0 once it is deleted.
fn link_count(file: &File) -> u64 {
    file.metadata().map_or(0, |metadata| metadata.nlink())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::{segment::SEGMENT_HEADER_BYTES, tail::Tail};

    const HEAD: SegmentHeader =
        SegmentHeader { sequence: 1, log_id: 1, salt: 2, first_index: 0, first_batch: 1, segment_bytes: 4096 };

    /// Creates a preallocator that the test drives directly, without a thread.
    fn preallocator(dir: &Path, reserve_bytes: u64) -> (Preallocator, Arc<Mutex<Vec<PreallocatedFile>>>) {
        let ready = Arc::<Mutex<Vec<PreallocatedFile>>>::default();
        (Preallocator::new(dir, 4096, false, DiskSpace::new(dir, reserve_bytes), ready.clone()), ready)
    }

    #[test]
    fn consecutive_spares_use_distinct_files() {
        let dir = tempfile::tempdir().unwrap();
        let (mut preallocator, ready) = preallocator(dir.path(), 0);
        let mut next = || {
            preallocator.prepare();
            ready.lock().pop().unwrap()
        };

        let first = next();
        let second = next();

        assert_ne!(first.file.metadata().unwrap().ino(), second.file.metadata().unwrap().ino());
        assert_ne!(first.path, second.path);
    }

    #[test]
    fn hard_linked_segment_is_not_recycled() {
        let dir = tempfile::tempdir().unwrap();
        let (preallocator, ready) = preallocator(dir.path(), 0);
        let segment = Segment::create(dir.path(), HEAD, None, false).unwrap();
        fs::hard_link(&segment.path, dir.path().join("backup")).unwrap();

        preallocator.recycle_or_remove(&segment).unwrap();

        assert!(ready.lock().is_empty() && !segment.path.exists());
    }

    /// A segment is sealed when the next record does not fit, which may be long before the end of its file.
    #[test]
    fn recycled_file_does_not_count_unwritten_blocks_as_written() {
        let dir = tempfile::tempdir().unwrap();
        let head = SegmentHeader { segment_bytes: 1 << 20, ..HEAD };
        let ready = Arc::<Mutex<Vec<PreallocatedFile>>>::default();
        let space = DiskSpace::new(dir.path(), 0);
        let preallocator = Preallocator::new(dir.path(), head.segment_bytes, true, space, ready.clone());
        let mut segment = Segment::create(dir.path(), head, None, true).unwrap();
        let mut tail = Tail::of(&segment, SEGMENT_HEADER_BYTES, true).unwrap();
        tail.write(SEGMENT_HEADER_BYTES, &[7; 300_000]).unwrap();
        segment.initialized = tail.initialized();
        drop(tail);

        preallocator.recycle_or_remove(&segment).unwrap();

        let initialized = ready.lock()[0].initialized;
        assert!(initialized < 400_000, "{initialized}");
    }

    #[test]
    fn deleted_spare_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let spares = Spares::new(dir.path(), 4096, false).unwrap();
        let spare = PreallocatedFile::create(&dir.path().join("spare-1"), 4096, false).unwrap();
        fs::remove_file(&spare.path).unwrap();
        spares.ready.lock().push(spare);

        assert!(spares.take(&HEAD).is_none());
    }

    #[test]
    fn spares_are_deleted_when_disk_space_is_low() {
        let dir = tempfile::tempdir().unwrap();
        let (mut preallocator, ready) = preallocator(dir.path(), u64::MAX);
        preallocator.prepare();
        assert!(ready.lock().is_empty(), "a spare was created on a full disk");
        ready.lock().push(PreallocatedFile::create(&dir.path().join("spare-1"), 4096, false).unwrap());
        let (jobs, queue) = mpsc::channel();
        jobs.send(Job::Discard(Segment::create(dir.path(), HEAD, None, false).unwrap())).unwrap();
        drop(jobs);

        preallocator.run(&queue);

        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
