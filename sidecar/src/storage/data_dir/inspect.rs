//! Reads the identity and marker files of a data directory, and rejects contents that a member must not start with.
//! Nothing here writes.

use std::{fs, io, path::Path};

use super::{
    BACKUP, DIVERGED, DataDirError, IDENTITY, LOCK, LOG, OLD_COPY, REMOVED, SNAPSHOTS, SUPERSEDED, UNFINISHED,
};
use crate::storage::{
    durable,
    identity::Identity,
    quarantine::{QUARANTINE, QUARANTINING, REPLACES_LOST},
    saved_addresses::{MEMBERSHIP, UPSTREAMS},
};

/// Entries that a file system may create in its root automatically.
pub(super) const FILE_SYSTEM_ENTRIES: [&str; 3] = ["lost+found", "aquota.user", "aquota.group"];

/// Validates the directory and returns its identity, or `None` if it has none yet. Writes nothing.
pub(super) fn examine(dir: &Path, from_backup: Option<&str>) -> Result<Option<Identity>, DataDirError> {
    if dir.join(QUARANTINING).exists() {
        // An interrupted quarantine is about to be completed, which leaves the directory empty.
        return Ok(None);
    }
    refuse_marked(dir, from_backup)?;
    let identity = read_identity(dir)?;
    if identity.is_none() {
        refuse_content(dir)?;
    }
    Ok(identity)
}

fn refuse_marked(path: &Path, from_backup: Option<&str>) -> Result<(), DataDirError> {
    let dir = path.to_owned();
    if let Some(command) = read_text(&path.join(UNFINISHED))? {
        return Err(DataDirError::Unfinished { dir, command });
    }
    if let Some(successor) = read_text(&path.join(SUPERSEDED))? {
        return Err(DataDirError::Superseded { dir, successor });
    }
    if path.join(REMOVED).exists() {
        return Err(DataDirError::Removed { dir });
    }
    if let Some(reason) = read_text(&path.join(DIVERGED))? {
        return Err(DataDirError::Diverged { dir, reason });
    }
    let Some(reason) = read_text(&path.join(OLD_COPY))? else { return Ok(()) };
    // If the directory was marked stale after it resumed from this backup, it has been replaced by a copy again.
    let is_new_backup = from_backup.is_some() && read_text(&path.join(BACKUP))?.as_deref() != from_backup;
    if is_new_backup { Ok(()) } else { Err(DataDirError::OldCopy { dir, reason }) }
}

/// Reads a small text file, or returns `None` if it does not exist.
pub(in crate::storage) fn read_text(path: &Path) -> Result<Option<String>, DataDirError> {
    match fs::read(path) {
        Ok(text) => Ok(Some(String::from_utf8_lossy(&text).trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(DataDirError::Io { action: "reading", path: path.to_owned(), source }),
    }
}

pub(in crate::storage) fn read_identity(dir: &Path) -> Result<Option<Identity>, DataDirError> {
    let file = dir.join(IDENTITY);
    match fs::read(&file) {
        Ok(bytes) => Identity::decode(&bytes).map(Some).map_err(|source| DataDirError::Identity { file, source }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(DataDirError::Io { action: "reading", path: file, source }),
    }
}

/// Rejects a directory without an identity file, unless it holds only harmless entries, such as the leftovers of an
/// interrupted first start or files that the file system created.
fn refuse_content(dir: &Path) -> Result<(), DataDirError> {
    let unfinished = durable::unfinished(Path::new(IDENTITY));
    let names = names(dir)?;
    if names.iter().any(|name| name == IDENTITY) {
        // Another process has just created the identity file and holds the lock.
        return Ok(());
    }
    for name in names {
        let dir = dir.to_owned();
        return Err(match name.as_str() {
            LOCK if is_own_lock(&dir.join(LOCK)) => continue,
            name if FILE_SYSTEM_ENTRIES.contains(&name) || Path::new(name) == unfinished => continue,
            QUARANTINE | REPLACES_LOST | MEMBERSHIP | UPSTREAMS => continue,
            // The gateway's records, which do not depend on the replica.
            "registrations" | "lock-sessions" => continue,
            LOG | SNAPSHOTS => DataDirError::IdentityLost { dir, name },
            name if is_half_copied(name) => DataDirError::HalfCopied { dir, name: name.to_owned() },
            name if durable::is_hidden(name.as_ref()) => continue,
            // After a quarantine, the directory is known to be this member's, so unrelated entries are tolerated.
            _ if dir.join(REPLACES_LOST).exists() => continue,
            _ => DataDirError::Foreign { dir, name },
        });
    }
    Ok(())
}

/// Rejects a directory that is not empty, even if its entries were left by a member.
pub(in crate::storage) fn refuse_all_content(dir: &Path) -> Result<(), DataDirError> {
    let is_ignored = |name: &str| {
        FILE_SYSTEM_ENTRIES.contains(&name)
            || name == LOCK && is_own_lock(&dir.join(LOCK))
            || durable::is_hidden(name.as_ref()) && !is_half_copied(name)
    };
    match names(dir)?.into_iter().find(|name| !is_ignored(name)) {
        Some(name) => Err(DataDirError::NotEmpty { dir: dir.to_owned(), name }),
        None => Ok(()),
    }
}

/// Whether [`DirLock`](super::DirLock) could have created the file: it is empty or holds a process id. The file is
/// never synced, so a power loss can replace any of its bytes with zeros.
pub(in crate::storage) fn is_own_lock(file: &Path) -> bool {
    // Reading a pipe could block forever, and a process id has far fewer than 32 digits.
    let is_small = fs::metadata(file).is_ok_and(|file| file.is_file() && file.len() < 32);
    is_small
        && fs::read(file).is_ok_and(|text| text.trim_ascii_end().iter().all(|byte| matches!(byte, 0 | b'0'..=b'9')))
}

/// Whether `name` is the temporary file of an interrupted copy. Tools such as rsync write `.identity.Xy12Zz` first.
fn is_half_copied(name: &str) -> bool {
    let copied = name.strip_prefix('.').and_then(|name| name.split_once('.'));
    copied.is_some_and(|(name, _)| [LOCK, IDENTITY, DIVERGED, OLD_COPY, BACKUP].contains(&name))
}

pub(super) fn is_empty(dir: &Path) -> Result<bool, DataDirError> {
    Ok(!dir.exists() || names(dir)?.iter().all(|name| durable::is_hidden(name.as_ref())))
}

pub(super) fn names(dir: &Path) -> Result<Vec<String>, DataDirError> {
    let failed = |source| DataDirError::Io { action: "listing", path: dir.to_owned(), source };
    let entries = fs::read_dir(dir).map_err(failed)?;
    entries.map(|entry| Ok(entry.map_err(failed)?.file_name().to_string_lossy().into_owned())).collect()
}
