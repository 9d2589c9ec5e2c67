//! The task that keeps a client's session: finds a member, attaches, reads what it sends, keeps the lease.
//!
//! One task a client. Everything it takes in is handled at once, in the order of the stream; it waits for
//! nobody. It ends when the client is closed, or when the session is lost and there is to be no other.
//!
//! **Lease.** A heartbeat goes out whenever the last one is a fifth of the timeout old, on a busy stream too,
//! because only answers to heartbeats and attachments are promises: so more than half of the timeout is left for the
//! others to elect a leader when a member dies. A member that has proved nothing for two
//! thirds is left for another. When the lease has run out the session is lost by our own word, and before the
//! next one is opened the old one is closed for good: whatever it had sent can have no effect after that.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use quorate_proto::v1::{self, goodbye, reply, request::Op, server_item::Item};
use quorate_tls::Connector;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::{
    core::Core,
    near::{self, Probe},
    outbox::{Entry, Settled, Shut, Waiter},
    session::SessionView,
    state::{ChangeReason, SessionState},
    transport::{self, Connection, Failure, Incoming},
    watches,
};
use crate::{
    authorization::Authorization,
    clock::BootInstant,
    endpoints::Seed,
    error::{LostReason, Result},
    operations::{op, stat::SessionId},
    retry::Delays,
};

/// People are told at most this often that no member serves this client.
const COMPLAINT_PERIOD: Duration = Duration::from_secs(10);

/// Each leaves the lease a little shorter than the whole.
const HEARTBEATS_PER_TIMEOUT: u32 = 5;

/// A member that leaves takes a client that comes back for one that knows no other, and waits for it. So a client with a
/// fallback looks only elsewhere for this long, which is less than the member waits for it to come back.
const STAYS_AWAY_FOR: Duration = Duration::from_secs(1);

/// A preferred member that says it serves and does not keep the session is tried ever more rarely, down to this.
const RETURN_AFTER_MAX: Duration = Duration::from_secs(60);

/// Who the client says it is, again on every stream.
#[derive(Clone)]
pub(crate) struct Credential {
    pub(crate) scheme: String,
    pub(crate) secret: Vec<u8>,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credential").field("scheme", &self.scheme).finish_non_exhaustive()
    }
}

/// What the link needs to know, apart from what it shares.
#[derive(Debug, Clone)]
pub(crate) struct LinkOptions {
    pub(crate) session_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) credentials: Vec<Credential>,
    pub(crate) client_name: String,
    pub(crate) single_session: bool,
    pub(crate) one_ensemble: bool,
    /// Set if an endpoint wants TLS.
    pub(crate) tls: Option<Arc<Connector>>,
    pub(crate) authorization: Authorization,
}

/// Starts the task.
pub(crate) fn start(core: &Arc<Core>, options: LinkOptions) {
    let session_timeout = options.session_timeout;
    let delays = core.retry.endless(options.session_timeout / 8).delays();
    let link = Link {
        core: core.clone(),
        options,
        attached: None,
        unburied: None,
        seen_zxid: 0,
        ensemble_id: 0,
        heard: Heard::default(),
        avoided: None,
        sent_away_at: None,
        return_after: near::ASKED_EVERY,
        died_young: false,
        delays,
        complained_at: None,
        answers: Vec::new(),
    };
    core.own_tasks.spawn_on(link.run(), core.runtime.own());
    if core.runtime.is_named() {
        core.own_tasks.spawn_on(keep_time(core.clone(), session_timeout), core.runtime.shared());
    }
}

/// Answers what has waited too long also where nobody runs the runtime that the user has named.
async fn keep_time(core: Arc<Core>, session_timeout: Duration) {
    let mut ticks = ticks(session_timeout);
    while core.stop.run_until_cancelled(ticks.tick()).await.is_some() {
        core.outbox.sweep(core.request_timeout);
    }
}

/// How often the time is looked at.
fn ticks(session_timeout: Duration) -> Interval {
    let period = (session_timeout / 12).clamp(Duration::from_millis(1), Duration::from_millis(500));
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

struct Link {
    core: Arc<Core>,
    options: LinkOptions,
    /// The session, whether a stream is open or not.
    attached: Option<Attached>,
    /// A session that was given up by our own word and may still live in the ensemble.
    unburied: Option<v1::SessionKey>,
    /// The greatest zxid ever shown to this client, over all its sessions with this ensemble.
    seen_zxid: u64,
    /// Which one that is; 0 as long as no member has said so.
    ensemble_id: u64,
    /// Who has answered since the last pause.
    heard: Heard,
    /// The member that was left last: tried after the others.
    avoided: Option<SocketAddr>,
    /// When a member has sent a client with a fallback away, for as long as that counts.
    sent_away_at: Option<Instant>,
    /// So long the session stays with the fallback at least.
    return_after: Duration,
    /// Whether the last stream proved nothing: then the next attempt waits.
    died_young: bool,
    delays: Delays,
    /// When people were last told that no member serves this client.
    complained_at: Option<Instant>,
    /// Kept for its capacity.
    answers: Vec<(Entry, v1::Reply)>,
}

/// Members that have answered without taking the session up.
#[derive(Debug, Default)]
struct Heard {
    /// One of another ensemble.
    others: bool,
    /// One that may belong to ours.
    ours: bool,
}

struct Attached {
    key: v1::SessionKey,
    view: SessionView,
}

/// A stream on which the session is attached.
struct Stream {
    incoming: Incoming,
    address: SocketAddr,
    /// Whether other members are preferred to this one.
    is_fallback: bool,
    /// The last time a heartbeat was due.
    heartbeat_at: BootInstant,
    /// When the last promise was asked for that was given.
    proven_at: BootInstant,
}

/// Why there is no stream.
#[derive(Debug)]
enum Ended {
    /// The session may live on: look for a member.
    Broken(ChangeReason, String),
    Lost(LostReason),
    /// The session was closed by us.
    Closed,
    /// Everything ends, whatever is open.
    Stop,
}

/// However the task ends: by itself, by a panic, or with a runtime that its user has named and that has ended.
impl Drop for Link {
    fn drop(&mut self) {
        self.core.finish();
    }
}

impl Link {
    async fn run(mut self) {
        loop {
            let ended = match self.open().await {
                Ok(stream) => self.serve(stream).await,
                Err(ended) => ended,
            };
            match ended {
                Ended::Broken(reason, message) => self.suspend(reason, &message),
                Ended::Lost(reason) => {
                    if !self.lose(reason) {
                        return;
                    }
                }
                Ended::Closed | Ended::Stop => return,
            }
        }
    }

    /// The stream is gone and the session lives on.
    fn suspend(&mut self, reason: ChangeReason, message: &str) {
        self.core.outbox.end_stream();
        let Some(attached) = &self.attached else { return };
        let session = attached.view.id();
        if reason == ChangeReason::Returning {
            tracing::info!(%session, reason = message, "session moves");
        } else {
            tracing::warn!(%session, reason = message, "session suspended");
        }
        if reason == ChangeReason::MemberLeft && self.core.endpoints.has_fallback() {
            self.sent_away_at = Some(Instant::now());
        }
        let since = self.core.clock.now();
        self.core.states.push(SessionState::Suspended { session, since }, reason);
    }

    /// The session is gone. Whether there is to be another.
    fn lose(&mut self, reason: LostReason) -> bool {
        let other_ensemble = reason == LostReason::OtherEnsemble;
        let last =
            self.options.single_session || reason == LostReason::Auth || other_ensemble && self.options.one_ensemble;
        self.end_session(reason, last.then_some(Shut::Lost(reason)));
        if let Some(attached) = self.attached.take() {
            tracing::warn!(session = %attached.view.id(), %reason, "session lost");
            if reason != LostReason::SessionExpired {
                self.unburied = Some(attached.key);
            }
        }
        if other_ensemble {
            tracing::warn!(
                was = format_args!("{:016x}", self.ensemble_id),
                "the members that answer are another ensemble"
            );
            (self.unburied, self.seen_zxid, self.ensemble_id) = (None, 0, 0);
            self.core.watches.forget();
        }
        self.core.states.push(SessionState::Lost { reason }, ChangeReason::Lost(reason));
        self.core.metrics.count("quorate.session.lost", &[("reason", reason.name())]);
        if !last {
            self.core.states.push(SessionState::Connecting, ChangeReason::Reopening);
        }
        !last
    }

    /// Holders know first, then those who wait for answers, then those who follow the state.
    fn end_session(&self, reason: LostReason, shut: Option<Shut>) {
        self.core.outbox.lose_session(reason, shut, || {
            if let Some(attached) = &self.attached {
                attached.view.lose(reason);
            }
        });
    }

    /// Attaches the session, or a new one, at some member.
    async fn open(&mut self) -> Result<Stream, Ended> {
        if self.died_young {
            self.pause().await?;
        }
        loop {
            if let Some(stream) = self.try_all().await? {
                return Ok(stream);
            }
            self.sent_away_at.take_if(|at| at.elapsed() >= STAYS_AWAY_FOR);
            // One stray member is no reason to give up a session that others may still take up.
            let heard = std::mem::take(&mut self.heard);
            if heard.others && !(heard.ours && self.attached.is_some()) {
                return Err(Ended::Lost(LostReason::OtherEnsemble));
            }
            self.pause().await?;
        }
    }

    /// One round: a preferred member that says it serves, the others, the preferred ones whatever they say, and last the
    /// one that was left.
    async fn try_all(&mut self) -> Result<Option<Stream>, Ended> {
        let core = self.core.clone();
        let mut tried = None;
        if core.endpoints.has_fallback()
            && let Some((seed, address)) = self.attend(self.probe().find(&core.endpoints, self.avoided)).await?
        {
            tried = Some(address);
            if let Some(stream) = self.try_member(&seed, address).await? {
                return Ok(Some(stream));
            }
        }
        let mut seeds = core.endpoints.shuffled();
        seeds.sort_by_key(|seed| core.endpoints.is_preferred(seed));
        let mut last = None;
        for seed in seeds {
            for address in self.resolve(&seed).await? {
                if Some(address) == self.avoided {
                    last = Some((seed.clone(), address));
                } else if Some(address) != tried
                    && let Some(stream) = self.try_if_promising(&seed, address).await?
                {
                    return Ok(Some(stream));
                }
            }
        }
        match last {
            Some((seed, address)) => self.try_if_promising(&seed, address).await,
            None => Ok(None),
        }
    }

    /// None where the name cannot be resolved.
    async fn resolve(&mut self, seed: &Seed) -> Result<Vec<SocketAddr>, Ended> {
        let resolve = tokio::time::timeout(self.options.connect_timeout, seed.resolve());
        let reason = match self.attend(resolve).await? {
            Ok(Ok(addresses)) => return Ok(addresses),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the name was not resolved in time".into(),
        };
        self.failed(&seed.to_string(), Failure::Unreachable(reason));
        Ok(Vec::new())
    }

    /// With a fallback, passes over a member that leaves, under whichever address, and a preferred one that would use up
    /// the session's time by hanging.
    async fn try_if_promising(&mut self, seed: &Seed, address: SocketAddr) -> Result<Option<Stream>, Ended> {
        let must_be_ready = self.sent_away_at.is_some();
        if self.attached.is_some() && (must_be_ready || self.core.endpoints.is_preferred(seed)) {
            let is_ready = self.attend(self.probe().is_ready(seed, address)).await?;
            if is_ready.is_none_or(|is_ready| must_be_ready && !is_ready) {
                self.heard.ours |= is_ready.is_some();
                self.failed(&address.to_string(), Failure::Unreachable("it does not say that it serves".into()));
                return Ok(None);
            }
        }
        self.try_member(seed, address).await
    }

    fn probe(&self) -> Probe<'_> {
        Probe::new(&self.options, self.timeout())
    }

    async fn pause(&mut self) -> Result<(), Ended> {
        let delay = self.delays.next_delay().expect("these delays do not end");
        self.attend(tokio::time::sleep(delay)).await
    }

    fn failed(&mut self, member: &str, failure: Failure) {
        let message = failure.to_string();
        // A member that is away is an everyday matter; a search that goes on is not.
        if self.complained_at.is_some_and(|at| at.elapsed() < COMPLAINT_PERIOD) {
            tracing::debug!(member, reason = message, "a member does not serve this client");
        } else {
            tracing::warn!(member, reason = message, "a member does not serve this client");
            self.complained_at = Some(Instant::now());
        }
        let trouble = match failure {
            Failure::Tls(_) | Failure::NotPermitted(_) => failure,
            _ => Failure::Unreachable(format!("{member}: {message}")),
        };
        *self.core.trouble.write() = Some(trouble);
    }

    /// Waits for `work`, and meanwhile keeps time: answers what has waited too long, and watches the lease.
    async fn attend<T>(&self, work: impl Future<Output = T>) -> Result<T, Ended> {
        let mut work = std::pin::pin!(work);
        let mut tick = ticks(self.timeout());
        loop {
            tokio::select! {
                biased;
                () = self.core.stop.cancelled() => return Err(Ended::Stop),
                done = &mut work => return Ok(done),
                _ = tick.tick() => {
                    self.core.outbox.sweep(self.core.request_timeout);
                    if self.attached.as_ref().is_some_and(|attached| !attached.view.is_live()) {
                        return Err(Ended::Lost(LostReason::LocalDeadline));
                    }
                }
            }
        }
    }

    fn timeout(&self) -> Duration {
        self.attached.as_ref().map_or(self.options.session_timeout, |attached| attached.view.negotiated_timeout())
    }

    /// One attempt at one address. `None` if it failed and others are worth trying.
    async fn try_member(&mut self, seed: &Seed, address: SocketAddr) -> Result<Option<Stream>, Ended> {
        let within = (self.timeout() / 3).max(Duration::from_millis(500));
        let connect_within = self.options.connect_timeout.min(within);
        let mut is_there = false;
        let attempt = async {
            let tls = self.options.tls.as_ref();
            let authorization = &self.options.authorization;
            let connection = Connection::open(seed, address, tls, authorization, connect_within).await?;
            is_there = true;
            if let Some(key) = &self.unburied {
                self.bury(&connection, key.clone()).await?;
            }
            self.attach(&connection).await
        };
        let buried = self.unburied.is_some();
        let is_preferred = self.core.endpoints.is_preferred(seed);
        // Time must be left to go back to the fallback.
        let attempt = tokio::time::timeout(if is_preferred { within } else { within + connect_within }, attempt);
        let failure = match self.attend(attempt).await? {
            Ok(Ok((incoming, asked_at, attached, rest))) => {
                if buried {
                    self.unburied = None;
                }
                let is_fallback = self.core.endpoints.has_fallback() && !is_preferred;
                let stream = Stream { incoming, address, is_fallback, heartbeat_at: asked_at, proven_at: asked_at };
                return self.attached(stream, attached, rest).map(Some);
            }
            Ok(Err(failure)) => failure,
            Err(_) => Failure::Unreachable("it did not answer in time".into()),
        };
        self.core.outbox.end_stream();
        if failure.is_other_ensemble() {
            self.heard.others = true;
        } else {
            self.heard.ours |= is_there;
        }
        if matches!(failure, Failure::NoSession(_)) && self.attached.is_some() {
            return Err(Ended::Lost(LostReason::SessionExpired));
        }
        self.failed(&address.to_string(), failure);
        Ok(None)
    }

    /// Asks for the session, or for a new one.
    async fn attach(
        &self,
        connection: &Connection,
    ) -> Result<(Incoming, BootInstant, v1::Attached, Vec<v1::ServerItem>), Failure> {
        let request = v1::AttachRequest {
            resume: self.attached.as_ref().map(|attached| attached.key.clone()),
            timeout_ms: self.options.session_timeout.as_millis() as u32,
            last_zxid: self.seen_zxid,
            client_name: self.options.client_name.clone(),
            ensemble_id: self.ensemble_id,
        };
        // Before the request leaves, so that the lease is never counted from too late.
        let asked_at = self.core.clock.now();
        let outgoing = self.core.outbox.begin_stream(request);
        let mut incoming = transport::attach(connection, outgoing).await?;
        let first = incoming.next().await?;
        let mut items = first.map(|frame| frame.items).unwrap_or_default().into_iter();
        match items.next().and_then(|item| item.item) {
            Some(Item::Attached(attached)) => Ok((incoming, asked_at, attached, items.collect())),
            Some(Item::Goodbye(goodbye)) => Err(match goodbye.reason() {
                goodbye::Reason::Expired | goodbye::Reason::Closed => Failure::NoSession(goodbye.message),
                _ => Failure::Unreachable(goodbye.message),
            }),
            Some(_) => Err(Failure::Protocol("its first word is not about the attachment".into())),
            None => Err(Failure::Unreachable("it ended the stream".into())),
        }
    }

    /// Closes a session that was given up: from then on nothing that it had sent can take effect.
    async fn bury(&self, connection: &Connection, key: v1::SessionKey) -> Result<(), Failure> {
        let attach = v1::AttachRequest {
            resume: Some(key),
            timeout_ms: self.options.session_timeout.as_millis() as u32,
            last_zxid: self.seen_zxid,
            client_name: self.options.client_name.clone(),
            ensemble_id: self.ensemble_id,
        };
        let close = v1::Request { seq: 1, op: Some(Op::Close(v1::CloseRequest {})), ..v1::Request::default() };
        let frame = v1::ClientFrame { attach: Some(attach), requests: vec![close] };
        let mut incoming = match transport::attach_for(connection, frame).await {
            Ok(incoming) => incoming,
            Err(Failure::NoSession(_)) => return Ok(()),
            Err(failure) => return Err(failure),
        };
        loop {
            let frame = match incoming.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return Err(Failure::Unreachable("it ended the stream".into())),
                Err(Failure::NoSession(_)) => return Ok(()),
                Err(failure) => return Err(failure),
            };
            for item in frame.items {
                match item.item {
                    Some(Item::Reply(reply)) if matches!(reply.result, Some(reply::Result::Done(_))) => return Ok(()),
                    Some(Item::Reply(v1::Reply { result: Some(reply::Result::Refused(refused)), .. })) => {
                        return match refused.reason() {
                            v1::Refusal::SessionExpired => Ok(()),
                            _ => Err(Failure::Unreachable(refused.message)),
                        };
                    }
                    Some(Item::Goodbye(goodbye)) => {
                        return match goodbye.reason() {
                            goodbye::Reason::Closed | goodbye::Reason::Expired => Ok(()),
                            _ => Err(Failure::Unreachable(goodbye.message)),
                        };
                    }
                    _ => {}
                }
            }
        }
    }

    /// The member has taken the session up.
    fn attached(&mut self, stream: Stream, attached: v1::Attached, rest: Vec<v1::ServerItem>) -> Result<Stream, Ended> {
        let key = attached.key.clone().unwrap_or_default();
        let session = SessionId(key.session_id);
        // A member that does not name it has taken up a session of the same one, or nobody knows.
        if attached.ensemble_id != 0 || self.attached.is_none() {
            self.ensemble_id = attached.ensemble_id;
        }
        let reason = match &self.attached {
            Some(resumed) => {
                if resumed.view.id() != session {
                    return Err(Ended::Lost(LostReason::Protocol));
                }
                if !resumed.view.prove(stream.proven_at) {
                    return Err(Ended::Lost(LostReason::LocalDeadline));
                }
                ChangeReason::Resumed
            }
            None => {
                let timeout = Duration::from_millis(attached.timeout_ms.into());
                let epoch = self.core.states.epoch() + 1;
                let view = SessionView::new(session, epoch, timeout, self.core.clock.clone(), stream.proven_at);
                *self.core.session.write() = Some(view.clone());
                self.attached = Some(Attached { key, view });
                ChangeReason::Opened
            }
        };
        tracing::info!(%session, member = attached.member_id, address = %stream.address, ?reason, "session attached");
        let mut setup: Vec<Entry> = self
            .options
            .credentials
            .iter()
            .map(|credential| {
                let credential =
                    v1::AuthRequest { scheme: credential.scheme.clone(), credential: credential.secret.clone().into() };
                Entry::new(Op::Auth(credential), Waiter::Stream)
            })
            .collect();
        setup.extend(self.core.watches.rearm());
        self.core.outbox.open(&attached, setup).map_err(Ended::Lost)?;
        *self.core.trouble.write() = None;
        self.died_young = true;
        (self.avoided, self.sent_away_at, self.heard) = (None, None, Heard::default());
        self.core.states.push(SessionState::Connected { session }, reason);
        let mut stream = stream;
        match self.take(&mut stream, rest) {
            Some(ended) => Err(ended),
            None => Ok(stream),
        }
    }

    /// Reads until the stream ends.
    async fn serve(&mut self, mut stream: Stream) -> Ended {
        let timeout = self.timeout();
        let mut tick = ticks(self.timeout());
        let (core, options, after) = (self.core.clone(), self.options.clone(), self.return_after);
        let probe = Probe::new(&options, timeout);
        let mut way_back = std::pin::pin!(probe.serves_again(&core.endpoints, after));
        loop {
            let ended = tokio::select! {
                biased;
                () = self.core.stop.cancelled() => return Ended::Stop,
                frame = stream.incoming.next() => match frame {
                    Ok(Some(frame)) => self.take(&mut stream, frame.items),
                    Ok(None) => Some(broken("the member ended the stream")),
                    Err(failure) => Some(broken(&failure.to_string())),
                },
                _ = tick.tick() => self.tick(&mut stream, timeout),
                () = &mut way_back, if stream.is_fallback && !core.shutdown.is_cancelled() => {
                    self.return_after = (2 * after).min(RETURN_AFTER_MAX);
                    self.died_young = false;
                    return Ended::Broken(ChangeReason::Returning, "a preferred member serves again".into());
                }
            };
            match ended {
                None => {}
                Some(ended) => {
                    self.avoided = Some(stream.address);
                    return ended;
                }
            }
        }
    }

    fn view(&self) -> &SessionView {
        &self.attached.as_ref().expect("a stream is served for a session").view
    }

    fn tick(&mut self, stream: &mut Stream, timeout: Duration) -> Option<Ended> {
        self.core.outbox.sweep(self.core.request_timeout);
        if !self.view().is_live() {
            return Some(Ended::Lost(LostReason::LocalDeadline));
        }
        let now = self.core.clock.now();
        if now.saturating_duration_since(stream.proven_at) >= timeout * 2 / 3 {
            return Some(broken("the member did not answer heartbeats"));
        }
        if now.saturating_duration_since(stream.heartbeat_at) >= timeout / HEARTBEATS_PER_TIMEOUT {
            stream.heartbeat_at = now;
            self.core.outbox.heartbeat();
        }
        None
    }

    /// Takes in what came in one frame.
    fn take(&mut self, stream: &mut Stream, items: Vec<v1::ServerItem>) -> Option<Ended> {
        // After a sleep of the machine the first thing to see may be an old frame.
        if !self.view().is_live() {
            return Some(Ended::Lost(LostReason::LocalDeadline));
        }
        let core = self.core.clone();
        let mut answers = std::mem::take(&mut self.answers);
        let mut ended = None;
        let mut complete_to = 0;
        let waker = {
            let mut flight = core.outbox.flight();
            for item in items {
                ended = match item.item {
                    Some(Item::Reply(reply)) => match flight.settle(reply) {
                        Settled::Answer(entry, reply) => {
                            self.seen_zxid = self.seen_zxid.max(reply.zxid);
                            complete_to = complete_to.max(reply.zxid);
                            match entry.waiter {
                                Waiter::Caller(_) => {
                                    if watches::may_arm(entry.op()) {
                                        core.watches.answered(entry.op(), &reply);
                                    }
                                    let closed = matches!(entry.op(), Op::Close(_));
                                    answers.push((entry, reply));
                                    closed.then_some(Ended::Closed)
                                }
                                Waiter::Stream => self.set_up(entry.op(), &reply),
                            }
                        }
                        Settled::Heartbeat(asked_at) => self.proven(stream, asked_at),
                        Settled::Again => Some(broken("the session was attached elsewhere, or is out of step")),
                        Settled::Expired => Some(Ended::Lost(LostReason::SessionExpired)),
                        Settled::OutOfOrder { expected } => {
                            tracing::error!(expected, "a reply is out of order");
                            Some(broken("a reply is out of order"))
                        }
                    },
                    Some(Item::Event(event)) => {
                        self.seen_zxid = self.seen_zxid.max(event.zxid);
                        // The same change may have more events, which are still to come.
                        complete_to = complete_to.max(event.zxid.saturating_sub(1));
                        core.watches.event(event);
                        None
                    }
                    Some(Item::Attached(_)) => Some(broken("the member attached the session twice")),
                    Some(Item::Goodbye(goodbye)) => Some(farewell(&goodbye)),
                    // Of a newer server.
                    None => None,
                };
                if ended.is_some() {
                    break;
                }
            }
            core.watches.seen(complete_to);
            flight.take_waker()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        for (entry, reply) in answers.drain(..) {
            let answer = match reply.result {
                Some(reply::Result::Refused(refused)) => Err(op::refused(entry.op(), refused)),
                _ => Ok(reply),
            };
            entry.answer(answer);
        }
        self.answers = answers;
        ended
    }

    /// The answer to what this task has sent by itself.
    fn set_up(&mut self, op: &Op, reply: &v1::Reply) -> Option<Ended> {
        match (op, &reply.result) {
            (Op::Auth(_), Some(reply::Result::Refused(refused))) => {
                tracing::error!(reason = refused.message, "a credential was not accepted");
                return Some(Ended::Lost(LostReason::Auth));
            }
            (Op::Rearm(request), _) => self.core.watches.rearmed(request, reply),
            _ => {}
        }
        None
    }

    /// A promise was given that was asked for at this moment.
    fn proven(&mut self, stream: &mut Stream, asked_at: BootInstant) -> Option<Ended> {
        if self.died_young {
            self.died_young = false;
            self.delays.reset();
        }
        if !stream.is_fallback {
            self.return_after = near::ASKED_EVERY;
        }
        stream.proven_at = stream.proven_at.max(asked_at);
        if self.view().prove(asked_at) { None } else { Some(Ended::Lost(LostReason::LocalDeadline)) }
    }
}

fn broken(message: &str) -> Ended {
    Ended::Broken(ChangeReason::ConnectionLost, message.to_owned())
}

/// What the member's last word means.
fn farewell(goodbye: &v1::Goodbye) -> Ended {
    let message = if goodbye.message.is_empty() { goodbye.reason().as_str_name() } else { &goodbye.message };
    match goodbye.reason() {
        // Whoever closed it, it is gone. What we close ourselves ends with the answer to that.
        goodbye::Reason::Expired | goodbye::Reason::Closed => Ended::Lost(LostReason::SessionExpired),
        goodbye::Reason::GoElsewhere => Ended::Broken(ChangeReason::MemberLeft, message.to_owned()),
        goodbye::Reason::Protocol => {
            tracing::error!(reason = message, "the member says that this client broke the protocol");
            broken(message)
        }
        goodbye::Reason::Moved | goodbye::Reason::TooSlow | goodbye::Reason::Unspecified => broken(message),
    }
}
