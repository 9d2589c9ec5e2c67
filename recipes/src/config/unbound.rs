//! Finds the keys whose values in the ensemble have no effect, for the replica's report.
//!
//! A changed key has no effect if no [binding](super::usage) reads it, or if none has read it since the change. A live
//! value reads every change, so the latter means that the application has read the key only at startup.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use super::{
    ConfigSnapshot, Origin, key::Key, nodes::Context, report::UnboundKeys, snapshot::Text, suggestions::Suggestions,
};
use crate::paths::join;

/// The total size of the unbound keys in a report, and separately of those that another context overrides. Both are
/// often intended, and can be many.
const UNBOUND_BYTES_MAX: usize = 2048;
/// The total size of the other keys in a report.
const INEFFECTIVE_BYTES_MAX: usize = 32 * 1024;
/// The number of unbound keys for which a report names the nearest key.
const SUGGESTIONS_MAX: usize = 16;

/// Follows the keys that the replica has not read since they changed, or since it started.
pub(super) struct UnboundTracker {
    snapshot: Arc<ConfigSnapshot>,
    keys: BTreeMap<Key, Change>,
    /// Unbound keys that changed up to this revision may have been forgotten.
    since: u64,
    /// The number of leading contexts of which none has been forgotten.
    complete: usize,
    suggestions: Suggestions,
}

struct Change {
    /// The revision at which the key was seen to change.
    revision: u64,
    /// The sequence number of the last snapshot that was seen to have an earlier value.
    after: u64,
    /// The value before the first change that was not read.
    in_use: Option<Text>,
}

impl UnboundTracker {
    pub(super) fn new(snapshot: Arc<ConfigSnapshot>) -> Self {
        let revision = snapshot.revision();
        let stored = snapshot.entries.iter().filter(|(_, entry)| entry.origin.if_local().is_none());
        let keys = stored
            .map(|(key, entry)| (Key::clone(key), Change { revision, after: 0, in_use: Some(entry.value.clone()) }));
        Self { since: 0, complete: usize::MAX, keys: keys.collect(), snapshot, suggestions: Suggestions::default() }
    }

    /// Takes in a snapshot that all live values have processed.
    pub(super) fn advance(&mut self, snapshot: Arc<ConfigSnapshot>) {
        let revision = snapshot.revision();
        let after = self.snapshot.history.sequence;
        for (key, earlier, _) in snapshot.entries.diff(&self.snapshot.entries) {
            let in_use = match self.keys.remove(&**key) {
                Some(unread) => unread.in_use,
                None => earlier.map(|entry| entry.value.clone()),
            };
            self.keys.insert(Key::clone(key), Change { revision, after, in_use });
        }
        // The revision decreases if the client moves to another ensemble.
        self.since = self.since.min(revision);
        self.snapshot = snapshot;
    }

    /// Returns the keys that have no effect and fit into a report, those of the latest edit first. Forgets those that
    /// have an effect, and the unbound ones that are far from fitting.
    pub(super) fn report(&mut self, contexts: &[Context]) -> Option<UnboundKeys> {
        let snapshot = &*self.snapshot;
        let mut changes: Vec<_> = std::mem::take(&mut self.keys).into_iter().collect();
        let usage = snapshot.usage.as_deref().filter(|usage| usage.is_complete())?;
        // The latest read of each scope through a placeholder.
        let mut referenced = BTreeMap::new();
        for (key, entry) in snapshot.entries.iter().take_while(|_| !changes.is_empty()) {
            let Some(references) = &entry.references else { continue };
            let read = usage.last_read(key);
            for scope in references.iter() {
                let latest = referenced.entry(scope).or_insert(read);
                *latest = read.max(*latest);
            }
        }
        let rank = |key: &Key| {
            let Origin::Node { path } = &snapshot.at(key)?.origin else { return None };
            contexts.iter().position(|context| path.starts_with(&join(&context.path, "")))
        };
        // After the latest edit, the shared context comes last, because it usually has keys for other applications.
        changes.sort_by_cached_key(|(key, change)| {
            (change.revision != snapshot.revision(), rank(key), Reverse(change.revision))
        });
        let mut report = UnboundKeys { complete: self.complete.min(contexts.len()), ..UnboundKeys::default() };
        let mut unbound_bytes = 0;
        let mut bytes = 0;
        let mut truncated = None;
        let mut fits = |size, revision| {
            bytes += size;
            if bytes > INEFFECTIVE_BYTES_MAX {
                truncated = truncated.max(Some(revision));
            }
            bytes <= INEFFECTIVE_BYTES_MAX
        };
        for (key, change) in changes {
            let entry = snapshot.at(&key);
            let written = entry.map_or_else(|| key.to_string(), |entry| entry.written.clone());
            let indirect = key.prefixes().filter_map(|scope| *referenced.get(&scope)?);
            match indirect.chain(usage.last_read(&key)).max() {
                None if entry.is_some_and(|entry| entry.origin.if_local().is_none()) => {
                    unbound_bytes += size(&written);
                    if unbound_bytes <= UNBOUND_BYTES_MAX {
                        report.keys.push(written);
                    } else {
                        report.since = report.since.max(change.revision);
                        report.complete = report.complete.min(rank(&key).unwrap_or(0));
                    }
                    // The others may fit later, because a replica that is starting has yet to bind most keys.
                    if unbound_bytes > INEFFECTIVE_BYTES_MAX {
                        self.since = self.since.max(change.revision);
                        self.complete = self.complete.min(rank(&key).unwrap_or(0));
                        continue;
                    }
                }
                Some(read) if read <= change.after && entry.map(|entry| &entry.value) != change.in_use.as_ref() => {
                    report.unread.extend(fits(size(&written), change.revision).then_some(written));
                }
                _ => continue,
            }
            self.keys.insert(key, change);
        }
        let mut overrides: Vec<_> =
            snapshot.entries.values().filter_map(|entry| Some((entry.overrides_node?, entry))).collect();
        overrides.sort_by_key(|(revision, _)| Reverse(*revision));
        let mut overriding_bytes = 0;
        for (revision, entry) in overrides {
            let key = &entry.written;
            match &entry.origin {
                Origin::Node { path } => {
                    overriding_bytes += size(key) + size(path);
                    if overriding_bytes > UNBOUND_BYTES_MAX {
                        report.since = report.since.max(revision);
                    } else {
                        report.overriding.insert(key.clone(), path.clone());
                    }
                }
                _ => report.overridden.extend(fits(size(key), revision).then(|| key.clone())),
            }
        }
        let nearest = self.suggestions.find(&report.keys[..report.keys.len().min(SUGGESTIONS_MAX)], usage);
        Some(UnboundKeys { since: self.since.max(report.since), nearest, truncated, ..report })
    }
}

fn size(key: &str) -> usize {
    key.len() + r#""","#.len()
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;
    use crate::config::{snapshot::tests::snapshot, usage::PREFIXES_MAX};

    /// The report of a replica that started without settings, and has run `bind` on these.
    fn report(settings: &[(&str, &str)], bind: impl FnOnce(&ConfigSnapshot)) -> Option<UnboundKeys> {
        let snapshot = ConfigSnapshot { usage: Some(Arc::default()), ..snapshot(settings) };
        bind(&snapshot);
        let mut tracker = UnboundTracker::new(Arc::default());
        tracker.advance(snapshot.into());
        tracker.report(&[])
    }

    #[test]
    fn only_keys_that_no_type_or_placeholder_reads_are_unbound() {
        #[derive(Deserialize)]
        #[expect(dead_code, reason = "only the shape matters")]
        struct Db {
            url: String,
            max_size: u32,
            idle_time: u32,
            levels: BTreeMap<String, String>,
            shards: BTreeMap<String, Shard>,
            replicas: Vec<Shard>,
        }
        #[derive(Deserialize)]
        #[expect(dead_code, reason = "only the shape matters")]
        struct Shard {
            host: String,
        }
        let bound = "db.maxSize db.idle.time db.levels.org db.levels.org.acme db.shards.eu.host db.replicas[0].host \
            region greeting limit ports.0";
        let unbound = "db.max-sise db.replicas[0].hots db.shards.eu.hots db.url.host dbs.url limit.max orphan stray";
        let mut settings: Vec<_> = bound.split(' ').chain(unbound.split(' ')).map(|key| (key, "1")).collect();
        settings.retain(|(key, _)| *key != "stray");
        settings.extend([("db.url", "${host}"), ("host", "${region}"), ("stray", "${orphan}")]);

        let report = report(&settings, |snapshot| {
            snapshot.bind::<Db>("db").unwrap();
            snapshot.get::<u32>("limit").unwrap();
            snapshot.get::<u32>("ports[0]").unwrap();
            snapshot.text("greeting").unwrap();
        });

        assert_eq!(report.unwrap().keys.join(" "), unbound);
    }

    #[test]
    fn keys_beyond_the_limits_are_unknown() {
        let keys: Vec<_> = (0..1000).map(|n| format!("key{n}")).collect();
        let settings: Vec<_> = keys.iter().map(|key| (key.as_str(), "1")).collect();

        let cut = report(&settings, |_| {}).unwrap();

        assert_eq!(cut.since, 1);
        assert!(
            (UNBOUND_BYTES_MAX - 20..=UNBOUND_BYTES_MAX + 1).contains(&serde_json::json!(cut.keys).to_string().len())
        );
        assert_eq!(report(&[], |snapshot| (0..=PREFIXES_MAX).for_each(|n| _ = snapshot.text(&n.to_string()))), None);
    }
}
