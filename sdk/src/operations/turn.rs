//! Asks the server whether it is a contender's turn in a wait queue, and waits for that to change.
//!
//! For a queue of more than 65,536 contenders that it has not indexed yet, the server replies with a listing, because
//! indexing would block it. The client then applies the same rules itself, and watches the nearest contender that blocks it.
//!
//! A holder can hand a mutex over to the next waiter of its session before the release commits
//! (`docs/decisions/0029-turns.md`). Failures then have these effects:
//!
//! - If the connection is lost, the client stops handing over. A successor that has started is protected by the same
//!   lease, and the release is resent in order.
//! - If the session is lost, the holder and the successor lose the lock together.
//! - If the holder was evicted, the successor is first anyway.
//! - If the successor was evicted, it starts only if its grant is recent and preceded the notification, and is then an
//!   evicted holder whose fenced writes fail.
//! - If the caller of `release` is cancelled, the release keeps its position in the outbox.
//! - If the release is rejected, the cleanup task retries it. Meanwhile, the finished holder's nodes only keep other
//!   contenders waiting.

use std::{fmt, future::pending};

use futures_util::{StreamExt, future::BoxFuture};
use quorate_proto::{
    queue::Queue,
    v1::{self, reply, request::Op, turn::State},
};

use super::watch::ChildrenEvent;
use crate::{
    client::Client,
    connection::{
        children::{ChildList, ListOptions, list_children},
        watches::{Kind, Registration, Watcher},
    },
    error::{Error, Result},
    model::{
        path,
        stat::{Stat, stat_of},
    },
    op::{mismatch, optional},
};

/// Identifies a contender.
#[derive(Debug, Clone, Copy)]
pub struct TurnQuery<'a> {
    /// The path of the queue.
    pub path: &'a str,
    /// The name of the contender's nodes, without their sequence numbers.
    pub prefix: &'a str,
    /// The number of those nodes, or 0 to ask what a new contender would get.
    pub nodes: usize,
    /// The number of permits of a semaphore, otherwise 0.
    pub limit: usize,
}

/// How to read a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TurnMode {
    /// From the local replica.
    Local,
    /// Including every acknowledged write.
    Linearizable,
    /// Also subscribes to the turn. After the grant, that continues only if the turn is `followed`.
    WatchTurn,
}

/// A turn, and the watch that was set with it.
pub struct TurnWatch {
    /// The latest known turn.
    pub turn: v1::Turn,
    watcher: Option<Watcher>,
    /// After a listing, completes when the turn may have changed.
    fallback: Option<BoxFuture<'static, ()>>,
}

/// Grants the waiter of this client whose predecessor is the mutex entry at `first`, if there is one.
///
/// That entry must have held the mutex, and its deletion must be in the outbox. While the client is disconnected, this
/// does nothing, because the waiter would not learn of an eviction.
pub fn hand_over(client: &Client, first: &str) {
    if client.state().is_connected()
        && client.core.watches.awaits_handover()
        && let Ok(path) = client.ns.full(first)
    {
        client.core.watches.hand_over(&path);
    }
}

impl TurnQuery<'_> {
    /// Reads the turn. The first poll queues the request. A missing parent counts as an empty queue. Cancel safe.
    pub async fn read(self, client: &Client, mode: TurnMode) -> Result<TurnWatch> {
        let path = client.ns.full(self.path)?;
        let notify = mode == TurnMode::WatchTurn;
        let watcher = notify.then(|| client.core.watches.join(Kind::Turn, &path::join(&path, self.prefix)));
        let turn = v1::TurnRequest { notify, follow: notify, ..self.request() };
        let request = v1::ChildrenRequest {
            path,
            watch: false,
            linearizable: mode == TurnMode::Linearizable,
            from: Some(0),
            prefix: self.prefix.to_owned(),
            turn: Some(turn),
        };
        let strip = |error: Error| error.map_path(&|path| client.ns.strip(path).to_owned());
        let list = match optional(client.core.request(Op::Children(request)).await).map_err(strip)? {
            Some(v1::Reply { result: Some(reply::Result::Children(page)), .. }) => match page.turn {
                Some(turn) => return Ok(TurnWatch { turn, watcher, fallback: None }),
                None if page.next == 0 => Some(ChildList { names: page.names, stat: stat_of("children", page.stat)? }),
                None => {
                    let all = list_children(&client.core, client.ns.full(self.path)?, ListOptions::default());
                    optional(Box::pin(all).await).map_err(strip)?
                }
            },
            Some(reply) => return mismatch("children", &reply),
            None => None,
        };
        let queue = list.as_ref().map(|list| Queue::new(&list.names)).unwrap_or_default();
        let turn = queue.turn(self.prefix, &turn, u64::MAX);
        let waits = notify && turn.state() == State::Waiting;
        let fallback = list.filter(|_| waits).and_then(|list| self.fallback(client, &queue, list.stat));
        Ok(TurnWatch { turn, watcher, fallback })
    }

    pub(super) fn request(self) -> v1::TurnRequest {
        v1::TurnRequest { nodes: self.nodes as u32, limit: self.limit as u64, notify: true, follow: false }
    }

    /// Waits until the contender or its blocker is deleted. If there is no blocker, or a node cannot be watched, waits
    /// until the children differ from those that were `listed`.
    fn fallback(self, client: &Client, queue: &Queue, listed: Stat) -> Option<BoxFuture<'static, ()>> {
        let client = client.unowned();
        let path = self.path.to_owned();
        let own = queue.entry(self.prefix).next()?;
        let deleted = |name| client.watch(&path::join(&path, name)).once_deleted();
        let deletions = queue.blocker(&own).map(|blocker| (deleted(blocker.name()), deleted(own.name())));
        Some(Box::pin(async move {
            if let Some((blocker, own)) = deletions
                && tokio::select! { biased; result = blocker => result, result = own => result }.is_ok()
            {
                return;
            }
            let mut children = client.watch(&path).children();
            while children.next().await.is_some_and(|event| match event {
                Ok(event) => matches!(event, ChildrenEvent::Set(list) if list.stat == listed),
                Err(error) => error.is_retryable(),
            }) {}
        }))
    }
}

impl TurnWatch {
    pub(super) fn of_join(turn: v1::Turn, contender: Registration) -> Self {
        let is_final = turn.state() == State::Granted && !turn.followed;
        Self { turn, watcher: (!is_final).then(|| contender.watch()), fallback: None }
    }

    /// Waits for a change. Returns `true` if [`TurnWatch::turn`] was updated. Otherwise, drop this watch and read the turn
    /// again. The caller must detect a lost session itself. Cancel safe.
    pub async fn changed(&mut self) -> bool {
        let Some(watcher) = &mut self.watcher else { return pending().await };
        let fallback = async {
            self.fallback.as_mut()?.await;
            self.fallback.take()
        };
        let handed_over = watcher.handover(&self.turn.predecessor);
        tokio::select! {
            biased;
            _ = watcher.fired.changed() => {}
            () = handed_over => {
                self.turn = v1::Turn { state: State::Granted.into(), ..v1::Turn::default() };
                return true;
            }
            Some(_) = fallback => return false,
        }
        let Some(turn) = watcher.fired.borrow_and_update().turn.clone() else { return false };
        // After a handover, the last event of the waiter's subscription can precede the reply that starts the holder's.
        self.turn = v1::Turn { followed: turn.followed || self.turn.followed, ..turn };
        true
    }
}

impl fmt::Debug for TurnWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TurnWatch").field("turn", &self.turn).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        clock::Clock,
        connection::{outbox::Outbox, watches::WatchTable},
    };

    #[quorate_testkit::test]
    async fn event_of_the_waiters_subscription_does_not_end_that_of_the_holder() {
        let table = Arc::new(WatchTable::new(Arc::new(Outbox::new(1, Clock::system()))));
        let contender = table.register_contender("/lock/a-lock-");
        let granted = v1::Turn { state: State::Granted.into(), ..v1::Turn::default() };
        let kind = v1::EventKind::Resync.into();
        table.event(v1::Event {
            kind,
            path: "/lock/a-lock-".into(),
            turn: Some(granted.clone()),
            ..v1::Event::default()
        });
        let mut watch = TurnWatch::of_join(v1::Turn { followed: true, ..granted }, contender);

        assert!(watch.changed().await);

        assert!(watch.turn.followed, "the holder would poll instead of waiting for events");
    }
}
