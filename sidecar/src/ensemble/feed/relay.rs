//! Serves the uplink of one observer: forwards its requests toward the leader, and sends back the responses.
//!
//! Its keepalives and barriers are merged with those of this server's own clients, and only the leader answers them.

use std::{io, time::Duration};

use futures_util::{FutureExt, Sink, SinkExt, Stream, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use quorate_proto::peer;
use quorate_tree::{MemberId, Op, SessionId};
use tokio::sync::Notify;

use super::pace::Pace;
use crate::ensemble::{
    codec::command::{CommandError, ProposalReader},
    error::Stopped,
    handle::Ensemble,
    identity::list,
    pending::{
        keepalives::KeepaliveError,
        relayed::{Intake, WINDOW_BYTES},
    },
    topology::slots::Slot,
};

/// The limit of an observer's requests in flight, above what it normally has. At the limit, its stream is not read.
const REQUESTS_MAX: usize = 64;

/// An observer that misses this many heartbeats loses its slot, because a paused process keeps its connections open.
const MISSED_HEARTBEATS_MAX: u32 = 12;

/// The upstream side of one observer's uplink.
pub(super) struct Relay<'a> {
    ensemble: &'a Ensemble,
    slot: &'a Slot,
    pace: &'a Pace,
    intake: Intake,
    /// The size of the observer's proposals that are not applied here yet.
    held_bytes: usize,
    requests: FuturesUnordered<BoxFuture<'a, Result<peer::DownFrame, Stopped>>>,
}

impl<'a> Relay<'a> {
    pub(super) fn new(ensemble: &'a Ensemble, slot: &'a Slot, pace: &'a Pace) -> Self {
        Self {
            ensemble,
            slot,
            pace,
            intake: ensemble.parts.relayed.open(),
            held_bytes: 0,
            requests: FuturesUnordered::new(),
        }
    }

    /// Serves the uplink until the connection closes. Cancel safe: the observer resends its requests elsewhere.
    pub(super) async fn run(
        self,
        up: impl Stream<Item = io::Result<peer::UpFrame>> + Unpin,
        down: impl Sink<peer::DownFrame, Error = io::Error> + Unpin,
        state_every: Duration,
    ) -> io::Result<()> {
        let pace = self.pace;
        let heartbeat_is_due = Notify::new();
        // Pace heartbeats in a separate future, so an observer that stops reading cannot block the shared rate limiter.
        let heartbeats = async {
            loop {
                pace.next_heartbeat(state_every).await;
                heartbeat_is_due.notify_one();
            }
        };
        tokio::select! {
            biased;
            never = heartbeats => never,
            ended = self.serve(up, down, &heartbeat_is_due) => ended,
        }
    }

    async fn serve(
        mut self,
        mut up: impl Stream<Item = io::Result<peer::UpFrame>> + Unpin,
        mut down: impl Sink<peer::DownFrame, Error = io::Error> + Unpin,
        heartbeat_is_due: &Notify,
    ) -> io::Result<()> {
        let ensemble = self.ensemble;
        let mut readiness = ensemble.readiness();
        let mut reached = ensemble.parts.source.reached();
        let state = || peer::DownFrame { state: Some(ensemble.feed_state()), ..Default::default() };
        // Set when the observer exceeds its window, which can also happen if its replica is ahead of this one.
        let mut is_overfull = false;
        let mut missed_heartbeats = 0;
        let mut member_feeds = ensemble.parts.member_feeds.subscribe();
        member_feeds.mark_changed();
        let slot = self.slot;
        let mut last_request = 0;
        down.send(state()).await?;
        loop {
            is_overfull &= self.held_bytes >= WINDOW_BYTES;
            let may_read = !is_overfull && self.requests.len() < REQUESTS_MAX;
            tokio::select! {
                biased;
                () = heartbeat_is_due.notified() => {
                    if missed_heartbeats >= MISSED_HEARTBEATS_MAX {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    missed_heartbeats += 1;
                    down.send(state()).await?;
                }
                Ok(()) = readiness.changed() => down.send(state()).await?,
                Ok(()) = member_feeds.changed() => {
                    let member_feeds = list::text(&member_feeds.borrow_and_update());
                    down.send(peer::DownFrame { member_feeds, ..Default::default() }).await?;
                }
                request = slot.next_request(last_request) => {
                    last_request = request.number;
                    down.send(peer::DownFrame { list_observers: Some(request), ..Default::default() }).await?;
                }
                Some(answer) = self.requests.next() => down.send(answer.map_err(io::Error::other)?).await?,
                Ok(()) = reached.changed(), if self.held_bytes > 0 => self.release(),
                frame = up.next(), if may_read => {
                    let Some(frame) = frame.transpose()? else { return Ok(()) };
                    missed_heartbeats = 0;
                    is_overfull = !frame.proposals.is_empty() && self.held_bytes >= WINDOW_BYTES;
                    self.take(frame)?;
                }
            }
        }
    }

    fn release(&mut self) {
        let replica = &self.ensemble.parts.replica;
        let (any_applied, held_bytes) = replica.read(|tree| self.intake.release(tree));
        self.held_bytes = held_bytes;
        if any_applied {
            self.slot.await_up_to(replica.applied().borrow().log_index);
        }
    }

    fn take(&mut self, frame: peer::UpFrame) -> io::Result<()> {
        let peer::UpFrame { proposals, touch, barrier, enrol, observers, free_slot_hops } = frame;
        self.slot.heard(free_slot_hops, observers);
        let ensemble = self.ensemble;
        let slot = self.slot;
        if !proposals.is_empty() {
            let mut reader = ProposalReader::default();
            let invalid = |error: CommandError| {
                io::Error::other(format!(
                    "invalid proposal from an observer: {error}; check that it runs a compatible version"
                ))
            };
            let checked = proposals.into_iter().map(|proposal| {
                // Validate here, or the leader would close the stream that all observers and local clients share.
                let position = reader.check(&proposal).map_err(invalid)?.position;
                if position.member == MemberId::OBSERVER {
                    Ok((position, proposal))
                } else {
                    Err(io::Error::other("an observer sent a proposal on behalf of a member; report this as a bug"))
                }
            });
            self.intake.add(checked.collect::<io::Result<_>>()?);
            self.release();
        }
        if let Some(touch) = touch {
            self.requests.push(renew_all(ensemble, touch).boxed());
        }
        if let Some(peer::Barrier { number }) = barrier {
            let confirmed = ensemble.barrier();
            self.requests.push(Box::pin(async move {
                let log_index = confirmed.await?;
                slot.await_up_to(log_index);
                Ok(answer(peer::LeaderFrame {
                    barrier: Some(peer::BarrierReply { number, log_index }),
                    ..Default::default()
                }))
            }));
        }
        if enrol {
            self.requests.push(Box::pin(async move {
                let settled = ensemble.ask(Op::EnrolObserver).await?;
                Ok(peer::DownFrame { enrolled: Some(settled.zxid.0), ..Default::default() })
            }));
        }
        Ok(())
    }
}

async fn renew_all(
    ensemble: &Ensemble,
    peer::Touch { number, sessions }: peer::Touch,
) -> Result<peer::DownFrame, Stopped> {
    let touch = |session| (session, ensemble.parts.keepalives.touch(SessionId(session)));
    let keepalives: Vec<_> = sessions.into_iter().map(touch).collect();
    let mut lapsed = Vec::new();
    let mut touched_index = 0;
    for (session, touched) in keepalives {
        match touched.await {
            Ok(index) => touched_index = touched_index.max(index),
            Err(KeepaliveError::Lapsed) => lapsed.push(session),
            Err(KeepaliveError::Stopped) => return Err(Stopped),
        }
    }
    // The observer cannot reach the index earlier, and waiting here detects that this replica is stalled.
    let parts = &ensemble.parts;
    parts.stall.wait_for(&parts.replica, touched_index, parts.timing).await;
    Ok(answer(peer::LeaderFrame { touched: Some(number), touched_index, lapsed, ..Default::default() }))
}

fn answer(frame: peer::LeaderFrame) -> peer::DownFrame {
    peer::DownFrame { answer: Some(frame), ..Default::default() }
}
