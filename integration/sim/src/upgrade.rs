//! Raises the feature level while the workloads run.

use std::time::Duration;

use anyhow::Result;
use quorate::Admin;
use quorate_integration::eventually::SOON;
use tokio::{task::JoinSet, time::sleep};
use tracing::info;

use crate::{members::Members, poll::poll};

/// An operator who retries `quorate upgrade finish` through faults.
pub(crate) struct PendingUpgrade {
    task: JoinSet<()>,
}

impl PendingUpgrade {
    /// Makes the first attempt after `delay`.
    pub(crate) fn start(members: &Members, delay: Duration) -> Result<Self> {
        let mut task = JoinSet::new();
        task.spawn(retry(members.admin(&members.managed_members())?, delay));
        Ok(Self { task })
    }

    /// Fails unless the ensemble, which has recovered from all faults, is at the highest level or can be raised to it.
    pub(crate) async fn finish(mut self, members: &Members) -> Result<()> {
        self.task.shutdown().await;
        let admin = members.admin(members.wanted())?;
        poll("the upgrade is finished", SOON, async || Ok(admin.finish_upgrade().await?)).await?;
        Ok(())
    }
}

async fn retry(admin: Admin, delay: Duration) {
    sleep(delay).await;
    while let Err(error) = admin.finish_upgrade().await {
        info!(%error, "failed to finish the upgrade");
        sleep(delay / 5).await;
    }
    info!("finished the upgrade under load");
}
