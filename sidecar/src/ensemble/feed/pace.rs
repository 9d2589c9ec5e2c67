//! Turns for frames that no observer waits for: of the log, and signs of life. All observers of a follower are due at the same
//! moment, and the next write would wait until it has served the last of them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    task::yield_now,
    time::{Instant, sleep_until, timeout},
};

use crate::clock::sleep_with_others;

/// Between two turns while writes go on.
const GAP: Duration = Duration::from_millis(1);

/// Turns that were not needed are saved for so long, so that a few changes reach everybody at once.
const SAVED: Duration = Duration::from_millis(128);

/// Shared by the streams of one feeder.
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
    /// Between two turns the runtime looks at its sockets. Cancel safe: the turn is the next one's.
    pub(super) async fn turn(&self) {
        let _first = self.queue.acquire().await;
        let now = Instant::now();
        let due = self.last_due.lock().max(now.checked_sub(SAVED)).unwrap_or(now) + GAP;
        if due > now {
            sleep_until(due).await;
        } else {
            yield_now().await;
        }
        *self.last_due.lock() = Some(due);
    }

    /// When the next sign of life is due. An idle feeder wakes once for all of them; while writes go on they take turns, for at most half
    /// a period. Cancel safe.
    pub(super) async fn next_sign(&self, period: Duration) {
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
    async fn a_few_changes_go_out_at_once_and_many_at_a_thousand_frames_a_second() {
        let pace = Pace::default();
        for _ in 0..2 {
            tokio::time::sleep(SAVED * 10).await;
            let began = Instant::now();

            join_all((0..128).map(|_| pace.turn())).await;
            assert_eq!(began.elapsed(), Duration::ZERO);
            join_all((0..1_000).map(|_| pace.turn())).await;
            assert!((1_000..=1_001).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn signs_of_life_go_together_when_idle_and_apart_under_load_but_never_late() {
        let (pace, period) = (Pace::default(), Duration::from_millis(300));
        let moments = async |streams: usize| {
            let began = Instant::now();
            let signs = join_all((0..32).map(|_| pace.next_sign(period).map(|()| began.elapsed())));
            let load = join_all((0..streams).map(|_| async {
                loop {
                    pace.turn().await;
                }
            }));
            tokio::select! {
                signs = signs => BTreeSet::from_iter(signs),
                _ = load, if streams > 0 => unreachable!("it never ends"),
            }
        };

        assert_eq!(moments(0).await.len(), 1);
        assert_eq!(moments(32).await.len(), 32);
        assert!(*moments(1_000).await.last().unwrap() < period * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn other_work_is_done_between_those_that_are_due_together() {
        let (pace, order) = (Pace::default(), Mutex::new(String::new()));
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
