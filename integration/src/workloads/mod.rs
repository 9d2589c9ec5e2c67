//! Client workloads, each with a check of the guarantees that it relies on.

use std::time::Duration;

use anyhow::{Context, Result};
use quorate::Client;
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    ensemble::Ensemble,
    eventually::SOON,
    load::{Creators, Registers},
};

mod events;
mod evictions;
pub mod fleet;
mod jobs;
pub mod load;
mod locks;
mod order;
mod owners;
mod partitions;
mod presence;
mod shared;
mod shared_locks;
mod watches;
mod zookeeper;

pub use self::{evictions::Evictions, jobs::Jobs, owners::Owners, partitions::PartitionOwners, shared::SharedValues};

const CREATED: &str = "/created";

/// The standard workloads, running together.
pub struct Work {
    /// Exposed so that a test can wait for progress.
    pub registers: Registers,
    creators: Creators,
    listener: events::Listener,
    contenders: locks::Contenders,
    shared_locks: shared_locks::SharedLocks,
    present: presence::Present,
    watchers: watches::Watchers,
    numbered: zookeeper::Numbered,
    ordered: order::Ordered,
    /// Empty if the caller runs the owners.
    owners: JoinSet<Result<()>>,
    stop_owners: DropGuard,
}

/// The amount of completed work.
#[derive(Clone, Copy, Debug)]
pub struct Done {
    /// The number of requests that got a response.
    pub requests: usize,
    /// The number of lock grants.
    pub grants: u64,
}

impl Work {
    /// Starts the workloads. ZooKeeper clients use `zookeeper_addresses` as their connect string.
    pub async fn start(ensemble: &impl Ensemble, zookeeper_addresses: &str) -> Result<Self> {
        let (mut work, owners) = Self::start_without_owners(ensemble, zookeeper_addresses).await?;
        work.owners.spawn(owners.run());
        Ok(work)
    }

    /// Like [`Work::start`], but the caller runs the [`Owners`] and checks their result.
    pub async fn start_without_owners(ensemble: &impl Ensemble, zookeeper_addresses: &str) -> Result<(Self, Owners)> {
        let stop = CancellationToken::new();
        let work = Self {
            registers: Registers::start(ensemble, 2, 2, 0).await?,
            creators: Creators::start(ensemble, CREATED, 1).await?,
            listener: events::Listener::start(ensemble, CREATED).await?,
            contenders: locks::Contenders::start(ensemble).await?,
            shared_locks: shared_locks::SharedLocks::start(ensemble).await?,
            present: presence::Present::start(ensemble).await?,
            watchers: watches::Watchers::start(ensemble, 1).await?,
            numbered: zookeeper::Numbered::start(ensemble, zookeeper_addresses, 1).await?,
            ordered: order::Ordered::start(ensemble, 2).await?,
            owners: JoinSet::new(),
            stop_owners: stop.clone().drop_guard(),
        };
        let contender = work.contenders.contender.clone();
        let owner = work.present.owner.clone();
        let shared_locks = work.shared_locks.contender.clone();
        Ok((
            work,
            Owners { contender, shared_locks, owner, endpoints: ensemble.endpoints(), tick: ensemble.tick(), stop },
        ))
    }

    /// Stops the workloads and checks what they observed.
    pub async fn finish(mut self, ensemble: &impl Ensemble) -> Result<Done> {
        drop(self.stop_owners);
        let (registers, created, grants, (), (), (), numbered, ordered) = tokio::try_join!(
            async { self.registers.finish().await.context("registers") },
            async { self.creators.finish().await.context("sequential nodes") },
            async { self.contenders.finish().await.context("locks") },
            async { self.shared_locks.finish().await.context("shared locks") },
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

/// Connects a client that prefers one endpoint, and has the other `endpoints` as its fallback.
pub async fn connect_with_fallback(
    preferred: String,
    mut endpoints: Vec<String>,
    session_timeout: Duration,
) -> Result<Client> {
    endpoints.retain(|endpoint| *endpoint != preferred);
    let builder = Client::builder(&preferred).fallback(endpoints).session_timeout(session_timeout);
    builder.request_timeout(SOON).connect().await.with_context(|| format!("failed to connect to {preferred}"))
}
