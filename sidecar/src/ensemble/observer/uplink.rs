//! From an observer to its upstream: proposals in order, touches and barriers. When the upstream is lost, another one is looked for
//! and sent all that is open. Clients stay meanwhile.

use std::{convert::Infallible, io, pin::pin, sync::Arc, time::Duration};

use futures_util::StreamExt;
use quorate_proto::peer::{self, StreamKind};
use quorate_tree::Lane;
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
        topology::upstream::UpstreamView,
    },
    telemetry::{LogThrottle, metrics::EnsembleMetrics},
};

/// The pause between two searches grows to this while there is an upstream that is not the best.
const IMPROVE_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The task that speaks with the upstream.
pub(super) struct Uplink {
    pub(super) parts: Arc<Parts>,
    pub(super) view: Arc<UpstreamView>,
    pub(super) search: Search,
    pub(super) follower: mpsc::Sender<LogStream>,
    pub(super) metrics: EnsembleMetrics,
}

/// What is under way to one upstream.
struct Sent {
    window: Window,
    /// The oldest in the window, and since when it is that.
    oldest: Option<(Lane, Instant)>,
    is_enrolling: bool,
    /// Signs of life that have come since the last frame. Every second one is answered.
    signs: u32,
    next_touch: Instant,
}

impl Uplink {
    /// Runs until stopped; then the queues are closed.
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
            let (at, began) = (upstream.target.at, Instant::now());
            upstream = tokio::select! {
                biased;
                Err(reason) = self.speak(upstream) => {
                    info!(upstream = %at, %reason, "lost connection to upstream");
                    self.view.lost(format!("{at}: {reason}"));
                    sleep_until(began + jittered(self.parts.timing.retry())).await;
                    self.find().await
                }
                better = self.find_better() => better,
            };
        }
    }

    async fn find(&self) -> Candidate {
        let timing = self.parts.timing;
        let (mut pause, began, log) = (timing.retry(), Instant::now(), LogThrottle::default());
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
            sleep(jittered(pause)).await;
            pause = (pause * 2).min(timing.upstream_lost());
        }
    }

    /// Looks around while the upstream does not serve, or leads. The connection stays meanwhile: if all have lost the leader, there is
    /// nothing better, and thousands need not come back at once.
    async fn find_better(&self) -> Candidate {
        let first_pause = self.parts.timing.lease();
        let (mut link, mut pause, mut served) = (self.view.link(), first_pause, true);
        loop {
            // The sender is the view.
            _ = link.wait_for(|link| link.upstream.is_some() && (!link.serves() || link.state.leads)).await;
            _ = timeout(jittered(pause), link.wait_for(|link| link.serves() != served)).await;
            let (serves, leads) = {
                let link = link.borrow();
                (link.serves(), link.state.leads)
            };
            if std::mem::replace(&mut served, serves) != serves || serves && !leads {
                pause = first_pause;
                continue;
            }
            if let Ok(found) = self.search.run().await
                && link.borrow().is_worse_than(&found.state)
            {
                return found;
            }
            pause = (pause * 2).min(IMPROVE_PAUSE_MAX);
        }
    }

    /// Takes the slot that was offered, and has the follower ask for the log.
    async fn take_slot(&self, upstream: &mut Candidate) -> io::Result<watch::Receiver<bool>> {
        self.view.follow((&upstream.offer).into()).map_err(io::Error::other)?;
        let taking = async {
            upstream.up.send(peer::UpFrame::default()).await.map_err(io::Error::other)?;
            let state = upstream.down.next().await.and_then(|frame| frame.ok()?.state);
            upstream.state = state.ok_or_else(|| io::Error::other("another observer took the last free slot"))?;
            self.search.open(&upstream.target, StreamKind::Follow).await.map_err(io::Error::other)
        };
        let (request, frames) = timeout(self.parts.timing.upstream_lost(), taking).await??;
        let (in_step, is_in_step) = watch::channel(false);
        let stream = LogStream { ensemble_id: upstream.offer.ensemble_id, request, frames, in_step };
        self.follower.send(stream).await.map_err(|_ended| io::Error::other("this observer is shutting down"))?;
        info!(upstream = %upstream.target.at, hops = upstream.state.path.len(), "connected to upstream");
        self.metrics.feed.upstream_changed();
        self.view.connected(upstream.target.at, upstream.state.clone());
        Ok(is_in_step)
    }

    /// Cancel safe: what is open stays in the queues.
    async fn speak(&self, mut upstream: Candidate) -> io::Result<Infallible> {
        let mut in_step = self.take_slot(&mut upstream).await?;
        let Parts { proposals, relayed, keepalives, barriers, replica, timing, .. } = &*self.parts;
        proposals.rewind();
        relayed.rewind();
        keepalives.rewind();
        barriers.rewind();
        let mut sent =
            Sent { window: Window::default(), oldest: None, is_enrolling: false, signs: 0, next_touch: Instant::now() };
        let (mut applied, mut silence) = (replica.applied(), pin!(sleep(timing.upstream_lost())));
        loop {
            // Streams and log indexes mean nothing in another history.
            let may_send = *in_step.borrow_and_update();
            let enrol = !sent.is_enrolling && proposals.incarnation() == NOT_ENROLLED && proposals.oldest().is_some();
            let proposes = sent.window.bytes() < WINDOW_BYTES && (proposals.has_unsent() || relayed.has_unsent());
            let has_keepalives = keepalives.is_due();
            let touch_due = has_keepalives && Instant::now() >= sent.next_touch;
            let work = may_send && (enrol || proposes || touch_due || barriers.is_due());
            tokio::select! {
                biased;
                frame = upstream.down.next() => {
                    let frame = frame.ok_or_else(|| io::Error::other("the upstream closed the connection"))?;
                    self.take(frame.map_err(|status| io::Error::other(status.message()))?, &mut sent)?;
                    silence.as_mut().reset(Instant::now() + timing.upstream_lost());
                }
                () = &mut silence => return Err(io::Error::other("upstream heartbeat timed out")),
                changed = in_step.changed() => changed.map_err(|_ended| io::Error::other("replication stream closed"))?,
                Ok(room) = upstream.up.reserve(), if work || sent.signs >= 2 => {
                    sent.signs = 0;
                    if !work {
                        room.send(peer::UpFrame::default());
                        continue;
                    }
                    let mut frame = peer::UpFrame { enrol, barrier: barriers.next(), ..Default::default() };
                    sent.is_enrolling |= enrol;
                    if touch_due {
                        frame.touch = keepalives.next();
                        sent.next_touch = Instant::now() + timing.observer_touch_spacing();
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
                () = sleep_until(sent.next_touch), if has_keepalives && !touch_due => {}
            }
        }
    }

    fn fill(&self, frame: &mut peer::UpFrame, window: &mut Window) -> io::Result<()> {
        frame.proposals = self.parts.proposals.next_frame();
        self.parts.relayed.fill(&mut frame.proposals);
        for proposal in &frame.proposals {
            window.push(decode_head(proposal).map_err(io::Error::other)?.lane, proposal.clone());
        }
        // What was sent again may be applied already, and then nothing more need happen.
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
        sent.signs += 1;
        if state.path.contains(&parts.process) || state.path.len() > HOPS_MAX {
            return Err(io::Error::other(NO_ROUTE));
        }
        let oldest = sent.window.oldest().filter(|_| state.serves);
        if sent.oldest.map(|(lane, _)| lane) != oldest {
            sent.oldest = oldest.map(|lane| (lane, Instant::now()));
        }
        if sent.oldest.is_some_and(|(_, since)| since.elapsed() > parts.timing.lag_max()) {
            return Err(io::Error::other("proposals sent through the upstream are not being applied"));
        }
        self.view.told(state);
        Ok(())
    }
}

/// So that observers do not all come at once.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..1.0))
}
