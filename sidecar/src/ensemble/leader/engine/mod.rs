//! The decisions of a leader in one term, as a pure state machine without clocks, locks, channels or tasks.
//! [`LeaderTask`](super::task::LeaderTask) feeds it events and the time, and carries out its decisions.
//!
//! - Proposals of all members are batched into log entries of at most 1 MiB, with a few entries in flight.
//! - All waiting keepalives share the next quorum confirmation of leadership.
//! - Linearizable reads need no confirmation while the leader holds a read lease, and otherwise share one too.
//! - Sessions without keepalives are expired, and container and TTL nodes are deleted when they are due.
//!
//! If openraft rejects an entry because the lease has lapsed, the leader proposes its contents again after the next
//! confirmation. The streams stay open, because they also carry the keepalives.

mod confirmations;
mod deadlines;
mod own_proposals;
mod proposals;
mod reads;
mod reaper;
mod session_ends;
mod sessions;

use std::{collections::BTreeSet, time::Duration};

use quorate_proto::peer;
use quorate_tree::{EPHEMERALS_AT_ONCE, MemberId, Op, Reap, SessionId, Tree};
use tracing::Span;

use self::{
    confirmations::{Confirmations, Waiter},
    proposals::{MemberProposal, Proposals},
    reads::{Read, Reads},
    reaper::{Due, Reaper},
    sessions::Sessions,
};
use super::{
    queue::{Sender, StreamId},
    stamps::EraClocks,
};
use crate::{
    clock::Moment,
    ensemble::codec::command::{CommandError, ProposalReader, decode_head},
    telemetry::traces,
};

pub(crate) use self::{
    deadlines::Overdue,
    proposals::{Entry, EntryInFlight},
};

/// How often session deadlines are checked while one of them is near.
pub(crate) const EXPIRY_PERIOD: Duration = Duration::from_millis(50);

/// How often session deadlines are checked otherwise. The leader samples the log's timestamps at the same rate.
pub(crate) const EXPIRY_PERIOD_MAX: Duration = Duration::from_millis(250);

/// Read access to this member's replica. Each read must be short, because it blocks applying entries.
pub(crate) trait ReadTree {
    /// Runs a closure on the current tree.
    fn read<T>(&self, look: impl FnOnce(&Tree) -> T) -> T;
}

/// The decisions of one term.
#[derive(Debug)]
pub(crate) struct LeaderEngine {
    settings: LeaderSettings,
    proposals: Proposals,
    confirmations: Confirmations,
    reads: Reads,
    /// `None` until the first entry of the term is applied here. While the replica is catching up, no session can be
    /// served or renewed, so none must expire.
    sessions: Option<Sessions>,
    reaper: Reaper,
    /// The last entry that a follower may commit before this leader does.
    last_announced: u64,
    /// Whether commits were slow when the last entry was applied, so that the next one is probably slow too.
    was_slow: bool,
    /// Proposals are held until this time, during a leadership transfer.
    held_until: Option<Moment>,
}

/// The fixed parameters of one term of leadership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderSettings {
    pub(crate) member: MemberId,
    pub(crate) term: u64,
    /// The duration of the leader lease after a quorum has responded.
    pub(crate) lease: Duration,
    /// An entry that is in flight for longer than this shows that disks are slow.
    pub(crate) slow_commit: Duration,
    pub(crate) reap_period: Duration,
}

/// An instruction to confirm leadership with a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Confirmation {
    /// Whether to delay it, because the previous confirmation failed.
    pub(crate) later: bool,
    /// Whether to also wait until the first entry of the term is applied here.
    pub(crate) once_applied: bool,
}

/// The result of a successful confirmation.
#[derive(Debug, PartialEq)]
pub(crate) struct Confirmed {
    /// Whether this is the term's first confirmation, after which this member's clock timestamps the entries.
    pub(crate) is_first: bool,
    pub(crate) answers: Vec<(StreamId, peer::LeaderFrame)>,
}

/// A member sent an invalid frame.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Proposal(#[from] CommandError),
    #[error(
        "received a proposal from member {owner} (incarnation {incarnation}) on the stream of member {} (incarnation \
         {})",
        sender.member,
        sender.incarnation
    )]
    OtherMember { owner: MemberId, incarnation: u64, sender: Sender },
}

impl LeaderEngine {
    pub(crate) fn new(settings: LeaderSettings) -> Self {
        Self {
            settings,
            proposals: Proposals::new(settings.term),
            confirmations: Confirmations::new(),
            reads: Reads::default(),
            sessions: None,
            reaper: Reaper::new(settings.reap_period),
            last_announced: 0,
            was_slow: false,
            held_until: None,
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.settings.term
    }

    /// Processes a frame from a member. The caller must close the stream after an error.
    pub(crate) fn take_frame(
        &mut self,
        stream: StreamId,
        from: Sender,
        frame: peer::ForwardFrame,
        now: Moment,
        tree: &impl ReadTree,
    ) -> Result<(), FrameError> {
        let mut reader = ProposalReader::default();
        for proposal in frame.proposals {
            // Skip the check for this member's stream: it encoded its own proposals, and checked its observers'.
            let head =
                if from.member == self.settings.member { decode_head(&proposal)? } else { reader.check(&proposal)? };
            let position = head.position;
            if (position.member, position.incarnation) != (from.member, from.incarnation)
                && position.member != MemberId::OBSERVER
            {
                return Err(FrameError::OtherMember {
                    owner: position.member,
                    incarnation: position.incarnation,
                    sender: from,
                });
            }
            if let Some(sessions) = &mut self.sessions {
                sessions.proposes(head.session, now);
            }
            self.proposals.add(MemberProposal { stream, position, proposal, span: append_span(&head.traceparent) });
        }
        if let Some(peer::Touch { number, sessions: touched }) = frame.touch {
            if let Some(sessions) = &mut self.sessions {
                for session in &touched {
                    sessions.touch(SessionId(*session), now, tree);
                }
            }
            self.confirmations.ask(Waiter::Touch { stream, number, sessions: touched });
        }
        if let Some(peer::Barrier { number }) = frame.barrier {
            let read = Read { stream, number, proposed: self.proposals.last_entry(), announced: self.last_announced };
            self.confirmations.ask(Waiter::Read(read));
        }
        Ok(())
    }

    /// Drops the waiting requests of a closed stream. Its member resends them on a new stream.
    pub(crate) fn drop_stream(&mut self, gone: StreamId) {
        self.proposals.drop_stream(gone);
        self.confirmations.drop_stream(gone);
        self.reads.drop_stream(gone);
    }

    /// Queues commands that another task of this member decided on in `term`. Returns `false`, and queues nothing, if
    /// that is not the current term.
    pub(crate) fn propose_own(&mut self, term: u64, ops: Vec<Op>) -> bool {
        let leads = term == self.settings.term;
        for op in ops.into_iter().filter(|_| leads) {
            self.proposals.add_own(op, i64::MIN);
        }
        leads
    }

    /// Holds all proposals until the given time.
    pub(crate) fn hold(&mut self, until: Moment) {
        self.held_until = Some(until);
    }

    /// Whether another entry may be proposed now. `is_far` means that the round trip to a quorum is long.
    pub(crate) fn may_propose(&self, is_far: bool) -> bool {
        !self.confirmations.is_unconfirmed() && self.proposals.may_propose(is_far)
    }

    /// Returns the streams whose members may commit the entries in flight early. Every later read must wait for those
    /// entries, so there are none while disks are slow, or if two members are not a majority of the `voters`.
    pub(crate) fn allow_early_commits(&mut self, voters: usize, now: Moment) -> BTreeSet<StreamId> {
        if voters > 3 || self.waits_for_slow_disks(now) {
            return BTreeSet::new();
        }
        self.last_announced = self.proposals.last_entry();
        self.proposals.streams_in_flight()
    }

    /// Builds the next log entry, if any proposals are waiting. Call it only while [`Self::may_propose`] is true.
    pub(crate) fn next_entry(&mut self, now: Moment, wall_ms: i64, writes_open: bool) -> Option<Entry> {
        if self.held_until.is_some_and(|until| now < until) {
            return None;
        }
        self.proposals.next_entry(now, wall_ms, writes_open)
    }

    /// Records that an entry was applied.
    pub(crate) fn entry_applied(&mut self, entry: &EntryInFlight, now: Moment) {
        self.was_slow = self.has_overdue_entry(now);
        self.proposals.ended(entry);
    }

    /// Whether entries are in flight that will probably not be committed soon. The first slow entry counts before it
    /// is applied, because that can take several writes, during which more entries queue up.
    fn waits_for_slow_disks(&self, now: Moment) -> bool {
        let is_in_flight = self.proposals.in_flight_since().is_some();
        is_in_flight && (self.was_slow || self.has_overdue_entry(now))
    }

    fn has_overdue_entry(&self, now: Moment) -> bool {
        self.proposals.in_flight_since().is_some_and(|since| now.since(since) > self.settings.slow_commit)
    }

    /// Records that openraft did not append an entry. The outcomes of entries must be reported in order.
    pub(crate) fn entry_refused(&mut self, entry: &EntryInFlight) {
        if self.proposals.is_current(entry) {
            self.proposals.restart();
            self.confirmations.restart();
        }
        self.proposals.retry_no_ops(entry);
        self.proposals.ended(entry);
    }

    /// Records that this term is ending, so no further entry can be proposed.
    pub(crate) fn cannot_propose(&mut self) {
        self.confirmations.give_up();
    }

    /// Starts a confirmation for all waiting requests, unless too many are in flight or no request is waiting.
    pub(crate) fn next_confirmation(&mut self, in_flight_max: usize) -> Option<Confirmation> {
        let later = self.confirmations.begin(in_flight_max)?;
        Some(Confirmation { later, once_applied: self.sessions.is_none() })
    }

    /// Whether reads are waiting that a read lease could serve without a confirmation. Under the lease, a read waits
    /// for the entries in flight, so on slow disks a confirmation is faster.
    pub(crate) fn could_use_lease(&self, now: Moment) -> bool {
        let is_confirmed = self.sessions.is_some() && !self.confirmations.is_unconfirmed();
        is_confirmed && self.confirmations.has_reads() && !self.waits_for_slow_disks(now)
    }

    /// Releases the waiting reads from their confirmation. The caller must hold a valid read lease.
    pub(crate) fn trust_lease(&mut self) {
        self.confirmations.take_reads().into_iter().for_each(|read| self.reads.add_leased(read));
    }

    /// Returns the responses for the reads that are ready. `log_index` is this replica's applied index, which the
    /// caller must have read before it checked the lease.
    pub(crate) fn answer_reads(&mut self, log_index: u64, writes_refused: bool) -> Vec<(StreamId, peer::LeaderFrame)> {
        let answers = self.reads.answer(&self.proposals, log_index).into_iter();
        let frame = |barrier| peer::LeaderFrame { barrier: Some(barrier), writes_refused, ..Default::default() };
        answers.map(|(stream, barrier)| (stream, frame(barrier))).collect()
    }

    /// Completes the oldest confirmation in flight. `read_index` is Raft's read index from when it started.
    pub(crate) fn confirmed(
        &mut self,
        read_index: u64,
        writes_refused: bool,
        now: Moment,
        tree: &impl ReadTree,
    ) -> Confirmed {
        let is_first = self.sessions.is_none();
        if is_first {
            let queued = std::mem::take(&mut self.proposals.disks);
            self.proposals.disks = tree.read(|tree| tree.disks().chain(queued).collect());
        }
        let lease = self.settings.lease;
        let sessions = self.sessions.get_or_insert_with(|| Sessions::new(lease, now, tree));
        let mut answer = |waiter| match waiter {
            Waiter::Leader => None,
            Waiter::Touch { stream, number, sessions: touched } => {
                let lapsed = sessions.lapsed(touched, tree);
                let touched = Some(number);
                let touched_index = read_index;
                Some((
                    stream,
                    peer::LeaderFrame { touched, touched_index, lapsed, writes_refused, ..Default::default() },
                ))
            }
            Waiter::Read(read) => {
                self.reads.add_confirmed(read, read_index);
                None
            }
        };
        Confirmed { is_first, answers: self.confirmations.succeeded().into_iter().filter_map(&mut answer).collect() }
    }

    /// Records that the oldest confirmation in flight failed.
    pub(crate) fn not_confirmed(&mut self) {
        self.confirmations.failed();
    }

    /// Updates the deadlines of the `changed` sessions, and returns those that are overdue. `silent_for` is the time
    /// since a quorum last responded; time without a quorum does not count toward timeouts.
    pub(crate) fn expire(
        &mut self,
        changed: Vec<SessionId>,
        silent_for: Option<Duration>,
        now: Moment,
        tree: &impl ReadTree,
    ) -> Vec<Overdue> {
        let Some(sessions) = &mut self.sessions else { return Vec::new() };
        sessions.tick(changed, silent_for, now, tree)
    }

    /// Gives the [placeholder](Tree::lease_wait) for a previous ensemble's sessions, if any, at least `timeout`
    /// from now. Returns `false` if this leader does not track sessions yet.
    pub(crate) fn restart_lease_wait(&mut self, timeout: Duration, now: Moment, tree: &impl ReadTree) -> bool {
        let Some(sessions) = &mut self.sessions else { return false };
        if let Some(placeholder) = tree.read(Tree::lease_wait) {
            sessions.extend(placeholder, timeout, now, tree);
        }
        true
    }

    /// The time until the next call of [`Self::expire`]. A later call extends the deadlines by its delay.
    pub(crate) fn next_expiry(&mut self) -> Duration {
        self.sessions.as_mut().map_or(EXPIRY_PERIOD_MAX, Sessions::next_tick)
    }

    /// Records that the leader's own proposals before `next` were applied.
    pub(crate) fn own_applied_below(&mut self, next: u64) {
        self.proposals.own_applied_below(next);
    }

    /// Proposes to expire overdue sessions, and to delete more ephemeral nodes of sessions that are already ending.
    pub(crate) fn end_sessions(&mut self, some_are_ending: bool, tree: &impl ReadTree) {
        let Some(sessions) = &mut self.sessions else { return };
        for Overdue { session, attachment } in sessions.next_ends(self.proposals.own().oldest(), some_are_ending, tree)
        {
            let end = Op::ExpireSession { session, attachment, nodes_max: EPHEMERALS_AT_ONCE };
            sessions.ends_proposed_up_to(self.proposals.add_own(end, i64::MIN));
        }
    }

    /// Proposes to delete the container and TTL nodes that are due. Returns the time until the next call.
    pub(crate) fn reap(&mut self, era_clocks: &EraClocks, tree: &impl ReadTree) -> Duration {
        if self.sessions.is_none() || self.reaper.is_in_flight(self.proposals.own().oldest()) {
            return self.reaper.retry();
        }
        let share = self.reaper.share();
        let Due { reaps, stamp_ms_min } = tree.read(|tree| self.reaper.look(tree, era_clocks, share));
        let next_sweep = self.reaper.next_sweep(reaps.len());
        self.propose_reaps(reaps, stamp_ms_min, tree);
        next_sweep
    }

    /// Proposes to delete the next batch of a backlog of empty containers. Returns the time until the next call.
    pub(crate) fn reap_backlog(&mut self, tree: &impl ReadTree) -> Duration {
        let is_busy = self.sessions.is_none() || self.reaper.is_in_flight(self.proposals.own().oldest());
        let (reaps, pause) = tree.read(|tree| self.reaper.next_batch(tree, is_busy));
        self.propose_reaps(reaps, i64::MIN, tree);
        pause
    }

    /// Skips the implicit parents that a write earlier in the log may protect.
    fn propose_reaps(&mut self, reaps: Vec<Reap>, stamp_ms_min: i64, tree: &impl ReadTree) {
        if reaps.is_empty() {
            return;
        }
        let mut reader = ProposalReader::default();
        let in_flight = self.proposals.in_flight().filter_map(|proposal| reader.read(proposal.clone(), 0).ok());
        let ops: Vec<_> = in_flight.map(|(command, _)| command.op).collect();
        let kept: BTreeSet<_> = tree.read(|tree| ops.iter().flat_map(|op| tree.parents_written_by(op)).collect());
        for reap in reaps.into_iter().filter(|reap| !kept.contains(&*reap.path)) {
            self.reaper.proposed_up_to(self.proposals.add_own(Op::Reap(reap), stamp_ms_min));
        }
    }
}

/// Creates the span that covers a proposal's replication, as part of its caller's trace.
fn append_span(caller: &str) -> Span {
    if caller.is_empty() {
        return Span::none();
    }
    let span = tracing::info_span!(target: "quorate", "quorate.append");
    traces::continue_from(&span, caller);
    span
}

#[cfg(test)]
mod tests;
