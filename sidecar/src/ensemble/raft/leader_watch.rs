//! Publishes the current leader from openraft's metrics, and reports when Raft stops.

use std::time::Duration;

use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use quorate_tree::MemberId;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use super::state_machine::Raft;
use crate::{
    clock::Clock,
    ensemble::{
        config::Timing,
        error::EnsembleError,
        leadership::{Contact, Leadership, changes::LeaderChanges},
    },
    telemetry::metrics::EnsembleMetrics,
};

/// Publishes every leadership change until stopped, or until Raft stops, in which case it returns the cause. Also
/// measures the time without a leader that has a quorum, because openraft keeps naming a leader that has lost it.
pub(crate) async fn follow(
    raft: Raft,
    leadership: watch::Sender<Leadership>,
    mut contact: watch::Receiver<Contact>,
    timing: Timing,
    changes: EnsembleMetrics,
    history: LeaderChanges,
    stop: CancellationToken,
) -> Option<EnsembleError> {
    let mut server = raft.server_metrics();
    let mut votes = raft.watch_vote_progress();
    let me = MemberId(server.borrow_watched().id as u8);
    let mut last_leader = None;
    // When the leaderless period was detected, and how long the leader had already been silent by then.
    let mut leaderless = Some((Clock::now(), Duration::ZERO));
    loop {
        let vote;
        let now = {
            let metrics = server.borrow_and_update();
            vote = metrics.vote;
            let leader = metrics.current_leader.filter(|_leader| metrics.vote.committed);
            Leadership {
                term: metrics.vote.leader_id.term,
                leader: leader.and_then(|leader| u8::try_from(leader).ok()).map(MemberId),
                leads: metrics.state == ServerState::Leader && leader == Some(metrics.id),
            }
        };
        leadership.send_if_modified(|known| std::mem::replace(known, now) != now);
        if now.leader.is_some() && now.leader != last_leader {
            last_leader = now.leader;
            changes.leader_changed();
        }
        let heard = *contact.borrow_and_update();
        history.observe(me, now, heard);
        let lost_at = heard.lost_at(timing);
        let silent = lost_at.is_some() && !heard.is_held(timing);
        match (now.leader.filter(|_| !silent), leaderless) {
            (Some(_), Some((since, silence))) => {
                changes.leaderless.record(Clock::now().since(since) + silence);
                leaderless = None;
            }
            (None, None) => {
                let silence = heard.heard.filter(|_| silent).map(|heard| heard.elapsed());
                leaderless = Some((Clock::now(), silence.unwrap_or_default()));
            }
            (Some(_), None) | (None, Some(_)) => {}
        }
        let changed = async {
            // A follower's metrics change with every request from its leader, but the leader changes only with the vote.
            if now.leader.is_some() && !now.leads {
                // If Raft has stopped, the metrics report that too.
                _ = votes.wait_until(|stored| *stored != Some(vote)).await;
            }
            server.changed().await
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return None,
            Ok(()) = contact.changed(), if silent => {}
            () = tokio::time::sleep_until(lost_at.unwrap_or_else(Instant::now)), if lost_at.is_some() && !silent => {}
            changed = changed => {
                if changed.is_err() {
                    leadership.send_modify(|known| *known = Leadership { term: known.term, ..Leadership::default() });
                    return Some(stop_cause(&raft));
                }
            }
        }
    }
}

fn stop_cause(raft: &Raft) -> EnsembleError {
    match &raft.metrics().borrow_watched().running_state {
        Ok(()) => EnsembleError::Ended,
        Err(fatal) => EnsembleError::Raft(fatal.clone()),
    }
}
