//! Creates the nodes of an entry, and the queue's parent node if it is missing, in one round trip.
//!
//! A transaction cannot create a node conditionally. The request to create the parent is therefore pipelined ahead of
//! the transaction, and may fail. Both travel in one frame, and the leader commits them in one log entry.
//!
//! A release leaves the parent to the server's reaper. kazoo and Curator create the parent and their own node in
//! separate requests, and fail if the parent disappears in between.

use std::{pin::pin, time::Duration};

use futures_util::future::join3;
use parking_lot::Mutex;
use quorate::{
    CreateMode, Created, Error, Txn, TxnResult,
    clock::BootInstant,
    internal::{TurnMode, TurnQuery, TurnWatch},
};

use super::WaitQueue;

/// An empty queue's container node can be deleted between two requests, but not plausibly this many times in a row.
const ROUNDS_MAX: usize = 8;
/// For this long after it was used, the parent is assumed to exist. A wrong assumption costs a round trip.
const RECENT: Duration = Duration::from_secs(1);

/// What is known about the parent node. It saves the request to create the parent of a busy queue.
#[derive(Debug, Default)]
pub(super) struct ParentHint(Mutex<Parent>);

#[derive(Debug, Default, Clone, Copy)]
enum Parent {
    #[default]
    Unknown,
    UsedAt(BootInstant),
    /// This client may not create it, and each attempt would be logged as a denial.
    Forbidden,
}

impl ParentHint {
    fn should_create(&self, now: BootInstant) -> bool {
        match *self.0.lock() {
            Parent::Unknown => true,
            Parent::UsedAt(at) => now.saturating_duration_since(at) > RECENT,
            Parent::Forbidden => false,
        }
    }

    fn record_use(&self, now: BootInstant, is_forbidden: bool) {
        let mut parent = self.0.lock();
        *parent =
            if is_forbidden || matches!(*parent, Parent::Forbidden) { Parent::Forbidden } else { Parent::UsedAt(now) };
    }
}

impl WaitQueue {
    /// Creates the nodes atomically. Also returns their turn, if the pipelined request for it succeeded.
    pub(super) async fn create(
        &self,
        txn: impl Fn() -> Txn,
        query: TurnQuery<'_>,
    ) -> quorate::Result<(Vec<Created>, Option<TurnWatch>)> {
        let (client, hint, now) = (&self.client, &self.shared.parent, self.client.clock().now());
        let create_parent = || client.create(self.path()).mode(CreateMode::Parent);
        let mut is_parent_new = false;
        for round in 0..ROUNDS_MAX {
            let (parent, results, turn) = {
                let creates_parent = round == 0 && hint.should_create(now);
                // Pinned in place, because each combinator would otherwise copy these large futures.
                let parent = pin!(async { if creates_parent { Some(create_parent().await) } else { None } });
                let (commit, turn) = (pin!(txn().commit()), pin!(query.read(client, TurnMode::WatchTurn)));
                // Requests are sent in the order in which they are first polled.
                client.pipeline(pin!(join3(parent, commit, turn))).await
            };
            is_parent_new |= matches!(parent, Some(Ok(_)));
            match results {
                Ok(results) => {
                    hint.record_use(now, matches!(parent, Some(Err(Error::NoAuth { .. }))));
                    let created = results.into_iter().filter_map(|result| match result {
                        TxnResult::Created(created) => Some(created),
                        _ => None,
                    });
                    return Ok((created.collect(), turn.ok()));
                }
                Err(Error::Txn { source, .. }) if matches!(*source, Error::NoNode { .. }) => {}
                Err(error) => {
                    if is_parent_new && error.definitely_not_applied() {
                        // The server does not reap a container that never had a child. The deletion fails if another
                        // contender has arrived, which is as good.
                        _ = client.delete(self.path()).version(0).await;
                    }
                    return Err(if let Error::Txn { source, .. } = error { *source } else { error });
                }
            }
            match create_parent().parents().await {
                Ok(_) => is_parent_new = true,
                Err(Error::NodeExists { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Error::NoNode { path: self.path().to_owned() })
    }
}
