//! A lock holder, a writer and a reader on each member, while disks are slow or hung.
//!
//! - With slow disks, no lock is lost, no write fails, reads stay fast, and the leader stays. Each client has only one
//!   endpoint.
//! - With hung disks, no lock is lost, and every member reports them in time, up to a majority. If the other voters are a
//!   quorum, one of them leads. Otherwise, no member claims to have a leader that can commit.
//! - With one hung disk on a follower, each client has only one endpoint. A leader with one stops serving when it hands
//!   over, so its client must move.
//! - If the leader is killed or replaced while disks are slow, an election succeeds before the disks recover.
//! - A member that restarts and reconnects while commits take seconds accepts writes before the disks recover.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use futures_util::future::{join_all, try_join_all};
use quorate::Client;
use quorate_integration::{admin, ensemble::Ensemble, load::connect, work::connect_with_fallback};
use quorate_recipes::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    fault::{Kind, Listener},
    members::Members,
    plan::Plan,
    trouble::Trouble,
    verdict::Report,
};

/// The default of the SDK.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The time from the start of the faults until a stall must be reported and a leader must have handed over.
const REPORTED_WITHIN: Duration = Duration::from_secs(10);

/// The time from the start of the faults until an election on slow disks must have succeeded.
const ELECTED_WITHIN: Duration = Duration::from_secs(13);

/// The time from the start of the faults until a restarted member must have accepted a write.
const RESTARTED_WITHIN: Duration = Duration::from_secs(55);

/// Reads may wait for the first writes that are slow, which are over by this time.
const READS_FAST_AFTER: Duration = Duration::from_secs(6);

/// Less than a write takes on the fastest of the slow disks, and more than three round trips.
const READ_TIME_MAX: Duration = Duration::from_millis(250);

/// The number of writes that each holder sends together while disks are hung.
const BURST: usize = 200;

pub(crate) async fn run(plan: &Plan, mut members: Members) -> Result<Report> {
    let hung: BTreeSet<u8> =
        plan.faults.iter().filter(|fault| fault.kind == Kind::HungDisk).map(|fault| fault.host).collect();
    let has_election = plan.faults.iter().any(|fault| matches!(fault.kind, Kind::Kill | Kind::Transfer));
    let is_only_slow = hung.is_empty() && !has_election;
    let first_leader = members.leader().await?;
    let leader_stays = !has_election && hung.len() <= 1 && !hung.contains(&first_leader);
    let mut clients = Vec::new();
    let mut guards = Vec::new();
    for id in members.ids() {
        let fallback = if leader_stays { Vec::new() } else { members.endpoints() };
        let client = connect_with_fallback(members.endpoint(id), fallback, SESSION_TIMEOUT).await?;
        client.create(&format!("/{id}")).await?;
        guards.push(Mutex::new(&client, format!("/locks/{id}"))?.lock().await?);
        clients.push((id, client, connect(vec![members.endpoint(id)], SESSION_TIMEOUT).await?));
    }
    let first_term = members.status(1).await?.term;
    let load = Load {
        started: Instant::now(),
        rest: plan.rest,
        is_only_slow,
        has_hung_disk: !hung.is_empty(),
        requests: AtomicUsize::new(0),
    };
    let requests = clients.iter().map(|(id, writer, reader)| load.run(*id, writer, reader));
    let restarted = members.endpoint(3);
    let reports = async {
        match hung.is_empty() {
            false => check_stalls(plan.members, &hung).await,
            true if plan.faults.iter().any(|fault| fault.kind == Kind::Reset) => check_restart(restarted).await,
            true if has_election => check_election().await,
            true => Ok(()),
        }
    };

    tokio::select! {
        biased;
        over = async { tokio::try_join!(biased; Trouble::new(plan).run(&mut members, None), reports) } => drop(over?),
        failed = try_join_all(requests) => drop(failed?),
    }

    let terms = members.converged().await?.term;
    if !has_election {
        ensure!(guards.iter().all(|guard| guard.is_held()), "a lock was lost");
        let changes = terms - first_term;
        ensure!(changes <= u64::from(!leader_stays), "the leader changed {changes} times");
    }
    Ok(Report { requests: load.requests.into_inner(), grants: guards.len() as u64, terms })
}

struct Load {
    started: Instant,
    rest: Duration,
    /// Whether requests must succeed.
    is_only_slow: bool,
    has_hung_disk: bool,
    requests: AtomicUsize,
}

impl Load {
    /// Writes and reads through one member. Returns only with an error.
    async fn run(&self, id: u8, writer: &Client, reader: &Client) -> Result<()> {
        let path = format!("/{id}");
        let writes = async {
            loop {
                let written = writer.set(&path, "changed").await;
                ensure!(written.is_ok() || !self.is_only_slow, "a write through member {id} failed: {written:?}");
                self.requests.fetch_add(1, Relaxed);
                sleep(self.rest).await;
            }
        };
        // More writes than the server's window, which must not hold back the heartbeats behind them.
        let burst = async {
            if self.has_hung_disk {
                sleep(Duration::from_secs(3)).await;
                join_all((0..BURST).map(|_| writer.set(&path, "burst").into_future())).await;
            }
            Ok(())
        };
        let reads = async {
            if !self.is_only_slow {
                return Ok(());
            }
            sleep(READS_FAST_AFTER.saturating_sub(self.started.elapsed())).await;
            loop {
                let began = Instant::now();
                reader.get(&path).linearizable().await.with_context(|| format!("a read through member {id} failed"))?;
                ensure!(began.elapsed() <= READ_TIME_MAX, "a read through member {id} took {:?}", began.elapsed());
                sleep(self.rest * 3).await;
            }
        };
        tokio::try_join!(biased; writes, burst, reads).map(|((), (), ())| ())
    }
}

async fn check_election() -> Result<()> {
    sleep(ELECTED_WITHIN).await;
    let status = admin::status(Listener::Admin.socket(3)).await?;
    ensure!(status.ready, "no election succeeds on slow disks: member 3 is not ready in term {}", status.term);
    Ok(())
}

async fn check_restart(endpoint: String) -> Result<()> {
    let written = async {
        sleep(Duration::from_secs(5)).await;
        // Opening a session is a write.
        while connect(vec![endpoint.clone()], 4 * SESSION_TIMEOUT).await.is_err() {}
    };
    timeout(RESTARTED_WITHIN, written).await.context("the restarted member accepts no write on slow disks")
}

async fn check_stalls(members: u8, hung: &BTreeSet<u8>) -> Result<()> {
    sleep(REPORTED_WITHIN).await;
    let may_fail = usize::from(members / 2).checked_sub(hung.len());
    // Writes stop once a majority has hung. A disk that hangs later may have no pending write, so it is not stalled.
    let reported_min = hung.len().min(usize::from(members / 2 + 1));
    for id in 1..=members {
        let (_, status) = admin::call(Listener::Admin.socket(id), "/api/v1/status", None, None).await?;
        let warnings = status["warnings"].to_string();
        let is_reported = |stalled: &&u8| {
            warnings.contains(&format!("the disk of member {stalled} is stalled: a write to member-{stalled} "))
        };
        let reported = hung.iter().filter(is_reported).count();
        ensure!(reported >= reported_min, "member {id} reports only {reported} of the disks {hung:?}: {warnings}");
        if may_fail.is_none() {
            let (_, metrics) = admin::get(Listener::Admin.socket(id), "/metrics").await?;
            ensure!(metrics.contains("\nquorate_has_leader 0\n"), "member {id} does not report that nothing commits");
        } else if !hung.contains(&id) {
            ensure!(
                status["may_fail"] == serde_json::json!(may_fail),
                "member {id} tolerates {} failures",
                status["may_fail"]
            );
            let leader = status["leader"].as_u64().and_then(|leader| u8::try_from(leader).ok());
            ensure!(leader.is_some_and(|leader| !hung.contains(&leader)), "member {id} has the leader {leader:?}");
        }
    }
    Ok(())
}
