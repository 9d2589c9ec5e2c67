//! The leader task. A single task handles proposals, keepalives and session expiry, so they are totally ordered.
//!
//! It makes no decisions itself: it passes events to [`LeaderEngine`], and performs the I/O that the engine asks for.

use std::{sync::Arc, time::Duration};

use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::FuturesOrdered,
};
use openraft::{
    Instant as _, LinearizerOption, ReadPolicy,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, ForwardReason},
    impls::OneshotResponder,
    raft::ClientWriteResult,
};
use quorate_proto::peer;
use quorate_tree::{MemberId, Tree};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::{
    cold_start::ColdStart,
    engine::{
        Confirmation, Confirmed, EXPIRY_PERIOD_MAX, Entry, EntryInFlight, LeaderEngine, LeaderSettings, ReadTree,
    },
    expiry_log::ExpiryLog,
    queue::{Event, LeaderHandle, LeaderQueue, StreamId},
    streams::Streams,
};
use crate::{
    clock::{Clock, Moment, next_with_others},
    ensemble::{
        codec::{
            log_id_of, log_id_to_proto,
            types::{BatchBytes, Types},
        },
        config::Timing,
        identity::registered_disks::RegisteredDisks,
        leadership::{Leadership, heartbeat_quorum::HeartbeatQuorum},
        raft::state_machine::Raft,
        store::free_space::FreeSpace,
    },
    injection::{ON_FRAME, hook, is_injected},
    replica::{AppliedTo, Replica},
    storage::{EntryId, Log},
};

/// How often a follower samples whether its replica is current, for tracking the leader's clock.
const FOLLOWER_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of quorum confirmations that may overlap while they are slow.
const CONFIRMATIONS_MAX: usize = 16;

/// The leader task, which is mostly idle on followers.
pub(crate) struct LeaderTask {
    pub(crate) member: MemberId,
    pub(crate) raft: Raft,
    pub(crate) replica: Arc<Replica>,
    pub(crate) disks: Arc<RegisteredDisks>,
    pub(crate) followers: Arc<HeartbeatQuorum>,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) leader: LeaderHandle,
    pub(crate) cold_start: ColdStart,
    pub(crate) queue: LeaderQueue,
    pub(crate) log: Log,
    /// The last entry that is durable on this disk.
    pub(crate) stored: watch::Receiver<Option<EntryId>>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) timing: Timing,
    pub(crate) reap_period: Duration,
    pub(crate) session_timeout_max: Duration,
}

/// The state that exists only while this member is the leader.
struct Leading {
    engine: LeaderEngine,
    streams: Streams,
    /// The proposals of members wait while this is in progress.
    cold_start: Option<BoxFuture<'static, ()>>,
    in_flight: FuturesOrdered<BoxFuture<'static, EntryEnd>>,
    confirmations: FuturesOrdered<BoxFuture<'static, Result<u64, Unconfirmed>>>,
    /// When the last confirmation started.
    confirming_since: Moment,
    applied: watch::Receiver<AppliedTo>,
    /// When an extra heartbeat was last triggered to renew the read lease.
    renewed_at: Option<Moment>,
    /// Whether the wait for the leases of a previous ensemble is running or over.
    lease_wait_started: bool,
    expiry_log: ExpiryLog,
}

/// The completion of something that was in flight.
enum Completed {
    ColdStart,
    Entry(EntryEnd),
    Confirmation(Result<u64, Unconfirmed>),
}

type EntryEnd = (EntryInFlight, Result<(), Rejection>);

/// Why an entry was not applied.
enum Rejection {
    /// No quorum has responded recently, so the entry was not appended.
    LeaseExpired,
    /// This member is losing its leadership or shutting down. The entry may still be committed.
    TermEnding,
}

/// The reason why a quorum did not confirm this leader.
struct Unconfirmed(String);

impl ReadTree for Replica {
    fn read<T>(&self, look: impl FnOnce(&Tree) -> T) -> T {
        self.read(look)
    }
}

impl LeaderTask {
    /// Runs until stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut leading: Option<Leading> = None;
        let mut expiry = interval(EXPIRY_PERIOD_MAX);
        expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut reaping = interval(self.reap_period);
        // Otherwise, the first sweep would depend on how quickly a starting member is elected.
        reaping.reset();
        reaping.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut backlog = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut metrics = self.raft.metrics();
        self.leadership.mark_changed();
        loop {
            let has_capacity = self.log.has_capacity();
            let awaits_lease =
                leading.is_some() && self.has_lease_lapsed() && !is_injected("close-streams-at-a-rejection");
            if let Some(leading) = &mut leading {
                self.end_sessions(leading);
                if has_capacity && !awaits_lease {
                    self.propose(leading).await;
                }
                self.answer_reads(leading).await;
                self.confirm(leading);
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Ok(()) = self.stored.changed(), if leading.is_some() => {
                    let stored = *self.stored.borrow_and_update();
                    if let (Some(leading), Some(stored)) = (&mut leading, stored) {
                        self.announce_durable(leading, stored);
                    }
                }
                () = self.log.capacity(), if !has_capacity => {}
                Ok(()) = metrics.changed(), if awaits_lease => {}
                // The sender outlives this task, because the ensemble stops the task first.
                Ok(()) = self.leadership.changed() => {
                    let now = *self.leadership.borrow_and_update();
                    if leading.as_ref().map(|leading| leading.engine.term()) != now.leads.then_some(now.term) {
                        self.end(leading.take());
                        leading = now.leads.then(|| self.begin(now.term));
                    }
                }
                Some((leading, completed)) = next_completed(&mut leading) => match completed {
                    Completed::ColdStart => leading.cold_start = None,
                    Completed::Entry((entry, Ok(()))) => leading.engine.entry_applied(&entry, Clock::now()),
                    Completed::Entry((entry, Err(Rejection::LeaseExpired))) => {
                        leading.engine.entry_refused(&entry);
                        if is_injected("close-streams-at-a-rejection") {
                            leading.streams = Streams::default();
                        }
                    }
                    // The entry stays in flight, so no read that waits for it is answered in this term.
                    Completed::Entry((_, Err(Rejection::TermEnding))) => leading.engine.cannot_propose(),
                    Completed::Confirmation(answer) => self.answer(leading, answer),
                },
                _ = expiry.tick() => {
                    self.sample_replica_lag();
                    if let Some(leading) = &mut leading {
                        self.check_disk_space(&leading.streams);
                        self.start_lease_wait(leading);
                        self.expire(leading);
                        match leading.engine.next_expiry() {
                            EXPIRY_PERIOD_MAX => expiry.reset_at(next_with_others(EXPIRY_PERIOD_MAX)),
                            sooner => expiry.reset_after(sooner),
                        }
                    } else {
                        expiry.reset_at(next_with_others(FOLLOWER_SAMPLE_INTERVAL));
                    }
                }
                _ = reaping.tick() => {
                    if let Some(leading) = &mut leading {
                        let era_clocks = self.leader.session_changes().stamps().era_clocks(Clock::now());
                        reaping.reset_after(leading.engine.reap(&era_clocks, &*self.replica));
                    }
                }
                () = &mut backlog, if leading.is_some() => {
                    if let Some(leading) = &mut leading {
                        backlog.set(tokio::time::sleep(leading.engine.reap_backlog(&*self.replica)));
                    }
                }
                Some(event) = self.queue.0.recv() => {
                    self.take(event, leading.as_mut());
                    // Drain the queue, so that all waiting events share the next entry and the next confirmation.
                    while let Ok(event) = self.queue.0.try_recv() {
                        self.take(event, leading.as_mut());
                    }
                }
            }
        }
        self.end(leading);
    }

    fn begin(&self, term: u64) -> Leading {
        info!(term, "became leader");
        self.leader.session_changes().begin(term);
        let settings = LeaderSettings {
            member: self.member,
            term,
            lease: self.timing.lease(),
            slow_commit: self.timing.slow_commit(),
            reap_period: self.reap_period,
        };
        Leading {
            engine: LeaderEngine::new(settings),
            streams: Streams::default(),
            cold_start: self.cold_start.is_needed().then(|| self.cold_start.clone().run(term).boxed()),
            in_flight: FuturesOrdered::new(),
            confirmations: FuturesOrdered::new(),
            confirming_since: Clock::now(),
            applied: self.replica.applied(),
            renewed_at: None,
            lease_wait_started: false,
            expiry_log: ExpiryLog::new(),
        }
    }

    fn end(&self, leading: Option<Leading>) {
        if let Some(leading) = leading {
            info!(term = leading.engine.term(), "no longer leader");
            self.leader.session_changes().end();
        }
    }

    /// Handles an event. A follower drops it, which closes a new stream, so its member looks for the leader again.
    fn take(&self, event: Event, leading: Option<&mut Leading>) {
        let Some(Leading { engine, streams, .. }) = leading else { return };
        match event {
            Event::Opened { stream, from, answers } => streams.open(stream, from, answers),
            Event::Closed { stream } => {
                streams.end(stream);
                engine.drop_stream(stream);
            }
            Event::Frame { stream, frame } => {
                let Some(from) = streams.heard(stream, &frame) else { return };
                if let Some(commands) = hook(&ON_FRAME) {
                    engine.propose_own(engine.term(), self.replica.read(commands));
                }
                if let Err(reason) = engine.take_frame(stream, from, frame, Clock::now(), &*self.replica) {
                    error!(
                        member = %from.member, %reason,
                        "invalid frame from peer; closing the stream (check that the members run compatible versions, \
                         and report a bug if they do)"
                    );
                    streams.end(stream);
                    engine.drop_stream(stream);
                }
            }
            Event::Own { term, ops, taken } => {
                if engine.propose_own(term, ops) {
                    // A caller that was cancelled sees the result when the commands are applied.
                    let _ = taken.send(());
                } else {
                    debug!(term, "dropping internal proposals: this member is not the leader in their term");
                }
            }
            Event::Hold(hold, _has_begun) => engine.hold(Clock::now() + hold),
        }
    }

    fn end_sessions(&self, Leading { engine, .. }: &mut Leading) {
        let changes = self.leader.session_changes();
        // Read the position first. The apply task publishes it after `some_are_ending`, which is thus up to date.
        engine.own_applied_below(changes.next_of_leader());
        engine.end_sessions(changes.some_are_ending(), &*self.replica);
    }

    /// Submits the waiting proposals to Raft, in as many entries as may be in flight.
    async fn propose(&self, Leading { engine, in_flight, cold_start, .. }: &mut Leading) {
        while engine.may_propose(self.followers.is_far()) {
            let next =
                engine.next_entry(Clock::now(), Clock::wall_ms(), self.disks.writes_open() && cold_start.is_none());
            let Some(Entry { batch, in_flight: entry, spans }) = next else { return };
            let (responder, end) = OneshotResponder::<Types, ClientWriteResult<Types>>::new_pair();
            if let Err(fatal) = self.raft.client_write_ff(BatchBytes(batch.finish()), Some(responder)).await {
                // Raft has stopped, so `leader_watch` shuts this member down.
                warn!(
                    %fatal,
                    "failed to submit a proposal to Raft; this member is stopping, so check the log for a fatal error"
                );
                return engine.cannot_propose();
            }
            let end = async move {
                let _open = spans;
                let end = match end.await {
                    Ok(Ok(_applied)) => Ok(()),
                    Ok(Err(ClientWriteError::ForwardToLeader(refused)))
                        if refused.reason == ForwardReason::LeaseExpired =>
                    {
                        Err(Rejection::LeaseExpired)
                    }
                    Ok(Err(_)) | Err(_) => Err(Rejection::TermEnding),
                };
                (entry, end)
            };
            in_flight.push_back(end.boxed());
        }
    }

    /// Responds to the reads that a confirmation or the read lease covers, and renews the lease if it is running out.
    async fn answer_reads(&self, leading: &mut Leading) {
        // Read the applied index before checking the lease. Afterwards, a new leader could have committed more.
        let applied = leading.applied.borrow().log_index;
        if leading.engine.could_use_lease(Clock::now()) {
            let until = self.lease_until(leading.engine.term());
            let now = Clock::now();
            if let Some(until) = until.filter(|until| *until > now || is_injected("trust-an-expired-lease")) {
                leading.engine.trust_lease();
                let lasts = self.timing.vote_promise();
                let is_renewed = leading.renewed_at.is_some_and(|at| now.since(at) < lasts / 4);
                if until.since(now) < lasts / 2 && !is_renewed {
                    leading.renewed_at = Some(now);
                    // If Raft has stopped, `leader_watch` shuts this member down.
                    _ = self.raft.trigger().heartbeat().await;
                }
            }
        }
        let answers = leading.engine.answer_reads(applied, self.followers.refuses_writes());
        send(leading, answers);
    }

    /// Reports a durable entry to the members with proposals in flight, so that they can commit them early.
    fn announce_durable(&self, Leading { engine, streams, .. }: &mut Leading, stored: EntryId) {
        if stored.term != engine.term() {
            return;
        }
        let frame = peer::LeaderFrame {
            stored: Some(log_id_to_proto(&log_id_of(stored.term, stored.index))),
            writes_refused: self.followers.refuses_writes(),
            ..Default::default()
        };
        for stream in engine.allow_early_commits(self.voters(), Clock::now()) {
            streams.tell(stream, self.member, frame.clone());
        }
    }

    /// The end of the read lease, before which no other member can become the leader.
    fn lease_until(&self, term: u64) -> Option<Moment> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        self.followers.lease_until(term, self.member, metrics.membership_config.membership().get_joint_config())
    }

    /// Starts a quorum confirmation of leadership, if any request is waiting for one.
    fn confirm(&self, Leading { engine, confirmations, confirming_since, .. }: &mut Leading) {
        // Waiting for a fast confirmation batches the requests. Waiting for a slow one would double their latency.
        let is_slow =
            !confirmations.is_empty() && Clock::now().since(*confirming_since) >= self.timing.keepalive_spacing();
        let in_flight_max = if is_slow { CONFIRMATIONS_MAX } else { 1 };
        let Some(Confirmation { later, once_applied }) = engine.next_confirmation(in_flight_max) else { return };
        let raft = self.raft.clone();
        let followers = self.followers.clone();
        let leader = self.member;
        let timeout = self.timing.give_up();
        let mut applied = once_applied.then(|| self.replica.applied());
        let delay = later.then(|| self.timing.retry());
        let answer = async move {
            // Even a sleep of zero would wait for the timer's next millisecond.
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
            let since = Clock::now();
            let read_index = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout);
            let confirmed = raft.get_read_linearizer(read_index).await;
            let confirmed = confirmed.map_err(|error| Unconfirmed(error.to_string()))?;
            let voters = raft.metrics().borrow_watched().membership_config.membership().get_joint_config().clone();
            let majority = tokio::time::timeout(timeout, followers.majority_since(since, leader, &voters)).await;
            majority.map_err(|_elapsed| Unconfirmed("timed out waiting for a quorum to confirm leadership".into()))?;
            // The read index is the commit index, or the first entry of the term if that is later.
            let index = confirmed.read_log_id().index();
            if let Some(applied) = &mut applied {
                let _ = applied.wait_for(|applied| applied.log_index >= index).await;
            }
            Ok(index)
        };
        confirmations.push_back(answer.boxed());
        *confirming_since = Clock::now();
    }

    fn answer(&self, leading: &mut Leading, answer: Result<u64, Unconfirmed>) {
        let engine = &mut leading.engine;
        let commit_index = match answer {
            Ok(commit_index) => commit_index,
            Err(Unconfirmed(reason)) => {
                debug!(term = engine.term(), reason, "failed to confirm leadership with a quorum");
                return engine.not_confirmed();
            }
        };
        self.check_disk_space(&leading.streams);
        let Confirmed { is_first, answers } =
            engine.confirmed(commit_index, self.followers.refuses_writes(), Clock::now(), &*self.replica);
        if is_first {
            let last = self.replica.read(Tree::zxid);
            self.leader.session_changes().stamps().lead_from(last, Clock::wall_ms(), Clock::now());
        }
        send(leading, answers);
    }

    /// Updates whether writes are rejected because too few members have free disk space.
    fn check_disk_space(&self, streams: &Streams) {
        let refuse = self.free_space.refuses_writes(self.member, streams.disks_low(), self.voters());
        self.followers.refuse_writes(refuse);
    }

    fn voters(&self) -> usize {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().count().max(1)
    }

    /// Samples whether this replica is current. Only then do the timestamps that it applies reveal the leader's clock.
    fn sample_replica_lag(&self) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.cluster_committed.filter(|_| metrics.current_leader.is_some());
        let [committed, applied] = [committed, metrics.last_applied].map(|entry| entry.map(|entry| entry.index));
        self.leader.session_changes().stamps().look(committed, applied, Clock::now());
    }

    /// Keeps restarting the wait for a previous ensemble's leases until this one accepts writes. Surviving members of
    /// the previous ensemble stop only then, so they may renew leases until that point.
    fn start_lease_wait(&self, Leading { engine, lease_wait_started, .. }: &mut Leading) {
        if !*lease_wait_started {
            let restarted = engine.restart_lease_wait(self.session_timeout_max, Clock::now(), &*self.replica);
            *lease_wait_started = restarted && self.disks.writes_open();
        }
    }

    fn expire(&self, Leading { engine, expiry_log, .. }: &mut Leading) {
        let changed = self.leader.session_changes().take();
        let overdue = engine.expire(changed, self.silent_for(), Clock::now(), &*self.replica);
        expiry_log.record(&overdue, &self.replica);
    }

    /// Whether openraft would probably reject an entry. Waiting for the next acknowledgement is faster than the
    /// confirmation that follows a rejection.
    fn has_lease_lapsed(&self) -> bool {
        let acked = self.raft.metrics().borrow_watched().last_quorum_acked;
        acked.is_some_and(|acked| acked.elapsed() >= self.timing.lease()) && self.voters() > 1
    }

    /// The time since a quorum last responded to this leader.
    fn silent_for(&self) -> Option<Duration> {
        if self.voters() == 1 {
            return Some(Duration::ZERO);
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_quorum_acked.map(|acked| acked.elapsed())
    }
}

fn send(Leading { engine, streams, .. }: &mut Leading, answers: Vec<(StreamId, peer::LeaderFrame)>) {
    for (stream, frame) in answers {
        if streams.answer(stream, frame) {
            engine.drop_stream(stream);
        }
    }
}

/// Waits for the next completion. Returns `None` if none is in flight. Cancel safe.
async fn next_completed(leading: &mut Option<Leading>) -> Option<(&mut Leading, Completed)> {
    let leading = leading.as_mut()?;
    let completed = tokio::select! {
        biased;
        Some(end) = leading.in_flight.next() => Completed::Entry(end),
        Some(answer) = leading.confirmations.next() => Completed::Confirmation(answer),
        Some(()) = OptionFuture::from(leading.cold_start.as_mut()) => Completed::ColdStart,
        else => return None,
    };
    Some((leading, completed))
}
