//! Computes an observer's liveness and readiness.

use std::sync::Arc;

use quorate_tree::{LEVEL_MIN, Tree};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until},
};
use tracing::info;

use crate::{
    ensemble::{
        handle::Parts,
        health::{
            disk_space::monitor_observer_disk,
            liveness::{CHECK_EVERY, Part},
            low_level::warn_of_low_level,
            status::{NotReady, Readiness},
        },
        topology::upstream::UpstreamView,
    },
    opaque_arc::OpaqueArc,
};

/// Runs until the observer stops.
pub(super) async fn check_health(
    parts: OpaqueArc<Parts>,
    view: Arc<UpstreamView>,
    readiness: watch::Sender<Readiness>,
    follower: mpsc::Sender<oneshot::Sender<()>>,
) {
    // Probing the follower task also covers the log, because a hung log blocks that task.
    let liveness = parts.liveness.probe(Part::Applier, CHECK_EVERY, || async {
        let (ask, answer) = oneshot::channel();
        tokio::select! {
            biased;
            () = view.progress.notified() => {}
            _ = async { (follower.send(ask).await, answer.await) } => {}
        }
    });
    let all = async {
        tokio::join!(
            liveness,
            watch_readiness(&view, &parts, &readiness),
            warn_of_low_level(readiness.subscribe(), parts.timing),
            monitor_observer_disk(&parts.space)
        )
    };
    parts.stop.run_until_cancelled(all).await;
    readiness.send_replace(Readiness { missing: vec![NotReady::NoLeader, NotReady::NotJoined] });
}

/// Publishes the reasons why this observer is not ready. Never returns.
///
/// An observer is ready while its upstream serves and it keeps up with that upstream. The leader is not involved.
async fn watch_readiness(view: &UpstreamView, parts: &Parts, readiness: &watch::Sender<Readiness>) {
    let mut link = view.link();
    let mut applied = parts.replica.applied();
    // An index that the upstream had applied, and when. The next one is sampled once the replica has reached it.
    let mut goal: Option<(u64, Instant)> = None;
    let mut current_until = None;
    loop {
        let (heard, is_verified, theirs) = {
            let link = link.borrow_and_update();
            (link.heard, link.is_verified, link.state.applied_index)
        };
        let now = Instant::now();
        let ours = applied.borrow_and_update().log_index;
        let lost_at = heard.map(|heard| heard + parts.timing.observer_contact_lost()).filter(|at| now < *at);
        if lost_at.is_none() || !is_verified {
            goal = None;
            current_until = None;
        } else {
            let (index, since) = goal.take().filter(|_| ours < theirs).unwrap_or((theirs, now));
            if ours >= index || current_until.is_some_and(|until| now < until) {
                current_until = Some(since + parts.timing.lag_max());
            }
            goal = (ours < index).then_some((index, since));
        }
        let mut missing = match lost_at {
            // Report `NotJoined` too, so that read-only clients do not mistake an empty tree for the last state.
            None if ours == 0 => vec![NotReady::NoLeader, NotReady::NotJoined],
            None => vec![NotReady::NoLeader],
            Some(_) if current_until.is_some_and(|until| now < until) => Vec::new(),
            Some(_) => vec![NotReady::CatchingUp],
        };
        let is_catching_up = missing == [NotReady::CatchingUp];
        let is_complete = missing.iter().all(|what| *what == NotReady::NoLeader);
        if is_complete && parts.replica.read(Tree::level) < LEVEL_MIN {
            missing.push(NotReady::LowLevel);
        }
        if readiness.borrow().missing != missing {
            info!(ready = missing.is_empty(), ?missing, "readiness");
            readiness.send_replace(Readiness { missing });
        }
        // Both senders live as long as the ensemble.
        tokio::select! {
            biased;
            _ = link.changed() => {}
            _ = applied.changed(), if is_catching_up => {}
            () = sleep_until(lost_at.unwrap_or(now)), if lost_at.is_some() => {}
        }
    }
}
