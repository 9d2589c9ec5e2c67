//! The pending proposals of this server, in order. A `StreamPosition` identifies a position in such a stream.
//!
//! A proposal is pending from the assignment of its sequence number until this server applies it. After a leader change
//! or a broken connection, all pending proposals are resent in order, and the tree applies each once.
//!
//! A missing proposal blocks the later ones of this server, including those of other sessions. That costs them nothing,
//! because whatever made the leader reject it would also apply to them.
//!
//! A member's stream starts with a no-op. The other proposals follow once that is applied and the member's disk is
//! registered. The tree forgets the stream when another disk is registered for the member, so a delayed copy of an
//! applied proposal could be applied again. The member therefore continues with a later incarnation
//! (`forward/stream_restart.rs`).
//!
//! An observer sends nothing until its stream has a number, and requests a new number when the tree has closed the
//! stream.
//!
//! Limits: each client proposal holds a permit of the write scheduler in its completion. The member's own commands
//! need none.

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_tree::{Author, MemberId, Op, SessionId, StreamPosition};
use tokio::sync::Notify;

use crate::{
    clock::{Clock, Moment},
    ensemble::codec::command::{encode_proposal, renumber_proposal},
    replica::Completion,
    telemetry::metrics::{EnsembleMetrics, ProposalEnd},
};

pub(crate) use crate::replica::LEADER_STREAM;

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
    /// Notified when the tree ignored a proposal of this stream because an earlier one is missing.
    gap: Notify,
    /// Notified when the tree applied a proposal of this stream that this process did not send.
    foreign_proposal: Notify,
    /// Notified when the initial no-op was applied.
    begun: Notify,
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
    /// The previous incarnation, and the numbers with which the first pending proposals were sent in it. Until the
    /// initial no-op is applied, a second copy of the previous one can revive that stream, and the tree then applies them.
    moved: Option<(u64, Range<u64>)>,
    closed: bool,
}

/// Which proposals of a stream may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No proposal may be sent yet.
    Silent,
    /// Only the initial no-op may be sent.
    Beginning,
    /// All proposals may be sent.
    Open,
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

    fn restart_as(&mut self, number: u64) {
        self.stage = if number == NOT_ENROLLED { Stage::Silent } else { Stage::Open };
        self.incarnation = number;
        self.stream = number;
        self.first = 1;
        self.unsent = 1;
        self.sent_below = 1;
    }

    /// One more than the highest sequence number that may be sent.
    fn may_send_below(&self) -> u64 {
        match self.stage {
            _ if self.stream != self.incarnation => self.unsent,
            Stage::Silent => self.unsent,
            Stage::Beginning => self.next().min(2).max(self.unsent),
            Stage::Open => self.next(),
        }
    }

    /// Replaces the moved proposal that was sent at `earlier` with a no-op, and returns its completion.
    fn take_moved(&mut self, earlier: &StreamPosition) -> Option<Completion> {
        let (incarnation, sent) = self.moved.as_ref()?;
        if self.first > 1 || *incarnation != earlier.incarnation || !sent.contains(&earlier.seq) {
            return None;
        }
        let index = 1 + earlier.seq - sent.start;
        let nothing = no_op(StreamPosition { incarnation: self.incarnation, seq: 1 + index, ..*earlier });
        let proposal = self.proposals.get_mut(usize::try_from(index).ok()?)?;
        Some(std::mem::replace(proposal, nothing).completion)
    }

    /// Removes and returns the proposals before `next`. The caller must drop them after releasing the lock.
    fn split_below(&mut self, next: u64) -> VecDeque<Proposal> {
        let count = next.saturating_sub(self.first).min(self.proposals.len() as u64);
        self.first += count;
        self.unsent = self.unsent.max(self.first);
        // Drain only the prefix: this runs for every applied proposal, and tens of thousands may be pending.
        self.proposals.drain(..usize::try_from(count).expect("at most the queue's length")).collect()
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
            moved: None,
            closed: false,
        };
        Self {
            member,
            open: Mutex::new(open),
            metrics: None,
            wake: Notify::new(),
            gap: Notify::new(),
            foreign_proposal: Notify::new(),
            begun: Notify::new(),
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
        for (proposal, seq) in open.proposals.iter_mut().zip(1..) {
            proposal.bytes =
                renumber_proposal(&proposal.bytes, StreamPosition { member: self.member, incarnation: number, seq });
        }
        open.restart_as(number);
        drop(open);
        self.wake.notify_one();
    }

    /// Drops an observer's stream number and pending proposals. Its replica was replaced, so their outcome is unknown.
    pub(crate) fn abandon(&self) {
        let mut open = self.open.lock();
        let passed = std::mem::take(&mut open.proposals);
        open.restart_as(NOT_ENROLLED);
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

    /// Resolves when the initial no-op has been applied since the previous call.
    ///
    /// Cancel safe.
    pub(crate) async fn begun(&self) {
        self.begun.notified().await;
    }

    /// Whether the tree has forgotten this stream, given the sequence number that the tree expects next.
    pub(crate) fn is_forgotten(&self, expected: u64) -> bool {
        expected < self.open.lock().first
    }

    /// Records that this member's disk is registered (`just_now` if it was not before) and that the tree still knows
    /// this stream. If the initial no-op has been applied, the other proposals may now be sent.
    pub(crate) fn registered(&self, just_now: bool) {
        let mut open = self.open.lock();
        if open.stage != Stage::Beginning {
            return;
        }
        if open.first > 1 {
            open.stage = Stage::Open;
        } else if just_now {
            // Resend the no-op: the tree may have ignored it while another disk was registered.
            open.unsent = open.first;
        }
        drop(open);
        self.wake.notify_one();
    }

    /// Moves all pending proposals to a later incarnation, because the tree has forgotten this one. Nothing is sent
    /// until a connection is opened for the new incarnation.
    pub(crate) fn start_over(&self, incarnation: u64) {
        let mut open = self.open.lock();
        if open.closed {
            return;
        }
        let count = open.proposals.len();
        // Renumbering under the lock is acceptable: permits limit the count, and only a disk replacement causes it.
        for (proposal, seq) in open.proposals.iter_mut().zip(2..) {
            proposal.bytes =
                renumber_proposal(&proposal.bytes, StreamPosition { member: self.member, incarnation, seq });
        }
        open.proposals.push_front(no_op(StreamPosition { member: self.member, incarnation, seq: 1 }));
        open.moved = Some((open.incarnation, open.first..open.sent_below));
        open.incarnation = incarnation;
        open.stage = Stage::Beginning;
        open.first = 1;
        open.unsent = 1;
        open.sent_below = 1;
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
            return open.take_moved(position);
        }
        if position.seq >= open.sent_below {
            self.foreign_proposal.notify_one();
        }
        let passed = open.split_below(position.seq);
        if open.stage == Stage::Beginning {
            self.begun.notify_one();
        }
        let taken = if open.first == position.seq { open.split_below(position.seq + 1).pop_front() } else { None };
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

    /// Drops the proposals before `next`, which an installed snapshot includes. Their outcome is unknown.
    pub(crate) fn forget_below(&self, next: u64) {
        let passed = self.open.lock().split_below(next);
        self.ended(ProposalEnd::Unknown, passed.len());
        drop(passed);
    }

    /// Advances to the next sequence number in an installed snapshot; `None` if that has a later incarnation.
    pub(crate) fn skip_to(&self, next: Option<u64>) {
        if next.is_none_or(|next| next > self.reached().1) {
            self.foreign_proposal.notify_one();
        }
        // The snapshot may include moved proposals in their previous incarnation, so their outcome is unknown.
        let mut open = self.open.lock();
        let (incarnation, sent) = open.moved.clone().unwrap_or_default();
        let take = |seq| open.take_moved(&StreamPosition { member: self.member, incarnation, seq });
        let unknown: Vec<_> = sent.filter_map(take).collect();
        drop(open);
        drop(unknown);
        if let Some(next) = next {
            self.forget_below(next);
        }
    }

    /// Resolves when the tree shows that another process has used this member's incarnation or a later one.
    ///
    /// Cancel safe.
    pub(crate) async fn used_by_another(&self) {
        self.foreign_proposal.notified().await;
    }

    /// Drops every proposal that was ever sent. Call it after installing a snapshot that no longer knows this stream,
    /// because their outcome is then unknown.
    pub(crate) fn forget_sent(&self) {
        self.forget_below(self.reached().1);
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
        let any = !open.proposals.is_empty();
        drop(open);
        self.ended(ProposalEnd::SentAgain, usize::try_from(sent).unwrap_or(usize::MAX));
        if any {
            self.wake.notify_one();
        }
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
        let all = std::mem::take(&mut open.proposals);
        open.first += all.len() as u64;
        open.unsent = open.first;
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
mod tests {
    use quorate_tree::{Reply, Zxid};
    use tokio::sync::oneshot::{self, error::TryRecvError};

    use super::*;
    use crate::{ensemble::codec::command::decode_head, replica::Settled};

    const ME: MemberId = MemberId(3);

    fn stream() -> ProposalStream {
        ProposalStream::new(ME, 7)
    }

    fn propose(stream: &ProposalStream) -> oneshot::Receiver<Settled> {
        let (ticket, settled) = oneshot::channel();
        stream.propose(vec![NewProposal::new(
            Author::default(),
            Op::CloseSession { nodes_max: 1 },
            Completion::Ticket(ticket),
        )]);
        settled
    }

    fn seqs(frame: &[Bytes]) -> Vec<u64> {
        frame.iter().map(|proposal| decode_head(proposal).unwrap().position.seq).collect()
    }

    fn is(ticket: &mut oneshot::Receiver<Settled>, expected: TryRecvError) -> bool {
        ticket.try_recv().is_err_and(|error| error == expected)
    }

    fn of(seq: u64) -> StreamPosition {
        StreamPosition { member: ME, incarnation: 7, seq }
    }

    #[test]
    fn proposals_are_sent_once_in_order_and_resent_after_rewind() {
        let stream = stream();
        let _tickets = [propose(&stream), propose(&stream), propose(&stream)];

        let first = seqs(&stream.next_frame());
        let nothing = stream.next_frame();
        drop(stream.take(&of(1)));
        stream.rewind();
        let again = seqs(&stream.next_frame());

        assert_eq!(first, [1, 2, 3]);
        assert!(nothing.is_empty());
        assert_eq!(again, [2, 3]);
    }

    #[test]
    fn applying_a_proposal_completes_only_that_proposal() {
        let stream = stream();
        let mut first = propose(&stream);
        let mut second = propose(&stream);

        let Some(Completion::Ticket(ticket)) = stream.take(&of(1)) else { panic!() };
        ticket.send(Settled { zxid: Zxid(5), outcome: Ok(Reply::Done), denial: None, turn: None }).unwrap();

        assert_eq!(first.try_recv().unwrap().zxid, Zxid(5));
        assert!(second.try_recv().is_err());
        assert!(stream.take(&of(1)).is_none(), "the proposal is no longer pending");
    }

    #[test]
    fn proposal_of_another_incarnation_or_member_completes_nothing() {
        let stream = stream();
        let _ticket = propose(&stream);

        assert!(stream.take(&StreamPosition { member: ME, incarnation: 6, seq: 1 }).is_none());
        assert!(stream.take(&StreamPosition { member: MemberId(1), incarnation: 7, seq: 1 }).is_none());
        assert_eq!(stream.oldest(), Some(1));
    }

    #[test]
    fn snapshot_drops_the_proposals_it_covers_and_keeps_the_rest() {
        let stream = stream();
        let mut first = propose(&stream);
        let mut second = propose(&stream);
        let mut third = propose(&stream);
        stream.next_frame();

        stream.forget_below(3);

        assert!(is(&mut first, TryRecvError::Closed));
        assert!(is(&mut second, TryRecvError::Closed));
        assert!(is(&mut third, TryRecvError::Empty));
        assert_eq!(stream.oldest(), Some(3));
        assert!(!stream.has_unsent());
    }

    #[test]
    fn frames_are_size_limited_and_oversized_proposal_is_sent_alone() {
        let stream = stream();
        let large = |bytes: usize| {
            Op::SetData(quorate_tree::SetData { path: "/a".into(), data: Some(vec![0; bytes].into()), version: -1 })
        };
        for bytes in [2 * FRAME_BYTES_MAX, FRAME_BYTES_MAX / 2, FRAME_BYTES_MAX / 3, FRAME_BYTES_MAX / 2] {
            stream.propose(vec![NewProposal::new(Author::default(), large(bytes), Completion::Nobody)]);
        }

        let frames: Vec<_> = std::iter::repeat_with(|| seqs(&stream.next_frame())).take(4).collect();

        assert_eq!(frames, [vec![1], vec![2, 3], vec![4], vec![]]);
    }

    #[test]
    fn proposals_wait_for_the_initial_noop_and_disk_registration() {
        let stream = ProposalStream::for_member(ME, 7);
        let _ticket = propose(&stream);
        assert!(!stream.has_unsent(), "nothing is sent before the stream is announced");

        stream.announce();
        assert_eq!(seqs(&stream.next_frame()), [1]);
        stream.registered(false);
        assert!(!stream.has_unsent());
        stream.registered(true);
        assert_eq!(seqs(&stream.next_frame()), [1], "the no-op may have arrived while another disk was registered");
        drop(stream.take(&of(1)));
        assert!(!stream.has_unsent());
        stream.registered(false);

        assert_eq!(seqs(&stream.next_frame()), [2]);
        assert_eq!(stream.reached(), (7, 3));
    }

    #[test]
    fn pending_proposals_move_to_the_next_incarnation() {
        let stream = stream();
        let mut tickets = [propose(&stream), propose(&stream), propose(&stream)];
        stream.next_frame();
        drop(stream.take(&of(1)));
        assert!(stream.is_forgotten(1) && !stream.is_forgotten(2));

        stream.start_over(8);
        assert!(stream.next_frame().is_empty(), "the open stream belongs to the earlier incarnation");
        stream.begin_stream(8);
        assert_eq!(seqs(&stream.next_frame()), [1]);
        drop(stream.take(&StreamPosition { incarnation: 8, ..of(1) }));
        assert!(stream.take(&of(2)).is_none(), "a proposal of the earlier incarnation completes no ticket");
        stream.registered(false);

        let frame = stream.next_frame();
        assert_eq!(seqs(&frame), [2, 3]);
        assert!(frame.iter().all(|proposal| decode_head(proposal).unwrap().position.incarnation == 8));
        let Some(Completion::Ticket(ticket)) = stream.take(&StreamPosition { incarnation: 8, ..of(2) }) else {
            panic!()
        };
        ticket.send(Settled { zxid: Zxid(5), outcome: Ok(Reply::Done), denial: None, turn: None }).unwrap();
        assert_eq!(tickets[1].try_recv().unwrap().zxid, Zxid(5));
        assert!(is(&mut tickets[2], TryRecvError::Empty));
    }

    /// Returns a stream that has sent two of three proposals in incarnation 7, and has moved them to incarnation 8.
    fn moved_after_its_first_no_op() -> (ProposalStream, [oneshot::Receiver<Settled>; 3]) {
        let stream = ProposalStream::for_member(ME, 7);
        stream.announce();
        stream.next_frame();
        drop(stream.take(&of(1)));
        stream.registered(false);
        let sent = [propose(&stream), propose(&stream)];
        assert_eq!(seqs(&stream.next_frame()), [2, 3]);
        let unsent = propose(&stream);
        stream.start_over(8);
        let [first, second] = sent;
        (stream, [first, second, unsent])
    }

    /// Applies the no-op of incarnation 8, and returns which of the following proposals are no-ops.
    fn no_ops_after_the_move(stream: &ProposalStream) -> Vec<bool> {
        stream.begin_stream(8);
        stream.next_frame();
        drop(stream.take(&StreamPosition { incarnation: 8, ..of(1) }));
        stream.registered(false);
        let frame = stream.next_frame();
        assert_eq!(seqs(&frame), [2, 3, 4]);
        let is_no_op =
            |(bytes, seq): (&Bytes, u64)| *bytes == no_op(StreamPosition { incarnation: 8, ..of(seq) }).bytes;
        frame.iter().zip(2..).map(is_no_op).collect()
    }

    #[test]
    fn moved_proposal_that_a_revived_stream_applies_is_not_sent_again() {
        let (stream, _tickets) = moved_after_its_first_no_op();

        assert!(stream.take(&of(1)).is_none(), "this is the second copy of the no-op");
        let applied = stream.take(&of(2));

        assert!(matches!(applied, Some(Completion::Ticket(_))));
        assert_eq!(no_ops_after_the_move(&stream), [true, false, false]);
    }

    #[test]
    fn snapshot_drops_the_moved_proposals_that_were_sent() {
        let (stream, mut tickets) = moved_after_its_first_no_op();

        stream.skip_to(Some(1));

        assert!(is(&mut tickets[1], TryRecvError::Closed));
        assert!(is(&mut tickets[2], TryRecvError::Empty));
        assert_eq!(no_ops_after_the_move(&stream), [true, true, false]);
    }

    #[test]
    fn close_drops_pending_and_later_completions() {
        let stream = stream();
        let mut before = propose(&stream);

        stream.close();
        let mut after = propose(&stream);

        assert!(is(&mut before, TryRecvError::Closed));
        assert!(is(&mut after, TryRecvError::Closed));
        assert!(stream.next_frame().is_empty());
    }
}
