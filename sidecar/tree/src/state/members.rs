//! The replicated state about members: their proposal streams and disks, the ensemble id, the feature level, and the
//! zxids that were skipped at their cold starts.
//!
//! A proposal carries a `StreamPosition`: its member's id, an incarnation that counts the starts of the member's data
//! directory, and a sequence number. The tree stores each member's incarnation and next sequence number, and ignores a
//! proposal that is a duplicate or follows a gap. A member can therefore resend all of its pending proposals, and each
//! is applied exactly once and in order.
//!
//! The write numbers of sessions could not replace these streams. Assigning them on the server would add stored
//! outcomes to every ZooKeeper session, and a member's own commands belong to no session.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use super::digest::{Digest, disk_item, ensemble_item, level_item, membership_item, skipped_item, stream_item};
use crate::{DesiredMembership, MemberId, OBSERVER_LANES_MAX, StreamPosition, Zxid};

/// The number of skipped ranges that are kept. A range matters only until the sessions from before it have expired.
const SKIPPED_MAX: usize = 8;

/// The member tables. Each has at most 255 entries, except for the observers' streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    streams: BTreeMap<MemberId, StreamState>,
    /// The next expected sequence number of each observer stream, by stream number.
    observers: BTreeMap<u64, u64>,
    disks: BTreeMap<MemberId, u64>,
    ensemble_id: Option<u64>,
    /// The ensemble's feature level.
    level: u32,
    desired: Option<DesiredMembership>,
    /// The newest ranges of zxids that no command has had, oldest first.
    skipped: VecDeque<Range<Zxid>>,
}

/// The position of a member's newest proposal stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamState {
    pub(crate) incarnation: u64,
    pub(crate) next_seq: u64,
}

/// Whether a proposal is the next in its stream, a duplicate, or follows a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sequence {
    Next,
    Past,
    AfterGap,
}

impl Members {
    /// Classifies a proposal, and advances its stream if it is the next one.
    pub(crate) fn advance_stream(&mut self, position: &StreamPosition, digest: &mut Digest) -> Sequence {
        let Some(next_seq) = self.next_seq(position.member, position.incarnation) else { return Sequence::Past };
        if position.seq < next_seq {
            return Sequence::Past;
        }
        if position.seq > next_seq {
            return Sequence::AfterGap;
        }
        self.set_stream(
            position.member,
            StreamState { incarnation: position.incarnation, next_seq: next_seq + 1 },
            digest,
        );
        Sequence::Next
    }

    pub(crate) fn set_stream(&mut self, member: MemberId, state: StreamState, digest: &mut Digest) {
        let old = if member == MemberId::OBSERVER {
            self.observers.insert(state.incarnation, state.next_seq).map(|next_seq| StreamState { next_seq, ..state })
        } else {
            self.streams.insert(member, state)
        };
        if let Some(old) = old {
            digest.remove(stream_item(member, old.incarnation, old.next_seq));
        }
        digest.add(stream_item(member, state.incarnation, state.next_seq));
    }

    /// Opens a proposal stream for an observer, and closes the oldest one if there are too many.
    pub(crate) fn enrol(&mut self, number: u64, digest: &mut Digest) {
        self.set_stream(MemberId::OBSERVER, StreamState { incarnation: number, next_seq: 1 }, digest);
        if self.observers.len() > OBSERVER_LANES_MAX
            && let Some((oldest, next_seq)) = self.observers.pop_first()
        {
            digest.remove(stream_item(MemberId::OBSERVER, oldest, next_seq));
        }
    }

    /// The next expected sequence number of a stream, or `None` if the stream was replaced or closed.
    pub(crate) fn next_seq(&self, member: MemberId, incarnation: u64) -> Option<u64> {
        match self.streams.get(&member) {
            None if member == MemberId::OBSERVER => self.observers.get(&incarnation).copied(),
            Some(known) if incarnation < known.incarnation => None,
            Some(known) if incarnation == known.incarnation => Some(known.next_seq),
            Some(_) | None => Some(1),
        }
    }

    /// A member's newest proposal stream, with the next expected sequence number.
    pub(crate) fn newest_stream(&self, member: MemberId) -> Option<StreamPosition> {
        let StreamState { incarnation, next_seq } = *self.streams.get(&member)?;
        Some(StreamPosition { member, incarnation, seq: next_seq })
    }

    /// Registers a member's disk. A new disk restarts the incarnation count, so the member's stream is reset too.
    /// Otherwise, its proposals would be ignored as duplicates.
    pub(crate) fn register(&mut self, member: MemberId, disk_id: u64, digest: &mut Digest) {
        let old = self.disks.insert(member, disk_id);
        if let Some(old) = old {
            digest.remove(disk_item(member, old));
        }
        digest.add(disk_item(member, disk_id));
        if old.is_some_and(|old| old != disk_id)
            && let Some(position) = self.streams.remove(&member)
        {
            digest.remove(stream_item(member, position.incarnation, position.next_seq));
        }
    }

    /// Sets the ensemble id, unless it is already set.
    pub(crate) fn name_ensemble(&mut self, ensemble_id: u64, digest: &mut Digest) {
        if self.ensemble_id.is_none() {
            self.ensemble_id = Some(ensemble_id);
            digest.add(ensemble_item(ensemble_id));
        }
    }

    pub(crate) fn raise_level(&mut self, level: u32, digest: &mut Digest) {
        if level <= self.level {
            return;
        }
        if self.level > 0 {
            digest.remove(level_item(self.level));
        }
        self.level = level;
        digest.add(level_item(level));
    }

    pub(crate) fn set_desired(&mut self, desired: DesiredMembership, digest: &mut Digest) {
        digest.add(membership_item(&desired));
        if let Some(old) = self.desired.replace(desired) {
            digest.remove(membership_item(&old));
        }
    }

    pub(crate) fn skip(&mut self, skipped: Range<Zxid>, digest: &mut Digest) {
        digest.add(skipped_item(&skipped));
        self.skipped.push_back(skipped);
        if self.skipped.len() > SKIPPED_MAX
            && let Some(oldest) = self.skipped.pop_front()
        {
            digest.remove(skipped_item(&oldest));
        }
    }

    pub(crate) fn skipped(&self) -> impl Iterator<Item = &Range<Zxid>> {
        self.skipped.iter()
    }

    pub(crate) fn desired(&self) -> Option<&DesiredMembership> {
        self.desired.as_ref()
    }

    pub(crate) fn level(&self) -> u32 {
        self.level
    }

    pub(crate) fn ensemble_id(&self) -> Option<u64> {
        self.ensemble_id
    }

    pub(crate) fn disk_of(&self, member: MemberId) -> Option<u64> {
        self.disks.get(&member).copied()
    }

    pub(crate) fn streams(&self) -> impl Iterator<Item = (MemberId, StreamState)> + '_ {
        let of_observer = |(&incarnation, &next_seq)| (MemberId::OBSERVER, StreamState { incarnation, next_seq });
        self.streams.iter().map(|(member, state)| (*member, *state)).chain(self.observers.iter().map(of_observer))
    }

    pub(crate) fn disks(&self) -> impl Iterator<Item = (MemberId, u64)> + '_ {
        self.disks.iter().map(|(member, disk_id)| (*member, *disk_id))
    }

    /// Adds all items to a digest that is being recomputed.
    pub(crate) fn add_to(&self, digest: &mut Digest) {
        for (member, position) in self.streams() {
            digest.add(stream_item(member, position.incarnation, position.next_seq));
        }
        for (member, disk_id) in self.disks() {
            digest.add(disk_item(member, disk_id));
        }
        if let Some(ensemble_id) = self.ensemble_id {
            digest.add(ensemble_item(ensemble_id));
        }
        if self.level > 0 {
            digest.add(level_item(self.level));
        }
        if let Some(desired) = &self.desired {
            digest.add(membership_item(desired));
        }
        for skipped in self.skipped() {
            digest.add(skipped_item(skipped));
        }
    }
}
