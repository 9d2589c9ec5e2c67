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
    sessions::{Details, parse_id},
    settings,
};
use serde::Deserialize;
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
        .route("/api/v1/config/contexts", get(contexts))
        .route("/api/v1/usage/load", get(usage::load))
        .route("/api/v1/usage/space", get(usage::space))
        .with_state(gateway.clone())
}

parameters!(ListQuery { at: Option<String>, q: Option<String>, after: Option<String>, limit: Option<usize> });
parameters!(SessionsQuery { q: Option<String>, after: Option<String>, limit: Option<usize> });
parameters!(SessionQuery { at: String });
parameters!(ApplicationsQuery {});
parameters!(ReplicasQuery { at: String, after: Option<String>, limit: Option<usize> });
parameters!(ContextsQuery { at: String, profile: Option<String>, reveal: Option<bool> });

async fn locks(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ListQuery>,
) -> Result<Response, ApiError> {
    let (blocking, page, text) = (query.blocking(), Page::new(query.after, query.limit)?, lower(query.q));
    let (snapshot, entries_max) = match &query.at {
        Some(path) => (gateway.views().read::<LockAt>(&principal, check_path(path)?, blocking).await?, usize::MAX),
        None => (gateway.views().read::<LockList>(&principal, "", blocking).await?, LISTED_ENTRIES_MAX),
    };
    let all = snapshot.value.get()?;
    Ok(gateway.respond(&snapshot, (&page, &text), || {
        let matching: Vec<_> = all.locks.iter().filter(|lock| lock.matches(&text)).collect();
        let stuck = matching.iter().filter(|lock| lock.problem.is_some()).count();
        let (locks, next) = page_of(&page, &matching, |lock| problems_first(lock.problem.is_some(), &lock.path));
        let locks: Vec<_> = locks.iter().map(|lock| lock.truncated(entries_max)).collect();
        json!({ "locks": locks, "total": matching.len(), "stuck": stuck, "next": next })
    }))
}

async fn jobs(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ListQuery>,
) -> Result<Response, ApiError> {
    let (blocking, page, text) = (query.blocking(), Page::new(query.after, query.limit)?, lower(query.q));
    let key = query.at.as_deref().map(check_path).transpose()?.unwrap_or_default();
    let snapshot = gateway.views().read::<JobList>(&principal, key, blocking).await?;
    let all = &snapshot.value.get()?.jobs;
    Ok(gateway.respond(&snapshot, (&page, &text), || {
        let matching: Vec<_> = all.iter().filter(|job| job.matches(&text)).collect();
        let failing = matching.iter().filter(|job| job.problem.is_some()).count();
        let (jobs, next) = page_of(&page, &matching, |job| problems_first(job.problem.is_some(), &job.path));
        json!({ "jobs": jobs, "total": matching.len(), "failing": failing, "next": next })
    }))
}

async fn sessions(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<SessionsQuery>,
) -> Result<Response, ApiError> {
    let (blocking, page, text) = (query.blocking(), Page::new(query.after, query.limit)?, lower(query.q));
    let snapshot = gateway.views().read::<SessionList>(&principal, "", blocking).await?;
    let all = snapshot.value.get()?;
    Ok(gateway.respond(&snapshot, ("list", &page, &text), || {
        let matching: Vec<_> = all.iter().filter(|session| session.matches(&text)).collect();
        let (sessions, next) = page.of(&matching, |session| session.id.as_str());
        json!({ "sessions": sessions, "total": matching.len(), "next": next })
    }))
}

async fn session(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<SessionQuery>,
) -> Result<Response, ApiError> {
    let id = session_id("at", &query.at)?.to_string();
    let snapshot = gateway.views().read::<SessionList>(&principal, "", query.blocking()).await?;
    let all = snapshot.value.get()?;
    Ok(gateway.respond(&snapshot, ("one", &id), || Details::new(all.iter().find(|session| session.id == id))))
}

#[derive(Deserialize)]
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

async fn applications(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ApplicationsQuery>,
) -> Result<Response, ApiError> {
    let snapshot = gateway.views().read::<Applications>(&principal, "", query.blocking()).await?;
    let report = snapshot.value.get()?;
    Ok(gateway.respond(&snapshot, "applications", || json!({ "applications": report.applications })))
}

async fn replicas(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ReplicasQuery>,
) -> Result<Response, ApiError> {
    check_name("at", &query.at)?;
    let (blocking, page) = (query.blocking(), Page::new(query.after, query.limit)?);
    let snapshot = gateway.views().read::<Applications>(&principal, "", blocking).await?;
    let report = snapshot.value.get()?;
    check_reports_readable(&*gateway.pool().reader(&principal)?, &query.at).await?;
    Ok(gateway.respond(&snapshot, ("replicas", &query.at, &page), || {
        let matching: Vec<_> = report.replicas.iter().filter(|replica| replica.application == query.at).collect();
        let (replicas, next) = page_of(&page, matching.iter().enumerate(), |(nth, replica)| {
            let rank = [ReplicaState::Rejected, ReplicaState::Pending].iter().position(|state| *state == replica.state);
            // One session can have several reports.
            format!("{} {} {} {nth}", rank.unwrap_or(2), replica.host, replica.session)
        });
        let replicas: Vec<_> = replicas.into_iter().map(|(_, replica)| replica).collect();
        json!({ "replicas": replicas, "total": matching.len(), "next": next })
    }))
}

/// The view omits what the caller may not read, which would look like an application without replicas.
async fn check_reports_readable(client: &Client, application: &str) -> Result<(), Error> {
    let root = format!("{}-status", settings::ROOT);
    let path = format!("{root}/{}", application.replace('/', "%2F"));
    let (all, own) = tokio::try_join!(client.readable(&root), client.readable(&path))?;
    if all.subtrees.is_empty() || !own.subtrees.contains(&path) { Err(Error::NoAuth { path }) } else { Ok(()) }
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
    Ok(gateway.respond(&snapshot, reveal, || {
        let contexts = if reveal { json!(contexts) } else { contexts.iter().map(|one| json!(one.masked())).collect() };
        json!({ "revision": revision, "contexts": contexts })
    }))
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
