//! The reports in which replicas publish the revision that they have applied or rejected, and how to read them.
//!
//! A report is an ephemeral node `<root>-status/<application>/<uuid>`. It is outside of the root, because Spring reads
//! every node below a context as a setting.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use futures_util::{Stream, StreamExt as _, future::ready, stream};
use quorate::{Client, Error};
use serde::{Deserialize, Serialize};

use super::{ConfigChange, ConfigError, contexts::is_history_root, key::Key};
use crate::{
    mirror::read::{latest_zxid, walk},
    paths::{join, name, parent, readable_subtrees},
};

/// The number of characters to which the reason of a rejection is cut.
const REASON_MAX: usize = 1024;
/// The total size of the keys that a rejection can list.
const KEYS_BYTES_MAX: usize = 2048;

/// What a replica reports about its settings. Each replica writes its own report, and it is not verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaReport {
    /// The application, which the path of the report decides.
    pub application: String,
    /// Its active profiles.
    pub profiles: Vec<String>,
    /// The paths of the contexts that it reads, highest precedence first.
    pub contexts: Vec<String>,
    /// The host name, or an empty string if it is not known.
    pub host: String,
    /// The process ID.
    pub pid: u32,
    /// The ID of the replica's session.
    #[serde(default)]
    pub session: u64,
    /// The latest revision that the replica has processed.
    pub revision: u64,
    /// The live values that have rejected their settings and kept an earlier value.
    pub rejected: Vec<Rejection>,
    /// The keys that the replica does not bind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unbound: Option<UnboundKeys>,
    /// How the report compares with the current settings.
    #[serde(default)]
    pub state: ReplicaState,
}

impl ReplicaReport {
    /// A replica in a namespace reports its paths without it. Adds the namespace, if the reader's `root` starts with one.
    fn add_namespace(&mut self, root: &str) {
        let mut splits = root.match_indices('/').map(|(index, _)| root.split_at(index));
        let is_own_root = |own: &str| self.contexts.iter().any(|context| context.starts_with(&join(own, "")));
        let Some((namespace, _)) = splits.find(|(_, own)| is_own_root(own)) else { return };
        let overriding = self.unbound.iter_mut().flat_map(|unbound| unbound.overriding.values_mut());
        for path in self.contexts.iter_mut().chain(overriding) {
            path.insert_str(0, namespace);
        }
    }
}

/// The keys whose stored values have no effect in a replica. It reads a key with `live`, `bind`, `get` or `text`,
/// directly or through a placeholder.
///
/// Iterating over all settings does not count as reading them. `quorate config` can therefore warn of an unused key
/// that such code reads, or that only a Spring replica reads.
///
/// The lists have a size limit, so `quorate config` can show `applied` for a key that is `shadowed` or `unused`. That
/// can happen after a large edit, after one that changes nothing, and in a replica that has just started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UnboundKeys {
    /// `keys` and `overriding` are complete for the keys that have changed after this revision.
    pub since: u64,
    /// The keys that it has never read, starting with those of the latest edit.
    pub keys: Vec<String>,
    /// `keys` is also complete for this many of the replica's first contexts.
    #[serde(default)]
    pub complete: usize,
    /// For those of the first `keys` that look misspelled, the nearest key that it does read. A key that differs from
    /// such a key only in a number, like that of another tenant, does not count as misspelled.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub nearest: BTreeMap<String, String>,
    /// The changed keys that it has read only before the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
    /// The keys whose stored values an environment variable or a file overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overridden: Vec<String>,
    /// The keys that several of its contexts set, each with the path of the node that has precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub overriding: BTreeMap<String, String>,
    /// If `unread` and `overridden` exceed their size limit, the latest revision whose keys may be missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub truncated: Option<u64>,
}

/// Whether a replica uses the current settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ReplicaState {
    /// The replica has applied the current revision.
    #[default]
    Applied,
    /// The replica has not yet reported on the current revision.
    Pending,
    /// The replica has read the current revision, and at least one live value has rejected it.
    Rejected,
}

/// Why a [`Live`](super::Live) value has rejected its settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rejection {
    /// The prefix that the live value binds.
    pub prefix: String,
    /// The revision that was rejected.
    pub revision: u64,
    /// The revision of the value that is still in use.
    pub applied_revision: u64,
    /// The error message.
    pub reason: String,
    /// The keys below the prefix that have changed since `applied_revision`. The values of the others are still in use.
    /// It is `None` if they are too many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<String>>,
}

impl Rejection {
    /// `change` leads from the settings in use to the rejected ones.
    pub(super) fn new(prefix: &str, change: ConfigChange, applied_revision: u64, error: &ConfigError) -> Self {
        let ConfigChange { added, changed, removed, revision } = change;
        let parent = Key::parse(prefix);
        let mut keys = [added, changed, removed].concat();
        keys.retain(|key| Key::parse(key).starts_with(&parent));
        let fits = keys.iter().map(String::len).sum::<usize>() <= KEYS_BYTES_MAX;
        let reason = error.to_string().chars().take(REASON_MAX).collect();
        Self { prefix: prefix.to_owned(), revision, applied_revision, reason, keys: fits.then_some(keys) }
    }
}

/// Whether a key is at or below the rejected prefix.
pub fn covers_key(rejection: &Rejection, key: &str) -> bool {
    Key::parse(key).starts_with(&Key::parse(&rejection.prefix))
}

/// The parent of an application's reports, or of all applications' parents.
pub(super) fn reports_path(root: &str, application: Option<&str>) -> String {
    let all = format!("{root}-status");
    application.map_or(all.clone(), |application| join(&all, &application.replace('/', "%2F")))
}

/// Reads the reports of the running replicas of one application, or of all, sorted by application, host and process.
/// `root` is the node above the contexts, by default `/config`.
///
/// Replicas that use Spring, that have [disabled reports](super::ConfigBuilder::report) or that lack the permission to
/// write them are not listed. Neither are reports that the client may not read; [`Client::readable`] reports whether there
/// are any. A change in a context that the client may not read does not make a replica [pending](ReplicaState::Pending).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> Result<(), quorate_recipes::config::ConfigError> {
/// for replica in quorate_recipes::config::replica_reports(&client, "/config", Some("orders")).await? {
///     println!("{}: {:?} {:?}", replica.host, replica.state, replica.rejected);
/// }
/// # Ok(()) }
/// ```
///
/// # Errors
/// Returns an error if the client may read none of the requested reports, or if a request fails.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn replica_reports(
    client: &Client,
    root: &str,
    application: Option<&str>,
) -> Result<Vec<ReplicaReport>, ConfigError> {
    let mut reports = read_reports(client, root, application).await?;
    let mut revisions = BTreeMap::new();
    for report in &mut reports {
        let mut current = 0;
        // A report must not make its reader walk other parts of the tree.
        for context in report.contexts.iter().filter(|context| context.starts_with(&join(root, ""))) {
            current = current.max(match revisions.entry(context.clone()) {
                btree_map::Entry::Occupied(known) => *known.get(),
                btree_map::Entry::Vacant(slot) => *slot.insert(revision_of(client, context).await?),
            });
        }
        report.state = match (report.revision < current, report.rejected.is_empty()) {
            (true, _) => ReplicaState::Pending,
            (false, true) => ReplicaState::Applied,
            (false, false) => ReplicaState::Rejected,
        };
    }
    reports
        .sort_by(|a, b| (&a.application, &a.host, a.pid, a.session).cmp(&(&b.application, &b.host, b.pid, b.session)));
    Ok(reports)
}

/// Reads the reports without determining their states.
async fn read_reports(client: &Client, root: &str, application: Option<&str>) -> quorate::Result<Vec<ReplicaReport>> {
    client.sync(root).await?;
    let all = reports_path(root, None);
    let mut nodes = Vec::new();
    for subtree in readable_subtrees(client, &reports_path(root, application)).await? {
        nodes.extend(walk(client, &subtree, if subtree == all { 2 } else { 1 }).await?);
    }
    let mut reports = Vec::new();
    for (path, node) in nodes.into_iter().filter(|(path, _)| parent(parent(path)) == all) {
        let Some(session) = node.stat.ephemeral_owner else { continue };
        let Ok(mut report) = serde_json::from_slice::<ReplicaReport>(&node.data) else { continue };
        if reports_path(root, Some(&report.application)) != parent(&path) {
            report.application = name(parent(&path)).replace("%2F", "/");
        }
        report.session = session.0;
        report.add_namespace(root);
        reports.push(report);
    }
    Ok(reports)
}

/// Returns a stream that yields whenever the result of [`replica_reports`] or [`applications`] may have changed. It
/// yields once at the start, and finishes when the client is closed. It covers what the client may read when the stream is
/// first polled.
pub fn report_changes(client: &Client, root: &str) -> impl Stream<Item = ()> + Send + use<> {
    let changes = |root: String| {
        let client = client.clone();
        let watches = async move {
            let subtrees = readable_subtrees(&client, &root).await;
            // After any other failure, the watch of the root retries until it is registered.
            let is_denied = matches!(subtrees, Err(Error::NoAuth { .. }));
            let subtrees = subtrees.unwrap_or_else(|_| if is_denied { Vec::new() } else { vec![root] });
            let events = stream::select_all(subtrees.iter().map(|path| client.watch(path).recursive())).map(drop);
            let closed = stream::once(client.shutdown_token().cancelled_owned()).filter(|()| ready(false));
            stream::iter(is_denied.then_some(())).chain(events).chain(closed)
        };
        stream::once(watches).flatten().boxed()
    };
    stream::select(changes(root.to_owned()), changes(reports_path(root, None)))
}

/// The zxid of the latest change in a context, as far as this client can read it.
async fn revision_of(client: &Client, context: &str) -> quorate::Result<u64> {
    match walk(client, context, usize::MAX).await {
        Ok(nodes) => Ok(nodes.iter().map(|(_, node)| latest_zxid(&node.stat)).max().unwrap_or(0)),
        Err(Error::NoAuth { .. } | Error::InvalidPath { .. }) => Ok(0),
        Err(error) => Err(error),
    }
}

/// Lists the applications that have a context below `root`, each with the profiles that have one. Both are sorted, and
/// the shared context `application` is included. The profile separator must be the default, a comma. If the client may not
/// list `root`, the result has the contexts that it may read.
///
/// # Errors
/// Returns an error if the client may read nothing below `root`, or if a request fails.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn applications(client: &Client, root: &str) -> Result<Vec<(String, Vec<String>)>, ConfigError> {
    let mut contexts = Vec::new();
    for subtree in readable_subtrees(client, root).await? {
        if subtree == root {
            contexts.extend(client.children(root).opt().await?.into_iter().flat_map(|children| children.names));
        } else if parent(&subtree) == root && client.exists(&subtree).await?.is_some() {
            contexts.push(name(&subtree).to_owned());
        }
    }
    // The history of the application `shop/orders` is next to the context `shop`.
    contexts.retain(|context| !is_history_root(context));
    let mut applications = BTreeMap::<String, BTreeSet<String>>::new();
    for name in contexts {
        let (application, profile) = name.split_once(',').unzip();
        applications.entry(application.unwrap_or(&name).to_owned()).or_default().extend(profile.map(str::to_owned));
    }
    Ok(applications.into_iter().map(|(name, profiles)| (name, profiles.into_iter().collect())).collect())
}
