//! Measures the free space on the data directory's disk.
//!
//! A full disk is fatal to a member, so the ensemble rejects writes earlier, when free space falls below a reserve. The
//! reserve covers votes, entries in flight and the next snapshot. It is a fixed amount, because these do not grow with
//! the disk. A snapshot may use half of it, since a snapshot allows the log to be purged.
//!
//! On a network volume, a measurement waits for the file server. The thread of Raft therefore reads only the last one.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

use crate::blocking::spawn_blocking;

/// Operators are warned when free space is below this multiple of the reserve.
const SCARCE: u64 = 4;

/// The disk of one data directory. Clones share the reserve setting and the last measurement.
#[derive(Clone, Debug)]
pub(crate) struct DiskSpace {
    dir: PathBuf,
    reserve_bytes: Arc<AtomicU64>,
    last: Arc<Mutex<Option<Space>>>,
}

/// One measurement of free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    /// The bytes available to this process.
    pub(crate) free_bytes: u64,
    /// Free space is below the reserve.
    pub(crate) low: bool,
    /// Free space is below half of the reserve.
    pub(crate) exhausted: bool,
    /// Free space is low enough to warn operators.
    pub(crate) scarce: bool,
    /// Free space is far enough above the warning threshold to clear the warning.
    pub(crate) plenty: bool,
}

/// There is not enough disk space for a snapshot.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "not enough disk space in {} for a snapshot of {bytes} bytes ({free_bytes} bytes are free, and \
     {kept_bytes} must stay free); free up space",
    dir.display()
)]
pub(crate) struct InsufficientSpace {
    dir: PathBuf,
    bytes: u64,
    free_bytes: u64,
    kept_bytes: u64,
}

impl DiskSpace {
    /// Four log segments of the default size.
    pub(crate) const RESERVE_BYTES_DEFAULT: u64 = 64 << 20;

    pub(crate) fn new(dir: &Path, reserve_bytes: u64) -> Self {
        Self { dir: dir.to_owned(), reserve_bytes: Arc::new(reserve_bytes.into()), last: Arc::default() }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// For tests: simulates a nearly full disk, or stops doing so. It raises the reserve so that the disk is low on
    /// space but not exhausted.
    pub(crate) fn set_nearly_full(&self, full: bool) -> io::Result<()> {
        let reserve_bytes = if full { self.measure()?.free_bytes / 2 * 3 } else { Self::RESERVE_BYTES_DEFAULT };
        self.reserve_bytes.store(reserve_bytes, Ordering::Relaxed);
        Ok(())
    }

    fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes.load(Ordering::Relaxed)
    }

    /// The result of the last [`Self::refresh`].
    pub(crate) fn last(&self) -> Option<Space> {
        *self.last.lock()
    }

    /// Measures free space on the blocking pool. Returns `None` on failure; the next write then reports any real fault.
    pub(crate) async fn refresh(&self) -> Option<Space> {
        let disk = self.clone();
        let space = spawn_blocking(move || disk.measure().ok()).await.ok().flatten();
        *self.last.lock() = space;
        space
    }

    /// Measures free space. Fails if the file system reports no size, as ramfs does. Blocks on the disk.
    pub(crate) fn measure(&self) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(&self.dir)?;
        if stat.f_blocks == 0 {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "the file system reports no size"));
        }
        // `f_bavail` excludes the blocks that are reserved for root.
        let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
        let reserve_bytes = self.reserve_bytes();
        Ok(Space {
            free_bytes,
            low: free_bytes < reserve_bytes,
            exhausted: free_bytes < reserve_bytes / 2,
            scarce: free_bytes < reserve_bytes.saturating_mul(SCARCE),
            plenty: free_bytes >= reserve_bytes.saturating_mul(SCARCE + 1),
        })
    }

    /// Fails if the disk on which `dir` is or would be created is too full for a server to write.
    pub(crate) fn check_start(dir: &Path, reserve_bytes: u64) -> io::Result<()> {
        let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
        let Some(space) = Self::new(existing, reserve_bytes).measure().ok().filter(|space| space.low) else {
            return Ok(());
        };
        let message = format!(
            "the disk of {} is full: {} MiB are free, and a server needs {} MiB; free up space",
            dir.display(),
            space.free_bytes >> 20,
            reserve_bytes >> 20
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }

    /// Rejects a snapshot of `bytes` that would leave less than half of the reserve free. A failed measurement is
    /// ignored, because the write will report the disk's error.
    pub(crate) fn check_room(&self, bytes: u64) -> Result<(), InsufficientSpace> {
        let kept_bytes = self.reserve_bytes() / 2;
        match self.measure() {
            Ok(Space { free_bytes, .. }) if free_bytes < bytes.saturating_add(kept_bytes) => {
                Err(InsufficientSpace { dir: self.dir.clone(), bytes, free_bytes, kept_bytes })
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_low_exactly_below_the_reserve() {
        let dir = tempfile::tempdir().unwrap();

        assert!(!DiskSpace::new(dir.path(), 0).measure().unwrap().low);
        assert!(DiskSpace::new(dir.path(), u64::MAX).measure().unwrap().low);
    }

    #[test]
    fn a_full_disk_prevents_a_start_even_if_the_directory_does_not_exist_yet() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("new/data");

        assert!(DiskSpace::check_start(&dir, 0).is_ok());
        assert_eq!(DiskSpace::check_start(&dir, u64::MAX).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn simulated_full_disk_is_low_but_not_exhausted_in_every_clone() {
        let dir = tempfile::tempdir().unwrap();
        let space = DiskSpace::new(dir.path(), 0);
        let other = space.clone();

        space.set_nearly_full(true).unwrap();
        let measured = other.measure().unwrap();
        assert!(measured.low && !measured.exhausted, "{measured:?}");
        space.set_nearly_full(false).unwrap();

        assert_eq!(other.reserve_bytes(), DiskSpace::RESERVE_BYTES_DEFAULT);
    }

    #[test]
    fn snapshot_must_leave_half_of_the_reserve_free() {
        let dir = tempfile::tempdir().unwrap();

        assert!(DiskSpace::new(dir.path(), 0).check_room(1).is_ok());
        assert!(DiskSpace::new(dir.path(), 0).check_room(u64::MAX).is_err());
        assert!(DiskSpace::new(dir.path(), u64::MAX).check_room(1).is_err());

        // Other programs use the disk too, so the sizes keep their distance from the boundary.
        let free_bytes = DiskSpace::new(dir.path(), 0).measure().unwrap().free_bytes;
        let space = DiskSpace::new(dir.path(), free_bytes);
        space.check_room(free_bytes / 4).unwrap();
        assert_eq!(space.check_room(free_bytes / 4 * 3).unwrap_err().kept_bytes, free_bytes / 2);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn file_system_without_a_size_is_not_full() {
        let without_size = Path::new("/proc");
        let space = DiskSpace::new(without_size, u64::MAX);

        assert_eq!(space.measure().unwrap_err().kind(), io::ErrorKind::Unsupported);
        assert!(space.check_room(u64::MAX).is_ok());
        assert!(DiskSpace::check_start(&without_size.join("data"), u64::MAX).is_ok());
    }

    #[test]
    fn missing_directory_is_an_error() {
        let dir = tempfile::tempdir().unwrap();

        assert!(DiskSpace::new(&dir.path().join("gone"), 0).measure().is_err());
    }
}
