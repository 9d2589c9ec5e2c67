//! Batches wake-ups between the application's runtime and one of this crate's threads.
//!
//! A cross-thread wake-up costs more than a request, and a thread woken for the first of many requests would send it in
//! a frame of its own. Each side therefore finishes its ready work before waking the other:
//!
//! - Responses that arrive together spawn one task on the callers' runtime, which wakes the callers locally.
//! - While responses are being batched, a new call yields to its runtime before its request is sent.
//!
//! Both depend on the application's runtime, which may be blocked. They are therefore used only while a timer on this
//! crate's thread is running, which wakes anything left after [`LATE`]. With sequential calls the timer is off and
//! nothing is delayed.

use std::{
    cell::RefCell,
    future::poll_fn,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    runtime::{self, Handle},
    task,
    time::{Instant, sleep},
};

/// The longest that a request or response waits for a busy application runtime.
const LATE: Duration = Duration::from_millis(4);

/// The wake-up batcher of one of this crate's threads.
#[derive(Debug)]
pub(crate) struct WakeBatcher {
    thread: runtime::Id,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Callers that have a response and have not been woken yet.
    ready: Vec<Arc<Caller>>,
    /// Streams that have a request and have not been woken yet, at most one per client.
    streams: Vec<Waker>,
    /// Whether `streams` should be woken now.
    are_released: bool,
    /// The waker of the batcher's task, while it is idle.
    task: Option<Waker>,
    /// Whether the timer is running.
    is_watching: bool,
}

/// An application task that polls a call.
#[derive(Debug)]
struct Caller {
    batcher: &'static WakeBatcher,
    runtime: Handle,
    waker: Waker,
}

/// A batch of callers on one runtime. Dropping it wakes them, so they are woken even if the runtime shuts down.
struct Batch(Mutex<Vec<Arc<Caller>>>);

/// The batches that were handed to application runtimes.
#[derive(Default)]
struct Batches {
    /// Batches spawned since the timer was set.
    begun: Vec<(runtime::Id, Weak<Batch>)>,
    /// Batches that missed the timer. Their runtimes get no further batches until they have run these.
    late: Vec<(runtime::Id, Weak<Batch>)>,
}

impl WakeBatcher {
    /// Starts the batcher on a runtime that never shuts down.
    pub(crate) fn start(thread: &Handle) -> &'static Self {
        let batcher: &'static Self = Box::leak(Box::new(Self { thread: thread.id(), state: Mutex::default() }));
        thread.spawn(batcher.run());
        batcher
    }

    async fn run(&self) {
        let mut timer = pin!(sleep(LATE));
        let mut batches = Batches::default();
        let mut is_watching = false;
        loop {
            tokio::select! {
                biased;
                () = &mut timer, if is_watching => {
                    is_watching = batches.wake_overdue();
                    self.state.lock().is_watching = is_watching;
                    self.release_streams();
                    timer.as_mut().reset(Instant::now() + LATE);
                }
                (streams, ready) = self.next() => {
                    streams.into_iter().for_each(Waker::wake);
                    batches.deliver(ready);
                    if !is_watching && !batches.begun.is_empty() {
                        is_watching = true;
                        self.state.lock().is_watching = true;
                        timer.as_mut().reset(Instant::now() + LATE);
                    }
                }
            }
        }
    }

    /// Waits for released streams or answered callers. If there are only callers, first yields to the other sessions on
    /// this thread. Cancel safe.
    fn next(&self) -> impl Future<Output = (Vec<Waker>, Vec<Arc<Caller>>)> {
        let mut has_yielded = false;
        poll_fn(move |cx| {
            let mut state = self.state.lock();
            if mem::take(&mut state.are_released) {
                return Poll::Ready((mem::take(&mut state.streams), mem::take(&mut state.ready)));
            }
            if state.ready.is_empty() {
                state.task = Some(cx.waker().clone());
            } else if mem::replace(&mut has_yielded, true) {
                return Poll::Ready((Vec::new(), mem::take(&mut state.ready)));
            } else {
                // Not `yield_now`, which polls the I/O driver first.
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
    }

    /// Holds a stream's waker until [`WakeBatcher::release_streams`]. Returns it if the timer is not running.
    fn hold(&self, stream: Waker) -> Result<(), Waker> {
        let mut state = self.state.lock();
        if !state.is_watching {
            return Err(stream);
        }
        state.streams.push(stream);
        Ok(())
    }

    fn release_streams(&self) {
        let mut state = self.state.lock();
        state.are_released = !state.streams.is_empty();
        let task = if state.are_released { state.task.take() } else { None };
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl Batches {
    /// Wakes the callers, batched by runtime.
    fn deliver(&mut self, mut ready: Vec<Arc<Caller>>) {
        self.late.retain(|(_, batch)| batch.strong_count() > 0);
        while let Some(runtime) = ready.first().map(|first| first.runtime.clone()) {
            let callers: Vec<_> = ready.extract_if(.., |caller| caller.runtime.id() == runtime.id()).collect();
            if callers.len() == 1 || self.late.iter().any(|(late, _)| *late == runtime.id()) {
                wake(&callers);
            } else {
                let batch = Arc::new(Batch(Mutex::new(callers)));
                self.begun.push((runtime.id(), Arc::downgrade(&batch)));
                runtime.spawn(async move { batch.wake() });
            }
        }
    }

    /// Wakes overdue batches. Returns whether any batch was spawned since the last call.
    fn wake_overdue(&mut self) -> bool {
        let any = !self.begun.is_empty();
        for (runtime, batch) in self.begun.drain(..) {
            if let Some(late) = batch.upgrade() {
                late.wake();
                self.late.push((runtime, batch));
            }
        }
        any
    }
}

fn wake(callers: &[Arc<Caller>]) {
    for caller in callers {
        // A waker can run application code. Its panic has been reported, and must not kill the task that all clients
        // share.
        _ = catch_unwind(AssertUnwindSafe(|| caller.waker.wake_by_ref()));
    }
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        let mut state = self.batcher.state.lock();
        state.ready.push(self);
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl Batch {
    fn wake(&self) {
        let callers = mem::take(&mut *self.0.lock());
        wake(&callers);
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        self.wake();
    }
}

/// Routes the wake-ups between one call and its stream.
#[derive(Debug)]
pub(crate) struct CallWaker {
    /// `None` if the user supplied the runtime.
    batcher: Option<&'static WakeBatcher>,
    /// The waker of the last poll, and the waker that relays to it.
    last: Option<(Waker, Waker)>,
    /// Whether the batcher holds the stream for this call.
    is_holding: bool,
}

impl CallWaker {
    pub(crate) fn new(batcher: Option<&'static WakeBatcher>) -> Self {
        Self { batcher, last: None, is_holding: false }
    }

    /// Wakes the stream that sends the request, either now or on the next poll, which this schedules.
    pub(crate) fn wake_stream(&mut self, stream: Waker, cx: &Context<'_>) {
        let Some((batcher, _)) = route(self.batcher) else { return wake_or_defer(stream) };
        match batcher.hold(stream) {
            Ok(()) => {
                self.is_holding = true;
                cx.waker().wake_by_ref();
            }
            Err(stream) => wake_or_defer(stream),
        }
    }

    /// Releases the held stream, now that other tasks have had a chance to run.
    pub(crate) fn release(&mut self) {
        if let Some(batcher) = self.batcher.filter(|_| mem::take(&mut self.is_holding)) {
            batcher.release_streams();
        }
    }

    /// Returns the waker to register for the task that is polling the call.
    pub(crate) fn of(&mut self, cx: &Context<'_>) -> &Waker {
        let waker = cx.waker();
        if self.last.as_ref().is_none_or(|(last, _)| !last.will_wake(waker)) {
            let relay = match route(self.batcher) {
                Some((batcher, runtime)) => Arc::new(Caller { batcher, runtime, waker: waker.clone() }).into(),
                None => waker.clone(),
            };
            self.last = Some((waker.clone(), relay));
        }
        &self.last.as_ref().expect("it was set").1
    }
}

/// Returns the batcher and the current runtime, if called from a task on an application runtime. A runtime that was merely
/// entered may not be driven at all.
fn route(batcher: Option<&'static WakeBatcher>) -> Option<(&'static WakeBatcher, Handle)> {
    let batcher = batcher?;
    task::try_id()?;
    Some((batcher, Handle::try_current().ok().filter(|runtime| runtime.id() != batcher.thread)?))
}

/// Like [`CallWaker::wake_stream`], for a request that no future polls. A task yields in its place.
pub(crate) fn wake_stream_soon(batcher: Option<&'static WakeBatcher>, stream: Waker) {
    let Some((batcher, runtime)) = route(batcher) else { return wake_or_defer(stream) };
    if let Err(stream) = batcher.hold(stream) {
        return wake_or_defer(stream);
    }
    runtime.spawn(async move {
        task::yield_now().await;
        batcher.release_streams();
    });
}

thread_local! {
    /// The streams to wake when [`defer_wakes`] returns, while this thread is inside it.
    static DEFERRED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Runs `queue_requests`, and only then wakes the streams that send them.
pub(crate) fn defer_wakes<T>(queue_requests: impl FnOnce() -> T) -> T {
    /// Restores the enclosing call's list, also after a panic.
    struct Flush(Option<Vec<Waker>>);

    impl Drop for Flush {
        fn drop(&mut self) {
            let streams = DEFERRED.try_with(|deferred| deferred.replace(self.0.take()));
            streams.ok().flatten().into_iter().flatten().for_each(wake_or_defer);
        }
    }

    let _flush = Flush(DEFERRED.try_with(|deferred| deferred.replace(Some(Vec::new()))).ok().flatten());
    queue_requests()
}

fn wake_or_defer(stream: Waker) {
    let mut stream = Some(stream);
    _ = DEFERRED.try_with(|deferred| deferred.borrow_mut().as_mut().map(|streams| streams.extend(stream.take())));
    if let Some(waker) = stream {
        waker.wake();
    }
}

impl Drop for CallWaker {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::runtime::{Builder, Runtime};

    use super::*;

    /// Counts how often it is woken.
    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn counted() -> (Waker, impl Fn() -> usize) {
        let count = Arc::new(Count::default());
        (count.clone().into(), move || count.0.load(Ordering::Relaxed))
    }

    /// A runtime with a paused clock that runs only when the test drives it.
    fn runtime() -> Runtime {
        Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
    }

    fn run(runtime: &Runtime, time: Duration) {
        runtime.block_on(async {
            tokio::time::advance(time).await;
            for _ in 0..10 {
                task::yield_now().await;
            }
        });
    }

    fn in_task<T: Send + 'static>(runtime: &Runtime, work: impl FnOnce() -> T + Send + 'static) -> T {
        runtime.block_on(runtime.spawn(async { work() })).unwrap()
    }

    struct ClientThread {
        runtime: Runtime,
        batcher: &'static WakeBatcher,
    }

    impl ClientThread {
        fn start() -> Self {
            let runtime = runtime();
            Self { batcher: WakeBatcher::start(runtime.handle()), runtime }
        }

        /// Returns the wakers of `calls` calls, and a function that counts how many callers were woken.
        fn calls(&self, callers: &Runtime, calls: usize) -> (Vec<Waker>, impl Fn() -> usize + use<>) {
            let (waker, woken) = counted();
            let batcher = Some(self.batcher);
            let call = move |_| CallWaker::new(batcher).of(&Context::from_waker(&waker)).clone();
            (in_task(callers, move || (0..calls).map(call).collect()), woken)
        }

        fn reply(&self, calls: Vec<Waker>) {
            calls.into_iter().for_each(Waker::wake);
            run(&self.runtime, Duration::ZERO);
        }

        /// Returns a call that was polled once, and a function that counts the wake-ups of its stream.
        fn request(&self, callers: &Runtime) -> (CallWaker, impl Fn() -> usize + use<>) {
            let (stream, woken) = counted();
            let mut call = CallWaker::new(Some(self.batcher));
            let call = in_task(callers, move || {
                call.wake_stream(stream, &Context::from_waker(Waker::noop()));
                call
            });
            run(&self.runtime, Duration::ZERO);
            (call, woken)
        }
    }

    #[test]
    fn callers_are_woken_in_one_batch_per_runtime_and_a_single_caller_directly() {
        let thread = ClientThread::start();
        let first = runtime();
        let second = runtime();
        let (mut calls, many) = thread.calls(&first, 100);
        let (other, lone) = thread.calls(&second, 1);
        calls.splice(50..50, other);

        thread.reply(calls);

        assert_eq!((many(), lone(), first.metrics().num_alive_tasks()), (0, 1, 1));
        run(&first, Duration::ZERO);
        assert_eq!(many(), 100);
    }

    #[test]
    fn stalled_or_dropped_caller_runtime_does_not_block_wakeups() {
        let thread = ClientThread::start();
        let callers = runtime();
        // In the second iteration, the timer has stopped and must restart.
        for _ in 0..2 {
            let [(first, late), (second, at_once)] = [2, 2].map(|calls| thread.calls(&callers, calls));
            thread.reply(first);
            run(&thread.runtime, LATE * 2);
            assert_eq!(late(), 2);

            thread.reply(second);
            assert_eq!((at_once(), callers.metrics().num_alive_tasks()), (2, 1));
            run(&callers, Duration::ZERO);
            run(&thread.runtime, LATE * 2);
        }

        let (calls, woken) = thread.calls(&callers, 2);
        drop(callers);
        thread.reply(calls);
        assert_eq!(woken(), 2);
    }

    #[test]
    fn panicking_waker_does_not_block_other_wakeups() {
        struct Broken;
        impl Wake for Broken {
            fn wake(self: Arc<Self>) {
                panic!("its executor has gone");
            }
        }
        let thread = ClientThread::start();
        let callers = runtime();
        let mut call = CallWaker::new(Some(thread.batcher));
        let broken = Waker::from(Arc::new(Broken));
        thread.reply(in_task(&callers, move || vec![call.of(&Context::from_waker(&broken)).clone()]));

        let (calls, woken) = thread.calls(&callers, 1);
        thread.reply(calls);

        assert_eq!(woken(), 1);
    }

    #[test]
    fn request_is_briefly_delayed_for_batching_only_after_batched_replies() {
        let thread = ClientThread::start();
        let callers = runtime();
        thread.reply(thread.calls(&callers, 1).0);
        let (_call, sent) = thread.request(&callers);
        assert_eq!(sent(), 1, "it is alone");

        thread.reply(thread.calls(&callers, 2).0);
        for is_polled in [true, false] {
            let (mut call, sent) = thread.request(&callers);
            assert_eq!(sent(), 0);
            if is_polled {
                call.release()
            } else {
                drop(call)
            };
            run(&thread.runtime, Duration::ZERO);
            assert_eq!(sent(), 1);
        }

        // The caller's task stays busy, so the timer sends the request, also after the timer has restarted.
        for _ in 0..2 {
            let (_call, sent) = thread.request(&callers);
            assert_eq!(sent(), 0);
            run(&thread.runtime, LATE * 2);
            assert_eq!(sent(), 1);
        }
        let (_call, sent) = thread.request(&callers);
        assert_eq!(sent(), 1, "it is alone again");
    }
}
