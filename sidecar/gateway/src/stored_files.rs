//! Crash-safe operations on the gateway's files in the data directory. They block, so call them off the runtime.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

/// The extension of a file that is still being written.
pub(crate) const TEMPORARY: &str = "tmp";

/// Replaces a file atomically, and creates its directory if needed. The change is durable after [`sync_parent`]. Only the
/// owner may read the file, because it can hold session passwords and the headers of checks.
pub(crate) fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let temporary = path.with_extension(TEMPORARY);
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.write(true).create(true).truncate(true).open(&temporary)?;
    file.write_all(contents)?;
    file.sync_all()?;
    fs::rename(temporary, path)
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
