//! Replicas that join and leave a group of partitions. A partition never has two owners, and its tokens only increase.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Result, ensure};
use quorate_recipes::{Partition, Partitions};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::connect_with_fallback;
use crate::{
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::pause,
};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// One replica that stays, one that leaves and rejoins repeatedly, and one whose tasks always fail. The default value has
/// no replicas.
#[derive(Default)]
pub struct PartitionOwners {
    replicas: JoinSet<Result<()>>,
    grants: Arc<Mutex<Grants>>,
    stop: CancellationToken,
}

#[derive(Default)]
struct Grants {
    latest: BTreeMap<String, Partition>,
    violations: Vec<String>,
}

impl PartitionOwners {
    /// Starts the replicas, each with a preferred sidecar and a fallback.
    pub async fn start(ensemble: &impl Ensemble) -> Result<Self> {
        let mut owners = Self::default();
        let tick = ensemble.tick();
        for (id, (leaves, fails)) in
            ensemble.ids().into_iter().cycle().zip([(false, false), (true, false), (false, true)])
        {
            let client = connect_with_fallback(ensemble.endpoint(id), ensemble.endpoints(), tick * 10).await?;
            let partitions = Partitions::new(&client, "/partitions", NAMES)?;
            let grants = owners.grants.clone();
            let stop = owners.stop.clone();
            owners.replicas.spawn(async move {
                let work = |partition: Partition| {
                    let cancelled = partition.cancellation().cancelled_owned();
                    grants.lock().expect("no holder of the lock panics").record(partition);
                    async move {
                        ensure!(!fails, "injected task failure");
                        cancelled.await;
                        anyhow::Ok(())
                    }
                };
                while !stop.is_cancelled() {
                    let leave = stop.child_token();
                    let leave_later = async {
                        if leaves {
                            leave.run_until_cancelled(pause(tick * 8)).await;
                            leave.cancel();
                        }
                    };
                    tokio::join!(partitions.try_run(leave.clone(), work), leave_later).0?;
                }
                _ = client.close(SOON).await;
                Ok(())
            });
        }
        Ok(owners)
    }

    /// Waits until every partition has an owner, stops the replicas, and reports any violation.
    pub async fn finish(mut self) -> Result<()> {
        let grants = || self.grants.lock().expect("no holder of the lock panics");
        if !self.replicas.is_empty() {
            // After repeated crashes, the work of an owner starts up to a minute late.
            eventually("every partition has an owner", SOON + Duration::from_secs(60), || async {
                let owned = grants().latest.values().filter(|partition| partition.is_held()).count();
                ensure!(owned == NAMES.len(), "{owned} have one");
                Ok(())
            })
            .await?;
        }
        self.stop.cancel();
        while let Some(result) = self.replicas.join_next().await {
            result??;
        }
        let violations = &grants().violations;
        ensure!(violations.is_empty(), "{}", violations.join("; "));
        Ok(())
    }
}

impl Grants {
    fn record(&mut self, partition: Partition) {
        let name = partition.name().to_owned();
        let token = partition.token();
        // Check the new owner last. A lost partition is never regained, so both were then held at the same time.
        let conflict = self.latest.get(&name).filter(|other| other.is_held() || other.token() >= token);
        if !partition.is_held() {
            return;
        }
        if let Some(other) = conflict {
            self.violations.push(format!("{name} was granted with token {token} during or after {}", other.token()));
        }
        self.latest.insert(name, partition);
    }
}
