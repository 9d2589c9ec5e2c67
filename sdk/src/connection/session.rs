//! The identity and lease of one session.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate_proto::v1::ServerFrame;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    clock::{BootInstant, Clock},
    error::LostReason,
    model::stat::SessionId,
};

/// A view of one session, returned by [`Client::session`](crate::Client::session). It continues to describe that
/// session after the client has opened a new one.
///
/// If your code depends on an ephemeral node, keep the view of the session that created it and check
/// [`SessionView::is_live`] before acting. The check does no I/O, and is correct even right after the machine resumes
/// from suspend.
#[derive(Debug, Clone)]
pub struct SessionView {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    id: SessionId,
    ensemble_id: u64,
    epoch: u64,
    timeout: Duration,
    clock: Clock,
    lease_until_ns: AtomicU64,
    /// Until when the last outage counts as recent.
    outage_recent_until_ns: AtomicU64,
    is_in_lease_wait: AtomicBool,
    has_single_nodes: AtomicBool,
    lost: watch::Sender<Option<LostReason>>,
    ended: CancellationToken,
}

/// Returns whether the session's ensemble has reached the feature level at which a contender is a single node.
pub fn has_single_nodes(session: &SessionView) -> bool {
    session.inner.has_single_nodes.load(Ordering::Acquire)
}

impl SessionView {
    pub(crate) fn new(
        id: SessionId,
        ensemble_id: u64,
        epoch: u64,
        timeout: Duration,
        clock: Clock,
        proven_at: BootInstant,
    ) -> Self {
        let view = Self {
            inner: Arc::new(Inner {
                id,
                ensemble_id,
                epoch,
                timeout,
                clock,
                lease_until_ns: AtomicU64::new(0),
                outage_recent_until_ns: AtomicU64::new(0),
                is_in_lease_wait: AtomicBool::new(false),
                has_single_nodes: AtomicBool::new(false),
                lost: watch::Sender::new(None),
                ended: CancellationToken::new(),
            }),
        };
        view.extend(proven_at);
        view
    }

    /// Returns the session ID.
    pub fn id(&self) -> SessionId {
        self.inner.id
    }

    /// Returns the ID of the session's ensemble. A restore, a recovery and a `quorate init` all change the ID.
    pub fn ensemble_id(&self) -> u64 {
        self.inner.ensemble_id
    }

    /// Returns `true` while the ensemble, after a restore or recovery, waits for the leases of its predecessor to run
    /// out. The result can lag by about half a second.
    ///
    /// During the wait, the ensemble delays the creation of ephemeral nodes other than service registrations, and the
    /// session's later requests wait behind it. The recipes check this first, and so can your code:
    ///
    /// ```
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// while client.session().is_some_and(|session| session.is_in_lease_wait()) {
    ///     client.sleep(std::time::Duration::from_millis(100)).await;
    /// }
    /// client.create("/controller").ephemeral().await?;
    /// # Ok(()) }
    /// ```
    pub fn is_in_lease_wait(&self) -> bool {
        self.inner.is_in_lease_wait.load(Ordering::Acquire)
    }

    /// Records what a frame reports about the ensemble.
    pub(crate) fn observe(&self, frame: &ServerFrame) {
        self.inner.is_in_lease_wait.store(frame.lease_wait, Ordering::Release);
        // The feature level never falls, but the next server may not have applied its rise yet.
        if frame.single_nodes {
            self.inner.has_single_nodes.store(true, Ordering::Release);
        }
    }

    /// Returns the [epoch](crate::StateChange::epoch) of the state change that opened this session.
    pub fn epoch(&self) -> u64 {
        self.inner.epoch
    }

    /// Returns the session timeout that the ensemble granted.
    pub fn negotiated_timeout(&self) -> Duration {
        self.inner.timeout
    }

    /// Returns the instant until which the session is guaranteed not to time out.
    ///
    /// The lease lasts one session timeout from when the last acknowledged heartbeat was sent, minus a safety margin.
    /// The margin is a tenth of the timeout, but at least 500 ms and at most a third of the timeout.
    pub fn lease_until(&self) -> BootInstant {
        BootInstant::from_nanos(self.inner.lease_until_ns.load(Ordering::Acquire))
    }

    /// Returns `true` if the session has not been lost and its lease has not expired.
    pub fn is_live(&self) -> bool {
        self.lost_reason().is_none() && self.inner.clock.now() < self.lease_until()
    }

    /// Returns the time left on the lease.
    pub fn lease_remaining(&self) -> Duration {
        self.lease_until().saturating_duration_since(self.inner.clock.now())
    }

    /// Returns why the session was lost, or `None` if it has not been.
    pub fn lost_reason(&self) -> Option<LostReason> {
        *self.inner.lost.borrow()
    }

    /// Waits until the session is lost, and returns the reason.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
        let inner = self.inner.clone();
        async move {
            let mut lost = inner.lost.subscribe();
            let reason = lost.wait_for(Option::is_some).await.expect("`inner` keeps the sender");
            reason.expect("this was waited for")
        }
    }

    /// Returns a token that is cancelled when the session is lost.
    pub fn ended(&self) -> CancellationToken {
        self.inner.ended.child_token()
    }

    /// Renews the lease from a heartbeat sent at `asked_at`. Returns false if the lease has already expired: holders
    /// may have observed that, so it must not be revived.
    pub(crate) fn prove(&self, asked_at: BootInstant) -> bool {
        if !self.is_live() {
            return false;
        }
        if self.is_renewal_overdue() {
            let until = self.inner.clock.now() + self.inner.timeout;
            self.inner.outage_recent_until_ns.store(until.as_nanos(), Ordering::Release);
        }
        self.extend(asked_at);
        true
    }

    /// The time since the last acknowledged heartbeat was sent, on any stream.
    pub(crate) fn lease_age(&self) -> Duration {
        self.inner.timeout.saturating_sub(self.lease_remaining() + lease_margin(self.inner.timeout))
    }

    fn is_renewal_overdue(&self) -> bool {
        self.lease_age() > self.inner.timeout / 2
    }

    fn extend(&self, asked_at: BootInstant) {
        let until = asked_at + (self.inner.timeout - lease_margin(self.inner.timeout));
        self.inner.lease_until_ns.fetch_max(until.as_nanos(), Ordering::AcqRel);
    }

    pub(crate) fn lose(&self, reason: LostReason) {
        self.inner.lost.send_if_modified(|lost| {
            let first = lost.is_none();
            lost.get_or_insert(reason);
            // Under the channel's lock, so that a task that sees either signal also sees the other.
            self.inner.ended.cancel();
            first
        });
    }
}

/// Whether the lease went without a renewal for half of the timeout, until at most one timeout ago.
pub fn has_recent_outage(session: &SessionView) -> bool {
    let Inner { clock, outage_recent_until_ns, .. } = &*session.inner;
    session.is_renewal_overdue() || clock.now().as_nanos() < outage_recent_until_ns.load(Ordering::Acquire)
}

/// How much earlier than the ensemble the client considers the session expired.
pub(super) fn lease_margin(timeout: Duration) -> Duration {
    (timeout / 10).max(Duration::from_millis(500)).min(timeout / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(timeout_ms: u64) -> (SessionView, crate::clock::ClockSkew, BootInstant) {
        let (clock, skew) = Clock::skewed();
        let now = clock.now();
        (SessionView::new(SessionId(1), 1, 1, Duration::from_millis(timeout_ms), clock, now), skew, now)
    }

    #[test]
    fn lease_starts_at_the_request_time_and_expires_before_the_session() {
        let (view, _, asked_at) = view(10_000);

        assert_eq!(view.lease_until().saturating_duration_since(asked_at), Duration::from_millis(9_000));
    }

    #[test]
    fn lease_margin_is_at_most_a_third_of_the_timeout() {
        assert_eq!(lease_margin(Duration::from_millis(600)), Duration::from_millis(200));
        assert_eq!(lease_margin(Duration::from_millis(4_000)), Duration::from_millis(500));
        assert_eq!(lease_margin(Duration::from_millis(40_000)), Duration::from_millis(4_000));
    }

    #[test]
    fn lease_expires_during_a_suspend() {
        let (view, skew, _) = view(10_000);
        assert!(view.is_live());

        skew.sleep(Duration::from_secs(10));

        assert!(!view.is_live());
        assert_eq!(view.lease_remaining(), Duration::ZERO);
    }

    #[test]
    fn outage_is_recent_for_one_timeout_after_a_late_renewal() {
        let (view, skew, _) = view(100_000);
        let before_and_after_renewal = |seconds| {
            skew.sleep(Duration::from_secs(seconds));
            let before = has_recent_outage(&view);
            assert!(view.prove(view.inner.clock.now()));
            assert_eq!(has_recent_outage(&view), before);
            before
        };

        assert_eq!([40, 60, 40, 40, 40].map(before_and_after_renewal), [false, true, true, true, false]);
    }

    #[test]
    fn older_renewal_does_not_shorten_the_lease() {
        let (view, skew, first) = view(10_000);
        skew.sleep(Duration::from_secs(5));
        assert!(view.prove(first + Duration::from_secs(5)));

        assert!(view.prove(first));

        assert_eq!(view.lease_until().saturating_duration_since(first), Duration::from_secs(14));
    }

    #[test]
    fn expired_lease_cannot_be_renewed() {
        let (view, skew, first) = view(10_000);
        skew.sleep(Duration::from_secs(10));

        assert!(!view.prove(first + Duration::from_secs(9)));
        assert!(!view.is_live());
    }

    #[quorate_testkit::test]
    async fn first_reason_for_session_loss_is_kept() {
        let (view, _, _) = view(10_000);
        let ended = view.ended();

        view.lose(LostReason::LocalDeadline);
        view.lose(LostReason::SessionExpired);

        assert_eq!(view.lost().await, LostReason::LocalDeadline);
        assert!(ended.is_cancelled());
        assert!(!view.is_live());
    }
}
