//! Reads a directory with one file for each setting, such as a mounted Kubernetes Secret.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use quorate_common::text;

use super::{DEPTH_MAX, Document, FILE_BYTES_MAX, FileError, FileSetting, SETTINGS_MAX, read_bytes};
use crate::config::{key::append, placeholders::escape};

/// Reads a directory as Spring's `configtree:` does. The path of each file is a key, and its content is the literal
/// value. Also returns the files that it has skipped because they are not text, such as key stores and dangling links.
/// If the directory `is_optional`, it also skips those that are unreadable or too large, which Spring reads only on demand.
///
/// # Errors
/// Returns an error if the directory or one of its files cannot be read, or if they exceed a limit.
pub fn read_tree(directory: &Path, is_optional: bool) -> Result<(Document, Vec<PathBuf>), FileError> {
    let mut settings = Vec::new();
    let mut skipped = Vec::new();
    collect(directory, "", is_optional, &mut settings, &mut skipped)?;
    Ok((Document { path: directory.to_owned(), on_profile: Vec::new(), settings }, skipped))
}

fn collect(
    directory: &Path,
    parent: &str,
    is_optional: bool,
    settings: &mut Vec<FileSetting>,
    skipped: &mut Vec<PathBuf>,
) -> Result<(), FileError> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    for entry in entries.map_err(|error| FileError::io(directory, error))? {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = entry.path();
        let key = append(parent, &name);
        if settings.len() + skipped.len() >= SETTINGS_MAX || key.matches('.').count() > DEPTH_MAX {
            return Err(FileError::new(&path, None, "there are too many files or levels; import a smaller directory"));
        }
        // Kubernetes keeps the real files in such directories, and links to them.
        if name.starts_with("..") {
            continue;
        }
        if path.is_dir() {
            collect(&path, &key, is_optional, settings, skipped)?;
            continue;
        }
        match read_value(&path) {
            Ok(Some(value)) => settings.push(FileSetting { key, value, line: 0 }),
            Err(error) if !is_optional => return Err(error),
            Ok(None) | Err(_) => skipped.push(path),
        }
    }
    Ok(())
}

/// Returns `None` if the path is not a text file.
fn read_value(path: &Path) -> Result<Option<String>, FileError> {
    if !path.is_file() {
        return Ok(None);
    }
    let bytes = read_bytes(path)?;
    let Ok(text) = text::decode(&bytes) else { return Ok(None) };
    if bytes.len() > FILE_BYTES_MAX {
        return Err(FileError::new(path, None, "it is too large for a setting; move it out of the directory"));
    }
    let line = text.strip_suffix('\n').filter(|line| !line.contains('\n'));
    Ok(Some(escape(line.map_or(&*text, |line| line.strip_suffix('\r').unwrap_or(line)))))
}
