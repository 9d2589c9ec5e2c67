//! Rate-limits the frames that no observer is waiting for: log entries and heartbeats. All observers of a member become
//! due at the same moment, and the next write would otherwise wait until the last of them has been served.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    task::yield_now,
    time::{Instant, sleep_until, timeout},
};

use crate::clock::sleep_with_others;

/// The interval between two frames under sustained load.
const GAP: Duration = Duration::from_millis(1);

/// Unused capacity accumulates for this long, so that occasional changes reach all observers in one burst.
const BURST: Duration = Duration::from_millis(128);

/// A token bucket that all observer streams of one server share.
#[derive(Debug)]
pub(super) struct Pace {
    queue: Semaphore,
    last_due: Mutex<Option<Instant>>,
}

impl Default for Pace {
    fn default() -> Self {
        Self { queue: Semaphore::new(1), last_due: Mutex::default() }
    }
}

impl Pace {
    /// Waits for permission to send a frame, yielding to the runtime at least once. Cancel safe: no token is used up.
    pub(super) async fn turn(&self) {
        let _first = self.queue.acquire().await;
        let now = Instant::now();
        let due = self.last_due.lock().max(now.checked_sub(BURST)).unwrap_or(now) + GAP;
        if due > now {
            sleep_until(due).await;
        } else {
            yield_now().await;
        }
        *self.last_due.lock() = Some(due);
    }

    /// Waits until the next heartbeat is due. An idle server sends all heartbeats in one wake-up. Under load, they are
    /// rate-limited, but delayed by at most half a period. Cancel safe.
    pub(super) async fn next_heartbeat(&self, period: Duration) {
        sleep_with_others(period).await;
        _ = timeout(period / 2, self.turn()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures_util::{FutureExt, future::join_all};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn allows_a_burst_then_a_thousand_frames_per_second() {
        let pace = Pace::default();
        for _ in 0..2 {
            tokio::time::sleep(BURST * 10).await;
            let began = Instant::now();

            join_all((0..128).map(|_| pace.turn())).await;
            assert_eq!(began.elapsed(), Duration::ZERO);
            join_all((0..1_000).map(|_| pace.turn())).await;
            assert!((1_000..=1_001).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_are_coalesced_when_idle_and_spread_under_load() {
        let pace = Pace::default();
        let period = Duration::from_millis(300);
        let moments = async |streams: usize| {
            let began = Instant::now();
            let signs = join_all((0..32).map(|_| pace.next_heartbeat(period).map(|()| began.elapsed())));
            let load = join_all((0..streams).map(|_| async {
                loop {
                    pace.turn().await;
                }
            }));
            tokio::select! {
                signs = signs => BTreeSet::from_iter(signs),
                _ = load, if streams > 0 => unreachable!("the load never ends"),
            }
        };

        assert_eq!(moments(0).await.len(), 1);
        assert_eq!(moments(32).await.len(), 32);
        assert!(*moments(1_000).await.last().unwrap() < period * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn other_tasks_run_between_frames_that_are_due_together() {
        let pace = Pace::default();
        let order = Mutex::new(String::new());
        let due = (0..32).map(|_| async {
            pace.turn().await;
            order.lock().push('d');
        });
        let other = async {
            for _ in 0..100 {
                order.lock().push('o');
                yield_now().await;
            }
        };

        tokio::join!(join_all(due), other);

        let order = order.into_inner();
        assert!(order.matches('d').count() == 32 && !order.contains("ddd"), "{order}");
    }
}
