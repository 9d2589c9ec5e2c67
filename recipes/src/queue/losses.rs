//! Counts lost locks and leaderships.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use quorate::{Client, LostReason, internal::shared_state};

/// The recipes whose counters a client has declared.
#[derive(Default)]
struct Declared(Mutex<BTreeSet<&'static str>>);

/// Starts the counters of a recipe at zero.
pub(crate) fn declare(client: &Client, recipe: &'static str) {
    let is_new = shared_state::<Declared>(client).0.lock().insert(recipe);
    if is_new {
        for reason in LostReason::ALL {
            client.metrics().declare_counter("quorate.lock.lost", &[("recipe", recipe), ("reason", reason.name())]);
        }
    }
}

pub(super) fn count(client: &Client, recipe: &str, reason: LostReason) {
    client.metrics().count("quorate.lock.lost", &[("recipe", recipe), ("reason", reason.name())]);
}
