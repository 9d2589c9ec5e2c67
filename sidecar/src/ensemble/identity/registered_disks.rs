//! Which disk is registered for each member: a copy of the tree's member table that can be read without the tree's
//! lock.
//!
//! After a start it also includes the registrations in the log that are not applied yet, because a leader needs a
//! majority of these disks to commit anything.
//!
//! An acknowledgement counts only if it comes from the registered disk, because a member that lost its disk has lost
//! what it acknowledged. No client write is accepted until a majority of the disks is registered.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use futures_core::Stream;
use futures_util::TryStreamExt;
use openraft::EntryPayload;
use parking_lot::RwLock;
use quorate_tree::{MemberId, Op, StreamPosition, Tree};

use super::known::KnownMembers;
use crate::ensemble::codec::{
    command::decode_batch,
    types::{BatchBytes, Entry, Membership},
    undecodable,
};

/// The registered disk id of each member.
#[derive(Debug)]
pub(crate) struct RegisteredDisks {
    known: Arc<KnownMembers>,
    table: RwLock<Table>,
    voters: AtomicUsize,
}

#[derive(Debug, Default)]
struct Table {
    registered: BTreeMap<MemberId, u64>,
    /// Whether an operator has changed the membership, which implies that the ensemble has accepted writes.
    has_desired_membership: bool,
    /// The number of desired members.
    members: usize,
    writes_open: bool,
}

impl RegisteredDisks {
    /// Creates a table in which no disk is registered.
    pub(crate) fn new(known: Arc<KnownMembers>) -> Self {
        Self { known, table: RwLock::default(), voters: AtomicUsize::new(0) }
    }

    /// Reloads the table from the tree.
    pub(crate) fn refresh(&self, tree: &Tree) {
        // Replace the table atomically: a reader that sees writes enabled must also see which disks are registered.
        *self.table.write() = self.table_of(tree.disks().collect(), tree.roster().is_some());
    }

    /// Adds the registrations in unapplied log entries, in log order. Returns the next position of each proposal
    /// stream that appears in these entries.
    pub(crate) async fn scan_log(
        &self,
        entries: impl Stream<Item = io::Result<Entry>>,
    ) -> io::Result<BTreeMap<MemberId, StreamPosition>> {
        let mut entries = std::pin::pin!(entries);
        let mut positions = BTreeMap::new();
        while let Some(entry) = entries.try_next().await? {
            let EntryPayload::Normal(BatchBytes(batch)) = entry.payload else { continue };
            for command in decode_batch(batch).map_err(|error| undecodable(entry.log_id.index, error))?.commands {
                let next = StreamPosition { seq: command.lane.seq + 1, ..command.lane };
                let newest = positions.entry(next.member).or_insert(next);
                // A resent proposal can follow later ones in the log, so keep the highest sequence number.
                if newest.incarnation != next.incarnation || newest.seq < next.seq {
                    *newest = next;
                }
                if let Op::RegisterMember { member, disk_id, .. } = command.op {
                    let mut table = self.table.write();
                    let mut registered = std::mem::take(&mut table.registered);
                    registered.insert(member, disk_id);
                    *table = self.table_of(registered, table.has_desired_membership);
                }
            }
            // Yield periodically, because the log may be long.
            tokio::task::coop::consume_budget().await;
        }
        Ok(positions)
    }

    fn table_of(&self, registered: BTreeMap<MemberId, u64>, has_desired_membership: bool) -> Table {
        let known = self.known.now();
        let count = known.members.keys().filter(|member| registered.contains_key(member)).count();
        let members = known.members.len();
        let has_desired_membership = has_desired_membership || known.is_agreed();
        Table {
            registered,
            has_desired_membership,
            members,
            writes_open: has_desired_membership || count > members / 2,
        }
    }

    /// Updates the number of voters from Raft's configuration.
    pub(crate) fn set_voters(&self, membership: &Membership) {
        let joint = membership.get_joint_config().iter();
        self.voters.store(joint.map(BTreeSet::len).min().unwrap_or_default(), Ordering::Relaxed);
    }

    /// The number of voters; in a joint configuration, that of the smaller set.
    pub(crate) fn voters(&self) -> usize {
        self.voters.load(Ordering::Relaxed)
    }

    /// Whether client writes may be accepted: a majority of the members is registered and votes. Every ensemble
    /// starts with a single voter, which would otherwise acknowledge writes that are on only one disk.
    pub(crate) fn writes_open(&self) -> bool {
        let table = self.table.read();
        table.has_desired_membership || table.writes_open && self.voters() > table.members / 2
    }

    pub(crate) fn registered(&self, member: MemberId) -> Option<u64> {
        self.table.read().registered.get(&member).copied()
    }

    /// The member for which a disk is registered.
    pub(crate) fn member_with(&self, disk_id: u64) -> Option<MemberId> {
        let table = self.table.read();
        table.registered.iter().find_map(|(member, registered)| (*registered == disk_id).then_some(*member))
    }

    /// Whether the leader may replicate to this disk and count its responses.
    pub(crate) fn may_replicate_to(&self, member: MemberId, disk_id: u64) -> bool {
        self.registered(member) == Some(disk_id)
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::Limits;

    use super::*;

    fn table(registered: &[(u8, u64)]) -> RegisteredDisks {
        let members = [1, 2, 3].map(|id| (MemberId(id), format!("host{id}:1"))).into();
        let disks = RegisteredDisks::new(KnownMembers::new(MemberId(1), members, Limits::DEFAULT).into());
        let registered: BTreeMap<_, _> = registered.iter().map(|(member, disk)| (MemberId(*member), *disk)).collect();
        *disks.table.write() = disks.table_of(registered, false);
        disks
    }

    #[test]
    fn only_registered_disks_receive_the_log() {
        let disks = table(&[(1, 11), (2, 22)]);

        assert!(disks.may_replicate_to(MemberId(2), 22));
        assert!(!disks.may_replicate_to(MemberId(2), 23));
        assert!(!disks.may_replicate_to(MemberId(3), 33));
    }
}
