//! The routes that serve the reports, and `POST sessions/expire`.

use axum::{
    Router,
    extract::State,
    response::Response,
    routing::{get, post},
};
use quorate::{Client, Error, SessionId};
use quorate_recipes::config::ReplicaState;
use quorate_reports::{
    jobs::Job,
    locks::Lock,
    sessions::{Details, Session, parse_id},
    settings::{self, Application, Context, KeyUse, Replica},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::{
    overview::overview,
    views::{Applications, Contexts, JobList, LockAt, LockList, SessionList},
};
use crate::{
    api::{NAME_BYTES_MAX, check_name, config::view_key, parameters},
    error::ApiError,
    extract::{Caller, Json, Page, Query},
    gateway::Gateway,
    pool::not_ready,
    views::Blocking,
};

mod overview;
mod usage;
pub(crate) mod views;

/// How much of each queue the list of locks includes.
const LISTED_ENTRIES_MAX: usize = 10;

pub(super) fn routes(gateway: &Gateway) -> Router {
    Router::new()
        .route("/api/v1/overview", get(overview))
        .route("/api/v1/locks", get(locks))
        .route("/api/v1/jobs", get(jobs))
        .route("/api/v1/sessions/details", get(sessions))
        .route("/api/v1/session", get(session))
        .route("/api/v1/sessions/expire", post(expire))
        .route("/api/v1/config/applications", get(applications))
        .route("/api/v1/config/replicas", get(replicas))
        .route("/api/v1/config/keys", get(keys))
        .route("/api/v1/config/contexts", get(contexts))
        .route("/api/v1/usage/load", get(usage::load))
        .route("/api/v1/usage/space", get(usage::space))
        .with_state(gateway.clone())
}

parameters!(ListQuery { at: Option<String>, q: Option<String>, after: Option<String>, limit: Option<usize> });
parameters!(SessionsQuery {
    /// Only sessions whose id, client name, identity or address contains this text, ignoring case.
    q: Option<String>,
    after: Option<String>,
    limit: Option<usize>
});
parameters!(SessionQuery {
    /// The session id.
    at: String
});
parameters!(ApplicationsQuery {});
parameters!(ReplicasQuery {
    /// The application.
    at: String,
    after: Option<String>,
    limit: Option<usize>
});
parameters!(KeysQuery {
    /// The application.
    at: String,
    /// The active profiles, separated by commas.
    profile: Option<String>
});
parameters!(ContextsQuery {
    /// The application.
    at: String,
    /// The active profiles, separated by commas.
    profile: Option<String>,
    reveal: Option<bool>
});

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct LockPage {
    locks: Vec<Lock>,
    /// The number of matches on all pages.
    total: usize,
    stuck: usize,
    next: Option<String>,
}

async fn locks(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ListQuery>,
) -> Result<Response, ApiError> {
    let blocking = query.blocking();
    let page = Page::new(query.after, query.limit)?;
    let text = lower(query.q);
    let (snapshot, entries_max) = match &query.at {
        Some(path) => (gateway.views().read::<LockAt>(&principal, check_path(path)?, blocking).await?, usize::MAX),
        None => (gateway.views().read::<LockList>(&principal, "", blocking).await?, LISTED_ENTRIES_MAX),
    };
    let all = snapshot.value.get()?;
    Ok(gateway
        .respond(&snapshot, (&page, &text), || {
            let matching: Vec<_> = all.locks.iter().filter(|lock| lock.matches(&text)).collect();
            let stuck = matching.iter().filter(|lock| lock.problem.is_some()).count();
            let (locks, next) = page_of(&page, &matching, |lock| problems_first(lock.problem.is_some(), &lock.path));
            let locks = locks.iter().map(|lock| lock.truncated(entries_max)).collect();
            LockPage { locks, total: matching.len(), stuck, next }
        })
        .await)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct JobPage<'a> {
    jobs: Vec<&'a Job>,
    /// The number of matches on all pages.
    total: usize,
    /// The number of matches that have a problem.
    failing: usize,
    next: Option<String>,
}

async fn jobs(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ListQuery>,
) -> Result<Response, ApiError> {
    let blocking = query.blocking();
    let page = Page::new(query.after, query.limit)?;
    let text = lower(query.q);
    let key = query.at.as_deref().map(check_path).transpose()?.unwrap_or_default();
    let snapshot = gateway.views().read::<JobList>(&principal, key, blocking).await?;
    let all = &snapshot.value.get()?.jobs;
    Ok(gateway
        .respond(&snapshot, (&page, &text), || {
            let matching: Vec<_> = all.iter().filter(|job| job.matches(&text)).collect();
            let failing = matching.iter().filter(|job| job.problem.is_some()).count();
            let total = matching.len();
            let (jobs, next) = page_of(&page, matching, |job| problems_first(job.problem.is_some(), &job.path));
            JobPage { jobs, total, failing, next }
        })
        .await)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct SessionPage<'a> {
    sessions: Vec<&'a Session>,
    /// The number of matches on all pages.
    total: usize,
    next: Option<String>,
}

async fn sessions(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<SessionsQuery>,
) -> Result<Response, ApiError> {
    let blocking = query.blocking();
    let page = Page::new(query.after, query.limit)?;
    let text = lower(query.q);
    let snapshot = gateway.views().read::<SessionList>(&principal, "", blocking).await?;
    let all = snapshot.value.get()?;
    Ok(gateway
        .respond(&snapshot, ("list", &page, &text), || {
            let matching: Vec<_> = all.iter().filter(|session| session.matches(&text)).collect();
            let total = matching.len();
            let (sessions, next) = page.of(matching, |session| session.id.as_str());
            SessionPage { sessions, total, next }
        })
        .await)
}

async fn session(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<SessionQuery>,
) -> Result<Response, ApiError> {
    let id = session_id("at", &query.at)?.to_string();
    let snapshot = gateway.views().read::<SessionList>(&principal, "", query.blocking()).await?;
    let all = snapshot.value.get()?;
    Ok(gateway.respond(&snapshot, ("one", &id), || Details::new(all.iter().find(|session| session.id == id))).await)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
struct Expire {
    id: String,
}

async fn expire(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Json(request): Json<Expire>,
) -> Result<axum::Json<Value>, ApiError> {
    let id = session_id("id", &request.id)?;
    if !gateway.host().is_ready() {
        let cause = not_ready(gateway.host());
        return Err(ApiError::unavailable(format!("cannot expire session {id}: {cause}; retry later")));
    }
    match gateway.pool().admin(&principal).expire(id).await {
        Ok(()) => Ok(axum::Json(json!({}))),
        Err(Error::BadArguments { message }) => Err(ApiError::not_found(message)),
        Err(Error::Unreachable { .. }) => Err(ApiError::outcome_unknown(format!(
            "the expiry of session {id} was not confirmed and may have been applied; repeat the same request"
        ))),
        Err(error) => Err(error.into()),
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct ApplicationList<'a> {
    applications: &'a [Application],
}

async fn applications(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ApplicationsQuery>,
) -> Result<Response, ApiError> {
    let snapshot = gateway.views().read::<Applications>(&principal, "", query.blocking()).await?;
    let applications = &snapshot.value.get()?.applications;
    Ok(gateway.respond(&snapshot, "applications", || ApplicationList { applications }).await)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct ReplicaPage<'a> {
    replicas: Vec<&'a Replica>,
    /// The number of matches on all pages.
    total: usize,
    next: Option<String>,
}

async fn replicas(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ReplicasQuery>,
) -> Result<Response, ApiError> {
    check_name("at", &query.at)?;
    let blocking = query.blocking();
    let page = Page::new(query.after, query.limit)?;
    let snapshot = gateway.views().read::<Applications>(&principal, "", blocking).await?;
    let report = snapshot.value.get()?;
    check_reports_readable(&*gateway.pool().reader(&principal)?, &query.at).await?;
    Ok(gateway
        .respond(&snapshot, ("replicas", &query.at, &page), || {
            let matching: Vec<_> = report.replicas.iter().filter(|replica| replica.application == query.at).collect();
            let (replicas, next) = page_of(&page, matching.iter().enumerate(), |(nth, replica)| {
                let rank =
                    [ReplicaState::Rejected, ReplicaState::Pending].iter().position(|state| *state == replica.state);
                // One session can have several reports.
                format!("{} {} {} {nth}", rank.unwrap_or(2), replica.host, replica.session)
            });
            let replicas = replicas.into_iter().map(|(_, replica)| *replica).collect();
            ReplicaPage { replicas, total: matching.len(), next }
        })
        .await)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct KeyList<'a> {
    keys: Vec<KeyUse<'a>>,
}

async fn keys(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<KeysQuery>,
) -> Result<Response, ApiError> {
    let key = view_key(&query.at, query.profile.as_deref())?;
    let snapshot = gateway.views().read::<Applications>(&principal, "", query.blocking()).await?;
    let report = snapshot.value.get()?;
    check_reports_readable(&*gateway.pool().reader(&principal)?, &query.at).await?;
    let stored = gateway.views().read::<Contexts>(&principal, &key, Blocking::NONE).await?;
    let (_, contexts) = &stored.value;
    Ok(gateway
        .respond(&snapshot, ("keys", &key, stored.sequence), || KeyList { keys: report.key_uses(&query.at, contexts) })
        .await)
}

/// The view omits what the caller may not read, which would look like an application without replicas.
async fn check_reports_readable(client: &Client, application: &str) -> Result<(), Error> {
    let root = format!("{}-status", settings::ROOT);
    let path = format!("{root}/{}", application.replace('/', "%2F"));
    let (all, own) = tokio::try_join!(client.readable(&root), client.readable(&path))?;
    if all.subtrees.is_empty() || !own.subtrees.contains(&path) {
        let denied = if own.subtrees.contains(&path) { root } else { path };
        return Err(quorate::internal::read_denial(client, &denied).await);
    }
    Ok(())
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct ContextList {
    revision: u64,
    contexts: Vec<Context>,
}

async fn contexts(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ContextsQuery>,
) -> Result<Response, ApiError> {
    let key = view_key(&query.at, query.profile.as_deref())?;
    let snapshot = gateway.views().read::<Contexts>(&principal, &key, query.blocking()).await?;
    let (revision, contexts) = &snapshot.value;
    let reveal = query.reveal.unwrap_or(true);
    Ok(gateway
        .respond(&snapshot, reveal, || {
            let contexts = if reveal { contexts.clone() } else { contexts.iter().map(Context::masked).collect() };
            ContextList { revision: *revision, contexts }
        })
        .await)
}

/// Pages through items in the order of a key that is computed from them.
fn page_of<T>(page: &Page, items: impl IntoIterator<Item = T>, key: impl Fn(&T) -> String) -> (Vec<T>, Option<String>) {
    let mut keyed: Vec<_> = items.into_iter().map(|item| (key(&item), item)).collect();
    keyed.sort_by(|(one, _), (other, _)| one.cmp(other));
    let (items, next) = page.of(keyed, |(key, _)| key.as_str());
    (items.into_iter().map(|(_, item)| item).collect(), next)
}

fn problems_first(has_problem: bool, path: &str) -> String {
    format!("{}{path}", u8::from(!has_problem))
}

fn lower(text: Option<String>) -> String {
    text.unwrap_or_default().to_lowercase()
}

/// The SDK checks the characters.
fn check_path(path: &str) -> Result<&str, ApiError> {
    let form = "an absolute path with no trailing slash and no empty, `.` or `..` segment";
    let expected = || ApiError::invalid("at", format!("expected {form}, not {path:?}"));
    let name = path.strip_prefix('/').ok_or_else(expected)?;
    check_name("at", name).map(|()| path).map_err(|error| if name.len() > NAME_BYTES_MAX { error } else { expected() })
}

fn session_id(field: &str, text: &str) -> Result<SessionId, ApiError> {
    let expected = "expected a session id such as 0x0100000000000007";
    parse_id(text).ok_or_else(|| ApiError::invalid(field, format!("{expected}, not {text:?}")))
}

#[cfg(test)]
pub(crate) mod contract {
    use quorate_reports::{jobs::Run, locks::Entry, sessions::OwnedLock};
    use serde_json::Map;

    use super::*;
    use crate::openapi::tests::api::{Api, SESSION_ID, one_of};

    /// Mirrors the type of the recipes, which have no schemas.
    #[derive(JsonSchema)]
    struct Rejection {
        prefix: String,
        revision: u64,
        applied_revision: u64,
        reason: String,
        /// The keys whose changes are not in use. If it is absent, that can be any key below the prefix.
        #[serde(skip_serializing_if = "Option::is_none")]
        keys: Option<Vec<String>>,
    }

    pub(crate) fn describe(api: &mut Api) {
        super::overview::contract::describe(api);
        usage::contract::describe(api);

        api.get::<ListQuery>("/api/v1/locks", "listLocks", "List locks and elections, or read one")
            .with("description", "The response may trail a write, so it never proves that a lock is held.")
            .describe_parameter(
                "at",
                "Only the lock or election at this path, with its whole queue. Otherwise each queue is cut to ten \
                 entries, and the list can be a few seconds old.",
            )
            .parameter("at", json!({ "example": "/locks/report", "schema": { "pattern": "^/" } }))
            .describe_parameter(
                "q",
                "Only locks whose path, or whose contender's name, host, task or session, contains this text, \
                 ignoring case.",
            )
            .returns_view::<LockPage>(
                "The locks that have a contender and that the caller may read: stuck ones first, then by path.",
            );
        let kind = one_of(&["lock", "election", "read-write-lock", "semaphore", "job"]);
        api.constrain::<Lock>(json!({
            "kind": kind,
            "state": one_of(&["held", "stuck"]),
        }));
        api.constrain::<Entry>(json!({
            "access": one_of(&["exclusive", "shared", "permits"]),
        }));

        api.get::<ListQuery>("/api/v1/jobs", "listJobs", "List scheduled jobs, or read one")
            .describe_parameter("at", "Only the job at this path.")
            .parameter("at", json!({ "example": "/jobs/report", "schema": { "pattern": "^/" } }))
            .describe_parameter("q", "Only jobs whose path or replica contains this text, ignoring case.")
            .returns_view::<JobPage<'_>>(
                "The jobs that the caller may read: those with a problem first, then by path.",
            );
        api.constrain::<Job>(json!({
            "state": one_of(&["idle", "running", "paused", "failing", "overdue", "stuck"]),
        }));
        api.constrain::<Run>(json!({
            "outcome": one_of(&["running", "succeeded", "failed", "cancelled", "lost", "stopped"]),
        }));

        api.get::<SessionsQuery>("/api/v1/sessions/details", "listSessionDetails", "List sessions with what they own")
            .returns_view::<SessionPage<'_>>("The sessions, sorted by id.");
        api.get::<SessionQuery>("/api/v1/session", "getSession", "Read one session and what it owns")
            .parameter("at", json!({ "example": "0x0100000000000007", "schema": { "pattern": SESSION_ID } }))
            .returns_view::<Details<'_>>("The session, which is null if it has expired or closed.");
        api.constrain::<OwnedLock>(json!({
            "kind": kind,
        }));
        api.post::<Expire>(
            "/api/v1/sessions/expire",
            "expireSession",
            "Expire a session, which deletes its ephemeral nodes",
        )
        .errors(&[404])
        .returns::<Map<String, Value>>("The session has expired.");
        api.constrain::<Expire>(json!({
            "id": { "pattern": SESSION_ID },
        }));

        api.get::<ApplicationsQuery>(
            "/api/v1/config/applications",
            "listApplications",
            "List the applications whose settings or replicas the caller may read",
        )
        .returns_view::<ApplicationList<'_>>("The applications, sorted by name.");
        api.get::<ReplicasQuery>(
            "/api/v1/config/replicas",
            "listReplicas",
            "List which replicas have applied or rejected the current settings",
        )
        .name_parameter("at")
        .returns_view::<ReplicaPage<'_>>("The replicas: rejected first, then pending, then applied.");
        let rejection = api.response_schema::<Rejection>();
        api.constrain::<Replica>(json!({
            "state": one_of(&["applied", "pending", "rejected"]),
            "rejected": { "items": rejection },
        }));
        api.get::<KeysQuery>(
            "/api/v1/config/keys",
            "listKeyStates",
            "List what each setting does in an application's replicas",
        )
        .name_parameter("at")
        .returns_view::<KeyList<'_>>("The effective settings. The index changes with the reports of the replicas.");
        api.get::<ContextsQuery>(
            "/api/v1/config/contexts",
            "listContexts",
            "Read the stored values of an application's contexts",
        )
        .name_parameter("at")
        .returns_view::<ContextList>("The contexts, highest precedence first.");
    }
}
