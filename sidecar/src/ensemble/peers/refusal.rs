//! Why two members do not speak with each other.

use quorate_tree::MemberId;

use crate::ensemble::membership::stale_disk::DiskDoubt;

/// Why one of two members does not speak with the other. What the other one said is cut where it may be long.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerRefusal {
    /// No member makes it.
    #[error("a greeting of {bytes} bytes is more than {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error("member {me} speaks format {ours}, member {peer} speaks {theirs}: start all members with the same version")]
    OtherFormat { me: MemberId, ours: u32, peer: u32, theirs: u32 },
    #[error("member {peer} is not in the list of member {me}: {list}")]
    NotListed { me: MemberId, peer: u32, list: String },
    #[error("there are two members with the id {id}: give one of them another")]
    SameId { id: MemberId },
    #[error(
        "members {me} and {peer} are configured differently, so they do not speak with each other: member {me} has {ours} \
         and member {peer} has {theirs} (or their limits differ)"
    )]
    OtherList { me: MemberId, ours: String, peer: MemberId, theirs: String },
    #[error(
        "member {me} has the data of ensemble {ours:016x}, member {peer} that of ensemble {theirs:016x}: one of them was \
         started with a foreign data directory"
    )]
    OtherEnsemble { me: MemberId, ours: u64, peer: MemberId, theirs: u64 },
    #[error(
        "member {peer} has an earlier version, which does not know the rules of level {level} that member {me} follows since \
         `quorate upgrade finish` or the first change of members: start it with the version of the others"
    )]
    OlderRules { me: MemberId, peer: MemberId, level: u32 },
    #[error("member {me} has another disk than member {peer} believes")]
    OtherDisk { me: MemberId, peer: MemberId },
    #[error("member {me} cannot go on with its data directory: {doubt}")]
    StaleDisk { me: MemberId, doubt: DiskDoubt },
    #[error("at the address of member {peer} there is member {found}")]
    OtherMember { peer: MemberId, found: MemberId },
    /// In the words of the peer that refuses.
    #[error("{reason}")]
    ByPeer { reason: String },
}
