//! The last leader changes that this member has seen, each with the reason that is known here.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use quorate_tree::MemberId;
use tracing::info;

use super::{Contact, Leadership};

const KEPT: usize = 5;

/// A history in memory. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderChanges(Arc<Mutex<History>>);

#[derive(Debug, Default)]
struct History {
    changes: VecDeque<String>,
    /// The latest leader and its term.
    latest: Option<(u64, MemberId)>,
    /// The contact with that leader, and its silence, when this member stopped following it.
    ended: Option<(Contact, Duration)>,
    /// The latest term whose leader began a transfer.
    transferred: Option<u64>,
}

impl LeaderChanges {
    /// Notes that the leader of `term` is transferring its leadership.
    pub(crate) fn note_transfer(&self, term: u64) {
        self.0.lock().transferred = Some(term);
    }

    /// Records and logs a change, if `now` names another leader than the latest.
    pub(crate) fn observe(&self, me: MemberId, now: Leadership, contact: Contact) {
        let history = &mut *self.0.lock();
        if now.term_and_leader() == history.latest {
            history.ended = None;
            return;
        }
        let silence = contact.heard.map(|heard| heard.elapsed()).unwrap_or_default();
        let (contact, silence) = *history.ended.get_or_insert((contact, silence));
        let Some((term, leader)) = now.term_and_leader() else { return };
        history.ended = None;
        let before = history.latest.replace((term, leader));
        let Some((old_term, previous)) = before.filter(|(_, previous)| *previous != leader) else { return };
        let reason = if history.transferred == Some(old_term) {
            "it transferred its leadership".into()
        } else if previous == me {
            "it was paused, or could not reach a majority".into()
        } else if contact.unreachable_since.is_some_and(|(term, _)| term == old_term) {
            "it was down or unreachable".into()
        } else {
            format!("it was silent for {} ms", silence.as_millis())
        };
        info!(%leader, %previous, term, reason, "the leader changed");
        if history.changes.len() == KEPT {
            history.changes.pop_front();
        }
        let time = humantime::format_rfc3339_seconds(SystemTime::now());
        history
            .changes
            .push_back(format!("{time}: member {leader} replaced member {previous} in term {term}: {reason}"));
    }

    /// The changes, oldest first.
    pub(crate) fn recent(&self) -> Vec<String> {
        self.0.lock().changes.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_change_has_the_reason_that_ended_the_previous_term() {
        let changes = LeaderChanges::default();
        let observe = |term, leader: Option<u8>, contact| {
            changes.observe(MemberId(3), Leadership { term, leader: leader.map(MemberId), leads: false }, contact);
        };
        let heard = || Contact { heard: Some(Instant::now()), ..Contact::default() };

        let last_heartbeat = heard();
        observe(1, Some(1), last_heartbeat);
        tokio::time::advance(Duration::from_millis(700)).await;
        observe(2, None, last_heartbeat);
        observe(2, Some(2), heard());
        observe(3, Some(2), heard());
        changes.note_transfer(3);
        observe(4, Some(1), heard());
        observe(5, Some(3), Contact { unreachable_since: Some((4, Instant::now())), ..heard() });
        observe(6, Some(2), heard());

        let recent = changes.recent();
        let texts: Vec<_> = recent.iter().map(|change| change.split_once("Z: ").unwrap().1).collect();
        assert_eq!(
            texts,
            [
                "member 2 replaced member 1 in term 2: it was silent for 700 ms",
                "member 1 replaced member 2 in term 4: it transferred its leadership",
                "member 3 replaced member 1 in term 5: it was down or unreachable",
                "member 2 replaced member 3 in term 6: it was paused, or could not reach a majority",
            ]
        );
    }
}
