//! The in-memory index of the log: which entries exist, and where they are stored.
//!
//! Recovery and normal operation update it through the same methods. It does no I/O, holds no payloads, and uses 16
//! bytes per entry.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{EntryId, LogEntry, LogError};

/// The vote, the purge point and the location of every entry.
#[derive(Debug, Default)]
pub(crate) struct LogIndex {
    vote: Option<Bytes>,
    purged: Option<EntryId>,
    /// The entry just before the first slot. It equals `purged`, except during the recovery of a log whose first
    /// segments were deleted.
    floor: Option<EntryId>,
    /// The index of the first slot, or of the next entry if there are no slots.
    first: u64,
    slots: VecDeque<Slot>,
    /// The first index of each term among the entries in `slots`.
    terms: VecDeque<TermStart>,
    /// Payload bytes of all entries before the first slot.
    bytes_before: u64,
}

/// Where an entry is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// Waiting to be written, with this ticket. Tickets wrap at 2^32, long after the earlier entries were written.
    Queued(u32),
    Written {
        segment: u32,
        offset: u32,
    },
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// The segment's sequence number, or 0 while the entry is queued.
    segment: u32,
    /// The offset in the segment, or the ticket while the entry is queued.
    offset: u32,
    /// The cumulative payload size of all entries up to and including this one.
    bytes_upto: u64,
}

#[derive(Clone, Copy, Debug)]
struct TermStart {
    first: u64,
    term: u64,
}

impl LogIndex {
    /// Creates the index from the checkpoint of the first remaining segment.
    pub(crate) fn from_checkpoint(vote: Option<Bytes>, purged: Option<EntryId>, last: Option<EntryId>) -> Self {
        let floor = last.max_by_index(purged);
        Self { vote, purged, floor, first: floor.map_or(0, |floor| floor.index + 1), ..Self::default() }
    }

    pub(crate) fn vote(&self) -> Option<&Bytes> {
        self.vote.as_ref()
    }

    pub(crate) fn purged(&self) -> Option<EntryId> {
        self.purged
    }

    /// The id of the last entry, or of the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> Option<EntryId> {
        match self.terms.back() {
            Some(last) => Some(EntryId { index: self.next_index() - 1, term: last.term }),
            None => self.floor,
        }
    }

    /// The index of the first entry, or of the next entry if the log is empty.
    pub(crate) fn first_index(&self) -> u64 {
        self.first
    }

    pub(crate) fn next_index(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// The inclusive range of entries that are absent although they were never purged.
    pub(crate) fn missing(&self) -> Option<(u64, u64)> {
        let floor = self.floor?;
        let purged_next = self.purged.map_or(0, |purged| purged.index + 1);
        (purged_next <= floor.index).then_some((purged_next, floor.index))
    }

    pub(crate) fn location(&self, index: u64) -> Option<Location> {
        self.slot(index).map(|slot| match slot.segment {
            0 => Location::Queued(slot.offset),
            segment => Location::Written { segment, offset: slot.offset },
        })
    }

    pub(crate) fn payload_bytes(&self, index: u64) -> Option<u64> {
        Some(self.slot(index)?.bytes_upto - self.bytes_upto(index.checked_sub(1)))
    }

    /// The term of the entry at `index`, which may be the last purged entry.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if self.slot(index).is_none() {
            return self.floor.filter(|floor| floor.index == index).map(|floor| floor.term);
        }
        let after = self.terms.partition_point(|start| start.first <= index);
        Some(self.terms[after - 1].term)
    }

    /// Payload bytes of all entries after `index`.
    pub(crate) fn bytes_after(&self, index: Option<u64>) -> u64 {
        let all = self.bytes_upto(self.next_index().checked_sub(1));
        if index >= self.next_index().checked_sub(1) { 0 } else { all - self.bytes_upto(index) }
    }

    pub(crate) fn set_vote(&mut self, vote: Bytes) {
        self.vote = Some(vote);
    }

    /// Checks that `entries` are consecutive and directly follow the last entry.
    pub(crate) fn check(&self, entries: &[LogEntry]) -> Result<(), LogError> {
        let Some(first) = entries.first() else { return Ok(()) };
        self.follows(first.id.index)?;
        match entries.windows(2).find(|pair| pair[0].id.index + 1 != pair[1].id.index) {
            Some(pair) => Err(LogError::Hole { found: pair[1].id.index, expected: pair[0].id.index + 1 }),
            None => Ok(()),
        }
    }

    /// Appends an entry, which must directly follow the last one. A new log can start at any index.
    pub(crate) fn append(&mut self, id: EntryId, payload_bytes: u32, location: Location) -> Result<(), LogError> {
        self.follows(id.index)?;
        if self.slots.is_empty() {
            self.first = id.index;
        }
        if self.terms.back().is_none_or(|last| last.term != id.term) {
            self.terms.push_back(TermStart { first: id.index, term: id.term });
        }
        let bytes_upto = self.bytes_upto(id.index.checked_sub(1)) + u64::from(payload_bytes);
        let (segment, offset) = location.encode();
        self.slots.push_back(Slot { segment, offset, bytes_upto });
        Ok(())
    }

    fn follows(&self, index: u64) -> Result<(), LogError> {
        let may_begin_anywhere = self.slots.is_empty() && self.floor.is_none();
        if index == self.next_index() || may_begin_anywhere {
            return Ok(());
        }
        Err(LogError::Hole { found: index, expected: self.next_index() })
    }

    /// Records where a queued entry was written, unless it was truncated or purged in the meantime.
    pub(crate) fn written(&mut self, index: u64, ticket: u32, segment: u32, offset: u32) {
        let Some(at) = index.checked_sub(self.first) else { return };
        let Some(slot) = self.slots.get_mut(at as usize) else { return };
        if slot.segment == 0 && slot.offset == ticket {
            slot.segment = segment;
            slot.offset = offset;
        }
    }

    /// The id of the last entry that remains after truncating to `keep`. Fails if purged entries would be truncated.
    pub(crate) fn truncation(&self, keep: Option<u64>) -> Result<Option<EntryId>, LogError> {
        if keep >= self.last().map(|last| last.index) {
            return Ok(self.last());
        }
        if let Some(purged) = self.purged.filter(|purged| keep.is_none_or(|keep| keep < purged.index)) {
            return Err(LogError::Purged { index: keep.map_or(0, |keep| keep + 1), purged: purged.index });
        }
        // If the log starts above index 0 and `keep` is before its first entry, nothing remains.
        Ok(keep.and_then(|index| Some(EntryId { index, term: self.term(index)? })))
    }

    /// Removes the entries after `keep`.
    pub(crate) fn truncate_after(&mut self, keep: Option<EntryId>) {
        let next = keep.map_or(0, |keep| keep.index + 1);
        self.slots.truncate(next.saturating_sub(self.first) as usize);
        while self.terms.back().is_some_and(|start| start.first >= next) {
            self.terms.pop_back();
        }
        if next < self.first {
            self.first = next;
            self.floor = keep;
        }
    }

    /// Removes the entries up to and including `upto`, which may be beyond the last entry.
    pub(crate) fn purge(&mut self, upto: EntryId) {
        let gone = (upto.index + 1).saturating_sub(self.first).min(self.slots.len() as u64);
        self.bytes_before = self.bytes_upto((self.first + gone).checked_sub(1));
        self.slots.drain(..gone as usize);
        self.first = self.first.max(upto.index + 1);
        while self.terms.get(1).is_some_and(|second| second.first <= self.first) {
            self.terms.pop_front();
        }
        match self.terms.front_mut() {
            Some(start) if !self.slots.is_empty() => start.first = start.first.max(self.first),
            _ => self.terms.clear(),
        }
        self.purged = Some(upto);
        self.floor = self.floor.max_by_index(Some(upto));
    }

    fn slot(&self, index: u64) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn bytes_upto(&self, index: Option<u64>) -> u64 {
        index.and_then(|index| self.slot(index)).map_or(self.bytes_before, |slot| slot.bytes_upto)
    }
}

impl Location {
    fn encode(self) -> (u32, u32) {
        match self {
            Self::Queued(ticket) => (0, ticket),
            Self::Written { segment, offset } => (segment, offset),
        }
    }
}

trait MaxByIndex {
    fn max_by_index(self, other: Self) -> Self;
}

impl MaxByIndex for Option<EntryId> {
    fn max_by_index(self, other: Self) -> Self {
        if other.map(|id| id.index) > self.map(|id| id.index) { other } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId { index, term }
    }

    /// Appends entries of `term` whose payload size equals their index.
    fn append(log_index: &mut LogIndex, term: u64, indexes: std::ops::RangeInclusive<u64>) {
        for index in indexes {
            let location = Location::Written { segment: 1, offset: index as u32 };
            log_index.append(id(term, index), index as u32, location).unwrap();
        }
    }

    /// An index with entries 1 to 3 in term 1, and 4 to 6 in term 2.
    fn six() -> LogIndex {
        let mut log_index = LogIndex::default();
        append(&mut log_index, 1, 1..=3);
        append(&mut log_index, 2, 4..=6);
        log_index
    }

    #[test]
    fn every_entry_has_the_term_it_was_appended_in() {
        let log_index = six();

        let terms: Vec<_> = (0..=7).map(|index| log_index.term(index)).collect();

        assert_eq!(terms, [None, Some(1), Some(1), Some(1), Some(2), Some(2), Some(2), None]);
        assert_eq!(log_index.last(), Some(id(2, 6)));
    }

    #[test]
    fn new_log_starts_at_any_index_and_then_rejects_gaps() {
        let mut log_index = LogIndex::default();
        append(&mut log_index, 1, 5..=5);

        let hole = log_index.append(id(1, 7), 0, Location::Queued(0));
        let again = log_index.append(id(1, 5), 0, Location::Queued(0));

        assert!(matches!(hole, Err(LogError::Hole { found: 7, expected: 6 })));
        assert!(matches!(again, Err(LogError::Hole { found: 5, expected: 6 })));
    }

    #[test]
    fn truncation_removes_later_entries_and_their_terms() {
        let mut log_index = six();

        let keep = log_index.truncation(Some(3)).unwrap();
        log_index.truncate_after(keep);
        append(&mut log_index, 3, 4..=4);

        assert_eq!(keep, Some(id(1, 3)));
        assert_eq!(log_index.last(), Some(id(3, 4)));
        assert_eq!(log_index.bytes_after(None), 1 + 2 + 3 + 4);
    }

    #[test]
    fn truncation_of_everything_leaves_an_empty_log() {
        let mut log_index = six();

        let keep = log_index.truncation(None).unwrap();
        log_index.truncate_after(keep);

        assert_eq!((log_index.last(), log_index.first_index() == log_index.next_index()), (None, true));
        append(&mut log_index, 3, 0..=0);
    }

    #[test]
    fn truncation_beyond_the_end_keeps_everything() {
        assert_eq!(six().truncation(Some(6)).unwrap(), Some(id(2, 6)));
        assert_eq!(six().truncation(Some(9)).unwrap(), Some(id(2, 6)));
        assert_eq!(LogIndex::default().truncation(Some(9)).unwrap(), None);
    }

    #[test]
    fn purge_keeps_the_id_of_the_last_purged_entry() {
        let mut log_index = six();

        log_index.purge(id(2, 4));

        assert_eq!((log_index.first_index(), log_index.last()), (5, Some(id(2, 6))));
        assert_eq!((log_index.term(4), log_index.term(3)), (Some(2), None));
        assert_eq!(
            (log_index.payload_bytes(5), log_index.bytes_after(None), log_index.bytes_after(Some(5))),
            (Some(5), 11, 6)
        );
    }

    #[test]
    fn purge_beyond_the_last_entry_advances_the_next_index() {
        let mut log_index = six();

        log_index.purge(id(4, 20));

        assert_eq!((log_index.first_index(), log_index.last(), log_index.term(20)), (21, Some(id(4, 20)), Some(4)));
        assert!(log_index.append(id(4, 7), 0, Location::Queued(0)).is_err());
        append(&mut log_index, 4, 21..=21);
    }

    #[test]
    fn truncation_stops_at_the_last_purged_entry() {
        let mut log_index = six();
        log_index.purge(id(2, 4));

        assert!(matches!(log_index.truncation(Some(3)), Err(LogError::Purged { index: 4, purged: 4 })));
        assert!(matches!(log_index.truncation(None), Err(LogError::Purged { .. })));
        let keep = log_index.truncation(Some(4)).unwrap();
        log_index.truncate_after(keep);

        assert_eq!(log_index.last(), Some(id(2, 4)));
        append(&mut log_index, 3, 5..=5);
    }

    #[test]
    fn write_of_a_truncated_entry_does_not_relocate_its_replacement() {
        let mut log_index = six();
        log_index.append(id(2, 7), 7, Location::Queued(70)).unwrap();
        log_index.truncate_after(Some(id(2, 6)));
        log_index.append(id(3, 7), 7, Location::Queued(71)).unwrap();

        log_index.written(7, 70, 2, 700);
        assert_eq!(log_index.location(7), Some(Location::Queued(71)));

        log_index.written(7, 71, 2, 800);
        assert_eq!(log_index.location(7), Some(Location::Written { segment: 2, offset: 800 }));
    }

    #[test]
    fn entries_before_a_checkpoint_are_missing_until_purged() {
        let mut log_index = LogIndex::from_checkpoint(None, Some(id(1, 2)), Some(id(1, 5)));
        append(&mut log_index, 1, 6..=8);
        assert_eq!(log_index.missing(), Some((3, 5)));

        log_index.purge(id(1, 6));

        assert_eq!(log_index.missing(), None);
        assert_eq!(log_index.first_index(), 7);
    }

    #[test]
    fn truncation_before_a_checkpoint_shrinks_the_missing_range() {
        let mut log_index = LogIndex::from_checkpoint(None, None, Some(id(1, 5)));

        log_index.truncate_after(Some(id(1, 3)));
        append(&mut log_index, 2, 4..=5);

        assert_eq!(log_index.missing(), Some((0, 3)));
        assert_eq!(log_index.last(), Some(id(2, 5)));
    }
}
