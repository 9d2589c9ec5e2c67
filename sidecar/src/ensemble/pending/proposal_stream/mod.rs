//! The pending proposals of this server, in order. A `StreamPosition` identifies a position in such a stream.
//!
//! A proposal is pending from the assignment of its sequence number until this server applies it. After a leader change
//! or a broken connection, all pending proposals are resent in order, and the tree applies each once.
//!
//! A missing proposal blocks the later ones of this server, including those of other sessions. That costs them nothing,
//! because whatever made the leader reject it would also apply to them.
//!
//! The tree forgets a member's stream when another disk is registered, and then expects sequence number 1 again. A stream
//! therefore starts with a no-op, and carries other proposals only after the *only copy* of that no-op has been applied.
//! No late delivery can then revive a forgotten stream, so its pending proposals can move to a later incarnation
//! (`forward/stream_restart.rs`). They also move if the no-op had to be resent.
//!
//! An observer sends nothing until its stream has a number, and requests a new number when the tree has closed the
//! stream.
//!
//! Limits: each client proposal holds a permit of the write scheduler in its completion. The member's own commands
//! need none.
//!
//! # Forgotten streams
//!
//! A second copy of the no-op could revive a stream, and late copies of the following writes would then be applied
//! again. The rule against that has these consequences:
//!
//! - A member whose connection breaks while its no-op is in flight needs one more disk write and connection before its
//!   first write.
//! - After a rejected entry, the leader proposes a no-op again only if it was in that entry.
//! - A snapshot does not show how much of a forgotten stream was applied. A member that installs such a snapshot drops
//!   its pending proposals, which disconnects their clients.
//! - The tree keeps only the stream with the highest incarnation, whichever disk that belongs to, so the leader drops
//!   the no-op of a replaced disk. A member also sends nothing while its replica shows another disk.
//!
//! Never renumbering a proposal would not suffice: a revived stream still repeats a write under its original number,
//! and clients would have to reconnect. A tree that never forgets would need a new feature level.

use std::collections::{VecDeque, vec_deque::Drain};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_tree::{Author, MemberId, Op, SessionId, StreamPosition, Tree};
use tokio::sync::Notify;

use crate::{
    clock::{Clock, Moment},
    ensemble::codec::{
        command::{encode_proposal, renumber_proposal},
        incarnation::is_start_of,
    },
    injection::is_injected,
    replica::Completion,
    telemetry::metrics::{EnsembleMetrics, ProposalEnd},
};

/// The stream number of an observer that has not been assigned one yet.
pub(crate) const NOT_ENROLLED: u64 = 0;

/// One frame carries at most this many bytes of proposals, or a single proposal.
pub(crate) const FRAME_BYTES_MAX: usize = 1024 * 1024;

/// The pending proposals of one proposal stream.
#[derive(Debug)]
pub(crate) struct ProposalStream {
    member: MemberId,
    open: Mutex<Open>,
    metrics: Option<EnsembleMetrics>,
    /// Notified when there are proposals to send.
    wake: Notify,
    /// Notified when the tree may have ignored a pending proposal.
    gap: Notify,
    /// Notified when the tree applied a proposal of this stream that this process did not send.
    foreign_proposal: Notify,
    /// Notified when the stream is retired.
    retired: Notify,
}

/// A command to propose, and the recipient of its outcome.
pub(crate) struct NewProposal {
    pub(crate) author: Author,
    pub(crate) op: Op,
    /// Empty unless the request is traced.
    pub(crate) traceparent: String,
    pub(crate) completion: Completion,
}

impl NewProposal {
    /// Creates a proposal that is not traced.
    pub(crate) fn new(author: Author, op: Op, completion: Completion) -> Self {
        Self { author, op, traceparent: String::new(), completion }
    }
}

#[derive(Debug)]
struct Open {
    /// Distinguishes the streams of one member.
    incarnation: u64,
    stage: Stage,
    /// The incarnation for which the current connection was opened. It carries no proposals of another one.
    stream: u64,
    /// The sequence number of the first entry of `proposals`. The others are numbered consecutively.
    first: u64,
    /// The next sequence number to send on the current connection.
    unsent: u64,
    /// One more than the highest sequence number that was ever sent.
    sent_below: u64,
    proposals: VecDeque<Proposal>,
    /// Whether the initial no-op was sent more than once.
    has_resent_no_op: bool,
    /// The no-op of a disk that is not registered could displace the stream of the one that is.
    is_unregistered: bool,
    closed: bool,
}

/// Which proposals of a stream may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// No proposal may be sent yet.
    Silent,
    /// Only the initial no-op may be sent.
    Beginning,
    /// All proposals may be sent.
    Open,
    /// The tree can apply none of the pending proposals, which wait for the next incarnation.
    Retired,
}

#[derive(Debug)]
struct Proposal {
    proposed_at: Moment,
    bytes: Bytes,
    completion: Completion,
}

impl Open {
    fn next(&self) -> u64 {
        self.first + self.proposals.len() as u64
    }

    /// Moves the pending proposals to the start of another incarnation.
    fn restart_as(&mut self, member: MemberId, incarnation: u64, stage: Stage) {
        for (proposal, seq) in self.proposals.iter_mut().zip(1..) {
            proposal.bytes = renumber_proposal(&proposal.bytes, StreamPosition { member, incarnation, seq });
        }
        self.stage = stage;
        self.incarnation = incarnation;
        self.first = 1;
        self.unsent = 1;
        self.sent_below = 1;
        self.has_resent_no_op = false;
    }

    /// One more than the highest sequence number that may be sent.
    fn may_send_below(&self) -> u64 {
        match self.stage {
            _ if self.stream != self.incarnation || self.is_unregistered => self.unsent,
            Stage::Silent | Stage::Retired => self.unsent,
            Stage::Beginning => self.next().min(2).max(self.unsent),
            Stage::Open => self.next(),
        }
    }

    /// Removes and returns the proposals before `next`. The caller must drop them after releasing the lock.
    fn split_below(&mut self, next: u64) -> Drain<'_, Proposal> {
        let count = next.saturating_sub(self.first).min(self.proposals.len() as u64);
        self.first += count;
        self.unsent = self.unsent.max(self.first);
        // Drain only the prefix: this runs for every applied proposal, and tens of thousands may be pending.
        self.proposals.drain(..usize::try_from(count).expect("at most the queue's length"))
    }
}

impl ProposalStream {
    /// Creates an empty stream that needs no initial no-op.
    pub(crate) fn new(member: MemberId, incarnation: u64) -> Self {
        let open = Open {
            incarnation,
            stage: Stage::Open,
            stream: incarnation,
            first: 1,
            unsent: 1,
            sent_below: 1,
            proposals: VecDeque::new(),
            has_resent_no_op: false,
            is_unregistered: false,
            closed: false,
        };
        Self {
            member,
            open: Mutex::new(open),
            metrics: None,
            wake: Notify::new(),
            gap: Notify::new(),
            foreign_proposal: Notify::new(),
            retired: Notify::new(),
        }
    }

    /// Creates the stream of a starting member. It contains the initial no-op, which is held back until
    /// [`Self::announce`].
    pub(crate) fn for_member(member: MemberId, incarnation: u64) -> Self {
        let stream = Self::new(member, incarnation);
        let mut open = stream.open.lock();
        open.stage = Stage::Silent;
        open.proposals.push_back(no_op(StreamPosition { member, incarnation, seq: 1 }));
        drop(open);
        stream
    }

    /// Creates the stream of an observer, which sends nothing until it is assigned a stream number.
    pub(crate) fn for_observer() -> Self {
        let stream = Self::new(MemberId::OBSERVER, NOT_ENROLLED);
        stream.open.lock().stage = Stage::Silent;
        stream
    }

    /// Moves an observer's pending proposals to the stream `number`, or holds them if that is [`NOT_ENROLLED`]. The
    /// caller must ensure that none of them can still be applied in the previous stream.
    pub(crate) fn renumber(&self, number: u64) {
        let mut open = self.open.lock();
        open.restart_as(self.member, number, if number == NOT_ENROLLED { Stage::Silent } else { Stage::Open });
        open.stream = number;
        drop(open);
        self.wake.notify_one();
    }

    /// Drops an observer's stream number and pending proposals. Its replica was replaced, so their outcome is unknown.
    pub(crate) fn abandon(&self) {
        let mut open = self.open.lock();
        let passed = std::mem::take(&mut open.proposals);
        open.restart_as(self.member, NOT_ENROLLED, Stage::Silent);
        drop(open);
        self.ended(ProposalEnd::Unknown, passed.len());
    }

    /// Records the latency and outcome of proposals in `metrics`.
    pub(crate) fn measured(self, metrics: EnsembleMetrics) -> Self {
        Self { metrics: Some(metrics), ..self }
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.open.lock().incarnation
    }

    /// Returns the incarnation, and one more than the highest sequence number sent in it. No other member can have
    /// seen a later position.
    pub(crate) fn reached(&self) -> (u64, u64) {
        let open = self.open.lock();
        (open.incarnation, open.sent_below)
    }

    /// Appends proposals. Never waits. A closed stream drops their completions.
    pub(crate) fn propose(&self, proposals: Vec<NewProposal>) {
        let mut open = self.open.lock();
        if open.closed {
            drop(open);
            return;
        }
        let proposed_at = Clock::now();
        for NewProposal { author, op, traceparent, completion } in proposals {
            let position = StreamPosition { member: self.member, incarnation: open.incarnation, seq: open.next() };
            // Encode under the lock, so that the queue is ordered by sequence number.
            let bytes = encode_proposal(position, author, op, traceparent);
            open.proposals.push_back(Proposal { proposed_at, bytes, completion });
        }
        drop(open);
        self.wake.notify_one();
    }

    /// Sends the initial no-op, which records this incarnation even if no client writes. Call it only after the peers
    /// could detect a stale data directory, because the no-op makes a stale copy look as recent as the original.
    pub(crate) fn announce(&self) {
        let mut open = self.open.lock();
        if open.stage == Stage::Silent {
            open.stage = Stage::Beginning;
            drop(open);
            self.wake.notify_one();
        }
    }

    /// Opens or retires the stream of the member with this disk. The applier must call this after each registration
    /// and each initial no-op, before it applies the next entry.
    pub(crate) fn follow(&self, tree: &Tree, disk_id: u64) {
        let mut open = self.open.lock();
        open.is_unregistered = tree.disk_of(self.member) != Some(disk_id);
        let expected = tree.next_in_lane(self.member, open.incarnation);
        let is_forgotten = expected.is_some_and(|expected| expected < open.first) && !is_injected("drop-the-lane");
        match open.stage {
            Stage::Silent | Stage::Retired => {}
            Stage::Beginning if open.first == 1 && is_injected("revive-a-forgotten-stream") => open.unsent = 1,
            // The tree may have ignored the no-op while it had the stream of another disk.
            Stage::Beginning if open.first == 1 => self.gap.notify_one(),
            _ if is_forgotten || open.has_resent_no_op && !is_injected("revive-a-forgotten-stream") => {
                open.stage = Stage::Retired;
                self.retired.notify_one();
            }
            Stage::Beginning | Stage::Open => open.stage = Stage::Open,
        }
        self.wake.notify_one();
    }

    /// Resolves once for each time that the stream is retired.
    ///
    /// Cancel safe.
    pub(crate) async fn retired(&self) {
        self.retired.notified().await;
    }

    /// Moves the pending proposals of a retired stream to a later incarnation. Nothing is sent until a connection is
    /// opened for that incarnation.
    pub(crate) fn start_over(&self, incarnation: u64) {
        let mut open = self.open.lock();
        if open.closed {
            return;
        }
        let count = open.proposals.len();
        open.proposals.push_front(no_op(StreamPosition { member: self.member, incarnation, seq: 1 }));
        // Renumbering under the lock is acceptable, because it is rare and permits limit the count.
        open.restart_as(self.member, incarnation, Stage::Beginning);
        drop(open);
        self.ended(ProposalEnd::SentAgain, count);
        self.wake.notify_one();
    }

    /// Removes the proposal that is being applied and returns its completion, or `None` if it is not pending here.
    pub(crate) fn take(&self, position: &StreamPosition) -> Option<Completion> {
        if position.member != self.member {
            return None;
        }
        let mut open = self.open.lock();
        if position.incarnation != open.incarnation {
            return None;
        }
        if position.seq >= open.sent_below {
            self.foreign_proposal.notify_one();
        }
        let passed: Vec<_> = open.split_below(position.seq).collect();
        let taken = if open.first == position.seq { open.split_below(position.seq + 1).next() } else { None };
        drop(open);
        // Proposals are applied in order, so earlier ones remain only if an installed snapshot included them.
        self.ended(ProposalEnd::Unknown, passed.len());
        drop(passed);
        let taken = taken?;
        if let Some(metrics) = &self.metrics
            && !matches!(taken.completion, Completion::Nobody)
        {
            metrics.proposal.record(Clock::now().since(taken.proposed_at));
        }
        Some(taken.completion)
    }

    /// Drops the proposals that an installed snapshot may include, because their outcome is unknown. The installation
    /// has disconnected their clients.
    pub(crate) fn skip_to(&self, tree: &Tree, disk_id: u64) {
        let mut open = self.open.lock();
        let next = match tree.newest_lane(self.member) {
            // The member had another disk then, whose incarnations are unrelated to those of this one.
            Some(newest) if !is_start_of(disk_id, newest.incarnation) => Some(1),
            _ => tree.next_in_lane(self.member, open.incarnation),
        };
        if next.is_none_or(|next| next > open.sent_below) {
            self.foreign_proposal.notify_one();
        }
        let Some(next) = next else { return };
        // A tree that has forgotten the stream does not show how much of it was applied.
        let unknown_below = if next < open.first { open.next() } else { next };
        let passed: Vec<_> = open.split_below(unknown_below).collect();
        drop(open);
        self.ended(ProposalEnd::Unknown, passed.len());
    }

    /// Resolves when the tree shows that another process has used this member's incarnation or a later one.
    ///
    /// Cancel safe.
    pub(crate) async fn used_by_another(&self) {
        self.foreign_proposal.notified().await;
    }

    /// Records that a new connection was opened for `incarnation`, and marks all pending proposals as unsent.
    pub(crate) fn begin_stream(&self, incarnation: u64) {
        self.open.lock().stream = incarnation;
        self.rewind();
    }

    /// Marks all pending proposals as unsent.
    pub(crate) fn rewind(&self) {
        let mut open = self.open.lock();
        let sent = open.unsent - open.first;
        open.unsent = open.first;
        drop(open);
        self.ended(ProposalEnd::SentAgain, usize::try_from(sent).unwrap_or(usize::MAX));
        self.wake.notify_one();
    }

    fn ended(&self, how: ProposalEnd, count: usize) {
        if let Some(metrics) = self.metrics.as_ref().filter(|_| count > 0) {
            metrics.proposals_ended(how, count as u64);
        }
    }

    /// The next unsent proposals, as many as fit in one frame; empty if there are none.
    pub(crate) fn next_frame(&self) -> Vec<Bytes> {
        let mut open = self.open.lock();
        let sent = usize::try_from(open.unsent - open.first).expect("at most the queue's length");
        let mut bytes = 0;
        let mut frame = Vec::new();
        let may_go = usize::try_from(open.may_send_below() - open.unsent).expect("at most the queue's length");
        for proposal in open.proposals.iter().skip(sent).take(may_go) {
            bytes += proposal.bytes.len();
            if !frame.is_empty() && bytes > FRAME_BYTES_MAX {
                break;
            }
            frame.push(proposal.bytes.clone());
        }
        open.has_resent_no_op |= open.stage == Stage::Beginning && open.sent_below > 1 && !frame.is_empty();
        open.unsent += frame.len() as u64;
        open.sent_below = open.sent_below.max(open.unsent);
        frame
    }

    /// Whether there are proposals to send on the current connection.
    pub(crate) fn has_unsent(&self) -> bool {
        let open = self.open.lock();
        open.unsent < open.may_send_below()
    }

    /// The sequence number of the oldest pending proposal.
    pub(crate) fn oldest(&self) -> Option<u64> {
        let open = self.open.lock();
        (!open.proposals.is_empty()).then_some(open.first)
    }

    /// Resolves when proposals may have become ready to send since the previous call.
    ///
    /// Cancel safe.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Reports that the tree ignored a proposal because an earlier one is missing.
    pub(crate) fn gap_seen(&self) {
        self.gap.notify_one();
    }

    /// Resolves when a gap has been reported since the previous call.
    ///
    /// Cancel safe.
    pub(crate) async fn gap(&self) {
        self.gap.notified().await;
    }

    /// Drops the completions of all current and future proposals, because this server has stopped applying the log.
    pub(crate) fn close(&self) {
        let mut open = self.open.lock();
        open.closed = true;
        let all: Vec<_> = open.split_below(u64::MAX).collect();
        drop(open);
        drop(all);
    }
}

/// A proposal that closes a nonexistent session.
fn no_op(position: StreamPosition) -> Proposal {
    let nothing = Op::ExpireSession { session: SessionId(0), attachment: 0, nodes_max: 1 };
    let bytes = encode_proposal(position, Author::default(), nothing, String::new());
    Proposal { proposed_at: Clock::now(), bytes, completion: Completion::Nobody }
}

#[cfg(test)]
mod tests;
