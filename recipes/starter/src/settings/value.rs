//! Reads one of the starter's keys.

use quorate_recipes::Config;
use serde::de::DeserializeOwned;

use crate::Result;

/// An empty value counts as unset.
pub(super) fn read<T: DeserializeOwned>(config: &Config, key: &str) -> Result<Option<T>> {
    let snapshot = config.snapshot();
    // Binding first records the use of the key.
    let bound = snapshot.get::<Option<T>>(key);
    match snapshot.setting(key).map(|setting| (setting.value, setting.origin)) {
        Some((Some(value), _)) if value.trim().is_empty() => Ok(None),
        // These would be valid in a path or a namespace, and separate this replica from the others.
        Some((Some(value), origin)) if value.contains("${") => {
            Err(format!("cannot resolve a placeholder in {key} (from {origin}); set what it refers to").into())
        }
        Some((Some(value), origin)) if value.len() > 2 && value.starts_with('@') && value.ends_with('@') => {
            Err(format!(
                "{key} (from {origin}) is a Maven property such as @name@; replace it, because only Maven's build does"
            )
            .into())
        }
        _ => Ok(bound?),
    }
}
