//! The problems of the members and observers themselves.
//!
//! The checks cover the quorum, readiness, replica divergence and lag, mixed versions, pending membership changes, the
//! tree's memory, free disk space, slow log syncs and clock skew. For a member that the caller cannot reach, the
//! reports of its peers show only whether it is down, not ready, behind or on another version, or has a full or stalled
//! disk.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use quorate::{Error, MemberCondition, MemberInfo, MemberStatus, Role};
use quorate_tree::{LEVEL_MAX, LEVEL_MIN, MemberId, VERSION_MIN};

use super::problem::{Problem, Severity};

/// Node timestamps and the expiry of certificates and tokens depend on clocks; consensus does not.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(2);
/// Each write waits for a majority of disks.
const FLUSH_SLOW: Duration = Duration::from_millis(100);
/// A lag of more changes than this cannot be explained by replication in flight.
const LAG_MAX: u64 = 10_000;
const DISK_FREE_MIN: u64 = 1 << 30;
/// A member with less free space counts as unable to write.
const DISK_RESERVE: u64 = 64 << 20;

/// The next step for warnings that a server reports as plain text.
const SEE_LOG: &str = "see its log, and docs/operations/troubleshooting.md";

/// Returns the problems that the status of each endpoint reveals, faults first.
///
/// `indirect` has the reports of their peers about members that the caller cannot reach. They must be newer than
/// `answers`, or a busy member appears to be behind.
#[must_use]
pub fn problems(answers: &[(String, Result<MemberStatus, Error>)], indirect: &[MemberInfo]) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut report = |kind, what: String, next: &str| {
        let finding = Problem::of_ensemble(kind, what, next);
        if !found.contains(&finding) {
            found.push(finding);
        }
    };
    let members: Vec<&MemberStatus> =
        answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()).filter(|member| !is_observer(member)).collect();
    // First, because it explains the other faults.
    of_lost_disks(&members, &mut report);
    for (endpoint, answer) in answers {
        match answer {
            Err(error) => {
                let cause = error.to_string();
                let what = format!("{endpoint} is unreachable: {}", cause.trim_start_matches(&format!("{endpoint}: ")));
                report(Severity::Fault, what, "check that the member is running and that the endpoint is correct");
            }
            Ok(observer) if is_observer(observer) => of_observer(endpoint, observer, &mut report),
            Ok(member) => of_member(member, &mut report),
        }
    }
    if !of_ensembles(answers, &mut report) {
        // Terms, zxids and quorums of different ensembles cannot be compared.
        found.sort_by_key(|finding| finding.kind);
        return found;
    }
    // The leader has the most recent view.
    let leader = members.iter().find(|member| member.role == Role::Leader);
    let Some(best) = leader.or(members.first()) else { return found };
    let voters = best.members.iter().filter(|member| member.voter).count();
    let is_running = |other: &MemberInfo| other.up == Some(true) || members.iter().any(|member| member.id == other.id);
    let running = best.members.iter().filter(|member| member.voter && is_running(member)).count();
    match best.may_fail {
        None if running > voters / 2 => report(
            Severity::Fault,
            "quorum is lost, although a majority of the voters are running".into(),
            "check the network between the members, DNS, their CPU and their disks",
        ),
        None if voters > 0 => report(
            Severity::Fault,
            "quorum is lost: fewer than a majority of the voters are reachable and can write".into(),
            "start the members that are down, and repair stalled disks; if their disks are lost, see `quorate recover --help`",
        ),
        Some(0) if voters > 2 => report(
            Severity::Warning,
            "the ensemble cannot tolerate another member failure".into(),
            "make sure that all members run, reach each other and have working disks before doing any other maintenance",
        ),
        _ => {}
    }
    if best.ready && best.level < LEVEL_MIN {
        report(
            Severity::Warning,
            format!("the feature level is {}, but this version serves clients only from level {LEVEL_MIN}", best.level),
            &format!("with all servers on {VERSION_MIN}, run `quorate upgrade finish` before you upgrade them further"),
        );
    } else if best.ready && best.version == env!("CARGO_PKG_VERSION") && best.level < LEVEL_MAX {
        // The highest level of another version is not known.
        report(
            Severity::Warning,
            format!(
                "the upgrade is unfinished: the feature level is {} of {LEVEL_MAX}, so some features are disabled",
                best.level
            ),
            "when all servers run this version and you no longer need to roll back, run `quorate upgrade finish`",
        );
    }
    // Data can use seven eighths of the budget. A write that does not fit is rejected, so the tree stops short of that.
    let is_full = |(used, budget): (u64, u64)| used + (budget / 32).min(1 << 20) >= budget / 8 * 7;
    if best.tree_bytes.zip(best.tree_budget_bytes).is_some_and(is_full) {
        report(
            Severity::Fault,
            "the tree is full, so writes that add data can be rejected".into(),
            "delete data (see `quorate du`) or give the members more memory",
        );
    }
    for other in best.members.iter().chain(indirect).filter(|member| member.up == Some(false)) {
        let trouble = other.trouble.as_deref().unwrap_or("no response");
        let (state, next) = if is_running(other) {
            ("running, but unreachable for a peer", "check the network between the members, DNS and their CPU")
        } else {
            ("down", "check its log; run `quorate check serve` with its settings to see whether it would start")
        };
        report(
            if other.voter { Severity::Fault } else { Severity::Warning },
            format!("member {} at {} is {state}: {trouble}", other.id, other.peer_address),
            next,
        );
    }
    between(&members, best, &mut report);
    for member in indirect.iter().filter(|member| member.up == Some(true)) {
        if member.ready == Some(false) {
            report(Severity::Fault, format!("member {} is not serving clients", member.id), SEE_LOG);
        }
        of_disk(member, &mut report);
        if let (Some(zxid), Some(version)) = (member.zxid, &member.version) {
            compare(member.id, zxid, version, best, &mut report);
        }
    }
    found.sort_by_key(|finding| finding.kind);
    found
}

/// Reports endpoints that belong to different ensembles, and returns whether all belong to one.
fn of_ensembles(
    answers: &[(String, Result<MemberStatus, Error>)],
    report: &mut impl FnMut(Severity, String, &str),
) -> bool {
    let mut ensembles: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for (endpoint, answer) in answers {
        if let Some(id) = answer.as_ref().ok().and_then(|status| status.ensemble_id).filter(|id| *id != 0) {
            ensembles.entry(id).or_default().push(endpoint);
        }
    }
    if ensembles.len() > 1 {
        let groups: Vec<String> = ensembles.iter().map(|(id, at)| format!("{id:016x} at {}", at.join(", "))).collect();
        report(
            Severity::Fault,
            format!("the endpoints belong to {} different ensembles: {}", groups.len(), groups.join("; ")),
            "each grants its own locks; after a restore or recovery, stop the members of the old ensemble, otherwise check --endpoint",
        );
    }
    ensembles.len() <= 1
}

/// Reports that so many data directories are empty that the remaining members can never form a quorum.
fn of_lost_disks(members: &[&MemberStatus], report: &mut impl FnMut(Severity, String, &str)) {
    if !members.is_empty() && members.iter().all(|member| member.ensemble_id == Some(0)) {
        report(
            Severity::Fault,
            "the data directories of all members that respond are empty".into(),
            "for a first installation, run `quorate init`; otherwise start the members that have data, or stop all and run \
             `quorate snapshot restore`",
        );
    }
    let Some(survivor) = members.iter().find(|member| member.ensemble_id.is_some_and(|id| id != 0)) else { return };
    let listed = &survivor.members;
    let is_empty = |id: &u32| members.iter().any(|member| member.id == *id && member.ensemble_id == Some(0));
    let empty: Vec<String> = listed.iter().map(|member| member.id).filter(is_empty).map(|id| id.to_string()).collect();
    let has_leader = members.iter().any(|member| member.leader.is_some());
    if !has_leader && !empty.is_empty() && listed.len() - empty.len() <= listed.len() / 2 {
        report(
            Severity::Fault,
            format!(
                "too many data directories are empty to form a quorum (members {}), but member {} has data",
                empty.join(", "),
                survivor.id
            ),
            "put the lost data directories back, or stop all members and run `quorate recover` on one that has data",
        );
    }
}

/// Whether a sidecar is an observer. Its role is not enough: a learner also reports `observer`.
#[must_use]
pub fn is_observer(sidecar: &MemberStatus) -> bool {
    sidecar.id == u32::from(MemberId::OBSERVER.0)
}

/// Problems that an observer reports about itself. It does not know the state of the members.
fn of_observer(endpoint: &str, observer: &MemberStatus, report: &mut impl FnMut(Severity, String, &str)) {
    if !observer.ready {
        let what = format!("the observer at {endpoint} is not serving clients: {}", observer.not_ready.join(", "));
        report(
            Severity::Fault,
            what,
            "check the members, and that the observer's --join lists their --feed-addr addresses",
        );
    }
    for warning in &observer.warnings {
        report(Severity::Warning, format!("{endpoint}: {warning}"), SEE_LOG);
    }
}

/// Problems that a member reports about itself.
fn of_member(member: &MemberStatus, report: &mut impl FnMut(Severity, String, &str)) {
    let id = member.id;
    if !member.ready {
        let reasons = member.not_ready.join(", ");
        report(
            Severity::Fault,
            format!("member {id} is not serving clients: {reasons}"),
            "check its log; meanwhile, clients fail over if another member is ready",
        );
    }
    // Every member words a stall in the same way, so it is reported once.
    let stalled = member.members.iter().filter(|other| other.condition == MemberCondition::DiskStalled);
    for stall in stalled.filter_map(|other| other.trouble.clone()) {
        report(Severity::Fault, stall, "check the volume; the member counts as failed, so stop no other member");
    }
    // Unreachable members are reported once, from the leader's view.
    for warning in &member.other_warnings {
        report(Severity::Warning, format!("member {id}: {warning}"), SEE_LOG);
    }
    if let Some(own) = member.members.iter().find(|own| own.id == id) {
        of_disk(own, report);
    }
    if member.slowest_flush > FLUSH_SLOW {
        report(
            Severity::Warning,
            format!("slow disk on member {id}: a recent log sync took {:?}", member.slowest_flush),
            "use a dedicated or faster disk: every write waits for a majority of the disks",
        );
    }
}

fn of_disk(member: &MemberInfo, report: &mut impl FnMut(Severity, String, &str)) {
    if let Some(free) = member.disk_free_bytes.filter(|free| *free < DISK_FREE_MIN) {
        report(
            if free < DISK_RESERVE { Severity::Fault } else { Severity::Warning },
            format!("member {} has only {} MiB of free disk space", member.id, free >> 20),
            "free up disk space: below 64 MiB the member gives up leadership, and then writes are rejected",
        );
    }
}

/// Problems that only a comparison of the members reveals.
fn between(members: &[&MemberStatus], best: &MemberStatus, report: &mut impl FnMut(Severity, String, &str)) {
    for member in members {
        if member.leader.is_some() && best.leader.is_some() && (member.term, member.leader) != (best.term, best.leader)
        {
            let what = format!("members {} and {} follow different leaders", best.id, member.id);
            report(
                Severity::Warning,
                what,
                "an election may be in progress: retry in a few seconds, then check the network between them",
            );
        }
        if member.zxid == best.zxid && member.digest != best.digest {
            report(
                Severity::Fault,
                format!("members {} and {} have different data at the same zxid", best.id, member.id),
                "the replicas have diverged: keep both data directories and report this as a bug",
            );
        }
        compare(member.id, member.zxid, &member.version, best, report);
    }
    let times = || members.iter().map(|member| member.clock);
    let apart = |one: SystemTime, other: SystemTime| one.duration_since(other).unwrap_or_default();
    if let (Some(first), Some(last)) = (times().min(), times().max())
        && apart(last, first) > CLOCKS_APART_MAX
    {
        let what = format!("the members' clocks differ by {:?}", apart(last, first));
        report(
            Severity::Warning,
            what,
            "synchronize the clocks (NTP): certificates, tokens and TTL nodes depend on them",
        );
    }
}

/// Reports a member that is behind, or runs another version than `best`.
fn compare(id: u32, zxid: u64, version: &str, best: &MemberStatus, report: &mut impl FnMut(Severity, String, &str)) {
    // Unless `best` is the leader, it can be behind itself.
    let newest = best.members.iter().filter_map(|member| member.zxid).fold(best.zxid, u64::max);
    if newest.saturating_sub(zxid) > LAG_MAX {
        report(
            Severity::Warning,
            format!("member {id} is {} zxids behind", newest - zxid),
            "it should catch up automatically; if it does not, check its disk and network throughput",
        );
    }
    if version != best.version {
        let what = format!("member {id} runs version {version}, but member {} runs {}", best.id, best.version);
        report(Severity::Warning, what, "finish the rolling upgrade; see docs/operations/upgrading.md");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreachable_endpoint_is_a_fault() {
        let away = ("http://q1:7101".to_owned(), Err(Error::Unreachable { message: "refused".into() }));

        let found = problems(&[away], &[]);

        assert_eq!((found.len(), found[0].kind), (1, Severity::Fault));
        assert!(found[0].what.starts_with("http://q1:7101 is unreachable"), "{found:?}");
    }
}
