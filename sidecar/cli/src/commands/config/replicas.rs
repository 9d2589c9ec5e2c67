//! Reads and prints what replicas report about their settings.

use quorate::{Client, Error, SessionId};
use quorate_recipes::config::{Effect, ReplicaReport, ReplicaState, replica_reports};
use quorate_reports::{Area, omission};
use serde_json::{Value, json};

use super::target::{SHARED, Target};
use crate::{
    exit::{Exit, Failure},
    output,
};

/// The reports of an application's replicas. All replicas read the shared settings, so that requires access to all reports.
pub(super) async fn read(
    target: &Target,
    client: &Client,
    application: Option<&str>,
) -> Result<Vec<ReplicaReport>, Failure> {
    let application = application.filter(|name| *name != SHARED);
    let path = format!("{}-status", target.root);
    if application.is_none() && !client.readable(&path).await?.subtrees.contains(&path) {
        return Err(Error::NoAuth { path }.into());
    }
    target.within(replica_reports(client, &target.root, application)).await
}

/// Like [`read`], for output that is still useful with only some reports. Returns `None` if the caller may read none.
pub(super) async fn read_permitted(
    target: &Target,
    client: &Client,
    application: Option<&str>,
) -> Result<Option<Vec<ReplicaReport>>, Failure> {
    let application = application.filter(|name| *name != SHARED);
    let all = format!("{}-status", target.root);
    let path = application.map_or(all.clone(), |name| format!("{all}/{}", name.replace('/', "%2F")));
    if let Some(reason) = omission(client, Area::Settings, &[&path]).await {
        output::message(format_args!("warning: replicas may be missing: {}", output::plain(reason)));
    }
    match target.within(replica_reports(client, &target.root, application)).await {
        Err(failure) if failure.is(Exit::NotPermitted) => Ok(None),
        reports => reports.map(Some),
    }
}

/// Session IDs are strings, as in the other commands, because JavaScript would round them.
pub(super) fn json(reports: &[ReplicaReport], effect: impl Fn(&ReplicaReport) -> Option<Effect>) -> Vec<Value> {
    let one = |report: &ReplicaReport| {
        let mut value = json!(report);
        value["session"] = SessionId(report.session).to_string().into();
        if let Some(effect) = effect(report) {
            value["effect"] = json!(effect);
        }
        value
    };
    reports.iter().map(one).collect()
}

/// A summary line and a table, with the replicas that need attention first. `display` masks the reason of a
/// rejection.
pub(super) fn table(
    reports: &[ReplicaReport],
    effect: impl Fn(&ReplicaReport) -> Option<Effect>,
    display: impl Fn(&str) -> String,
) -> String {
    if reports.is_empty() {
        return "no running replica reports on these settings".into();
    }
    let mut counts = Vec::new();
    let mut rows = Vec::new();
    let state = |report: &ReplicaReport| match (report.state, effect(report)) {
        (ReplicaState::Rejected, _) => "rejected",
        (ReplicaState::Pending, _) => "pending",
        (_, Some(Effect::Overridden)) => "overridden",
        (_, Some(Effect::NeedsRestart)) => "needs restart",
        (_, Some(Effect::Unused)) => "unused",
        _ => "applied",
    };
    for word in ["rejected", "pending", "overridden", "needs restart", "unused", "applied"] {
        let before = rows.len();
        rows.extend(reports.iter().filter(|report| state(report) == word).map(|report| {
            let reasons: Vec<_> = report.rejected.iter().map(|rejection| display(&rejection.reason)).collect();
            let replica = format!("{}[{}]", report.host, report.pid);
            let revision = report.revision.to_string();
            [replica, report.application.clone(), report.profiles.join(","), word.into(), revision, reasons.join("; ")]
        }));
        counts.extend((rows.len() > before).then(|| format!("{} {word}", rows.len() - before)));
    }
    let head = ["REPLICA", "APPLICATION", "PROFILES", "STATE", "REVISION", "REASON"];
    format!("{}\n{}", counts.join(", "), output::table(head, [false, false, false, false, true, false], rows))
}
