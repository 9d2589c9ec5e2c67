//! Clients that are present by an ephemeral node: as long as one believes in its session, the node is there for all.

use std::sync::Arc;

use anyhow::{Result, bail};
use quorate::{Client, CreateMode, Error, SessionView};
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    ensemble::Ensemble,
    eventually::SOON,
    load::{connect, pause},
};

/// Clients that are present, and one that looks for them.
pub(crate) struct Present {
    tasks: JoinSet<Result<()>>,
    stop: CancellationToken,
}

impl Present {
    pub(crate) async fn start(ensemble: &impl Ensemble, count: usize) -> Result<Self> {
        let (mut tasks, stop) = (JoinSet::new(), CancellationToken::new());
        for nth in 0..count {
            let owner = connect(ensemble.endpoints(), ensemble.tick() * 8).await?;
            let observer = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
            let (path, rest) = (Arc::<str>::from(format!("/present-{nth}")), ensemble.rest());
            let (present, seen) = watch::channel(None::<SessionView>);
            tasks.spawn(own(owner, path.clone(), present, stop.clone()));
            let stop = stop.clone();
            tasks.spawn(async move {
                while !stop.is_cancelled() {
                    look(&observer, &path, &seen).await?;
                    pause(rest).await;
                }
                _ = observer.close(SOON).await;
                Ok(())
            });
        }
        Ok(Self { tasks, stop })
    }

    pub(crate) async fn finish(mut self) -> Result<()> {
        self.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(())
    }
}

/// Makes the node again in each session that comes after a lost one.
async fn own(
    client: Client,
    path: Arc<str>,
    present: watch::Sender<Option<SessionView>>,
    stop: CancellationToken,
) -> Result<()> {
    while !stop.is_cancelled() {
        let session = client.session();
        let created = client.create(&path).mode(CreateMode::Ephemeral).await;
        let session = match created {
            Ok(_) => session.filter(|session| client.session().is_some_and(|now| now.id() == session.id())),
            Err(Error::NodeExists { .. }) => None,
            Err(error) => {
                tracing::info!(%error, "a client is not present yet");
                None
            }
        };
        let Some(session) = session else {
            // It may be of the session before.
            _ = client.delete(&path).await;
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            continue;
        };
        present.send_replace(Some(session.clone()));
        tokio::select! {
            _ = session.lost() => {}
            () = stop.cancelled() => {}
        }
        present.send_replace(None);
    }
    _ = client.close(SOON).await;
    Ok(())
}

/// Whoever asks the whole ensemble finds a client that believes in its session.
async fn look(observer: &Client, path: &str, present: &watch::Receiver<Option<SessionView>>) -> Result<()> {
    let Some(session) = present.borrow().clone() else { return Ok(()) };
    let found = observer.exists(path).linearizable().await;
    // After the answer: a session that is over does not come back, and one that its owner closes is over for it before.
    let is_present = present.borrow().as_ref().is_some_and(|present| present.id() == session.id());
    let believes = is_present && session.is_live() && session.lost_reason().is_none();
    match found {
        Ok(None) if believes => {
            bail!(
                "{path} is gone, and its session {} believes to live for {:?}",
                session.id(),
                session.lease_remaining()
            )
        }
        Ok(Some(stat)) if believes && stat.ephemeral_owner != Some(session.id()) => {
            bail!("{path} belongs to {:?}, and its session {} believes to live", stat.ephemeral_owner, session.id())
        }
        Ok(_) | Err(_) => Ok(()),
    }
}
