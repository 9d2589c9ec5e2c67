//! Records the outcome of an attempt, including an attempt that stays pending or is cancelled.

use std::{convert::Infallible, future::pending, time::Duration};

use tokio::time::{Instant, sleep};
use tracing::Span;

use crate::{
    calls::{ejection, outcome::Outcome, trace},
    discovery::{Pick, ServiceView, breaker::Event},
};

const HEALTHY_WITHIN_DEFAULT: Duration = Duration::from_secs(2);
/// A cancelled attempt counts as unanswered after this time, because the caller may have used a timeout of its own.
const CANCELLED_UNANSWERED_AFTER: Duration = Duration::from_millis(500);

/// Records the outcome when it is dropped.
pub(super) struct AttemptGuard<'a> {
    view: &'a ServiceView,
    pick: &'a Pick,
    span: &'a Span,
    deadline: Option<Instant>,
    patience: Patience,
    started: Instant,
    /// The instance's response count at the start. `None` once the attempt can no longer count as unanswered.
    responses: Option<u64>,
    outcome: Option<Outcome>,
}

/// The times after which an attempt counts as unanswered.
pub(super) struct Patience {
    pending: Duration,
    cancelled: Duration,
}

impl Patience {
    pub(super) fn declared(time: Duration) -> Self {
        Self { pending: time, cancelled: time }
    }

    pub(super) fn default_up_to(limit: Duration) -> Self {
        Self { pending: limit.min(HEALTHY_WITHIN_DEFAULT), cancelled: limit.min(CANCELLED_UNANSWERED_AFTER) }
    }
}

impl<'a> AttemptGuard<'a> {
    pub(super) fn new(
        view: &'a ServiceView,
        pick: &'a Pick,
        span: &'a Span,
        deadline: Option<Instant>,
        patience: Patience,
    ) -> Self {
        let responses = Some(pick.stats().responses());
        Self { view, pick, span, deadline, patience, started: Instant::now(), responses, outcome: None }
    }

    pub(super) async fn watch(&mut self) -> Infallible {
        sleep(self.patience.pending).await;
        self.report(Event::Unanswered);
        pending().await
    }

    pub(super) fn finish(mut self, outcome: Outcome) {
        self.outcome = Some(outcome);
    }

    /// An attempt counts as unanswered only once, and only if the instance has responded to no other call meanwhile.
    fn report(&mut self, event: Event) {
        if !matches!(event, Event::Unanswered) || self.responses.take() == Some(self.pick.stats().responses()) {
            ejection::report(self.view, self.pick, event);
        }
    }
}

impl Drop for AttemptGuard<'_> {
    fn drop(&mut self) {
        let took = self.started.elapsed();
        let outcome = match self.outcome {
            Some(outcome) => outcome,
            None if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) => Outcome::TimedOut,
            None => Outcome::Cancelled { is_overdue: took >= self.patience.cancelled },
        };
        if let Some(error_type) = outcome.error_type() {
            trace::record_error(self.span, error_type);
        }
        if outcome.is_response() {
            self.report(Event::Responded);
        }
        let Some(event) = outcome.event(took) else { return };
        if matches!(event, Event::Failed) || outcome == Outcome::TimedOut {
            self.pick.stats().penalize(outcome.retry_after());
        }
        self.report(event);
    }
}
