//! Logs expiring sessions with their instances and locks. This runs in the leader task, so the number of lines and the
//! work for each are limited.

use std::time::Duration;

use quorate_proto::queue::{Queue, prefix_of};
use quorate_tree::{Identity, SessionId, Tree, Zxid, name_of, parent_of};
use tracing::info;

use super::engine::Overdue;
use crate::{
    registration::is_registration,
    replica::{Replica, contender, describe_contender, shorten},
    telemetry::LogThrottle,
};

const PERIOD: Duration = Duration::from_secs(10);
const LINES_PER_PERIOD: u64 = 100;
/// The number of a session's oldest nodes that are examined.
const NODES_MAX: usize = 128;
/// The paths, data and sibling names that are read for one session.
const EXAMINED_BYTES_MAX: usize = 32 << 10;

/// The rate limit of expiry messages.
#[derive(Debug)]
pub(crate) struct ExpiryLog(LogThrottle);

impl ExpiryLog {
    pub(crate) fn new() -> Self {
        Self(LogThrottle::new(LINES_PER_PERIOD, PERIOD))
    }

    /// Must also be called while nothing expires, so that the number of omitted sessions is logged.
    pub(super) fn record(&self, overdue: &[Overdue], replica: &Replica) {
        log_omitted(self.0.finish_period());
        for &Overdue { session, attachment } in overdue.iter().filter(|_| self.admit()) {
            let described = replica.read(|tree| Some((tree.session(session)?, Owned::of(tree, session))));
            let Some((view, owned)) = described else { continue };
            info!(
                %session,
                attachment,
                client = view.client_name.as_str(),
                timeout_ms = view.timeout_ms,
                instances = owned.instances.join(", "),
                locks = owned.locks.join(", "),
                holders = owned.holders.join("; "),
                ephemerals = view.ephemerals,
                unexamined = owned.unexamined,
                "expiring session: no keepalive within its timeout"
            );
        }
    }

    /// Returns whether the expiry of one more session may be logged.
    pub(crate) fn admit(&self) -> bool {
        let Some(omitted) = self.0.admit() else { return false };
        log_omitted(omitted);
        true
    }
}

impl Drop for ExpiryLog {
    fn drop(&mut self) {
        log_omitted(self.0.reset());
    }
}

fn log_omitted(omitted: u64) {
    if omitted > 0 {
        info!(omitted, "expiring sessions: too many to log individually");
    }
}

/// The instances and locks among the oldest nodes of a session.
#[derive(Debug, Default)]
pub(crate) struct Owned {
    pub(crate) instances: Vec<String>,
    pub(crate) locks: Vec<String>,
    /// For each lock that may be held, its path, its fencing token and what the holder says about itself.
    pub(crate) holders: Vec<String>,
    /// The number of nodes that the lists do not cover.
    pub(crate) unexamined: usize,
    examined_bytes: usize,
}

impl Owned {
    pub(crate) fn of(tree: &Tree, session: SessionId) -> Self {
        let mut owned = Self { unexamined: tree.ephemeral_count(session), ..Self::default() };
        for ((_, token), path) in
            tree.ephemerals_after((session, Zxid(0))).take(tree.ephemeral_count(session).min(NODES_MAX))
        {
            let data = tree.get(&path, &[Identity::superuser()]).ok().and_then(|(data, _)| data).unwrap_or_default();
            if !owned.charge(path.len()) {
                break;
            }
            let parent = parent_of(&path);
            let name = name_of(&path);
            if contender(name).is_some() {
                let state = match owned.is_waiting(tree, parent, name) {
                    Some(false) => "held",
                    Some(true) => "waiting",
                    None => "held or waiting",
                };
                owned.locks.push(format!("{} ({state})", shorten(parent)));
                if state != "waiting" {
                    let data = if owned.charge(data.len()) { &data[..] } else { &[] };
                    owned.holders.push(describe_contender(&path, token, data));
                }
            } else if !owned.charge(data.len()) {
                continue;
            } else if is_registration(&path, &data) {
                owned.instances.push(shorten(&path));
            }
            owned.unexamined -= 1;
        }
        owned
    }

    /// Returns `None` if the queue is too long to read.
    fn is_waiting(&mut self, tree: &Tree, parent: &str, name: &str) -> Option<bool> {
        let (children, name_bytes) = tree.children_extent(parent, &[Identity::superuser()]).ok()?;
        // Indexing a short name costs about as much as indexing that of a contender.
        if !self.charge(name_bytes.max(children * 64)) {
            return None;
        }
        let queue = Queue::new(tree.ephemeral_children(parent));
        let own = queue.entry(prefix_of(name)).find(|contender| contender.name() == name)?;
        Some(queue.blocker(&own).is_some())
    }

    /// Counts `bytes` as examined, unless that would exceed the limit.
    fn charge(&mut self, bytes: usize) -> bool {
        let fits = self.examined_bytes + bytes <= EXAMINED_BYTES_MAX;
        if fits {
            self.examined_bytes += bytes;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::{Acl, Author, Command, Create, CreateMode, Limits, MemberId, Op, StreamPosition};

    use super::*;

    fn apply(tree: &mut Tree, author: Author, op: Op) {
        let position =
            StreamPosition { member: MemberId(1), incarnation: 1, seq: tree.next_in_lane(MemberId(1), 1).unwrap() };
        _ = tree.apply(&Command { lane: position, stamp_ms: 1, author, op });
    }

    fn session_with(tree: &mut Tree, nodes: &[(&str, CreateMode, &'static str)]) -> SessionId {
        let open = Op::OpenSession { timeout_ms: 1_000, password: vec![0_u8; 16].into(), client_name: "web".into() };
        apply(tree, Author::default(), open);
        let session = SessionId::opened_by(MemberId(1), tree.zxid());
        for &(path, mode, data) in nodes {
            let create = Create { path: path.into(), data: Some(data.into()), mode, acl: vec![Acl::open()] };
            apply(tree, Author { session, attachment: 1, ..Author::default() }, Op::Create(create));
        }
        session
    }

    #[test]
    fn instances_and_locks_are_named_with_limited_work() {
        let mut tree = Tree::new(Limits::DEFAULT);
        let instance = r#"{"id":"web-1","registrationTimeUTC":1,"serviceType":"DYNAMIC"}"#;
        let contender =
            ("/build/a-lock-", CreateMode::EphemeralSequential, r#"{"host":"web-7","pid":71,"x":"secret"}"#);
        let nodes = [("/build", CreateMode::Persistent, ""), contender, ("/web-1", CreateMode::Ephemeral, instance)];
        let holder = session_with(&mut tree, &nodes);
        let waiter = session_with(&mut tree, &[contender]);

        assert_eq!(Owned::of(&tree, holder).instances, ["/web-1"]);
        assert_eq!(Owned::of(&tree, holder).locks, ["/build (held)"]);
        assert_eq!(Owned::of(&tree, holder).holders, ["/build token=3 host=web-7 pid=71"]);
        assert_eq!(Owned::of(&tree, waiter).locks, ["/build (waiting)"]);
        assert_eq!(Owned::of(&tree, waiter).holders, [""; 0]);

        let large = session_with(&mut tree, &[contender; 600]);
        assert_eq!(Owned::of(&tree, large).locks, ["/build (held or waiting)"; NODES_MAX]);
    }
}
