//! Warns while the feature level keeps a member or an observer from serving.

use tokio::{sync::watch, time::timeout};
use tracing::warn;

use super::status::{NotReady, Readiness};
use crate::{advice::Diagnostic, ensemble::config::Timing};

/// Logs the remedy once for each wait. A leader of this version raises the level within a few round trips, so a short
/// wait needs no action. Returns when the sender is dropped.
pub(crate) async fn warn_of_low_level(mut readiness: watch::Receiver<Readiness>, timing: Timing) {
    let is_waiting = |readiness: &Readiness| readiness.missing == [NotReady::LowLevel];
    while readiness.wait_for(is_waiting).await.is_ok() {
        let mut over = std::pin::pin!(async { readiness.wait_for(|readiness| !is_waiting(readiness)).await.is_ok() });
        if timeout(timing.contact_lost(), &mut over).await.is_err() {
            warn!(reason = %Diagnostic::from(&NotReady::LowLevel), "waiting for the feature level to be raised");
            over.await;
        }
    }
}
