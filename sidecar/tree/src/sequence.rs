//! Numbers sequential nodes.
//!
//! A node's number is the count of children that its parent has ever had. Locks and elections sort ten digits as text,
//! so an eleventh would admit two holders. From feature level 8, their numbers therefore wrap at [`QUEUE_CYCLE`], and the
//! wrap is postponed until the queue is empty. The parent's count, and thus the numbering of other nodes, continues.
//!
//! A ZooKeeper client identifies a contender only by its name. The labels are listed here as well as in the clients,
//! because the result of a stored command must never change.

use crate::{CreateMode, Refusal, Tree, command::NewNode, levels::WRAP_LEVEL, path::name_of, state::node::NodeId};

/// The number of a contender equals its parent's count of children, modulo this.
#[doc(hidden)]
pub const QUEUE_CYCLE: u64 = 1 << 30;
const TEN_DIGITS_MAX: u64 = 9_999_999_999;
/// Users' own names can end in these too. In a recipe's name, they follow Curator's `_c_UUID-`.
const WORD_LABELS: [&str; 3] = ["lock-", "latch-", "lease-"];
const UNIQUE_LABELS: [&str; 4] = ["__lock__", "__rlock__", "__READ__", "__WRIT__"];

/// The number of a new sequential node.
pub(crate) struct Sequence {
    pub(crate) number: u64,
    /// The parent's base once the node exists.
    pub(crate) queue_base: u64,
}

/// Where a name has its sequence number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Numbering {
    /// At the end.
    Appended,
    /// Wherever Curator's, kazoo's and go-zookeeper's recipes look for it.
    ForAllClients,
}

impl Tree {
    pub(crate) fn next_sequence(
        &self,
        parent: NodeId,
        create: NewNode<'_>,
        numbering: Numbering,
    ) -> Result<Sequence, Refusal> {
        let created = self.nodes.get(parent).created();
        let mut queue_base = self.nodes.get(parent).queue_base();
        let prefix = name_of(create.path);
        let is_single = numbering == Numbering::ForAllClients;
        if created < QUEUE_CYCLE || self.level() < WRAP_LEVEL || !(is_single || has_label(prefix)) {
            return Ok(Sequence { number: created, queue_base });
        }
        // Only a recipe causes a wrap, but every node that it would wait for must share its numbering.
        if create.mode == CreateMode::EphemeralSequential && (is_single || is_of_recipe(prefix)) {
            if created - queue_base >= QUEUE_CYCLE && !self.has_contenders(parent) {
                queue_base = created - created % QUEUE_CYCLE;
            }
            if created - queue_base > TEN_DIGITS_MAX {
                return Err(Refusal::LimitExceeded);
            }
        }
        Ok(Sequence { number: created - queue_base, queue_base })
    }

    fn has_contenders(&self, parent: NodeId) -> bool {
        let mut names = self.nodes.children_of(parent).map(|child| self.nodes.get(child).name.as_str());
        names.any(|name| name.bytes().rev().take_while(u8::is_ascii_digit).count() >= 10 && has_label(name))
    }
}

impl Numbering {
    /// Returns the path of a sequential node, given the one in its request.
    pub(crate) fn path(self, requested: &str, number: u64) -> String {
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(number);
        let zeros = "0000000000".get(digits.len()..).unwrap_or_default();
        let prefix = name_of(requested);
        // Each of these is followed by the number.
        let parts: &[&str] = match self {
            Self::Appended => &[requested],
            Self::ForAllClients => {
                let directory = &requested[..requested.len() - prefix.len()];
                if prefix.ends_with("__WRIT__") || prefix.ends_with("__READ__") {
                    &[directory, prefix, "__lock__"]
                } else {
                    &[directory, prefix, "__WRIT__", "__lock__"]
                }
            }
        };
        let mut path = String::with_capacity(parts.iter().map(|part| part.len() + zeros.len() + digits.len()).sum());
        for part in parts {
            path.extend([part, zeros, digits]);
        }
        path
    }
}

fn has_label(name: &str) -> bool {
    WORD_LABELS.iter().chain(&UNIQUE_LABELS).any(|label| name.contains(label))
}

fn is_of_recipe(prefix: &str) -> bool {
    let id = WORD_LABELS.iter().find_map(|label| prefix.strip_suffix(label));
    id.is_some_and(|id| id.starts_with("_c_") && id.ends_with('-'))
        || UNIQUE_LABELS.iter().any(|label| prefix.ends_with(label))
}

#[cfg(test)]
mod tests;
