//! Checks that zxids form one total order of changes that is consistent with real time.
//!
//! `linearizable` checks each node separately and ignores zxids. This check complements it by comparing zxids across
//! nodes.

use std::collections::HashMap;

use anyhow::{Result, ensure};

use crate::history::{ClientId, Stamp};

/// A completed operation and the zxid in its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamped {
    /// The client that invoked it.
    pub client: ClientId,
    /// A time before the request was sent.
    pub invoked: Stamp,
    /// A time after the response arrived.
    pub returned: Stamp,
    /// The zxid of a write, or for a read, the zxid of the node's last change.
    pub zxid: u64,
    /// Whether it is a read or a write.
    pub kind: Kind,
}

/// Determines what must hold for the zxid of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The zxid is unique, and greater than those of all writes acknowledged before the invocation.
    Write,
    /// The zxid belongs to a write that was invoked before the read returned.
    Read,
}

/// Checks that writes have unique zxids in real-time order, and that no read returns a write from the future.
pub fn check(operations: &[Stamped]) -> Result<()> {
    let mut writes: Vec<_> = operations.iter().filter(|operation| operation.kind == Kind::Write).collect();
    let by_zxid: HashMap<u64, &Stamped> = writes.iter().map(|write| (write.zxid, *write)).collect();
    ensure!(by_zxid.len() == writes.len(), "{} writes share {} zxids", writes.len(), by_zxid.len());

    // Each write must have a greater zxid than all writes that returned before its invocation.
    let mut returns = writes.clone();
    returns.sort_by_key(|write| write.returned);
    writes.sort_by_key(|write| write.invoked);
    let mut returned = returns.into_iter().peekable();
    let mut last: Option<&Stamped> = None;
    for write in writes {
        while let Some(earlier) = returned.next_if(|earlier| earlier.returned < write.invoked) {
            last = last.filter(|last| last.zxid > earlier.zxid).or(Some(earlier));
        }
        if let Some(last) = last {
            ensure!(write.zxid > last.zxid, "{write:?} was invoked after {last:?} returned, but has a lower zxid");
        }
    }

    for read in operations.iter().filter(|operation| operation.kind == Kind::Read) {
        if let Some(write) = by_zxid.get(&read.zxid) {
            ensure!(write.invoked <= read.returned, "{read:?} saw {write:?} before it was invoked");
        }
    }
    Ok(())
}
