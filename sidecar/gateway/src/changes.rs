//! Remembers which items of a view have changed recently, so that a reader receives only those.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

/// A reader that is further behind receives the whole list.
const KEYS_MAX: usize = 128;

/// The keys of the items that have changed last, up to one snapshot.
#[derive(Clone, Debug)]
pub(crate) struct ChangeLog {
    /// Random, so that a cursor means nothing to another view or process.
    id: u64,
    /// The number of changes, including the forgotten ones.
    count: usize,
    keys: VecDeque<Arc<str>>,
}

impl ChangeLog {
    pub(crate) fn new() -> Self {
        Self { id: rand::random(), count: 0, keys: VecDeque::new() }
    }

    /// Returns the log of the next snapshot.
    pub(crate) fn followed_by(&self, changed: &[&str]) -> Self {
        let added = &changed[changed.len().saturating_sub(KEYS_MAX)..];
        let kept = self.keys.iter().skip((self.keys.len() + added.len()).saturating_sub(KEYS_MAX));
        let keys = kept.cloned().chain(added.iter().map(|&key| key.into())).collect();
        Self { id: self.id, count: self.count + changed.len(), keys }
    }

    pub(crate) fn cursor(&self) -> String {
        format!("{:x}-{}", self.id, self.count)
    }

    /// Returns the keys that have changed since `cursor`, or `None` if they are not known.
    pub(crate) fn since(&self, cursor: &str) -> Option<BTreeSet<&str>> {
        let (_, count) = cursor.split_once('-').filter(|(id, _)| u64::from_str_radix(id, 16) == Ok(self.id))?;
        let missed = self.count.checked_sub(count.parse().ok()?)?;
        let first = self.keys.len().checked_sub(missed)?;
        Some(self.keys.range(first..).map(|key| &**key).collect())
    }
}
