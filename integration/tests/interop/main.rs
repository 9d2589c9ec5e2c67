//! Third-party ZooKeeper clients on a real three-member ensemble, alone and together with the SDK.
//!
//! `.ci/peers` fetches the clients. If one is missing, its tests fail.

mod company;
mod contenders;
mod counter;
mod differential;
mod emptied_keys;
mod import;
mod java;
mod kazoo;
mod languages;
mod matrix;
mod nginx;
mod program;
mod race;
mod reconfig;
mod rust_client;
mod shared_locks;
mod spring;
mod spring_files;
mod spring_reference;
mod tls;
mod tls_problems;

use anyhow::{Result, ensure};
use quorate_integration::{
    cluster::{Cluster, Options},
    ensemble::Ensemble as _,
    eventually::{SOON, eventually},
};

/// Options that enable all four-letter words.
fn options() -> Options {
    Options { arguments: vec!["--four-letter-words".into(), "*".into()], ..Options::default() }
}

/// Options for an ensemble that starts at a feature level. Below level 10, contenders have the names of Quorate 0.9.0.
fn at_level(level: u32) -> Options {
    Options { arguments: vec!["--initial-feature-level".into(), level.to_string()], ..Options::default() }
}

/// Kills and restarts all members, which then skip zxids.
async fn cold_start(cluster: &mut Cluster) -> Result<()> {
    let before = cluster.status(1).await?.zxid;
    cluster.kill_all().await?;
    cluster.start_all().await?;
    cluster.all_ready().await?;
    let jumped = eventually("the zxid has jumped", SOON, async || {
        let after = cluster.status(1).await?.zxid;
        ensure!(before > 1 << 50 && after > before + 100_000, "it went from {before} to {after}");
        Ok(())
    });
    Ok(jumped.await?)
}
