//! Several callers in each of several sessions contend for one mutex, so that it is often handed over within a session before the
//! release commits. Meanwhile, an operator deletes nodes at the front of the queue, and connections are reset right after
//! some handovers. Neither is a fault of the plan, so `--no-faults` keeps both.
//!
//! [`history`] lists the checks of safety. After the faults, every session must be granted the mutex again, every caller must
//! finish, and the queue must become empty.

mod callers;
mod history;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate::{Client, TxnOp};
use quorate_integration::{ensemble::Ensemble, eventually::SOON, load::connect, work::connect_with_fallback};
use quorate_recipes::CancellationToken;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use self::{
    callers::Replica,
    history::{Deletion, SharedHistory},
};
use crate::{fault::Kind, machine, members::Members, plan::Plan, poll::poll, trouble::Trouble, verdict::Report};

const ROOT: &str = "/hot";
const KEY: &str = "key";
const LOCK: &str = "/hot/key";
/// The node that the holders read and write.
const RESOURCE: &str = "/resource";

const SESSION_TICKS: u32 = 6;
/// With more than one, a session also has waiters behind those of other sessions.
const BURSTS_PER_SESSION: usize = 2;

/// Runs the scenario on an ensemble that is ready.
pub(crate) async fn run(plan: &Plan, mut members: Members) -> Result<Report> {
    let operator = connect(members.endpoints(), plan.tick * 20).await?;
    // The lock's node is persistent, so that its sequence numbers never restart.
    for path in [ROOT, LOCK, RESOURCE] {
        operator.create(path).await?;
    }
    let history = SharedHistory::default();
    history.lock().has_low_disks = plan.faults.iter().any(|fault| fault.kind == Kind::LowDisk);
    let stop = CancellationToken::new();
    let session_timeout = plan.tick * SESSION_TICKS;
    let mut replicas = Vec::new();
    for id in members.ids() {
        let client = connect_with_fallback(members.endpoint(id), members.endpoints(), session_timeout).await?;
        replicas.push(Replica::new(client, session_timeout, history.clone())?);
    }
    let mut tasks = JoinSet::new();
    for replica in &replicas {
        for _ in 0..BURSTS_PER_SESSION {
            tasks.spawn(replica.clone().call_in_bursts(plan.rest, stop.clone()));
        }
    }
    tasks.spawn(delete_nodes(operator.clone(), history.clone(), plan.rest, stop.clone()));

    Trouble::new(plan).run(&mut members, None).await?;

    let before: Vec<_> = replicas.iter().map(Replica::grants).collect();
    poll("every session is granted the mutex again", SOON, async || {
        let now: Vec<_> = replicas.iter().map(Replica::grants).collect();
        ensure!(now.iter().zip(&before).all(|(now, before)| now > before), "{before:?} grants, and now {now:?}");
        Ok(())
    })
    .await?;
    stop.cancel();
    timeout(SOON, tasks.join_all()).await.context("a caller still waits for the mutex")?;
    poll("the queue is empty and all requests are answered", SOON, async || {
        let names = operator.children(LOCK).await?.names;
        ensure!(names.is_empty(), "the queue has {} nodes, starting with {}", names.len(), names[0]);
        let pending = history.lock().pending_requests;
        ensure!(pending == 0, "{pending} requests are pending");
        Ok(())
    })
    .await?;

    let requests = history.lock().finish()?;
    let grants = replicas.iter().map(Replica::grants).sum();
    Ok(Report { requests, grants, terms: members.converged().await?.term })
}

async fn delete_nodes(operator: Client, history: SharedHistory, rest: Duration, stop: CancellationToken) {
    while stop.run_until_cancelled(sleep(rest.mul_f64(machine::random().f64()))).await.is_some() {
        // The entry may have left, and the ensemble may be unavailable.
        _ = delete_near_the_front(&operator, &history).await;
    }
}

/// Deletes some or all nodes of the holder or of a waiter that is about to be granted.
async fn delete_near_the_front(operator: &Client, history: &SharedHistory) -> Result<()> {
    let names = operator.children(LOCK).await?.names;
    let first = entries(&names).into_iter().nth(machine::random().usize(..4)).context("the queue is too short")?;
    let second = names.iter().find(|name| !is_entry(name) && sequence(name) == sequence(&first) + 1);
    let second = second.map(|name| format!("{LOCK}/{name}"));
    let (deletion, paths) = match (machine::random().u8(..5), &second) {
        (0, Some(second)) => (Deletion::SecondNode, vec![second]),
        (3.., Some(second)) => (Deletion::Eviction, vec![&first, second]),
        _ => (Deletion::Eviction, vec![&first]),
    };
    history.lock().deleting(&first, deletion);
    paths.into_iter().map(TxnOp::delete).fold(operator.txn(), quorate::Txn::op).commit().await?;
    history.lock().deleted(&first, deletion);
    Ok(())
}

/// The paths of the first nodes of all entries, in order of arrival. This does not use the product's queue, which is under test.
fn entries(names: &[String]) -> Vec<String> {
    let mut paths: Vec<_> = names.iter().filter(|name| is_entry(name)).map(|name| format!("{LOCK}/{name}")).collect();
    paths.sort_by_key(|path| sequence(path));
    paths
}

fn is_entry(name: &str) -> bool {
    name.contains("-lock-") || name.contains("__WRIT__")
}

fn sequence(path: &str) -> u64 {
    path[path.len() - 10..].parse().expect("every node in the queue is sequential")
}
