//! The uplink, which carries an observer's proposals, keepalives and read barriers to its upstream. If the upstream is
//! lost, the observer finds another one and resends all pending requests. Its clients stay connected meanwhile.

use std::{convert::Infallible, io, pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use quorate_common::Backoff;
use quorate_proto::peer::{self, StreamKind};
use quorate_tree::StreamPosition;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::{info, warn};

use super::{
    follower::LogStream,
    search::{Candidate, Search},
};
use crate::{
    ensemble::{
        codec::command::decode_head,
        feed::{HOPS_MAX, NO_ROUTE},
        handle::Parts,
        pending::{
            proposal_stream::NOT_ENROLLED,
            relayed::{WINDOW_BYTES, Window},
        },
        topology::upstream::{Link, UpstreamView},
    },
    opaque_arc::OpaqueArc,
    telemetry::{LogThrottle, metrics::EnsembleMetrics},
};

/// The longest pause between searches for a better upstream.
const IMPROVE_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A free slot may be unreachable from this host. The pause between attempts then grows by up to this factor.
const MOVE_UP_BACKOFF_MAX: u32 = 128;
/// The longest pause between two such attempts.
const MOVE_UP_PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
/// Requests for the list of observers that are served concurrently. Further ones are ignored.
const LISTINGS_MAX: usize = 16;

/// The task that selects an upstream and exchanges requests with it.
pub(super) struct Uplink {
    pub(super) parts: OpaqueArc<Parts>,
    pub(super) view: Arc<UpstreamView>,
    pub(super) search: Search,
    pub(super) follower: mpsc::Sender<LogStream>,
    pub(super) metrics: EnsembleMetrics,
}

/// The state of the requests in flight to one upstream.
struct Sent {
    window: Window,
    /// The oldest proposal in the window, and since when it has been the oldest.
    oldest: Option<(StreamPosition, Instant)>,
    is_enrolling: bool,
    /// The heartbeats received since the last frame was sent. Every second one is acknowledged.
    heartbeats: u32,
    next_keepalive: Instant,
}

impl Uplink {
    /// Runs until stopped, and then fails all pending requests.
    pub(super) async fn run(self) {
        let parts = &self.parts;
        parts.stop.run_until_cancelled(self.stay_connected()).await;
        parts.proposals.close();
        parts.keepalives.close();
        parts.barriers.close();
        parts.replica.forget_waiting();
    }

    async fn stay_connected(&self) {
        let mut upstream = self.find().await;
        loop {
            let at = upstream.target.at;
            let began = Instant::now();
            upstream = tokio::select! {
                biased;
                Err(reason) = self.exchange(upstream) => {
                    info!(upstream = %at, %reason, "lost connection to upstream");
                    self.view.lost(format!("{at}: {reason}"));
                    sleep_until(began + jittered(self.parts.timing.retry())).await;
                    self.find().await
                }
                better = self.find_better() => better,
                closer = self.move_up() => closer,
            };
        }
    }

    async fn find(&self) -> Candidate {
        let timing = self.parts.timing;
        let mut backoff = Backoff::new(timing.retry(), timing.upstream_lost());
        let began = Instant::now();
        let log = LogThrottle::default();
        loop {
            let reasons = match self.search.run().await {
                Ok(found) => return found,
                Err(reasons) => reasons,
            };
            if began.elapsed() >= timing.lag_checked_every() && log.is_due() {
                warn!(
                    reasons,
                    "no upstream is available for this observer; retrying (if this repeats, check that --join lists \
                     the --feed-addr of running members or relays)"
                );
            }
            self.view.lost(reasons);
            sleep(jittered(backoff.next_delay())).await;
        }
    }

    /// Searches for a better upstream while the current one does not serve, or is the leader. The connection stays open
    /// meanwhile: if the quorum is lost, there is no better one, and thousands of observers need not reconnect together.
    async fn find_better(&self) -> Candidate {
        let mut backoff = Backoff::new(self.parts.timing.lease(), IMPROVE_PAUSE_MAX);
        let mut link = self.view.link();
        let mut served = true;
        loop {
            // This cannot fail, because the view owns the sender.
            _ = link.wait_for(|link| link.upstream.is_some() && (!link.serves() || link.state.leads)).await;
            _ = timeout(jittered(backoff.next_delay()), link.wait_for(|link| link.serves() != served)).await;
            let (serves, leads) = {
                let link = link.borrow();
                (link.serves(), link.state.leads)
            };
            if std::mem::replace(&mut served, serves) != serves || serves && !leads {
                backoff.reset();
                continue;
            }
            if let Ok(found) = self.search.run().await
                && link.borrow().is_worse_than(&found.state)
            {
                return found;
            }
        }
    }

    /// Takes a free slot that is one hop closer to the members, when the upstream reports that there is one.
    ///
    /// Each move reduces the depth and displaces no other observer, so the tree cannot oscillate. The freed slot is
    /// reported to the next level. The current connection stays until the new slot is taken, so losing a race is safe.
    async fn move_up(&self) -> Candidate {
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
            let mut search = Search { depth_max: Some(path.len() - 1), ..self.search.clone() };
            search.me.only_free_slot = true;
            if let Ok(mut found) = search.run().await
// The current upstream may itself have moved up.
&& found.state.path.last() != path.last()
&& let Ok(Ok(())) = timeout(self.parts.timing.upstream_lost(), found.take_slot()).await
            {
                return found;
            }
        }
    }

    /// Takes the offered slot, opens the replication stream, and passes it to the follower task.
    async fn connect(&self, upstream: &mut Candidate) -> io::Result<watch::Receiver<bool>> {
        self.view.follow((&upstream.offer).into()).map_err(io::Error::other)?;
        let taking = async {
            upstream.take_slot().await?;
            let opened = self.search.open(&upstream.target, StreamKind::Follow).await;
            opened.map_err(|status| io::Error::other(status.message()))
        };
        let (request, frames) = timeout(self.parts.timing.upstream_lost(), taking).await??;
        let (in_step, is_in_step) = watch::channel(false);
        let stream = LogStream { ensemble_id: upstream.offer.ensemble_id, request, frames, in_step };
        self.follower.send(stream).await.map_err(|_ended| io::Error::other("this observer is shutting down"))?;
        info!(upstream = %upstream.target.at, hops = upstream.state.path.len(), "connected to upstream");
        self.metrics.upstream_changes.increment();
        self.view.connected(upstream.target.at, upstream.state.clone());
        Ok(is_in_step)
    }

    /// Exchanges requests with one upstream until the connection fails. Cancel safe: pending requests stay queued.
    async fn exchange(&self, mut upstream: Candidate) -> io::Result<Infallible> {
        let mut in_step = self.connect(&mut upstream).await?;
        let Parts { proposals, relayed, keepalives, barriers, replica, timing, .. } = &*self.parts;
        proposals.rewind();
        relayed.rewind();
        keepalives.rewind();
        barriers.rewind();
        let mut sent = Sent {
            window: Window::default(),
            oldest: None,
            is_enrolling: false,
            heartbeats: 0,
            next_keepalive: Instant::now(),
        };
        let mut listings = FuturesUnordered::new();
        let mut reports = None;
        let mut applied = replica.applied();
        let mut silence = pin!(sleep(timing.upstream_lost()));
        loop {
            // Wait until the logs match: stream numbers and log indexes are meaningless in another history.
            let may_send = *in_step.borrow_and_update();
            let enrol = !sent.is_enrolling && proposals.incarnation() == NOT_ENROLLED && proposals.oldest().is_some();
            let proposes = sent.window.bytes() < WINDOW_BYTES && (proposals.has_unsent() || relayed.has_unsent());
            let has_keepalives = keepalives.is_due();
            let keepalive_due = has_keepalives && Instant::now() >= sent.next_keepalive;
            let work = may_send && (enrol || proposes || keepalive_due || barriers.is_due());
            tokio::select! {
                biased;
                frame = upstream.down.next() => {
                    let frame = frame.ok_or_else(|| io::Error::other("the upstream closed the connection"))?;
                    let frame = frame.map_err(|status| io::Error::other(status.message()))?;
                    if let Some(request) = frame.list_observers.filter(|_| listings.len() < LISTINGS_MAX) {
                        listings.push(self.list(request));
                    }
                    self.take(frame, &mut sent)?;
                    silence.as_mut().reset(Instant::now() + timing.upstream_lost());
                }
                () = &mut silence => return Err(io::Error::other("upstream heartbeat timed out")),
                changed = in_step.changed() => changed.map_err(|_ended| io::Error::other("replication stream closed"))?,
                Some(listed) = listings.next(), if reports.is_none() => reports = Some(listed),
                Ok(room) = upstream.up.reserve(), if work || sent.heartbeats >= 2 || reports.is_some() => {
                    sent.heartbeats = 0;
                    let is_ready = self.parts.readiness.borrow().is_ready();
                    let free_slot_hops = if is_ready { self.parts.slots.free_slot_hops(true) } else { 0 };
                    let mut frame = peer::UpFrame { observers: reports.take(), free_slot_hops, ..Default::default() };
                    if !work {
                        room.send(frame);
                        continue;
                    }
                    frame.enrol = enrol;
                    frame.barrier = barriers.next();
                    sent.is_enrolling |= enrol;
                    if keepalive_due {
                        frame.touch = keepalives.next();
                        sent.next_keepalive = Instant::now() + timing.observer_keepalive_spacing();
                    }
                    if proposes {
                        self.fill(&mut frame, &mut sent.window)?;
                    }
                    room.send(frame);
                }
                Ok(()) = applied.changed(), if sent.window.bytes() > 0 => {
                    replica.read(|tree| sent.window.release(tree));
                }
                () = proposals.woken() => {}
                () = relayed.woken() => {}
                () = barriers.woken() => {}
                () = keepalives.woken() => {}
                () = sleep_until(sent.next_keepalive), if has_keepalives && !keepalive_due => {}
            }
        }
    }

    /// Reports the state of this observer and of those below it.
    async fn list(&self, request: peer::ObserversRequest) -> peer::ObserverReports {
        let parts = &self.parts;
        let ready = parts.readiness.borrow().is_ready();
        let applied_index = parts.replica.applied().borrow().log_index;
        peer::ObserverReports { ready, applied_index, ..parts.slots.report(&parts.replica, request).await }
    }

    fn fill(&self, frame: &mut peer::UpFrame, window: &mut Window) -> io::Result<()> {
        frame.proposals = self.parts.proposals.next_frame();
        self.parts.relayed.fill(&mut frame.proposals);
        for proposal in &frame.proposals {
            window.push(decode_head(proposal).map_err(io::Error::other)?.position, proposal.clone());
        }
        // A resent proposal may already be applied, in which case no later entry would release it.
        self.parts.replica.read(|tree| window.release(tree));
        Ok(())
    }

    fn take(&self, frame: peer::DownFrame, sent: &mut Sent) -> io::Result<()> {
        let parts = &self.parts;
        if let Some(answer) = frame.answer {
            if let Some(number) = answer.touched {
                parts.keepalives.answered(number, answer.touched_index, &answer.lapsed);
            }
            if let Some(peer::BarrierReply { number, log_index }) = answer.barrier {
                parts.barriers.answered(number, log_index);
            }
        }
        parts.member_feeds.adopt(&frame.member_feeds);
        if let Some(number) = frame.enrolled
            && std::mem::take(&mut sent.is_enrolling)
        {
            parts.proposals.renumber(number);
        }
        let Some(state) = frame.state else { return Ok(()) };
        sent.heartbeats += 1;
        if state.path.contains(&parts.process) || state.path.len() > HOPS_MAX {
            return Err(io::Error::other(NO_ROUTE));
        }
        let oldest = sent.window.oldest().filter(|_| state.serves);
        if sent.oldest.map(|(position, _)| position) != oldest {
            sent.oldest = oldest.map(|position| (position, Instant::now()));
        }
        if sent.oldest.is_some_and(|(_, since)| since.elapsed() > parts.timing.lag_max()) {
            return Err(io::Error::other("proposals sent through the upstream are not being applied"));
        }
        self.view.update(state);
        Ok(())
    }
}

/// Randomizes a pause, so that observers do not all reconnect at the same moment.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..1.0))
}
