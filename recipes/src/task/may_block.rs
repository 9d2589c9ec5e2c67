//! Polls code that may block its thread, so that the other tasks of its runtime still run.
//!
//! `block_in_place` does that by starting or waking a thread, which costs more than most polls. It is therefore used
//! only for a poll that would occupy the runtime's last free worker. Otherwise, the last task that the poll has spawned or
//! woken still waits for it, because Tokio lets no other worker take that task.

use std::{
    cell::Cell,
    pin::Pin,
    sync::atomic::{AtomicUsize, Ordering},
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use tokio::{
    runtime::{Builder, Handle, RuntimeFlavor},
    task::block_in_place,
};

/// The workers that are polling a [`MayBlock`]. Counting those of all runtimes together can only leave more of them free.
static OCCUPIED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Whether this worker has been idle since it last polled a [`MayBlock`].
    static WAS_IDLE: Cell<bool> = const { Cell::new(false) };
}

/// Configures a runtime that polls `parallelism` [`MayBlock`]s at a time without starting further threads.
pub(super) fn runtime_builder(parallelism: usize) -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(parallelism + 1).on_thread_unpark(|| WAS_IDLE.set(true)).enable_all();
    builder
}

/// A future that leaves a worker of its runtime free while it is polled.
pub(super) struct MayBlock<'a, T> {
    code: BoxFuture<'a, T>,
    has_yielded: bool,
}

impl<'a, T> MayBlock<'a, T> {
    pub(super) fn new(code: BoxFuture<'a, T>) -> Self {
        Self { code, has_yielded: false }
    }
}

impl<T> Future for MayBlock<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let runtime = Handle::current();
        // A runtime that was passed to the client takes precedence, and may have a single thread.
        if runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
            return self.code.as_mut().poll(cx);
        }
        // Only one idle worker waits for timers and sockets, and that may have been this one. When a task reschedules
        // itself, Tokio wakes another worker, which takes over.
        if WAS_IDLE.replace(false) && !self.has_yielded {
            self.has_yielded = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.has_yielded = false;
        match OccupiedWorker::unless_last(&runtime) {
            Some(_worker) => self.code.as_mut().poll(cx),
            None => block_in_place(|| self.code.as_mut().poll(cx)),
        }
    }
}

/// Counts the current thread in [`OCCUPIED`].
struct OccupiedWorker;

impl OccupiedWorker {
    /// Returns `None` if no other worker of `runtime` would be free.
    fn unless_last(runtime: &Handle) -> Option<Self> {
        let occupied = OCCUPIED.fetch_add(1, Ordering::Relaxed) + 1;
        let worker = Self;
        (occupied < runtime.metrics().num_workers()).then_some(worker)
    }
}

impl Drop for OccupiedWorker {
    fn drop(&mut self) {
        OCCUPIED.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{Arc, mpsc},
        time::Duration,
    };

    use quorate_testkit::wait::PATIENCE;
    use tokio::{task::yield_now, time::sleep};

    use super::*;

    #[test]
    fn code_starts_no_thread_while_another_worker_is_free() {
        let threads = Arc::new(AtomicUsize::new(0));
        let started = threads.clone();
        let count = move || _ = started.fetch_add(1, Ordering::Relaxed);
        let runtime = runtime_builder(3).on_thread_start(count).build().unwrap();
        let code = Box::pin(async {
            for _ in 0..100 {
                yield_now().await;
            }
        });

        runtime.block_on(runtime.spawn(MayBlock::new(code))).unwrap();

        drop(runtime);
        assert_eq!(threads.load(Ordering::Relaxed), 4);
    }

    #[test]
    fn timers_fire_while_the_code_blocks() {
        let runtime = runtime_builder(3).build().unwrap();
        let (report, reported) = mpsc::channel();
        runtime.spawn(async move {
            sleep(Duration::from_millis(400)).await;
            report.send(())
        });
        let code = Box::pin(async move {
            // The worker that waits for the timers is the one that continues here.
            sleep(Duration::from_millis(200)).await;
            reported.recv_timeout(PATIENCE)
        });

        assert_eq!(runtime.block_on(runtime.spawn(MayBlock::new(code))).unwrap(), Ok(()));
    }
}
