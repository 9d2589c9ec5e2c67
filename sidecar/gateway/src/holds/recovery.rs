//! Resumes the sessions of the previous process, and turns each of their queue entries into an ordinary hold.
//!
//! The previous process promised nothing beyond its session's lease, and cannot renew that once the session is attached
//! here. One TTL from then on therefore covers all of its promises.
//!
//! The ensemble keeps a session for one TTL after its last heartbeat. The sidecar sends ten heartbeats per TTL, so by
//! default a session can be resumed for at least 9 s after the previous process has stopped.
//!
//! Tasks: one per caller, until its holds are in the table.

use std::{cmp::Reverse, collections::HashMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use quorate_recipes::internal::tagged::Found;
use quorate_sidecar::internal::is_injected;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{
    Holds,
    contender::Contender,
    hold::{Kind, Target},
    store::Record,
};
use crate::{ApiError, Pooled, Principal};

/// How long a request waits for the recovery of its caller's sessions.
const RECOVERED_WITHIN: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

/// For each caller that had a session, a token that is cancelled once its holds are recovered.
pub(super) type Recovering = Arc<HashMap<Principal, CancellationToken>>;

impl Holds {
    pub(super) fn start_recovery(&self) -> Recovering {
        let mut sessions = HashMap::<Principal, Vec<Record>>::new();
        for record in self.context.store.load() {
            sessions.entry(self.gateway.host().restore(record.caller.clone())).or_default().push(record);
        }
        let mut recovering = HashMap::new();
        for (principal, records) in sessions {
            let done = CancellationToken::new();
            recovering.insert(principal.clone(), done.clone());
            self.gateway.spawn(self.clone().recover(principal, records, done));
        }
        Arc::new(recovering)
    }

    /// Waits until the table has the holds that a caller had before a restart. Cancel safe.
    pub(super) async fn recovered(&self, principal: &Principal) -> Result<(), ApiError> {
        let Some(done) = self.recovering.get(principal) else { return Ok(()) };
        tokio::time::timeout(RECOVERED_WITHIN, done.cancelled()).await.map_err(|_| {
            ApiError::unavailable("this sidecar is still recovering its locks after a restart; retry later")
                .without_operation()
        })
    }

    async fn recover(self, principal: Principal, records: Vec<Record>, done: CancellationToken) {
        self.gateway.host().ready().await;
        let sessions = join_all(records.iter().map(|record| self.recover_session(&principal, record))).await;
        let mut all: Vec<_> = sessions.into_iter().flatten().collect();
        all.sort_by_key(|(_, entry)| Reverse(entry.token()));
        for (client, entry) in all {
            let key = (principal.clone(), entry.tag);
            let table = self.table.lock();
            // An id is used again only after its wait has run out, so the older entry was about to be deleted.
            let Some(session) = client.session().filter(|_| !table.active.contains_key(&key)) else { continue };
            let kind = if entry.is_candidate() { Kind::Election } else { Kind::Lock };
            let target = Target { path: entry.path().into(), kind, ttl: session.negotiated_timeout() };
            self.insert(table, key, client, entry.deletions.clone(), target, Contender::recovered(entry));
        }
        done.cancel();
    }

    async fn recover_session(&self, principal: &Principal, record: &Record) -> Vec<(Pooled, Found)> {
        let Some(client) = self.resume(principal, record).await else {
            self.context.store.remove(record.id()).await;
            return Vec::new();
        };
        if let Some(session) = client.session() {
            self.context.store.remove_when_lost(&session);
        }
        let mut entries = self.gateway.host().ephemerals(record.id().0);
        if is_injected("skip-recovered-locks") {
            entries.pop_last();
        }
        info!(session = %record.id(), caller = %principal, entries = entries.len(), "recovered HTTP locks");
        let found = join_all(entries.into_iter().map(|(czxid, nodes)| Found::new(&client, czxid, nodes))).await;
        // A takeover fails only if the session is lost, and with it the entry.
        found.into_iter().filter_map(|entry| Some((client.clone(), entry.ok()??))).collect()
    }

    /// Returns `None` if the session cannot be resumed or has no nodes. It is then left to expire.
    async fn resume(&self, principal: &Principal, record: &Record) -> Option<Pooled> {
        let host = self.gateway.host();
        let session = record.id();
        let client = self.gateway.pool().resume(principal, record.session()).ok()?;
        loop {
            match client.ready(RECOVERED_WITHIN).await {
                Ok(()) if !host.ephemerals(session.0).is_empty() => return Some(client),
                Ok(()) | Err(quorate::Error::SessionLost { .. } | quorate::Error::Closed) => break,
                Err(error) if error.is_retryable() && host.with_valid_token(principal).is_some() => {
                    client.sleep(POLL).await;
                }
                Err(error) => {
                    warn!(%session, %error, "failed to restore a session; its HTTP locks will expire");
                    break;
                }
            }
        }
        // Closing it would delete its nodes before their deadlines.
        quorate::Client::clone(&client).abandon();
        None
    }
}
