//! Detects that a contender has not been running, as in a blocked runtime or a paused process.
//!
//! A waiter's subscription ends with its grant, so a grant that has lain unread may predate an eviction. Reading every
//! grant again would cost a hot lock a round trip per holder, so only a contender that may have stalled does that.

use std::{pin::Pin, time::Duration};

use quorate::Client;

/// A contender that is this late has not been running.
pub(super) const STALLED_AFTER: Duration = Duration::from_millis(400);
/// A wait is measured in this many steps. A longer one counts as stalled, so that idle candidates need no timers.
const TICKS_MAX: usize = 50;

/// Returns the output of `future`, and whether that may have been ready for longer than [`STALLED_AFTER`]. Cancel safe.
pub(super) async fn detect<T>(client: &Client, mut future: Pin<&mut impl Future<Output = T>>) -> (T, bool) {
    for _ in 0..TICKS_MAX {
        let began = client.clock().now();
        let output = client.within(STALLED_AFTER / 2, future.as_mut()).await;
        let has_stalled = client.clock().now().saturating_duration_since(began) > STALLED_AFTER;
        match output {
            Some(output) => return (output, has_stalled),
            None if has_stalled => break,
            None => {}
        }
    }
    (future.await, true)
}
