//! What only the leader does, in one task, so that proposals, touches and the end of sessions have one order.
//!
//! It decides nothing: it tells [`LeaderEngine`] what happened, and carries out what that says.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use openraft::{
    Instant as _, ReadPolicy, async_runtime::watch::WatchReceiver, impls::OneshotResponder, raft::ClientWriteResult,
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
    engine::{
        Confirmation, Confirmed, EXPIRY_PERIOD_MAX, Entry, EntryInFlight, LeaderEngine, LeaderSettings, Overdue,
        ReadTree,
    },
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
    injection::is_injected,
    replica::{AppliedTo, Replica},
    storage::EntryId,
};

/// Of the sessions that end at the same time, so many are named in the log; the rest are counted.
const EXPIRED_NAMED_MAX: usize = 100;

/// How often a member that does not lead looks at the clocks that stamp the log.
const LOG_LOOKED_AT_EVERY: Duration = Duration::from_secs(1);

/// The leader's task: idle on members that do not lead.
pub(crate) struct LeaderTask {
    pub(crate) member: MemberId,
    pub(crate) raft: Raft,
    pub(crate) replica: Arc<Replica>,
    pub(crate) disks: Arc<RegisteredDisks>,
    pub(crate) followers: Arc<HeartbeatQuorum>,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) leader: LeaderHandle,
    pub(crate) queue: LeaderQueue,
    /// The last entry on this disk.
    pub(crate) stored: watch::Receiver<Option<EntryId>>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) timing: Timing,
    pub(crate) reap_period: Duration,
    pub(crate) session_timeout_max: Duration,
}

/// What there is only while this member leads.
struct Leading {
    engine: LeaderEngine,
    streams: Streams,
    in_flight: FuturesUnordered<BoxFuture<'static, EntryEnd>>,
    confirmation: Option<BoxFuture<'static, Result<u64, Unconfirmed>>>,
    applied: watch::Receiver<AppliedTo>,
    /// When the lease was last asked for by itself.
    renewed_at: Option<Moment>,
    /// Whether the wait for the leases of a previous ensemble is running or over.
    lease_wait_started: bool,
}

/// Something under way came to its end.
enum Turn {
    Entry(EntryEnd),
    Confirmation(Result<u64, Unconfirmed>),
}

/// What became of an entry: applied, or refused for this reason.
type EntryEnd = (EntryInFlight, Result<(), String>);

/// No majority stood behind this leader.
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
        reaping.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut backlog = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        self.leadership.mark_changed();
        loop {
            if let Some(leading) = &mut leading {
                self.end_sessions(leading);
                self.propose(leading).await;
                self.answer_reads(leading).await;
                self.confirm(leading);
            }
            let tells_of_disk = leading.is_some() && self.followers.is_far();
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Ok(()) = self.stored.changed(), if tells_of_disk => {
                    let stored = *self.stored.borrow_and_update();
                    if let (Some(leading), Some(stored)) = (&leading, stored) {
                        self.tell_of_disk(leading, stored);
                    }
                }
                // The sender lives as long as the ensemble, which stops this task first.
                Ok(()) = self.leadership.changed() => {
                    let now = *self.leadership.borrow_and_update();
                    if leading.as_ref().map(|leading| leading.engine.term()) != now.leads.then_some(now.term) {
                        self.end(leading.take());
                        leading = now.leads.then(|| self.begin(now.term));
                    }
                }
                Some((leading, turn)) = next_turn(&mut leading) => match turn {
                    Turn::Entry((entry, Ok(()))) => leading.engine.entry_applied(&entry),
                    Turn::Entry((entry, Err(reason))) => {
                        if leading.engine.entry_refused(&entry) {
                            debug!(
                                term = leading.engine.term(), reason,
                                "log entry was rejected; members will resend their proposals"
                            );
                            leading.streams.end_all();
                        }
                    }
                    Turn::Confirmation(answer) => self.answer(leading, answer),
                },
                _ = expiry.tick() => {
                    self.look_at_the_log();
                    if let Some(leading) = &mut leading {
                        self.look_at_disks(&leading.streams);
                        self.start_lease_wait(leading);
                        self.expire(leading);
                        match leading.engine.next_expiry() {
                            EXPIRY_PERIOD_MAX => expiry.reset_at(next_with_others(EXPIRY_PERIOD_MAX)),
                            sooner => expiry.reset_after(sooner),
                        }
                    } else {
                        expiry.reset_at(next_with_others(LOG_LOOKED_AT_EVERY));
                    }
                }
                _ = reaping.tick() => {
                    if let Some(leading) = &mut leading {
                        let lateness = self.leader.session_changes().stamps().lateness(Clock::now());
                        reaping.reset_after(leading.engine.reap(&lateness, &*self.replica));
                    }
                }
                () = &mut backlog, if leading.is_some() => {
                    if let Some(leading) = &mut leading {
                        backlog.set(tokio::time::sleep(leading.engine.reap_backlog(&*self.replica)));
                    }
                }
                Some(event) = self.queue.0.recv() => {
                    self.take(event, leading.as_mut());
                    // All that has come shares the next entry and the next confirmation.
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
        let settings =
            LeaderSettings { member: self.member, term, lease: self.timing.lease(), reap_period: self.reap_period };
        Leading {
            engine: LeaderEngine::new(settings),
            streams: Streams::default(),
            in_flight: FuturesUnordered::new(),
            confirmation: None,
            applied: self.replica.applied(),
            renewed_at: None,
            lease_wait_started: false,
        }
    }

    fn end(&self, leading: Option<Leading>) {
        if let Some(leading) = leading {
            info!(term = leading.engine.term(), "no longer leader");
            self.leader.session_changes().end();
        }
    }

    /// Without a leader, answers are dropped with the event, which ends the stream: its member looks for the leader again.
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
                    // Whoever gave up waiting finds out when it is applied.
                    let _ = taken.send(());
                } else {
                    debug!(term, "dropping internal proposals: this member is not the leader in their term");
                }
            }
            Event::Hold(hold) => engine.hold(Clock::now() + hold),
        }
    }

    fn end_sessions(&self, Leading { engine, .. }: &mut Leading) {
        let changes = self.leader.session_changes();
        // In this order: the applier tells of sessions that are ending first.
        engine.own_applied_below(changes.next_of_leader());
        engine.end_sessions(changes.some_are_ending(), &*self.replica);
    }

    /// Hands to Raft what waits, in as many entries as may be in flight.
    async fn propose(&self, Leading { engine, in_flight, .. }: &mut Leading) {
        while engine.may_propose(self.followers.is_far()) {
            let next = engine.next_entry(Clock::now(), Clock::wall_ms(), self.disks.writes_open());
            let Some(Entry { batch, in_flight: entry, spans }) = next else { return };
            let (responder, end) = OneshotResponder::<Types, ClientWriteResult<Types>>::new_pair();
            if let Err(fatal) = self.raft.client_write_ff(BatchBytes(batch.finish()), Some(responder)).await {
                // The core has ended; whoever follows it ends this member.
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
                    Ok(Err(refused)) => Err(refused.to_string()),
                    Err(_dropped) => Err("Raft has stopped".into()),
                };
                (entry, end)
            };
            in_flight.push(end.boxed());
        }
    }

    /// Answers the reads for which it is known that nobody else leads, or for which the lease says it.
    async fn answer_reads(&self, leading: &mut Leading) {
        // Before the lease is looked at: a later leader may have committed more since.
        let applied = leading.applied.borrow().log_index;
        if leading.engine.could_use_lease() {
            let until = self.lease_until(leading.engine.term());
            let now = Clock::now();
            if let Some(until) = until.filter(|until| *until > now || is_injected("trust-an-expired-lease")) {
                leading.engine.trust_lease();
                let lasts = self.timing.vote_promise();
                let is_renewed = leading.renewed_at.is_some_and(|at| now.since(at) < lasts / 4);
                if until.since(now) < lasts / 2 && !is_renewed {
                    leading.renewed_at = Some(now);
                    // Whoever follows the core ends this member.
                    _ = self.raft.trigger().heartbeat().await;
                }
            }
        }
        let answers = leading.engine.answer_reads(applied, self.followers.refuses_writes());
        send(leading, answers);
    }

    /// With that, a member may know earlier than this leader that what it proposed is committed.
    fn tell_of_disk(&self, Leading { engine, streams, .. }: &Leading, stored: EntryId) {
        if stored.term != engine.term() {
            return;
        }
        let frame = peer::LeaderFrame {
            stored: Some(log_id_to_proto(&log_id_of(stored.term, stored.index))),
            writes_refused: self.followers.refuses_writes(),
            ..Default::default()
        };
        for stream in engine.streams_in_flight() {
            streams.tell(stream, self.member, frame.clone());
        }
    }

    /// Until when nobody else can lead.
    fn lease_until(&self, term: u64) -> Option<Moment> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        self.followers.lease_until(term, self.member, metrics.membership_config.membership().get_joint_config())
    }

    /// Asks a majority whether this member still leads, if somebody waits to know.
    fn confirm(&self, Leading { engine, confirmation, .. }: &mut Leading) {
        let Some(Confirmation { later, once_applied }) = engine.next_confirmation() else { return };
        let (raft, followers, leader) = (self.raft.clone(), self.followers.clone(), self.member);
        let patience = self.timing.call_timeout();
        let mut applied = once_applied.then(|| self.replica.applied());
        let delay = later.then(|| self.timing.retry());
        let answer = async move {
            // A sleep of nothing would still take until the timer's next millisecond.
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
            let since = Clock::now();
            let confirmed = raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
            let confirmed = confirmed.map_err(|error| Unconfirmed(error.to_string()))?;
            let voters = raft.metrics().borrow_watched().membership_config.membership().get_joint_config().clone();
            let majority = tokio::time::timeout(patience, followers.majority_since(since, leader, &voters)).await;
            majority.map_err(|_elapsed| Unconfirmed("timed out waiting for a quorum to confirm leadership".into()))?;
            // The read index is the commit index, but not below the first entry of the term.
            let index = confirmed.read_log_id().index();
            if let Some(applied) = &mut applied {
                let _ = applied.wait_for(|applied| applied.log_index >= index).await;
            }
            Ok(index)
        };
        *confirmation = Some(answer.boxed());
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
        self.look_at_disks(&leading.streams);
        let Confirmed { is_first, answers } =
            engine.confirmed(commit_index, self.followers.refuses_writes(), Clock::now(), &*self.replica);
        if is_first {
            let last = self.replica.read(Tree::zxid);
            self.leader.session_changes().stamps().lead_from(last, Clock::wall_ms(), Clock::now());
        }
        send(leading, answers);
    }

    /// Whether too few members have room on their disks for writes to go on.
    fn look_at_disks(&self, streams: &Streams) {
        let refuse = self.free_space.refuses_writes(self.member, streams.disks_low(), self.voters());
        self.followers.refuse_writes(refuse);
    }

    fn voters(&self) -> usize {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().count().max(1)
    }

    /// The stamps of a member that keeps up tell of the clocks, whoever leads.
    fn look_at_the_log(&self) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.cluster_committed.filter(|_| metrics.current_leader.is_some());
        let [committed, applied] = [committed, metrics.last_applied].map(|entry| entry.map(|entry| entry.index));
        self.leader.session_changes().stamps().look(committed, applied, Clock::now());
    }

    /// Restarts the wait for the leases of a previous ensemble until this one accepts writes. Members of the previous ensemble that
    /// still run stop only then, so they may renew leases until then.
    fn start_lease_wait(&self, Leading { engine, lease_wait_started, .. }: &mut Leading) {
        if !*lease_wait_started {
            let restarted = engine.restart_lease_wait(self.session_timeout_max, Clock::now(), &*self.replica);
            *lease_wait_started = restarted && self.disks.writes_open();
        }
    }

    fn expire(&self, Leading { engine, .. }: &mut Leading) {
        let changed = self.leader.session_changes().take();
        let overdue = engine.expire(changed, self.silent_for(), Clock::now(), &*self.replica);
        for Overdue { session, attachment } in overdue.iter().take(EXPIRED_NAMED_MAX) {
            info!(%session, attachment, "expiring session: no keepalive within its timeout");
        }
        if overdue.len() > EXPIRED_NAMED_MAX {
            let sessions = overdue.len();
            info!(
                sessions,
                "expiring sessions: no keepalive within their timeouts; only the first ones are logged individually"
            );
        }
    }

    /// How long ago a majority last answered this leader.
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

/// What happens next to what is under way. Never resolves when nothing is. Cancel safe: all of it stays.
async fn next_turn(leading: &mut Option<Leading>) -> Option<(&mut Leading, Turn)> {
    let Some(leading) = leading else { return std::future::pending().await };
    let Leading { in_flight, confirmation, .. } = leading;
    let confirmed = async {
        match confirmation {
            Some(answer) => answer.await,
            None => std::future::pending().await,
        }
    };
    let turn = tokio::select! {
        biased;
        Some(end) = in_flight.next() => Turn::Entry(end),
        answer = confirmed => Turn::Confirmation(answer),
    };
    if matches!(turn, Turn::Confirmation(_)) {
        leading.confirmation = None;
    }
    Some((leading, turn))
}
