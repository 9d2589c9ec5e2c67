//! Reads one of the starter's keys.

use quorate_recipes::{
    Config,
    config::{Origin, Setting},
};
use serde::de::DeserializeOwned;

use crate::Result;

/// An empty value counts as unset.
pub(super) fn read<T: DeserializeOwned>(config: &Config, key: &str) -> Result<Option<T>> {
    let snapshot = config.snapshot();
    // Binding first records the use of the key.
    let bound = snapshot.get::<Option<T>>(key);
    if let Some(mistake) = snapshot.setting(key).as_ref().and_then(maven_property) {
        return Err(mistake.into());
    }
    match snapshot.setting(key).map(|setting| (setting.value, setting.origin)) {
        Some((Some(value), _)) if value.trim().is_empty() => Ok(None),
        Some((_, origin)) if is_literal(origin) => Ok(bound?),
        // These would be valid in a path or a namespace, and separate this replica from the others.
        Some((Some(value), origin)) if value.contains("${") => {
            Err(format!("cannot resolve a placeholder in {key} (from {origin}); set what it refers to").into())
        }
        _ => Ok(bound?),
    }
}

/// Describes a value, or an element of a comma-separated list, that Maven's build would have replaced.
pub(super) fn maven_property(Setting { key, raw, origin, .. }: &Setting<'_>) -> Option<String> {
    let is_property = |text: &str| text.len() > 2 && text.starts_with('@') && text.ends_with('@');
    (*raw)?.split(',').map(str::trim).any(|text| is_property(text) && !is_literal(origin)).then(|| {
        format!("{key} (from {origin}) is a Maven property such as @name@; replace it, because only Maven's build does")
    })
}

/// Whether the value is a file of a `configtree:`, such as a generated secret.
fn is_literal(origin: &Origin) -> bool {
    matches!(origin, Origin::File { line: 0, .. })
}
