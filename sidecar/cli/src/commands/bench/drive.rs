//! Runs operations in a closed loop, or in an open loop at a fixed rate.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use tokio::task::JoinSet;

use super::{
    Plan, gather,
    measure::{Live, Measured, Window, counts_from},
    op::{Done, keys},
    target::{KEEP_ALIVE_EVERY, Session, Target},
    workload::{Mix, Operations},
};
use crate::exit::Failure;

/// The maximum number of in-flight operations per session in an open loop. Waiting for a slot counts as latency.
const LATE_MAX: usize = 1024;

pub(super) async fn run(target: &Arc<Target>, plan: &Plan, mix: Mix, live: &Arc<Live>) -> Result<Measured, Failure> {
    let folder = plan.folder.as_str();
    let mut sessions = target.connect_all(plan.sessions, folder).await?;
    // Sessions create nodes next to the preloaded keys if there are any, and otherwise each under its own parent.
    let above = |at: usize| if plan.keys > 0 { folder.to_owned() } else { format!("{folder}/s{at}") };
    if plan.keys == 0 {
        for (at, session) in sessions.iter_mut().enumerate() {
            session.create(&above(at)).await?;
        }
    }
    let keys = keys(folder, plan.keys);
    let window = Window::of(plan);
    let mut tasks = JoinSet::new();
    for (at, session) in sessions.into_iter().enumerate() {
        let in_flight = plan.in_flight;
        let pace = plan.pace;
        let slots = if pace.is_some() { LATE_MAX } else { in_flight };
        let operations = Operations::new(mix, at, above(at), keys.clone(), plan.value_size, slots);
        let looping =
            Loop { session, operations, live: live.clone(), window, paced: pace.is_some(), measured: Measured::new() };
        let offset = at as f64 / plan.sessions as f64;
        tasks.spawn(async move {
            match pace {
                None => looping.closed(in_flight).await,
                Some(pace) => looping.open(pace, pace.mul_f64(offset)).await,
            }
        });
    }
    gather(tasks, plan, window).await
}

struct Loop {
    session: Session,
    operations: Operations,
    live: Arc<Live>,
    window: Window,
    /// Whether operations are due at fixed times.
    paced: bool,
    measured: Measured,
}

impl Loop {
    /// Runs a closed loop: each response starts the next operation.
    async fn closed(mut self, in_flight: usize) -> Result<Measured, Failure> {
        for slot in 0..in_flight {
            self.start(slot, Instant::now());
        }
        let mut pending = in_flight;
        let mut done = Vec::new();
        while pending > 0 {
            self.session.next(&mut done).await?;
            let now = Instant::now();
            for answer in done.drain(..) {
                let slot = answer.slot;
                self.note(answer, now);
                if now < self.window.to {
                    self.start(slot, now);
                } else {
                    pending -= 1;
                }
            }
        }
        self.session.close().await;
        Ok(self.measured)
    }

    /// Runs an open loop: operations are scheduled at fixed times, and none starts after the measurement window.
    async fn open(mut self, pace: Duration, offset: Duration) -> Result<Measured, Failure> {
        let mut due = Instant::now() + offset;
        let mut free: Vec<usize> = (0..LATE_MAX).collect();
        let mut done = Vec::new();
        loop {
            let now = Instant::now();
            let goes_on = now < self.window.to;
            while goes_on
                && due <= now
                && let Some(slot) = free.pop()
            {
                self.start(slot, counts_from(due, now));
                due += pace;
            }
            let idle = free.len() == LATE_MAX;
            if idle && !goes_on {
                break;
            }
            // If all slots are in use, the next operation cannot start until a response arrives.
            let next = if free.is_empty() { self.window.to } else { due.min(self.window.to) };
            tokio::select! {
                biased;
                next = self.session.next(&mut done) => next?,
                () = tokio::time::sleep_until(next.into()), if goes_on => {}
                () = tokio::time::sleep(KEEP_ALIVE_EVERY), if idle => self.session.keep_alive().await?,
            }
            let now = Instant::now();
            for answer in done.drain(..) {
                free.push(answer.slot);
                self.note(answer, now);
            }
        }
        while due < self.window.to {
            self.measured.never_begun(due, self.window);
            due += pace;
        }
        self.session.close().await;
        Ok(self.measured)
    }

    fn start(&mut self, slot: usize, since: Instant) {
        let op = self.operations.next(slot);
        self.session.start(op, slot, since);
    }

    fn note(&mut self, answer: Done, now: Instant) {
        match answer.outcome {
            Ok(()) => {
                self.live.answered(now - answer.since);
                if self.paced {
                    self.measured.answered_one_due(answer.since, now, self.window);
                } else {
                    self.measured.answered(answer.since, now, self.window);
                }
            }
            Err(error) => {
                self.live.errors.fetch_add(1, Ordering::Relaxed);
                self.measured.failed(error);
            }
        }
    }
}
