//! Clients that own something by their sessions, as one program that a test can kill, pause and cut off.

use std::time::Duration;

use anyhow::Result;
use quorate::Client;
use tokio_util::sync::CancellationToken;

use super::{locks::Contender, presence::Owner};
use crate::load::{connect_here, pause};

/// A contender for the lock, and the owner of the ephemeral node.
///
/// Other clients ask whether these still believe in their leases, also while they stand still and after they were killed. So
/// the clock of their host must show the same time as that of the other clients.
#[derive(Clone)]
pub struct Owners {
    pub(super) contender: Contender,
    pub(super) owner: Owner,
    pub(super) endpoints: Vec<String>,
    pub(super) tick: Duration,
    pub(super) stop: CancellationToken,
}

impl Owners {
    /// No session of theirs has a longer timeout, in ticks.
    pub const SESSION_TICKS_MAX: u32 = 10;

    /// Runs them with new sessions, which the runtime around the call keeps, until the work is finished.
    pub async fn run(self) -> Result<()> {
        let connecting = async { tokio::join!(self.connect(Self::SESSION_TICKS_MAX), self.connect(8)) };
        let Some((contender, owner)) = self.stop.run_until_cancelled(connecting).await else { return Ok(()) };
        tokio::try_join!(self.contender.run(contender), self.owner.run(owner)).map(drop)
    }

    async fn connect(&self, session_ticks: u32) -> Client {
        loop {
            match connect_here(self.endpoints.clone(), self.tick * session_ticks).await {
                Ok(client) => return client,
                Err(error) => tracing::info!(%error, "a client has no session yet"),
            }
            pause(Duration::from_millis(100)).await;
        }
    }
}
