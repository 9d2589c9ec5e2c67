//! The session table: each session's record, its ephemeral nodes, and the write outcomes that its client may retry.
//!
//! Like nodes, sessions are copied on write while a snapshot is in progress.
//!
//! One command deletes about a thousand ephemeral nodes (`EPHEMERALS_AT_ONCE`). A session that owns more is marked as
//! ending by the first command, and can no longer write or be resumed. The leader proposes further commands,
//! interleaved with other writes, and requests that wait for the session are answered after the last one. The ending
//! state is part of snapshots and of the digest, so a new leader continues.
//!
//! A single command would block all other writes, and deleting the nodes before ending the session would let a client
//! resume it with only some of them. Each command states its own limit, so the entries of earlier versions, which have
//! none, are applied as before.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::{
    digest::{Digest, ItemHash, outcome_hash, outcome_item, session_item},
    node::NodeId,
};
use crate::{Limits, MemberId, Outcome, Reply, SessionEnd, SessionId, Zxid};

pub(crate) const PASSWORD_BYTES: usize = 16;

/// The sessions that are open or still ending.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    by_id: BTreeMap<SessionId, Session>,
    /// The sessions that are ending.
    ending: BTreeSet<SessionId>,
    images: Option<SessionImages>,
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) record: SessionRecord,
    /// The hash of `record`, which every write replaces.
    item: ItemHash,
    outcomes: Outcomes,
    /// The session's ephemeral nodes, ordered by czxid.
    pub(crate) ephemerals: BTreeSet<(Zxid, NodeId)>,
    /// Their estimated memory.
    pub(crate) ephemeral_bytes: u64,
}

/// The scalar fields of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SessionRecord {
    pub(crate) timeout_ms: u32,
    pub(crate) password: [u8; PASSWORD_BYTES],
    pub(crate) client_name: Box<str>,
    pub(crate) member: MemberId,
    pub(crate) attachment: u64,
    pub(crate) next_write: u64,
    /// Set once the session is ending. It then cannot write or be resumed, and its nodes are deleted in batches.
    pub(crate) ending: Option<SessionEnd>,
}

/// The outcomes of a session's most recent writes, ending with write number `next_write - 1`.
#[derive(Debug, Default)]
struct Outcomes {
    settled: VecDeque<Settled>,
    bytes: usize,
}

/// The stored outcome of a numbered write.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Settled {
    pub(crate) zxid: Zxid,
    pub(crate) outcome: Outcome,
    hash: u64,
    bytes: u32,
}

impl Settled {
    pub(crate) fn new(zxid: Zxid, outcome: Outcome) -> Self {
        Self { zxid, hash: outcome_hash(&outcome), bytes: outcome_bytes(&outcome), outcome }
    }
}

/// The approximate memory size of an outcome. It avoids `size_of`, because all builds must compute the same value.
fn outcome_bytes(outcome: &Outcome) -> u32 {
    const SETTLED_BYTES: usize = 144;
    const REPLY_BYTES: usize = 104;
    fn reply_bytes(reply: &Reply) -> usize {
        REPLY_BYTES
            + match reply {
                Reply::Created { path, .. } => path.len(),
                Reply::Multi(replies) => replies.iter().map(reply_bytes).sum(),
                Reply::Stat(_) | Reply::Done | Reply::Opened { .. } | Reply::Attached { .. } => 0,
            }
    }
    let heap = outcome.as_ref().map_or(0, reply_bytes);
    (SETTLED_BYTES + heap) as u32
}

impl Session {
    fn new(record: SessionRecord, item: ItemHash) -> Self {
        Self { record, item, outcomes: Outcomes::default(), ephemerals: BTreeSet::new(), ephemeral_bytes: 0 }
    }

    /// The outcome of an earlier write, if it is still stored.
    pub(crate) fn settled(&self, number: u64) -> Option<&Settled> {
        let index = usize::try_from(number.checked_sub(self.first_kept())?).ok()?;
        self.outcomes.settled.get(index)
    }

    /// Whether the limit on the number of outcomes allows one more.
    pub(crate) fn has_room(&self, limits: &Limits) -> bool {
        self.outcomes.settled.len() < limits.session_outcomes_max
    }

    /// Whether the outcomes are below their size limit. If not, further writes are rejected.
    pub(crate) fn has_room_for_replies(&self, limits: &Limits) -> bool {
        self.outcomes.bytes < limits.session_outcome_bytes_max
    }

    /// The stored outcomes, with their write numbers.
    pub(crate) fn outcomes(&self) -> impl Iterator<Item = (u64, &Settled)> {
        (self.first_kept()..).zip(&self.outcomes.settled)
    }

    /// The write number of the oldest stored outcome, or `next_write` if there is none.
    fn first_kept(&self) -> u64 {
        self.record.next_write - self.outcomes.settled.len() as u64
    }
}

impl Sessions {
    pub(crate) fn count(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn get(&self, id: SessionId) -> Option<&Session> {
        self.by_id.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.by_id.iter().map(|(id, session)| (*id, session))
    }

    pub(crate) fn iter_from(&self, first: SessionId) -> impl Iterator<Item = (SessionId, &Session)> {
        self.by_id.range(first..).map(|(id, session)| (*id, session))
    }

    pub(crate) fn open(&mut self, id: SessionId, record: SessionRecord, digest: &mut Digest) {
        self.keep_image(id);
        let item = session_item(id, &record);
        digest.add(item);
        if record.ending.is_some() {
            self.ending.insert(id);
        }
        let previous = self.by_id.insert(id, Session::new(record, item));
        assert!(previous.is_none(), "session ids are unique, because zxids are");
    }

    /// Modifies a session's record, and updates the digest.
    pub(crate) fn change<T>(
        &mut self,
        id: SessionId,
        digest: &mut Digest,
        change: impl FnOnce(&mut SessionRecord) -> T,
    ) -> T {
        self.keep_image(id);
        let Session { record, item, .. } = self.live(id);
        digest.remove(*item);
        let result = change(record);
        *item = session_item(id, record);
        digest.add(*item);
        result
    }

    /// Replaces every stored password with its hash.
    pub(crate) fn hash_passwords(&mut self, digest: &mut Digest) {
        let all: Vec<SessionId> = self.by_id.keys().copied().collect();
        for id in all {
            self.change(id, digest, |record| record.password = password_hash(&record.password));
        }
    }

    /// Stores the outcome of write `next_write`, and increments that number.
    pub(crate) fn settle(&mut self, id: SessionId, settled: Settled, digest: &mut Digest) {
        let number = self.change(id, digest, |record| {
            record.next_write += 1;
            record.next_write - 1
        });
        digest.add(outcome_item(id, number, settled.zxid, settled.hash));
        let outcomes = &mut self.live(id).outcomes;
        outcomes.bytes += settled.bytes as usize;
        outcomes.settled.push_back(settled);
    }

    /// Discards the outcomes of the writes up to and including `answered`.
    pub(crate) fn forget_answered(&mut self, id: SessionId, answered: u64, digest: &mut Digest) {
        let session = self.live(id);
        if session.outcomes.settled.is_empty() || session.first_kept() > answered {
            return;
        }
        self.keep_image(id);
        let session = self.live(id);
        while session.first_kept() <= answered {
            let number = session.first_kept();
            let Some(settled) = session.outcomes.settled.pop_front() else { break };
            session.outcomes.bytes -= settled.bytes as usize;
            digest.remove(outcome_item(id, number, settled.zxid, settled.hash));
        }
        if session.outcomes.settled.is_empty() {
            session.outcomes.settled = VecDeque::new();
        }
    }

    /// Marks a session as ending. Returns `false`, and keeps the original reason, if it was ending already.
    pub(crate) fn begin_end(&mut self, id: SessionId, end: SessionEnd, digest: &mut Digest) -> bool {
        let begins = self.ending.insert(id);
        if begins {
            self.change(id, digest, |record| record.ending = Some(end));
        }
        begins
    }

    pub(crate) fn is_ending(&self, id: SessionId) -> bool {
        self.ending.contains(&id)
    }

    /// The ending sessions in id order, starting after `after` and wrapping around.
    pub(crate) fn ending(&self, after: SessionId) -> impl Iterator<Item = (SessionId, &Session)> {
        let behind = self.ending.range((Bound::Excluded(after), Bound::Unbounded));
        behind.chain(self.ending.range(..=after)).map(|id| (*id, &self.by_id[id]))
    }

    /// Removes a session whose ephemeral nodes have been deleted. Returns the recorded reason if it was ending.
    pub(crate) fn end(&mut self, id: SessionId, digest: &mut Digest) -> Option<SessionEnd> {
        self.keep_image(id);
        self.ending.remove(&id);
        let session = self.by_id.remove(&id).expect("the caller has checked that the session exists");
        assert!(session.ephemerals.is_empty(), "ephemeral nodes are deleted before their session");
        session.remove_from(id, digest);
        session.record.ending
    }

    pub(crate) fn own(&mut self, id: SessionId, czxid: Zxid, node: NodeId) {
        self.live(id).ephemerals.insert((czxid, node));
    }

    pub(crate) fn disown(&mut self, id: SessionId, czxid: Zxid, node: NodeId) {
        self.live(id).ephemerals.remove(&(czxid, node));
    }

    pub(crate) fn add_ephemeral_bytes(&mut self, id: SessionId, bytes: i64) {
        let total = &mut self.live(id).ephemeral_bytes;
        *total = total.saturating_add_signed(bytes);
    }

    fn live(&mut self, id: SessionId) -> &mut Session {
        self.by_id.get_mut(&id).expect("the caller has checked that the session exists")
    }

    /// Adds all sessions to a digest that is being recomputed.
    pub(crate) fn add_to(&self, digest: &mut Digest) {
        for (id, session) in self.iter() {
            digest.add(session_item(id, &session.record));
            for (number, settled) in session.outcomes() {
                digest.add(outcome_item(id, number, settled.zxid, outcome_hash(&settled.outcome)));
            }
        }
    }
}

impl Session {
    fn remove_from(&self, id: SessionId, digest: &mut Digest) {
        digest.remove(self.item);
        for (number, settled) in self.outcomes() {
            digest.remove(outcome_item(id, number, settled.zxid, settled.hash));
        }
    }
}

/// Copy-on-write images of the sessions that have changed since the freeze.
#[derive(Debug, Default)]
struct SessionImages {
    /// The last session that the snapshot has visited.
    passed: Option<SessionId>,
    /// The saved images. `None` means that the session did not exist at the freeze.
    kept: BTreeMap<SessionId, Option<SessionImage>>,
}

/// A session at the time of the freeze.
#[derive(Debug)]
pub(crate) struct SessionImage {
    pub(crate) record: SessionRecord,
    /// The stored outcomes, ending with write number `next_write - 1`.
    pub(crate) outcomes: VecDeque<Settled>,
}

impl Sessions {
    pub(crate) fn freeze(&mut self) {
        self.images = Some(SessionImages::default());
    }

    pub(crate) fn thaw(&mut self) {
        self.images = None;
    }

    /// The next session of the frozen state, in the order of ids; `None` at the end.
    pub(crate) fn next_frozen(&mut self) -> Option<(SessionId, SessionImage)> {
        let images = self.images.as_mut()?;
        loop {
            let after = (images.passed.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
            let live = self.by_id.range(after).next();
            let kept = images.kept.first_key_value().map(|(id, _)| *id);
            let id = live.map(|(id, _)| *id).into_iter().chain(kept).min()?;
            images.passed = Some(id);
            let image = match images.kept.remove(&id) {
                Some(image) => image,
                None => live.map(|(_, session)| session.image()),
            };
            if let Some(image) = image {
                return Some((id, image));
            }
        }
    }

    fn keep_image(&mut self, id: SessionId) {
        let Some(images) = &mut self.images else { return };
        if images.passed.is_some_and(|passed| id <= passed) || images.kept.contains_key(&id) {
            return;
        }
        images.kept.insert(id, self.by_id.get(&id).map(Session::image));
    }
}

impl Session {
    fn image(&self) -> SessionImage {
        SessionImage { record: self.record.clone(), outcomes: self.outcomes.settled.clone() }
    }
}

/// The stored form of a password: the first 16 bytes of its hash.
pub(crate) fn password_hash(password: &[u8]) -> [u8; 16] {
    *crate::secret_hash(password).first_chunk().expect("a hash has 32 bytes")
}

/// Compares two passwords in constant time.
pub(crate) fn is_same(password: &[u8], given: &[u8]) -> bool {
    if password.len() != given.len() {
        return false;
    }
    let difference = password.iter().zip(given).fold(0, |difference, (a, b)| difference | (a ^ b));
    std::hint::black_box(difference) == 0
}
