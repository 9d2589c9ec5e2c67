//! A rolling upgrade from 0.5.0 and its rollback, while one member's disk is slow or hung.
//!
//! With a hung disk, 0.5.0 acknowledges entries that it has not stored, which a later leader does not tolerate. There are
//! five members, so that a quorum remains while another one restarts.

use std::{ffi::OsStr, fs, path::PathBuf, process::Command, time::Duration};

use anyhow::{Result, ensure};
use quorate_integration::{
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::Creators,
    process,
    work::connect_with_fallback,
};
use quorate_recipes::Mutex;

use super::{V0_5, options, released_binary, start_released};

const HEALTHY: [u8; 4] = [1, 2, 3, 4];
const FAULTY: u8 = 5;

const SLOW: Duration = Duration::from_millis(400);
const HUNG: Duration = Duration::from_secs(3600);

/// The disk of the member [`FAULTY`].
struct FaultyDisk {
    library: PathBuf,
    delay_file: PathBuf,
}

impl FaultyDisk {
    fn build(cluster: &Cluster) -> Result<Self> {
        let library = cluster.data(FAULTY).with_file_name("slow_disk.so");
        let source = format!("{}/tests/ensemble/released/slow_disk.c", quorate_integration::DIRECTORY);
        let built = Command::new("cc").args(["-shared", "-fPIC", &source, "-ldl", "-o"]).arg(&library).status()?;
        ensure!(built.success(), "cc failed with {built}");
        Ok(Self { delay_file: library.with_extension("ms"), library })
    }

    fn set_delay(&self, delay: Duration) -> Result<()> {
        Ok(fs::write(&self.delay_file, delay.as_millis().to_string())?)
    }

    /// Starts the member with a working disk.
    fn start(&self, cluster: &mut Cluster, binary: &OsStr) -> Result<()> {
        self.set_delay(Duration::ZERO)?;
        let mut command = Command::new(binary);
        command.args(cluster.arguments(FAULTY));
        command.env("LD_PRELOAD", &self.library).env("DISK_DELAY_FILE", &self.delay_file);
        cluster.start_with(FAULTY, command)
    }
}

async fn write_is_pending_for(cluster: &Cluster, age: Duration) -> Result<()> {
    let pending = eventually("the disk delays a write", SOON, || async {
        let (_, metrics) = quorate_integration::admin::get(cluster.admin_address(FAULTY), "/metrics").await?;
        let line = metrics.lines().find(|line| line.starts_with("quorate_wal_pending_write_seconds{"));
        let seconds: f64 = line.and_then(|line| line.rsplit(' ').next()).unwrap_or("0").parse()?;
        ensure!(seconds >= age.as_secs_f64(), "{line:?}");
        anyhow::Ok(())
    });
    Ok(pending.await?)
}

fn upgrade_and_roll_back(delay: Duration) {
    let released = released_binary(V0_5.commit);
    on_processes(Options { members: FAULTY, ..options() }, async |cluster| {
        let current = process::binary()?.into_os_string();
        let disk = FaultyDisk::build(cluster)?;
        cluster.kill_all().await?;
        for id in cluster.ids() {
            cluster.wipe(id).await?;
        }
        HEALTHY.into_iter().try_for_each(|id| start_released(cluster, id, &released))?;
        disk.start(cluster, &released)?;
        cluster.all_ready().await?;
        let creators = Creators::start(cluster, "/upgrade", 2).await?;

        for (round, binary) in [&current, &released].into_iter().enumerate() {
            let holder =
                connect_with_fallback(cluster.endpoint(FAULTY), cluster.endpoints(), cluster.tick() * 10).await?;
            let guard = Mutex::new(&holder, format!("/lock-{round}"))?.lock().await?;
            disk.set_delay(delay)?;
            write_is_pending_for(cluster, (delay / 2).min(Duration::from_secs(6))).await?;
            for id in HEALTHY {
                cluster.stop(id).await?;
                start_released(cluster, id, binary)?;
                cluster.ready(id).await?;
                creators.more(50).await?;
            }
            // The member loses what it has not stored.
            cluster.kill(FAULTY).await?;
            disk.start(cluster, binary)?;
            cluster.all_ready().await?;
            creators.more(50).await?;
            ensure!(guard.is_held(), "the lock was lost in round {round}");
            guard.release().await?;
        }

        creators.finish().await?.check(cluster).await?;
        cluster.converged().await.map(drop)
    });
}

#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_and_rollback_lose_nothing_with_a_slow_disk() {
    upgrade_and_roll_back(SLOW);
}

#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_and_rollback_lose_nothing_with_a_hung_disk() {
    upgrade_and_roll_back(HUNG);
}
