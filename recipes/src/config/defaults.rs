//! The layers below the environment: values from the program and from files, and the positions of the contexts.

use std::fmt;
#[cfg(feature = "config-files")]
use std::path::PathBuf;

use serde_json::Value;

#[cfg(feature = "config-files")]
use super::files::{self, Document};
use super::{ConfigError, Origin, key::append, snapshot::Entry};

/// One source of defaults.
#[derive(Clone)]
pub(super) enum Defaults {
    /// A serialized value, or `None` if serialization failed.
    Value(Option<Value>),
    #[cfg(feature = "config-files")]
    File(PathBuf),
    #[cfg(feature = "config-files")]
    Document(Document),
    /// The path of a context, which overrides only the earlier sources.
    Context(String),
}

// Values may be secret.
impl fmt::Debug for Defaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value(_) => f.write_str("Value"),
            #[cfg(feature = "config-files")]
            Self::File(path) => path.fmt(f),
            #[cfg(feature = "config-files")]
            Self::Document(document) => document.path.fmt(f),
            Self::Context(path) => path.fmt(f),
        }
    }
}

/// The settings of all sources.
pub(super) struct Loaded {
    pub(super) entries: Vec<Entry>,
    /// The path and the layer of each context, with the highest precedence first.
    pub(super) contexts: Vec<(String, usize)>,
}

/// Reads all sources. Each source, and each active document of a file, is a layer above the earlier ones.
#[cfg_attr(not(feature = "config-files"), allow(unused_variables))]
pub(super) fn load(sources: &[Defaults], profiles: &[String]) -> Result<Loaded, ConfigError> {
    let mut layers = Vec::new();
    let mut contexts = Vec::new();
    for source in sources {
        match source {
            Defaults::Value(Some(value @ Value::Object(_))) => {
                let mut settings = Vec::new();
                flatten(String::new(), value, &mut settings);
                layers.push(settings);
            }
            Defaults::Value(other) => {
                // The serializer's error is omitted, because it may quote a secret.
                let reason = if other.is_some() { "they are not a struct or a map" } else { "serialization failed" };
                let message = format!("invalid defaults: {reason}; pass a struct or a map with string keys");
                return Err(ConfigError::Invalid { prefix: String::new(), message });
            }
            #[cfg(feature = "config-files")]
            Defaults::File(path) => layers.extend(files::read_active(path, profiles)?.iter().map(settings_of)),
            #[cfg(feature = "config-files")]
            Defaults::Document(document) => layers.push(settings_of(document)),
            Defaults::Context(path) => {
                contexts.insert(0, (path.clone(), layers.len()));
                layers.push(Vec::new());
            }
        }
    }
    let entries = layers.into_iter().enumerate().flat_map(|(layer, settings)| {
        settings.into_iter().map(move |(key, value, origin)| Entry::new(key, Ok(value.into()), origin, layer))
    });
    Ok(Loaded { entries: entries.collect(), contexts })
}

#[cfg(feature = "config-files")]
fn settings_of(document: &Document) -> Vec<(String, String, Origin)> {
    let origin = |line| Origin::File { path: document.path.clone(), line };
    document.settings.iter().map(|one| (one.key.clone(), one.value.clone(), origin(one.line))).collect()
}

fn flatten(key: String, value: &Value, settings: &mut Vec<(String, String, Origin)>) {
    let text = match value {
        Value::Null => return,
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(items) if items.is_empty() => String::new(),
        Value::Array(items) => {
            return (0..).zip(items).for_each(|(index, item)| flatten(format!("{key}[{index}]"), item, settings));
        }
        Value::Object(fields) => match (fields.len(), value["secs"].as_u64(), value["nanos"].as_u64()) {
            // A `Duration` becomes one value, so that one value can override it.
            (2, Some(secs), Some(0)) => format!("{secs}s"),
            (2, Some(secs), Some(nanos)) => format!("PT{secs}.{nanos:09}S"),
            _ => {
                for (name, field) in fields {
                    flatten(append_name(&key, name, field.is_object()), field, settings);
                }
                return;
            }
        },
    };
    settings.push((key, text, Origin::Default));
}

/// Appends the name of a map entry to a key. A name with dots needs brackets if there are settings below it.
pub(super) fn append_name(key: &str, name: &str, has_children: bool) -> String {
    if has_children && name.contains('.') { format!("{key}[{name}]") } else { append(key, name) }
}
