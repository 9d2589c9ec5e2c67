//! Follows `--services-dir`: each TOML file defines one instance, and each JSON file any number in Consul's format.
//!
//! An instance is removed only when its file is gone or defines another one. A file that cannot be read or parsed, and a
//! directory that cannot be listed, keep the last good definitions and raise a warning.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_sidecar::internal::spawn_blocking;
use tokio::time::sleep;

use super::{
    Registrar,
    definition::{Definition, Key, Spec},
    file::{self, FILE_BYTES_MAX},
    record::{Origin, Record},
    table::Command,
};
use crate::{
    ApiError,
    checks::Trust,
    consul::{self, AgentFile},
};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Some editors save a file by deleting and recreating it, so a missing file is looked for again after this time.
const RECHECK_AFTER: Duration = Duration::from_millis(250);
/// Files with these endings were probably meant as definitions.
const MISNAMED: [&str; 5] = [".json.txt", ".yaml", ".yml", ".hcl", ".toml.txt"];
/// The problems that the status shows.
const PROBLEMS_SHOWN: usize = 5;

/// The contents of each file by name.
type Listing = BTreeMap<String, io::Result<Vec<u8>>>;

/// The last good definitions of a file.
#[derive(Default)]
struct Loaded {
    /// The instance of a TOML file, or the restored instances of any file.
    specs: Vec<Arc<Spec>>,
    /// The contents of a JSON file, whose instances also depend on the other JSON files.
    agent_file: Option<AgentFile>,
    /// `None` if the definitions were restored.
    bytes: Option<Vec<u8>>,
}

struct Files {
    registrar: Registrar,
    directory: PathBuf,
    good: BTreeMap<String, Loaded>,
    /// The file and the definition that each instance's task has received.
    applied: BTreeMap<Key, (String, Arc<Spec>)>,
    /// Whether a JSON file has not been valid since the start. It may define a check of any service.
    has_unread_json: bool,
}

/// Runs until it is dropped. `restored` are the records from before a restart.
pub(super) async fn follow(registrar: Registrar, directory: PathBuf, restored: Vec<Record>) {
    let host = registrar.shared.gateway.host().clone();
    let mut files =
        Files { registrar, directory, good: BTreeMap::new(), applied: BTreeMap::new(), has_unread_json: false };
    for Record { origin, spec, .. } in restored {
        if let Origin::File(name) = origin {
            files.good.entry(name.clone()).or_default().specs.push(spec.clone());
            files.applied.insert(spec.key(), (name, spec));
        }
    }
    let mut reported = Vec::new();
    loop {
        let problems = match files.list().await {
            Ok(listing) => [files.parse(listing).await, files.apply()].concat(),
            Err(error) => vec![format!(
                "failed to list {}: {error}; keeping its instances and retrying",
                files.directory.display()
            )],
        };
        for problem in problems.iter().filter(|problem| !reported.contains(*problem)) {
            tracing::warn!(problem, "failed to apply --services-dir");
        }
        let mut shown = problems[..problems.len().min(PROBLEMS_SHOWN)].join("; ");
        if problems.len() > PROBLEMS_SHOWN {
            shown += &format!("; {} more problems are in the log", problems.len() - PROBLEMS_SHOWN);
        }
        host.set_warning("service files", (!problems.is_empty()).then_some(shown));
        reported = problems;
        sleep(POLL_INTERVAL).await;
    }
}

impl Files {
    async fn list(&self) -> io::Result<Listing> {
        let read = async || {
            let directory = self.directory.clone();
            spawn_blocking(move || read_directory(&directory)).await?
        };
        let listing = read().await?;
        if self.good.keys().all(|name| listing.contains_key(name)) {
            return Ok(listing);
        }
        sleep(RECHECK_AFTER).await;
        read().await
    }

    /// Updates the good definitions, and returns the problems.
    async fn parse(&mut self, listing: Listing) -> Vec<String> {
        self.good.retain(|name, _| listing.contains_key(name));
        self.has_unread_json = false;
        let mut problems = Vec::new();
        for (name, contents) in listing {
            let parsed = match contents {
                Ok(bytes) if self.good.get(&name).is_some_and(|good| good.bytes.as_ref() == Some(&bytes)) => continue,
                Ok(bytes) => self.load(&name, bytes).await,
                Err(error) if error.raw_os_error().is_some() => Err(format!("{error}; make the file readable")),
                Err(error) => Err(error.to_string()),
            };
            match parsed {
                Ok(good) => drop(self.good.insert(name, good)),
                Err(error) => {
                    self.has_unread_json |=
                        is_json(&name) && self.good.get(&name).is_none_or(|good| good.bytes.is_none());
                    let kept = if self.good.contains_key(&name) { " (the last good definition stays)" } else { "" };
                    problems.push(format!("cannot load service file {:?}: {error}{kept}", self.directory.join(name)));
                }
            }
        }
        problems
    }

    async fn load(&self, name: &str, bytes: Vec<u8>) -> Result<Loaded, String> {
        let surroundings = self.registrar.surroundings();
        if is_json(name) {
            let text = file::text(&bytes).map_err(|error| error.to_string())?;
            let agent_file =
                AgentFile::parse(&text, &surroundings).await.map_err(|error| printable(&error.to_string()))?;
            return Ok(Loaded { specs: Vec::new(), agent_file: Some(agent_file), bytes: Some(bytes) });
        }
        let spec = self.admit(file::load(&bytes, &surroundings).await.map_err(|error| error.to_string())?)?;
        Ok(Loaded { specs: vec![spec], agent_file: None, bytes: Some(bytes) })
    }

    fn admit(&self, spec: Spec) -> Result<Arc<Spec>, String> {
        self.registrar.shared.prober.admit(&spec.checks, Trust::File).map_err(|error| error.to_string())?;
        Ok(Arc::new(spec))
    }

    fn validate_consul(&self, definition: Definition) -> Result<Arc<Spec>, String> {
        let checks = definition.checks.len();
        let translate = |error| ApiError::from(error).rename_field(|field| consul::consul_field(field, checks));
        self.admit(definition.validate(Trust::File).map_err(|error| translate(error).to_string())?)
    }

    /// The instances of the JSON files, each with its file. A service with an error keeps its last good definition.
    fn merge_json(&self, problems: &mut Vec<String>) -> Vec<(String, Arc<Spec>)> {
        let files: Vec<_> =
            self.good.iter().filter_map(|(name, good)| Some((&**name, good.agent_file.as_ref()?))).collect();
        let services = AgentFile::merge(&files, |name, error| {
            problems.push(format!("a check in {:?} is ignored: {}", self.directory.join(name), printable(error)));
        });
        let applied = self.applied.values().filter(|(name, _)| is_json(name));
        let applied: BTreeMap<_, _> = applied.map(|old| (consul::consul_id(&old.1.instance), old)).collect();
        let loses_check =
            |old: &Spec, new: &Spec| old.checks.iter().any(|check| new.checks.iter().all(|other| other.id != check.id));
        let mut specs = Vec::new();
        for (id, service) in services {
            let old = applied.get(id).copied();
            // A restored instance stays as it is until its file is valid.
            if old.and_then(|(name, _)| self.good.get(name)).is_some_and(|good| good.bytes.is_none()) {
                continue;
            }
            match service.definition.map_err(str::to_owned).and_then(|definition| self.validate_consul(definition)) {
                Ok(new) if self.has_unread_json && old.is_some_and(|(_, old)| loses_check(old, &new)) => {
                    specs.extend(old.cloned());
                }
                Ok(new) => specs.push((service.file.to_owned(), new)),
                Err(error) => {
                    let path = self.directory.join(service.file);
                    let error = printable(&error);
                    let kept = if old.is_some() { " (the last good definition stays)" } else { "" };
                    problems.push(format!("cannot load service {id:?} from {path:?}: {error}{kept}"));
                    specs.extend(old.cloned());
                }
            }
        }
        specs
    }

    /// Sends the differences to the tasks of the instances, and returns the problems.
    fn apply(&mut self) -> Vec<String> {
        let mut problems = Vec::new();
        let merged = self.merge_json(&mut problems);
        let mut wanted = BTreeMap::new();
        // A file keeps its instance when a copy of it appears.
        let is_applied = |name: &String, spec: &Spec| self.applied.get(&spec.key()).is_some_and(|(by, _)| by == name);
        let specs = self.good.iter().flat_map(|(name, good)| good.specs.iter().map(move |spec| (name, spec)));
        let specs = specs.chain(merged.iter().map(|(name, spec)| (name, spec)));
        let (first, rest): (Vec<_>, Vec<_>) = specs.partition(|(name, spec)| is_applied(name, spec));
        for (name, spec) in first.into_iter().chain(rest) {
            match wanted.entry(spec.key()) {
                Entry::Vacant(entry) => drop(entry.insert((name.clone(), spec.clone()))),
                Entry::Occupied(other) => problems.push(format!(
                    "service file {:?} is ignored: {:?} defines the same instance; give one of them another `id`",
                    self.directory.join(name),
                    other.get().0
                )),
            }
        }
        self.applied.retain(|key, _| {
            wanted.contains_key(key) || self.registrar.send(key.clone(), Command::RemoveFile).is_err()
        });
        for (key, file) in wanted {
            if self.applied.get(&key) == Some(&file) {
                continue;
            }
            let record = Record::new(Origin::File(file.0.clone()), file.1.clone());
            match self.registrar.send(key.clone(), Command::Stage(record.into())) {
                Ok(()) => drop(self.applied.insert(key, file)),
                Err(error) => problems.push(format!("service file {:?}: {error}", self.directory.join(file.0))),
            }
        }
        problems
    }
}

fn is_json(name: &str) -> bool {
    name.to_ascii_lowercase().ends_with(".json")
}

/// Errors quote keys from a file, and end up in terminals.
fn printable(error: &str) -> String {
    error.replace(char::is_control, " ")
}

fn read_directory(directory: &Path) -> io::Result<Listing> {
    let mut listing = Listing::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let lower_case = name.to_ascii_lowercase();
        // Editors' lock files and the internal links of a Kubernetes volume start with a dot.
        if name.starts_with('.') {
            continue;
        } else if lower_case.ends_with(".toml") || is_json(&name) {
            listing.insert(name, read_file(&entry.path()));
        } else if MISNAMED.iter().any(|ending| lower_case.ends_with(ending)) {
            listing.insert(
                name,
                Err(io::Error::other(
                    "the format is not supported; save it as a .toml file, or as a .json file in Consul's format",
                )),
            );
        }
    }
    Ok(listing)
}

/// Reads at most one byte more than the limit.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a named pipe would block.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file; replace or remove it"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}
