//! Estimates whether the network round trip to a member outweighs the processing time at both ends.
//!
//! Between nearby members, batching pays off because each message and log entry has a fixed cost. Between distant ones,
//! requests are pipelined instead, so that they do not wait for a round trip.

use std::time::Duration;

/// Not on this machine, nor in the same rack.
const FAR: Duration = Duration::from_micros(500);

/// So much of the shortest time is added with each answer that took longer: it counts for the last three seconds or so.
const FORGOTTEN: u32 = 24;

/// The shortest time of late that an answer took. Most of a longer one may be that of busy machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Distance(Duration);

impl Distance {
    /// By the first answer.
    pub(crate) fn new(took: Duration) -> Self {
        Self(took)
    }

    /// By a further one.
    pub(crate) fn answered(&mut self, took: Duration) {
        self.0 = took.min(self.0 + self.0 / FORGOTTEN);
    }

    pub(crate) fn is_far(self) -> bool {
        self.0 > FAR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_quick_answer_counts_for_a_while() {
        let mut distance = Distance::new(FAR * 9);
        assert!(distance.is_far());

        distance.answered(FAR / 3);
        distance.answered(FAR * 9);

        assert!(!distance.is_far());
        let more = (0..100).take_while(|_| {
            distance.answered(FAR * 9);
            !distance.is_far()
        });
        assert!((10..50).contains(&more.count()));
    }
}
