//! The reasons for which a member rejects the handshake of a peer.

use quorate_tree::MemberId;

use super::stale_disk::DiskDoubt;

/// Why one of two members does not speak with the other. What the other one said is cut where it may be long.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerRefusal {
    /// No member makes it.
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
        "member {peer} is not in the member list of member {me} ({list}); check --id and --ensemble, or add it with \
         `quorate member add`"
    )]
    NotListed { me: MemberId, peer: u32, list: String },
    #[error("two members have the id {id}; give each member a unique --id")]
    SameId { id: MemberId },
    #[error(
        "members {me} and {peer} are configured differently: member {me} has {ours} and member {peer} has {theirs}; \
         use the same --ensemble and the same limits on all members"
    )]
    OtherList { me: MemberId, ours: String, peer: MemberId, theirs: String },
    #[error(
        "member {me} belongs to ensemble {ours:016x}, but member {peer} belongs to ensemble {theirs:016x}; check \
         which of them was started with the wrong data directory"
    )]
    OtherEnsemble { me: MemberId, ours: u64, peer: MemberId, theirs: u64 },
    #[error(
        "member {peer} belongs to ensemble {theirs:016x}, which a restore or recovery has replaced with ensemble \
         {successor:016x}; restart member {peer} with an empty data directory"
    )]
    Predecessor { peer: MemberId, theirs: u64, successor: u64 },
    #[error(
        "member {peer} runs an older version that does not support feature level {level}, which member {me} has used \
         since `quorate upgrade finish` or the first membership change; upgrade it to the version that the other \
         members run"
    )]
    OlderRules { me: MemberId, peer: MemberId, level: u32 },
    #[error(
        "member {me} has a different disk than member {peer} expects; this is temporary after a disk replacement, \
         otherwise check the --data-dir of member {me}"
    )]
    OtherDisk { me: MemberId, peer: MemberId },
    #[error("member {me} may have a stale data directory: {doubt}; check its log and its --data-dir")]
    StaleDisk { me: MemberId, doubt: DiskDoubt },
    #[error("the peer address of member {peer} belongs to member {found}; check the addresses in --ensemble")]
    OtherMember { peer: MemberId, found: MemberId },
    /// In the words of the peer that refuses.
    #[error("{reason}")]
    ByPeer { reason: String },
}
