//! Counts, for each wait queue, the holders whose sessions have expired in quick succession.
//!
//! Work that kills its process is handed to the next replica within milliseconds. Every server applies the expiries, so
//! the next holder can learn of them with its turn, even if it was not waiting yet. The counts are not replicated.

use std::collections::{BTreeMap, HashMap};

use quorate_proto::queue::Label;
use quorate_tree::{Change, Command, Op, Tree};

/// A second crash counts as a repetition within this time. Later ones have twice as long, because holders then wait.
const REPEATED_WITHIN_MS: i64 = 60_000;
/// The limit on the size of the remembered paths. Further queues are not counted.
const BYTES_MAX: usize = 2 << 20;
/// The memory of an entry in addition to its path.
const ENTRY_BYTES: usize = 64;

/// The recent crashes, by the path of their queue.
#[derive(Debug, Default)]
pub(super) struct Crashes {
    queues: HashMap<String, Streak>,
    /// The timestamp of the latest command.
    now_ms: i64,
    bytes: usize,
    pruned_ms: i64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Streak {
    count: u32,
    last_ms: i64,
}

impl Crashes {
    /// Records the holders that a command has removed by expiring their session.
    pub(super) fn apply(&mut self, command: &Command, changes: &[Change], tree: &Tree) {
        self.now_ms = command.stamp_ms;
        if !matches!(command.op, Op::ExpireSession { .. }) {
            return;
        }
        self.prune();
        // A session's nodes are deleted oldest first.
        let mut oldest = BTreeMap::new();
        for change in changes {
            if let Change::Deleted { path, .. } = change
                && let Some((queue, name)) = path.rsplit_once('/')
                && let Some(position) = position(name)
            {
                oldest.entry(queue).or_insert(position);
            }
        }
        for (queue, own) in oldest {
            let was_first = tree.ephemeral_children(queue).filter_map(position).all(|other| other > own);
            if was_first && (self.bytes < BYTES_MAX || self.queues.contains_key(queue)) {
                let streak = Streak { count: self.of(queue).0 + 1, last_ms: self.now_ms };
                if self.queues.insert(queue.to_owned(), streak).is_none() {
                    self.bytes += queue.len() + ENTRY_BYTES;
                }
            }
        }
    }

    /// The number of recent crashes in a queue, and the milliseconds since the last one.
    pub(super) fn of(&self, queue: &str) -> (u32, u32) {
        let streak = self.queues.get(queue).filter(|streak| streak.is_recent(self.now_ms));
        streak.map_or((0, 0), |streak| (streak.count, (self.now_ms - streak.last_ms).max(0) as u32))
    }

    fn prune(&mut self) {
        if self.now_ms.abs_diff(self.pruned_ms) > REPEATED_WITHIN_MS as u64 {
            self.queues.retain(|_, streak| streak.is_recent(self.now_ms));
            self.bytes = self.queues.keys().map(|queue| queue.len() + ENTRY_BYTES).sum();
            self.pruned_ms = self.now_ms;
        }
    }
}

impl Streak {
    /// The leader's clock can also be set back.
    fn is_recent(self, now_ms: i64) -> bool {
        (now_ms - self.last_ms).abs() < REPEATED_WITHIN_MS * i64::from(self.count.min(2))
    }
}

/// The sort key of a contender of a lock or election.
fn position(name: &str) -> Option<&str> {
    Label::LOCK.contender(name).map(|(_, key)| key)
}
