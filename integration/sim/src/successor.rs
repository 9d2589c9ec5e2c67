//! The operator's commands that create a successor of an ensemble.

use std::{fs, path::Path};

use anyhow::{Context, Result};
use quorate_integration::{ensemble::Ensemble, eventually::SOON};
use quorate_sidecar::internal::backup::{self, ClockPolicy, FirstMember, Purpose};
use quorate_tree::MemberId;
use tokio::{runtime, sync::oneshot};
use tracing::info;

use crate::{
    disaster::Method,
    fault::Listener,
    machine,
    members::{Members, address},
};

/// The member on whose host the successor starts.
pub(crate) const FIRST: u8 = 1;
const BACKUP: &str = "backup";

/// Saves the backup for [`Method::Restore`], and returns its last zxid.
pub(crate) async fn save_backup(members: &Members) -> Result<u64> {
    let mut backup = members.admin(members.wanted())?.timeout(SOON).backup().await?;
    let mut file = Vec::new();
    while let Some(part) = backup.next().await? {
        file.extend(part);
    }
    fs::write(BACKUP, file)?;
    Ok(backup.zxid())
}

/// Runs the command on the host of the first member, which must be down. Returns the last zxid of the recovered disk, if the command
/// used one, and the first zxid of the successor.
pub(crate) async fn create(members: &mut Members, method: Method, successors: &[u8]) -> Result<(Option<u64>, u64)> {
    if method == Method::Restore {
        members.wipe(FIRST).await?;
    }
    let peers = successors.iter().map(|id| (MemberId(*id), address(Listener::Peer, *id).to_string())).collect();
    let first = FirstMember { member: MemberId(FIRST), peers };
    let dir = members.disk(FIRST).to_owned();
    let (sender, result) = oneshot::channel();
    machine::start(FIRST.into(), "operator", move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be built");
        _ = sender.send(runtime.block_on(run_command(method, &dir, &first)));
        // A process that exits runs no destructors.
        std::mem::forget(runtime);
    });
    let zxids = result.await?.with_context(|| format!("{method:?} failed"))?;
    info!(?method, "created a successor ensemble");
    Ok(zxids)
}

async fn run_command(method: Method, dir: &Path, first: &FirstMember) -> Result<(Option<u64>, u64)> {
    Ok(match method {
        Method::Recover => (
            Some(backup::look(dir).await?.contents.zxid),
            backup::recover(dir, first, ClockPolicy::Check).await?.0.zxid,
        ),
        Method::Restore => {
            (None, backup::restore(Path::new(BACKUP), dir, first, Purpose::Replace, ClockPolicy::Check).await?.zxid)
        }
    })
}
