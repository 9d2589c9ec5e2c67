//! The digest of the replicated state. It is the sum of the hashes of all items, so it can be updated incrementally and
//! does not depend on the history that led to a state.
//!
//! It detects diverged replicas and corrupt snapshots. It is not cryptographic, and does not detect deliberate forgery.

use prost::Message as _;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::node::Node;
use crate::{Access, Acl, DesiredMembership, MemberId, Outcome, Refusal, Reply, SessionEnd, SessionId, Stat, Zxid};

/// The version of the digest algorithm. Digests of different versions are not comparable.
pub(crate) const DIGEST_VERSION: u64 = 1;

/// The running sum of the item hashes, and the total size of the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Digest {
    sum: u64,
    /// Bytes of the paths and the data of all nodes.
    node_bytes: u64,
}

/// One item's contribution to the digest. It is never exposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ItemHash {
    hash: u64,
    node_bytes: u64,
}

/// Hashes an item other than a node.
fn item<const N: usize>(words: [u64; N]) -> ItemHash {
    ItemHash { hash: hash_words(words), node_bytes: 0 }
}

impl Digest {
    pub(crate) fn add(&mut self, item: ItemHash) {
        self.sum = self.sum.wrapping_add(item.hash);
        self.node_bytes += item.node_bytes;
    }

    pub(crate) fn remove(&mut self, item: ItemHash) {
        self.sum = self.sum.wrapping_sub(item.hash);
        self.node_bytes -= item.node_bytes;
    }

    /// The digest of a state whose last command was `zxid`.
    pub(crate) fn at(self, zxid: Zxid) -> u64 {
        hash_words([DIGEST_VERSION, self.sum, zxid.0])
    }

    pub(crate) fn node_bytes(self) -> u64 {
        self.node_bytes
    }
}

/// The hash and length of a node's path, computed once for use both before and after a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PathHash {
    hash: u64,
    bytes: u64,
}

impl PathHash {
    pub(crate) fn of(path: &str) -> Self {
        Self { hash: xxh3_64(path.as_bytes()), bytes: path.len() as u64 }
    }
}

pub(crate) fn node_item(path: PathHash, node: &Node, acl_hash: u64) -> ItemHash {
    let hash = hash_words([
        1,
        path.hash,
        node.czxid.0,
        node.mzxid.0,
        node.pzxid().0,
        node.ctime_ms as u64,
        node.mtime_ms as u64,
        u64::from(node.version as u32) << 32 | u64::from(node.aversion as u32),
        node.created(),
        node.life.packed(),
        node.data.as_slice().len() as u64,
        node.data.hash(),
        acl_hash,
    ]);
    // A number that has never wrapped adds nothing, so that the digests in stored snapshots still match.
    let hash = if node.queue_base() == 0 { hash } else { hash_words([hash, node.queue_base()]) };
    ItemHash { hash, node_bytes: path.bytes + node.data.as_slice().len() as u64 }
}

/// Hashes a session, except for its outcomes, which are separate items.
pub(crate) fn session_item(session: SessionId, record: &super::sessions::SessionRecord) -> ItemHash {
    let (first, second) = record.password.split_at(8);
    item([
        2,
        session.0,
        record.ending.map_or(0, end_code) << 32 | u64::from(record.timeout_ms),
        u64::from(record.member.0),
        record.attachment,
        record.next_write,
        u64::from_le_bytes(first.try_into().expect("half of 16 bytes")),
        u64::from_le_bytes(second.try_into().expect("half of 16 bytes")),
        xxh3_64(record.client_name.as_bytes()),
    ])
}

/// The stable code of a session's end reason in digests and snapshots, where 0 stands for an open session.
pub(crate) fn end_code(end: SessionEnd) -> u64 {
    match end {
        SessionEnd::Closed => 1,
        SessionEnd::Expired => 2,
    }
}

pub(crate) fn outcome_item(session: SessionId, number: u64, zxid: Zxid, outcome_hash: u64) -> ItemHash {
    item([3, session.0, number, zxid.0, outcome_hash])
}

pub(crate) fn stream_item(member: MemberId, incarnation: u64, next_seq: u64) -> ItemHash {
    item([4, u64::from(member.0), incarnation, next_seq])
}

pub(crate) fn disk_item(member: MemberId, disk_id: u64) -> ItemHash {
    item([5, u64::from(member.0), disk_id])
}

pub(crate) fn ensemble_item(ensemble_id: u64) -> ItemHash {
    item([6, ensemble_id])
}

/// Hashes the feature level. Level 0 has no item.
pub(crate) fn level_item(level: u32) -> ItemHash {
    item([7, u64::from(level)])
}

pub(crate) fn access_item(access: &Access) -> ItemHash {
    item([8, access.zxid().0, xxh3_64(&access.rules().encode_to_vec())])
}

pub(crate) fn skipped_item(skipped: &std::ops::Range<Zxid>) -> ItemHash {
    item([10, skipped.start.0, skipped.end.0])
}

pub(crate) fn membership_item(desired: &DesiredMembership) -> ItemHash {
    let mut words = Words::default();
    for (member, address) in &desired.members {
        words.number(member.0.into());
        words.text(address);
    }
    item([9, desired.zxid.0, words.hash()])
}

pub(crate) fn acl_hash(list: &[Acl]) -> u64 {
    let mut words = Words::default();
    for entry in list {
        words.number(u64::from(entry.permissions.0));
        words.text(&entry.identity.scheme);
        words.text(&entry.identity.id);
    }
    words.hash()
}

/// An initial buffer capacity that fits most outcomes.
const OUTCOME_WORDS: usize = 16;

pub(crate) fn outcome_hash(outcome: &Outcome) -> u64 {
    let mut words = Words::default();
    match outcome {
        Ok(reply) => {
            words.number(0);
            words.reply(reply);
        }
        Err(refused) => {
            words.number(1);
            words.number(refusal_code(refused.reason));
            words.number(refused.failed_op.map_or(u64::MAX, u64::from));
        }
    }
    words.hash()
}

/// The stable code of a rejection in digests and snapshots.
pub(crate) fn refusal_code(refusal: Refusal) -> u64 {
    match refusal {
        Refusal::NoNode => 1,
        Refusal::NodeExists => 2,
        Refusal::BadVersion => 3,
        Refusal::NotEmpty => 4,
        Refusal::NoChildrenForEphemerals => 5,
        Refusal::NoAuth => 6,
        Refusal::InvalidAcl => 7,
        Refusal::BadArguments => 8,
        Refusal::QuotaExceeded => 9,
        Refusal::SessionExpired => 10,
        Refusal::SessionMoved => 11,
        Refusal::WrongPassword => 12,
        Refusal::Gap => 13,
        Refusal::LimitExceeded => 14,
    }
}

fn hash_words<const N: usize>(words: [u64; N]) -> u64 {
    xxh3_64(words.map(u64::to_le_bytes).as_flattened())
}

/// A buffer for hashing a variable number of 64-bit words. A string contributes its hash as one word.
#[derive(Default)]
struct Words(SmallVec<[[u8; 8]; OUTCOME_WORDS]>);

impl Words {
    fn number(&mut self, number: u64) {
        self.0.push(number.to_le_bytes());
    }

    fn text(&mut self, text: &str) {
        self.number(xxh3_64(text.as_bytes()));
    }

    fn reply(&mut self, reply: &Reply) {
        match reply {
            Reply::Created { path, stat } => {
                self.number(1);
                self.text(path);
                self.stat(stat);
            }
            Reply::Stat(stat) => {
                self.number(2);
                self.stat(stat);
            }
            Reply::Done => self.number(3),
            Reply::Multi(replies) => {
                self.number(4);
                self.number(replies.len() as u64);
                for reply in replies {
                    self.reply(reply);
                }
            }
            Reply::Opened { session, timeout_ms, attachment } => {
                self.number(5);
                self.number(session.0);
                self.number(u64::from(*timeout_ms));
                self.number(*attachment);
            }
            Reply::Attached { timeout_ms, attachment, next_write } => {
                self.number(6);
                self.number(u64::from(*timeout_ms));
                self.number(*attachment);
                self.number(*next_write);
            }
        }
    }

    fn stat(&mut self, stat: &Stat) {
        self.number(stat.czxid.0);
        self.number(stat.mzxid.0);
        self.number(stat.pzxid.0);
        self.number(stat.ctime_ms as u64);
        self.number(stat.mtime_ms as u64);
        self.number(u64::from(stat.version as u32) << 32 | u64::from(stat.cversion as u32));
        self.number(u64::from(stat.aversion as u32));
        self.number(stat.ephemeral_owner.0);
        self.number(u64::from(stat.data_length) << 32 | u64::from(stat.num_children));
    }

    fn hash(&self) -> u64 {
        xxh3_64(self.0.as_flattened())
    }
}
