//! `GET overview`: the state of the ensemble as this sidecar sees it, and all problems.

use axum::extract::State;
use quorate::{MemberCondition, MemberInfo, MemberStatus, Role};
use quorate_reports::{Area, Findings, Problem, Unchecked, ensemble, unix_ms};
use serde::{Deserialize, Serialize};

use super::views::{Applications, JobList, LockList, report};
use crate::{
    error::ApiError,
    extract::{Caller, Query},
    gateway::Gateway,
    sources::Services,
    views::Blocking,
};

const PROBLEMS_MAX: usize = 100;

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct NoParameters {}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
pub(super) struct Overview {
    /// The caller, as the audit log names it.
    identity: String,
    /// Whether the caller may list sessions and their load.
    may_list_sessions: bool,
    clock_ms: i64,
    stale_ms: u128,
    version: String,
    ensemble_id: String,
    /// Null on an observer.
    member: Option<u32>,
    role: String,
    ready: bool,
    leader: Option<u32>,
    /// How many more voters can fail. Null if the quorum is lost.
    may_fail: Option<u32>,
    zxid: u64,
    members: Vec<Member>,
    /// Counts cover what the caller may read, and are null if an area could not be read at all.
    counts: Counts,
    /// The first 100, faults first.
    problems: Vec<Problem>,
    problem_count: usize,
    /// The areas that could not be read, or only in part. They may have further problems. `locks` also stands for
    /// `tasks`.
    unchecked: Vec<Unchecked>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct Member {
    id: u32,
    address: String,
    voter: bool,
    role: Option<String>,
    up: Option<bool>,
    ready: Option<bool>,
    /// Log entries. Only the leader knows this for other members.
    behind: Option<u64>,
    /// Whether the member responds, but a write to its disk has been pending for several seconds.
    disk_stalled: bool,
    /// Why the member is unreachable, or which disk is stalled.
    trouble: Option<String>,
    version: Option<String>,
    disk_free_bytes: Option<u64>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct Counts {
    nodes: u64,
    sessions: u64,
    locks: Option<usize>,
    jobs: Option<usize>,
    services: Option<usize>,
    instances: Option<usize>,
    applications: Option<usize>,
}

pub(super) async fn overview(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    _: Query<NoParameters>,
) -> Result<axum::Json<Overview>, ApiError> {
    let views = gateway.views();
    let admin = gateway.pool().admin(&principal);
    let (status, settings, jobs, catalog, locks) = tokio::join!(
        admin.status(),
        views.read::<Applications>(&principal, "", Blocking::NONE),
        views.read::<JobList>(&principal, "", Blocking::NONE),
        views.read::<Services>(&principal, "", Blocking::NONE),
        views.read::<LockList>(&principal, "", Blocking::NONE),
    );
    let status = status?;
    let mut findings = Findings::default();
    findings.add(Area::Ensemble, Ok(ensemble::problems(&[("this address".into(), Ok(status.clone()))], &[])));
    // A denial is normal for a team, but any other error is a problem.
    let mut reason = |area, error: ApiError| {
        if error.code() != "forbidden" {
            let problem = Problem::from(Unchecked { area, reason: error.to_string() });
            findings.problems.push(Problem { next: "`quorate check` reads them directly".into(), ..problem });
        }
        error.to_string()
    };
    let settings = report(&settings).map_err(|error| reason(Area::Settings, error));
    let jobs = report(&jobs).map_err(|error| reason(Area::Jobs, error));
    let locks = report(&locks).map_err(|error| reason(Area::Locks, error));
    let is_job_list_partial = jobs.as_ref().is_ok_and(|found| found.is_partial);
    let jobs = jobs.map(|found| &found.jobs);
    let catalog = catalog.as_ref().map(|catalog| &catalog.value.services);
    let catalog = catalog.map_err(|error| reason(Area::Services, error.clone()));
    let counts = Counts {
        nodes: status.znodes,
        sessions: status.sessions,
        locks: locks.as_ref().ok().map(|listing| listing.locks.len()),
        jobs: jobs.as_ref().ok().map(|jobs| jobs.len()),
        services: catalog.as_ref().ok().map(|services| services.len()),
        instances: catalog.as_ref().ok().map(|services| services.iter().map(|service| service.instances).sum()),
        applications: settings.as_ref().ok().map(|settings| settings.applications.len()),
    };

    findings.add_applications(settings, jobs, catalog, locks);
    if ensemble::is_observer(&status) {
        let reason = "an observer does not know the state of the members; open the console of a member";
        findings.add(Area::Ensemble, Err(reason.into()));
    }
    match gateway.pool().reader(&principal) {
        Ok(reader) => findings.add_omissions(&reader, is_job_list_partial).await,
        // The views need the same reader, so they have failed too, and the state of the ensemble is still of use.
        Err(_)
            if counts.locks.is_none()
                && counts.jobs.is_none()
                && counts.services.is_none()
                && counts.applications.is_none() => {}
        Err(error) => return Err(error),
    }
    let Findings { mut problems, unchecked } = findings;
    let problem_count = problems.len();
    problems.truncate(PROBLEMS_MAX);

    Ok(axum::Json(Overview {
        identity: principal.to_string(),
        may_list_sessions: gateway.host().may_list_sessions(&principal),
        clock_ms: unix_ms(status.clock),
        stale_ms: gateway.host().stale_for().as_millis(),
        ensemble_id: format!("{:#018x}", status.ensemble_id.unwrap_or(0)),
        member: (!ensemble::is_observer(&status)).then_some(status.id),
        role: status.role.to_string(),
        ready: status.ready,
        leader: status.leader,
        may_fail: status.may_fail,
        zxid: status.zxid,
        members: status.members.iter().map(|member| Member::new(member, &status)).collect(),
        version: status.version,
        counts,
        problems,
        problem_count,
        unchecked,
    }))
}

impl Member {
    fn new(member: &MemberInfo, status: &MemberStatus) -> Self {
        Self {
            id: member.id,
            address: member.peer_address.clone(),
            voter: member.voter,
            role: (member.role != Role::Unknown).then(|| member.role.to_string()),
            up: member.up,
            ready: member.ready,
            // The zxids that members report are up to a second old, so they would show a lag where there is none.
            behind: member.matched_index.map(|index| status.log_index.saturating_sub(index)),
            disk_stalled: member.condition == MemberCondition::DiskStalled,
            trouble: member.trouble.clone(),
            version: member.version.clone(),
            disk_free_bytes: member.disk_free_bytes,
        }
    }
}

#[cfg(test)]
pub(crate) mod contract {
    use super::*;
    use crate::openapi::tests::api::Api;

    pub(crate) fn describe(api: &mut Api) {
        api.get::<NoParameters>("/api/v1/overview", "getOverview", "Read the state of the ensemble and all problems")
            .returns::<Overview>("The ensemble as this sidecar sees it, and the problems that `quorate check` reports.");
    }
}
