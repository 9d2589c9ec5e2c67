//! Checks whether a history is linearizable: whether each operation can be assigned an instant between its invocation and
//! its return, so that a sequential model gives the same responses in that order.
//!
//! The search is Wing and Gong's algorithm with Lowe's memoization, as in Porcupine. Three additions keep real histories
//! cheap:
//!
//! - An operation that matches the current state and does not change it (a read) is placed immediately, without
//!   backtracking. Any order that explains the other operations also does so with the read in this position.
//! - An operation without a response need not be placed. It is tried last, and only where it changes the state.
//! - Of two paths to the same state with the same completed operations, only the one that placed fewer operations
//!   without a response is kept.
//!
//! The problem is NP-complete, so the search has limits and a verdict for reaching them. The limits count steps and
//! configurations rather than time, so a history has the same verdict on every machine. Linearizability is a local
//! property, so each object is checked separately.

use std::{collections::HashMap, fmt, sync::Arc};

use crate::{
    history::{History, Operation, Outcome, Stamp},
    model::Model,
};

/// The limits of the search, for each object.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The maximum number of search steps.
    pub steps_max: u64,
    /// The maximum number of memoized configurations. Each takes about 100 bytes.
    pub configurations_max: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        // A few seconds and a few hundred megabytes in a debug build.
        Self { steps_max: 10_000_000, configurations_max: 1_000_000 }
    }
}

/// The result of checking a history.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the verdict may be a violation"]
pub enum Verdict {
    /// A sequential order explains all responses.
    Linearizable,
    /// No sequential order explains all responses.
    Violation {
        /// The object whose operations are not linearizable.
        key: Arc<str>,
        /// A description of the longest valid order that was found.
        explanation: String,
    },
    /// The search reached its limits without a result.
    TooBig {
        /// The object that has too many operations, or too many concurrent ones.
        key: Arc<str>,
    },
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Linearizable => write!(f, "linearizable"),
            Self::Violation { key, explanation } => write!(f, "not linearizable at {key}: {explanation}"),
            Self::TooBig { key } => write!(f, "undecided: {key} has too many concurrent operations"),
        }
    }
}

/// Checks each object of a history. A violation takes precedence over an undecided object.
pub fn check<M: Model>(model: &M, history: &History<M::Call, M::Reply>, bounds: Bounds) -> Verdict {
    let mut verdict = Verdict::Linearizable;
    for (key, operations) in history.by_key() {
        match Search::new(model, &operations, bounds).run() {
            SearchResult::Order => {}
            SearchResult::NoOrder(explanation) => return Verdict::Violation { key, explanation },
            SearchResult::LimitReached => verdict = Verdict::TooBig { key },
        }
    }
    verdict
}

/// The result of the search for one object.
enum SearchResult {
    Order,
    NoOrder(String),
    LimitReached,
}

/// An index into [`Search::completed`] or [`Search::unknown`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OperationIndex {
    Completed(u32),
    Unknown(u32),
}

/// One frame of the depth-first search.
struct Frame<S> {
    /// The operation that was placed last, or `None` at the root.
    entered_by: Option<OperationIndex>,
    /// The untried next operations with their resulting states. The last one is tried first.
    candidates: Vec<(OperationIndex, S)>,
}

/// The memoization key: the set of placed completed operations, and the state of the model.
#[derive(PartialEq, Eq, Hash)]
struct Configuration<S> {
    /// The first completed operation that is not placed.
    first_unplaced: u32,
    /// The operations after `first_unplaced` that are already linearized, in ascending order.
    ahead: Box<[u32]>,
    state: S,
}

struct Search<'a, M: Model> {
    model: &'a M,
    bounds: Bounds,
    /// The operations with a response, ordered by invocation. `placed` has one flag for each.
    completed: Vec<&'a Operation<M::Call, M::Reply>>,
    placed: Vec<bool>,
    first_unplaced: usize,
    placed_count: usize,
    /// The operations with an unknown outcome, ordered by invocation. `used` has one flag for each.
    unknown: Vec<&'a Operation<M::Call, M::Reply>>,
    used: Vec<bool>,
    /// For each configuration, the minimal sets of unknown operations with which it was reached.
    seen: HashMap<Configuration<M::State>, Vec<Box<[u32]>>>,
    seen_count: usize,
    /// The longest order found, for the explanation.
    best: Vec<OperationIndex>,
    best_placed: usize,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, operations: &'a [Operation<M::Call, M::Reply>], bounds: Bounds) -> Self {
        let (unknown, completed): (Vec<_>, Vec<_>) =
            operations.iter().partition(|operation| operation.outcome.is_unknown());
        Self {
            model,
            bounds,
            placed: vec![false; completed.len()],
            used: vec![false; unknown.len()],
            completed,
            first_unplaced: 0,
            placed_count: 0,
            unknown,
            seen: HashMap::new(),
            seen_count: 0,
            best: Vec::new(),
            best_placed: 0,
        }
    }

    fn run(mut self) -> SearchResult {
        let candidates = self.candidates(&self.model.initial());
        let mut frames = vec![Frame { entered_by: None, candidates }];

        for _ in 0..self.bounds.steps_max {
            if self.placed_count == self.completed.len() {
                return SearchResult::Order;
            }
            let Some(frame) = frames.last_mut() else {
                return SearchResult::NoOrder(self.explain());
            };
            let Some((candidate, state)) = frame.candidates.pop() else {
                self.keep_if_best(&frames);
                if let Some(candidate) = frames.pop().and_then(|frame| frame.entered_by) {
                    self.unplace(candidate);
                }
                continue;
            };
            self.place(candidate);
            if !self.is_new(&state) {
                self.unplace(candidate);
                continue;
            }
            if self.seen_count > self.bounds.configurations_max {
                return SearchResult::LimitReached;
            }
            let candidates = self.candidates(&state);
            frames.push(Frame { entered_by: Some(candidate), candidates });
        }
        SearchResult::LimitReached
    }

    /// Returns the operations that can be placed next, with their resulting states. The most promising one is last.
    fn candidates(&self, state: &M::State) -> Vec<(OperationIndex, M::State)> {
        let mut changes = Vec::new();
        // The next operation must have been invoked before any unplaced one returned.
        let mut horizon = Stamp(u64::MAX);
        for index in self.first_unplaced..self.completed.len() {
            let operation = self.completed[index];
            if operation.invoked > horizon {
                break;
            }
            if self.placed[index] {
                continue;
            }
            let Outcome::Returned { at, reply } = &operation.outcome else { continue };
            horizon = horizon.min(*at);
            if let Some(after) = self.model.step(state, &operation.call, reply) {
                let candidate = OperationIndex::Completed(index as u32);
                if after == *state {
                    return vec![(candidate, after)];
                }
                changes.push((*at, candidate, after));
            }
        }
        changes.sort_by_key(|(at, ..)| *at);

        let mut candidates = Vec::new();
        for (index, operation) in self.unknown.iter().enumerate() {
            if operation.invoked > horizon {
                break;
            }
            if !self.used[index]
                && let Some(after) = self.model.step_unknown(state, &operation.call)
            {
                candidates.push((OperationIndex::Unknown(index as u32), after));
            }
        }
        candidates.extend(changes.into_iter().rev().map(|(_, candidate, after)| (candidate, after)));
        candidates
    }

    fn place(&mut self, candidate: OperationIndex) {
        match candidate {
            OperationIndex::Completed(index) => {
                self.placed[index as usize] = true;
                self.placed_count += 1;
                while self.placed.get(self.first_unplaced) == Some(&true) {
                    self.first_unplaced += 1;
                }
            }
            OperationIndex::Unknown(index) => self.used[index as usize] = true,
        }
    }

    fn unplace(&mut self, candidate: OperationIndex) {
        match candidate {
            OperationIndex::Completed(index) => {
                self.placed[index as usize] = false;
                self.placed_count -= 1;
                self.first_unplaced = self.first_unplaced.min(index as usize);
            }
            OperationIndex::Unknown(index) => self.used[index as usize] = false,
        }
    }

    /// Memoizes the configuration. Returns `false` if it was reached before with a subset of the unknown operations.
    fn is_new(&mut self, state: &M::State) -> bool {
        let ahead = (self.first_unplaced..).zip(&self.placed[self.first_unplaced..]);
        let configuration = Configuration {
            first_unplaced: self.first_unplaced as u32,
            // This list is short, because it contains only operations that overlap the first unplaced one.
            ahead: ahead.filter(|(_, placed)| **placed).map(|(index, _)| index as u32).collect(),
            state: state.clone(),
        };
        let used: Box<[u32]> = (0..).zip(&self.used).filter(|(_, used)| **used).map(|(index, _)| index).collect();

        let sets = self.seen.entry(configuration).or_default();
        if sets.iter().any(|smaller| is_subset(smaller, &used)) {
            return false;
        }
        self.seen_count -= sets.len();
        sets.retain(|larger| !is_subset(&used, larger));
        sets.push(used);
        self.seen_count += sets.len();
        true
    }

    fn keep_if_best(&mut self, frames: &[Frame<M::State>]) {
        if self.placed_count > self.best_placed || self.best.is_empty() {
            self.best_placed = self.placed_count;
            self.best = frames.iter().filter_map(|frame| frame.entered_by).collect();
        }
    }

    /// Describes the end of the longest valid order, and the operations that cannot follow it.
    fn explain(&mut self) -> String {
        const SHOWN: usize = 8;
        let mut state = self.model.initial();
        let mut lines = Vec::new();
        for candidate in std::mem::take(&mut self.best) {
            let (operation, after) = match candidate {
                OperationIndex::Completed(index) => {
                    let operation = self.completed[index as usize];
                    let Outcome::Returned { reply, .. } = &operation.outcome else { continue };
                    (operation, self.model.step(&state, &operation.call, reply))
                }
                OperationIndex::Unknown(index) => {
                    let operation = self.unknown[index as usize];
                    (operation, self.model.step_unknown(&state, &operation.call))
                }
            };
            state = after.expect("the search took this step");
            lines.push(format!("  {operation} => {state:?}"));
            self.place(candidate);
        }
        let mut stuck = Vec::new();
        let mut horizon = Stamp(u64::MAX);
        for index in self.first_unplaced..self.completed.len() {
            let operation = self.completed[index];
            if operation.invoked > horizon {
                break;
            }
            if let (false, Outcome::Returned { at, .. }) = (self.placed[index], &operation.outcome) {
                horizon = horizon.min(*at);
                stuck.push(format!("  {operation}"));
            }
        }
        let hidden = lines.len().saturating_sub(SHOWN);
        format!(
            "of {} completed operations the longest order explains {}. It ends with\n{}\nand none of these can follow\n{}",
            self.completed.len(),
            self.placed_count,
            lines[hidden..].join("\n"),
            stuck.join("\n"),
        )
    }
}

/// Whether every element of `smaller` is in `larger`. Both must be sorted.
fn is_subset(smaller: &[u32], larger: &[u32]) -> bool {
    let mut rest = larger.iter();
    smaller.len() <= larger.len() && smaller.iter().all(|element| rest.any(|other| other == element))
}
