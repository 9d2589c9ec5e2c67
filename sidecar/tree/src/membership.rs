//! The desired membership. Operators change it, and the leader moves Raft's voters toward it.

use std::collections::BTreeMap;

use crate::{MemberId, Zxid};

/// The maximum number of voters. Each write waits for a majority of them.
pub const VOTERS_MAX: usize = 7;

/// The maximum length of a peer address: a host name of 253 bytes, and a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// The members that should be voters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredMembership {
    /// The peer address of each member, as `HOST:PORT`.
    pub members: BTreeMap<MemberId, String>,
    /// The zxid of the command that set this membership.
    pub zxid: Zxid,
}

impl DesiredMembership {
    /// Returns whether `members` is a valid membership: 1 to 7 members with valid ids and distinct addresses.
    #[must_use]
    pub fn is_possible(members: &BTreeMap<MemberId, String>) -> bool {
        Self::violated_rule(members).is_none()
    }

    /// Describes the first rule of [`DesiredMembership::is_possible`] that `members` violates.
    #[must_use]
    pub fn violated_rule(members: &BTreeMap<MemberId, String>) -> Option<String> {
        if !(1..=VOTERS_MAX).contains(&members.len()) {
            return Some(format!("expected 1 to {VOTERS_MAX} members, not {}", members.len()));
        }
        members.iter().find_map(|(member, address)| {
            if !(1..=254).contains(&member.0) {
                return Some(format!("expected member IDs from 1 to 254, not {member}"));
            }
            let bytes = address.len();
            if !(1..=ADDRESS_BYTES_MAX).contains(&bytes) {
                return Some(format!(
                    "expected an address of 1 to {ADDRESS_BYTES_MAX} bytes for member {member}, not {bytes}"
                ));
            }
            let (other, _) = members.range(..*member).find(|(_, other)| other.eq_ignore_ascii_case(address))?;
            Some(format!("members {other} and {member} have the same address"))
        })
    }
}
