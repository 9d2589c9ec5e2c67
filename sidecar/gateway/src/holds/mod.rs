//! Locks and elections for HTTP callers.
//!
//! A caller has no session, so each hold is a lease that the gateway backs with a guard in a pooled session. Callers
//! therefore share one wait queue and one sequence of fencing tokens with all other clients.
//!
//! This module keeps the table of holds, which makes requests idempotent. [`hold`] has the life of one hold.
//! A [`batch`] shares requests among many holds, and a [`channel`] keeps its operations between those requests.
//! Holds survive a restart: [`store`] saves their sessions, and [`recovery`] finds them in the tree again.

mod acquisition;
mod batch;
mod channel;
mod contender;
mod hold;
mod id;
mod loss;
mod recovery;
mod routes;
mod store;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use acquisition::Acquisition;
use axum::http::StatusCode;
use channel::Channels;
use contender::Contender;
use hold::{Context, Hold, Target};
use loss::LossReason;
use parking_lot::{Mutex, MutexGuard};
use quorate::internal::Deletions;
use quorate_recipes::internal::tagged::Tag;
use recovery::Recovering;
pub(crate) use routes::routes;
use store::Store;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::{ApiError, Gateway, Pooled, Principal, Purpose, Settings, limits::Limits};

/// For this long, a delayed duplicate of `acquire` cannot acquire the lock again.
const REMEMBER: Duration = Duration::from_secs(60);
/// The limit on the remembered ids of released and lost locks, as a multiple of the limit on holders and waiters.
/// Beyond it, the oldest id is forgotten early.
const REMEMBERED_PER_HOLD: usize = 4;
/// How long a shutdown waits for holders that are shutting down too. The others keep their locks through the restart.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);

/// Each identity has its own ids, so a caller cannot renew or release the hold of another.
type Key = (Principal, Tag);

#[derive(Clone)]
pub(crate) struct Holds {
    gateway: Gateway,
    context: Arc<Context>,
    channels: Channels,
    recovering: Recovering,
    table: Arc<Mutex<Table>>,
    tasks: TaskTracker,
    max: usize,
}

#[derive(Default)]
struct Table {
    active: HashMap<Key, Arc<Hold>>,
    finished: HashMap<Key, LossReason>,
    /// The keys of `finished`, oldest first.
    finished_at: VecDeque<(Instant, Key)>,
    finished_max: usize,
}

impl Holds {
    pub(crate) fn start(gateway: &Gateway, settings: &Settings) -> Self {
        let limit = Limits::of(gateway.host()).holds;
        let table = Arc::new(Mutex::new(Table { finished_max: limit * REMEMBERED_PER_HOLD, ..Table::default() }));
        let store = Store::new(gateway);
        let stops_for_good = settings.registrar.deregister_on_stop;
        let losses = gateway.host().meter().u64_counter("quorate_http_locks_lost");
        let losses = losses.with_description("Locks and leaderships that HTTP callers lost, by reason.").build();
        let mut holds = Self {
            gateway: gateway.clone(),
            channels: Channels::new(gateway, limit),
            recovering: Recovering::default(),
            context: Arc::new(Context { store, gateway: gateway.clone(), stops_for_good, losses }),
            table,
            tasks: TaskTracker::new(),
            max: settings.holds_max.unwrap_or(limit),
        };
        holds.recovering = holds.start_recovery();
        let tasks = holds.tasks.clone();
        gateway.on_leave(async move {
            tasks.close();
            if stops_for_good { tasks.wait().await } else { _ = tokio::time::timeout(LEAVE_WITHIN, tasks.wait()).await }
        });
        let description = "Holders and waiters of locks and elections over HTTP";
        gateway.observe("quorate_http_lock_contenders", description, &holds.table, |table| table.lock().active.len());
        holds
    }

    /// Finds the hold with this key, or joins the wait queue with a new one.
    fn enter(&self, key: Key, id: &str, acquisition: Acquisition) -> Result<Arc<Hold>, ApiError> {
        let Acquisition { target, holder, wait } = acquisition;
        let mut table = self.table.lock();
        let found = table.find(&key);
        // Version 0.9.0 accepted any id, and its waiters repeat their requests after an upgrade.
        if !found.as_ref().is_ok_and(|hold| hold.is_recovered_waiter) {
            id::check_random(id).map_err(|error| error.during(format!("acquire {:?}", target.path)))?;
        }
        match found {
            Ok(hold) if hold.is_renewed() => {
                let message = format!(
                    "cannot acquire {target}: the id {id:?} belongs to a holder that has already renewed its lock; use \
                     a new id for each acquisition, and `locks/renew` to keep a lock"
                );
                return Err(ApiError::new(StatusCode::CONFLICT, "id_in_use", message));
            }
            Ok(hold) if hold.target == target => return Ok(hold),
            Ok(hold) => {
                let message =
                    format!("cannot acquire {target}: the id {id:?} is in use for {}; use a new id", hold.target);
                return Err(ApiError::new(StatusCode::CONFLICT, "id_in_use", message));
            }
            Err(LossReason::Unknown) => {}
            Err(reason) => return Err(reason.error(&format!("acquire the lock with the id {id:?}"))),
        }
        if table.active.len() >= self.max {
            let path = &target.path;
            let max = self.max;
            return Err(ApiError::limit(format!(
                "cannot acquire {path:?}: this sidecar has reached its limit of {max} holders and waiters; retry later"
            )));
        }
        let client = self.gateway.pool().writer(&key.0, Purpose::Locks { ttl: target.ttl });
        let client = client.map_err(|error| error.during(format!("acquire {:?}", target.path)))?;
        let contender = Contender::New { tag: key.1, holder, wait };
        Ok(self.insert(table, key, client, Deletions::default(), target, contender))
    }

    fn insert(
        &self,
        mut table: MutexGuard<'_, Table>,
        key: Key,
        client: Pooled,
        deletions: Deletions,
        target: Target,
        contender: Contender,
    ) -> Arc<Hold> {
        let hold = Arc::new(Hold::new(self.context.clone(), key.0.clone(), client, deletions, target, &contender));
        table.active.insert(key.clone(), hold.clone());
        drop(table);

        let running = hold.clone();
        let table = self.table.clone();
        self.gateway.spawn(self.tasks.track_future(async move {
            // The table changes before any request sees the result, so a retry never finds the finished hold.
            running.run(contender, |reason| table.lock().finish(key, reason)).await;
        }));
        hold
    }

    /// Whether an `acquire` request may have to wait. A repeat after the grant or the loss does not.
    fn may_wait(&self, key: &Key) -> bool {
        let found = self.table.lock().find(key);
        found.map_or_else(|reason| reason == LossReason::Unknown, |hold| hold.is_waiting())
    }

    fn find_to_renew(&self, key: &Key, id: &str) -> Result<Arc<Hold>, ApiError> {
        self.table.lock().find(key).map_err(|reason| reason.error(&format!("renew the lock with the id {id:?}")))
    }

    /// Returns whether the lock was held until it was released.
    async fn release(&self, key: Key) -> Result<bool, ApiError> {
        let hold = {
            let mut table = self.table.lock();
            match table.find(&key) {
                Ok(hold) => hold,
                // The `acquire` request may still be on its way.
                Err(LossReason::Unknown) => {
                    table.finish(key, Some(LossReason::Released { held: false }));
                    return Ok(false);
                }
                Err(reason) => return reason.release_result(),
            }
        };
        hold.release().await
    }
}

impl Table {
    fn find(&mut self, key: &Key) -> Result<Arc<Hold>, LossReason> {
        self.forget_old();
        self.active.get(key).cloned().ok_or_else(|| self.finished.get(key).copied().unwrap_or(LossReason::Unknown))
    }

    /// Without a reason, the lock was never granted, and the id can be used again.
    fn finish(&mut self, key: Key, reason: Option<LossReason>) {
        self.active.remove(&key);
        if let Some(reason) = reason {
            self.finished.insert(key.clone(), reason);
            self.finished_at.push_back((Instant::now(), key));
            self.forget_old();
        }
    }

    fn forget_old(&mut self) {
        while let Some((at, key)) = self.finished_at.front()
            && (at.elapsed() > REMEMBER || self.finished_at.len() > self.finished_max)
        {
            self.finished.remove(key);
            self.finished_at.pop_front();
        }
    }
}

#[cfg(test)]
pub(crate) mod contract {
    pub(crate) use super::routes::contract::describe;
}
