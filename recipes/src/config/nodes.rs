//! The nodes of one context, and the keys that they set.

use std::{collections::BTreeMap, sync::Arc};

use super::key::{Key, rank};
use crate::{mirror::Mirrored, shared_map::SharedMap};

/// Nodes by their paths.
pub(super) type Nodes = SharedMap<Arc<str>, Mirrored>;
/// The paths and nodes that stand for each key, whether or not they have a value.
pub(super) type KeyIndex<'a> = BTreeMap<Key, Vec<(&'a str, &'a Mirrored)>>;

/// A context such as `/config/orders`, with its own node and those below it.
#[derive(Clone)]
pub(super) struct Context {
    pub(super) path: String,
    pub(super) nodes: Nodes,
}

impl Context {
    pub(super) fn descendants(&self, path: &str) -> impl Iterator<Item = &str> + use<'_> {
        let prefix = format!("{path}/");
        self.nodes.iter_from(prefix.as_str()).map(|(path, _)| &**path).take_while(move |path| path.starts_with(&prefix))
    }

    pub(super) fn has_children(&self, path: &str) -> bool {
        self.descendants(path).next().is_some()
    }

    /// Whether a node sets a key. An empty node with children does not.
    pub(super) fn has_value(&self, path: &str, node: &Mirrored) -> bool {
        !node.data.is_empty() || !self.has_children(path)
    }

    /// The key of a node in its original spelling. `None` for the context node itself.
    pub(super) fn key_of(&self, path: &str) -> Option<String> {
        let below = path.strip_prefix(&self.path)?.strip_prefix('/')?;
        Some(below.replace('/', "."))
    }

    pub(super) fn index(&self) -> KeyIndex<'_> {
        let mut index = KeyIndex::new();
        for (path, node) in self.nodes.iter() {
            if let Some(written) = self.key_of(path) {
                index.entry(Key::parse(&written)).or_default().push((path, node));
            }
        }
        index
    }

    /// The spelling and the value of a key, given its nodes.
    pub(super) fn setting(&self, nodes: &[(&str, &Mirrored)]) -> Option<(String, String)> {
        let settings = nodes.iter().filter(|(path, node)| self.has_value(path, node));
        let settings = settings.filter_map(|(path, node)| Some((self.key_of(path)?, node)));
        let (written, node) = settings.max_by_key(|(written, _)| rank(written))?;
        Some((written, String::from_utf8_lossy(&node.data).into_owned()))
    }

    /// All keys and values, sorted by key.
    pub(super) fn settings(&self) -> Vec<(String, String)> {
        self.index().values().filter_map(|nodes| self.setting(nodes)).collect()
    }
}
