//! The owner of an ephemeral node. While its lease is valid, every linearizable read must find the node.

use std::time::Duration;

use anyhow::{Result, bail};
use quorate::{Client, CreateMode, Error, SessionView};
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    ensemble::Ensemble,
    eventually::SOON,
    load::{connect, pause},
};

const PATH: &str = "/present";

/// The client that checks for the node.
pub(crate) struct Present {
    tasks: JoinSet<Result<()>>,
    /// May run on any host, but only once at a time.
    pub(super) owner: Owner,
}

/// Owns the node, and publishes the owning session.
#[derive(Clone)]
pub(super) struct Owner {
    present: watch::Sender<Option<SessionView>>,
    stop: CancellationToken,
}

impl Present {
    pub(crate) async fn start(ensemble: &impl Ensemble) -> Result<Self> {
        let mut tasks = JoinSet::new();
        let stop = CancellationToken::new();
        let rest = ensemble.rest();
        let observer = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        let (present, seen) = watch::channel(None);
        let owner = Owner { present, stop: stop.clone() };
        tasks.spawn(async move {
            while !stop.is_cancelled() {
                check_node(&observer, &seen).await?;
                // Without an owner, `check_node` returns without yielding.
                pause(rest.max(Duration::from_millis(1))).await;
            }
            _ = observer.close(SOON).await;
            Ok(())
        });
        Ok(Self { tasks, owner })
    }

    pub(crate) async fn finish(mut self) -> Result<()> {
        self.owner.stop.cancel();
        while let Some(result) = self.tasks.join_next().await {
            result??;
        }
        Ok(())
    }
}

impl Owner {
    pub(super) async fn run(self, client: Client) -> Result<()> {
        self.stop.run_until_cancelled(self.keep_node(&client)).await;
        self.present.send_replace(None);
        _ = client.close(SOON).await;
        Ok(())
    }

    /// Recreates the node after each lost session.
    async fn keep_node(&self, client: &Client) {
        loop {
            match create_node(client).await {
                Ok(Some(session)) => {
                    self.present.send_replace(Some(session.clone()));
                    session.lost().await;
                }
                Ok(None) => {}
                Err(error) => tracing::info!(%error, "failed to create the ephemeral node"),
            }
            pause(Duration::from_millis(50)).await;
        }
    }
}

/// Returns the current session if it owns the node. If an earlier session owns it, waits for its deletion and returns `None`.
async fn create_node(client: &Client) -> Result<Option<SessionView>, Error> {
    let stat = match client.create(PATH).mode(CreateMode::Ephemeral).await {
        Ok(created) => Some(created.stat),
        Err(Error::NodeExists { .. }) => client.exists(PATH).linearizable().await?,
        Err(error) => return Err(error),
    };
    let owner = stat.and_then(|stat| stat.ephemeral_owner);
    let session = client.session().filter(|session| Some(session.id()) == owner);
    if session.is_none() {
        client.watch(PATH).once_deleted().await?;
    }
    Ok(session)
}

/// Checks that a linearizable read finds the node while the lease of its owner is valid.
async fn check_node(observer: &Client, present: &watch::Receiver<Option<SessionView>>) -> Result<()> {
    let Some(session) = present.borrow().clone() else { return Ok(()) };
    let found = observer.exists(PATH).linearizable().await;
    // Checked after the read: a lost session never returns, and the owner withdraws a session before closing it.
    let is_present = present.borrow().as_ref().is_some_and(|present| present.id() == session.id());
    let has_lease = is_present && session.is_live() && session.lost_reason().is_none();
    match found {
        Ok(None) if has_lease => {
            bail!(
                "{PATH} is gone, but its session {} has a lease for another {:?}",
                session.id(),
                session.lease_remaining()
            )
        }
        Ok(Some(stat)) if has_lease && stat.ephemeral_owner != Some(session.id()) => {
            bail!(
                "{PATH} belongs to {:?}, but the lease of session {} is still valid",
                stat.ephemeral_owner,
                session.id()
            )
        }
        Ok(_) | Err(_) => Ok(()),
    }
}
