//! Serves an attached stream: dispatches replies and events in order, sends heartbeats and renews the lease.

use std::time::Duration;

use quorate_proto::v1::{self, goodbye, reply, request::Op, server_item::Item};

use super::{Link, Stream, StreamEnd, ticks};
use crate::{
    clock::BootInstant,
    connection::{
        membership::MemberTracker,
        outbox::{Settled, Waiter},
        probe::{PROBE_INTERVAL, Probe},
        session::SessionView,
        state::ChangeReason,
        watches,
    },
    error::LostReason,
    op,
};

/// More frequent heartbeats keep the remaining lease closer to the full timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 5;

/// The maximum backoff for returning to a preferred member that reports ready but fails to keep the session.
const RETURN_AFTER_MAX: Duration = Duration::from_secs(60);

impl Link {
    /// Serves the stream until it closes.
    pub(super) async fn serve(&mut self, mut stream: Stream) -> StreamEnd {
        let timeout = self.timeout();
        let mut tick = ticks(self.timeout());
        let core = self.core.clone();
        let options = self.options.clone();
        let after = self.return_after;
        let probe = Probe::new(options.tls.as_ref(), &options.authorization, timeout);
        let mut preferred_ready = std::pin::pin!(probe.serves_again(&core.endpoints, after));
        let tracker =
            MemberTracker::new(&core.endpoints, stream.incoming.connection(), stream.address.clone(), timeout);
        let mut tracking = std::pin::pin!(tracker.run());
        loop {
            let end = tokio::select! {
                biased;
                () = self.core.stop.cancelled() => return StreamEnd::Stop,
                frame = stream.incoming.next() => match frame {
                    Ok(Some(frame)) => self.take(&mut stream, frame),
                    Ok(None) => Some(broken("the member closed the stream")),
                    Err(failure) => Some(broken(&failure.to_string())),
                },
                _ = tick.tick() => self.tick(&mut stream, timeout),
                never = &mut tracking, if options.follow_members => match never {},
                () = &mut preferred_ready, if stream.is_fallback && !core.shutdown.is_cancelled() => {
                    self.return_after = (2 * after).min(RETURN_AFTER_MAX);
                    self.is_unconfirmed = false;
                    return StreamEnd::Broken(ChangeReason::Returning, "a preferred endpoint is ready again".into());
                }
            };
            match end {
                None => {}
                Some(end) => {
                    self.avoided = Some(stream.address.clone());
                    if options.follow_members
                        && matches!(end, StreamEnd::Broken(ChangeReason::MemberLeft, _))
                        && let Err(worse) = self.supervise(tracker.refresh_before_leaving()).await
                    {
                        return worse;
                    }
                    return end;
                }
            }
        }
    }

    fn view(&self) -> &SessionView {
        &self.attached.as_ref().expect("a stream is served for a session").view
    }

    fn tick(&mut self, stream: &mut Stream, timeout: Duration) -> Option<StreamEnd> {
        self.core.outbox.sweep(self.core.request_timeout);
        if !self.view().is_live() {
            return Some(StreamEnd::Lost(LostReason::LocalDeadline));
        }
        let now = self.core.clock.now();
        if now.saturating_duration_since(stream.proven_at) >= timeout * 2 / 3 {
            return Some(broken("heartbeats timed out"));
        }
        // A reply also shows whether the wait for old leases is over.
        let polls = self.view().is_in_lease_wait() && stream.proven_at >= stream.heartbeat_at;
        if polls || now.saturating_duration_since(stream.heartbeat_at) >= timeout / HEARTBEATS_PER_TIMEOUT {
            stream.heartbeat_at = now;
            self.core.outbox.heartbeat();
        }
        None
    }

    /// Dispatches the items of one frame.
    pub(super) fn take(&mut self, stream: &mut Stream, frame: v1::ServerFrame) -> Option<StreamEnd> {
        // After the machine resumes from suspend, a stale frame may arrive before the next tick.
        if !self.view().is_live() {
            return Some(StreamEnd::Lost(LostReason::LocalDeadline));
        }
        self.view().set_lease_wait(frame.lease_wait);
        self.core.outbox.announce(&frame);
        let core = self.core.clone();
        let mut replies = std::mem::take(&mut self.replies);
        let mut end = None;
        let mut complete_to = 0;
        let waker = {
            let mut flight = core.outbox.flight();
            for item in frame.items {
                end = match item.item {
                    Some(Item::Reply(reply)) => match flight.settle(reply) {
                        Settled::Reply(entry, reply) => {
                            self.seen_zxid = self.seen_zxid.max(reply.zxid);
                            complete_to = complete_to.max(reply.zxid);
                            match entry.waiter {
                                Waiter::Caller(_) | Waiter::Release(_) => {
                                    if watches::may_arm(entry.op()) {
                                        core.watches.on_reply(entry.op(), &reply);
                                    }
                                    let closed = matches!(entry.op(), Op::Close(_));
                                    replies.push((entry, reply));
                                    closed.then_some(StreamEnd::Closed)
                                }
                                Waiter::Stream => self.set_up(entry.op(), &reply),
                            }
                        }
                        Settled::Heartbeat(asked_at) => self.proven(stream, asked_at),
                        Settled::Again => {
                            Some(broken("the session moved to another stream, or a write number was skipped"))
                        }
                        Settled::Expired => Some(StreamEnd::Lost(LostReason::SessionExpired)),
                        Settled::OutOfOrder { expected, received } => {
                            tracing::error!(
                                member = %stream.address, expected, received,
                                "received a reply out of order, so the client reconnects; report this as a bug"
                            );
                            Some(broken("received a reply out of order"))
                        }
                    },
                    Some(Item::Event(event)) => {
                        self.seen_zxid = self.seen_zxid.max(event.zxid);
                        // More events for the same zxid may follow.
                        complete_to = complete_to.max(event.zxid.saturating_sub(1));
                        core.watches.event(event);
                        None
                    }
                    Some(Item::Attached(_)) => Some(broken("the member attached the session twice")),
                    // The process that saved the session is still running, and has taken it back.
                    Some(Item::Goodbye(goodbye))
                        if goodbye.reason() == goodbye::Reason::Moved && self.inherited.is_some() =>
                    {
                        Some(StreamEnd::Lost(LostReason::SessionExpired))
                    }
                    Some(Item::Goodbye(goodbye)) => Some(on_goodbye(&goodbye, stream)),
                    // An item type from a newer server.
                    None => None,
                };
                if end.is_some() {
                    break;
                }
            }
            core.watches.seen(complete_to);
            flight.take_waker()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        for (entry, reply) in replies.drain(..) {
            let result = match reply.result {
                Some(reply::Result::Refused(mut refused)) => {
                    refused.tree_full &= self.options.reports_full_tree;
                    if !self.core.explain_denials {
                        let reason = std::mem::take(&mut refused.denial);
                        if !reason.is_empty() && self.denial_log.is_due() {
                            tracing::warn!(reason, "a request was denied");
                        }
                    }
                    Err(op::refused(entry.op(), refused))
                }
                _ => Ok(reply),
            };
            entry.complete(result);
        }
        self.replies = replies;
        end
    }

    /// Handles the reply to a request that the link task sent itself.
    fn set_up(&mut self, op: &Op, reply: &v1::Reply) -> Option<StreamEnd> {
        match (op, &reply.result) {
            (Op::Auth(auth), Some(reply::Result::Refused(refused))) => {
                tracing::error!(
                    scheme = auth.scheme,
                    reason = refused.message,
                    "authentication failed; stopping the client, which needs a restart with a valid credential"
                );
                return Some(StreamEnd::Lost(LostReason::Auth));
            }
            (Op::Rearm(request), _) => self.core.watches.rearmed(request, reply),
            _ => {}
        }
        None
    }

    /// Renews the lease from a heartbeat sent at `asked_at`.
    fn proven(&mut self, stream: &mut Stream, asked_at: BootInstant) -> Option<StreamEnd> {
        if self.is_unconfirmed {
            self.is_unconfirmed = false;
            self.delays.reset();
        }
        if !stream.is_fallback {
            self.return_after = PROBE_INTERVAL;
        }
        stream.proven_at = stream.proven_at.max(asked_at);
        if self.view().prove(asked_at) { None } else { Some(StreamEnd::Lost(LostReason::LocalDeadline)) }
    }
}

fn broken(message: &str) -> StreamEnd {
    StreamEnd::Broken(ChangeReason::ConnectionLost, message.to_owned())
}

/// Interprets the member's goodbye message.
fn on_goodbye(goodbye: &v1::Goodbye, stream: &Stream) -> StreamEnd {
    let message = if goodbye.message.is_empty() { goodbye.reason().as_str_name() } else { &goodbye.message };
    match goodbye.reason() {
        // Another party closed the session. A close by this client is handled by its reply.
        goodbye::Reason::Expired | goodbye::Reason::Closed => StreamEnd::Lost(LostReason::SessionExpired),
        goodbye::Reason::GoElsewhere => StreamEnd::Broken(ChangeReason::MemberLeft, message.to_owned()),
        goodbye::Reason::Protocol => {
            tracing::error!(
                member = %stream.address, reason = message,
                "the member reported a protocol violation by this client, which reconnects; report this as a bug"
            );
            broken(message)
        }
        goodbye::Reason::Moved | goodbye::Reason::TooSlow | goodbye::Reason::Unspecified => broken(message),
    }
}
