//! Crash-safe operations on the gateway's files in the data directory. They block, so call them off the runtime.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

use tempfile::NamedTempFile;

/// Replaces a file atomically, and creates its directory if needed. The change is durable after [`sync_parent`]. Only the
/// owner may read the file, because it can hold session passwords and the headers of checks.
pub(crate) fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let file = write_temporary(path, contents)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

/// Like [`replace`] in an existing directory, for contents that a power failure may lose or damage.
pub(crate) fn replace_unsynced(path: &Path, contents: &[u8]) -> io::Result<()> {
    write_temporary(path, contents)?.persist(path)?;
    Ok(())
}

/// A temporary file has mode 0600.
fn write_temporary(path: &Path, contents: &[u8]) -> io::Result<NamedTempFile> {
    let directory = path.parent().expect("the path was joined to a directory");
    let mut file = NamedTempFile::with_suffix_in(".tmp", directory)?;
    file.write_all(contents)?;
    Ok(file)
}

/// Whether a crash left this file behind during a replacement. Loading a directory must remove such files.
pub(crate) fn is_temporary(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "tmp")
}

/// Removes a file if it exists. The change is durable after [`sync_parent`].
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    or_missing(fs::remove_file(path))
}

/// Syncs the directory of a file, if that directory exists.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    // Windows cannot open a directory as a file.
    let Some(parent) = path.parent().filter(|_| cfg!(unix)) else { return Ok(()) };
    or_missing(File::open(parent).and_then(|parent| parent.sync_all()))
}

fn or_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_replaced_file_is_private_and_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("record.json");

        for replace in [replace, replace_unsynced] {
            fs::write(&path, "old and longer").unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
            replace(&path, b"new").unwrap();

            assert_eq!(fs::read(&path).unwrap(), b"new");
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        }
        assert!(is_temporary(write_temporary(&path, b"").unwrap().path()) && !is_temporary(&path));
    }
}
