//! Tracks which keys an application binds, so that its [report](super::report) can list changed keys that have no effect.
//!
//! A binding covers every key at and below its prefix, except those that the binder has found its type to ignore. A key
//! is therefore reported as unbound only if that is certain for the bindings so far.

use std::{
    collections::BTreeMap,
    sync::{PoisonError, RwLock},
};

use tokio::sync::Notify;

use super::key::{Key, Part, append};

/// An application that binds more prefixes, such as one for each user, reports no unbound keys.
pub(super) const PREFIXES_MAX: usize = 4096;

/// The structs and single values of a bound type by their keys, each with what it reads below that key.
pub(super) type Shape = BTreeMap<Key, Reads>;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Reads {
    pub(super) keys: Vec<Key>,
    /// The names of a struct's fields.
    pub(super) fields: &'static [&'static str],
}

/// The bindings of one `Config`, which all of its snapshots share.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// The latest binding of each type, by prefix. Unlike that of `parking_lot`, this lock keeps snapshots unwind safe.
    bindings: RwLock<BTreeMap<Key, BTreeMap<&'static str, Binding>>>,
    pub(super) changed: Notify,
}

#[derive(Debug)]
struct Binding {
    /// The prefix as the application spells it.
    written: String,
    shape: Shape,
    /// The sequence number of the snapshot that it has read.
    sequence: u64,
}

impl Usage {
    pub(super) fn record(&self, written: &str, type_name: &'static str, shape: Shape, sequence: u64) {
        let prefix = with_indexes(&Key::parse(written));
        let is_current =
            |known: &Binding| known.sequence > sequence || known.sequence == sequence && known.shape == shape;
        let bindings = self.bindings.read().unwrap_or_else(PoisonError::into_inner);
        let known = bindings.get(&prefix).and_then(|types| types.get(type_name));
        if bindings.len() > PREFIXES_MAX || known.is_some_and(is_current) {
            return;
        }
        drop(bindings);
        self.bindings
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(prefix)
            .or_default()
            .insert(type_name, Binding { written: written.to_owned(), shape, sequence });
        self.changed.notify_one();
    }

    pub(super) fn is_complete(&self) -> bool {
        self.bindings.read().unwrap_or_else(PoisonError::into_inner).len() <= PREFIXES_MAX
    }

    /// The sequence number of the latest snapshot from which a binding has read the key.
    pub(super) fn last_read(&self, key: &Key) -> Option<u64> {
        let reads = |Binding { shape, .. }: &&Binding| {
            let mut enclosing = key.prefixes().take(key.parts.len()).filter_map(|above| shape.get(&above));
            enclosing.all(|reads| reads.keys.iter().any(|field| key.starts_with(field)))
        };
        let bindings = self.bindings.read().unwrap_or_else(PoisonError::into_inner);
        let key = with_indexes(key);
        let covering = key.prefixes().filter_map(|prefix| bindings.get(&prefix)).flat_map(BTreeMap::values);
        covering.filter(reads).map(|binding| binding.sequence).max()
    }

    /// The prefixes and the fields below them, normalized and as written.
    pub(super) fn bound_keys(&self) -> BTreeMap<String, String> {
        let bindings = self.bindings.read().unwrap_or_else(PoisonError::into_inner);
        let keys = bindings.iter().flat_map(|(prefix, types)| types.values().flat_map(|binding| binding.keys(prefix)));
        keys.take(PREFIXES_MAX).map(|written| (Key::parse(&written).to_string(), written)).collect()
    }
}

impl Binding {
    fn keys(&self, prefix: &Key) -> impl Iterator<Item = String> {
        let fields = self.shape.iter().flat_map(|(key, reads)| {
            let below = key.parts.iter().skip(prefix.parts.len());
            let parent = below.fold(self.written.clone(), |parent, part| append(&parent, &part.to_string()));
            reads.fields.iter().map(move |field| append(&parent, &field.replace('_', "-")))
        });
        fields.chain([self.written.clone()])
    }
}

/// Makes `hosts.0` equal to `hosts[0]`.
fn with_indexes(key: &Key) -> Key {
    Key { parts: key.parts.iter().map(|part| part.index().map_or_else(|| part.clone(), Part::Index)).collect() }
}
