//! A watcher of numbered nodes: it hears of each one once and in order, or is told that it may have missed some.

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

/// The watcher at work.
pub(crate) struct Listener {
    parent: &'static str,
    task: JoinSet<Result<()>>,
    heard: watch::Receiver<Heard>,
}

/// What it has heard so far.
#[derive(Clone, Copy, Debug, Default)]
struct Heard {
    /// The number of the last node.
    last: Option<u64>,
    resyncs: u64,
}

impl Listener {
    pub(crate) async fn start(ensemble: &impl Ensemble, parent: &'static str) -> Result<Self> {
        let client = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        let (mut task, (tell, heard)) = (JoinSet::new(), watch::channel(Heard::default()));
        task.spawn(hear_each(client, parent, tell));
        Ok(Self { parent, task, heard })
    }

    /// A watch that has fallen silent shows no gap. So one more node is created, and the watcher must hear of it or of a gap.
    pub(crate) async fn finish(mut self, ensemble: &impl Ensemble) -> Result<()> {
        let before = *self.heard.borrow();
        let client = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        let path = client.create(&format!("{}/n-", self.parent)).sequential().data("last").await?.path;
        close(client).await?;

        let last = Some(number(&path)?);
        let hearing = self.heard.wait_for(|heard| heard.last >= last || heard.resyncs > before.resyncs);
        let has_heard = matches!(timeout(SOON, hearing).await, Ok(Ok(_)));
        self.task.abort_all();
        match self.task.join_next().await.context("it was started")? {
            Ok(ended) => ended?,
            Err(aborted) => ensure!(aborted.is_cancelled(), "{aborted}"),
        }
        ensure!(has_heard, "a watcher hears nothing of {path}; the last number was {:?}", self.heard.borrow().last);
        Ok(())
    }
}

/// Ends only with what must never happen.
async fn hear_each(client: Client, parent: &str, heard: watch::Sender<Heard>) -> Result<()> {
    let mut events = client.watch(parent).recursive();
    let mut may_skip = true;
    loop {
        match events.next().await.context("a watch ended")? {
            Ok(TreeEvent::Created(path)) => {
                let (number, last) = (number(&path)?, heard.borrow().last);
                let follows = last.is_none_or(|last| number == last + 1 || may_skip && number > last);
                ensure!(follows, "a watcher hears of {path} after number {last:?}");
                may_skip = false;
                heard.send_modify(|heard| heard.last = Some(number));
            }
            Ok(TreeEvent::Resync) => {
                may_skip = true;
                heard.send_modify(|heard| heard.resyncs += 1);
            }
            Ok(_) => {}
            // The stream goes on, in the next session if this one is lost.
            Err(_) => pause(Duration::from_millis(10)).await,
        }
    }
}

fn number(path: &str) -> Result<u64> {
    Ok(path.rsplit('-').next().context("it has a name")?.parse()?)
}
