//! `quorate check`: whether all is well, and what to do otherwise.

use std::{
    process::ExitCode,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use clap::{Args, Subcommand};
use quorate::{Error, MemberStatus, Role};
use quorate_tree::MemberId;
use serde::Serialize;

use super::{
    ensemble::Ensemble,
    exit::{Exit, Failure},
    output::{self, Format},
    serve::Serve,
};

/// Clocks stamp nodes and end certificates and tokens; members themselves do not depend on them.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(2);
/// Each write waits for a majority of disks.
const FLUSH_SLOW: Duration = Duration::from_millis(100);
/// So many changes behind the leader are more than what is on its way.
const LAG_MAX: u64 = 10_000;
const DISK_FREE_MIN: u64 = 1 << 30;

/// Say whether the ensemble is well, or whether a member would start, and what to do otherwise
///
/// Ends with 0 if nothing keeps the members that --endpoint names from serving, with 5 if something does, and with 4 if none
/// answers. Warnings change nothing.
#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, args_conflicts_with_subcommands = true)]
pub(super) struct Check {
    #[command(subcommand)]
    of: Option<Of>,

    #[command(flatten)]
    ensemble: Ensemble,
}

#[derive(Debug, Subcommand)]
enum Of {
    /// Say whether `quorate serve` would start with the same settings, without starting it
    Serve(Box<Serve>),
}

/// Something that an operator should know.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Finding {
    /// `fault` if somebody is not served for it.
    kind: Kind,
    what: String,
    next: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Fault,
    Warning,
}

impl Check {
    pub(super) fn format(&self) -> Format {
        self.ensemble.output
    }

    pub(super) async fn run(self: Box<Self>) -> Result<ExitCode, Failure> {
        if let Some(Of::Serve(serve)) = self.of {
            serve.check().await?.iter().for_each(|note| output::say(format_args!("warning: {note}")));
            output::line("it would start")?;
            return Ok(ExitCode::SUCCESS);
        }
        let answers = self.ensemble.admin()?.status_of_each().await;
        if answers.iter().all(|(_, answer)| answer.is_err()) {
            let first = answers.into_iter().find_map(|(_, answer)| answer.err());
            return Err(first.unwrap_or(Error::Closed).into());
        }
        let findings = findings(&answers);
        match self.ensemble.output {
            Format::Json => output::json(&findings)?,
            Format::Table
                if findings.is_empty() && answers.iter().all(|(_, answer)| answer.as_ref().is_ok_and(is_observer)) =>
            {
                output::line(
                    "the observers that were asked are well; name a member as the endpoint to check the ensemble",
                )?;
            }
            Format::Table if findings.is_empty() => output::line("all is well")?,
            Format::Table => {
                for Finding { kind, what, next } in &findings {
                    let kind = if *kind == Kind::Fault { "FAULT" } else { "warning" };
                    output::line(&format!("{kind}: {what}\n  {next}"))?;
                }
            }
        }
        let is_well = findings.iter().all(|finding| finding.kind == Kind::Warning);
        Ok(if is_well { ExitCode::SUCCESS } else { ExitCode::from(Exit::NoQuorum.code()) })
    }
}

/// What is not as it should be, the worst first.
fn findings(answers: &[(String, Result<MemberStatus, Error>)]) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut tell = |kind, what: String, next: &str| {
        let finding = Finding { kind, what, next: next.into() };
        if !found.contains(&finding) {
            found.push(finding);
        }
    };
    let members: Vec<&MemberStatus> =
        answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()).filter(|member| !is_observer(member)).collect();
    for (endpoint, answer) in answers {
        match answer {
            Err(error) => {
                tell(Kind::Warning, format!("{endpoint} does not answer: {error}"), "is that member running?")
            }
            Ok(observer) if is_observer(observer) => of_observer(endpoint, observer, &mut tell),
            Ok(member) => of_member(member, &mut tell),
        }
    }
    // The leader knows best of all.
    let leader = members.iter().find(|member| member.role == Role::Leader);
    let Some(best) = leader.or(members.first()) else { return found };
    let voters = best.members.iter().filter(|member| member.voter).count();
    match best.may_fail {
        None if voters > 0 => tell(
            Kind::Fault,
            "no majority of the members is up".into(),
            "start the members that are down; docs/operations.md says what to do if their disks are lost",
        ),
        Some(0) if voters > 2 => tell(
            Kind::Warning,
            "no further member may fail".into(),
            "start the members that are down before anything else",
        ),
        _ => {}
    }
    for other in best.members.iter().filter(|member| member.up == Some(false)) {
        let trouble = other.trouble.as_deref().unwrap_or("it does not answer");
        tell(
            Kind::Warning,
            format!("member {} at {} is down: {trouble}", other.id, other.peer_address),
            "look at its log; `quorate check serve` with its settings says whether it would start",
        );
    }
    between(&members, best, &mut tell);
    found.sort_by_key(|finding| finding.kind);
    found
}

/// A member that has no vote yet has the same role.
fn is_observer(sidecar: &MemberStatus) -> bool {
    sidecar.id == u32::from(MemberId::OBSERVER.0)
}

/// What an observer says of itself. It does not know how the members are.
fn of_observer(endpoint: &str, observer: &MemberStatus, tell: &mut impl FnMut(Kind, String, &str)) {
    if !observer.ready {
        let what = format!("the observer at {endpoint} does not serve clients: {}", observer.not_ready.join(", "));
        tell(Kind::Fault, what, "check the members, and that its --join names their --feed-addr");
    }
    for warning in &observer.warnings {
        tell(Kind::Warning, format!("{endpoint}: {warning}"), "its log says more");
    }
}

/// What one member says of itself.
fn of_member(member: &MemberStatus, tell: &mut impl FnMut(Kind, String, &str)) {
    let id = member.id;
    if !member.ready {
        let reasons = member.not_ready.join(", ");
        tell(
            Kind::Fault,
            format!("member {id} does not serve clients: {reasons}"),
            "clients use other members meanwhile, if there are any that serve",
        );
    }
    // Who is down is told by the one that knows best.
    for warning in member.warnings.iter().filter(|warning| !warning.contains("does not answer")) {
        tell(Kind::Warning, format!("member {id}: {warning}"), "its log says more");
    }
    let own = member.members.iter().find(|own| own.id == id);
    if let Some(free) = own.and_then(|own| own.disk_free_bytes).filter(|free| *free < DISK_FREE_MIN) {
        tell(
            Kind::Warning,
            format!("member {id} may write only {} MiB more to its disk", free >> 20),
            "make room: below 64 MiB it does not lead, and then writes are refused",
        );
    }
    if member.slowest_flush > FLUSH_SLOW {
        tell(
            Kind::Warning,
            format!("a write to the disk of member {id} took {:?} lately", member.slowest_flush),
            "give it a disk of its own, or a faster one: each change waits for a majority of disks",
        );
    }
}

/// Whether the members agree with each other.
fn between(members: &[&MemberStatus], best: &MemberStatus, tell: &mut impl FnMut(Kind, String, &str)) {
    for member in members {
        if member.leader.is_some() && best.leader.is_some() && (member.term, member.leader) != (best.term, best.leader)
        {
            let what = format!("members {} and {} follow different leaders", best.id, member.id);
            tell(
                Kind::Warning,
                what,
                "an election may be under way: ask again in some seconds, then check the network between them",
            );
        }
        if member.zxid == best.zxid && member.digest != best.digest {
            tell(
                Kind::Fault,
                format!("members {} and {} hold different data", best.id, member.id),
                "keep both data directories, and report it: this must never happen",
            );
        }
        if best.zxid.saturating_sub(member.zxid) > LAG_MAX {
            let what = format!("member {} is {} changes behind", member.id, best.zxid - member.zxid);
            tell(Kind::Warning, what, "it catches up by itself; if not, its disk or its network is too slow");
        }
        if member.version != best.version {
            let what = format!(
                "member {} runs version {}, and member {} {}",
                member.id, member.version, best.id, best.version
            );
            tell(Kind::Warning, what, "finish the upgrade: docs/upgrading.md");
        }
    }
    // Members of earlier versions tell no time.
    let times = || members.iter().map(|member| member.clock).filter(|clock| *clock > UNIX_EPOCH);
    let apart = |one: SystemTime, other: SystemTime| one.duration_since(other).unwrap_or_default();
    if let (Some(first), Some(last)) = (times().min(), times().max())
        && apart(last, first) > CLOCKS_APART_MAX
    {
        let what = format!("the clocks of the members are {:?} apart", apart(last, first));
        tell(
            Kind::Warning,
            what,
            "have all machines follow the same time (NTP): certificates, tokens and ttl nodes depend on it",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_of_members_that_cannot_be_asked_is_a_warning_with_the_next_step() {
        let away = ("http://q1:7101".to_owned(), Err(Error::Unreachable { message: "refused".into() }));

        let found = findings(&[away]);

        assert_eq!((found.len(), found[0].kind), (1, Kind::Warning));
        assert!(found[0].what.starts_with("http://q1:7101 does not answer"), "{found:?}");
    }
}
