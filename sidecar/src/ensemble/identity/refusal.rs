//! The reasons for which a member rejects the handshake of a peer.

use std::sync::Arc;

use quorate_tree::{MemberId, VERSION_MIN};

use super::stale_disk::StaleReason;

/// Why a handshake between two members was rejected. Long text from the peer is truncated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerRefusal {
    /// The handshake is larger than any that a member sends.
    #[error(
        "peer handshake of {bytes} bytes exceeds the limit of {bytes_max} bytes; check that only members connect to \
         the peer port"
    )]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error(
        "member {me} uses peer protocol version {ours}, but member {peer} uses {theirs}; run the same version on all \
         members"
    )]
    OtherFormat { me: MemberId, ours: u32, peer: u32, theirs: u32 },
    #[error(
        "member {peer} is not in the member list of member {me} ({}); check --id and --ensemble, or add it with \
         `quorate member add`",
        if list.is_empty() { "empty" } else { list.as_str() }
    )]
    NotListed { me: MemberId, peer: u32, list: String },
    #[error("two members have the id {id}; give each member a unique --id")]
    SameId { id: MemberId },
    #[error(
        "members {me} and {peer} are configured differently: member {me} has the member list {ours} and member \
         {peer} has {theirs}; use the same --ensemble on all members (if the lists are equal, run the same version)"
    )]
    OtherList { me: MemberId, ours: String, peer: MemberId, theirs: String },
    #[error(
        "member {me} belongs to ensemble {ours:016x}, but member {peer} belongs to ensemble {theirs:016x}; check \
         which of them was started with the wrong data directory"
    )]
    OtherEnsemble { me: MemberId, ours: u64, peer: MemberId, theirs: u64 },
    #[error(
        "member {peer} belongs to ensemble {theirs:016x}, which a restore or recovery has replaced with ensemble \
         {successor:016x}; if that was intended, move the data directory of member {peer} away and restart it"
    )]
    Predecessor { peer: MemberId, theirs: u64, successor: u64 },
    #[error(
        "member {peer} runs an older version that does not support feature level {level}, which member {me} needs; \
         upgrade member {peer} to the version that member {me} runs (all members need version {VERSION_MIN} or later)"
    )]
    OlderRules { me: MemberId, peer: MemberId, level: u32 },
    #[error(
        "the data directory of member {me} has the id {ours:016x}, but member {peer} expects {expected:016x}; this is \
         temporary after the directory was emptied or replaced, otherwise check the --data-dir of member {me}"
    )]
    OtherDisk { me: MemberId, ours: u64, peer: MemberId, expected: u64 },
    #[error("member {me} may have a stale data directory: {doubt}; check its log and its --data-dir")]
    StaleDisk { me: MemberId, doubt: StaleReason },
    #[error(
        "expected member {peer} at {address}, but found member {found}; check the peer addresses in --ensemble and in \
         `quorate member list`"
    )]
    OtherMember { peer: MemberId, address: Arc<str>, found: MemberId },
    /// The peer rejected this member's handshake, and gave this reason.
    #[error("{reason}")]
    ByPeer { reason: String },
}

impl PeerRefusal {
    /// Whether two rejections have the same cause. A peer's addresses are tried in turn, and may all reach one member.
    pub(super) fn repeats(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::OtherMember { found, .. }, Self::OtherMember { found: before, .. }) => found == before,
            _ => self == earlier,
        }
    }
}
