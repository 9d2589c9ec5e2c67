//! Clients at all kinds of work, and what each kind must never see.

use anyhow::{Context, Result};
use tokio::task::JoinSet;

use crate::{
    ensemble::Ensemble,
    load::{Creators, Registers, connect},
};

mod events;
mod locks;
mod order;
mod presence;
mod watches;
mod zookeeper;

const CREATED: &str = "/created";

/// All of them at once.
pub struct Work {
    /// To wait for progress by.
    pub registers: Registers,
    creators: Creators,
    hearing: JoinSet<Result<()>>,
    contenders: locks::Contenders,
    present: presence::Present,
    watchers: watches::Watchers,
    numbered: zookeeper::Numbered,
    ordered: order::Ordered,
}

/// How much was done.
#[derive(Clone, Copy, Debug)]
pub struct Done {
    /// Requests that were answered.
    pub requests: usize,
    /// How often the lock was granted.
    pub grants: u64,
}

impl Work {
    /// Through the endpoints of the ensemble, and these addresses for ZooKeeper's clients.
    pub async fn start(ensemble: &impl Ensemble, zookeeper_doors: &str) -> Result<Self> {
        let mut work = Self {
            registers: Registers::start(ensemble, 2, 2, 0).await?,
            creators: Creators::start(ensemble, CREATED, 1).await?,
            hearing: JoinSet::new(),
            contenders: locks::Contenders::start(ensemble, 2).await?,
            present: presence::Present::start(ensemble, 1).await?,
            watchers: watches::Watchers::start(ensemble, 1).await?,
            numbered: zookeeper::Numbered::start(ensemble, zookeeper_doors, 1).await?,
            ordered: order::Ordered::start(ensemble, 2).await?,
        };
        work.hearing.spawn(events::hear_each(connect(ensemble.endpoints(), ensemble.tick() * 20).await?, CREATED));
        Ok(work)
    }

    /// Stops them, and judges what they saw.
    pub async fn finish(mut self, ensemble: &impl Ensemble) -> Result<Done> {
        let registers = self.registers.finish().await.context("registers")?;
        let created = self.creators.finish().await.context("numbered nodes")?;
        let grants = self.contenders.finish().await.context("locks")?;
        self.present.finish().await.context("presence")?;
        self.watchers.finish().await.context("watches")?;
        let numbered = self.numbered.finish().await?;
        let ordered = self.ordered.finish().await.context("order of events and replies")?;
        self.hearing.try_join_next().transpose()?.transpose()?;
        self.hearing.shutdown().await;
        registers.check()?;
        created.check(ensemble).await?;
        Ok(Done { requests: registers.history.answered() + created.acknowledged.len() + numbered + ordered, grants })
    }
}
