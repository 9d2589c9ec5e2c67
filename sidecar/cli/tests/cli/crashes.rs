//! Members that are killed with SIGKILL. The second tier has many more such scenarios, in `integration/tests/ensemble`.

use anyhow::ensure;
use quorate_integration::{
    cluster::{Options, on_processes},
    ensemble::Ensemble,
    load::{Creators, connect},
};
use quorate_recipes::Mutex;
use quorate_testkit::{process, timeouts::TICK};

#[test]
fn acknowledged_writes_and_a_lock_survive_sigkill_of_the_leader_and_then_of_all_members() {
    process::use_binary(env!("CARGO_BIN_EXE_quorate"));
    // Sessions of 20 ticks outlast the restarts even on a slow machine. The election timeout stays short, because the
    // restarted members wait for it, and an additional election does not change the result.
    let options = Options { tick_ms: TICK.as_millis().try_into().unwrap(), ..Options::default() };
    on_processes(options, async |cluster| {
        let holder = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        let rival = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        let guard = Mutex::new(&holder, "/lock")?.lock().await?;
        let creators = Creators::start(cluster, "/created", 2).await?;
        creators.more(20).await?;

        let leader = cluster.leader().await?;
        cluster.kill(leader).await?;
        creators.more(20).await?;
        cluster.kill_all().await?;
        cluster.start_all().await?;
        cluster.all_ready().await?;
        creators.more(20).await?;

        creators.finish().await?.check(cluster).await?;
        let contended = Mutex::new(&rival, "/lock")?;
        ensure!(contended.try_lock().await?.is_none(), "the lock has two holders");
        ensure!(guard.is_held(), "the holder lost its lock");
        let token = guard.token();
        guard.release().await?;
        ensure!(contended.lock().await?.token() > token, "the fencing token did not increase");
        Ok(())
    });
}
