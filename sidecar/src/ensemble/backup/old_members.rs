//! Keeps a restore or recovery from creating a second ensemble next to a running one.
//!
//! These commands have no certificate for a handshake, so every address that keeps a connection open counts.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_common::connect;
use quorate_tree::MemberId;
use tokio::{io::AsyncReadExt as _, time::timeout};

use super::BackupError;
use crate::ensemble::identity::list::Addresses;

/// The timeout for connecting to each member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A proxy without a server behind it closes a connection within this time. A member waits longer for a request.
const PROXY_CLOSES_WITHIN: Duration = Duration::from_secs(1);

/// Fails if any member in a backup is running. It may form a quorum with members that were added since.
pub(super) async fn check_restore(members: &Addresses) -> Result<(), BackupError> {
    let running = running(members, None).await;
    if running.is_empty() {
        return Ok(());
    }
    Err(BackupError::Refused(format!(
        "cannot restore the backup while some of its members are running: {}; stop them, even if they have lost \
         their data, or pass --separate for a test copy",
        running.join(", ")
    )))
}

/// Fails if `survivor` and the running members could form a quorum, because a normal start then loses no data.
pub(super) async fn check_recovery(survivor: MemberId, members: &Addresses) -> Result<(), BackupError> {
    let running = running(members, Some(survivor)).await;
    // The survivor counts toward the quorum too, unless it is an observer.
    let count = running.len() + usize::from(survivor != MemberId::OBSERVER);
    if running.is_empty() || count <= members.len() / 2 {
        return Ok(());
    }
    Err(BackupError::Refused(format!(
        "recovery is not needed: this member forms a quorum with running member {}, so start it normally to keep all \
         data; if the running members have lost their data, stop them first",
        running.join(", ")
    )))
}

/// Describes the members that are running.
async fn running(members: &Addresses, except: Option<MemberId>) -> Vec<String> {
    let others = members.iter().filter(|(member, _)| Some(**member) != except);
    let asked = others
        .map(|(member, address)| async move { is_listening(address).await.then(|| format!("{member} ({address})")) });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Whether a server listens at this address, even if it is too slow to respond.
pub(crate) async fn is_listening(address: &str) -> bool {
    let Ok(Ok(mut socket)) = timeout(CONNECT_TIMEOUT, connect(address, std::future::ready)).await else { return false };
    !matches!(timeout(PROXY_CLOSES_WITHIN, socket.read_u8()).await, Ok(Err(_)))
}
