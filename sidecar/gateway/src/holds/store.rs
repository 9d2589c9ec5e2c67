//! Stores the sessions of holds in `lock-sessions/` in the data directory, so that the next process can resume them.
//!
//! Each is one JSON file that is replaced atomically. It is written when a session gets its first hold and when it is
//! resumed, and never for a single lock. It holds the session's password, so only its owner may read it.
//!
//! Tasks: one per file, which removes it when the session is lost.

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use quorate::{
    Client, SessionId, SessionView,
    clock::Clock,
    internal::{SavedSession, saved_session},
};
use quorate_sidecar::internal::spawn_blocking;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::{Gateway, Principal, StoredPrincipal};

const FORMAT: u32 = 1;
/// Clocks that disagree by more than this have not both been running since a [`Timestamp`].
const CLOCKS_DIFFER_MAX_MS: u64 = 100;

#[derive(Clone)]
pub(super) struct Store {
    gateway: Gateway,
    directory: PathBuf,
    files: Arc<Mutex<HashMap<SessionId, Arc<SessionFile>>>>,
}

/// The contents of a file.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Record {
    format: u32,
    pub(super) caller: StoredPrincipal,
    ensemble_id: u64,
    session: u64,
    password: Vec<u8>,
    /// For the fencing token of a recovered entry, a version of its node and a time. If the node still has that version,
    /// nothing has been promised for it since that time.
    pub(super) unclaimed: BTreeMap<u64, (i32, Timestamp)>,
}

/// A time that another process can compare with its own.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Timestamp {
    boot_ms: u64,
    unix_ms: u64,
}

struct SessionFile {
    path: PathBuf,
    /// The number of changes, and the contents after the last one. `None` removes the file.
    wanted: Mutex<(u64, Option<Record>)>,
    /// The number of changes that are on disk. Concurrent changes share one write.
    written: Arc<tokio::sync::Mutex<u64>>,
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
                    self.files.lock().insert(record.id(), SessionFile::new(path, 0, record.clone()));
                    records.push(record);
                }
                Err(error) => {
                    if path.extension().is_none_or(|extension| extension != "tmp") {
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
        let file = {
            let mut files = self.files.lock();
            if let Some(file) = files.get(&session.id()) {
                file.clone()
            } else {
                let Some(saved) = saved_session(client).filter(|saved| saved.id == session.id()) else { return };
                let file = SessionFile::new(self.path(saved.id), 1, Record::new(principal, saved));
                files.insert(session.id(), file.clone());
                self.remove_when_lost(&session);
                file
            }
        };
        file.flush().await;
    }

    pub(super) fn remove_when_lost(&self, session: &SessionView) {
        let (store, id, lost) = (self.clone(), session.id(), session.lost());
        self.gateway.spawn(async move {
            lost.await;
            store.remove(id).await;
        });
    }

    /// Replaces the record of a stored session. Cancel safe.
    pub(super) async fn replace(&self, record: Record) {
        self.change(record.id(), Some(record)).await;
    }

    /// Forgets a session, unless it only appears lost because the gateway has stopped.
    pub(super) async fn remove(&self, session: SessionId) {
        if !self.gateway.pool().is_stopped() {
            self.change(session, None).await;
            self.files.lock().remove(&session);
        }
    }

    async fn change(&self, session: SessionId, record: Option<Record>) {
        let Some(file) = self.files.lock().get(&session).cloned() else { return };
        {
            let mut wanted = file.wanted.lock();
            if wanted.1.is_some() {
                *wanted = (wanted.0 + 1, record);
            }
        }
        file.flush().await;
    }

    fn path(&self, session: SessionId) -> PathBuf {
        self.directory.join(format!("{:016x}.json", session.0))
    }
}

impl SessionFile {
    fn new(path: PathBuf, changes: u64, record: Record) -> Arc<Self> {
        Arc::new(Self { path, wanted: Mutex::new((changes, Some(record))), written: Arc::default() })
    }

    /// Writes all changes so far. A failure is only logged, because a lock that would not survive a restart is better
    /// than none. Cancel safe.
    async fn flush(&self) {
        let needed = self.wanted.lock().0;
        let mut written = self.written.clone().lock_owned().await;
        if *written >= needed {
            return;
        }
        let ((changes, record), path) = (self.wanted.lock().clone(), self.path.clone());
        let flush = move || {
            if let Err(error) = record.map_or_else(|| remove(&path), |record| write(&path, &record)) {
                warn!(path = %path.display(), %error, "failed to save a session; its HTTP locks may not survive a restart");
            }
            *written = changes;
        };
        _ = spawn_blocking(flush).await;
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
            unclaimed: BTreeMap::new(),
        }
    }

    pub(super) fn with_unclaimed(self, unclaimed: BTreeMap<u64, (i32, Timestamp)>) -> Self {
        Self { unclaimed, ..self }
    }

    pub(super) fn id(&self) -> SessionId {
        SessionId(self.session)
    }

    pub(super) fn session(&self) -> SavedSession {
        SavedSession { id: self.id(), password: self.password.clone(), ensemble_id: self.ensemble_id }
    }
}

impl Timestamp {
    pub(super) fn now() -> Self {
        let unix = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self { boot_ms: Clock::system().now().reading().as_millis() as u64, unix_ms: unix.as_millis() as u64 }
    }

    /// Returns the time since `earlier`, or `None` after a reboot, a step of the wall clock or a move to another host.
    pub(super) fn since(self, earlier: Self) -> Option<Duration> {
        let (boot, unix) = (self.boot_ms.checked_sub(earlier.boot_ms)?, self.unix_ms.checked_sub(earlier.unix_ms)?);
        (boot.abs_diff(unix) <= CLOCKS_DIFFER_MAX_MS).then(|| Duration::from_millis(boot.min(unix)))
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

fn write(path: &Path, record: &Record) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let (temporary, mut options) = (path.with_extension("tmp"), File::options());
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.write(true).create(true).truncate(true).open(&temporary)?;
    file.write_all(&serde_json::to_vec(record)?)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    sync_parent(path)
}

fn remove(path: &Path) -> io::Result<()> {
    if !path.exists() {
        return Ok(());
    }
    fs::remove_file(path)?;
    sync_parent(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    // Windows cannot open a directory as a file.
    path.parent().filter(|_| cfg!(unix)).map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_counts_only_if_both_clocks_agree() {
        let at = |boot_ms, unix_ms| Timestamp { boot_ms, unix_ms };
        let earlier = at(5_000, 1_000_000);

        assert_eq!(at(8_001, 1_003_000).since(earlier), Some(Duration::from_secs(3)));
        for other in [at(2_000, 1_030_000), at(8_000, 1_030_000), at(8_000, 900_000), at(900_000, 1_003_000)] {
            assert_eq!(other.since(earlier), None);
        }
    }
}
