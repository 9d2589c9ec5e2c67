//! Locks and elections with their wait queues.
//!
//! Unless it belongs to a job or an election, a lock is stuck in any of these cases:
//!
//! - Its first waiter has waited for `stuck_after`.
//! - Its exclusive holder requested it that long ago, and at least three callers have given up waiting since, however
//!   long ago they did. Unless the holder is a single node of Quorate, six callers with one node each must give up.
//! - It has a waiter, and all its readers or holders of permits requested it that long ago.
//!
//! Callers with a wait of zero leave no trace, and are not counted.
//!
//! Curator's `LeaderSelector` and kazoo's `Election` have the same nodes as a lock. If no contender identifies its
//! kind, a path with the word `leader`, `leaders`, `election` or `elections` counts as an election.

use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate::{Admin, Client, EphemeralFilter, internal::queue::Single};
use quorate_recipes::{
    Result,
    inspect::{self, Access, Kind, Queue},
    internal::{is_job_lock, queues},
    lock::node_name,
    task::{self, TaskReport},
};
use quorate_tree::{QUEUE_CYCLE, name_of};
use serde::Serialize;

use super::{
    application::owner,
    problem::{Area, Problem, any_contains, count, millis, shell_word, unix_ms},
};

const DATA_BYTES_MAX: u32 = 4_096;
/// Other libraries let a contender store any data, which is shown as its name.
const NAME_CHARS_MAX: usize = 200;
/// An old holder is stuck once this many callers have given up behind it.
const TURNED_AWAY_MIN: u32 = 3;
/// Well past the first chance to wrap, and long before the ten digits of a sequence number run out.
const SEQUENCE_WARNING: u64 = 1_500_000_000;
const CONCURRENT_READS_MAX: usize = 64;
/// Some elections of other clients have the nodes of a mutex. Only the path can identify them.
const ELECTION_WORDS: [&str; 4] = ["leader", "leaders", "election", "elections"];

/// A lock or election that has at least one contender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
pub struct Lock {
    /// The path of the lock.
    pub path: String,
    /// `lock`, `election`, `read-write-lock`, `semaphore` or `job`.
    pub kind: &'static str,
    /// `stuck` if there is a problem, otherwise `held`.
    pub state: &'static str,
    /// Why the lock is stuck.
    pub problem: Option<Problem>,
    /// The number of holders.
    pub holders: usize,
    /// The number of waiters.
    pub waiters: usize,
    /// The holders or the leader, followed by the waiters in order.
    pub queue: Vec<Entry>,
}

/// A holder or a waiter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
pub struct Entry {
    /// The fencing token.
    pub token: u64,
    /// Whether it holds rather than waits.
    pub holds: bool,
    /// False for a holder that would not notice an eviction, such as one of Curator or kazoo. Expire its session instead.
    pub evictable: bool,
    /// `exclusive`, `shared` or `permits`.
    pub access: &'static str,
    /// The number of a semaphore's permits.
    pub permits: Option<usize>,
    /// The instance or program. For data in another format, the data as text.
    pub name: Option<String>,
    /// The host that the contender reports.
    pub host: Option<String>,
    /// The process id that the contender reports.
    pub pid: Option<u32>,
    /// The purpose that the contender reports.
    pub task: Option<String>,
    /// The address that the contender reports.
    pub address: Option<String>,
    /// The session that owns the node.
    pub session: Option<String>,
    /// The path of the contender's node.
    pub node: String,
    /// When the contender joined the queue. The time of a grant is not stored.
    pub since_ms: i64,
}

/// What the ephemeral sequential nodes show, as far as the caller may read them.
#[derive(Debug, PartialEq)]
pub struct Listing {
    /// All locks and elections: stuck ones first, then by path.
    pub locks: Vec<Lock>,
    /// The reports of unhealthy tasks.
    pub tasks: Vec<TaskReport>,
}

/// Lists the locks and the reports on tasks together, because both take a listing of the same nodes. Only those
/// in the client's namespace are listed, with paths relative to it.
///
/// # Errors
/// See [`Admin::ephemerals`].
pub async fn list(client: &Client, admin: &Admin, stuck_after: Duration) -> Result<Listing> {
    let mut nodes = admin.ephemerals(EphemeralFilter::default().sequential().data(DATA_BYTES_MAX)).await?;
    let namespace = quorate::internal::namespace(client);
    nodes.retain(|node| node.path.strip_prefix(namespace).is_some_and(|rest| rest.starts_with('/')));
    for node in &mut nodes {
        node.path.drain(..namespace.len());
    }
    let locks = stream::iter(queues(&nodes)).map(|queue| Lock::new(client, queue, stuck_after));
    let mut locks: Vec<_> = locks.buffered(CONCURRENT_READS_MAX).try_collect().await?;
    locks.sort_by_key(|lock| lock.problem.is_none());
    Ok(Listing { locks, tasks: task::reports(&nodes) })
}

/// Reads the lock or election at `path`. Returns `None` if it has no contenders.
///
/// # Errors
/// Fails if the path is invalid or a node cannot be read.
pub async fn read(client: &Client, path: &str, stuck_after: Duration) -> Result<Option<Lock>> {
    let Some(queue) = inspect::read(client, path).await? else { return Ok(None) };
    Lock::new(client, queue, stuck_after).await.map(Some)
}

pub(super) fn kind_of(queue: &Queue) -> &'static str {
    match queue.kind {
        Kind::Mutex if is_job_lock(queue) => "job",
        Kind::Mutex => "lock",
        other => other.name(),
    }
}

/// Whether the queue belongs to a job or an election, whose contenders wait indefinitely.
fn is_meant_to_last(queue: &Queue) -> bool {
    let is_election_word = |word: &str| ELECTION_WORDS.iter().any(|known| word.eq_ignore_ascii_case(known));
    let has_election_word = || queue.path.split(|c: char| !c.is_ascii_alphabetic()).any(is_election_word);
    kind_of(queue) == "job" || quorate_recipes::internal::is_election(queue).unwrap_or_else(has_election_word)
}

impl Lock {
    async fn new(client: &Client, queue: Queue, stuck_after: Duration) -> Result<Self> {
        let entries: Vec<_> = queue.entries.iter().map(Entry::new).collect();
        let holders = entries.iter().filter(|entry| entry.holds).count();
        let path = queue.path.clone();
        let kind = kind_of(&queue);
        let waiters = entries.len() - holders;
        let mut lock = Self { path, kind, state: "held", problem: None, holders, waiters, queue: entries };
        if !is_meant_to_last(&queue) {
            lock.problem = lock.judge(client, stuck_after).await?;
        }
        if lock.problem.is_some() {
            lock.state = "stuck";
        }
        Ok(lock)
    }

    async fn judge(&self, client: &Client, stuck_after: Duration) -> Result<Option<Problem>> {
        let now_ms = unix_ms(SystemTime::now());
        let is_old = |entry: &&Entry| now_ms.saturating_sub(entry.since_ms) >= millis(stuck_after);
        let Some(holder) = self.queue.first().filter(|first| first.holds) else {
            return Ok(None);
        };
        let limit = humantime::format_duration(stuck_after);
        let waiters = count(self.waiters, "waiter");
        let (symptom, since_ms) = match self.queue.get(self.holders) {
            Some(next) if is_old(&next) => {
                (format!("has {waiters}; the first has waited for more than {limit}"), next.since_ms)
            }
            _ if !self.queue[..self.holders].iter().all(|holder| is_old(&holder)) => return Ok(None),
            // Others come and go next to a reader or a permit without having been turned away.
            next if holder.access != "exclusive" => match next {
                Some(_) => {
                    (format!("has {waiters}; all its holders requested it more than {limit} ago"), holder.since_ms)
                }
                None => return Ok(None),
            },
            _ => match self.turned_away(client, holder).await? {
                ..TURNED_AWAY_MIN => return Ok(None),
                callers => (
                    format!(
                        "was requested more than {limit} ago; at least {callers} callers have given up waiting since"
                    ),
                    holder.since_ms,
                ),
            },
        };
        let what = format!("lock {} is held by {} and {symptom}", self.path, holder.describe());
        let command = match &holder.session {
            Some(session) if !holder.evictable => format!("session expire {session}"),
            _ => format!("locks evict {} --token {}", shell_word(&self.path), holder.token),
        };
        let step = format!(
            "the lock does not expire while the holder's session is alive; check the holder, or force a release with \
             `quorate {command}`"
        );
        Ok(Some(self.warning(what, step).since(since_ms)))
    }

    /// A lower limit of the contenders that have joined the queue behind an exclusive holder, and have left it again.
    async fn turned_away(&self, client: &Client, holder: &Entry) -> Result<u32> {
        let stat = match client.exists(&self.path).await {
            Ok(Some(stat)) => stat,
            Ok(None) | Err(quorate::Error::NoAuth { .. }) => return Ok(0),
            Err(error) => return Err(error.into()),
        };
        // Assumes that the others have the holder's layout, which has up to two nodes before feature level 10.
        let nodes_each = if Single::of(name_of(&holder.node)).is_some() { 1 } else { 2 };
        let deleted =
            holder.sequence().map_or(0, |sequence| deleted_behind(sequence, stat.cversion, stat.num_children));
        Ok(deleted / nodes_each)
    }

    /// The problem of a queue whose sequence numbers do not wrap.
    pub(super) fn sequence_problem(&self) -> Option<Problem> {
        let used = self.queue.iter().filter_map(Entry::sequence).max().filter(|used| *used >= SEQUENCE_WARNING)?;
        let what = format!("{} {} has used {used} of its 10 billion sequence numbers", self.kind, self.path);
        let next = "let its queue become empty for a moment, which restarts the numbering";
        Some(self.warning(what, next))
    }

    fn warning(&self, what: String, next: impl Into<String>) -> Problem {
        let root = if self.kind == "job" { "jobs" } else { "locks" };
        Problem::warning(Area::Locks, &self.path, what, next).owned_by(owner(&self.path, root))
    }

    /// Whether the path or its key, or the name, host, task or session of a contender, contains `query`, which is in lower case.
    #[must_use]
    pub fn matches(&self, query: &str) -> bool {
        let entries = self.queue.iter().flat_map(|entry| [&entry.name, &entry.host, &entry.task, &entry.session]);
        any_contains([Some(&*self.path)].into_iter().chain(entries.map(Option::as_deref)), query)
            || any_contains([Some(&*self.path)], &node_name(query).to_lowercase())
    }

    /// Returns a copy with only the first entries of the queue.
    #[must_use]
    pub fn truncated(&self, entries_max: usize) -> Self {
        let queue = self.queue.iter().take(entries_max).cloned().collect();
        Self { path: self.path.clone(), problem: self.problem.clone(), queue, ..*self }
    }
}

impl Entry {
    /// Describes an entry that the recipes have read.
    #[must_use]
    pub fn new(entry: &inspect::Entry) -> Self {
        let participant = &entry.participant;
        let (name, host, pid, task, address) = match participant.info() {
            Some(info) => (info.instance.or(info.service), info.host, info.pid, info.task, info.address),
            None => (Some(participant.id().chars().take(NAME_CHARS_MAX).collect()), None, None, None, None),
        };
        let (access, permits) = match entry.access {
            Access::Shared => ("shared", None),
            Access::Permits(permits) => ("permits", Some(permits)),
            _ => ("exclusive", None),
        };
        Self {
            token: participant.token.get(),
            holds: entry.is_holder,
            evictable: entry.is_evictable(),
            access,
            permits,
            name: name.filter(|name| !name.is_empty()),
            host,
            pid,
            task,
            address,
            session: participant.session.map(|session| session.to_string()),
            node: participant.path.clone(),
            since_ms: participant.since_ms,
        }
    }

    fn sequence(&self) -> Option<u64> {
        self.node.rsplit(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    }

    /// Returns the best available description of the contender, such as `orders on web-1`.
    #[must_use]
    pub fn describe(&self) -> String {
        match (&self.name, &self.host, &self.session) {
            (Some(name), Some(host), _) => format!("{name} on {host}"),
            (Some(only), None, _) | (None, Some(only), _) => only.clone(),
            (None, None, Some(session)) => format!("session {session}"),
            (None, None, None) => self.node.clone(),
        }
    }
}

/// A lower limit of the deleted nodes that were created after the one with this sequence number.
fn deleted_behind(sequence: u64, cversion: i32, children: u32) -> u32 {
    // `cversion` counts creations and deletions. Both it and the sequence numbers wrap.
    let created = u64::from(cversion.cast_unsigned().wrapping_add(children) / 2);
    let created_since = created.wrapping_sub(sequence) % QUEUE_CYCLE;
    // A count that is behind the sequence number belongs to a new parent, or to a replica that lags.
    if created_since > QUEUE_CYCLE / 2 { 0 } else { (created_since as u32).saturating_sub(children) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_nodes_are_counted_across_the_wraps_of_both_counters() {
        for before in [0, 100, QUEUE_CYCLE - 3, (1 << 31) - 3, 1 << 32, 9_000_000_000] {
            for sequence in [before, before % QUEUE_CYCLE] {
                for deleted in [0, 6] {
                    let cversion = ((before + 2 + deleted) * 2 - 2) as i32;
                    assert_eq!(u64::from(deleted_behind(sequence, cversion, 2)), deleted, "{before} {sequence}");
                }
            }
        }
        assert_eq!(deleted_behind(100, 2, 2), 0);
    }
}
