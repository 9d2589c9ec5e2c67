//! Runs the attempts of one call: which instance is next, and when to give up. Independent of gRPC and HTTP.
//!
//! A call that is not idempotent has one attempt at a time, and another one only if the previous one was certainly not
//! processed. An idempotent call keeps a slow attempt running while it starts the next, and uses the first success.

use std::{
    fmt,
    future::{Future, pending},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    select,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::{Instrument, Span};

use super::{ejection, trace};
use crate::discovery::{Balancer, NoInstances, Pick, Route, ServiceView, Strategy, Target};

/// Retries of a call that reached an instance.
const RETRIES_MAX: u32 = 2;
/// Unreachable instances that one call tries.
const UNREACHABLE_MAX: u32 = 64;
/// How long a call without a deadline waits for the holder of a role. With the defaults, a failover takes 11 s, and a
/// handover waits up to 20 s for the requests of the previous holder.
const ROLE_WAIT_DEFAULT: Duration = Duration::from_secs(25);
const REFUSES: &str = "refuses the call; check that the ensemble has a quorum, that the instance reaches it, and which role its handler requires";
/// How often a waiting call checks for an available instance.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the response to a retryable call is buffered.
const BUFFER_RESPONSE_FOR: Duration = Duration::from_millis(100);
/// How long an ejected instance has a trial call to itself.
const TRIAL_HEAD_START: Duration = Duration::from_millis(100);
/// A pending attempt counts as unanswered after this time.
const UNANSWERED_AFTER: Duration = Duration::from_secs(2);
/// A cancelled attempt counts as unanswered after this time, because the caller may have used a timeout of its own.
const CANCELLED_UNANSWERED_AFTER: Duration = Duration::from_millis(500);

/// The result of an attempt, as it matters for retries and ejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The instance responded, possibly with a client error.
    Success,
    /// The instance responded with a server error.
    ServerError,
    /// The connection failed before anything was sent.
    NotConnected,
    /// The instance is unreachable now, but may have processed the call before.
    #[cfg(feature = "http")]
    Disappeared,
    /// The instance certainly did not process the call.
    NotProcessed,
    /// The instance does not have the role that the handler requires, and has not processed the call.
    Misdirected,
    /// The connection failed, and the instance may have processed the call.
    Lost,
    /// The instance did not respond in time, and may have processed the call.
    TimedOut,
    /// The call failed for a reason other than the instance, such as the request body or a redirect target.
    Unrelated,
}

impl Outcome {
    /// The `error.type` of the attempt's span, unless the status of a response supplies it.
    fn error_type(self) -> Option<&'static str> {
        Some(match self {
            Self::Success | Self::ServerError | Self::Misdirected => return None,
            Self::NotConnected => "connect",
            #[cfg(feature = "http")]
            Self::Disappeared => "connect",
            Self::NotProcessed => "refused",
            Self::Lost => "connection_lost",
            Self::TimedOut => "timeout",
            Self::Unrelated => "request",
        })
    }
}

/// The parameters of one attempt.
pub struct Attempt<'a> {
    pub pick: &'a Pick,
    pub span: &'a Span,
    /// How long to read the response body before judging the attempt.
    pub(super) buffer_for: Duration,
}

/// A call that can be sent to an instance.
pub trait Call: Sync {
    type Response: Send;

    /// The name of the operation in traces.
    fn operation(&self) -> &str;

    fn route(&self) -> Route<'_>;

    /// Sends the call and waits for the response.
    fn send(&self, attempt: Attempt<'_>) -> impl Future<Output = (Outcome, Self::Response)> + Send;

    /// Describes the error of an attempt that produced no response.
    fn failure(response: &Self::Response) -> Option<String>;

    /// Whether the request body is available for another attempt.
    fn can_resend(&self) -> bool;

    /// Whether the request body can be sent again even after an instance has read it.
    fn is_buffered(&self) -> bool;

    /// Whether the call should stop waiting for the holder of its role early.
    fn gives_up(&self) -> bool {
        false
    }
}

/// What the caller allows for one call.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub is_idempotent: bool,
    /// No attempt is retried after this time. The transport enforces it for the attempts in flight.
    pub deadline: Option<Instant>,
}

impl Limits {
    fn remaining(self) -> Duration {
        self.deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
    }
}

/// A balancer and the options for calls through it.
#[derive(Clone)]
pub struct Calls {
    balancer: Balancer<dyn Strategy>,
    pub(super) wait_up_to: Duration,
    pub(super) attempt_within: Option<Duration>,
}

/// Defines the builder methods that every transport has, for a type with a field `calls`.
macro_rules! call_options {
    () => {
        /// Sets how long a call waits for an instance if none is available. By default, it fails immediately.
        #[must_use]
        pub fn wait_up_to(mut self, time: Duration) -> Self {
            self.calls.wait_up_to = time;
            self
        }

        /// Sets a per-attempt timeout. An [idempotent](crate::calls#retries) call without a response after this time is
        /// also sent to another instance, and the first successful response is used. By default, this happens only
        /// after 5 s, and only if the instance has been ejected.
        #[must_use]
        pub fn attempt_within(mut self, time: Duration) -> Self {
            self.calls.attempt_within = Some(time);
            self
        }
    };
}
pub(super) use call_options;

impl fmt::Debug for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls")
            .field("view", self.view())
            .field("wait_up_to", &self.wait_up_to)
            .field("attempt_within", &self.attempt_within)
            .finish_non_exhaustive()
    }
}

impl Calls {
    pub fn new<S: Strategy>(balancer: &Balancer<S>) -> Self {
        Self { balancer: balancer.erased(), wait_up_to: Duration::ZERO, attempt_within: None }
    }

    pub fn view(&self) -> &ServiceView {
        self.balancer.view()
    }

    /// Makes a call. Returns the response and the pick of the instance that it came from.
    pub async fn make<C: Call>(&self, call: &C, limits: Limits) -> Result<(C::Response, Arc<Pick>), NoInstances> {
        self.view().budget().deposit();
        let route = call.route();
        if route.target.is_some_and(Target::is_role) {
            return self.make_to_role(call, limits).await;
        }
        // The limit keeps the addition from overflowing.
        let wait = self.wait_up_to.min(limits.remaining()).min(Duration::from_secs(u32::MAX.into()));
        let wait_until = Instant::now() + wait;
        let is_retryable = limits.is_idempotent && call.is_buffered();
        let mut attempts = FuturesUnordered::new();

        let mut trial = self.balancer.pick_trial(route, is_retryable);
        if let Some(trial) = trial.take_if(|_| is_retryable) {
            attempts.push(self.attempt(call, Arc::new(trial), limits, true));
            let head_start = TRIAL_HEAD_START.min(limits.remaining() / 10);
            if let Ok(Some((Outcome::Success, response, pick))) = timeout(head_start, attempts.next()).await {
                return Ok((response, pick));
            }
        }
        let mut next = match trial {
            Some(trial) => trial,
            None => self.pick(route, wait_until).await?,
        };

        let mut retries = 0;
        let mut unreachable = 0;
        loop {
            let latest = Arc::new(next);
            let may_retry = is_retryable && retries < RETRIES_MAX;
            attempts.push(self.attempt(call, latest.clone(), limits, may_retry));
            let mut hedge = pin!(self.hedge(route, &latest, limits));
            next = loop {
                let (outcome, response, pick) = select! {
                    biased;
                    Some(finished) = attempts.next() => finished,
                    next = &mut hedge, if may_retry => {
                        retries += 1;
                        break next;
                    }
                };
                let next = match outcome {
                    Outcome::Success => None,
                    // An earlier attempt matters only if it succeeds.
                    _ if !Arc::ptr_eq(&pick, &latest) => continue,
                    Outcome::Unrelated | Outcome::Misdirected => None,
                    _ if !call.can_resend() || limits.remaining().is_zero() => None,
                    Outcome::NotConnected => {
                        unreachable += 1;
                        match self.balancer.pick_next(route, Some(&pick)).ok().filter(|_| unreachable < UNREACHABLE_MAX)
                        {
                            Some(other) => Some(other),
                            None => self.pick_after_pause(route, wait_until).await,
                        }
                    }
                    _ if may_retry || outcome == Outcome::NotProcessed && retries < RETRIES_MAX => {
                        retries += 1;
                        self.pick_for_retry(route, &pick, limits)
                    }
                    _ => None,
                };
                match next {
                    Some(next) => break next,
                    None => return Ok((response, pick)),
                }
            };
        }
    }

    /// Sends a call to each instance that claims the role, and again whenever the view changes, until one accepts it.
    async fn make_to_role<C: Call>(&self, call: &C, limits: Limits) -> Result<(C::Response, Arc<Pick>), NoInstances> {
        // Ends before the deadline, so that the caller receives the reason instead of a timeout.
        let wait = limits.deadline.map_or(ROLE_WAIT_DEFAULT, |_| limits.remaining() / 20 * 19);
        let wait_until = Instant::now() + wait;
        let mut retries = if limits.is_idempotent { RETRIES_MAX } else { 0 };
        loop {
            let changed = self.view().changed();
            let mut failed = None;
            let mut failure = None;
            let mut none = loop {
                let pick = match self.balancer.pick_next(call.route(), failed.as_deref()) {
                    Ok(pick) => Arc::new(pick),
                    Err(none) => break none,
                };
                let (outcome, response, pick) = self.attempt(call, pick, limits, false).await;
                // The attempt of a call without a deadline can time out at a holder that has frozen or lost its host.
                let is_gone =
                    outcome == Outcome::TimedOut && limits.deadline.is_none() && pick.stats().is_unreachable();
                match outcome {
                    _ if !call.can_resend() => return Ok((response, pick)),
                    Outcome::Misdirected | Outcome::NotConnected | Outcome::NotProcessed => {}
                    _ if retries > 0 && (outcome == Outcome::Lost || is_gone) => retries -= 1,
                    _ => return Ok((response, pick)),
                }
                failure = Some(match C::failure(&response) {
                    Some(error) => format!("cannot be reached at {}: {error}", pick.instance().uri()),
                    None => REFUSES.to_owned(),
                });
                failed = Some(pick);
            };
            drop(failed);
            if Instant::now() >= wait_until || call.gives_up() {
                if let Some(role) = &mut none.role {
                    role.failure = failure;
                }
                return Err(none);
            }
            _ = timeout_at(wait_until.min(Instant::now() + POLL_INTERVAL), changed).await;
        }
    }

    /// Runs one attempt and records its outcome for the instance.
    async fn attempt<C: Call>(
        &self,
        call: &C,
        pick: Arc<Pick>,
        limits: Limits,
        may_retry: bool,
    ) -> (Outcome, C::Response, Arc<Pick>) {
        let view = self.view();
        let span = trace::attempt_span(call.operation(), view.service(), pick.instance());
        let buffer_for = match may_retry && self.balancer.has_several() {
            true => BUFFER_RESPONSE_FOR.min(limits.remaining() / 2),
            false => Duration::ZERO,
        };
        // The response to a streamed request may wait for the caller, however long that takes. A slow call for a role has
        // nowhere else to go.
        let expects_prompt_response = call.is_buffered() && !call.route().target.is_some_and(Target::is_role);
        let unanswered_after = expects_prompt_response.then(|| {
            self.attempt_within.filter(|_| may_retry).map_or(UNANSWERED_AFTER, |within| within.min(UNANSWERED_AFTER))
        });
        let mut guard = AttemptGuard::new(view, &pick, &span, limits, unanswered_after);
        let (outcome, response) = select! {
            biased;
            finished = call.send(Attempt { pick: &pick, span: &span, buffer_for }).instrument(span.clone()) => finished,
            never = ejection::detect_freeze(view, &pick) => match never {},
            never = guard.watch() => match never {},
        };
        guard.finish(outcome);
        (outcome, response, pick)
    }

    /// Waits until an attempt is overdue and another instance can take the call.
    async fn hedge(&self, route: Route<'_>, pick: &Pick, limits: Limits) -> Pick {
        let started = Instant::now();
        sleep(self.attempt_within.map_or(ejection::PROBE_AFTER, |within| within.min(ejection::PROBE_AFTER))).await;
        loop {
            let is_late = self.attempt_within.is_some_and(|within| started.elapsed() >= within);
            if (is_late || !pick.stats().is_responsive())
                && let Some(next) = self.pick_for_retry(route, pick, limits)
            {
                return next;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Picks another instance if the deadline and the retry budget allow it. The current response or attempt is
    /// preferable to an instance that does not respond.
    fn pick_for_retry(&self, route: Route<'_>, failed: &Pick, limits: Limits) -> Option<Pick> {
        let next = self.balancer.pick_next(route, Some(failed)).ok().filter(|next| next.stats().is_responsive());
        let next = next.filter(|_| !limits.remaining().is_zero() && self.view().budget().withdraw())?;
        self.view().count("quorate.calls.repeated");
        Some(next)
    }

    async fn pick(&self, route: Route<'_>, wait_until: Instant) -> Result<Pick, NoInstances> {
        loop {
            match self.balancer.pick_next(route, None) {
                Err(_) if Instant::now() < wait_until => self.pause(wait_until).await,
                picked => return picked,
            }
        }
    }

    /// Picks again after no instance accepted a connection, if the call may still wait.
    async fn pick_after_pause(&self, route: Route<'_>, wait_until: Instant) -> Option<Pick> {
        if wait_until <= Instant::now() {
            return None;
        }
        self.pause(wait_until).await;
        self.pick(route, wait_until).await.ok()
    }

    /// Waits until the view changes, or for one poll interval.
    async fn pause(&self, until: Instant) {
        let _ = timeout_at(until.min(Instant::now() + POLL_INTERVAL), self.view().changed()).await;
    }
}

/// Records the outcome of an attempt, including an attempt that stays pending or is cancelled.
struct AttemptGuard<'a> {
    view: &'a ServiceView,
    pick: &'a Pick,
    span: &'a Span,
    limits: Limits,
    unanswered_after: Option<Duration>,
    started: Instant,
    /// The instance's response count at the start. `None` once the attempt can no longer count as unanswered.
    responses: Option<u64>,
    is_finished: bool,
}

impl<'a> AttemptGuard<'a> {
    fn new(
        view: &'a ServiceView,
        pick: &'a Pick,
        span: &'a Span,
        limits: Limits,
        unanswered_after: Option<Duration>,
    ) -> Self {
        let responses = Some(pick.stats().responses());
        Self { view, pick, span, limits, unanswered_after, started: Instant::now(), responses, is_finished: false }
    }

    async fn watch(&mut self) -> std::convert::Infallible {
        if let Some(after) = self.unanswered_after {
            sleep(after).await;
            self.count_unanswered();
        }
        pending().await
    }

    /// Counts the attempt against the instance, unless the instance has responded to another call in the meantime.
    fn count_unanswered(&mut self) {
        if self.responses.take() == Some(self.pick.stats().responses()) {
            ejection::record_unanswered(self.view, self.pick);
        }
    }

    fn finish(mut self, outcome: Outcome) {
        self.is_finished = true;
        if let Some(error_type) = outcome.error_type() {
            trace::record_error(self.span, error_type);
        }
        if matches!(outcome, Outcome::Success | Outcome::ServerError | Outcome::Misdirected) {
            self.pick.stats().count_response();
        }
        match outcome {
            Outcome::Success => ejection::record_success(self.view, self.pick),
            Outcome::ServerError | Outcome::Lost => ejection::record_error(self.view, self.pick),
            Outcome::NotConnected => ejection::record_unreachable(self.view, self.pick, self.started.elapsed()),
            #[cfg(feature = "http")]
            Outcome::Disappeared => ejection::record_unreachable(self.view, self.pick, Duration::ZERO),
            Outcome::TimedOut => self.count_unanswered(),
            Outcome::NotProcessed | Outcome::Unrelated | Outcome::Misdirected => {}
        }
    }
}

impl Drop for AttemptGuard<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let is_expired = self.limits.remaining().is_zero();
        trace::record_error(self.span, if is_expired { "timeout" } else { "cancelled" });
        let is_overdue = |after: Duration| self.started.elapsed() >= after.min(CANCELLED_UNANSWERED_AFTER);
        if is_expired || self.unanswered_after.is_some_and(is_overdue) {
            self.count_unanswered();
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::net::TcpSocket;

    use super::{Outcome::*, *};
    use crate::discovery::{Instance, RoundRobin};

    const ONCE: Limits = Limits { is_idempotent: false, deadline: None };
    const IDEMPOTENT: Limits = Limits { is_idempotent: true, deadline: None };

    /// A call whose outcome depends on the id of the instance. Instances that are not listed succeed.
    #[derive(Default)]
    struct Scripted<'a> {
        outcomes: &'a [(&'a str, Outcome)],
        /// The instance that takes an hour to respond.
        slow: &'a str,
        tried: Mutex<String>,
    }

    impl Call for Scripted<'_> {
        type Response = String;

        fn operation(&self) -> &str {
            "test"
        }

        async fn send(&self, attempt: Attempt<'_>) -> (Outcome, String) {
            let id = attempt.pick.instance().id();
            self.tried.lock().push_str(id);
            if id == self.slow {
                sleep(Duration::from_secs(3600)).await;
            }
            (self.outcomes.iter().find(|(of, _)| *of == id).map_or(Success, |(_, outcome)| *outcome), id.to_owned())
        }

        fn route(&self) -> Route<'_> {
            Route::default()
        }

        fn failure(_: &String) -> Option<String> {
            None
        }

        fn can_resend(&self) -> bool {
            true
        }

        fn is_buffered(&self) -> bool {
            true
        }
    }

    /// Returns calls to the instances a, b and so on, and the socket that reserves their port and refuses probes.
    fn calls(n: u8) -> (Calls, TcpSocket) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let instance = |n| Instance::builder("s").id(char::from(b'a' + n)).http(socket.local_addr().unwrap());
        let view = ServiceView::fixed("s", (0..n).map(|n| instance(n).build().unwrap()));
        (Calls::new(&view.balancer(RoundRobin)), socket)
    }

    /// Returns the instances that were tried, and the one whose response was returned.
    async fn make(calls: &Calls, call: Scripted<'_>, limits: Limits) -> (String, String) {
        let (response, _) = calls.make(&call, limits).await.unwrap();
        (call.tried.into_inner(), response)
    }

    async fn with_outcomes(n: u8, outcomes: &[(&str, Outcome)], limits: Limits) -> (String, String) {
        let (calls, _port) = calls(n);
        make(&calls, Scripted { outcomes, ..Scripted::default() }, limits).await
    }

    fn slow_a() -> Scripted<'static> {
        Scripted { slow: "a", ..Scripted::default() }
    }

    #[tokio::test]
    async fn unprocessed_call_is_always_retried() {
        for outcome in [NotConnected, NotProcessed] {
            let (tried, response) = with_outcomes(3, &[("a", outcome), ("b", outcome)], ONCE).await;
            assert!(tried.starts_with('a') && response == "c", "{outcome:?}: {tried}");
        }
        let all = ["a", "b", "c", "d", "e"].map(|id| (id, NotConnected));
        assert_eq!(with_outcomes(5, &all, ONCE).await.0.len(), 5, "each instance is tried once");
    }

    #[tokio::test]
    async fn possibly_processed_call_is_retried_only_if_idempotent() {
        for outcome in [Lost, ServerError, TimedOut] {
            assert_eq!(with_outcomes(3, &[("a", outcome)], ONCE).await, ("a".into(), "a".into()), "{outcome:?}");
            assert_eq!(with_outcomes(3, &[("a", outcome)], IDEMPOTENT).await, ("ab".into(), "b".into()), "{outcome:?}");
            let all = ["a", "b", "c", "d", "e"].map(|id| (id, outcome));
            assert_eq!(with_outcomes(5, &all, IDEMPOTENT).await, ("abc".into(), "c".into()), "{outcome:?}");
        }
        assert_eq!(with_outcomes(3, &[("a", Unrelated)], IDEMPOTENT).await, ("a".into(), "a".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn retries_stay_within_the_budget() {
        let (calls, _port) = calls(2);
        while calls.view().budget().withdraw() {}
        let call = Scripted { outcomes: &[("a", Lost), ("b", Lost)], ..Scripted::default() };

        assert_eq!(make(&calls, call, IDEMPOTENT).await.0, "a");
    }

    #[tokio::test(start_paused = true)]
    async fn call_without_instances_fails_immediately_or_after_the_configured_wait() {
        let (mut calls, _port) = calls(0);
        for seconds in [0, 5] {
            let started = Instant::now();
            calls.wait_up_to = Duration::from_secs(seconds);
            assert_eq!(calls.make(&Scripted::default(), IDEMPOTENT).await.unwrap_err().listed, 0);
            assert_eq!(started.elapsed().as_secs(), seconds);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_attempt_is_hedged_only_if_idempotent_and_another_instance_exists() {
        for (n, limits, expected) in [(2, IDEMPOTENT, "ab"), (2, ONCE, "a"), (1, IDEMPOTENT, "a")] {
            let (mut calls, _port) = calls(n);
            calls.attempt_within = Some(Duration::from_millis(200));

            assert_eq!(make(&calls, slow_a(), limits).await.0, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_attempt_is_not_hedged_to_an_unreachable_instance() {
        let (mut calls, _port) = calls(2);
        calls.attempt_within = Some(Duration::from_millis(200));
        let first = calls.balancer.pick().unwrap();
        calls.balancer.pick_other(&first).unwrap().stats().unreachable(Instant::now(), Duration::ZERO);

        assert_eq!(make(&calls, slow_a(), IDEMPOTENT).await.0, "a");
    }

    #[tokio::test(start_paused = true)]
    async fn trial_call_does_not_depend_on_the_ejected_instance() {
        let (calls, _port) = calls(2);
        let a = calls.balancer.pick().unwrap();
        while !a.stats().unanswered(Instant::now()) {}
        assert_eq!(make(&calls, slow_a(), IDEMPOTENT).await.0, "b");

        sleep(Duration::from_secs(2)).await;
        assert_eq!(make(&calls, slow_a(), ONCE).await.0, "b");
        while calls.view().budget().withdraw() {}
        assert_eq!(make(&calls, slow_a(), IDEMPOTENT).await, ("ab".into(), "b".into()));
        assert_eq!(make(&calls, slow_a(), IDEMPOTENT).await.0, "b");

        sleep(Duration::from_secs(2)).await;
        assert_eq!(make(&calls, Scripted::default(), IDEMPOTENT).await.0, "a");
        assert!(a.stats().is_responsive());
    }

    #[tokio::test(start_paused = true)]
    async fn without_idempotent_calls_one_other_call_is_the_trial() {
        let (calls, _port) = calls(2);
        let a = calls.balancer.pick().unwrap();
        while !a.stats().unanswered(Instant::now()) {}
        let failing = || Scripted { outcomes: &[("a", TimedOut)], ..Scripted::default() };

        sleep(Duration::from_secs(30)).await;
        assert_eq!(make(&calls, failing(), ONCE).await.0, "a");
        sleep(Duration::from_secs(29)).await;
        assert_eq!(make(&calls, failing(), ONCE).await.0, "b");
        sleep(Duration::from_secs(1)).await;
        assert_eq!(make(&calls, Scripted::default(), ONCE).await.0, "a");
        assert!(a.stats().is_responsive());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_calls_do_not_count_against_an_instance_that_responds_to_others() {
        for (responds, is_responsive) in [(true, true), (false, false)] {
            let (calls, _port) = calls(1);
            let slow = || timeout(Duration::from_secs(1), make(&calls, slow_a(), ONCE));
            let fast = async {
                if responds {
                    make(&calls, Scripted::default(), ONCE).await;
                }
            };

            let _ = tokio::join!(slow(), slow(), slow(), fast);

            assert_eq!(calls.balancer.pick().unwrap().stats().is_responsive(), is_responsive);
        }
    }
}
