//! File operations with which faults copy or damage a data directory.

use std::{
    fs, io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use tracing::info;

use crate::machine;

/// The directory that holds the old disk of a sidecar.
pub(crate) fn old(id: u8) -> PathBuf {
    format!("old-{id}").into()
}

/// Copies a directory recursively.
pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() { copy(&entry.path(), &to)? } else { fs::copy(entry.path(), &to).map(drop)? }
    }
    Ok(())
}

/// Flips one bit in the first 64 KiB of a random file, which is the part most likely to hold data.
pub(crate) fn flip_a_bit(disk: &Path) -> io::Result<()> {
    let mut files: Vec<PathBuf> = Vec::new();
    let mut dirs = vec![disk.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                dirs.push(entry.path());
            } else if entry.metadata()?.len() > 0 {
                files.push(entry.path());
            }
        }
    }
    files.sort();
    let mut random = machine::random();
    let Some(path) = random.choice(&files) else { return Ok(()) };
    let file = fs::File::options().read(true).write(true).open(path)?;
    let offset = random.u64(..file.metadata()?.len().min(64 << 10));
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    info!(file = %path.display(), offset, "flipped a bit");
    file.write_all_at(&[byte[0] ^ 1 << random.u8(..8)], offset)?;
    Ok(())
}
