//! Decides when an observer changes its upstream. The current one stays connected until both streams to its successor
//! are open.
//!
//! With the default election timeout, it switches after 1.2 s of silence, about 1.5 s after a client's heartbeat has
//! started to wait for an entry, or after about 3 s of lagging without any entry. It becomes not ready after 1.8 s
//! without an upstream. Its clients reconnect if it needs a snapshot.
//!
//! A full server redirects new observers to its relays, and makes room for a new relay. When a slot becomes free closer
//! to the members, an observer moves up within 40 s per level, and its clients stay connected.

use std::{io, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use quorate_common::Backoff;
use quorate_proto::peer::{self, StreamKind};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::warn;

use super::{
    follower::LogStream,
    search::{Candidate, Search},
};
use crate::{ensemble::topology::upstream::Link, telemetry::LogThrottle};

/// The longest pause between searches for a better upstream.
const IMPROVE_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A free slot may be unreachable from this host. The pause between attempts then grows by up to this factor.
const MOVE_UP_BACKOFF_MAX: u32 = 128;
/// The longest pause between two such attempts.
const MOVE_UP_PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// A sidecar in which this observer has a slot.
pub(super) struct Upstream {
    pub(super) uplink: Candidate,
    pub(super) log: LogStream,
}

/// Why an observer searches for another upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Disconnected,
    Overdue,
    NotServing,
    Leader,
}

impl Reason {
    fn of(link: &Link) -> Option<Self> {
        if link.upstream.is_none() {
            Some(Self::Disconnected)
        } else if link.is_overdue {
            Some(Self::Overdue)
        } else if !link.serves() {
            Some(Self::NotServing)
        } else {
            link.state.leads.then_some(Self::Leader)
        }
    }
}

impl Search {
    /// Searches whenever the upstream is missing, does not serve, or is the leader, and returns a better one. If the
    /// quorum is lost, there is none, so thousands of observers do not reconnect together.
    pub(super) async fn find_better(&self) -> Upstream {
        let timing = self.parts.timing;
        let log = LogThrottle::default();
        let mut link = self.view.link();
        let mut searches = FuturesUnordered::new();
        loop {
            let reason = Reason::of(&link.borrow());
            let mut backoff = match reason {
                Some(Reason::Disconnected | Reason::Overdue) => Backoff::new(timing.retry(), timing.redial_after() * 2),
                _ => Backoff::new(timing.redial_after(), IMPROVE_PAUSE_MAX),
            };
            let began = Instant::now();
            let mut due = began + jittered(backoff.next_delay());
            while Reason::of(&link.borrow_and_update()) == reason {
                let found: Result<Option<Upstream>, String> = tokio::select! {
                    biased;
                    // This cannot fail, because the view owns the sender.
                    _ = link.changed() => continue,
                    Some(found) = searches.next() => found,
                    () = sleep_until(due), if reason.is_some() => {
                        searches.push(self.try_better());
                        // A search that is merely slow gets a head start over the next one.
                        due = Instant::now() + timing.redial_after() + jittered(backoff.next_delay());
                        continue;
                    }
                };
                let reasons = match found {
                    Ok(Some(upstream)) => return upstream,
                    Ok(None) => continue,
                    Err(reasons) => reasons,
                };
                if searches.is_empty() {
                    due -= timing.redial_after();
                }
                if link.borrow().upstream.is_some() || reasons.is_empty() {
                    continue;
                }
                if began.elapsed() >= timing.lag_checked_every() && log.is_due() {
                    warn!(
                        reasons,
                        "no upstream is available for this observer; retrying (if this repeats, check that --join lists \
                         the --feed-addr of running members or relays)"
                    );
                }
                self.view.lost(reasons);
            }
        }
    }

    /// Runs one search, and takes the slot that it finds if that is an improvement.
    async fn try_better(&self) -> Result<Option<Upstream>, String> {
        let found = self.run().await?;
        let link = self.view.link();
        // The upstream is about to report that on the current connection.
        let has_recovered =
            Reason::of(&link.borrow()) == Some(Reason::NotServing) && Some(found.target.at) == self.previous;
        if has_recovered || !link.borrow().is_worse_than(&found.state) {
            return Ok(None);
        }
        self.take_slot(found).await.map(Some)
    }

    /// Takes a free slot that is one hop closer to the members, when the upstream reports that there is one.
    ///
    /// Each move reduces the depth and displaces no other observer, so the tree cannot oscillate. The freed slot is
    /// reported to the next level. The current connection stays until the new slot is taken, so losing a race is safe.
    pub(super) async fn move_up(&self) -> Upstream {
        let can_move = |link: &Link| {
            let free = link.state.free_slot_depth as usize;
            link.serves() && free > 0 && free + 1 == link.state.path.len()
        };
        let mut link = self.view.link();
        let window = self.parts.timing.lag_checked_every();
        let mut backoff = Backoff::new(window, window * MOVE_UP_BACKOFF_MAX);
        loop {
            if !can_move(&link.borrow()) {
                backoff.reset();
                // This cannot fail, because the view owns the sender.
                _ = link.wait_for(can_move).await;
            }
            // The more observers compete for the slot, the further their attempts are spread.
            let pause = backoff.next_delay() * (1 + link.borrow().state.downstream / 2);
            sleep(pause.min(MOVE_UP_PAUSE_MAX).mul_f64(rand::random_range(0.1..1.0))).await;
            let Some(path) = Some(link.borrow()).filter(|link| can_move(link)).map(|link| link.state.path.clone())
            else {
                continue;
            };
            let mut search = Search { depth_max: Some(path.len() - 1), ..self.clone() };
            search.me.only_free_slot = true;
            if let Ok(found) = search.run().await
                // The current upstream may itself have moved up.
                && found.state.path.last() != path.last()
                && let Ok(found) = self.take_slot(found).await
            {
                return found;
            }
        }
    }

    /// Takes the offered slot, and opens the replication stream.
    async fn take_slot(&self, mut uplink: Candidate) -> Result<Upstream, String> {
        let at = uplink.target.at;
        let _in_flight = uplink.in_flight.take();
        let taking = async move {
            uplink.up.send(peer::UpFrame::default()).await.map_err(io::Error::other)?;
            let state = uplink.down.next().await.and_then(|frame| frame.ok()?.state);
            uplink.state = state.ok_or_else(|| io::Error::other("another observer took the last free slot"))?;
            let opened = self.open(&uplink.target, StreamKind::Follow).await;
            let (request, frames) = opened.map_err(|status| io::Error::other(status.message()))?;
            let in_step = watch::Sender::new(false);
            let log = LogStream { ensemble_id: uplink.offer.ensemble_id, request, frames, in_step };
            io::Result::Ok(Upstream { uplink, log })
        };
        let taken = timeout(self.parts.timing.give_up(), taking).await;
        taken.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| format!("{at}: {error}"))
    }
}

/// Randomizes a pause, so that observers do not all reconnect at the same moment.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..1.0))
}
