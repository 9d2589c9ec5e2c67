//! Deletes the node of an instance so that views can distinguish it from the expiry of a session.
//!
//! A watch event does not say why a node was deleted, and a disconnected view receives no events at all. The
//! transaction that deletes an instance therefore also sets the empty data of the service's node, whose version thus
//! counts the deregistrations. Java clients and older views ignore that node.

use quorate::{Client, Error, TxnOp};

use crate::{mirror::Mirrored, paths::parent};

/// Deletes an instance at `version`. The deletion is not counted if the service's node has data or cannot be written,
/// as when an ACL protects it or the disks are full.
pub(super) async fn delete_instance(client: &Client, path: &str, version: i32) -> quorate::Result<()> {
    let service = parent(path);
    match client.get(service).await {
        Ok(node) if node.data.is_empty() => {
            match client.txn().op(TxnOp::delete(path).version(version)).set(service, "").commit().await {
                Ok(_) => return Ok(()),
                Err(error) if error.is_unknown_outcome() => return Err(error),
                Err(_) => {}
            }
        }
        Err(error @ (Error::Timeout { .. } | Error::Unreachable { .. })) => return Err(error),
        _ => {}
    }
    client.delete(path).version(version).await
}

/// Follows the number of deregistrations of one service.
#[derive(Debug, Default)]
pub(super) struct DeregistrationCounter {
    czxid: u64,
    version: i32,
}

impl DeregistrationCounter {
    /// Returns the number of deregistrations since the previous state of the service's node.
    pub(super) fn advance(&mut self, service: &Mirrored) -> usize {
        let before = if self.czxid == service.czxid { self.version } else { 0 };
        self.czxid = service.czxid;
        self.version = service.version;
        service.version.wrapping_sub(before).try_into().unwrap_or(0)
    }
}
