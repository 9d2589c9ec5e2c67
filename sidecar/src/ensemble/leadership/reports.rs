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
    pub(crate) distant_peers: Vec<MemberId>,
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
            distant_peers: decode_members(reply.distant_peers),
        };
        self.0.lock().insert(member, report);
    }

    /// The last report of a member, if it has responded in `term`.
    pub(crate) fn of(&self, member: MemberId, term: u64) -> Option<FollowerReport> {
        self.0.lock().get(&member).filter(|report| report.term == term).cloned()
    }
}

/// Encodes `AppendReply::distant_peers`. Of more than eight members, the last ones remain.
pub(crate) fn encode_members(members: &[MemberId]) -> u64 {
    members.iter().fold(0, |encoded, member| encoded << 8 | u64::from(member.0))
}

fn decode_members(encoded: u64) -> Vec<MemberId> {
    encoded.to_be_bytes().into_iter().filter(|id| *id != 0).map(MemberId).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_to_eight_members_survive_their_encoding() {
        let members = [1, 2, 3, 4, 5, 6, 128, 254].map(MemberId);

        for count in 0..=members.len() {
            assert_eq!(decode_members(encode_members(&members[..count])), members[..count]);
        }
    }
}
