//! Tracks which keys an application binds, so that its [report](super::report) can list changed keys that have no effect.
//!
//! A binding covers every key at and below its prefix, except those that the binder has found its type to ignore. A key
//! is therefore reported as unbound only if that is certain for the bindings so far.

use std::{
    collections::BTreeMap,
    sync::{PoisonError, RwLock},
};

use tokio::sync::Notify;

use super::key::{Key, Part};

/// An application that binds more prefixes, such as one for each user, reports no unbound keys.
pub(super) const PREFIXES_MAX: usize = 4096;

/// The structs and single values of a bound type by their keys, each with the keys below it that it reads.
pub(super) type Shape = BTreeMap<Key, Vec<Key>>;

/// The bindings of one `Config`, which all of its snapshots share.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// The latest shape of each type, by prefix. Unlike that of `parking_lot`, this lock keeps snapshots unwind safe.
    bindings: RwLock<BTreeMap<Key, BTreeMap<&'static str, Shape>>>,
    pub(super) changed: Notify,
}

impl Usage {
    pub(super) fn record(&self, prefix: &str, type_name: &'static str, shape: Shape) {
        let prefix = with_indexes(&Key::parse(prefix));
        let bindings = self.bindings.read().unwrap_or_else(PoisonError::into_inner);
        if bindings.len() > PREFIXES_MAX || bindings.get(&prefix).and_then(|types| types.get(type_name)) == Some(&shape)
        {
            return;
        }
        drop(bindings);
        self.bindings
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(prefix)
            .or_default()
            .insert(type_name, shape);
        self.changed.notify_one();
    }

    pub(super) fn is_complete(&self) -> bool {
        self.bindings.read().unwrap_or_else(PoisonError::into_inner).len() <= PREFIXES_MAX
    }

    pub(super) fn binds(&self, key: &Key) -> bool {
        let reads = |shape: &Shape| {
            let mut enclosing = key.prefixes().take(key.parts.len()).filter_map(|above| shape.get(&above));
            enclosing.all(|fields| fields.iter().any(|field| key.starts_with(field)))
        };
        let bindings = self.bindings.read().unwrap_or_else(PoisonError::into_inner);
        with_indexes(key).prefixes().filter_map(|prefix| bindings.get(&prefix)).flat_map(BTreeMap::values).any(reads)
    }
}

/// Makes `hosts.0` equal to `hosts[0]`.
fn with_indexes(key: &Key) -> Key {
    Key { parts: key.parts.iter().map(|part| part.index().map_or_else(|| part.clone(), Part::Index)).collect() }
}
