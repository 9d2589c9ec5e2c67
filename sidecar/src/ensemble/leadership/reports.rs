//! What the followers' responses to heartbeats reveal about how well this leader serves them. No lease depends on it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_proto::peer::AppendReply;
use quorate_tree::MemberId;
use tokio::time::Instant;

/// The last report of each follower.
#[derive(Debug, Default)]
pub(crate) struct FollowerReports(Mutex<BTreeMap<MemberId, FollowerReport>>);

/// What one response has revealed.
#[derive(Clone, Debug)]
pub(crate) struct FollowerReport {
    term: u64,
    pub(crate) heard_at: Instant,
    /// Whether the follower cannot forward to this leader, or does not get its entries.
    pub(crate) is_stuck: bool,
    /// Since when every response has been too late for openraft's lease.
    pub(crate) late_since: Option<Instant>,
    /// The members whose responses would be too late for a lease of this follower.
    pub(crate) distant_peers: Vec<u32>,
}

impl FollowerReports {
    pub(crate) fn record(&self, member: MemberId, term: u64, is_late: bool, reply: &AppendReply) {
        let now = Instant::now();
        let late_since = self.of(member, term).and_then(|before| before.late_since).unwrap_or(now);
        let report = FollowerReport {
            term,
            heard_at: now,
            is_stuck: reply.cannot_forward,
            late_since: is_late.then_some(late_since),
            distant_peers: reply.distant_peers.clone(),
        };
        self.0.lock().insert(member, report);
    }

    /// The last report of a member, if it has responded in `term`.
    pub(crate) fn of(&self, member: MemberId, term: u64) -> Option<FollowerReport> {
        self.0.lock().get(&member).filter(|report| report.term == term).cloned()
    }
}
