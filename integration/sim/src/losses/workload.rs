//! The clients of the losses scenario, and the guarantees that hold through every loss:
//!
//! - the lock has one holder, and its fencing tokens keep growing;
//! - no token is ahead of the true time, although one member's clock may be;
//! - a session never reads an earlier state than it has seen.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Result, ensure};
use quorate::Client;
use quorate_integration::{ensemble::Ensemble, holders::Holders};
use quorate_recipes::Mutex;
use quorate_tree::Zxid;
use tokio::time::sleep;
use tracing::info;

use crate::{members::Members, verdict};

const LOCK: &str = "/losses";

/// One contender for each member, so that every ensemble would have one, and a reader.
pub(super) struct Workload {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    rest: Duration,
    holders: Holders,
    grants: AtomicU64,
    reads: AtomicUsize,
}

impl Workload {
    pub(super) fn start(members: &Members, ids: &[u8]) -> Self {
        let shared = Arc::new(Shared { rest: members.rest(), ..Shared::default() });
        for id in ids {
            verdict::spawn(shared.clone().contend(members.endpoint(*id), members.tick() * 5));
        }
        // This session outlasts a cold start.
        verdict::spawn(shared.clone().read(members.endpoints(), members.tick() * 20));
        Self { shared }
    }

    pub(super) fn grants(&self) -> u64 {
        self.shared.grants.load(Relaxed)
    }

    pub(super) fn reads(&self) -> usize {
        self.shared.reads.load(Relaxed)
    }
}

impl Shared {
    async fn contend(self: Arc<Self>, endpoint: String, session_timeout: Duration) -> Result<()> {
        let client = Client::builder(endpoint).session_timeout(session_timeout).build()?;
        let lock = Mutex::new(&client, LOCK)?;
        loop {
            match lock.lock().await {
                Ok(guard) => {
                    let guard = guard.share();
                    self.holders.granted(&guard)?;
                    let soon = SystemTime::now().duration_since(UNIX_EPOCH)? + Duration::from_secs(1);
                    let latest = Zxid::at(soon.as_millis().try_into()?).0.cast_signed();
                    ensure!(guard.token().as_i64() < latest, "token {} is ahead of the true time", guard.token());
                    self.grants.fetch_add(1, Relaxed);
                    sleep(self.rest).await;
                    self.holders.releasing(&guard);
                }
                Err(error) => info!(%error, "failed to acquire the lock"),
            }
            sleep(self.rest).await;
        }
    }

    /// Reads how often the contenders of the lock have changed.
    async fn read(self: Arc<Self>, endpoints: Vec<String>, session_timeout: Duration) -> Result<()> {
        let client = Client::builder(endpoints).session_timeout(session_timeout).build()?;
        let session = || client.session().map(|session| session.id());
        let mut last = None;
        loop {
            sleep(self.rest).await;
            let before = session();
            let Ok(Some(stat)) = client.exists(LOCK).await else { continue };
            let Some(session) = session().filter(|after| Some(*after) == before) else { continue };
            let now = (stat.czxid, stat.cversion);
            if let Some((_, earlier)) = last.replace((session, now)).filter(|(seen_by, _)| *seen_by == session) {
                ensure!(earlier <= now, "session {session} read {now:?} after {earlier:?}");
            }
            self.reads.fetch_add(1, Relaxed);
        }
    }
}
