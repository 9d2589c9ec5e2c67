//! Sends readiness, watchdog and shutdown notifications to the service manager at `NOTIFY_SOCKET`, if that is set.

use quorate_sidecar::internal::spawn_blocking;
use sd_notify::NotifyState;
use tokio::time::{MissedTickBehavior, interval};

/// Sends a notification, if a service manager is listening.
pub(super) async fn notify(states: &'static [NotifyState<'static>]) {
    // A busy service manager must not block the member's runtime.
    let sent = spawn_blocking(move || sd_notify::notify(states)).await;
    if let Ok(Err(error)) = sent {
        tracing::warn!(
            target: crate::telemetry::TARGET, %error,
            "failed to notify the service manager; check NOTIFY_SOCKET and the unit's NotifyAccess"
        );
    }
}

/// Sends watchdog heartbeats at the configured interval while `is_live` returns true. Never resolves.
///
/// # Cancel safety
/// Cancel safe.
pub(super) async fn keep_alive(is_live: impl Fn() -> bool) {
    let Some(within) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    let mut due = interval(within / 2);
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        due.tick().await;
        if is_live() {
            notify(&[NotifyState::Watchdog]).await;
        }
    }
}
