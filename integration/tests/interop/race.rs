//! Curator and kazoo compete with the SDK's queue commands for one key, in no fixed order. They race separately, because they
//! do not exclude each other.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use quorate_integration::{
    cluster::{Cluster, on_processes},
    ensemble::Ensemble,
    eventually::SOON,
    load::connect,
    peers,
};
use quorate_recipes::{Locks, Mutex};
use quorate_tree::LEVEL_MAX;

use crate::{
    java::{ask, curator},
    kazoo::python,
    options,
    program::Program,
};

const PATH: &str = "/locks/raced";
const TURNS: usize = 60;

/// What the lock protects.
#[derive(Clone, Default)]
struct Resource(Arc<AtomicBool>);

impl Resource {
    async fn use_alone(self) -> Result<()> {
        ensure!(!self.0.swap(true, Ordering::SeqCst), "two holders");
        // A second holder needs time to show.
        tokio::time::sleep(Duration::from_millis(5)).await;
        self.0.store(false, Ordering::SeqCst);
        Ok(())
    }
}

/// Runs `turn` of the other client repeatedly, next to `Locks::run` and a mutex whose guards are dropped.
async fn race(cluster: &Cluster, mut turn: impl AsyncFnMut(Resource) -> Result<()>) -> Result<()> {
    let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
    ensure!(client.admin().status().await?.level == LEVEL_MAX);
    let resource = Resource::default();

    let other = async {
        for _ in 0..TURNS {
            turn(resource.clone()).await?;
        }
        anyhow::Ok(())
    };
    let runs = async {
        let locks = Locks::new(&client, "/locks")?.wait(SOON).run_within(SOON);
        for _ in 0..TURNS {
            let resource = resource.clone();
            locks.run("raced", move |_| resource.use_alone()).await?;
        }
        anyhow::Ok(())
    };
    let guards = async {
        let mutex = Mutex::new(&client, PATH)?;
        for _ in 0..TURNS {
            let _guard = mutex.lock().await?;
            resource.clone().use_alone().await?;
        }
        anyhow::Ok(())
    };
    tokio::try_join!(other, runs, guards)?;
    Ok(())
}

#[test]
fn curator_and_the_queue_commands_exclude_each_other() {
    let curator = curator();

    on_processes(options(), async |cluster| {
        let mut java = Program::start("curator", curator(&["serve", &cluster.zookeeper_addresses()]))?;
        java.says("ready").await?;

        let turn = async |resource: Resource| {
            ask(&mut java, &format!("lock {PATH}"), "locked").await?;
            resource.use_alone().await?;
            ask(&mut java, &format!("unlock {PATH}"), "unlocked").await?;
            Ok(())
        };
        race(cluster, turn).await
    });
}

#[test]
fn kazoo_and_the_queue_commands_exclude_each_other() {
    let peer = peers::find(peers::KAZOO);

    on_processes(options(), async |cluster| {
        let mut kazoo = Program::start("kazoo", python(&peer, "kazoo/locks.py", &[&cluster.zookeeper_addresses()]))?;
        kazoo.says("ready").await?;

        let turn = async |resource: Resource| {
            ask(&mut kazoo, &format!("acquire Lock {PATH}"), "holds").await?;
            resource.use_alone().await?;
            ask(&mut kazoo, &format!("release Lock {PATH}"), "released").await?;
            Ok(())
        };
        race(cluster, turn).await
    });
}
