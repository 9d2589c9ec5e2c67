//! Finds the documents and contexts that Spring Boot would read, in its order of precedence.
//!
//! The files decide which profiles are active, and the profiles decide which files are read. So there are two passes,
//! and the first one reads only what does not depend on a profile.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use quorate_recipes::config::files::{self, Document};

use super::{
    keys::relaxed,
    location::{Kind, Location},
    sources::{Layer, Sources},
    value::read,
};
use crate::{Result, error::context};

const DEFAULT_LOCATIONS: &str = "optional:./;optional:./config/;optional:./config/*/";
/// Spring reads these keys before any file.
const BEFORE_FILES: [&str; 4] =
    ["spring.config.name", "spring.config.location", "spring.config.additionallocation", "spring.config.onnotfound"];

/// What one pass has found.
#[derive(Default)]
pub(super) struct Loaded {
    /// From the lowest precedence to the highest.
    pub(super) layers: Vec<Layer>,
    /// The profiles of every `spring.profiles.include`, those with the highest precedence first.
    pub(super) included: Vec<String>,
    /// The `zookeeper:` import, if there is one.
    pub(super) ensemble: Option<Location>,
    /// Keys that have no effect where they are.
    pub(super) ignored: Vec<String>,
}

/// A layer, and whether it is there because of a profile.
type Found = (Layer, bool);

pub(super) struct Loader<'a> {
    sources: &'a Sources,
    /// `None` in the first pass.
    profiles: Option<&'a [String]>,
    names: Vec<String>,
    ignores_missing: bool,
    /// Each file is read once, which also breaks a cycle of imports.
    visited: BTreeSet<PathBuf>,
    /// The documents so far, for the placeholders in imports.
    seen: Vec<Layer>,
    loaded: Loaded,
}

impl<'a> Loader<'a> {
    pub(super) fn load(sources: &'a Sources, profiles: Option<&'a [String]>) -> Result<Loaded> {
        let initial = sources.local(&[], false)?;
        let list = |key| read::<Vec<String>>(&initial, key);
        let on_not_found: Option<String> = read(&initial, "spring.config.on-not-found")?;
        let mut loader = Self {
            sources,
            profiles,
            names: list("spring.config.name")?.unwrap_or_else(|| vec!["application".into()]),
            ignores_missing: on_not_found.is_some_and(|action| action.eq_ignore_ascii_case("ignore")),
            visited: BTreeSet::new(),
            seen: Vec::new(),
            loaded: Loaded::default(),
        };
        let mut groups = match (list("spring.config.location")?, &sources.file) {
            (Some(entries), _) => loader.parse(&entries, Path::new("")),
            (None, Some(file)) => vec![Location::with_other_formats(file)],
            (None, None) => loader.parse(&[DEFAULT_LOCATIONS.into()], Path::new("")),
        };
        for key in ["spring.config.additional-location", "spring.config.import"] {
            groups.extend(loader.parse(&list(key)?.unwrap_or_default(), Path::new("")));
        }
        for group in groups {
            let found = loader.import(&[group], false)?;
            loader.loaded.layers.extend(found.into_iter().map(|(layer, _)| layer));
        }
        loader.loaded.included.splice(..0, list("spring.profiles.include")?.unwrap_or_default());
        Ok(loader.loaded)
    }

    /// Each entry is a group of locations, in which a later profile has precedence over a later location.
    fn parse(&self, entries: &[String], directory: &Path) -> Vec<Vec<Location>> {
        let location = |text: &str| {
            let mut location = Location::parse(text, directory);
            location.is_optional |= self.ignores_missing;
            location
        };
        let group = |entry: &String| match location(entry) {
            whole @ Location { kind: Kind::Ensemble(_), .. } => vec![whole],
            _ => entry.split(';').map(location).collect(),
        };
        entries.iter().filter(|entry| !entry.is_empty()).map(group).collect()
    }

    /// Reads the locations with all that they import, from the lowest precedence to the highest.
    fn import(&mut self, groups: &[Vec<Location>], is_conditional: bool) -> Result<Vec<Found>> {
        let mut found = Vec::new();
        let mut raised = Vec::new();
        for location in groups.iter().flatten() {
            for (layer, is_of_profile) in self.read(location, None, is_conditional)? {
                if is_of_profile { raised.push((layer, false)) } else { found.push((layer, false)) }
            }
        }
        let Some(profiles) = self.profiles else { return Ok(found) };
        for group in groups {
            if let [location @ Location { kind: Kind::Ensemble(address), .. }] = &group[..] {
                found.extend(self.contexts(location, address));
            }
            for profile in profiles {
                for location in group {
                    found.extend(self.read(location, Some(profile), true)?.into_iter().map(|(layer, _)| (layer, true)));
                }
            }
        }
        // Spring raises what these files import for a profile above the files of the profiles, by one level only.
        found.append(&mut raised);
        Ok(found)
    }

    fn read(&mut self, location: &Location, profile: Option<&str>, is_conditional: bool) -> Result<Vec<Found>> {
        let mut documents = Vec::new();
        match &location.kind {
            Kind::Tree(pattern) if profile.is_none() => {
                for directory in location.directories(pattern)? {
                    documents.push(files::read_tree(&directory)?);
                }
            }
            Kind::Unsupported(prefix) if profile.is_none() => {
                if !location.is_optional {
                    return Err(format!(
                        "cannot read the location that starts with `{prefix}:` (spring.config.import or \
                         spring.config.location); use a file, `configtree:` or `zookeeper:`, or prefix it with `optional:`"
                    )
                    .into());
                }
                self.loaded
                    .ignored
                    .push(format!("optional:{prefix}: in spring.config.import or spring.config.location"));
            }
            _ => {}
        }
        let is_required = !location.is_optional && profile.is_none() && matches!(location.kind, Kind::File(..));
        for (path, format) in location.files(&self.names, profile)? {
            if !is_required && !path.try_exists().unwrap_or(true) {
                continue;
            }
            if self.visited.insert(fs::canonicalize(&path).unwrap_or_else(|_| path.clone())) {
                documents.extend(files::read(&path, format)?);
            }
        }
        documents.retain(|document| match self.profiles {
            Some(profiles) => document.is_active(profiles),
            None => document.on_profile.is_empty(),
        });
        let mut found = Vec::new();
        for document in documents {
            found.extend(self.with_imports(document, is_conditional)?);
        }
        Ok(found)
    }

    fn with_imports(&mut self, document: Document, is_conditional: bool) -> Result<Vec<Found>> {
        let is_conditional = is_conditional || !document.on_profile.is_empty();
        let path = document.path.display();
        for setting in &document.settings {
            let key = relaxed(&setting.key);
            if is_conditional && key.starts_with("spring.profiles.include") {
                return Err(format!(
                    "spring.profiles.include ({path}:{}) is not allowed under a profile; use spring.profiles.group",
                    setting.line
                )
                .into());
            }
            if BEFORE_FILES.iter().any(|early| key.starts_with(early))
                || is_conditional && key.starts_with("spring.profiles.")
            {
                self.loaded.ignored.push(format!("{} in {path}", setting.key));
            }
        }
        self.seen.push(Layer::Document(document.clone()));
        let included = self.own_list(&document, "spring.profiles.include")?;
        self.loaded.included.splice(..0, included);
        let directory = document.path.parent().unwrap_or(Path::new(""));
        let imports = self.parse(&self.own_list(&document, "spring.config.import")?, directory);
        let imported = self.import(&imports, is_conditional);
        let mut found =
            imported.map_err(|error| context(format!("cannot import the settings that {path} lists"), error))?;
        found.insert(0, (Layer::Document(document), false));
        Ok(found)
    }

    /// The list that this document sets, with its placeholders resolved. Other sources add to it, and do not override it.
    fn own_list(&self, document: &Document, key: &str) -> Result<Vec<String>> {
        let mut own = document.clone();
        own.settings.retain(|setting| relaxed(setting.key.split('[').next().unwrap_or_default()) == key);
        if own.settings.is_empty() {
            return Ok(Vec::new());
        }
        // No variable overrides this spelling.
        own.settings.iter_mut().for_each(|setting| setting.key.insert_str(0, "own."));
        let config = self.sources.local(&[&self.seen[..], &[Layer::Document(own)]].concat(), false)?;
        Ok(read(&config, &format!("own.{key}"))?.unwrap_or_default())
    }

    /// The contexts of a `zookeeper:` import. Their names depend on keys that later files can set.
    fn contexts(&mut self, location: &Location, address: &str) -> Vec<Found> {
        if self.loaded.ensemble.replace(location.clone()).is_some() {
            return Vec::new();
        }
        let address = address.trim_start_matches("//");
        if let Some(start) = address.find('/') {
            return address[start..].split(';').map(|path| (Layer::Path(path.to_owned()), false)).collect();
        }
        let layers = Layer::contexts(self.profiles.unwrap_or_default());
        layers.map(|layer| (layer.clone(), matches!(layer, Layer::Context { profile: Some(_), .. }))).collect()
    }
}
