//! The background task that keeps a replica's [report](super::report) up to date.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use quorate::{Client, Error, SessionId};
use quorate_common::Backoff;
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    contexts::Contexts,
    report::reports_path,
    unbound::UnboundTracker,
    updater::{State, Subscribers},
    usage::Usage,
};
use crate::{paths::join, process};

/// The minimum time between two writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a replica that has never reported waits after a failure that needs an operator, such as a missing permission.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The longest backoff of a replica that has reported before, whose outdated report may hide a rejection.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The maximum number of rejections in a report.
const REJECTIONS_MAX: usize = 32;

pub(super) struct Reporter {
    client: Client,
    contexts: Contexts,
    subscribers: Arc<Subscribers>,
    state: watch::Receiver<State>,
    usage: Arc<Usage>,
    unbound: UnboundTracker,
    path: String,
    /// Whether the node may have been created.
    may_exist: bool,
}

impl Reporter {
    pub(super) fn new(
        client: &Client,
        contexts: &Contexts,
        subscribers: Arc<Subscribers>,
        state: watch::Receiver<State>,
        usage: Arc<Usage>,
    ) -> Self {
        let parent = reports_path(&contexts.root, Some(&contexts.application));
        let path = join(&parent, &uuid::Uuid::new_v4().to_string());
        let unbound = UnboundTracker::new(state.borrow().snapshot.clone());
        Self {
            client: client.clone(),
            contexts: contexts.clone(),
            subscribers,
            state,
            usage,
            unbound,
            path,
            may_exist: false,
        }
    }

    /// Runs until `stop` is cancelled, and then deletes the node. A client that closes deletes it with its session.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let shutdown = self.client.shutdown_token();
        let work = async {
            stop.run_until_cancelled(self.keep_written()).await;
            if self.may_exist {
                let _ = self.client.retry(|| self.client.delete(&self.path).into_future()).await;
            }
        };
        shutdown.run_until_cancelled(work).await;
    }

    async fn keep_written(&mut self) {
        let mut revision = self.subscribers.revision.subscribe();
        let mut states = self.client.states();
        let mut written = None;
        let mut is_logged = false;
        let mut backoff: Option<Backoff> = None;
        loop {
            let processed = *revision.borrow_and_update();
            let session = self.client.session().filter(|_| self.client.state().is_connected());
            let wanted = session.map(|session| (session.id(), self.report(processed)));
            let Some((session, report)) = wanted.filter(|wanted| written.as_ref() != Some(wanted)) else {
                // After an edit, the first read of each key is a notification. The pause is short, because
                // `quorate config set --wait` allows only two seconds for a read and its report.
                let read = async {
                    self.client.sleep(WRITE_INTERVAL / 4).await;
                    self.usage.changed.notified().await;
                };
                tokio::select! {
                    biased;
                    _ = revision.changed() => continue,
                    () = read => continue,
                    change = states.next() => if change.is_some() { continue } else { return },
                }
            };
            let result = self.write(session, &report).await;
            written = result.is_ok().then_some((session, report));
            let pause = match result {
                Err(error) if !error.is_retryable() && !error.is_unknown_outcome() && !is_race(&error) => {
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::info!(%error, "cannot publish the applied settings revision; settings are not affected");
                    }
                    backoff.as_mut().map_or(RETRY_INTERVAL, Backoff::next_delay)
                }
                Err(_) => WRITE_INTERVAL,
                Ok(()) => backoff.insert(Backoff::new(WRITE_INTERVAL, BACKOFF_MAX)).next_delay(),
            };
            self.client.sleep(pause).await;
        }
    }

    fn report(&mut self, revision: u64) -> String {
        let State { snapshot, contexts, .. } = self.state.borrow().clone();
        // The live values have not yet bound a later snapshot.
        if snapshot.revision() == revision {
            self.unbound.advance(snapshot);
        }
        let subscribers = self.subscribers.current();
        let rejected: Vec<_> = subscribers.iter().filter_map(|live| live.rejection()).take(REJECTIONS_MAX).collect();
        let report = json!({
            "v": 1,
            "application": self.contexts.application,
            "profiles": self.contexts.profiles,
            "contexts": contexts.iter().map(|context| &context.path).collect::<Vec<_>>(),
            "host": process::host().unwrap_or_default(),
            "pid": std::process::id(),
            "revision": revision,
            "rejected": rejected,
            "unbound": self.unbound.report(&contexts),
        });
        report.to_string()
    }

    async fn write(&mut self, session: SessionId, report: &str) -> quorate::Result<()> {
        if std::mem::replace(&mut self.may_exist, true) {
            match self.client.set(&self.path, report.to_owned()).await {
                Ok(stat) if stat.ephemeral_owner == Some(session) => return Ok(()),
                // The node belongs to an earlier session that has not expired yet.
                Ok(_) => self.client.delete(&self.path).await?,
                Err(Error::NoNode { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.client.create(&self.path).data(report.to_owned()).ephemeral().parents().await.map(drop)
    }
}

fn is_race(error: &Error) -> bool {
    matches!(error, Error::NoNode { .. } | Error::NodeExists { .. })
}
