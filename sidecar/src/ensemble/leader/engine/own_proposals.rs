//! The commands that the leader itself proposes in one term, in order.
//!
//! They use the proposal stream of member 0 with the term as its incarnation, so a decision of one leader is never
//! applied in the term of another, which may have renewed the session. A command stays here until it is applied, and is
//! proposed again if its entry is rejected.
//!
//! Limits: one batch of session expirations, one batch of reaped nodes, and the disk registrations.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_tree::{Author, Op, Reap, StreamPosition, Zxid};

use crate::{ensemble::codec::command::encode_proposal, replica::LEADER_STREAM};

/// The leader's own pending proposals.
#[derive(Debug)]
pub(super) struct OwnProposals {
    term: u64,
    /// The sequence number of the first pending proposal. The others are numbered consecutively.
    first: u64,
    open: VecDeque<OwnProposal>,
    /// The number of pending proposals that are already in log entries.
    sent: usize,
}

#[derive(Debug)]
pub(super) struct OwnProposal {
    pub(super) proposal: Bytes,
    /// The earliest entry timestamp at which the command takes effect.
    pub(super) stamp_ms_min: i64,
    is_reap: bool,
}

impl OwnProposals {
    pub(super) fn new(term: u64) -> Self {
        Self { term, first: 1, open: VecDeque::new(), sent: 0 }
    }

    /// Appends a command and returns its sequence number. The tree rejects it at timestamps before `stamp_ms_min`.
    pub(super) fn propose(&mut self, op: Op, stamp_ms_min: i64) -> u64 {
        let seq = self.first + self.open.len() as u64;
        let is_reap = matches!(op, Op::Reap(_));
        self.open.push_back(OwnProposal { proposal: encode(self.term, seq, op), stamp_ms_min, is_reap });
        seq
    }

    /// The first proposal that is not in a log entry yet.
    pub(super) fn next_unsent(&self) -> Option<&OwnProposal> {
        self.open.get(self.sent)
    }

    /// Records that the proposal returned by [`Self::next_unsent`] was added to a log entry.
    pub(super) fn sent_one(&mut self) {
        self.sent += 1;
    }

    /// Removes the proposals before `next`, which have been applied.
    pub(super) fn applied_below(&mut self, next: u64) {
        let applied = next.saturating_sub(self.first).min(self.open.len() as u64);
        self.first += applied;
        let applied = usize::try_from(applied).expect("the count is at most the queue's length");
        self.open.drain(..applied);
        self.sent = self.sent.saturating_sub(applied);
    }

    /// The sequence number of the oldest unapplied proposal.
    pub(super) fn oldest(&self) -> Option<u64> {
        (!self.open.is_empty()).then_some(self.first)
    }

    /// Marks all pending commands as unsent, and drops their minimum timestamps.
    ///
    /// A reap could now follow a write that protects its node, so it is replaced by one that deletes nothing. The next
    /// sweep finds the node again.
    pub(super) fn send_again(&mut self) {
        self.sent = 0;
        for (seq, own) in (self.first..).zip(&mut self.open) {
            own.stamp_ms_min = i64::MIN;
            if own.is_reap {
                own.proposal = encode(self.term, seq, Op::Reap(Reap { path: "/".into(), czxid: Zxid(u64::MAX) }));
            }
        }
    }
}

fn encode(term: u64, seq: u64, op: Op) -> Bytes {
    encode_proposal(
        StreamPosition { member: LEADER_STREAM, incarnation: term, seq },
        Author::default(),
        op,
        String::new(),
    )
}

#[cfg(test)]
mod tests {
    use quorate_tree::SessionId;

    use super::*;
    use crate::ensemble::codec::command::{ProposalReader, decode_head};

    fn propose(stream: &mut OwnProposals, stamp_ms_min: i64) -> u64 {
        stream.propose(Op::ExpireSession { session: SessionId(1), attachment: 1, nodes_max: 1 }, stamp_ms_min)
    }

    fn send_all(stream: &mut OwnProposals) -> Vec<(StreamPosition, i64)> {
        let mut sent = Vec::new();
        while let Some(own) = stream.next_unsent() {
            sent.push((decode_head(&own.proposal).unwrap().position, own.stamp_ms_min));
            stream.sent_one();
        }
        sent
    }

    /// Once the tree has seen a later incarnation, it ignores the proposals of earlier ones.
    #[test]
    fn incarnation_of_the_leaders_stream_is_its_term() {
        let mut stream = OwnProposals::new(7);
        let seqs = [propose(&mut stream, 0), propose(&mut stream, 0)];

        let positions = send_all(&mut stream).into_iter().map(|(stream, _)| stream);

        assert_eq!(seqs, [1, 2]);
        assert!(positions.eq([1, 2].map(|seq| StreamPosition { member: LEADER_STREAM, incarnation: 7, seq })));
    }

    #[test]
    fn unapplied_proposals_are_resent_without_a_minimum_timestamp() {
        let mut stream = OwnProposals::new(7);
        for stamp_ms_min in [10, 20, 30] {
            propose(&mut stream, stamp_ms_min);
        }
        assert_eq!(send_all(&mut stream).len(), 3);

        stream.applied_below(2);
        assert_eq!((stream.oldest(), send_all(&mut stream).len()), (Some(2), 0));
        stream.send_again();

        let again = send_all(&mut stream).into_iter().map(|(stream, stamp_ms_min)| (stream.seq, stamp_ms_min));
        assert!(again.eq([(2, i64::MIN), (3, i64::MIN)]));
        stream.applied_below(4);
        assert_eq!((stream.oldest(), propose(&mut stream, 0)), (None, 4));
    }

    #[test]
    fn resent_reap_does_not_name_its_node() {
        let mut stream = OwnProposals::new(7);
        stream.propose(Op::Reap(Reap { path: "/parent".into(), czxid: Zxid(3) }), 0);
        send_all(&mut stream);

        stream.send_again();

        let (command, _) = ProposalReader::default().read(stream.next_unsent().unwrap().proposal.clone(), 0).unwrap();
        assert!(command.lane.seq == 1 && matches!(command.op, Op::Reap(reap) if reap.path == "/"));
    }

    /// A rejected entry may still be committed and applied.
    #[test]
    fn proposal_applied_after_a_rejection_is_not_resent() {
        let mut stream = OwnProposals::new(7);
        for _ in 0..3 {
            propose(&mut stream, 0);
        }
        send_all(&mut stream);
        stream.send_again();

        stream.applied_below(3);

        assert!(send_all(&mut stream).iter().map(|(stream, _)| stream.seq).eq([3]));
    }
}
