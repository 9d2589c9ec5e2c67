//! The clients of the recovery scenario, and the guarantees that hold across two ensembles:
//!
//! - the successor has every write that it acknowledged, and every write in the backup or on the recovered disk;
//! - no write is acknowledged while it is on only one disk;
//! - an observer that has served the successor never serves the old ensemble again;
//! - the successor grants no lock while a lease of the old ensemble is running, and fencing tokens keep growing.
//!
//! The zxid of a write identifies the ensemble that acknowledged it, because the zxids of a successor are greater than all earlier ones.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex as StdMutex, OnceLock},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use quorate::{Client, Error};
use quorate_integration::{
    ensemble::Ensemble,
    eventually::SOON,
    holders::Holders,
    load::{close, connect},
    raw::{self, RawSession},
};
use quorate_recipes::{Mutex, SharedGuard};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tracing::info;

use crate::{machine, members::Members, verdict};

const PARENT: &str = "/writes";
const LOCK: &str = "/locks/recovery";
const JOINED: &str = "/locks/joined";

/// Two writers, the last lock holder of the old ensemble, and the contenders of the successor.
pub(super) struct Workload {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
    /// Keeps its lock until the lease expires.
    old_holder: Option<(Client, SharedGuard)>,
}

/// An acknowledged write.
#[derive(Clone, Debug)]
pub(super) struct Write {
    name: String,
    zxid: u64,
}

#[derive(Default)]
struct Shared {
    rest: Duration,
    /// The first zxid of the successor.
    first_zxid: OnceLock<u64>,
    writes: StdMutex<Vec<Write>>,
    holders: Holders,
    /// The number of locks that the successor has granted.
    grants: watch::Sender<u64>,
    /// Whether the successor has acknowledged a write through the observer.
    observer_has_moved: watch::Sender<bool>,
}

impl Workload {
    /// Starts one writer that uses only the observer and one that uses all sidecars, and takes the lock if `holds_lock` is set.
    pub(super) async fn start(members: &Members, observer: u8, holds_lock: bool) -> Result<Self> {
        let shared = Arc::new(Shared { rest: members.rest(), ..Shared::default() });
        let at_observer = connect(vec![members.endpoint(observer)], members.tick() * 10).await?;
        let anywhere = connect(members.endpoints(), members.tick() * 10).await?;
        anywhere.create(PARENT).await?;
        let mut old_holder = None;
        if holds_lock {
            let client = connect(members.endpoints(), members.tick() * 20).await?;
            let guard = Mutex::new(&client, LOCK)?.lock().await?.share();
            shared.holders.granted(&guard)?;
            old_holder = Some((client, guard));
        }
        let writers = [(at_observer, true), (anywhere, false)];
        let tasks =
            writers.map(|(client, is_at_observer)| verdict::spawn(shared.clone().write(client, is_at_observer)));
        Ok(Self { shared, tasks: tasks.into(), old_holder })
    }

    /// The writes that have been acknowledged so far.
    pub(super) fn acknowledged(&self) -> Vec<Write> {
        self.shared.writes.lock().expect("a panic ends the run").clone()
    }

    pub(super) fn successor_created(&self, first_zxid: u64) {
        self.shared.first_zxid.get_or_init(|| first_zxid);
    }

    /// Starts a contender for the lock that uses only these sidecars, which must follow the successor.
    pub(super) fn contend_at(&mut self, members: &Members, ids: &[u8]) {
        let endpoints = ids.iter().map(|id| members.endpoint(*id)).collect();
        self.tasks.push(verdict::spawn(self.shared.clone().contend(endpoints, members.tick() * 10)));
    }

    /// Starts a client that joins a wait queue at this member of the successor. Unlike the SDK, it ignores the announced wait for old
    /// leases, so the server must delay it.
    pub(super) fn join_at(&mut self, members: &Members, id: u8) {
        let Some((_, old_guard)) = &self.old_holder else { return };
        let joined = join(members.endpoint(id), members.tick() * 20, old_guard.clone());
        self.tasks.push(verdict::spawn(joined));
    }

    /// Waits until the successor has granted the lock.
    pub(super) async fn wait_for_grant(&self) -> Result<()> {
        timeout(SOON, self.shared.grants.subscribe().wait_for(|grants| *grants > 0)).await??;
        Ok(())
    }

    /// Waits until the successor has acknowledged a write through the observer.
    pub(super) async fn wait_for_observer(&self) -> Result<()> {
        timeout(SOON, self.shared.observer_has_moved.subscribe().wait_for(|has_moved| *has_moved)).await??;
        Ok(())
    }

    /// Stops the clients, and checks that the successor has its own writes and those of `old_writes` up to `kept_zxid`. Returns the
    /// numbers of writes and lock grants.
    pub(super) async fn finish(self, members: &Members, old_writes: &[Write], kept_zxid: u64) -> Result<(usize, u64)> {
        self.tasks.iter().for_each(JoinHandle::abort);
        let writes = self.acknowledged();
        let client = connect(members.wanted().iter().map(|id| members.endpoint(*id)).collect(), SOON).await?;
        client.sync("/").await?;
        let names: BTreeSet<String> = client.children(PARENT).await?.names.into_iter().collect();
        close(client).await?;
        let kept = old_writes.iter().filter(|write| write.zxid <= kept_zxid);
        for write in kept.chain(writes.iter().filter(|write| self.shared.is_of_successor(write.zxid))) {
            ensure!(names.contains(&write.name), "the successor has lost the acknowledged {write:?}");
        }
        Ok((writes.len(), *self.shared.grants.borrow()))
    }
}

impl Shared {
    fn is_of_successor(&self, zxid: u64) -> bool {
        self.first_zxid.get().is_some_and(|first| zxid >= *first)
    }

    async fn write(self: Arc<Self>, client: Client, is_at_observer: bool) -> Result<()> {
        for turn in 0_u32.. {
            // No name is a prefix of another, so a search of the disks finds only this write.
            let name = format!("{}-{turn:06}", if is_at_observer { "observer" } else { "any" });
            let path = format!("{PARENT}/{name}");
            match client.create(&path).await {
                Ok(created) => {
                    let zxid = created.stat.czxid;
                    // The check of each entry trusts the voters that the members report. This one does not.
                    let hosts = machine::durable_copies(path.as_bytes(), |hosts| hosts.len() > 1);
                    ensure!(hosts.len() > 1, "{path} was acknowledged while only {hosts:?} had synced it");
                    if is_at_observer {
                        let has_moved = self.observer_has_moved.send_replace(self.is_of_successor(zxid));
                        ensure!(
                            !has_moved || self.is_of_successor(zxid),
                            "the observer returned to the abandoned ensemble, which acknowledged {path}"
                        );
                    }
                    self.writes.lock().expect("a panic ends the run").push(Write { name, zxid });
                }
                Err(error @ Error::NoNode { .. }) => return Err(error).context("a client reached an empty ensemble"),
                Err(error) => info!(%error, path, "a write failed"),
            }
            sleep(self.rest).await;
        }
        Ok(())
    }

    async fn contend(self: Arc<Self>, endpoints: Vec<String>, session_timeout: Duration) -> Result<()> {
        let client = Client::builder(&endpoints).session_timeout(session_timeout).build()?;
        let lock = Mutex::new(&client, LOCK)?;
        loop {
            match lock.lock().await {
                Ok(guard) => {
                    let guard = guard.share();
                    self.holders.granted(&guard).context("the lock across two ensembles")?;
                    self.grants.send_modify(|grants| *grants += 1);
                    sleep(2 * self.rest).await;
                    self.holders.releasing(&guard);
                }
                Err(error) => {
                    info!(%error, "failed to acquire the lock");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }
}

async fn join(endpoint: String, session_timeout: Duration, old_guard: SharedGuard) -> Result<()> {
    let timeout_ms = session_timeout.as_millis().try_into()?;
    loop {
        let attempt = async { RawSession::open(&endpoint, timeout_ms).await?.write(raw::join(JOINED)).await };
        if attempt.await.is_ok_and(|reply| !raw::is_refused(&reply)) {
            ensure!(!old_guard.is_held(), "a client joined a wait queue while a lease of the old ensemble was running");
            return Ok(());
        }
        sleep(Duration::from_millis(100)).await;
    }
}
