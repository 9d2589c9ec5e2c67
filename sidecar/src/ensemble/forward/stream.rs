//! The forwarding stream, which carries this member's proposals, keepalives and read barriers to the leader.
//!
//! The stream is reopened when the leader changes, the connection breaks or the leader closes it, and all pending
//! requests are then resent. If it cannot be opened, the
//! [`failure_detector`](crate::ensemble::leader::failure_detector) probes the leader. The leader's own member uses the
//! same mechanism, over a channel instead of a socket.
//!
//! The follower opens this stream, whereas the leader opens those for replication and heartbeats, so a firewall or
//! proxy can break one direction only:
//!
//! - A follower that cannot open the stream, or whose streams keep failing, becomes not ready, and reports that in its
//!   heartbeat responses (`health/progress.rs`). It does not campaign, so one broken route cannot depose a healthy
//!   leader.
//! - The [`Watchdog`] replaces a stream on which a keepalive or read barrier gets no response while heartbeats arrive.

use std::{convert::Infallible, pin::Pin, sync::Arc};

use futures_util::{Stream, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use quorate_proto::peer;
use quorate_tree::MemberId;
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::Status;
use tracing::debug;

use crate::{
    clock::sleep_with_others,
    ensemble::{
        codec::log_id_of,
        config::Timing,
        leader::{
            failure_detector::FailureDetector,
            queue::{LeaderGone, LeaderHandle, Sender},
        },
        leadership::{Contact, Leadership},
        peers::links::Links,
        pending::{
            barriers::PendingBarriers, keepalives::PendingKeepalives, proposal_stream::ProposalStream,
            relayed::RelayedProposals,
        },
        raft::state_machine::Raft,
        store::free_space::FreeSpace,
        watchdog::Watchdog,
    },
    replica::Replica,
    storage::EntryId,
};

/// The number of frames that can be queued for sending. While the queue is full, pending requests are batched.
const FRAMES_MAX: usize = 4;

/// The task that sends the pending requests to the leader.
pub(crate) struct Forwarder {
    pub(crate) proposals: Arc<ProposalStream>,
    pub(crate) relayed: Arc<RelayedProposals>,
    pub(crate) keepalives: Arc<PendingKeepalives>,
    pub(crate) barriers: Arc<PendingBarriers>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) raft: Raft,
    pub(crate) member: MemberId,
    pub(crate) links: Links,
    pub(crate) failure_detector: FailureDetector,
    pub(crate) leader: LeaderHandle,
    pub(crate) contact: watch::Sender<Contact>,
    /// The last entry that the leader has reported as durable.
    pub(crate) stored_by_leader: watch::Sender<Option<EntryId>>,
    pub(crate) free_space: Arc<FreeSpace>,
    /// Whether this member's state digest is disputed, in which case it forwards nothing.
    pub(crate) disputed: watch::Receiver<bool>,
    pub(crate) timing: Timing,
    pub(crate) tasks: TaskTracker,
}

struct ToLeader {
    frames: mpsc::Sender<peer::ForwardFrame>,
    answers: Pin<Box<dyn Stream<Item = Result<peer::LeaderFrame, Status>> + Send>>,
}

/// The values of which at least one changes while forwarding works.
#[derive(Debug, PartialEq, Eq)]
struct Progress {
    /// When the stream was opened, or last carried a response.
    heard_at: Instant,
    /// Changes while data arrives at the leader. It is `None` once the oldest keepalive in flight has arrived, because
    /// later data cannot delay the response.
    upload: Option<u64>,
}

/// Why a stream to the leader ended.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    #[error("this member is shutting down; no action is needed")]
    Stopped,
    #[error("the leader changed; reconnecting to the new leader (no action is needed)")]
    LeaderChanged,
    #[error("this member's state digest differs from another member's; check the log for `state digests differ`")]
    Disputed,
    #[error("the leader is missing an earlier proposal; resending on a new stream (no action is needed)")]
    Gap,
    #[error("this member restarted its proposal stream; reconnecting (no action is needed)")]
    Restarted,
    #[error("the leader closed the stream; reconnecting (if this repeats, check the leader's log)")]
    EndedByLeader,
    #[error("reconnecting after the stream failed: {0}")]
    Broken(String),
    #[error(
        "the leader sends heartbeats but does not respond on this stream; reconnecting (if this repeats, check \
         the network path to the leader)"
    )]
    Hung,
    /// The stream could not be opened.
    #[error("{0}")]
    Unreachable(String),
}

impl Forwarder {
    /// Runs until stopped, and then fails all pending requests.
    pub(crate) async fn run(mut self, mut leadership: watch::Receiver<Leadership>, stop: CancellationToken) {
        let mut watchdog = Watchdog::new(self.timing, Instant::now());
        while let Some((term, leader)) = self.leader(&mut leadership, &stop).await {
            let begun = Instant::now();
            let end = self.serve((term, leader), &mut watchdog, &mut leadership, &stop).await;
            if let (StreamEnd::Hung, Some(link)) = (&end, self.links.get(leader)) {
                link.close_early_connections();
                // The clients have waited already, so the replacement gets only half of the usual time.
                self.set_unreachable(term, Instant::now().checked_sub(self.timing.stuck_after() / 2));
            }
            debug!(%leader, term, end = %end, "proposal stream to the leader closed");
            if !matches!(end, StreamEnd::Unreachable(_)) {
                self.failure_detector.reached();
            }
            let next_attempt = async {
                match end {
                    StreamEnd::LeaderChanged
                    | StreamEnd::Gap
                    | StreamEnd::Restarted
                    | StreamEnd::Disputed
                    | StreamEnd::Hung
                    | StreamEnd::Stopped => {}
                    // Reopen a long-lived stream immediately, because that reveals whether the leader has exited.
                    StreamEnd::EndedByLeader | StreamEnd::Broken(_) => {
                        tokio::time::sleep_until(begun + self.timing.retry()).await;
                    }
                    StreamEnd::Unreachable(_) => self.failure_detector.probe(term, leader).await,
                }
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Ok(()) = leadership.changed() => {}
                () = next_attempt => {}
            }
        }
        self.proposals.close();
        self.keepalives.close();
        self.barriers.close();
        // Do this after closing the queues, so that no caller starts waiting again.
        self.replica.forget_waiting();
    }

    /// Waits until a leader is known and this member's state is not disputed. Returns the term and the leader.
    async fn leader(
        &self,
        leadership: &mut watch::Receiver<Leadership>,
        stop: &CancellationToken,
    ) -> Option<(u64, MemberId)> {
        let mut disputed = self.disputed.clone();
        loop {
            // A closed channel means that Raft has stopped.
            leadership.has_changed().ok()?;
            let term_and_leader = leadership.borrow_and_update().term_and_leader();
            if let (Some(term_and_leader), false) = (term_and_leader, *disputed.borrow_and_update()) {
                return Some(term_and_leader);
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => return None,
                changed = leadership.changed() => changed.ok()?,
                changed = disputed.changed() => changed.ok()?,
            }
        }
    }

    async fn serve(
        &self,
        (term, leader): (u64, MemberId),
        watchdog: &mut Watchdog<Progress>,
        leadership: &mut watch::Receiver<Leadership>,
        stop: &CancellationToken,
    ) -> StreamEnd {
        let incarnation = self.proposals.incarnation();
        self.set_unreachable(term, Some(Instant::now()));
        let opened = tokio::select! {
            biased;
            () = stop.cancelled() => return StreamEnd::Stopped,
            _ = leadership.changed() => return StreamEnd::LeaderChanged,
            opened = self.open(leader, incarnation) => opened,
        };
        match opened {
            Ok(stream) => {
                // A stream can open and then fail at its first large frame every time, so only a response counts.
                // Opening suffices at the start of a term, when the first response waits for the disks.
                let applied = self.raft.metrics().borrow_watched().last_applied;
                self.set_unreachable(term, (applied >= Some(log_id_of(term, 0))).then(Instant::now));
                self.proposals.begin_stream(incarnation);
                self.relayed.rewind();
                self.keepalives.rewind();
                self.barriers.rewind();
                self.exchange(stream, incarnation, watchdog, leadership, stop).await
            }
            Err(reason) => StreamEnd::Unreachable(reason),
        }
    }

    /// Records since when a working stream to the leader is missing, unless an earlier time is known. The response
    /// to the leader's next heartbeat reports it.
    fn set_unreachable(&self, term: u64, since: Option<Instant>) {
        self.contact.send_if_modified(|contact| {
            let earlier = contact.unreachable_since.filter(|(of, _)| *of == term);
            contact.unreachable_since = since.map(|since| earlier.unwrap_or((term, since)));
            // No task waits for this field.
            false
        });
    }

    async fn open(&self, leader: MemberId, incarnation: u64) -> Result<ToLeader, String> {
        // When this channel is full, the sending loop waits for capacity before it builds the next frame.
        let (frames, queue) = mpsc::channel(FRAMES_MAX);
        if leader == self.member {
            let from = Sender { member: self.member, incarnation };
            let frames_of_mine = ReceiverStream::new(queue).map(Ok::<_, Infallible>);
            let answers = serve_stream(&self.leader, from, frames_of_mine, &self.tasks).await;
            let answers = answers.map_err(|LeaderGone| StreamEnd::Stopped.to_string())?;
            return Ok(ToLeader { frames, answers: Box::pin(ReceiverStream::new(answers).map(Ok)) });
        }
        let link = self
            .links
            .get(leader)
            .ok_or_else(|| format!("no address is known for member {leader} yet; retrying (no action is needed)"))?;
        let disk_id = link.disk_id().await.map_err(|error| error.to_string())?;
        let answers = link.exchange(peer::StreamKind::Forward, disk_id, ReceiverStream::new(queue)).await;
        Ok(ToLeader { frames, answers: Box::pin(answers.map_err(|error| error.to_string())?) })
    }

    async fn exchange(
        &self,
        mut stream: ToLeader,
        incarnation: u64,
        watchdog: &mut Watchdog<Progress>,
        leadership: &mut watch::Receiver<Leadership>,
        stop: &CancellationToken,
    ) -> StreamEnd {
        let mut disputed = self.disputed.clone();
        let mut contact = self.contact.subscribe();
        let mut low = self.free_space.is_low();
        let mut next_keepalive = Instant::now();
        // Send an empty keepalive on a new stream and when the leader is overdue. Otherwise its heartbeats suffice.
        let mut asks_for_leader = true;
        let mut gap: Option<(Instant, u64)> = None;
        // One timer serves all deadlines, because resetting a timer costs more than reading the clock.
        let mut alarm = std::pin::pin!(tokio::time::sleep_until(next_keepalive));
        let mut next_check = std::pin::pin!(sleep_with_others(self.timing.progress_checked_every()));
        let mut heard_at = Instant::now();
        loop {
            if self.proposals.incarnation() != incarnation {
                return StreamEnd::Restarted;
            }
            let now = Instant::now();
            if let Some((_, oldest)) = gap.take_if(|(at, _)| *at <= now)
                && self.proposals.oldest() == Some(oldest)
            {
                return StreamEnd::Gap;
            }
            let keepalive_due = now >= next_keepalive && (self.keepalives.is_due() || asks_for_leader);
            let is_told = !low.has_changed().unwrap_or(false);
            let work = self.proposals.has_unsent()
                || self.relayed.has_unsent()
                || keepalive_due
                || self.barriers.is_due()
                || !is_told;
            let next_due = [
                gap.map(|(at, _)| at),
                (!keepalive_due && (self.keepalives.is_due() || asks_for_leader)).then_some(next_keepalive),
            ];
            let next_due = next_due.into_iter().flatten().min();
            if let Some(at) = next_due.filter(|at| *at != alarm.deadline()) {
                alarm.as_mut().reset(at);
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => return StreamEnd::Stopped,
                _ = leadership.changed() => return StreamEnd::LeaderChanged,
                Ok(_) = disputed.wait_for(|disputed| *disputed) => return StreamEnd::Disputed,
                answer = stream.answers.next() => match answer {
                    Some(Ok(frame)) => {
                        heard_at = Instant::now();
                        self.answered(frame);
                    }
                    Some(Err(status)) => return StreamEnd::Broken(status.message().to_owned()),
                    None => return StreamEnd::EndedByLeader,
                },
                () = &mut next_check => {
                    if watchdog.is_hung(self.progress(heard_at), Instant::now()) {
                        return StreamEnd::Hung;
                    }
                    next_check.set(sleep_with_others(self.timing.progress_checked_every()));
                }
                () = self.proposals.gap() => {
                    // Most gaps predate the last resend. A gap is real only if the oldest proposal stays pending.
                    if gap.is_none() {
                        gap = self.proposals.oldest().map(|oldest| (Instant::now() + self.timing.stuck_after(), oldest));
                    }
                }
                room = stream.frames.reserve(), if work => {
                    let Ok(room) = room else { return StreamEnd::EndedByLeader };
                    let touch = if keepalive_due { self.keepalives.next() } else { None };
                    if keepalive_due {
                        next_keepalive = now + self.timing.keepalive_spacing();
                        asks_for_leader = false;
                    }
                    let disk_low = *low.borrow_and_update();
                    let mut proposals = self.proposals.next_frame();
                    let barrier = self.barriers.next();
                    self.relayed.fill(&mut proposals);
                    room.send(peer::ForwardFrame { proposals, touch, barrier, disk_low });
                }
                // This cannot fail, because `self` owns the sender.
                Ok(_) = contact.wait_for(|contact| contact.is_overdue), if !asks_for_leader && self.keepalives.unanswered() == 0 => {
                    asks_for_leader = true;
                }
                Ok(()) = low.changed(), if is_told => low.mark_changed(),
                () = self.proposals.woken() => {}
                () = self.relayed.woken() => {}
                () = self.barriers.woken() => {}
                () = self.keepalives.woken(), if !keepalive_due => {}
                () = &mut alarm, if next_due.is_some() => {}
            }
        }
    }

    /// The progress of the stream; `None` unless it owes a response while the leader's heartbeats arrive.
    fn progress(&self, heard_at: Instant) -> Option<Progress> {
        let is_waiting = self.keepalives.unanswered() + self.barriers.unanswered() > 0;
        let contact = *self.contact.borrow();
        let gets_heartbeats = contact.is_held(self.timing) || contact.stuck.is_some();
        let has_arrived =
            self.keepalives.oldest_unanswered().is_some_and(|number| number <= contact.forwarded_keepalive);
        let progress = Progress { heard_at, upload: (!has_arrived).then_some(contact.forwarded_parts) };
        (is_waiting && gets_heartbeats).then_some(progress)
    }

    fn answered(&self, frame: peer::LeaderFrame) {
        if let Some(number) = frame.touched {
            self.keepalives.answered(number, frame.touched_index, &frame.lapsed);
        }
        if let Some(peer::BarrierReply { number, log_index }) = frame.barrier {
            self.barriers.answered(number, log_index);
        }
        let heard = Some(Instant::now());
        self.contact.send_modify(|contact| {
            contact.heard = heard;
            contact.writes_refused = frame.writes_refused;
            contact.is_overdue = false;
            contact.unreachable_since = None;
        });
        self.proposals.announce();
        if let Some(stored) = frame.stored {
            let term = stored.leader.unwrap_or_default().term;
            self.stored_by_leader.send_replace(Some(EntryId { index: stored.index, term }));
        }
    }
}

/// Spawns a task that passes a stream's frames to the leader task, and returns the leader's responses. They end when
/// the leader closes the stream.
pub(crate) async fn serve_stream<S, E>(
    leader: &LeaderHandle,
    from: Sender,
    frames: S,
    tasks: &TaskTracker,
) -> Result<mpsc::Receiver<peer::LeaderFrame>, LeaderGone>
where
    S: Stream<Item = Result<peer::ForwardFrame, E>> + Send + 'static,
    E: Send + 'static,
{
    let (stream, answers) = leader.open(from).await?;
    tasks.spawn(async move {
        let mut frames = std::pin::pin!(frames);
        while let Some(Ok(frame)) = frames.next().await {
            if stream.frame(frame).await.is_err() {
                return;
            }
        }
        stream.close().await;
    });
    Ok(answers)
}
