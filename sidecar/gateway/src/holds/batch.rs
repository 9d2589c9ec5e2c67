//! `POST locks/batch`: the operations of the single routes, for many locks in one request.
//!
//! A response carries whichever results are ready, so no operation waits for another. Each deadline counts from the
//! arrival of the request that is being answered, so a caller need not know which request started the operation.

use std::time::Duration;

use axum::{
    extract::State,
    http::header::CONNECTION,
    response::{IntoResponse as _, Response},
};
use futures_util::FutureExt as _;
use quorate::clock::{BootInstant, Clock};
use quorate_recipes::internal::tagged::Tag;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{
    Holds, Key,
    acquisition::{Acquire, check_length},
    channel::{OPERATIONS_MAX, Outcome, Turn},
    hold::Lease,
    id,
};
use crate::{
    ApiError, Caller, Json,
    waiters::{SHORT_WAIT, Wait},
};

const WAIT_MAX: Duration = Duration::from_secs(60);
/// An acquisition occupies no connection, so this only keeps its deadline from overflowing.
const ACQUIRE_WAIT_MAX: Duration = Duration::from_secs(u32::MAX as u64);

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Batch {
    /// A random name, which all requests that share their operations repeat. Choose a new one after a failed request.
    channel: String,
    /// Each needs an `id`. One with another invalid value is reported in `failed`. A batch has at most 256 operations.
    acquire: Option<Vec<Acquire>>,
    /// The locks to renew. From then on, the channel reports their loss.
    renew: Option<Vec<String>>,
    release: Option<Vec<String>>,
    /// How long to wait for a result, at most 60000. The default is 0.
    wait_ms: Option<u64>,
}

#[derive(Default, Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
pub(super) struct Results {
    /// Changes when the channel has dropped the operations of earlier requests, which must then be repeated.
    generation: String,
    acquired: Vec<Lease>,
    renewed: Vec<Lease>,
    released: Vec<ReleasedLock>,
    failed: Vec<FailedOperation>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct ReleasedLock {
    id: String,
    /// Whether the lock was held until this release.
    held: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
pub(super) struct FailedOperation {
    id: String,
    /// `acquire`, `renew` or `release`.
    operation: &'static str,
    /// The body with which the single route would fail.
    error: Map<String, Value>,
}

pub(super) async fn batch(
    State(holds): State<Holds>,
    Caller(principal): Caller,
    Json(batch): Json<Batch>,
) -> Result<Response, ApiError> {
    let arrival = Clock::system().now();
    let host = holds.gateway.host();
    check_length("channel", &batch.channel, id::BYTES_MAX)?;
    let renewals = check_ids("renew", batch.renew)?;
    let releases = check_ids("release", batch.release)?;
    let acquisitions = check_acquisitions(batch.acquire)?;
    let count = renewals.len() + releases.len() + acquisitions.len();
    if count > OPERATIONS_MAX {
        return Err(ApiError::too_large(format!(
            "cannot start {count} operations on locks: a batch can have {OPERATIONS_MAX}; send several batches"
        )));
    }
    holds.recovered(&principal).await?;

    let mut turn = holds.channels.take_turn(principal.clone(), batch.channel).await;
    let purpose = if acquisitions.is_empty() { Wait::Renewal } else { Wait::Lock };
    let permit = holds.gateway.waiters().admit(&principal, purpose);
    let key = |id: &str| (principal.clone(), Tag::new(id));
    let mut immediate = Vec::new();
    immediate.extend(renewals.into_iter().filter_map(|id| holds.start_renewal(&mut turn, &key(&id), id)));
    immediate.extend(releases.into_iter().filter_map(|id| holds.start_release(&mut turn, key(&id), id)));
    for (id, request) in acquisitions {
        let key = key(&id);
        let started = match &permit {
            Err(error) if holds.may_wait(&key) => Err(error.clone()),
            _ => holds.start_acquisition(&mut turn, key, &id, request),
        };
        immediate.extend(started.err().map(|error| Outcome::Acquire(id, Err(error))));
    }

    let wait_max = if permit.is_ok() { WAIT_MAX } else { SHORT_WAIT };
    let wait = Duration::from_millis(batch.wait_ms.filter(|_| immediate.is_empty()).unwrap_or(0)).min(wait_max);
    let (generation, outcomes) = tokio::select! {
        biased;
        () = host.until_revoked(&principal) => return Err(ApiError::unauthenticated(
            "cannot wait for locks: the credential expired or was revoked while the request waited; retry with a new one",
        )),
        finished = turn.finish(wait) => finished,
    };
    let mut results = Results { generation, ..Results::default() };
    immediate.into_iter().chain(outcomes).for_each(|outcome| results.add(outcome, arrival));
    // The callers without a permit take turns with the remaining connections.
    let close = permit.is_err().then_some([(CONNECTION, "close")]);
    Ok((close, axum::Json(results)).into_response())
}

fn check_ids(field: &'static str, ids: Option<Vec<String>>) -> Result<Vec<String>, ApiError> {
    let ids = ids.unwrap_or_default();
    ids.iter().try_for_each(|id| check_length(field, id, id::BYTES_MAX))?;
    Ok(ids)
}

/// Checks only the ids. Any other invalid value fails its own acquisition.
fn check_acquisitions(requests: Option<Vec<Acquire>>) -> Result<Vec<(String, Acquire)>, ApiError> {
    let with_id = |(index, mut request): (usize, Acquire)| match request.id.take() {
        Some(id) if id.len() <= id::BYTES_MAX => Ok((id, request)),
        _ => Err(ApiError::invalid(&format!("acquire[{index}].id"), "expected a new UUID for each acquisition")),
    };
    requests.into_iter().flatten().enumerate().map(with_id).collect()
}

impl Holds {
    fn start_acquisition(&self, turn: &mut Turn, key: Key, id: &str, request: Acquire) -> Result<(), ApiError> {
        let acquisition = request.check(self.gateway.host(), &key.0, ACQUIRE_WAIT_MAX)?;
        let slot = self.channels.slot()?;
        let wait = acquisition.wait;
        let hold = self.enter(key, id, acquisition)?;
        let id = id.to_owned();
        let waiter = hold.clone();
        turn.start(slot, async move { Outcome::Acquire(id, hold.acquire(wait).await) });
        turn.respond_when(async move { waiter.queued().await });
        Ok(())
    }

    /// Returns the outcome if it is known already.
    fn start_renewal(&self, turn: &mut Turn, key: &Key, id: String) -> Option<Outcome> {
        let hold = match self.find_to_renew(key, &id) {
            Ok(hold) => hold,
            Err(error) => return Some(Outcome::Renew(id, Err(error))),
        };
        let promise = hold.renew_now();
        // Without a slot, a later renewal reports the loss.
        if let Ok(slot) = self.channels.slot() {
            turn.watch(slot, id.clone(), async move { hold.loss().await });
        }
        promise.map(|promise| Outcome::Renew(id, Ok(promise)))
    }

    /// Returns the outcome if it is known already.
    fn start_release(&self, turn: &mut Turn, key: Key, id: String) -> Option<Outcome> {
        let holds = self.clone();
        let release = async move { holds.release(key).await };
        let Ok(slot) = self.channels.slot() else {
            // The first poll starts the release.
            let unconfirmed =
                || ApiError::outcome_unknown("cannot confirm the release: the sidecar is overloaded; repeat it");
            return Some(Outcome::Release(id, release.now_or_never().unwrap_or_else(|| Err(unconfirmed()))));
        };
        turn.start(slot, release.map(|result| Outcome::Release(id, result)));
        None
    }
}

impl Results {
    fn add(&mut self, outcome: Outcome, arrival: BootInstant) {
        let (id, operation, error) = match outcome {
            Outcome::Acquire(id, Ok(promise)) => {
                return self.acquired.push(Lease { id, promise: promise.counted_from(arrival) });
            }
            Outcome::Renew(id, Ok(promise)) => {
                return self.renewed.push(Lease { id, promise: promise.counted_from(arrival) });
            }
            Outcome::Release(id, Ok(held)) => return self.released.push(ReleasedLock { id, held }),
            Outcome::Queued => return,
            Outcome::Acquire(id, Err(error)) => (id, "acquire", error),
            Outcome::Renew(id, Err(error)) => (id, "renew", error),
            Outcome::Release(id, Err(error)) => (id, "release", error),
        };
        let error = error.during(format!("{operation} the lock with the id {id:?}")).into_json();
        self.failed.push(FailedOperation { id, operation, error });
    }
}
