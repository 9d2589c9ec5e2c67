//! Stores the sessions of holds in `lock-sessions/` in the data directory, so that the next process can resume them.
//!
//! Each is one JSON file that is replaced atomically. It is written when a session gets its first hold, and never
//! for a single lock. It holds the session's password, so only its owner may read it.
//!
//! Tasks: one per file, which removes it when the session is lost.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use quorate::{
    Client, SessionId, SessionView,
    internal::{SavedSession, saved_session},
};
use quorate_sidecar::internal::spawn_blocking;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;
use tracing::warn;

use crate::{Gateway, Principal, StoredPrincipal, stored_files};

const FORMAT: u32 = 1;

#[derive(Clone)]
pub(super) struct Store {
    gateway: Gateway,
    directory: PathBuf,
    files: Arc<Mutex<HashMap<SessionId, Arc<SessionFile>>>>,
}

/// The record that has not been written yet, if any. It is locked while the file changes.
type SessionFile = tokio::sync::Mutex<Option<Record>>;

/// The contents of a file.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    format: u32,
    pub(super) caller: StoredPrincipal,
    ensemble_id: u64,
    session: u64,
    password: Vec<u8>,
    /// Always empty. Version 0.9.0 rejects a file without this field, so a rollback would lose the session's locks.
    #[serde(skip_deserializing)]
    unclaimed: serde_json::Map<String, serde_json::Value>,
}

impl Store {
    pub(super) fn new(gateway: &Gateway) -> Self {
        Self {
            gateway: gateway.clone(),
            directory: gateway.host().data_dir().join("lock-sessions"),
            files: Arc::default(),
        }
    }

    /// Reads the sessions of the previous process. Any other file is deleted, because its session expires anyway.
    pub(super) fn load(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for path in fs::read_dir(&self.directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
            let record = read(&path).and_then(|record| {
                let is_in_place = path == self.path(record.id());
                is_in_place.then_some(record).ok_or_else(|| io::Error::other("the name is not that of its session"))
            });
            match record {
                Ok(record) => {
                    self.files.lock().insert(record.id(), Arc::default());
                    records.push(record);
                }
                Err(error) => {
                    if !stored_files::is_temporary(&path) {
                        warn!(path = %path.display(), %error, "failed to restore a session; its HTTP locks will expire");
                    }
                    _ = fs::remove_file(path);
                }
            }
        }
        records
    }

    /// Saves the client's current session, unless it is already stored. Cancel safe.
    pub(super) async fn add(&self, principal: &Principal, client: &Client) {
        let Some(session) = client.session().filter(SessionView::is_live) else { return };
        if self.is_stored(session.id()) {
            return;
        }
        let Some(saved) = saved_session(client).filter(|saved| saved.id == session.id()) else { return };
        let new_file = || {
            self.remove_when_lost(&session);
            Arc::new(SessionFile::new(Some(Record::new(principal, saved))))
        };
        let file = self.files.lock().entry(session.id()).or_insert_with(new_file).clone();
        let pending = file.lock_owned().await;
        if pending.is_some() {
            self.flush(session.id(), pending).await;
        }
    }

    fn is_stored(&self, session: SessionId) -> bool {
        self.files.lock().get(&session).is_some_and(|file| file.try_lock().is_ok_and(|pending| pending.is_none()))
    }

    /// Keeps the file of a session for as long as that lasts.
    pub(super) fn remove_when_lost(&self, session: &SessionView) {
        let store = self.clone();
        let id = session.id();
        let lost = session.lost();
        self.gateway.spawn(async move {
            lost.await;
            store.remove(id).await;
        });
    }

    /// Forgets a session, unless it only appears lost because the gateway has stopped.
    pub(super) async fn remove(&self, session: SessionId) {
        let file = self.files.lock().get(&session).cloned();
        let Some(file) = file.filter(|_| !self.gateway.pool().is_stopped()) else { return };
        let mut pending = file.lock_owned().await;
        *pending = None;
        self.flush(session, pending).await;
        self.files.lock().remove(&session);
    }

    /// Writes the pending record, or removes the file if there is none. That continues if the future is dropped.
    async fn flush(&self, session: SessionId, mut pending: OwnedMutexGuard<Option<Record>>) {
        let path = self.path(session);
        _ = spawn_blocking(move || update(&path, pending.take().as_ref())).await;
    }

    fn path(&self, session: SessionId) -> PathBuf {
        self.directory.join(format!("{:016x}.json", session.0))
    }
}

impl Record {
    fn new(principal: &Principal, session: SavedSession) -> Self {
        let SavedSession { id, password, ensemble_id } = session;
        Self {
            format: FORMAT,
            caller: principal.to_stored(),
            ensemble_id,
            session: id.0,
            password,
            unclaimed: serde_json::Map::new(),
        }
    }

    pub(super) fn id(&self) -> SessionId {
        SessionId(self.session)
    }

    pub(super) fn session(&self) -> SavedSession {
        SavedSession { id: self.id(), password: self.password.clone(), ensemble_id: self.ensemble_id }
    }
}

fn read(path: &Path) -> io::Result<Record> {
    // The message of a JSON error can quote the password.
    let record: Record =
        serde_json::from_slice(&fs::read(path)?).map_err(|_| io::Error::other("the file is damaged"))?;
    if record.format != FORMAT {
        return Err(io::Error::other(format!("format {} is from a later version of Quorate", record.format)));
    }
    Ok(record)
}

/// A failure is only logged, because a lock that would not survive a restart is better than none.
fn update(path: &Path, record: Option<&Record>) {
    let changed = match record {
        Some(record) => stored_files::replace(path, &serde_json::to_vec(record).expect("a record is valid JSON")),
        None => stored_files::remove(path),
    };
    if let Err(error) = changed.and_then(|()| stored_files::sync_parent(path)) {
        warn!(path = %path.display(), %error, "failed to save a session; its HTTP locks may not survive a restart");
    }
}
