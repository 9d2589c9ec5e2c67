//! Decides from a listing whether an entry holds, or what it waits for. This takes one pass and does not sort.

use super::{Entry, WaitQueue};
use crate::paths;

/// Where an entry stands in its queue.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Position<'a> {
    /// One of its nodes was deleted.
    Missing,
    Granted,
    /// It waits for `blocker`, the nearest of the `ahead` entries that it conflicts with.
    Behind {
        ahead: usize,
        blocker: &'a str,
    },
    /// Nothing ahead blocks it, but this later contender ignores it and acts as the holder.
    Disregarded(&'a str),
    /// It waits until any permit ahead is released.
    BeyondLimit,
}

impl WaitQueue {
    /// `children` are the names of all children, in byte order.
    pub(super) fn position<'a>(&self, entry: &Entry, children: &'a [String]) -> Position<'a> {
        let mut own = entry.nodes.essential().iter().map(|path| paths::name(path));
        if !own.clone().all(|name| children.iter().any(|child| child == name)) {
            return Position::Missing;
        }
        // Equal keys are ordered by name, as in Curator's stable sort.
        let Some(own) = own.next_back().and_then(|name| Some((self.label.contender(name)?.1, name))) else {
            return Position::Missing;
        };
        let (mut ahead, mut blocker) = (0, None);
        for name in children.iter().map(String::as_str) {
            let Some((label, key)) = self.label.contender(name).filter(|(_, key)| (*key, name) < own) else { continue };
            ahead += 1;
            if !(self.label.is_reader() && label.is_reader()) {
                blocker = blocker.max(Some((key, name)));
            }
        }
        match (entry.limit, blocker) {
            // Curator counts all permits. Counting only the earlier ones is as safe, because positions never increase.
            (Some(limit), _) if ahead < limit => Position::Granted,
            (Some(_), _) => Position::BeyondLimit,
            (None, Some((_, blocker))) => Position::Behind { ahead, blocker },
            (None, None) => {
                self.disregarded_by(children).map_or(Position::Granted, |other| Position::Disregarded(other))
            }
        }
    }
}
