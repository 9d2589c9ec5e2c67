//! Runs a member's stream against the tree in every order of writes, reconnects, late deliveries, replaced disks and
//! snapshots. A state is plain data, from which each step rebuilds the real stream or tree.

use std::{cell::RefCell, collections::HashMap, mem::take};

use futures_util::FutureExt;
use quorate_testkit::explore::{System, explore};
use quorate_tree::{Applied, Command, Limits};

use super::*;
use crate::{ensemble::codec::incarnation::incarnation, replica::LEADER_STREAM};

const OWN_DISK: u64 = 1;
const OTHER_DISK: u64 = 2;

/// What a tree records about the member.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Table {
    pub(super) disk: u64,
    /// The incarnation, and the next sequence number.
    pub(super) stream: Option<(u64, u64)>,
}

/// A proposal. The writes are numbered from 1, and a no-op has 0.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Sent {
    incarnation: u64,
    seq: u64,
    write: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Entry {
    Proposal(Sent),
    Registration(u64),
}

/// The fields of [`Open`].
#[derive(Clone, Hash)]
struct Saved {
    incarnation: u64,
    stage: Stage,
    stream: u64,
    first: u64,
    unsent: u64,
    sent_below: u64,
    proposals: Vec<Bytes>,
    has_resent_no_op: bool,
    is_unregistered: bool,
}

/// How often each event may still happen.
#[derive(Clone, Copy, Hash)]
struct Budget {
    writes: u64,
    reconnects: u8,
    registrations: u8,
    snapshots: u8,
}

#[derive(Clone, Hash)]
struct State {
    saved: Saved,
    budget: Budget,
    leader: Table,
    /// The entries that had an effect and that the member has yet to apply, each with its result.
    log: VecDeque<(Entry, Table)>,
    connection: VecDeque<Sent>,
    replaced_connection: VecDeque<Sent>,
    suspects_gap: bool,
    last_write: u64,
    last_applied: u64,
    /// The writes for which a connected client waits.
    awaited: VecDeque<u64>,
    violation: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Send,
    Commit,
    CommitLate,
    CommitFromOtherDisk,
    Reconnect,
    Register,
    Apply,
    InstallSnapshot,
    StartOver,
}

impl System for State {
    type Step = Step;

    fn after(mut self, step: Step) -> Option<Self> {
        match step {
            Step::Write => {
                self.budget.writes = self.budget.writes.checked_sub(1)?;
                self.last_write += 1;
                self.awaited.push_back(self.last_write);
                let author = Author { session: SessionId(self.last_write), ..Author::default() };
                self.run(|stream| stream.propose(vec![NewProposal::new(author, harmless(), Completion::Nobody)]));
            }
            Step::Send => {
                let frame = self.run(ProposalStream::next_frame);
                self.connection.extend(frame.iter().map(Sent::decode));
            }
            Step::Commit => {
                let sent = self.connection.pop_front()?;
                self.commit(Entry::Proposal(sent));
            }
            Step::CommitLate => {
                let sent = self.replaced_connection.pop_front()?;
                self.commit(Entry::Proposal(sent));
            }
            // The leader drops this no-op otherwise, which the tests of its engine cover.
            Step::CommitFromOtherDisk if self.leader.disk == OTHER_DISK => {
                self.commit(Entry::Proposal(Sent { incarnation: incarnation(OTHER_DISK, 1), seq: 1, write: 0 }));
            }
            Step::Reconnect => {
                if !self.is_reconnect_due() {
                    self.budget.reconnects = self.budget.reconnects.checked_sub(1)?;
                }
                self.suspects_gap = false;
                let replaced = take(&mut self.connection);
                if self.replaced_connection.is_empty() {
                    self.replaced_connection = replaced;
                }
                self.run(|stream| stream.begin_stream(stream.incarnation()));
            }
            Step::Register => {
                self.budget.registrations = self.budget.registrations.checked_sub(1)?;
                self.commit(Entry::Registration(if self.leader.disk == OWN_DISK { OTHER_DISK } else { OWN_DISK }));
            }
            Step::Apply => {
                let (entry, table) = self.log.pop_front()?;
                self.apply(entry, table);
            }
            Step::InstallSnapshot => {
                self.budget.snapshots = self.budget.snapshots.checked_sub(1)?;
                let (_, table) = take(&mut self.log).pop_back()?;
                self.awaited.clear();
                table.with_tree(|tree| {
                    self.run(|stream| {
                        stream.skip_to(tree, OWN_DISK);
                        stream.follow(tree, OWN_DISK);
                    });
                });
            }
            Step::StartOver if self.saved.stage == Stage::Retired => {
                self.run(|stream| stream.start_over(stream.incarnation() + 1));
            }
            Step::CommitFromOtherDisk | Step::StartOver => return None,
        }
        Some(self)
    }

    fn violation(&self) -> Option<&'static str> {
        let is_stuck = !self.awaited.is_empty()
            && self.leader.disk == OWN_DISK
            && self.is_quiet()
            && !self.is_reconnect_due()
            && self.saved.stage != Stage::Retired
            && !self.saved.restore().has_unsent();
        self.violation.or(is_stuck.then_some("a write is never answered"))
    }
}

impl State {
    fn new(budget: Budget) -> Self {
        let stream = ProposalStream::for_member(ME, incarnation(OWN_DISK, 1));
        stream.announce();
        Self {
            saved: Saved::of(stream),
            budget,
            leader: Table { disk: OWN_DISK, stream: None },
            log: VecDeque::new(),
            connection: VecDeque::new(),
            replaced_connection: VecDeque::new(),
            suspects_gap: false,
            last_write: 0,
            last_applied: 0,
            awaited: VecDeque::new(),
            violation: None,
        }
    }

    fn run<T>(&mut self, call: impl FnOnce(&ProposalStream) -> T) -> T {
        let stream = self.saved.restore();
        let result = call(&stream);
        if stream.used_by_another().now_or_never().is_some() {
            self.violation = Some("the member considers its disk stale");
        }
        self.suspects_gap |= stream.gap().now_or_never().is_some();
        self.saved = Saved::of(stream);
        self.suspects_gap &= self.saved.first == 1;
        result
    }

    fn is_quiet(&self) -> bool {
        self.log.is_empty() && self.connection.is_empty()
    }

    /// Whether the forwarder reconnects without a fault of the network.
    fn is_reconnect_due(&self) -> bool {
        self.saved.stream != self.saved.incarnation || self.suspects_gap && self.is_quiet()
    }

    fn commit(&mut self, entry: Entry) {
        let Some(table) = self.leader.after(entry) else { return };
        self.leader = table;
        self.log.push_back((entry, table));
        if let Entry::Proposal(Sent { write: write @ 1.., .. }) = entry {
            if write <= self.last_applied {
                self.violation = Some("a write is applied twice or out of order");
            }
            self.last_applied = write;
        }
    }

    fn apply(&mut self, entry: Entry, table: Table) {
        if let Entry::Proposal(sent) = entry
            && self.run(|stream| stream.take(&sent.position())).is_some()
            && self.awaited.contains(&sent.write)
            && self.awaited.pop_front() != Some(sent.write)
        {
            self.violation = Some("a connected client misses a response");
        }
        if matches!(entry, Entry::Registration(_) | Entry::Proposal(Sent { seq: 1, .. })) {
            table.with_tree(|tree| self.run(|stream| stream.follow(tree, OWN_DISK)));
        }
    }
}

impl Saved {
    fn of(stream: ProposalStream) -> Self {
        let Open {
            incarnation,
            stage,
            stream,
            first,
            unsent,
            sent_below,
            proposals,
            has_resent_no_op,
            is_unregistered,
            ..
        } = stream.open.into_inner();
        let proposals = proposals.into_iter().map(|proposal| proposal.bytes).collect();
        Self { incarnation, stage, stream, first, unsent, sent_below, proposals, has_resent_no_op, is_unregistered }
    }

    fn restore(&self) -> ProposalStream {
        let Self { incarnation, stage, stream, first, unsent, sent_below, has_resent_no_op, is_unregistered, .. } =
            *self;
        let proposal = |bytes| Proposal { proposed_at: Clock::now(), bytes, completion: Completion::Nobody };
        let proposals = self.proposals.iter().cloned().map(proposal).collect();
        let open = Open {
            incarnation,
            stage,
            stream,
            first,
            unsent,
            sent_below,
            proposals,
            has_resent_no_op,
            is_unregistered,
            closed: false,
        };
        ProposalStream { open: open.into(), ..ProposalStream::new(ME, incarnation) }
    }
}

impl Sent {
    fn decode(bytes: &Bytes) -> Self {
        let head = decode_head(bytes).unwrap();
        Self { incarnation: head.position.incarnation, seq: head.position.seq, write: head.session.0 }
    }

    fn position(self) -> StreamPosition {
        StreamPosition { member: ME, incarnation: self.incarnation, seq: self.seq }
    }
}

// There are few distinct trees, and building one is the most expensive part of a step.
thread_local! {
    static TREES: RefCell<HashMap<Table, Tree>> = RefCell::default();
    static RESULTS: RefCell<HashMap<(Table, Entry), Option<Table>>> = RefCell::default();
}

impl Table {
    pub(super) fn to_tree(self) -> Tree {
        let mut tree = Tree::new(Limits::DEFAULT);
        Entry::Registration(self.disk).apply_to(&mut tree);
        let (incarnation, next) = self.stream.unwrap_or_default();
        for seq in 1..next {
            Entry::Proposal(Sent { incarnation, seq, write: 0 }).apply_to(&mut tree);
        }
        tree
    }

    fn with_tree(self, read: impl FnOnce(&Tree)) {
        TREES.with_borrow_mut(|trees| read(trees.entry(self).or_insert_with(|| self.to_tree())));
    }

    /// Returns `None` if the tree ignores the entry.
    fn after(self, entry: Entry) -> Option<Self> {
        let apply = || {
            let mut tree = self.to_tree();
            entry.apply_to(&mut tree).then(|| Self {
                disk: tree.disk_of(ME).unwrap(),
                stream: tree.newest_lane(ME).map(|position| (position.incarnation, position.seq)),
            })
        };
        RESULTS.with_borrow_mut(|results| *results.entry((self, entry)).or_insert_with(apply))
    }
}

impl Entry {
    /// Returns whether the entry had an effect.
    fn apply_to(self, tree: &mut Tree) -> bool {
        let (lane, op) = match self {
            Self::Proposal(sent) => (sent.position(), harmless()),
            Self::Registration(disk_id) => {
                let seq = tree.next_in_lane(LEADER_STREAM, 1).unwrap();
                let position = StreamPosition { member: LEADER_STREAM, incarnation: 1, seq };
                (position, Op::RegisterMember { member: ME, disk_id, ensemble_id: 1 })
            }
        };
        matches!(tree.apply(&Command { lane, stamp_ms: 0, author: Author::default(), op }), Applied::Fresh { .. })
    }
}

fn harmless() -> Op {
    Op::CloseSession { nodes_max: 1 }
}

#[test]
#[ignore = "second tier: long"]
fn every_interleaving_applies_proposals_once_and_in_order() {
    use Step::*;
    let steps =
        [Write, Send, Commit, CommitLate, CommitFromOtherDisk, Reconnect, Register, Apply, InstallSnapshot, StartOver];

    let states = explore(State::new(Budget { writes: 2, reconnects: 2, registrations: 2, snapshots: 1 }), &steps);

    println!("{states} states");
    assert!(states > 10_000);
}
