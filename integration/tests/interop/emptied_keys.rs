//! Third-party clients lock keys whose paths a Rust caller keeps creating and deleting.
//!
//! `QUORATE_KAZOO_LOCKS` sets the number of kazoo's locks.

use std::{cell::Cell, env};

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate::Client;
use quorate_integration::{cluster::on_processes, ensemble::Ensemble, load::connect};
use quorate_recipes::Mutex;

use crate::{
    contenders::{Library, Peer},
    options,
};

const KEYS_AT_ONCE: usize = 4;

/// The peer takes its mutex once, while Rust keeps locking and releasing. Returns whether the peer's request to join has
/// created the path.
async fn lock_once(client: &Client, peer: &Peer, path: String) -> Result<bool> {
    let mutex = Mutex::new(client, &path)?;
    let is_done = Cell::new(false);
    let first = mutex.lock().await?;

    let theirs = async {
        peer.join(&path, peer.library.recipes()[0]).await?;
        peer.granted(&path).await?;
        client.sync(&path).await?;
        let holder = mutex.holder().await?.context("the lock has no holder")?;
        let parent = client.exists(&path).await?.context("the lock has no path")?;
        is_done.set(true);
        peer.leave(&path).await?;
        anyhow::Ok(parent.czxid == holder.token.0)
    };
    let ours = async {
        first.release().await?;
        while !is_done.get() {
            mutex.lock().await?.release().await?;
        }
        anyhow::Ok(())
    };
    Ok(tokio::try_join!(theirs, ours)?.0)
}

/// Locks `count` new keys, and passes the number of paths that the peer's requests to join have created to `check`.
fn lock_keys(library: Library, count: usize, check: impl Fn(usize) -> Result<()>) {
    on_processes(options(), async |cluster| {
        let peer = library.start(cluster)?;
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        client.create("/keys").await?;
        let locks = stream::iter(0..count).map(|key| lock_once(&client, &peer, format!("/keys/{key}")));
        let restored: Vec<_> = locks.buffer_unordered(KEYS_AT_ONCE).try_collect().await?;
        check(restored.into_iter().filter(|is_restored| *is_restored).count())
    });
}

#[test]
fn kazoo_locks_keys_that_rust_keeps_emptying() {
    let count = env::var("QUORATE_KAZOO_LOCKS").map_or(300, |count| count.parse().expect("a number"));
    lock_keys(Library::Kazoo, count, |restored| {
        // Each of these would have failed with `NoNodeError` if the server had not restored the path.
        println!("{restored} of {count} paths disappeared after kazoo had checked them");
        ensure!(restored > 0, "the race never occurred");
        Ok(())
    });
}

#[test]
fn curator_locks_keys_that_rust_keeps_emptying() {
    lock_keys(Library::Curator, 100, |_| Ok(()));
}

#[test]
fn go_zookeeper_locks_keys_that_rust_keeps_emptying() {
    lock_keys(Library::Go, 100, |_| Ok(()));
}
