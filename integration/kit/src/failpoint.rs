//! Blocks the threads that reach a fail point.

use std::sync::{Arc, OnceLock};

/// Blocks a fail point until it is dropped.
///
/// Use it instead of the action `pause`. Removing that action spins until its thread runs, which never happens on the
/// simulated machine.
#[derive(Debug)]
#[must_use]
pub struct Blocked {
    point: String,
    released: Arc<OnceLock<()>>,
}

impl Blocked {
    /// Blocks the fail point with this name.
    pub fn at(point: impl Into<String>) -> Self {
        let point = point.into();
        let released = Arc::new(OnceLock::new());
        let waiting = released.clone();
        fail::cfg_callback(&point, move || *waiting.wait()).expect("a callback is a valid action");
        Self { point, released }
    }
}

impl Drop for Blocked {
    fn drop(&mut self) {
        fail::remove(&self.point);
        self.released.get_or_init(|| ());
    }
}
