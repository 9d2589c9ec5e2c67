//! Clients that increment one counter, a cache of nodes that another client rewrites, and a node that is recreated.
//!
//! Every acknowledged increment returns its own number, and the final count is exact: only increments whose outcome was
//! reported as unknown may or may not be in it. The cache never shows part of a transaction, never goes back, and
//! receives the last change. A write that requires an mzxid succeeds only on the node that had it, even if it is resent.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, ensure};
use futures_util::StreamExt;
use quorate::{Client, Error};
use quorate_recipes::{Cache, Counter};
use tokio::{task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use super::connect_with_fallback;
use crate::{ensemble::Ensemble, eventually::SOON, load::pause};

const COUNTER: &str = "/counted";
const CACHED: &str = "/cached";
const RECREATED: &str = "/recreated";
/// How many transactions the cache can fall behind. A cache that never catches up may show part of one.
const BURST: u64 = 3;

/// The workloads of the counter, the cache and the recreated node. The default value runs nothing.
#[derive(Default)]
pub struct SharedValues {
    counter: Option<Counter>,
    increments: JoinSet<Increments>,
    cache: JoinSet<Result<()>>,
    recreations: JoinSet<Result<()>>,
    stop: CancellationToken,
}

#[derive(Default)]
struct Increments {
    acknowledged: Vec<i64>,
    unknown: usize,
}

impl SharedValues {
    /// Starts two clients. Both increment; one writes the nodes, and the other caches them.
    pub async fn start(ensemble: &impl Ensemble) -> Result<Self> {
        let mut work = Self::default();
        let rest = ensemble.rest().max(Duration::from_millis(5));
        let mut clients = Vec::new();
        for id in ensemble.ids().into_iter().rev().cycle().take(2) {
            let client =
                connect_with_fallback(ensemble.endpoint(id), ensemble.endpoints(), ensemble.tick() * 10).await?;
            let counter = work.counter.insert(Counter::new(&client, COUNTER)?);
            work.increments.spawn(increment(counter.clone(), rest * 2, work.stop.clone()));
            clients.push(client);
        }
        let nodes = clients[0].txn().create(CACHED, "");
        nodes.create(format!("{CACHED}/a"), "0").create(format!("{CACHED}/b"), "0").commit().await?;
        let cache = Cache::new(&clients[1], CACHED).json::<u64>().await?;
        let first = clients[1].create(RECREATED).await?.stat.mzxid;
        work.recreations.spawn(recreate(clients[1].clone(), first, rest * 2, work.stop.clone()));
        work.cache.spawn(rewrite(clients.remove(0), cache.clone(), rest * 2, work.stop.clone()));
        work.cache.spawn(observe(cache, work.stop.clone()));
        Ok(work)
    }

    /// Stops the clients and reports any violation.
    pub async fn finish(self) -> Result<()> {
        self.stop.cancel();
        let Some(counter) = self.counter else { return Ok(()) };
        let mut numbers = BTreeSet::new();
        let mut unknown = 0;
        for increments in self.increments.join_all().await {
            unknown += increments.unknown;
            for number in increments.acknowledged {
                ensure!(numbers.insert(number), "two increments returned {number}");
            }
        }
        let count = counter.get().await?;
        let acknowledged = numbers.len();
        let is_exact = (acknowledged..=acknowledged + unknown).contains(&usize::try_from(count)?);
        ensure!(
            is_exact && numbers.last().is_none_or(|last| *last <= count),
            "the count is {count} after {acknowledged} acknowledged increments and {unknown} with an unknown outcome"
        );
        self.recreations.join_all().await.into_iter().collect::<Result<()>>()?;
        let results = timeout(SOON * 2, self.cache.join_all()).await.context("the cache missed the last change")?;
        results.into_iter().collect()
    }
}

async fn increment(counter: Counter, rest: Duration, stop: CancellationToken) -> Increments {
    let mut increments = Increments::default();
    while !stop.is_cancelled() {
        match counter.increment().await {
            Ok(number) => increments.acknowledged.push(number),
            Err(error) => increments.unknown += usize::from(error.is_unknown_outcome()),
        }
        pause(rest).await;
    }
    increments
}

/// Sets one node, and replaces another with one of the same version.
async fn rewrite(client: Client, cache: Cache<u64>, rest: Duration, stop: CancellationToken) -> Result<()> {
    let a = format!("{CACHED}/a");
    let b = format!("{CACHED}/b");
    let mut last = None;
    for value in 1.. {
        let txn = client.txn().set(&a, value.to_string()).delete(&b).create(&b, value.to_string());
        last = txn.commit().await.ok().map(|results| (results.zxid(), value)).or(last);
        if value % BURST == 0 {
            if let Some((zxid, value)) = last {
                let seen = cache.wait_for_revision(zxid).await?.get("b").map(|seen| **seen);
                ensure!(seen >= Some(value), "the cache has {seen:?} at a revision that includes {value}");
            }
            if stop.is_cancelled() {
                break;
            }
        }
        pause(rest).await;
    }
    Ok(())
}

/// Replaces a node that no other client writes, and sets it on the mzxid of an earlier node and then on its own.
async fn recreate(client: Client, mut earlier: u64, rest: Duration, stop: CancellationToken) -> Result<()> {
    while !stop.is_cancelled() {
        pause(rest).await;
        let Ok(replaced) = client.txn().delete(RECREATED).create(RECREATED, "").commit().await else { continue };
        let current = replaced.stat(1)?.mzxid;
        let stale = client.set(RECREATED, "stale").mzxid(earlier).await;
        ensure!(stale.is_err(), "a write that required mzxid {earlier} changed the node with mzxid {current}");
        let fresh = client.set(RECREATED, "fresh").mzxid(current).await;
        ensure!(!matches!(fresh, Err(Error::BadVersion { .. })), "the node no longer has mzxid {current}");
        earlier = current;
    }
    Ok(())
}

async fn observe(cache: Cache<u64>, stop: CancellationToken) -> Result<()> {
    let mut changes = cache.changes();
    let mut last = Some(0);
    while let Some(change) = stop.run_until_cancelled(changes.next()).await {
        change.context("the stream of changes was closed")?;
        let snapshot = cache.snapshot();
        let [a, b] = ["a", "b"].map(|key| snapshot.get(key).map(|value| **value));
        ensure!(a == b, "the cache shows part of a transaction: {a:?} and {b:?}");
        ensure!(a >= last, "the cache went back from {last:?} to {a:?}");
        last = a;
    }
    Ok(())
}
