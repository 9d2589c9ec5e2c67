//! Makes hyper's timeout for the headers of a request apply only between requests.

use std::{
    pin::Pin,
    time::{Duration, Instant},
};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;
use quorate_recipes::CancellationToken;

/// The timer of one HTTP/1 connection. The connection timeout limits its first request.
pub(super) struct KeepAliveTimer {
    /// Cancelled by the first request.
    pub(super) first: CancellationToken,
}

impl Timer for KeepAliveTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        TokioTimer::new().sleep(if self.first.is_cancelled() { duration } else { Duration::MAX })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }
}
