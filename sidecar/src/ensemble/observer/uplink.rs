//! The uplink, which carries an observer's proposals, keepalives and read barriers to its upstream. If the upstream is
//! lost, the observer finds another one and resends all pending requests. Its clients stay connected meanwhile.

use std::{convert::Infallible, io, pin::pin, sync::Arc};

use futures_util::{StreamExt, stream::FuturesUnordered};
use quorate_proto::peer;
use quorate_tree::StreamPosition;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};
use tracing::info;

use super::{follower::LogStream, search::Search, selection::Upstream};
use crate::{
    ensemble::{
        codec::command::decode_head,
        feed::{HOPS_MAX, NO_ROUTE},
        handle::Parts,
        pending::{
            proposal_stream::NOT_ENROLLED,
            relayed::{WINDOW_BYTES, Window},
        },
        topology::upstream::UpstreamView,
    },
    opaque_arc::OpaqueArc,
    telemetry::metrics::EnsembleMetrics,
};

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
        let mut upstream = self.search.find_better().await;
        loop {
            let at = upstream.uplink.target.at;
            let search = Search { previous: Some(at), ..self.search.clone() };
            let serve = async {
                let Err(reason) = self.exchange(upstream).await;
                info!(upstream = %at, %reason, "lost connection to upstream");
                self.view.lost(format!("{at}: {reason}"));
                std::future::pending().await
            };
            upstream = tokio::select! {
                biased;
                never = serve => never,
                better = search.find_better() => better,
                closer = self.search.move_up() => closer,
            };
        }
    }

    /// Exchanges requests with one upstream until the connection fails. Cancel safe: pending requests stay queued.
    async fn exchange(&self, Upstream { uplink: mut upstream, log }: Upstream) -> io::Result<Infallible> {
        self.view.follow((&upstream.offer).into()).map_err(io::Error::other)?;
        self.view.connected(upstream.target.at, upstream.state.clone());
        let mut in_step = log.in_step.subscribe();
        self.follower.send(log).await.map_err(|_ended| io::Error::other("this observer is shutting down"))?;
        info!(upstream = %upstream.target.at, hops = upstream.state.path.len(), "connected to upstream");
        self.metrics.upstream_changes.increment();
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
        let mut heard_at = Instant::now();
        let mut silence = pin!(sleep(timing.upstream_overdue()));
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
                    heard_at = Instant::now();
                    silence.as_mut().reset(heard_at + timing.upstream_overdue());
                }
                () = &mut silence => {
                    if heard_at.elapsed() >= timing.give_up() {
                        return Err(io::Error::other("upstream heartbeat timed out"));
                    }
                    self.view.set_overdue();
                    silence.as_mut().reset(heard_at + timing.give_up());
                }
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
        if !frame.member_feeds.is_empty() {
            // Resolve the names now, because DNS may fail together with the upstream.
            for address in parts.member_feeds.current().values() {
                parts.sockets.names.get(address).refresh();
            }
        }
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
