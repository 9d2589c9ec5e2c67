//! The read barriers whose leadership check has passed, until the leader responds with a read index.
//!
//! A follower may acknowledge a write before this leader has applied it. Under the read lease, a read therefore waits
//! until all entries that were proposed before it are applied here. A confirmation yields the commit index, so the read
//! then waits only for the entries that a follower may have committed early (`raft/early_commits.rs`).
//!
//! Limits: the barriers that each member has in flight.

use quorate_proto::peer;

use super::proposals::Proposals;
use crate::ensemble::leader::queue::StreamId;

/// A member's request for a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Read {
    pub(super) stream: StreamId,
    pub(super) number: u64,
    /// The number of the last entry that was built before the request arrived.
    pub(super) proposed: u64,
    /// The number of the last entry that followers were allowed to commit early by then.
    pub(super) announced: u64,
}

/// The reads that wait for earlier entries to be applied.
#[derive(Debug, Default)]
pub(super) struct Reads(Vec<WaitingRead>);

#[derive(Debug)]
struct WaitingRead {
    read: Read,
    /// The number of the last entry that must be applied first.
    behind: u64,
    /// The lowest read index that the response may have.
    index_min: u64,
}

impl Reads {
    /// Adds a read that the read lease covers.
    pub(super) fn add_leased(&mut self, read: Read) {
        self.0.push(WaitingRead { read, behind: read.proposed, index_min: 0 });
    }

    /// Adds a read that a quorum has confirmed. `commit_index` must be from after its arrival.
    pub(super) fn add_confirmed(&mut self, read: Read, commit_index: u64) {
        self.0.push(WaitingRead { read, behind: read.announced, index_min: commit_index });
    }

    pub(super) fn drop_stream(&mut self, gone: StreamId) {
        self.0.retain(|waiting| waiting.read.stream != gone);
    }

    /// Removes the reads that are ready, and returns their replies. `applied` is this replica's applied index.
    pub(super) fn answer(&mut self, proposals: &Proposals, applied: u64) -> Vec<(StreamId, peer::BarrierReply)> {
        let ready = self.0.extract_if(.., |waiting| proposals.all_ended_up_to(waiting.behind));
        let reply = |WaitingRead { read, index_min, .. }| {
            (read.stream, peer::BarrierReply { number: read.number, log_index: applied.max(index_min) })
        };
        ready.map(reply).collect()
    }
}
