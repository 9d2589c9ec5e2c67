//! Measures the load of this server's sessions, and merges it with the results of other servers.
//!
//! Each merge keeps only the busiest sessions, so a result does not grow with the number of servers.

use std::{
    cmp::Reverse,
    collections::HashMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use quorate_proto::{
    peer::LoadRequest,
    v1::{MeasureLoadReply, SessionLoad},
};
use tokio::{
    sync::SemaphorePermit,
    time::{Instant, sleep_until},
};

use crate::{
    replica::{Replica, SessionQueue},
    telemetry::audit::name_of,
};

const LIMIT_MAX: u32 = 1_000;

/// The values by which a caller can sort sessions.
const MEASURES: [fn(&SessionLoad) -> u64; 6] = [
    |load| load.requests_per_second,
    |load| load.received_bytes_per_second,
    |load| load.sent_bytes_per_second,
    |load| load.watches,
    |load| load.ephemerals,
    |load| load.ephemeral_bytes,
];

/// The totals of one connection.
#[derive(Clone, Copy, Default)]
struct Counters {
    requests: u64,
    received_bytes: u64,
    sent_bytes: u64,
}

/// A measurement in progress.
pub(crate) struct Measurement<'a> {
    pub(crate) request: LoadRequest,
    replica: &'a Replica,
    start: Instant,
    /// The counters of each connection at the start.
    before: HashMap<u32, Counters>,
    merged: Mutex<MeasureLoadReply>,
    _permit: SemaphorePermit<'a>,
}

impl<'a> Measurement<'a> {
    /// Starts as soon as this server is below its limit of concurrent measurements. Cancel safe.
    pub(crate) async fn start(replica: &'a Replica, request: LoadRequest) -> Self {
        let permit = replica.measurements.acquire().await.expect("the semaphore is never closed");
        Self::new(replica, request, permit)
    }

    /// Starts on behalf of another server. It must not wait, because two members could each hold what the other needs.
    pub(crate) fn try_start(replica: &'a Replica, request: LoadRequest) -> Option<Self> {
        Some(Self::new(replica, request, replica.measurements.try_acquire().ok()?))
    }

    fn new(replica: &'a Replica, request: LoadRequest, permit: SemaphorePermit<'a>) -> Self {
        let request =
            LoadRequest { interval_ms: request.interval_ms.clamp(100, 60_000), limit: request.limit.min(LIMIT_MAX) };
        let before = replica.connections().into_iter().map(|(conn, queue, _)| (conn, counters(&queue))).collect();
        Self { request, replica, start: Instant::now(), before, merged: Mutex::default(), _permit: permit }
    }

    pub(crate) fn interval(&self) -> Duration {
        Duration::from_millis(self.request.interval_ms.into())
    }

    /// Adds the `ObserverReports.load` of another server. `observer` names that server, and is empty for a member.
    /// Returns `false` if the load is absent or invalid.
    pub(crate) fn add(&self, load: Option<Bytes>, observer: &str) -> bool {
        let Some(Ok(mut reply)) = load.map(MeasureLoadReply::decode) else { return false };
        // A relay has already named the observers below it.
        for session in reply.sessions.iter_mut().filter(|session| session.observer.is_empty()) {
            observer.clone_into(&mut session.observer);
        }
        self.merge(reply.sessions, reply.total);
        true
    }

    /// Waits for the rest of the interval, and adds this server's sessions. Cancel safe.
    pub(crate) async fn finish(self) -> MeasureLoadReply {
        sleep_until(self.start + self.interval()).await;
        let mut own = measure(self.replica, &self.before, self.start.elapsed());
        let total = own.len() as u64;
        keep_highest(&mut own, self.request.limit as usize, |(_, load)| load);
        self.merge(own.into_iter().map(|(queue, load)| with_client(self.replica, &queue, load)).collect(), total);
        self.merged.into_inner()
    }

    fn merge(&self, sessions: Vec<SessionLoad>, total: u64) {
        let mut merged = self.merged.lock();
        merged.total = merged.total.saturating_add(total);
        merged.sessions.extend(sessions);
        keep_highest(&mut merged.sessions, self.request.limit as usize, |load| load);
    }
}

fn counters(queue: &SessionQueue) -> Counters {
    let traffic = &queue.traffic;
    Counters {
        requests: traffic.requests.load(Relaxed),
        received_bytes: traffic.received_bytes.load(Relaxed),
        sent_bytes: traffic.sent_bytes.load(Relaxed),
    }
}

/// Measures every connection against its earlier counters. A connection that has opened since started at zero.
fn measure(
    replica: &Replica,
    before: &HashMap<u32, Counters>,
    elapsed: Duration,
) -> Vec<(Arc<SessionQueue>, SessionLoad)> {
    let elapsed_ms = (elapsed.as_millis() as u64).max(1);
    let measured = replica.connections().into_iter().map(|(conn, queue, watches)| {
        let before = before.get(&conn).copied().unwrap_or_default();
        let now = counters(&queue);
        let rate = |before: u64, now: u64| (now.saturating_sub(before) * 1_000).div_ceil(elapsed_ms);
        let load = replica.read(|tree| SessionLoad {
            session_id: queue.session.0,
            requests_per_second: rate(before.requests, now.requests),
            received_bytes_per_second: rate(before.received_bytes, now.received_bytes),
            sent_bytes_per_second: rate(before.sent_bytes, now.sent_bytes),
            watches: watches as u64,
            ephemerals: tree.ephemeral_count(queue.session) as u64,
            ephemeral_bytes: tree.ephemeral_bytes(queue.session),
            ..SessionLoad::default()
        });
        (queue, load)
    });
    measured.collect()
}

/// Keeps the `limit` highest sessions by each measure, so that the caller can sort by any of them. The session id
/// breaks ties.
fn keep_highest<T>(sessions: &mut Vec<T>, limit: usize, load_of: impl Fn(&T) -> &SessionLoad) {
    if sessions.len() <= limit {
        return;
    }
    let mut order: Vec<usize> = (0..sessions.len()).collect();
    let mut is_kept = vec![false; sessions.len()];
    for measure in MEASURES {
        order.select_nth_unstable_by_key(limit, |at| {
            let load = load_of(&sessions[*at]);
            (Reverse(measure(load)), load.session_id)
        });
        order[..limit].iter().for_each(|at| is_kept[*at] = true);
    }
    let mut is_kept = is_kept.into_iter();
    sessions.retain(|_| is_kept.next() == Some(true));
}

/// Adds who the client is. That is looked up only for the sessions that are reported.
fn with_client(replica: &Replica, queue: &SessionQueue, load: SessionLoad) -> SessionLoad {
    let identities = Replica::identities_of(queue);
    let address = identities.iter().find(|identity| identity.scheme == "ip");
    SessionLoad {
        member_id: replica.me.0.into(),
        client_name: match replica.read(|tree| tree.session(queue.session)) {
            Some(view) => view.client_name,
            None if queue.is_in_process.load(Relaxed) => "gateway views".into(),
            None => String::new(),
        },
        identity: name_of(&identities).unwrap_or_else(|| "anyone".into()),
        address: address.map(|address| address.id.clone()).unwrap_or_default(),
        ..load
    }
}
