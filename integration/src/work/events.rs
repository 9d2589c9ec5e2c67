//! A watcher of numbered nodes: it hears of each one once and in order, or is told that it may have missed some.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::StreamExt;
use quorate::{Client, TreeEvent};

use crate::load::pause;

/// Ends only with what must never happen.
pub(crate) async fn hear_each(client: Client, parent: &str) -> Result<()> {
    let mut events = client.watch(parent).recursive();
    let (mut last, mut may_skip) = (None, true);
    loop {
        match events.next().await.context("a watch ended")? {
            Ok(TreeEvent::Created(path)) => {
                let number: u64 = path.rsplit('-').next().context("it has a name")?.parse()?;
                let follows = last.is_none_or(|last| number == last + 1 || may_skip && number > last);
                ensure!(follows, "a watcher hears of {path} after number {last:?}");
                (last, may_skip) = (Some(number), false);
            }
            Ok(event) => may_skip |= event == TreeEvent::Resync,
            // The stream goes on, in the next session if this one is lost.
            Err(_) => pause(Duration::from_millis(10)).await,
        }
    }
}
