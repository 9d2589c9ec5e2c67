//! The routes that acquire, renew, release and evict. They validate requests and render responses.

use std::time::Duration;

use axum::{
    Router,
    extract::{Request, State},
    http::header::CONNECTION,
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::post,
};
use quorate_recipes::{FencingToken, inspect, internal::tagged::Tag};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    Holds, Key,
    acquisition::{Acquire, PATH_BYTES_MAX, check_length},
    batch::batch,
    hold::{Lease, recipe_error},
    id,
};
use crate::{
    ApiError, Caller, Json, Principal, Purpose,
    waiters::{SHORT_WAIT, Wait},
};

const WAIT_MAX: Duration = Duration::from_secs(600);

type Reply<T = Value> = Result<axum::Json<T>, ApiError>;

pub(crate) fn routes(holds: Holds) -> Router {
    Router::new()
        .route("/api/v1/locks/acquire", post(acquire))
        .route("/api/v1/locks/renew", post(renew))
        .route("/api/v1/locks/release", post(release))
        .route("/api/v1/locks/batch", post(batch))
        .route_layer(middleware::from_fn_with_state(holds.clone(), until_stopped))
        .route("/api/v1/locks/evict", post(evict))
        .with_state(holds)
}

/// When the gateway stops, its holds see their sessions as lost. The next process resumes those, so no response may
/// report a lost lock.
async fn until_stopped(State(holds): State<Holds>, request: Request, next: Next) -> Result<Response, ApiError> {
    let response = holds.gateway.stopped().run_until_cancelled(next.run(request)).await;
    response.filter(|_| !holds.gateway.pool().is_stopped()).ok_or_else(|| {
        ApiError::outcome_unknown("this sidecar is shutting down; repeat the request until it has restarted")
            .without_operation()
    })
}

async fn acquire(
    State(holds): State<Holds>,
    Caller(principal): Caller,
    Json(mut request): Json<Acquire>,
) -> Reply<Lease> {
    let given_id = request.id.take();
    let acquisition = request.check(holds.gateway.host(), &principal, WAIT_MAX)?;
    let wait = acquisition.wait;
    let is_generated = given_id.is_none();
    let id = given_id.unwrap_or_else(id::generate);
    let key = key(&holds, principal.clone(), &id).await?;
    // A lock is granted only while a connection is left for its renewals.
    let purpose = if wait.is_zero() { Wait::Renewal } else { Wait::Lock };
    let _permit = holds.may_wait(&key).then(|| holds.gateway.waiters().admit(&principal, purpose)).transpose()?;
    let hold = holds.enter(key, &id, acquisition)?;
    // A caller that does not get the generated id can neither retry nor release.
    let unclaimed = is_generated.then(|| hold.release_on_drop());
    let promise = tokio::select! {
        biased;
        () = holds.gateway.host().until_revoked(&principal) => Err(ApiError::unauthenticated(format!(
            "cannot acquire {:?}: the credential expired or was revoked while the request waited; retry with a new one",
            hold.target.path
        ))),
        promise = hold.acquire(wait) => promise,
    }?;
    if let Some(guard) = unclaimed {
        guard.disarm();
    }
    Ok(Lease { id, promise }.into())
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
struct Renew {
    id: String,
    /// How long to delay the response, at most a third of the TTL. Ask for less than the time to your
    /// deadline. The default is 0.
    wait_ms: Option<u64>,
}

async fn renew(
    State(holds): State<Holds>,
    Caller(principal): Caller,
    Json(request): Json<Renew>,
) -> Result<Response, ApiError> {
    let key = key(&holds, principal.clone(), &request.id).await?;
    let hold = holds.find_to_renew(&key, &request.id)?;
    let renew = async |wait| {
        let promise = hold.renew(wait).await;
        promise.map(|promise| axum::Json(Lease { id: request.id.clone(), promise }))
    };
    let kept = hold.permit.lock().take();
    let wait = Duration::from_millis(request.wait_ms.unwrap_or(0));
    if wait.is_zero() {
        return Ok(renew(wait).await?.into_response());
    }
    let Ok(permit) = kept.map_or_else(|| holds.gateway.waiters().admit(&principal, Wait::Renewal), Ok) else {
        // A burst can acquire more locks than there are connections. Those take turns with all other callers.
        return Ok(([(CONNECTION, "close")], renew(wait.min(SHORT_WAIT)).await).into_response());
    };
    let lease = renew(wait).await;
    *hold.permit.lock() = Some(permit);
    Ok(lease.into_response())
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
struct Release {
    id: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct Released {
    /// Whether the lock was held until this release.
    held: bool,
}

async fn release(
    State(holds): State<Holds>,
    Caller(principal): Caller,
    Json(request): Json<Release>,
) -> Reply<Released> {
    let key = key(&holds, principal, &request.id).await?;
    Ok(Released { held: holds.release(key).await? }.into())
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
struct Evict {
    path: String,
    token: u64,
}

async fn evict(State(holds): State<Holds>, Caller(principal): Caller, Json(request): Json<Evict>) -> Reply {
    let Evict { path, token } = request;
    check_length("path", &path, PATH_BYTES_MAX)?;
    let failed = |error: ApiError| error.during(format!("evict the token {token} from {path:?}"));
    let client = holds.gateway.pool().writer(&principal, Purpose::Requests).map_err(failed)?;
    client.connected().await.map_err(failed)?;
    let evicted = inspect::evict(&client, &path, FencingToken(token)).await.map_err(recipe_error).map_err(failed)?;
    evicted.map(|_| json!({}).into()).ok_or_else(|| {
        ApiError::not_found(format!(
            "cannot evict the token {token} from {path:?}: no contender has it; list the tokens with \
             `GET /api/v1/locks`"
        ))
    })
}

/// Returns the key of an id, once the table has the holds that the caller had before a restart.
async fn key(holds: &Holds, principal: Principal, id: &str) -> Result<Key, ApiError> {
    check_length("id", id, id::BYTES_MAX)?;
    holds.recovered(&principal).await?;
    Ok((principal, Tag::new(id)))
}

#[cfg(test)]
pub(crate) mod contract {
    use super::*;
    use crate::{
        holds::{
            acquisition::{HOLDER_FIELD_BYTES_MAX, Holder},
            batch::{Batch, FailedOperation, Results},
        },
        openapi::tests::api::{Api, length},
    };

    pub(crate) fn describe(api: &mut Api) {
        let description = "The id of one acquisition, as sent to or returned by `acquire`.";
        let id = api.component(
            "HoldId",
            json!({ "type": "string", "minLength": 1, "maxLength": id::BYTES_MAX, "description": description }),
        );
        let path = json!({ "pattern": "^/", "maxLength": PATH_BYTES_MAX, "examples": ["/locks/reindex"] });
        let text = length(1, HOLDER_FIELD_BYTES_MAX);

        api.post::<Acquire>("/api/v1/locks/acquire", "acquireLock", "Acquire a lock or leadership")
            .with(
                "description",
                "Joins the wait queue. Repeating the request with the same id finds the same queue entry or the \
                 same token, and fails with `id_in_use` once the lock has been renewed. Fails with `lock_busy` when \
                 the wait runs out, and with `limit` if too many requests are waiting.",
            )
            .with("tags", ["locks"])
            .errors(&[404, 409, 410])
            .returns::<Lease>("The caller holds the lock.");
        api.constrain::<Acquire>(json!({ "id": { "pattern": id::PATTERN }, "path": path }));
        api.constrain::<Holder>(json!({
            "name": text,
            "host": text,
            "pid": { "maximum": u32::MAX },
            "task": text,
            "address": text,
        }));
        api.post::<Renew>("/api/v1/locks/renew", "renewLock", "Renew a lock, and wait for its loss")
            .with(
                "description",
                "Restarts the TTL. Fails with `lock_lost` as soon as the lock is lost, and never acquires it again.",
            )
            .with("tags", ["locks"])
            .errors(&[409, 410])
            .returns::<Lease>("The caller still holds the lock.");
        api.constrain::<Renew>(json!({ "id": id }));
        api.post::<Release>("/api/v1/locks/release", "releaseLock", "Release a lock, or stop waiting for it")
            .with("description", "The id cannot be used again.")
            .with("tags", ["locks"])
            .returns::<Released>("The caller does not hold the lock any more.");
        api.constrain::<Release>(json!({ "id": id }));
        api.post::<Batch>("/api/v1/locks/batch", "batchLocks", "Acquire, renew and release many locks")
            .with(
                "description",
                "Starts these operations in a channel. Responds with the results of any operations of that channel as \
                 soon as there are some, an acquisition has to queue, `wait_ms` has passed, or the next request of the \
                 channel arrives.",
            )
            .with("tags", ["locks"])
            .returns::<Results>("The results that have not been reported yet.");
        let ids = json!({ "items": id });
        api.constrain::<Batch>(json!({ "channel": length(1, id::BYTES_MAX), "renew": ids, "release": ids }));
        api.constrain::<FailedOperation>(json!({ "error": { "$ref": "#/components/schemas/Error" } }));
        api.post::<Evict>("/api/v1/locks/evict", "evictLock", "Force-release a lock")
            .with(
                "description",
                "Removes the holder or waiter with this fencing token. The next holder starts immediately, even if \
                 the evicted one is still working. Fails with `conflict` for a holder that is not `evictable`; expire \
                 its session instead.",
            )
            .with("tags", ["locks"])
            .errors(&[404, 409])
            .returns::<serde_json::Map<String, Value>>("The contender was removed.");
        api.constrain::<Evict>(json!({ "path": path }));
    }
}
