//! Finds the changed keys that no [binding](super::usage) reads, for the replica's report.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{ConfigSnapshot, key::Key, report::UnboundKeys};

/// The total size of the unbound keys in a report.
const UNBOUND_BYTES_MAX: usize = 2048;

/// Follows the keys that have changed since the replica started, and that it does not bind.
pub(super) struct UnboundTracker {
    snapshot: Arc<ConfigSnapshot>,
    /// Each key with the revision at which it was seen to change.
    keys: BTreeMap<Key, u64>,
    /// Keys that changed up to this revision may be missing.
    since: u64,
}

impl UnboundTracker {
    pub(super) fn new(snapshot: Arc<ConfigSnapshot>) -> Self {
        Self { since: snapshot.revision(), snapshot, keys: BTreeMap::new() }
    }

    /// Takes in a snapshot that all live values have processed.
    pub(super) fn advance(&mut self, snapshot: Arc<ConfigSnapshot>) {
        let changed = snapshot.entries.diff(&self.snapshot.entries).map(|(key, ..)| Key::clone(key));
        self.keys.extend(changed.map(|key| (key, snapshot.revision())));
        // The revision decreases if the client moves to another ensemble.
        self.since = self.since.min(snapshot.revision());
        self.snapshot = snapshot;
    }

    /// Returns the most recently changed unbound keys that fit into a report, and forgets all other keys.
    pub(super) fn report(&mut self) -> Option<UnboundKeys> {
        let snapshot = &*self.snapshot;
        let mut keys = std::mem::take(&mut self.keys);
        let usage = snapshot.usage.as_deref().filter(|usage| usage.is_complete())?;
        keys.retain(|key, _| {
            snapshot.at(key).is_some_and(|entry| entry.origin.if_local().is_none()) && !usage.binds(key)
        });
        if !keys.is_empty() {
            let referrers =
                snapshot.entries.iter().filter_map(|(key, entry)| Some((key, entry.references.as_deref()?)));
            let referenced: BTreeSet<_> =
                referrers.filter(|(key, _)| usage.binds(key)).flat_map(|(_, references)| references).collect();
            keys.retain(|key, _| !key.prefixes().any(|scope| referenced.contains(&scope)));
        }
        let mut keys: Vec<_> = keys.into_iter().collect();
        keys.sort_by_key(|(_, revision)| std::cmp::Reverse(*revision));
        let mut listed = Vec::new();
        let mut bytes = 0;
        for (key, revision) in keys {
            let written = &snapshot.at(&key).expect("removed keys were dropped").written;
            bytes += written.len() + r#""","#.len();
            if bytes > UNBOUND_BYTES_MAX {
                self.since = self.since.max(revision);
                break;
            }
            listed.push(written.clone());
            self.keys.insert(key, revision);
        }
        Some(UnboundKeys { since: self.since, keys: listed })
    }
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
        tracker.report()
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
