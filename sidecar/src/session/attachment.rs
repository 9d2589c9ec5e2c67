//! Orders the requests, responses and watch events of one attached session, and keeps its lease renewed.
//!
//! A heartbeat is answered when the leader has renewed the session and the replica has applied the commit index of that
//! renewal. Without a renewal, the session is served until nine tenths of its timeout. It is served for only half of
//! the timeout if this server has lost the quorum or its replica is stalled, which leaves the client time to move.
//!
//! A write that is rejected because the disks are nearly full does not consume its write number. The later writes of
//! the connection are rejected too until the client reuses that number, because they would leave a gap or overtake the
//! rejected write (`REFUSAL_DISK_FULL` in `tree.proto`). A write for which the tree has no space does consume its
//! number (`docs/decisions/0030-overload.md`).

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate_tree::{Author, Delete, Identity, MultiOp, Op, SessionId, Zxid, not_a_write};
use tokio::{sync::OwnedSemaphorePermit, time::Sleep};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::debug;

use super::{
    ADDRESS_SCHEME, Credential, Principal, Request, RequestKind, Sessions, Transport,
    in_order::InOrder,
    lease_wait::{self, DelayedWrites},
    writes::{Write, Writer},
};
use crate::{
    clock::{Clock, Moment},
    config::limits,
    replica::{Declined, Item, QueueEnd, RequestResult, SessionQueue, SlotId, Submit, SubmitKind, Taken},
};

/// The parameters with which a session was opened or resumed.
#[derive(Clone, Debug)]
pub(crate) struct Granted {
    pub(crate) session: SessionId,
    pub(crate) password: Bytes,
    pub(crate) timeout_ms: u32,
    pub(crate) attachment: u64,
    pub(crate) zxid: Zxid,
    pub(crate) next_write: u64,
}

/// The properties of an attached client and its connection.
#[derive(Debug)]
pub(super) struct Client {
    /// Whether the client numbers its writes.
    pub(super) numbered: bool,
    pub(super) transport: Transport,
    pub(super) principal: Principal,
    /// Cancelled to disconnect the client, so that it moves to another member.
    pub(super) disconnect: CancellationToken,
    /// Its share of the server's limit on attached sessions. The gateway limits its own sessions.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

/// The next output for the frontend to send.
#[derive(Debug)]
pub(crate) enum Output {
    /// Responses and watch events, in order.
    Items(Vec<Item>),
    /// The response to a heartbeat, which is not ordered with the items.
    Heartbeat { tag: u64 },
    /// Enough of the session's queued writes have been proposed, so the frontend may read again.
    Drained,
    /// The attachment is over, and the frontend must close the connection.
    End(Ended),
}

/// Why a session is no longer served here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The session's queue was closed, for example because the session expired or moved, or the client was too slow.
    Queue(QueueEnd),
    /// The leader did not renew the lease in time. No more responses or events may be sent.
    LeaseNotRenewed,
}

struct KeepaliveResult {
    /// The tag of the heartbeat that waits for it, if any.
    tag: Option<u64>,
    sent_at: Moment,
    is_renewed: bool,
}

/// An attached session, owned by its connection. Dropping it discards the session's watches and pending responses, but
/// does not close the session.
pub(crate) struct Attachment {
    sessions: Arc<Sessions>,
    queue: Arc<SessionQueue>,
    granted: Granted,
    identities: Arc<[Identity]>,
    /// When the last keepalive that the leader confirmed was sent.
    renewed_at: Moment,
    /// Fires no later than the next lease check is due. It is not reset on each heartbeat, so it can fire early.
    alarm: Pin<Box<Sleep>>,
    /// Pending read barriers, each with the last queue slot that it releases. They complete in order.
    barriers: InOrder<Option<SlotId>>,
    /// Pending keepalives. The leader confirms them in order.
    keepalives: InOrder<KeepaliveResult>,
    keepalive_sent_at: Moment,
    delayed: DelayedWrites,
    writer: Arc<Writer>,
    /// Whether the queued writes have reached their limit since the last [`Output::Drained`].
    is_backlog_full: bool,
    _permit: Option<OwnedSemaphorePermit>,
    /// The number of the first declined write. Later writes are declined too until it is retried, so that none
    /// overtakes it.
    declined_from: Option<u64>,
    numbered: bool,
    disconnect: CancellationToken,
    /// The properties of the connection, which determine the credentials that it may send.
    transport: Transport,
    principal: Principal,
    /// Tasks that disconnect the client when one of its credentials expires or is revoked.
    credential_watchers: Vec<AbortOnDropHandle<()>>,
    /// Whether the last reads used up their time slice, so that the task should yield.
    should_yield: bool,
    /// A blocking task that sorts the large child lists in the dequeued items.
    sorting: Option<AbortOnDropHandle<Option<Taken>>>,
    /// Whether the session is local to this member. It is then read-only, and its keepalives succeed immediately.
    is_local: bool,
}

/// The maximum number of keepalives in flight per session.
const HEARTBEATS_MAX: usize = 16;
/// The number of keepalives per session timeout for a client that sends requests but no heartbeats.
const KEEPALIVES_PER_TIMEOUT: u64 = 8;

impl Attachment {
    pub(super) fn new(
        sessions: Arc<Sessions>,
        queue: Arc<SessionQueue>,
        granted: Granted,
        asked_at: Moment,
        client: Client,
    ) -> Self {
        // A child token, so that this client can also be disconnected individually.
        let disconnect = client.disconnect.child_token();
        let credential_watchers = sessions.authenticator.disconnect_on_expiry(&client.principal, &disconnect);
        let identities: Arc<[Identity]> = client.principal.identities.as_slice().into();
        sessions.audit.came("session", &identities, granted.session, true);
        queue.set_identities(identities.clone());
        if !client.numbered {
            queue.set_reply_bytes_max(limits::ZOOKEEPER_REPLY_BYTES_MAX);
            queue.ignores_resync.store(true, Relaxed);
        }
        let first_check = asked_at + LeaseLimits::of(granted.timeout_ms).without_quorum;
        Self {
            writer: sessions.writes.writer(queue.clone(), granted.next_write),
            is_backlog_full: false,
            _permit: client.permit,
            sessions,
            queue,
            granted,
            identities,
            renewed_at: asked_at,
            alarm: Box::pin(tokio::time::sleep(first_check.remaining())),
            barriers: InOrder::default(),
            keepalives: InOrder::default(),
            keepalive_sent_at: asked_at,
            delayed: DelayedWrites::default(),
            declined_from: None,
            numbered: client.numbered,
            disconnect,
            transport: client.transport,
            principal: client.principal,
            credential_watchers,
            should_yield: false,
            sorting: None,
            is_local: false,
        }
    }

    /// Marks the session as local to this member.
    pub(super) fn local(mut self) -> Self {
        self.is_local = true;
        self
    }

    /// Marks the session as one of the gateway.
    pub(super) fn in_process(self) -> Self {
        self.queue.is_in_process.store(true, Relaxed);
        self
    }

    /// Records for the session list that the client's process is monitored.
    pub(crate) fn report_crash_detection(&self, delay: Duration) {
        _ = self.queue.crash_delay.set(delay);
    }

    pub(crate) fn granted(&self) -> &Granted {
        &self.granted
    }

    /// The client's transport and the identities that it has authenticated so far.
    pub(crate) fn requester(&self) -> (Transport, Principal) {
        (self.transport.clone(), self.principal.clone())
    }

    pub(crate) fn has_valid_credentials(&self) -> bool {
        self.sessions.authenticator.is_valid(&self.principal)
    }

    /// Admits a client whose protocol sends credentials only after the session is open. Returns whether it may use nodes.
    pub(crate) fn admit(&mut self) -> bool {
        let authenticator = &self.sessions.authenticator;
        match authenticator.admit(&self.transport, &self.principal) {
            Ok(admitted) => {
                self.credential_watchers.extend(authenticator.disconnect_on_expiry(&admitted, &self.disconnect));
                self.principal.add(admitted)
            }
            Err(reason) => {
                self.sessions.audit.kept_out(self.transport.address, "authorize", "it has no certificate and no token");
                authenticator.warn_not_admitted(&self.transport, reason);
                false
            }
        }
    }

    /// Whether this is a local, read-only session.
    pub(crate) fn is_read_only(&self) -> bool {
        self.is_local
    }

    /// A token that is cancelled when the connection should close, so that the client moves to another member.
    pub(crate) fn disconnect(&self) -> CancellationToken {
        self.disconnect.clone()
    }

    /// Takes the session password, which is sent to the client once and is not needed afterwards.
    pub(crate) fn take_password(&mut self) -> Bytes {
        std::mem::take(&mut self.granted.password)
    }

    /// Whether the session has capacity, so that the frontend may read more requests.
    pub(crate) fn has_room(&self) -> bool {
        self.queue.in_flight() < limits::SESSION_INFLIGHT_MAX
            && self.keepalives.len() < HEARTBEATS_MAX
            && self.delayed.has_room()
            && !self.is_backlog_full
    }

    /// Counts the bytes of the session's connection.
    pub(crate) fn record_traffic(&self, received: usize, sent: usize) {
        self.queue.traffic.received_bytes.fetch_add(received as u64, Relaxed);
        self.queue.traffic.sent_bytes.fetch_add(sent as u64, Relaxed);
    }

    /// Submits requests in order.
    pub(crate) fn submit(&mut self, requests: Vec<Request>) {
        self.queue.traffic.requests.fetch_add(requests.len() as u64, Relaxed);
        let mut submits = Vec::with_capacity(requests.len());
        let is_write = |request: &&Request| matches!(request.kind, RequestKind::Write(_));
        let mut writes = Vec::with_capacity(requests.iter().filter(is_write).count());
        let mut barrier = false;
        for mut request in requests {
            let tag = request.tag;
            if self.is_local
                && self.queue.is_in_process.load(Relaxed)
                && let RequestKind::Read { linearizable, .. } = &mut request.kind
            {
                // The gateway serves the local replica, and reports how stale that is.
                *linearizable = false;
            }
            if self.is_local
                && let Some(answer) = without_majority(&request.kind)
            {
                submits.push(Submit { tag, kind: SubmitKind::Ready(answer) });
                continue;
            }
            let replica = &self.sessions.replica;
            match &mut request.kind {
                RequestKind::Write(Op::Join(join)) => join.omit_open_acl(replica.read(|tree| tree.level())),
                RequestKind::Write(Op::Leave { with_parent, .. }) => *with_parent &= !replica.is_parent_expected(),
                _ => {}
            }
            let kind = match request.kind {
                RequestKind::Read { read, linearizable } => {
                    barrier |= linearizable;
                    SubmitKind::Read { read, identities: self.identities.clone(), barrier: linearizable }
                }
                RequestKind::Write(op) => match self.decline(&op, request.write.map(|write| write.number)) {
                    Some(declined) => SubmitKind::Ready(RequestResult::Declined(declined)),
                    None => {
                        let author = Author {
                            session: self.granted.session,
                            attachment: self.granted.attachment,
                            write: request.write,
                            identities: self.identities.clone(),
                        };
                        writes.push(Write {
                            slot: Some(SlotId(submits.len() as u64)),
                            author,

                            op,
                            traceparent: Some(request.traceparent).filter(|trace| !trace.is_empty()),
                            action: request.action,
                            turn: request.turn,
                        });
                        SubmitKind::Write
                    }
                },
                RequestKind::Auth { scheme, credential } => SubmitKind::Ready(self.authenticate(&scheme, &credential)),
                RequestKind::WhoAmI => {
                    if let Some(action) = &request.action {
                        self.sessions.audit.abandoned(&self.identities, self.granted.session, action);
                    }
                    SubmitKind::Ready(RequestResult::Identities(self.identities.to_vec()))
                }
                RequestKind::Answered(answer) => SubmitKind::Ready(answer),
                RequestKind::Heartbeat => {
                    self.send_keepalive(Some(tag));
                    continue;
                }
            };
            submits.push(Submit { tag, kind });
        }
        if submits.is_empty() {
            return;
        }
        self.record_activity();
        let last = submits.len() as u64 - 1;
        let first = self.sessions.replica.submit(&self.queue, submits);
        let mut ready = Vec::with_capacity(writes.len());
        for write in writes {
            let slot = write.slot.map(|offset| SlotId(first.0 + offset.0));
            self.delayed.pass(&self.sessions, Write { slot, ..write }, &mut ready);
        }
        self.schedule(ready);
        if !self.delayed.is_empty() {
            self.alarm.as_mut().reset(tokio::time::Instant::now());
        }
        if barrier {
            self.ask_barrier(SlotId(first.0 + last));
        }
    }

    fn schedule(&mut self, writes: Vec<Write>) {
        self.sessions.writes.submit(&self.writer, writes);
        self.is_backlog_full |= self.sessions.writes.is_full(&self.writer);
    }

    /// Waits for the next output to send.
    ///
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Output {
        loop {
            // Process keepalives first, so that continuous output cannot starve the lease renewal.
            while let Some(keepalive) = self.keepalives.next().now_or_never() {
                if let Some(heartbeat) = self.renewed(keepalive) {
                    return heartbeat;
                }
            }
            if let Some(writes) = self.delayed.release(&self.sessions) {
                self.schedule(writes);
            }
            if self.is_backlog_full && !self.sessions.writes.is_full(&self.writer) {
                self.is_backlog_full = false;
                return Output::Drained;
            }
            if std::mem::take(&mut self.should_yield) {
                tokio::task::yield_now().await;
            }
            let taken = match self.sorting.as_mut() {
                // Dequeue nothing else during the sort, so that later items cannot overtake these.
                Some(sorting) => {
                    let Ok(Some(taken)) = sorting.await else { return Output::End(Ended::LeaseNotRenewed) };
                    self.sorting = None;
                    taken
                }
                None => {
                    let taken = self.queue.take();
                    if !taken.is_sorted() {
                        self.sorting = Some(self.sessions.offload(|| taken.sorted()));
                        continue;
                    }
                    taken
                }
            };
            if self.lease_has_lapsed() {
                debug!(session = %self.granted.session, "cannot renew the session lease; disconnecting the client");
                return Output::End(Ended::LeaseNotRenewed);
            }
            if let Some(waited) = taken.event_waited {
                self.sessions.metrics.watch_delivery.record(waited);
            }
            if taken.held_back {
                self.sessions.replica.resume(&self.queue);
                self.should_yield = true;
            }
            if !taken.items.is_empty() {
                if taken.end.is_some() {
                    // Send the items first. The next call will find the queue closed again.
                    self.queue.wake();
                }
                return Output::Items(taken.items);
            }
            if let Some(end) = taken.end {
                return Output::End(Ended::Queue(end));
            }
            tokio::select! {
                biased;
                keepalive = self.keepalives.next() => {
                    if let Some(heartbeat) = self.renewed(keepalive) {
                        return heartbeat;
                    }
                }
                released = self.barriers.next() => {
                    if let Some(last) = released {
                        self.sessions.replica.release(&self.queue, last);
                    }
                }
                () = self.queue.ready() => {}
                () = &mut self.alarm => {
                    let silent_for = Clock::now().since(self.renewed_at);
                    let mut next_check = LeaseLimits::of(self.granted.timeout_ms).next_check(silent_for);
                    if !self.delayed.is_empty() {
                        next_check = next_check.min(lease_wait::CHECK_INTERVAL);
                    }
                    self.alarm.as_mut().reset(tokio::time::Instant::now() + next_check);
                }
            }
        }
    }

    fn lease_has_lapsed(&self) -> bool {
        let silent_for = Clock::now().since(self.renewed_at);
        let lost_majority =
            || !self.is_local && (self.sessions.has_lost_majority() || self.sessions.ensemble.is_stalled());
        LeaseLimits::of(self.granted.timeout_ms).is_over(silent_for, lost_majority)
    }

    /// Handles the result of a keepalive. Returns the response if it renewed the lease for a heartbeat.
    fn renewed(&mut self, keepalive: KeepaliveResult) -> Option<Output> {
        if !keepalive.is_renewed {
            return None;
        }
        self.renewed_at = self.renewed_at.max(keepalive.sent_at);
        keepalive.tag.map(|tag| Output::Heartbeat { tag })
    }

    /// Returns why a write must be declined without proposing it, which happens when disks are nearly full.
    fn decline(&mut self, op: &Op, number: Option<u64>) -> Option<Declined> {
        // Sessions can still be opened, renewed and closed while disks are full.
        if matches!(op, Op::CloseSession { .. }) {
            return None;
        }
        let refused = self.sessions.ensemble.writes_refused() && !self.frees_space(op);
        let Some(number) = number.filter(|_| self.numbered) else {
            return refused.then_some(Declined::DiskFull);
        };
        if number < self.granted.next_write {
            // This write was already applied, and the client is retrying to get its response.
            return None;
        }
        match self.declined_from {
            Some(from) if number > from => return Some(Declined::DiskFull),
            _ => self.declined_from = None,
        }
        if refused {
            self.declined_from = Some(number);
        }
        refused.then_some(Declined::DiskFull)
    }

    /// Whether a write is allowed despite a nearly full disk. Deleting existing nodes is, because it may release a
    /// lock. The number of such writes is finite, because no nodes are being created.
    fn frees_space(&self, op: &Op) -> bool {
        self.sessions.replica.read(|tree| match op.without_conditions() {
            Op::Delete(Delete { path, .. }) | Op::Leave { path, .. } => tree.contains(path),
            Op::Multi(ops) => {
                let exists = |op: &MultiOp| matches!(op, MultiOp::Delete(delete) if tree.contains(&delete.path));
                !ops.is_empty() && ops.iter().all(exists)
            }
            Op::Create(_) | Op::SetData(_) | Op::SetAcl(_) | Op::Join(_) | Op::Conditional(_) | not_a_write!() => false,
        })
    }

    fn authenticate(&mut self, scheme: &str, credential: &[u8]) -> RequestResult {
        if scheme == ADDRESS_SCHEME && self.identities.iter().any(|known| known.scheme == scheme) {
            // The `ip` identity comes from the connection, so the credential's contents are ignored.
            return RequestResult::Done;
        }
        let credential = Credential { scheme: scheme.into(), secret: credential.into() };
        // As in ZooKeeper, a wrong superuser password authenticates an ordinary digest identity.
        let is_wrong_super_password = self.sessions.authenticator.is_wrong_super_password(&credential);
        let answer = self.take_credential(&credential);
        let op = if is_wrong_super_password { "auth_as_super" } else { "auth" };
        self.sessions.audit.came(
            op,
            &self.identities,
            self.granted.session,
            answer == RequestResult::Done && !is_wrong_super_password,
        );
        answer
    }

    fn take_credential(&mut self, credential: &Credential) -> RequestResult {
        let authenticator = &self.sessions.authenticator;
        let Ok(more) = authenticator.of_credential(credential, &self.transport) else {
            return RequestResult::Declined(Declined::AuthFailed);
        };
        let end = authenticator.disconnect_on_expiry(&more, &self.disconnect);
        if !self.principal.add(more) {
            return RequestResult::Declined(Declined::AuthFailed);
        }
        self.credential_watchers.extend(end);
        self.identities = self.principal.identities.as_slice().into();
        self.queue.set_identities(self.identities.clone());
        RequestResult::Done
    }

    /// Records client activity, and sends a keepalive if one is due. Requests and successful writes to the socket
    /// count, because some clients send no heartbeats while they are busy, and a socket is not read while it is being
    /// written.
    pub(crate) fn record_activity(&mut self) {
        let pause = Duration::from_millis(u64::from(self.granted.timeout_ms) / KEEPALIVES_PER_TIMEOUT);
        if Clock::now().since(self.keepalive_sent_at) >= pause {
            self.send_keepalive(None);
        }
    }

    fn send_keepalive(&mut self, tag: Option<u64>) {
        let sent_at = Clock::now();
        self.keepalive_sent_at = sent_at;
        if self.is_local {
            self.keepalives.push(std::future::ready(KeepaliveResult { tag, sent_at, is_renewed: true }));
            return;
        }
        let keepalive = self.sessions.ensemble.touch(self.granted.session);
        self.keepalives.push(async move { KeepaliveResult { tag, sent_at, is_renewed: keepalive.await.is_ok() } });
    }

    fn ask_barrier(&mut self, last: SlotId) {
        // Start the barrier now, rather than when the earlier ones have completed.
        let caught_up = self.sessions.catch_up();
        self.barriers.push(async move { caught_up.await.ok().map(|()| last) });
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.sessions.writes.cancel(&self.writer);
        self.sessions.replica.detach(&self.queue);
    }
}

/// The immediate result of a request that needs a quorum, when it is made in a local session.
fn without_majority(request: &RequestKind) -> Option<RequestResult> {
    match request {
        RequestKind::Write(Op::CloseSession { .. }) => Some(RequestResult::Done),
        RequestKind::Write(_) | RequestKind::Read { linearizable: true, .. } => {
            Some(RequestResult::Declined(Declined::OnlyReads))
        }
        RequestKind::Read { .. }
        | RequestKind::Auth { .. }
        | RequestKind::WhoAmI
        | RequestKind::Answered(_)
        | RequestKind::Heartbeat => None,
    }
}

/// How long a session may be served since its last confirmed keepalive was sent.
#[derive(Clone, Copy, Debug)]
struct LeaseLimits {
    /// The limit while this member has no quorum or is stalled: half of the timeout, so that the client can still move.
    without_quorum: Duration,
    /// The absolute limit, after which nothing may be sent: nine tenths of the timeout.
    serving: Duration,
}

impl LeaseLimits {
    fn of(timeout_ms: u32) -> Self {
        let tenths = |tenths: u64| Duration::from_millis(u64::from(timeout_ms) * tenths / 10);
        Self { without_quorum: tenths(5), serving: tenths(9) }
    }

    fn is_over(self, silent_for: Duration, lost_majority: impl FnOnce() -> bool) -> bool {
        silent_for >= self.serving || silent_for >= self.without_quorum && lost_majority()
    }

    /// The time until [`Self::is_over`] must be checked again.
    fn next_check(self, silent_for: Duration) -> Duration {
        match self.without_quorum.checked_sub(silent_for) {
            Some(left) if !left.is_zero() => left,
            // The quorum can be lost at any moment, so poll.
            _ => self.serving.saturating_sub(silent_for).min(self.serving / 9),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_lapses_at_half_the_timeout_without_quorum_and_nine_tenths_with_it() {
        let lease = LeaseLimits::of(10_000);
        let seconds = Duration::from_secs;

        for (silent_for, lost_majority, is_over) in
            [(4, true, false), (5, false, false), (5, true, true), (8, false, false), (9, false, true)]
        {
            assert_eq!(
                lease.is_over(seconds(silent_for), || lost_majority),
                is_over,
                "{silent_for} s, {lost_majority}"
            );
        }
        for (silent_for, next_check) in [(0, 5), (4, 1), (5, 1), (8, 1), (9, 0), (20, 0)] {
            assert_eq!(lease.next_check(seconds(silent_for)), seconds(next_check), "{silent_for} s");
        }
    }
}
