//! The rules by which a layer of settings overrides the layers below it, as in Spring Boot.

use std::collections::{BTreeMap, btree_map};

use super::{
    key::{Key, Part, rank},
    snapshot::Entry,
};

/// Data that was probably meant as settings, but has no effect. Origins are in their displayed form.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ignored {
    /// Two nodes of one context, or two environment variables, set the same key.
    Shadowed {
        ignored: String,
        used: String,
    },
    TooDeep {
        path: String,
    },
    Document {
        path: String,
    },
}

impl Ignored {
    pub(super) fn log(&self) {
        match self {
            Self::Shadowed { ignored, used } => {
                tracing::warn!(ignored, used, "setting is defined twice and one definition is ignored; remove one");
            }
            Self::TooDeep { path } => tracing::warn!(path, "ignoring a setting whose key has more than 128 parts"),
            Self::Document { path } => {
                tracing::warn!(path, "node contains a document, which is not parsed; store one setting per node");
            }
        }
    }
}

/// The result of applying layers from the lowest to the highest.
#[derive(Default)]
pub(super) struct Layers {
    pub(super) entries: BTreeMap<Key, Entry>,
    pub(super) ignored: Vec<Ignored>,
}

impl Layers {
    /// Applies a higher layer. A list with bracketed indexes is replaced as a whole.
    pub(super) fn overlay(&mut self, entries: Vec<(Key, Entry)>) {
        let layer = self.without_duplicates(entries);
        self.remove_other_spellings(&layer);
        for key in layer.keys() {
            match key.list() {
                Some(list) => {
                    self.entries.remove(&list);
                    self.remove_elements(&list);
                }
                None => self.remove_elements(key),
            }
        }
        self.entries.extend(layer);
    }

    /// Keeps one entry for each key. As in Spring, the canonical spelling `max-amount` wins; otherwise the last one
    /// does.
    fn without_duplicates(&mut self, entries: Vec<(Key, Entry)>) -> BTreeMap<Key, Entry> {
        let mut layer = BTreeMap::new();
        for (key, mut entry) in entries {
            match layer.entry(key) {
                btree_map::Entry::Vacant(slot) => _ = slot.insert(entry),
                btree_map::Entry::Occupied(mut slot) => {
                    if rank(&entry.written) >= rank(&slot.get().written) {
                        entry = slot.insert(entry);
                    }
                    // Many environments set both `http_proxy` and `HTTP_PROXY`.
                    if entry.is_variable() && entry.raw == slot.get().raw {
                        continue;
                    }
                    let ignored = entry.origin.to_string();
                    let used = slot.get().origin.to_string();
                    self.ignored.push(Ignored::Shadowed { ignored, used });
                }
            }
        }
        layer
    }

    /// A map has one value for a name, with or without brackets.
    fn remove_other_spellings(&mut self, layer: &BTreeMap<Key, Entry>) {
        for (key, above) in layer {
            if let Some(key) = key.relaxed()
                && self.entries.get(&key).is_some_and(|below| below.names() == above.names())
            {
                self.entries.remove(&key);
            }
        }
        self.entries.retain(|key, below| {
            let above = key.relaxed().and_then(|key| layer.get(&key));
            above.is_none_or(|above| above.names() != below.names())
        });
    }

    fn remove_elements(&mut self, list: &Key) {
        // Indexes sort before names, so the elements are adjacent.
        let first = list.child(Part::Index(0));
        let is_element = |key: &Key| key.starts_with(list) && matches!(key.parts[list.parts.len()], Part::Index(_));
        while let Some((key, _)) = self.entries.range(&first..).next().filter(|(key, _)| is_element(key)) {
            let key = key.clone();
            self.entries.remove(&key);
        }
    }
}
