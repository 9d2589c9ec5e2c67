//! Clients whose sessions own a lock or a node, bundled as one program that a test can kill, pause and cut off.

use std::time::Duration;

use anyhow::Result;
use quorate::Client;
use tokio_util::sync::CancellationToken;

use super::{locks::Contender, presence::Owner, shared_locks};
use crate::load::{connect_here, pause};

/// Contenders for the locks, and the owner of the ephemeral node.
///
/// Other clients check whether the leases of these clients are still valid, even while they are paused or after they were killed.
/// Their host must therefore have the same clock as the host of the other clients.
#[derive(Clone)]
pub struct Owners {
    pub(super) contender: Contender,
    pub(super) shared_locks: shared_locks::Contender,
    pub(super) owner: Owner,
    pub(super) endpoints: Vec<String>,
    pub(super) tick: Duration,
    pub(super) stop: CancellationToken,
}

impl Owners {
    /// The longest timeout of their sessions, in ticks.
    pub const SESSION_TICKS_MAX: u32 = 10;

    /// Runs the clients with new sessions until the work is finished. Their heartbeats run on the current runtime.
    pub async fn run(self) -> Result<()> {
        let connecting = async { tokio::join!(self.connect(Self::SESSION_TICKS_MAX), self.connect(8)) };
        let Some((contender, owner)) = self.stop.run_until_cancelled(connecting).await else { return Ok(()) };
        let shared_locks = self.shared_locks.run(contender.clone());
        tokio::try_join!(shared_locks, self.contender.run(contender), self.owner.run(owner)).map(drop)
    }

    async fn connect(&self, session_ticks: u32) -> Client {
        loop {
            match connect_here(self.endpoints.clone(), self.tick * session_ticks).await {
                Ok(client) => return client,
                Err(error) => tracing::info!(%error, "failed to open a session"),
            }
            pause(Duration::from_millis(100)).await;
        }
    }
}
