//! The nodes in which replicas report their unhealthy tasks to operators.
//!
//! A report is an ephemeral sequential node below `/tasks-status/<service>`. It is replaced rather than changed, so the
//! listing and the digest of ephemeral nodes, which tools use for locks, also cover reports in every namespace.

use std::convert::Infallible;

use quorate::{Client, EphemeralNode, RetryPolicy};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{TaskKind, TaskState, TaskStatus};
use crate::{
    paths, process,
    retry::{create_in_session, retry_through_outages},
};

const ROOT: &str = "/tasks-status";
/// With this limit, a report fits into the 4 KiB that a listing returns for a node.
const NAME_CHARS_MAX: usize = 256;

/// What a replica reports about an unhealthy task. It is not verified. The task's errors can contain secrets, so they
/// are only in the replica's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskReport {
    /// The name of the replica's [`App`](crate::App), or else of its program. The report's path decides it. The
    /// name of a replica in a namespace starts with that namespace, as in `/staging/orders`.
    #[serde(default)]
    pub service: String,
    /// The host name and process ID, as `host[pid]`.
    pub replica: String,
    /// The recipe that runs the task.
    pub kind: TaskKind,
    /// The name of the task.
    pub name: String,
    /// The state of the task.
    pub state: TaskState,
    /// The first five partitions that are crashing or failing.
    #[serde(default)]
    pub partitions: Vec<String>,
    /// When the report was written, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub since_ms: i64,
}

/// Returns the reports among the listed nodes, sorted by service, task and replica. This does no I/O.
///
/// ```no_run
/// # async fn example(admin: quorate::Admin) -> quorate::Result<()> {
/// let nodes = admin.ephemerals(quorate::EphemeralFilter::default().sequential().data(4096)).await?;
/// for report in quorate_recipes::task::reports(&nodes) {
///     println!("{} on {}: {}", report.name, report.replica, report.state.name());
/// }
/// # Ok(()) }
/// ```
pub fn reports(nodes: &[EphemeralNode]) -> Vec<TaskReport> {
    let parse = |node: &EphemeralNode| {
        let directory = paths::parent(&node.path);
        let name = paths::name(directory).replace("%2F", "/");
        // Any team can create such a directory in its own subtree, so a report there must not pass for another team's.
        let service = match paths::parent(directory).strip_suffix(ROOT)? {
            "" => name,
            namespace => paths::join(namespace, &name),
        };
        Some(TaskReport { service, since_ms: node.ctime_ms, ..serde_json::from_slice(&node.data).ok()? })
    };
    let key = |report: &TaskReport| (report.service.clone(), report.kind, report.name.clone(), report.replica.clone());
    let mut reports: Vec<_> = nodes.iter().filter_map(parse).collect();
    // A report exists next to its replacement for a moment.
    reports.sort_by_cached_key(|report| (key(report), std::cmp::Reverse(report.since_ms)));
    reports.dedup_by_key(|report| key(report));
    reports
}

pub(super) fn encode(status: &TaskStatus) -> String {
    let TaskStatus { kind, state, partitions, .. } = status;
    let replica = process::id();
    let name = status.name.chars().take(NAME_CHARS_MAX).collect::<String>();
    serde_json::json!({ "v": 1, "replica": replica, "kind": kind, "name": name, "state": state, "partitions": partitions })
        .to_string()
}

/// Keeps a node with the latest report in existence, until the future is dropped.
pub(super) async fn publish(client: &Client, service: &str, mut reports: watch::Receiver<String>) -> Infallible {
    let parent = paths::join(ROOT, &service.replace('/', "%2F"));
    let path = paths::join(&parent, "task-");
    let mut delays = RetryPolicy::background().delays();
    let mut is_logged = false;
    let mut _published = None;
    loop {
        let data = reports.borrow_and_update().clone();
        let create = || create_in_session(client, &path, client.create(&path).data(data.clone()).sequential());
        match retry_through_outages(client, create).await {
            Ok((node, guard)) => {
                _published = Some(guard);
                delays.reset();
                if let Some(session) = client.session().filter(|now| node.stat.ephemeral_owner == Some(now.id())) {
                    session.ended().run_until_cancelled(reports.changed()).await;
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!(
                        path = parent, %error,
                        "cannot report an unhealthy task, so `quorate check` does not show it; retrying"
                    );
                }
                client.sleep(delays.next_delay().expect("the policy never gives up")).await;
            }
        }
    }
}
