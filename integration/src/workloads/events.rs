//! A recursive watcher of sequential nodes. It must receive each creation once and in order, or a `Resync` before any gap.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::StreamExt;
use quorate::{Client, TreeEvent};
use tokio::{sync::watch, task::JoinSet, time::timeout};

use crate::{
    ensemble::Ensemble,
    eventually::SOON,
    load::{close, connect, pause},
};

/// The running watcher.
pub(crate) struct Listener {
    parent: &'static str,
    task: JoinSet<Result<()>>,
    received: watch::Receiver<Received>,
}

/// The events received so far.
#[derive(Clone, Copy, Debug, Default)]
struct Received {
    /// The sequence number of the last node.
    last: Option<u64>,
    resyncs: u64,
}

impl Listener {
    pub(crate) async fn start(ensemble: &impl Ensemble, parent: &'static str) -> Result<Self> {
        let client = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        let mut task = JoinSet::new();
        let (sender, received) = watch::channel(Received::default());
        task.spawn(receive_all(client, parent, sender));
        Ok(Self { parent, task, received })
    }

    /// A watch that has stopped shows no gap, so this creates one more node and waits for its event or a `Resync`.
    pub(crate) async fn finish(mut self, ensemble: &impl Ensemble) -> Result<()> {
        let before = *self.received.borrow();
        let client = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        let path = client.create(&format!("{}/n-", self.parent)).sequential().data("last").await?.path;
        close(client).await?;

        let last = Some(number(&path)?);
        let receiving = self.received.wait_for(|received| received.last >= last || received.resyncs > before.resyncs);
        let has_received = matches!(timeout(SOON, receiving).await, Ok(Ok(_)));
        self.task.abort_all();
        match self.task.join_next().await.context("the watcher was never started")? {
            Ok(ended) => ended?,
            Err(aborted) => ensure!(aborted.is_cancelled(), "{aborted}"),
        }
        ensure!(
            has_received,
            "a watcher received no event for {path}; the last number was {:?}",
            self.received.borrow().last
        );
        Ok(())
    }
}

/// Returns only on a violation.
async fn receive_all(client: Client, parent: &str, received: watch::Sender<Received>) -> Result<()> {
    let mut events = client.watch(parent).recursive();
    let mut may_skip = true;
    loop {
        match events.next().await.context("a watch was closed")? {
            Ok(TreeEvent::Created(path)) => {
                let number = number(&path)?;
                let last = received.borrow().last;
                let follows = last.is_none_or(|last| number == last + 1 || may_skip && number > last);
                ensure!(follows, "a watcher received {path} after number {last:?}");
                may_skip = false;
                received.send_modify(|received| received.last = Some(number));
            }
            Ok(TreeEvent::Resync) => {
                may_skip = true;
                received.send_modify(|received| received.resyncs += 1);
            }
            Ok(_) => {}
            // The stream continues, in the next session if this one is lost.
            Err(_) => pause(Duration::from_millis(10)).await,
        }
    }
}

fn number(path: &str) -> Result<u64> {
    Ok(path.rsplit('-').next().context("the path is empty")?.parse()?)
}
