//! Creates a new ensemble.

use std::{
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use quorate_proto::v1;
use tokio::time::{Instant, sleep};

use super::{Admin, EndpointTimeout};
use crate::{
    error::{Error, Result},
    runtime::within_shared,
    transport::grpc::Connection,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the ensemble that a call creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// A member belongs to another ensemble.
    Preempted,
    Forming,
    Serving,
}

impl Admin {
    /// Creates a new, empty ensemble, as `quorate init` does, and waits until it serves clients and all members vote.
    /// Returns `false`, and changes nothing, if a member already has data.
    ///
    /// All listed members must be running, and the call waits for them for up to `wait`. Concurrent calls create one
    /// ensemble. Call it only for a first installation: after the loss of all disks, it would start an ensemble without
    /// your settings and your access policy.
    ///
    /// The last attempt can outlast `wait`, because each endpoint gets the whole [timeout](Admin::timeout) to create the
    /// ensemble.
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// let admin = quorate::Admin::new("http://127.0.0.1:7101")?;
    /// if !admin.initialize(std::time::Duration::from_secs(30)).await? {
    ///     println!("the ensemble already exists");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Unreachable`] if a member does not respond in time, with [`Error::Timeout`] if the ensemble was
    /// created but does not serve in time, and with [`Error::Refused`] if the members' lists differ.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the ensemble may still be created.
    pub async fn initialize(&self, wait: Duration) -> Result<bool> {
        // The id distinguishes this call's ensemble from another one after a lost reply. The operating system seeds the hasher.
        let id = RandomState::new().hash_one(()).max(1);
        within_shared(async {
            let began = Instant::now();
            let mut is_created = false;
            loop {
                let progress = self.advance_initialization(id).await;
                is_created |= matches!(progress, Ok(Progress::Forming));
                let error = match progress {
                    Ok(Progress::Preempted) => return Ok(false),
                    Ok(Progress::Serving) => return Ok(true),
                    Err(error @ Error::Unreachable { .. }) if !is_created => error,
                    Err(error) if !is_created => return Err(error),
                    Ok(Progress::Forming) | Err(_) => Error::Timeout { op: "initialize", after: wait, ambiguous: true },
                };
                if began.elapsed() >= wait {
                    return Err(error);
                }
                sleep(POLL_INTERVAL).await;
            }
        })
        .await
    }

    async fn advance_initialization(&self, id: u64) -> Result<Progress> {
        let status = self.status().await?;
        let existing = status.ensemble_id.unwrap_or_default();
        if existing == id {
            let is_complete = status.ready && status.members.iter().all(|member| member.voter);
            return Ok(if is_complete { Progress::Serving } else { Progress::Forming });
        }
        if existing != 0 {
            return Ok(Progress::Preempted);
        }
        let request = v1::InitializeRequest { ensemble_id: id };
        let send = |connection: Connection| async move { connection.admin().initialize(request).await };
        // The member first waits for all others, so a share of the timeout is not enough on a slow network.
        let reply = self.call_on("initialize", EndpointTimeout::Whole, send).await?;
        Ok(if reply.created { Progress::Forming } else { Progress::Preempted })
    }
}
