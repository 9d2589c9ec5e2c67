//! Watchers and readers of a node that another client changes. A watcher must never see an older value, and must receive the last
//! change. Each reader stays on one member through all faults, and must see every write that was acknowledged before its read.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use futures_util::StreamExt;
use quorate::{Client, DataEvent};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect, pause},
};

const PATH: &str = "/watched";

/// A writer, watchers and readers.
pub(crate) struct Watchers {
    /// The tasks of the watchers and readers.
    watchers: JoinSet<Result<()>>,
    seen: Vec<Arc<AtomicU64>>,
    writer: Client,
    writing: tokio::task::JoinHandle<()>,
    stop: CancellationToken,
}

impl Watchers {
    pub(crate) async fn start(ensemble: &impl Ensemble, count: usize) -> Result<Self> {
        let writer = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        writer.create(PATH).data("0").await?;
        let mut watchers = JoinSet::new();
        let mut seen = Vec::new();
        let stop = CancellationToken::new();
        for _ in 0..count {
            let client = connect(ensemble.endpoints(), ensemble.tick() * 8).await?;
            let last = Arc::<AtomicU64>::default();
            seen.push(last.clone());
            watchers.spawn(watch(client, last, stop.clone()));
        }
        let acknowledged = Arc::<AtomicU64>::default();
        // The first member usually leads, and the last one does not.
        let mut ids = ensemble.ids().into_iter();
        for id in [ids.next(), ids.next_back()].into_iter().flatten() {
            let client = connect(vec![ensemble.endpoint(id)], ensemble.tick() * 20).await?;
            watchers.spawn(read(client, acknowledged.clone(), ensemble.rest(), stop.clone()));
        }
        let client = writer.clone();
        let stopped = stop.clone();
        let rest = ensemble.rest() * 5;
        let writing = tokio::spawn(async move {
            for value in 1_u64.. {
                if stopped.is_cancelled() {
                    return;
                }
                // The final read reveals whether a failed write was applied.
                if client.set(PATH, value.to_string()).await.is_ok() {
                    acknowledged.store(value, Ordering::SeqCst);
                }
                stopped.run_until_cancelled(pause(rest)).await;
            }
        });
        Ok(Self { watchers, seen, writer, writing, stop })
    }

    /// Stops writing, and waits until all watchers have received the last value.
    pub(crate) async fn finish(mut self) -> Result<()> {
        self.stop.cancel();
        self.writing.await?;
        let last = value(&self.writer.get(PATH).linearizable().await?.data)?;
        for seen in &self.seen {
            let received = eventually(format!("a watcher receives {last}"), SOON, || {
                let seen = seen.load(Ordering::Relaxed);
                std::future::ready(if seen == last { Ok(()) } else { Err(format!("it has received {seen}")) })
            });
            received.await?;
        }
        self.watchers.abort_all();
        while let Some(result) = self.watchers.join_next().await {
            match result {
                Ok(result) => result?,
                Err(aborted) => ensure!(aborted.is_cancelled(), "{aborted}"),
            }
        }
        close(self.writer).await
    }
}

async fn watch(client: Client, last: Arc<AtomicU64>, stop: CancellationToken) -> Result<()> {
    let mut events = client.watch(PATH).data();
    loop {
        let event = events.next().await.context("a watch was closed")?;
        let seen = match event {
            Ok(DataEvent::Value(node)) => value(&node.data)?,
            Ok(_) => bail!("{PATH} disappeared although no client deleted it"),
            Err(error) if stop.is_cancelled() => return Err(error.into()),
            // The stream continues, in the next session if this one is lost.
            Err(_) => {
                pause(Duration::from_millis(10)).await;
                continue;
            }
        };
        let before = last.swap(seen, Ordering::Relaxed);
        ensure!(seen >= before, "a watcher saw {seen} after {before}");
    }
}

async fn read(client: Client, acknowledged: Arc<AtomicU64>, rest: Duration, stop: CancellationToken) -> Result<()> {
    while !stop.is_cancelled() {
        let before = acknowledged.load(Ordering::SeqCst);
        // A failed read proves nothing.
        if let Ok(node) = client.get(PATH).linearizable().await {
            let seen = value(&node.data)?;
            ensure!(seen >= before, "a linearizable read saw {seen} after {before} was acknowledged");
        }
        pause(rest).await;
    }
    Ok(())
}

fn value(data: &[u8]) -> Result<u64> {
    Ok(std::str::from_utf8(data)?.parse()?)
}
