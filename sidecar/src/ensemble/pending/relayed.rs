//! Proposals that this server relays for its downstream observers.
//!
//! They are kept until they are applied here and are resent on each new stream, so an observer is not affected when the
//! route above its upstream changes. When an observer's connection closes, its proposals are dropped and the observer
//! resends them.
//!
//! Limits: [`WINDOW_BYTES`] plus one frame per directly connected observer.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_tree::{StreamPosition, Tree};
use tokio::sync::Notify;

/// An observer stops sending proposals while this many bytes of them are unapplied. Its upstream therefore never has to
/// stop reading, and keepalives get through under any write load.
pub(crate) const WINDOW_BYTES: usize = 256 << 10;

/// Unapplied proposals, in the order in which they were sent.
#[derive(Debug, Default)]
pub(crate) struct Window {
    proposals: VecDeque<(StreamPosition, Bytes)>,
    bytes: usize,
}

/// The unapplied proposals of all downstream observers.
#[derive(Debug, Default)]
pub(crate) struct RelayedProposals {
    queues: Mutex<Queues>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct Queues {
    by_id: BTreeMap<u64, Queue>,
    last_id: u64,
    /// The ids of the queues that may have unsent proposals, in round-robin order.
    due: VecDeque<u64>,
}

#[derive(Debug, Default)]
struct Queue {
    window: Window,
    /// The number of proposals at the front of the window that were sent on the current stream.
    sent: usize,
}

/// The handle of one connection's queue. Dropping it removes the queue.
#[derive(Debug)]
pub(crate) struct Intake {
    relayed: Arc<RelayedProposals>,
    id: u64,
}

impl Window {
    pub(crate) fn push(&mut self, position: StreamPosition, proposal: Bytes) {
        self.bytes += proposal.len();
        self.proposals.push_back((position, proposal));
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn oldest(&self) -> Option<StreamPosition> {
        self.proposals.front().map(|(position, _)| *position)
    }

    /// Drops the leading proposals that are applied or can never be applied, and returns their number.
    pub(crate) fn release(&mut self, tree: &Tree) -> usize {
        let is_over = |position: &StreamPosition| {
            tree.next_in_lane(position.member, position.incarnation).is_none_or(|next| position.seq < next)
        };
        let count = self.proposals.iter().take_while(|(position, _)| is_over(position)).count();
        self.bytes -= self.proposals.drain(..count).map(|(_, proposal)| proposal.len()).sum::<usize>();
        count
    }
}

impl RelayedProposals {
    pub(crate) fn open(self: &Arc<Self>) -> Intake {
        let mut queues = self.queues.lock();
        queues.last_id += 1;
        Intake { relayed: self.clone(), id: queues.last_id }
    }

    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.queues.lock().by_id.values().map(|queue| queue.window.bytes).sum()
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.queues.lock().due.is_empty()
    }

    /// Adds about [`WINDOW_BYTES`] of unsent proposals to a frame, taking them from the connections round-robin.
    pub(crate) fn fill(&self, frame: &mut Vec<Bytes>) {
        let Queues { by_id, due, .. } = &mut *self.queues.lock();
        let mut bytes = 0;
        while bytes < WINDOW_BYTES
            && let Some(id) = due.pop_front()
        {
            let Some(queue) = by_id.get_mut(&id) else { continue };
            let Some((_, proposal)) = queue.window.proposals.get(queue.sent) else { continue };
            bytes += proposal.len();
            frame.push(proposal.clone());
            queue.sent += 1;
            due.push_back(id);
        }
    }

    /// Marks all proposals as unsent, so that they are resent on a new stream.
    pub(crate) fn rewind(&self) {
        let Queues { by_id, due, .. } = &mut *self.queues.lock();
        by_id.values_mut().for_each(|queue| queue.sent = 0);
        *due = by_id.keys().copied().collect();
    }

    /// Resolves when proposals have been added since the previous call.
    ///
    /// Cancel safe.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }
}

impl Intake {
    pub(crate) fn add(&self, proposals: Vec<(StreamPosition, Bytes)>) {
        let mut queues = self.relayed.queues.lock();
        let window = &mut queues.by_id.entry(self.id).or_default().window;
        proposals.into_iter().for_each(|(position, proposal)| window.push(position, proposal));
        if !queues.due.contains(&self.id) {
            queues.due.push_back(self.id);
        }
        drop(queues);
        self.relayed.wake.notify_one();
    }

    /// Drops the applied proposals. Returns whether there were any, and the number of bytes that remain.
    pub(crate) fn release(&self, tree: &Tree) -> (bool, usize) {
        let mut queues = self.relayed.queues.lock();
        let Some(queue) = queues.by_id.get_mut(&self.id) else { return (false, 0) };
        let count = queue.window.release(tree);
        queue.sent = queue.sent.saturating_sub(count);
        (count > 0, queue.window.bytes)
    }
}

impl Drop for Intake {
    fn drop(&mut self) {
        let mut queues = self.relayed.queues.lock();
        queues.by_id.remove(&self.id);
        queues.due.retain(|id| *id != self.id);
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::MemberId;

    use super::*;

    fn proposals(names: &[u8], bytes: usize) -> Vec<(StreamPosition, Bytes)> {
        let position = StreamPosition { member: MemberId::OBSERVER, incarnation: 1, seq: 1 };
        names.iter().map(|name| (position, vec![*name; bytes].into())).collect()
    }

    fn next(relayed: &RelayedProposals) -> Vec<u8> {
        let mut frame = Vec::new();
        relayed.fill(&mut frame);
        frame.iter().map(|proposal| proposal[0]).collect()
    }

    #[test]
    fn relays_round_robin_and_resends_only_for_open_connections() {
        let relayed = Arc::<RelayedProposals>::default();
        let busy = relayed.open();
        let quiet = relayed.open();
        busy.add(proposals(b"abc", WINDOW_BYTES / 2));
        quiet.add(proposals(b"xy", 1));

        assert_eq!(next(&relayed), b"axb");
        assert_eq!(next(&relayed), b"yc");
        assert!(!relayed.has_unsent());

        drop(busy);
        relayed.rewind();
        assert_eq!(next(&relayed), b"xy");
    }
}
