//! Queues the proposals that reach the leader, and batches them into log entries.
//!
//! The proposal streams are served fairly, so a server's proposal does not wait for the backlogs of all other servers.
//!
//! Limits: the write windows of the members and observers, and the leader's own stream.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_tree::{MemberId, Op, StreamPosition};
use tracing::Span;

use super::own_proposals::OwnProposals;
use crate::{
    clock::Moment,
    ensemble::{
        codec::{command::BatchWriter, incarnation::is_start_of},
        leader::queue::StreamId,
    },
    fair_queue::{BYTES_PER_COST, FairQueue},
};

/// One log entry carries at most this many bytes of proposals, or a single proposal.
const ENTRY_BYTES_MAX: usize = 1024 * 1024;

/// The most proposals of members in one entry. A longer backlog stays in the fair queue, where others can overtake it.
const ENTRY_PROPOSALS_MAX: usize = 512;

/// The maximum number of unapplied entries. There is more than one only under very light or very heavy load (see
/// [`Proposals::may_propose`]).
const ENTRIES_IN_FLIGHT_MAX: usize = 8;

/// The maximum number of unapplied entries when the round trip to a quorum is long.
const DISTANT_ENTRIES_IN_FLIGHT_MAX: usize = 16;

/// With at most this many proposals in flight, new ones are proposed immediately instead of being batched.
const PROPOSALS_FEW: usize = 2;

/// Another entry is justified if it has this many proposals, or if the entries in flight still do on average.
const PROPOSALS_MANY: usize = 128;

/// The proposals of all members and of the leader itself, until they are in a log entry.
#[derive(Debug)]
pub(super) struct Proposals {
    own: OwnProposals,
    of_members: FairQueue<(MemberId, u64), MemberProposal>,
    /// The number of entries that were built in this term.
    last_entry: u64,
    entries_in_flight: BTreeMap<u64, EntryContents>,
    proposals_in_flight: usize,
    /// The number of restarts after a rejected entry.
    restarts: u64,
    /// The disks that are registered once all queued commands are applied, where known.
    pub(super) disks: BTreeMap<MemberId, u64>,
}

/// The members' proposals in a log entry, and the streams that they arrived on.
#[derive(Debug)]
struct EntryContents {
    proposals: Vec<MemberProposal>,
    /// Only the streams that are still open.
    streams: Vec<StreamId>,
    proposed_at: Moment,
}

#[derive(Clone, Debug)]
pub(super) struct MemberProposal {
    pub(super) stream: StreamId,
    pub(super) position: StreamPosition,
    pub(super) proposal: Bytes,
    /// The span from receipt until the entry is applied; disabled if the request is not traced.
    pub(super) span: Span,
}

/// The contents of one log entry that is about to be proposed.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) batch: BatchWriter,
    pub(crate) in_flight: EntryInFlight,
    /// The spans of the traced proposals. They stay open until the entry is applied or rejected.
    pub(crate) spans: Vec<Span>,
}

/// Identifies an entry in flight. The caller passes it back when the entry is applied or rejected.
#[derive(Debug)]
pub(crate) struct EntryInFlight {
    number: u64,
    proposals: usize,
    restarts: u64,
}

impl MemberProposal {
    /// Whether this is the no-op that starts a member's stream.
    fn is_no_op(&self) -> bool {
        self.position.seq == 1 && self.position.member != MemberId::OBSERVER
    }

    /// The no-op of a replaced disk could displace the stream of the registered one for good.
    fn is_foreign(&self, disks: &BTreeMap<MemberId, u64>) -> bool {
        self.is_no_op()
            && disks.get(&self.position.member).is_some_and(|disk| !is_start_of(*disk, self.position.incarnation))
    }
}

impl Proposals {
    pub(super) fn new(term: u64) -> Self {
        Self {
            own: OwnProposals::new(term),
            of_members: FairQueue::default(),
            last_entry: 0,
            entries_in_flight: BTreeMap::new(),
            proposals_in_flight: 0,
            restarts: 0,
            disks: BTreeMap::new(),
        }
    }

    pub(super) fn own(&self) -> &OwnProposals {
        &self.own
    }

    pub(super) fn own_applied_below(&mut self, next: u64) {
        self.own.applied_below(next);
    }

    /// Queues a command of the leader, with the earliest timestamp that it needs. Returns its sequence number.
    pub(super) fn add_own(&mut self, op: Op, stamp_ms_min: i64) -> u64 {
        if let Op::RegisterMember { member, disk_id, .. } = op {
            self.disks.insert(member, disk_id);
            self.of_members.retain(|proposal| !proposal.is_foreign(&self.disks));
        }
        self.own.propose(op, stamp_ms_min)
    }

    pub(super) fn add(&mut self, proposal: MemberProposal) {
        if proposal.is_foreign(&self.disks) {
            return;
        }
        let StreamPosition { member, incarnation, .. } = proposal.position;
        self.of_members.push((member, incarnation), 1 + proposal.proposal.len() / BYTES_PER_COST, proposal);
    }

    /// Whether to propose the waiting proposals now, instead of batching them until the entries in flight are applied.
    ///
    /// Each entry has a fixed cost on every member, so under load only one is in flight, and it carries everything that
    /// arrived during the previous one. Under light load, batching would only add latency, for example to a lock
    /// handover. Entries are pipelined where the fixed cost matters little: next to large entries, which a single write
    /// should not wait for, and with a distant quorum.
    pub(super) fn may_propose(&self, is_far: bool) -> bool {
        let entries = self.entries_in_flight.len();
        let waiting = self.of_members.len();
        let now = self.proposals_in_flight <= PROPOSALS_FEW
            || waiting >= PROPOSALS_MANY
            || self.proposals_in_flight + waiting >= (entries + 1) * PROPOSALS_MANY;
        entries == 0 || now && entries < ENTRIES_IN_FLIGHT_MAX || is_far && entries < DISTANT_ENTRIES_IN_FLIGHT_MAX
    }

    /// Builds the next entry from the leader's own commands, then the members' proposals if `writes_open`. A command
    /// that needs a timestamp ahead of the wall clock gets a separate entry, so other writes keep correct times.
    pub(super) fn next_entry(&mut self, now: Moment, wall_ms: i64, writes_open: bool) -> Option<Entry> {
        let mut batch: Option<(BatchWriter, i64)> = None;
        let mut spans = Vec::new();
        let mut streams = Vec::new();
        let mut contents = Vec::with_capacity(self.of_members.len().min(ENTRY_PROPOSALS_MAX));
        let mut proposals = 0;
        loop {
            let own = self.own.next_unsent().map(|own| (&own.proposal, own.stamp_ms_min.max(wall_ms)));
            let of_members = self
                .of_members
                .front()
                .filter(|_| writes_open && contents.len() < ENTRY_PROPOSALS_MAX)
                .map(|next| (&next.proposal, wall_ms));
            let Some((proposal, stamp_ms)) = own.or(of_members) else { break };
            let is_own = own.is_some();
            let fits = |batch: &BatchWriter| batch.bytes_len() + proposal.len() <= ENTRY_BYTES_MAX;
            if batch.as_ref().is_some_and(|(batch, stamped_ms)| *stamped_ms != stamp_ms || !fits(batch)) {
                break;
            }
            batch.get_or_insert_with(|| (BatchWriter::new(stamp_ms), stamp_ms)).0.add(proposal);
            proposals += 1;
            if is_own {
                self.own.sent_one();
            } else {
                let Some(next) = self.of_members.pop() else { break };
                if !streams.contains(&next.stream) {
                    streams.push(next.stream);
                }
                if !next.span.is_disabled() {
                    spans.push(next.span);
                }
                contents.push(MemberProposal { span: Span::none(), ..next });
            }
        }
        let (batch, _) = batch?;
        self.last_entry += 1;
        self.entries_in_flight
            .insert(self.last_entry, EntryContents { proposals: contents, streams, proposed_at: now });
        self.proposals_in_flight += proposals;
        let in_flight = EntryInFlight { number: self.last_entry, proposals, restarts: self.restarts };
        Some(Entry { batch, in_flight, spans })
    }

    /// Records that an entry was applied or rejected.
    pub(super) fn ended(&mut self, entry: &EntryInFlight) {
        self.entries_in_flight.remove(&entry.number);
        self.proposals_in_flight -= entry.proposals;
    }

    /// When the oldest entry in flight was built.
    pub(super) fn in_flight_since(&self) -> Option<Moment> {
        self.entries_in_flight.first_key_value().map(|(_, entry)| entry.proposed_at)
    }

    /// The number of the most recently built entry.
    pub(super) fn last_entry(&self) -> u64 {
        self.last_entry
    }

    /// Whether all entries up to and including this one have been applied or rejected.
    pub(super) fn all_ended_up_to(&self, entry: u64) -> bool {
        self.entries_in_flight.first_key_value().is_none_or(|(first, _)| *first > entry)
    }

    /// The streams that have proposals in flight.
    pub(super) fn streams_in_flight(&self) -> BTreeSet<StreamId> {
        self.entries_in_flight.values().flat_map(|entry| &entry.streams).copied().collect()
    }

    /// The members' proposals that are in the log but may not be applied yet. Only these precede a command that the leader
    /// adds now.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = &Bytes> {
        self.entries_in_flight.values().flat_map(|entry| &entry.proposals).map(|sent| &sent.proposal)
    }

    /// Whether this entry was built after the last restart. The entries after a rejected one are usually rejected too,
    /// and one restart covers all of them.
    pub(super) fn is_current(&self, entry: &EntryInFlight) -> bool {
        entry.restarts == self.restarts
    }

    /// Queues the contents of all entries in flight again, ahead of the waiting proposals. The oldest entry was
    /// rejected, so the tree may ignore the proposals of a later one as following a gap. It applies none twice.
    pub(super) fn restart(&mut self) {
        self.restarts += 1;
        let entries = self.entries_in_flight.values();
        let sent = entries.flat_map(|entry| entry.proposals.iter().filter(|sent| entry.streams.contains(&sent.stream)));
        let again: Vec<_> =
            sent.filter(|sent| !sent.is_no_op()).cloned().chain(std::iter::from_fn(|| self.of_members.pop())).collect();
        for proposal in again {
            self.add(proposal);
        }
        self.own.send_again();
    }

    /// Queues the no-ops of a rejected entry again. A restart omits them, because the log must not get a second copy.
    pub(super) fn retry_no_ops(&mut self, rejected: &EntryInFlight) {
        let contents = self.entries_in_flight.remove(&rejected.number);
        for no_op in contents.into_iter().flat_map(|entry| entry.proposals).filter(MemberProposal::is_no_op) {
            self.add(no_op);
        }
    }

    pub(super) fn drop_stream(&mut self, gone: StreamId) {
        self.of_members.retain(|proposal| proposal.stream != gone);
        for entry in self.entries_in_flight.values_mut() {
            entry.streams.retain(|stream| *stream != gone);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::{Author, Command, MemberId, Reap, SetData, StreamPosition, Zxid};

    use super::*;
    use crate::{
        clock::Clock,
        ensemble::codec::command::{decode_batch, encode_proposal},
        replica::LEADER_STREAM,
    };

    const NOW_MS: i64 = 1_000_000;

    fn reap(path: &str) -> Op {
        Op::Reap(Reap { path: path.to_owned(), czxid: Zxid(1) })
    }

    fn proposal(stream: u64, bytes: usize) -> MemberProposal {
        let op = Op::SetData(SetData { path: "/a".into(), data: Some(vec![0; bytes].into()), version: -1 });
        let position = StreamPosition { member: MemberId(1), incarnation: 1, seq: 1 };
        let proposal = encode_proposal(position, Author::default(), op, String::new());
        MemberProposal { stream: StreamId(stream), position, proposal, span: Span::none() }
    }

    fn with(count: usize) -> Proposals {
        let mut proposals = Proposals::new(1);
        add(&mut proposals, count);
        proposals
    }

    fn add(proposals: &mut Proposals, count: usize) {
        (0..count).for_each(|_| proposals.add(proposal(1, 1)));
    }

    /// Builds entries for as long as another one may be proposed, and returns them.
    fn propose(proposals: &mut Proposals) -> Vec<EntryInFlight> {
        let next = || proposals.may_propose(false).then(|| proposals.next_entry(Clock::now(), NOW_MS, true)).flatten();
        std::iter::from_fn(next).map(|entry| entry.in_flight).collect()
    }

    fn counts(entries: &[EntryInFlight]) -> Vec<usize> {
        entries.iter().map(|entry| entry.proposals).collect()
    }

    fn commands(entry: Entry) -> Vec<Command> {
        decode_batch(entry.batch.finish()).unwrap().commands
    }

    #[test]
    fn waiting_proposals_are_batched_into_one_entry() {
        assert_eq!(counts(&propose(&mut with(500))), [500]);
    }

    #[test]
    fn entry_has_at_most_a_mebibyte_or_a_single_proposal() {
        let mut proposals = Proposals::new(1);
        for bytes in [ENTRY_BYTES_MAX / 2, ENTRY_BYTES_MAX / 3, ENTRY_BYTES_MAX / 3, 2 * ENTRY_BYTES_MAX, 1] {
            proposals.add(proposal(1, bytes));
        }

        let entries = std::iter::from_fn(|| proposals.next_entry(Clock::now(), NOW_MS, true));

        assert!(entries.map(|entry| entry.in_flight.proposals).eq([2, 1, 1, 1]));
    }

    #[test]
    fn proposal_is_not_batched_under_light_load() {
        let mut proposals = with(2);
        assert_eq!(counts(&propose(&mut proposals)), [2]);

        add(&mut proposals, 1);

        assert_eq!(counts(&propose(&mut proposals)), [1]);
    }

    #[test]
    fn entries_to_a_distant_quorum_are_pipelined() {
        let mut proposals = with(3);
        assert_eq!(counts(&propose(&mut proposals)), [3]);
        add(&mut proposals, 1);

        assert!(!proposals.may_propose(false));
        assert!(proposals.may_propose(true));

        for _ in 1..DISTANT_ENTRIES_IN_FLIGHT_MAX {
            proposals.next_entry(Clock::now(), NOW_MS, true).unwrap();
            add(&mut proposals, 1);
        }
        assert!(!proposals.may_propose(true), "the pipeline depth is limited");
    }

    #[test]
    fn proposals_wait_for_the_entry_in_flight_under_load() {
        let mut proposals = with(3);
        let first = propose(&mut proposals);
        assert_eq!(counts(&first), [3]);

        add(&mut proposals, PROPOSALS_MANY - 1);
        assert_eq!(counts(&propose(&mut proposals)), [0; 0]);
        proposals.ended(&first[0]);

        assert_eq!(counts(&propose(&mut proposals)), [PROPOSALS_MANY - 1]);
    }

    #[test]
    fn single_proposal_does_not_wait_for_a_large_entry() {
        let mut proposals = with(2 * PROPOSALS_MANY);
        propose(&mut proposals);
        add(&mut proposals, 1);

        assert_eq!(counts(&propose(&mut proposals)), [1]);
    }

    #[test]
    fn proposal_overtakes_the_backlog_of_another_server() {
        let mut proposals = with(10 * ENTRY_PROPOSALS_MAX);
        let position = StreamPosition { member: MemberId::OBSERVER, incarnation: 7, seq: 1 };
        proposals.add(MemberProposal { position, ..proposal(2, 1) });

        assert_eq!(proposals.next_entry(Clock::now(), NOW_MS, true).unwrap().in_flight.proposals, ENTRY_PROPOSALS_MAX);
        assert!(proposals.streams_in_flight().contains(&StreamId(2)));
    }

    #[test]
    fn large_backlog_allows_several_entries_in_flight() {
        let mut proposals = with(3);
        let mut in_flight = propose(&mut proposals);
        for _ in 1..ENTRIES_IN_FLIGHT_MAX {
            add(&mut proposals, PROPOSALS_MANY);
            in_flight.extend(propose(&mut proposals));
        }
        assert_eq!(counts(&in_flight[1..]), [PROPOSALS_MANY; ENTRIES_IN_FLIGHT_MAX - 1]);

        add(&mut proposals, PROPOSALS_MANY);
        assert_eq!(counts(&propose(&mut proposals)), [0; 0]);
        proposals.ended(&in_flight[0]);

        assert_eq!(counts(&propose(&mut proposals)), [PROPOSALS_MANY]);
    }

    #[test]
    fn leader_commands_go_first_even_while_client_writes_are_disabled() {
        let mut proposals = with(1);
        proposals.add_own(reap("/a"), i64::MIN);
        let closed = commands(proposals.next_entry(Clock::now(), NOW_MS, false).unwrap());
        assert!(closed.iter().map(|command| command.lane.member).eq([LEADER_STREAM]));
        assert!(proposals.next_entry(Clock::now(), NOW_MS, false).is_none());

        proposals.add_own(reap("/b"), i64::MIN);
        let open = commands(proposals.next_entry(Clock::now(), NOW_MS, true).unwrap());

        assert!(open.iter().map(|command| command.lane.member).eq([LEADER_STREAM, MemberId(1)]));
    }

    /// Otherwise, the other writes in the entry would get a timestamp in the future.
    #[test]
    fn commands_that_need_a_later_timestamp_get_their_own_entry() {
        let mut proposals = Proposals::new(1);
        let later_ms = NOW_MS + 3_600_000;
        for (path, stamp_ms_min) in [("/a", i64::MIN), ("/b", later_ms), ("/c", later_ms), ("/d", 1)] {
            proposals.add_own(reap(path), stamp_ms_min);
        }
        add(&mut proposals, 1);

        let entries = std::iter::from_fn(|| proposals.next_entry(Clock::now(), NOW_MS, true));
        let stamps = entries.map(|entry| commands(entry).iter().map(|command| command.stamp_ms).collect::<Vec<_>>());

        assert!(stamps.eq([vec![NOW_MS], vec![later_ms; 2], vec![NOW_MS; 2]]));
    }

    #[test]
    fn restart_keeps_leader_commands_and_drops_the_proposals_of_closed_streams() {
        let mut proposals = Proposals::new(1);
        let expire = Op::ExpireSession { session: quorate_tree::SessionId(1), attachment: 1, nodes_max: 1 };
        proposals.add_own(expire.clone(), i64::MIN);
        proposals.add(proposal(1, 1));
        let refused = propose(&mut proposals);
        proposals.drop_stream(StreamId(1));
        assert!(proposals.is_current(&refused[0]));

        proposals.restart();

        assert!(!proposals.is_current(&refused[0]), "the entry would cause a second restart");
        let again = commands(proposals.next_entry(Clock::now(), NOW_MS, true).unwrap());
        assert!(again.iter().map(|command| &command.op).eq([&expire]));
    }

    #[test]
    fn proposals_of_a_closed_stream_are_dropped() {
        let mut proposals = Proposals::new(1);
        [1, 2, 1].into_iter().for_each(|stream| proposals.add(proposal(stream, 1)));

        proposals.drop_stream(StreamId(1));

        assert_eq!(counts(&propose(&mut proposals)), [1]);
    }
}
