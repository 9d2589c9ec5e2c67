//! Each third-party lock and election competes with all of Quorate's, in no fixed order. Each has a key of its own,
//! because they do not all exclude each other.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use quorate::Client;
use quorate_integration::{
    cluster::on_processes,
    ensemble::Ensemble,
    eventually::SOON,
    load::{connect, pause},
};
use quorate_recipes::{Locks, Mutex};
use quorate_tree::LEVEL_MAX;

use crate::{
    at_level,
    contenders::{Library, Ours, Peer, is_reader},
};

const TURNS: usize = 20;

/// What the lock protects.
#[derive(Clone, Default)]
struct Resource(Arc<tokio::sync::RwLock<()>>);

impl Resource {
    /// A second holder needs time to show.
    const USED_FOR: Duration = Duration::from_millis(5);

    async fn access(self, is_shared: bool) -> Result<()> {
        if is_shared {
            let _reading = self.0.try_read().context("a reader holds together with a writer")?;
            pause(Self::USED_FOR).await;
        } else {
            let _writing = self.0.try_write().context("two holders")?;
            pause(Self::USED_FOR).await;
        }
        Ok(())
    }
}

/// Repeats `recipe` next to each of our recipes that it respects. The mutex also runs through `Locks::run`, and with
/// guards that are dropped.
async fn race(client: &Client, peer: &Peer, recipe: &str, level: u32) -> Result<()> {
    let key = format!("{:?}{recipe}", peer.library);
    let path = &format!("/locks/{key}");
    let resource = &Resource::default();

    let theirs = async {
        for _ in 0..TURNS {
            peer.join(path, recipe).await?;
            peer.granted(path).await?;
            resource.clone().access(is_reader(recipe)).await?;
            peer.leave(path).await?;
        }
        anyhow::Ok(())
    };
    let respected = Ours::ALL.into_iter().filter(|ours| ours.is_respected_by(recipe, level));
    let ours = try_join_all(respected.map(async |ours| {
        for _ in 0..TURNS {
            let guard = ours.acquire(client, path).await?;
            resource.clone().access(ours.is_reader()).await?;
            guard.release().await?;
        }
        anyhow::Ok(())
    }));
    let mutex_turns = if Ours::Mutex.is_respected_by(recipe, level) { TURNS } else { 0 };
    let runs = async {
        let locks = Locks::new(client, "/locks")?.wait(SOON).run_within(SOON);
        for _ in 0..mutex_turns {
            let resource = resource.clone();
            locks.run(&key, move |_| resource.access(false)).await?;
        }
        anyhow::Ok(())
    };
    let guards = async {
        let mutex = Mutex::new(client, path)?;
        for _ in 0..mutex_turns {
            let _guard = mutex.lock().await?;
            resource.clone().access(false).await?;
        }
        anyhow::Ok(())
    };
    tokio::try_join!(theirs, ours, runs, guards).context(key.clone())?;
    Ok(())
}

fn race_at_level(level: u32) {
    on_processes(at_level(level), async |cluster| {
        let client = &connect(cluster.endpoints(), cluster.tick() * 20).await?;
        ensure!(client.admin().status().await?.level == level);
        let races = Library::ALL.map(async |library| {
            let peer = library.start(cluster)?;
            // Otherwise, our recipes would finish before the program has connected.
            peer.join("/ready", library.recipes()[0]).await?;
            peer.granted("/ready").await?;
            peer.leave("/ready").await?;
            try_join_all(library.recipes().iter().map(|recipe| race(client, &peer, recipe, level))).await
        });
        try_join_all(races).await.map(drop)
    });
}

#[test]
fn all_recipes_exclude_each_other_under_contention() {
    race_at_level(LEVEL_MAX);
}

#[test]
fn recipes_with_a_common_label_exclude_each_other_under_contention_at_level_9() {
    race_at_level(9);
}
