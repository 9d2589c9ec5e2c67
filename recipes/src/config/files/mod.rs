//! Reads settings from TOML, YAML and Java properties files. Requires the `config-files` feature.
//!
//! Most programs only need [`ConfigBuilder::defaults_file`](super::ConfigBuilder::defaults_file). This module is for
//! tools that import or inspect such files.
//!
//! ```
//! use quorate_recipes::config::files::{self, Format};
//!
//! let documents = files::parse("application.yml".as_ref(), b"db:\n  hosts: [a, b]", Format::Yaml)?;
//! let second = &documents[0].settings[1];
//! assert_eq!((&*second.key, &*second.value, second.line), ("db.hosts[1]", "b", 2));
//! # Ok::<_, files::FileError>(())
//! ```

pub(super) mod profiles;
pub(crate) mod properties;
mod toml;
pub(crate) mod tree;
mod yaml;

use std::{
    collections::BTreeMap,
    fmt, fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_common::text::{self, Undecodable};

use super::key::{Key, is_activation};

/// The maximum size of a file.
const FILE_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a file's keys and values. Nesting and aliases make them larger than the file.
const EXPANDED_BYTES_MAX: usize = 16 << 20;
const SETTINGS_MAX: usize = 100_000;
/// How deeply values and profile expressions can be nested.
pub(super) const DEPTH_MAX: usize = 64;
pub(super) const ON_PROFILE: &str = "spring.config.activate.on-profile";

/// The syntax of a settings file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// TOML.
    Toml,
    /// YAML, with documents separated by `---`.
    Yaml,
    /// Java properties, with documents separated by `#---`.
    Properties,
}

impl Format {
    /// The format that the extension of a file name indicates, in any case.
    pub fn of(path: &Path) -> Option<Self> {
        match &*path.extension()?.to_str()?.to_ascii_lowercase() {
            "toml" => Some(Self::Toml),
            "yml" | "yaml" => Some(Self::Yaml),
            "properties" => Some(Self::Properties),
            _ => None,
        }
    }
}

/// One document of a file. A later document overrides an earlier one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Document {
    /// The file.
    pub path: PathBuf,
    /// The profile expressions of `spring.config.activate.on-profile`. If there are any, the document is active only
    /// if one of them matches.
    pub on_profile: Vec<FileSetting>,
    /// The other settings, in the order of the file.
    pub settings: Vec<FileSetting>,
}

impl Document {
    /// Whether the document applies with these profiles.
    pub(crate) fn is_active(&self, profiles: &[String]) -> bool {
        let matches = |expression: &FileSetting| profiles::matches(&expression.value, profiles) == Some(true);
        self.on_profile.is_empty() || self.on_profile.iter().any(matches)
    }
}

/// A key and its value in a file.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileSetting {
    /// The full key, such as `db.hosts[0]`.
    pub key: String,
    /// The value as text.
    pub value: String,
    /// The line, counted from 1.
    pub line: usize,
}

// Values may be secret.
impl fmt::Debug for FileSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileSetting").field("key", &self.key).field("line", &self.line).finish_non_exhaustive()
    }
}

/// A settings file cannot be read or is invalid.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot read settings from {}{}: {message}", .path.display(), .line.map_or(String::new(), |line| format!(":{line}")))]
#[non_exhaustive]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// The line, counted from 1, if the problem is in one.
    pub line: Option<usize>,
    /// What is wrong, and how to correct it.
    pub message: String,
    source: Option<Arc<io::Error>>,
}

impl FileError {
    fn new(path: &Path, line: Option<usize>, message: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line, message: message.into(), source: None }
    }

    fn io(path: &Path, error: io::Error) -> Self {
        let message = match error.kind() {
            io::ErrorKind::NotFound => "the file does not exist; check the path".to_owned(),
            kind => format!("{kind}; check the path and its permissions"),
        };
        Self { source: Some(Arc::new(error)), ..Self::new(path, None, message) }
    }

    /// Whether the file does not exist.
    fn is_not_found(&self) -> bool {
        self.source.as_ref().is_some_and(|error| error.kind() == io::ErrorKind::NotFound)
    }
}

/// A problem in a line of a file.
pub(super) struct Problem {
    pub(super) line: usize,
    pub(super) message: String,
}

impl From<Undecodable> for Problem {
    fn from(Undecodable { line }: Undecodable) -> Self {
        Self { line, message: "the file is not valid text; save it as UTF-8".into() }
    }
}

fn problem<T>(line: usize, message: impl Into<String>) -> Result<T, Problem> {
    Err(Problem { line, message: message.into() })
}

/// Collects the settings of a file's documents, within the limits.
#[derive(Default)]
struct Collector {
    documents: Vec<Vec<FileSetting>>,
    count: usize,
    bytes: usize,
}

impl Collector {
    fn start_document(&mut self) {
        self.documents.push(Vec::new());
    }

    fn add(&mut self, key: String, value: String, line: usize) -> Result<(), Problem> {
        self.charge(1, key.len() + value.len(), line)?;
        if key.matches(['.', '[']).count() > DEPTH_MAX {
            let start: String = key.chars().take(40).collect();
            return problem(
                line,
                format!("the key that starts with {start:?} has more than {DEPTH_MAX} parts; shorten it"),
            );
        }
        self.documents.last_mut().expect("a document was started").push(FileSetting { key, value, line });
        Ok(())
    }

    fn charge(&mut self, count: usize, bytes: usize, line: usize) -> Result<(), Problem> {
        self.count += count;
        self.bytes += bytes;
        if self.count > SETTINGS_MAX || self.bytes > EXPANDED_BYTES_MAX {
            let limit = format!("{SETTINGS_MAX} settings or {} MiB", EXPANDED_BYTES_MAX >> 20);
            return problem(line, format!("the file expands to more than {limit}; use fewer settings or aliases"));
        }
        Ok(())
    }
}

/// Reads the documents of a file. Without a `format`, the file's extension selects it.
///
/// # Errors
/// Returns an error if the file cannot be read, its format is unknown, or [`parse`] fails.
pub fn read(path: &Path, format: Option<Format>) -> Result<Vec<Document>, FileError> {
    let format = format_of(path, format)?;
    parse(path, &read_bytes(path)?, format)
}

pub(super) fn format_of(path: &Path, format: Option<Format>) -> Result<Format, FileError> {
    let unknown = "unknown format; use the extension .toml, .yml, .yaml or .properties";
    format.or_else(|| Format::of(path)).ok_or_else(|| FileError::new(path, None, unknown))
}

pub(super) fn read_bytes(path: &Path) -> Result<Vec<u8>, FileError> {
    let mut bytes = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| FileError::io(path, error))?;
    Ok(bytes)
}

/// Parses the contents of a file, in UTF-8 or in UTF-16 with a byte-order mark. `path` only names the file. Empty
/// documents are omitted.
///
/// # Errors
/// Returns an error with the line if the contents are invalid or ambiguous, or if they exceed a limit.
pub fn parse(path: &Path, bytes: &[u8], format: Format) -> Result<Vec<Document>, FileError> {
    parse_with(path, bytes, format, |settings| document(path, settings))
}

/// Parses a file, and converts the entries of each document that has any.
pub(super) fn parse_with<T>(
    path: &Path,
    bytes: &[u8],
    format: Format,
    convert: impl Fn(Vec<FileSetting>) -> Result<T, Problem>,
) -> Result<Vec<T>, FileError> {
    if bytes.len() > FILE_BYTES_MAX {
        return Err(FileError::new(path, None, format!("it is larger than {} MiB; split it", FILE_BYTES_MAX >> 20)));
    }
    let documents = || {
        let mut collector = Collector::default();
        match format {
            Format::Toml => toml::collect(&normalize(&text::decode(bytes)?), &mut collector)?,
            Format::Yaml => yaml::collect(&normalize(&text::decode(bytes)?), &mut collector)?,
            Format::Properties => properties::collect(&normalize(&properties::decode(bytes)?), &mut collector)?,
        }
        let documents = collector.documents.into_iter().filter(|settings| !settings.is_empty());
        documents.map(convert).collect::<Result<_, _>>()
    };
    documents().map_err(|Problem { line, message }| FileError::new(path, Some(line), message))
}

/// Converts line endings to LF, and removes the end-of-file mark that some Windows tools append.
fn normalize(text: &str) -> String {
    text.trim_end_matches('\x1a').replace("\r\n", "\n").replace('\r', "\n")
}

/// Separates the activation from the settings. Of a repeated key, the last value is kept.
pub(super) fn document(path: &Path, all: Vec<FileSetting>) -> Result<Document, Problem> {
    let on_profile = Key::parse(ON_PROFILE);
    let last: BTreeMap<_, _> = all.iter().enumerate().map(|(at, setting)| (setting.key.clone(), at)).collect();
    let mut document = Document { path: path.to_owned(), on_profile: Vec::new(), settings: Vec::new() };
    for (_, setting) in all.into_iter().enumerate().filter(|(at, setting)| last[&setting.key] == *at) {
        let scope = Key::parse(&setting.key).scope();
        let line = setting.line;
        if scope == on_profile {
            for expression in setting.value.split(',').map(str::trim).filter(|text| !text.is_empty()) {
                if profiles::matches(expression, &[]).is_none() {
                    return problem(
                        line,
                        format!("invalid profile expression {expression:?}; write it like `a & (b | !c)`"),
                    );
                }
                document.on_profile.push(FileSetting { key: setting.key.clone(), value: expression.to_owned(), line });
            }
        } else if is_activation(&scope) {
            let next = "use spring.config.activate.on-profile instead";
            return problem(line, format!("{:?} is not supported; {next}", setting.key));
        } else {
            document.settings.push(setting);
        }
    }
    Ok(document)
}

/// The active documents of a file and of its siblings for each profile, such as `application-prod.yml`, from the lowest
/// precedence to the highest.
pub(super) fn read_active(path: &Path, profiles: &[String]) -> Result<Vec<Document>, FileError> {
    let default = ["default".to_owned()];
    let profiles = if profiles.is_empty() { &default } else { profiles };
    let mut documents = read(path, None)?;
    for profile in profiles {
        let mut name = path.file_stem().unwrap_or_default().to_owned();
        name.push(format!("-{profile}."));
        name.push(path.extension().unwrap_or_default());
        match read(&path.with_file_name(name), None) {
            Err(error) if error.is_not_found() => {}
            sibling => documents.extend(sibling?),
        }
    }
    documents.retain(|document| document.is_active(profiles));
    Ok(documents)
}

#[cfg(test)]
mod tests;
