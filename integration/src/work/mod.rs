//! Clients at all kinds of work, and what each kind must never see.

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    ensemble::Ensemble,
    load::{Creators, Registers},
};

mod events;
mod locks;
mod order;
mod owners;
mod presence;
mod watches;
mod zookeeper;

pub use self::owners::Owners;

const CREATED: &str = "/created";

/// All of them at once.
pub struct Work {
    /// To wait for progress by.
    pub registers: Registers,
    creators: Creators,
    listener: events::Listener,
    contenders: locks::Contenders,
    present: presence::Present,
    watchers: watches::Watchers,
    numbered: zookeeper::Numbered,
    ordered: order::Ordered,
    /// Empty if they run elsewhere.
    owners: JoinSet<Result<()>>,
    stop_owners: DropGuard,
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
        let (mut work, owners) = Self::start_without_owners(ensemble, zookeeper_doors).await?;
        work.owners.spawn(owners.run());
        Ok(work)
    }

    /// The same, but the caller runs the [`Owners`] and judges how they end.
    pub async fn start_without_owners(ensemble: &impl Ensemble, zookeeper_doors: &str) -> Result<(Self, Owners)> {
        let stop = CancellationToken::new();
        let work = Self {
            registers: Registers::start(ensemble, 2, 2, 0).await?,
            creators: Creators::start(ensemble, CREATED, 1).await?,
            listener: events::Listener::start(ensemble, CREATED).await?,
            contenders: locks::Contenders::start(ensemble).await?,
            present: presence::Present::start(ensemble).await?,
            watchers: watches::Watchers::start(ensemble, 1).await?,
            numbered: zookeeper::Numbered::start(ensemble, zookeeper_doors, 1).await?,
            ordered: order::Ordered::start(ensemble, 2).await?,
            owners: JoinSet::new(),
            stop_owners: stop.clone().drop_guard(),
        };
        let (contender, owner) = (work.contenders.contender.clone(), work.present.owner.clone());
        Ok((work, Owners { contender, owner, endpoints: ensemble.endpoints(), tick: ensemble.tick(), stop }))
    }

    /// Stops them, and judges what they saw.
    pub async fn finish(mut self, ensemble: &impl Ensemble) -> Result<Done> {
        drop(self.stop_owners);
        let (registers, created, grants, (), (), numbered, ordered) = tokio::try_join!(
            async { self.registers.finish().await.context("registers") },
            async { self.creators.finish().await.context("numbered nodes") },
            async { self.contenders.finish().await.context("locks") },
            async { self.present.finish().await.context("presence") },
            async { self.watchers.finish().await.context("watches") },
            self.numbered.finish(),
            async { self.ordered.finish().await.context("order of events and replies") },
        )?;
        self.owners.join_next().await.transpose()?.transpose().context("owners")?;
        self.listener.finish(ensemble).await.context("events")?;
        registers.check()?;
        created.check(ensemble).await?;
        Ok(Done { requests: registers.history.answered() + created.acknowledged.len() + numbered + ordered, grants })
    }
}
