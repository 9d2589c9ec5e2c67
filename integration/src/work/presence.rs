//! A client that is present by an ephemeral node: as long as it believes in its session, the node is there for all.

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

/// A client that looks for the one that is present.
pub(crate) struct Present {
    tasks: JoinSet<Result<()>>,
    /// To be run anywhere, one at a time.
    pub(super) owner: Owner,
}

/// Owns the node, and tells in which session.
#[derive(Clone)]
pub(super) struct Owner {
    present: watch::Sender<Option<SessionView>>,
    stop: CancellationToken,
}

impl Present {
    pub(crate) async fn start(ensemble: &impl Ensemble) -> Result<Self> {
        let (mut tasks, stop, rest) = (JoinSet::new(), CancellationToken::new(), ensemble.rest());
        let observer = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        let (present, seen) = watch::channel(None);
        let owner = Owner { present, stop: stop.clone() };
        tasks.spawn(async move {
            while !stop.is_cancelled() {
                look(&observer, &seen).await?;
                // Without an owner it has not waited for anything.
                pause(rest.max(Duration::from_millis(1))).await;
            }
            _ = observer.close(SOON).await;
            Ok(())
        });
        Ok(Self { tasks, owner })
    }

    pub(crate) async fn finish(mut self) -> Result<()> {
        self.owner.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(())
    }
}

impl Owner {
    pub(super) async fn run(self, client: Client) -> Result<()> {
        self.stop.run_until_cancelled(self.stay_present(&client)).await;
        self.present.send_replace(None);
        _ = client.close(SOON).await;
        Ok(())
    }

    /// Makes the node again in each session that comes after a lost one.
    async fn stay_present(&self, client: &Client) {
        loop {
            match appear(client).await {
                Ok(Some(session)) => {
                    self.present.send_replace(Some(session.clone()));
                    session.lost().await;
                }
                Ok(None) => {}
                Err(error) => tracing::info!(%error, "a client is not present yet"),
            }
            pause(Duration::from_millis(50)).await;
        }
    }
}

/// Gives the session that owns the node. If that is an earlier one, it waits until the ensemble has deleted the node.
async fn appear(client: &Client) -> Result<Option<SessionView>, Error> {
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

/// Whoever asks the whole ensemble finds a client that believes in its session.
async fn look(observer: &Client, present: &watch::Receiver<Option<SessionView>>) -> Result<()> {
    let Some(session) = present.borrow().clone() else { return Ok(()) };
    let found = observer.exists(PATH).linearizable().await;
    // After the answer: a session that is over does not come back, and one that its owner closes is over for it before.
    let is_present = present.borrow().as_ref().is_some_and(|present| present.id() == session.id());
    let believes = is_present && session.is_live() && session.lost_reason().is_none();
    match found {
        Ok(None) if believes => {
            bail!(
                "{PATH} is gone, and its session {} believes to live for {:?}",
                session.id(),
                session.lease_remaining()
            )
        }
        Ok(Some(stat)) if believes && stat.ephemeral_owner != Some(session.id()) => {
            bail!("{PATH} belongs to {:?}, and its session {} believes to live", stat.ephemeral_owner, session.id())
        }
        Ok(_) | Err(_) => Ok(()),
    }
}
