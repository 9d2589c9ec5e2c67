//! Turns for frames of the log that no observer waits for. All observers of a follower are due after the same entry, and the next
//! write would wait until it has served the last of them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    task::yield_now,
    time::{Instant, sleep_until},
};

/// Between two turns while writes go on.
const GAP: Duration = Duration::from_millis(1);

/// Turns that were not needed are saved for so long, so that a few changes reach everybody at once.
const SAVED: Duration = Duration::from_millis(128);

/// Shared by the streams of one feeder.
#[derive(Debug)]
pub(super) struct Pace {
    queue: Semaphore,
    last_due: Mutex<Option<Instant>>,
    one_by_one: Semaphore,
}

impl Default for Pace {
    fn default() -> Self {
        Self { queue: Semaphore::new(1), last_due: Mutex::default(), one_by_one: Semaphore::new(1) }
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

    /// For what is due for all at the same moment, and must not wait for a turn: between two callers the runtime looks at its sockets.
    /// Cancel safe.
    pub(super) async fn one_by_one(&self) {
        let _first = self.one_by_one.acquire().await;
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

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
    async fn other_work_is_done_between_those_that_are_due_together() {
        let (pace, order) = (Pace::default(), Mutex::new(String::new()));
        let due = (0..32).map(|_| async {
            pace.one_by_one().await;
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
