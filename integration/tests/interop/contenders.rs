//! The locks and elections of Curator, kazoo, go-zookeeper and Quorate, behind one interface for each side.
//!
//! Each third-party library has a program that keeps one contender per path. It responds to each command with a line
//! that starts with `>`, followed by `ok` or an error.
//!
//! | Command | Effect |
//! |---|---|
//! | `join PATH RECIPE` | Starts to acquire, in the background |
//! | `wait PATH SECONDS` | Waits for the grant, and responds with `waiting` after a timeout |
//! | `list PATH` | Curator only: responds with a lock's nodes, or with the IDs of the leader and of all candidates |
//! | `leave PATH` | Releases |

use std::{process::Command, sync::OnceLock};

use anyhow::{Result, bail, ensure};
use quorate::Client;
use quorate_integration::{cluster::Cluster, eventually::SOON, peers};
use quorate_recipes::{
    Election, Mutex, RwLock,
    election::{Layout, Leadership},
    lock::{LockGuard, WriteGuard},
};
use tempfile::TempDir;

use crate::{java::ask, kazoo::python, program::Program, spring::compile};

/// A third-party client library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Library {
    /// Curator 5.4.
    Curator,
    /// The newer Curator that Spring Cloud depends on.
    SpringCurator,
    Kazoo,
    Go,
}

impl Library {
    pub(crate) const ALL: [Self; 4] = [Self::Curator, Self::SpringCurator, Self::Kazoo, Self::Go];

    /// The library's recipes, starting with its mutex.
    pub(crate) fn recipes(self) -> &'static [&'static str] {
        match self {
            Self::Curator | Self::SpringCurator => {
                &["InterProcessMutex", "LeaderSelector", "LeaderLatch", "readLock", "writeLock"]
            }
            Self::Kazoo => &["Lock", "ReadLock", "WriteLock", "Election"],
            Self::Go => &["Lock"],
        }
    }

    pub(crate) fn start(self, cluster: &Cluster) -> Result<Peer> {
        let mut command = match self {
            Self::Curator => java(peers::CURATOR),
            Self::SpringCurator => java(peers::SPRING),
            Self::Kazoo => python(&peers::find(peers::KAZOO), "kazoo/contenders.py", &[]),
            Self::Go => Command::new(peers::find(peers::GO_ZOOKEEPER).join("contenders")),
        };
        command.arg(cluster.zookeeper_addresses());
        Ok(Peer { library: self, program: Program::start(&format!("{self:?}"), command)?.into() })
    }
}

fn java(peer: &str) -> Command {
    static CLASSES: OnceLock<TempDir> = OnceLock::new();
    let classes = CLASSES.get_or_init(|| compile(&peers::find(peers::CURATOR), "java/Contenders.java"));
    let mut command = peers::java(&peers::find(peer), Some(classes.path()));
    command.arg("Contenders");
    command
}

/// The running program of a library, which concurrent tasks share.
pub(crate) struct Peer {
    pub(crate) library: Library,
    program: tokio::sync::Mutex<Program>,
}

impl Peer {
    pub(crate) async fn join(&self, path: &str, recipe: &str) -> Result<()> {
        self.run(format!("join {path} {recipe}")).await
    }

    /// Waits for the grant. Until then, the program responds to no other task.
    pub(crate) async fn granted(&self, path: &str) -> Result<()> {
        self.run(format!("wait {path} {}", SOON.as_secs())).await
    }

    pub(crate) async fn holds(&self, path: &str) -> Result<bool> {
        match self.ask(&format!("wait {path} 0")).await?.as_str() {
            "ok" => Ok(true),
            "waiting" => Ok(false),
            error => bail!("{error}"),
        }
    }

    pub(crate) async fn list(&self, path: &str) -> Result<Vec<String>> {
        Ok(self.ask(&format!("list {path}")).await?.split('\t').map(str::to_owned).collect())
    }

    pub(crate) async fn leave(&self, path: &str) -> Result<()> {
        self.run(format!("leave {path}")).await
    }

    async fn run(&self, command: String) -> Result<()> {
        let response = self.ask(&command).await?;
        ensure!(response == "ok", "{:?} responded to {command:?} with: {response}", self.library);
        Ok(())
    }

    async fn ask(&self, command: &str) -> Result<String> {
        ask(&mut *self.program.lock().await, command, ">").await
    }
}

/// Whether a third-party recipe is a read lock.
pub(crate) fn is_reader(recipe: &str) -> bool {
    recipe.eq_ignore_ascii_case("ReadLock")
}

/// A recipe of Quorate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ours {
    Mutex,
    Election,
    /// An election with [`Layout::Selector`].
    Selector,
    Writer,
    Reader,
    /// A writer that downgrades as soon as it holds the lock.
    Downgraded,
}

impl Ours {
    pub(crate) const ALL: [Self; 6] =
        [Self::Mutex, Self::Election, Self::Selector, Self::Writer, Self::Reader, Self::Downgraded];

    /// Whether it holds a read lock once it is acquired.
    pub(crate) fn is_reader(self) -> bool {
        matches!(self, Self::Reader | Self::Downgraded)
    }

    /// Whether a third-party recipe waits for this one at a feature level.
    pub(crate) fn is_respected_by(self, recipe: &str, level: u32) -> bool {
        level >= 10
            || match recipe {
                "LeaderLatch" => self == Self::Election,
                "readLock" | "writeLock" => self == Self::Writer || self.is_reader(),
                _ => self == Self::Mutex || self == Self::Selector,
            }
    }

    /// A candidate has the ID `rust`.
    pub(crate) async fn acquire(self, client: &Client, path: &str) -> Result<Guard> {
        let election = Election::builder(client, path).id("rust");
        Ok(match self {
            Self::Mutex => Guard::Lock(Mutex::new(client, path)?.lock().await?),
            Self::Election => Guard::Leader(election.build()?.campaign().await?),
            Self::Selector => Guard::Leader(election.layout(Layout::Selector).build()?.campaign().await?),
            Self::Writer => Guard::Write(RwLock::new(client, path)?.write().await?),
            Self::Reader => Guard::Lock(RwLock::new(client, path)?.read().await?),
            Self::Downgraded => Guard::Lock(RwLock::new(client, path)?.write().await?.downgrade().await?),
        })
    }
}

pub(crate) enum Guard {
    Lock(LockGuard),
    Write(WriteGuard),
    Leader(Leadership),
}

impl Guard {
    /// Fails if the lock was lost at any time.
    pub(crate) async fn release(self) -> Result<()> {
        match self {
            Self::Lock(guard) => guard.release().await?,
            Self::Write(guard) => guard.release().await?,
            Self::Leader(leadership) => leadership.resign().await?,
        }
        Ok(())
    }
}
