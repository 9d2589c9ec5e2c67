//! Batches the requests that need proof of leadership, so that they share one quorum confirmation.
//!
//! Limits: the keepalives and read barriers that each stream has in flight.

use std::collections::VecDeque;

use super::reads::Read;
use crate::ensemble::leader::queue::StreamId;

/// The requests that wait for a quorum confirmation, and whether the leader may propose.
#[derive(Debug)]
pub(super) struct Confirmations {
    /// The requests that arrived after the last confirmation started. They need the next one.
    asked: Vec<Waiter>,
    in_flight: VecDeque<Vec<Waiter>>,
    /// Whether proposals are paused until the next confirmation, because the leader is new or an entry was rejected.
    unconfirmed: bool,
    /// Whether the last confirmation failed, so the next one must be delayed.
    failed: bool,
}

#[derive(Debug, PartialEq)]
pub(super) enum Waiter {
    Touch {
        stream: StreamId,
        number: u64,
        sessions: Vec<u64>,
    },
    Read(Read),
    /// The leader's own request for a confirmation, at the start of its term and after a rejected entry.
    Leader,
}

impl Confirmations {
    /// The state of a new leader. It has no lease until a quorum responds, so openraft would reject its entries.
    pub(super) fn new() -> Self {
        Self { asked: vec![Waiter::Leader], in_flight: VecDeque::new(), unconfirmed: true, failed: false }
    }

    pub(super) fn is_unconfirmed(&self) -> bool {
        self.unconfirmed
    }

    pub(super) fn ask(&mut self, waiter: Waiter) {
        self.asked.push(waiter);
    }

    /// Whether reads are waiting for the next confirmation.
    pub(super) fn has_reads(&self) -> bool {
        self.asked.iter().any(|waiter| matches!(waiter, Waiter::Read(_)))
    }

    /// Removes the reads that are waiting for the next confirmation, because the read lease covers them.
    pub(super) fn take_reads(&mut self) -> Vec<Read> {
        let taken = self.asked.extract_if(.., |waiter| matches!(waiter, Waiter::Read(_)));
        taken.filter_map(|waiter| if let Waiter::Read(read) = waiter { Some(read) } else { None }).collect()
    }

    /// Starts a confirmation if requests are waiting and there is capacity. Returns whether the previous one failed, in
    /// which case the caller must delay it: attempts fail instantly while a new leader is not yet known here.
    pub(super) fn begin(&mut self, in_flight_max: usize) -> Option<bool> {
        if self.in_flight.len() >= in_flight_max || self.asked.is_empty() {
            return None;
        }
        self.in_flight.push_back(std::mem::take(&mut self.asked));
        Some(self.failed)
    }

    /// Completes the oldest confirmation in flight, and returns the requests that it covers.
    pub(super) fn succeeded(&mut self) -> Vec<Waiter> {
        let answered = self.in_flight.pop_front().unwrap_or_default();
        self.failed = false;
        self.unconfirmed &= !answered.contains(&Waiter::Leader);
        answered
    }

    /// Requeues the requests of a failed confirmation, ahead of those that arrived meanwhile.
    pub(super) fn failed(&mut self) {
        self.asked.splice(0..0, self.in_flight.pop_front().unwrap_or_default());
        self.failed = true;
    }

    /// Pauses proposals after a rejected entry, because further entries would be rejected until the lease is renewed.
    pub(super) fn restart(&mut self) {
        if !self.unconfirmed {
            self.unconfirmed = true;
            self.asked.push(Waiter::Leader);
        }
    }

    /// Pauses proposals because this term is ending.
    pub(super) fn give_up(&mut self) {
        self.unconfirmed = true;
    }

    pub(super) fn drop_stream(&mut self, gone: StreamId) {
        self.asked.retain(|waiter| match waiter {
            Waiter::Touch { stream, .. } | Waiter::Read(Read { stream, .. }) => *stream != gone,
            Waiter::Leader => true,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn barrier(stream: u64) -> Waiter {
        Waiter::Read(Read { stream: StreamId(stream), number: 1, proposed: 0, announced: 0 })
    }

    fn touch(stream: u64) -> Waiter {
        Waiter::Touch { stream: StreamId(stream), number: 1, sessions: vec![7] }
    }

    /// The state of a leader after its first confirmation.
    fn confirmed() -> Confirmations {
        let mut confirmations = Confirmations::new();
        confirmations.begin(1);
        confirmations.succeeded();
        confirmations
    }

    #[test]
    fn new_leader_is_unconfirmed_until_a_quorum_responds() {
        let mut confirmations = Confirmations::new();

        assert_eq!(confirmations.begin(1), Some(false), "the first confirmation starts without a request");
        assert!(confirmations.is_unconfirmed());
        confirmations.succeeded();

        assert!(!confirmations.is_unconfirmed());
        assert_eq!(confirmations.begin(1), None);
    }

    #[test]
    fn overlapping_confirmations_cover_only_the_requests_that_precede_them() {
        let mut confirmations = confirmed();
        for stream in 1..=3 {
            confirmations.ask(touch(stream));
            assert_eq!(confirmations.begin(2).is_some(), stream <= 2);
        }

        assert_eq!(confirmations.succeeded(), [touch(1)]);
        assert_eq!(confirmations.succeeded(), [touch(2)]);
    }

    #[test]
    fn requests_share_the_next_confirmation_not_the_one_in_flight() {
        let mut confirmations = confirmations_in_flight();

        confirmations.ask(touch(2));
        confirmations.ask(barrier(3));

        assert_eq!(confirmations.begin(1), None);
        assert_eq!(confirmations.succeeded(), [barrier(1)]);
        assert_eq!(confirmations.begin(1), Some(false));
        assert_eq!(confirmations.succeeded(), [touch(2), barrier(3)]);
    }

    fn confirmations_in_flight() -> Confirmations {
        let mut confirmations = confirmed();
        confirmations.ask(barrier(1));
        confirmations.begin(1);
        confirmations
    }

    #[test]
    fn take_reads_removes_only_waiting_reads() {
        let mut confirmations = confirmations_in_flight();
        assert!(!confirmations.has_reads(), "reads of the confirmation in flight are not waiting");
        confirmations.ask(barrier(2));
        confirmations.ask(touch(2));
        assert!(confirmations.has_reads());

        assert_eq!(confirmations.take_reads(), [Read { stream: StreamId(2), number: 1, proposed: 0, announced: 0 }]);

        assert_eq!(confirmations.succeeded(), [barrier(1)]);
        confirmations.begin(1);
        assert_eq!(confirmations.succeeded(), [touch(2)]);
    }

    #[test]
    fn failed_confirmation_is_retried_with_its_requests_in_order() {
        let mut confirmations = confirmations_in_flight();
        confirmations.ask(barrier(2));

        confirmations.failed();

        assert_eq!(confirmations.begin(1), Some(true));
        assert_eq!(confirmations.succeeded(), [barrier(1), barrier(2)]);
        confirmations.ask(barrier(3));
        assert_eq!(confirmations.begin(1), Some(false));
    }

    #[test]
    fn confirmation_started_before_a_rejected_entry_does_not_resume_proposals() {
        let mut confirmations = confirmations_in_flight();
        confirmations.ask(touch(2));

        confirmations.restart();

        confirmations.succeeded();
        assert!(confirmations.is_unconfirmed());
        assert_eq!(confirmations.begin(1), Some(false));
        assert_eq!(confirmations.succeeded(), [touch(2), Waiter::Leader]);
        assert!(!confirmations.is_unconfirmed());
    }

    #[test]
    fn requests_of_a_closed_stream_are_dropped() {
        let mut confirmations = confirmed();
        [touch(1), barrier(1), barrier(2)].into_iter().for_each(|waiter| confirmations.ask(waiter));

        confirmations.drop_stream(StreamId(1));

        confirmations.begin(1);
        assert_eq!(confirmations.succeeded(), [barrier(2)]);
    }
}
