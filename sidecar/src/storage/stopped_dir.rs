//! A stopped member's data directory, which can be read without modification, or replaced while keeping its old files.
//!
//! ```text
//! DIR/recovered/              the replacement, while it is being built
//! DIR/before-recover-1/ ...   the files that were replaced
//! ```

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{
    DataDirError, Log, NewDir, OpenError, Snapshots,
    data_dir::{
        self, BACKUP, DIVERGED, DirLock, IDENTITY, LOG, LockMode, OLD_COPY, REMOVED, SNAPSHOTS, SUPERSEDED, UNFINISHED,
    },
    durable,
    identity::Identity,
    saved_addresses::MEMBERSHIP,
};

const RECOVERED: &str = "recovered";
const REPLACED: &str = "before-recover-";
/// The entries that make up a member's state, in the order in which they are moved. The identity file must be last.
const PARTS: [&str; 9] = [DIVERGED, OLD_COPY, REMOVED, SUPERSEDED, MEMBERSHIP, BACKUP, LOG, SNAPSHOTS, IDENTITY];

/// A data directory that no member can open while this value exists.
#[derive(Debug)]
pub(crate) struct StoppedDir {
    path: PathBuf,
    identity: Identity,
    /// Why a member would refuse to start with this directory, if it has such a marker.
    doubt: Option<String>,
    _lock: Option<DirLock>,
}

impl StoppedDir {
    /// Opens the directory for reading. Like all methods of this type, this blocks on the disk.
    pub(crate) fn open(path: &Path) -> Result<Self, DataDirError> {
        Self::open_with(path, LockMode::Shared)
    }

    /// Opens the directory for [`Self::replace`], which excludes readers too.
    pub(crate) fn open_to_replace(path: &Path) -> Result<Self, DataDirError> {
        Self::open_with(path, LockMode::Exclusive)
    }

    fn open_with(path: &Path, mode: LockMode) -> Result<Self, DataDirError> {
        let lock = DirLock::take_existing(path, mode)?;
        let dir = || path.to_owned();
        if let Some(command) = data_dir::read_text(&path.join(UNFINISHED))? {
            return Err(DataDirError::Unfinished { dir: dir(), command });
        }
        let identity = data_dir::read_identity(path)?.ok_or_else(|| DataDirError::NoMember { dir: dir() })?;
        let doubt = match data_dir::read_text(&path.join(DIVERGED))? {
            Some(reason) => Some(reason),
            None if path.join(SUPERSEDED).exists() => Some("a restore or recovery has superseded its ensemble".into()),
            None if path.join(REMOVED).exists() => Some("its member was removed from the ensemble".into()),
            None => data_dir::read_text(&path.join(OLD_COPY))?,
        };
        Ok(Self { path: dir(), identity, doubt, _lock: lock })
    }

    /// Rolls back a [`StoppedDir::replace`] that was interrupted while `command` was running.
    pub(crate) fn roll_back(path: &Path, command: &str) -> Result<(), DataDirError> {
        if data_dir::read_text(&path.join(UNFINISHED))?.as_deref() != Some(command) {
            return Ok(());
        }
        let _lock = DirLock::take(path)?;
        roll_back(path, || Ok(())).map_err(|source| DataDirError::Io {
            action: "rolling back an interrupted recovery in",
            path: path.to_owned(),
            source,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn doubt(&self) -> Option<&str> {
        self.doubt.as_deref()
    }

    /// Opens the log read-only, or returns `None` if there is no log.
    pub(crate) fn open_log_read_only(&self) -> Result<Option<Log>, OpenError> {
        let dir = self.path.join(LOG);
        if dir.exists() { Log::open_read_only(&dir, self.identity.disk_id) } else { Ok(None) }
    }

    /// Opens the snapshots. The caller must not modify them.
    pub(crate) fn open_snapshots_read_only(&self) -> Snapshots {
        Snapshots::open_read_only(&self.path.join(SNAPSHOTS))
    }

    /// Starts building the directory that will replace this one.
    pub(crate) fn begin_new(&self, command: &str) -> Result<NewDir, DataDirError> {
        let path = self.path.join(RECOVERED);
        remove(&path).map_err(|source| DataDirError::Io { action: "removing", path: path.clone(), source })?;
        NewDir::begin(&path, command)
    }

    /// Swaps in the finished replacement, and returns the path of the old files. After a crash in between, members
    /// reject the directory until [`StoppedDir::roll_back`] has restored it.
    pub(crate) fn replace(self, command: &str) -> Result<PathBuf, DataDirError> {
        let Self { path, .. } = &self;
        let replace = || {
            let replaced = replaced(path, numbers(path)?.into_iter().max().unwrap_or_default() + 1);
            durable::make_private_dir(&replaced, true)?;
            durable::replace(&path.join(UNFINISHED), command.as_bytes(), true)?;
            for part in PARTS {
                move_part(part, path, &replaced)?;
            }
            for part in PARTS {
                move_part(part, &path.join(RECOVERED), path)?;
            }
            fs::remove_file(path.join(UNFINISHED))?;
            fs::remove_dir_all(path.join(RECOVERED))?;
            durable::sync_dir(path)?;
            Ok(replaced)
        };
        replace().map_err(|source| DataDirError::Io { action: "replacing the files in", path: path.clone(), source })
    }
}

/// Rolls back a replacement, and can be rerun after a crash at any step. Tests inject crashes through `before_step`.
fn roll_back(path: &Path, mut before_step: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    let replaced = numbers(path)?.into_iter().max().map(|number| replaced(path, number));
    if let Some(replaced) = &replaced {
        // The old identity file is moved out last and back first. While it is out, all entries in `path` are new.
        if replaced.join(IDENTITY).exists() {
            for part in PARTS {
                before_step()?;
                remove(&path.join(part))?;
            }
            durable::sync_dir(path)?;
        }
        for part in PARTS.into_iter().rev() {
            before_step()?;
            move_part(part, replaced, path)?;
        }
    }
    before_step()?;
    // Remove the marker first. Otherwise, a crash in between would make the next rollback restore an older directory.
    fs::remove_file(path.join(UNFINISHED))?;
    durable::sync_dir(path)?;
    before_step()?;
    replaced.map_or(Ok(()), fs::remove_dir)
}

/// Moves `part` if it exists. Each move is synced, so that the order of the moves survives a power loss.
fn move_part(part: &str, from: &Path, to: &Path) -> io::Result<()> {
    if from.join(part).exists() {
        fs::rename(from.join(part), to.join(part))?;
        durable::sync_dir(to)?;
        durable::sync_dir(from)?;
    }
    Ok(())
}

fn replaced(path: &Path, number: u32) -> PathBuf {
    path.join(format!("{REPLACED}{number}"))
}

/// The numbers of the `before-recover-N` directories in `path`.
fn numbers(path: &Path) -> io::Result<Vec<u32>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_prefix(REPLACED)?.parse::<u32>().ok()));
    }
    Ok(numbers)
}

/// Removes a file or a directory tree, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_tree::MemberId;

    use super::*;
    use crate::storage::{DataDir, LogOptions};

    const COMMAND: &str = "replace it";

    /// Every file with the checksum of its content.
    fn files(dir: &Path) -> BTreeMap<PathBuf, u32> {
        let mut found = BTreeMap::new();
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                found.extend(files(&path));
            } else {
                found.insert(path.clone(), crc32fast::hash(&fs::read(&path).unwrap()));
            }
        }
        found
    }

    async fn stopped(dir: &Path) {
        let data = DataDir::open(dir, MemberId(1), false, None).unwrap();
        let log = data.open_log(LogOptions { segment_bytes: 4096, ..LogOptions::default() }).unwrap();
        log.save_vote(bytes::Bytes::from_static(b"vote"), |_| {});
        log.close().await;
        data.set_joined(7, "1=a:1").unwrap();
        data.mark_stale_copy("a doubt").unwrap();
        fs::write(dir.join("log/00000002.log.tmp"), "spare").unwrap();
    }

    #[quorate_testkit::test]
    async fn reading_a_stopped_directory_modifies_nothing() {
        let dir = tempfile::tempdir().unwrap();
        stopped(dir.path()).await;
        let before = files(dir.path());

        let opened = StoppedDir::open(dir.path()).unwrap();
        assert_eq!(opened.open_log_read_only().unwrap().unwrap().state().vote.unwrap(), "vote");
        assert_eq!(opened.open_snapshots_read_only().ids().unwrap_or_default(), []);
        assert_eq!(opened.doubt(), Some("a doubt"));
        assert!(matches!(DataDir::open(dir.path(), MemberId(1), false, None), Err(DataDirError::OldCopy { .. })));

        assert_eq!(files(dir.path()), before);
    }

    #[quorate_testkit::test]
    async fn replacement_is_rolled_back_after_crash_at_any_step() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        stopped(path).await;
        let before = files(path);
        let own = || files(path).into_iter().filter(|(file, _)| !file.ends_with("lock")).collect::<BTreeMap<_, _>>();
        let expected: BTreeMap<_, _> = before.into_iter().filter(|(file, _)| !file.ends_with("lock")).collect();

        // Each crash point is the number of old entries moved out, and the number of new entries moved in.
        let new = [LOG, SNAPSHOTS, IDENTITY];
        let crash_points =
            (0..=PARTS.len()).map(|moved| (moved, 0)).chain((1..=new.len()).map(|moved_in| (PARTS.len(), moved_in)));
        for (moved, moved_in) in crash_points {
            let replaced = replaced(path, 1);
            fs::create_dir(&replaced).unwrap();
            fs::write(path.join(UNFINISHED), COMMAND).unwrap();
            for part in PARTS.iter().take(moved).filter(|part| path.join(part).exists()) {
                fs::rename(path.join(part), replaced.join(part)).unwrap();
            }
            for part in new.iter().take(moved_in) {
                fs::write(path.join(part), "new").unwrap();
            }
            assert!(matches!(StoppedDir::open(path), Err(DataDirError::Unfinished { .. })));

            StoppedDir::roll_back(path, COMMAND).unwrap();

            assert_eq!(own(), expected, "{moved} moved out, {moved_in} moved in");
        }
    }

    #[quorate_testkit::test]
    async fn rollback_resumes_after_crash_at_any_step() {
        for steps in 0.. {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path();
            stopped(path).await;
            fs::create_dir(replaced(path, 1)).unwrap();
            fs::write(replaced(path, 1).join(IDENTITY), "from an earlier recovery").unwrap();
            let own = || files(path).into_iter().filter(|(file, _)| !file.ends_with("lock")).collect::<Vec<_>>();
            let expected = own();
            fs::create_dir(replaced(path, 2)).unwrap();
            fs::write(path.join(UNFINISHED), COMMAND).unwrap();
            for part in PARTS {
                move_part(part, path, &replaced(path, 2)).unwrap();
            }
            fs::write(path.join(LOG), "new").unwrap();
            let mut left = 0..steps;
            let first = roll_back(path, || left.next().map(drop).ok_or(io::ErrorKind::Interrupted.into()));

            StoppedDir::roll_back(path, COMMAND).unwrap();

            assert_eq!(own(), expected, "after {steps} steps");
            if first.is_ok() {
                break;
            }
            assert!(steps < 100, "{first:?}");
        }
    }

    #[quorate_testkit::test]
    async fn replace_installs_the_new_state_and_keeps_the_old_files() {
        let dir = tempfile::tempdir().unwrap();
        stopped(dir.path()).await;
        let old = StoppedDir::open(dir.path()).unwrap();
        let new = old.begin_new(COMMAND).unwrap();
        new.open_log().unwrap().close().await;
        let identity = Identity { disk_id: new.disk_id(), ensemble_id: 8, ..old.identity().clone() };
        new.finish(&identity).unwrap();

        let replaced = old.replace(COMMAND).unwrap();

        assert_eq!(DataDir::open(dir.path(), MemberId(1), false, None).unwrap().identity().ensemble_id, 8);
        assert_eq!(StoppedDir::open(&replaced).unwrap().identity().ensemble_id, 7);
        assert!(!dir.path().join(RECOVERED).exists());
    }
}
