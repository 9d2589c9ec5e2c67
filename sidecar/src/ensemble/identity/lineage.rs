//! Determines whether one ensemble is the successor of another.
//!
//! `quorate recover` and `quorate snapshot restore` create a new ensemble from the state of an old one. The new
//! ensemble id keeps the upper half of the old id, so all ensembles that descend from one `quorate init` share it. Within
//! such a family, the ensemble with the greater first zxid was created later and supersedes the others. Both values are
//! part of the tree, so they reach every replica and every backup without a format of their own.
//!
//! Empty disks prefer a successor, and observers follow only their own ensemble or a successor. An old member stops
//! permanently when a successor that can accept writes responds at the address of one of its peers (`handshake.rs`).

use quorate_proto::peer::{Greeting, Offer};
use quorate_tree::{Tree, Zxid};

/// The bits of an ensemble id that successors inherit.
const FAMILY: u64 = 0xffff_ffff_0000_0000;

/// An ensemble and its position in its family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// The ensemble's id; 0 if it is unknown.
    pub(crate) ensemble_id: u64,
    /// The zxid at which the ensemble started; 0 if it started empty.
    pub(crate) first_zxid: Zxid,
}

impl Lineage {
    pub(crate) fn of(tree: &Tree) -> Self {
        Self { ensemble_id: tree.ensemble_id().unwrap_or_default(), first_zxid: tree.first_zxid() }
    }

    /// Whether this ensemble replaces `other`.
    pub(crate) fn supersedes(self, other: Self) -> bool {
        let is_relative = other.ensemble_id != 0 && self.ensemble_id & FAMILY == other.ensemble_id & FAMILY;
        is_relative && self.ensemble_id != other.ensemble_id && self.first_zxid > other.first_zxid
    }

    /// Returns a random id for a successor of this ensemble.
    pub(crate) fn successor_id(self) -> u64 {
        let family = if self.ensemble_id == 0 { rand::random() } else { self.ensemble_id } & FAMILY;
        let mut candidates = std::iter::repeat_with(|| family | rand::random_range(1..=!FAMILY));
        candidates.find(|id| *id != self.ensemble_id).expect("the iterator is infinite")
    }
}

impl From<&Greeting> for Lineage {
    fn from(handshake: &Greeting) -> Self {
        Self { ensemble_id: handshake.ensemble_id, first_zxid: Zxid(handshake.first_zxid) }
    }
}

impl From<&Offer> for Lineage {
    fn from(offer: &Offer) -> Self {
        Self { ensemble_id: offer.ensemble_id, first_zxid: Zxid(offer.first_zxid) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restored(from: Lineage, first_zxid: u64) -> Lineage {
        Lineage { ensemble_id: from.successor_id(), first_zxid: Zxid(first_zxid) }
    }

    #[test]
    fn restore_supersedes_only_earlier_ensembles_of_its_family() {
        let original = Lineage { ensemble_id: 0x1234_5678_9abc_def0, first_zxid: Zxid(0) };
        let stranger = Lineage { ensemble_id: 0x4321_5678_9abc_def0, ..original };
        let first = restored(original, 10);
        let second = restored(original, 20);
        let grandchild = restored(first, 30);

        for (later, earlier) in [(first, original), (second, first), (grandchild, original), (grandchild, second)] {
            assert!(later.supersedes(earlier) && !earlier.supersedes(later), "{later:?} {earlier:?}");
        }
        assert!(!first.supersedes(first) && !first.supersedes(stranger) && !first.supersedes(Lineage::default()));
    }
}
