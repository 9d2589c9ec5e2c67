//! An exhaustive search over the interleavings of a few steps.

use std::{
    collections::{HashSet, VecDeque},
    fmt::Debug,
    hash::{BuildHasher, Hash, RandomState},
};

/// The state of a system with a finite number of states.
pub trait System: Clone + Hash {
    /// Something that can happen next.
    type Step: Copy + Debug;

    /// Returns the next state, or `None` if the step is not possible.
    fn after(self, step: Self::Step) -> Option<Self>;

    /// The guarantee that this state violates, if any.
    fn violation(&self) -> Option<&'static str>;
}

/// Visits every reachable state, and returns their number.
///
/// # Panics
/// Panics with the shortest sequence of steps that leads to a violation.
pub fn explore<S: System>(first: S, steps: &[S::Step]) -> usize {
    let hasher = RandomState::new();
    let mut seen = HashSet::new();
    let mut open = VecDeque::from([(first, Vec::new())]);
    while let Some((state, trace)) = open.pop_front() {
        if let Some(violation) = state.violation() {
            panic!("{violation} after {trace:?}");
        }
        for &step in steps {
            if let Some(next) = state.clone().after(step).filter(|next| seen.insert(hasher.hash_one(next))) {
                open.push_back((next, [&trace[..], &[step]].concat()));
            }
        }
    }
    seen.len()
}
