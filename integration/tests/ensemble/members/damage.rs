//! A member with an unusable disk rejoins automatically, but only once the others have a quorum without it.

use std::{fs, process::Command};

use super::*;

/// Overwrites the files in a folder of a member's data directory.
fn corrupt(cluster: &Cluster, id: u8, folder: &str) -> Result<()> {
    for entry in fs::read_dir(cluster.data(id).join(folder))? {
        fs::write(entry?.path(), "nothing of that kind")?;
    }
    Ok(())
}

async fn rejoins(cluster: &mut Cluster, id: u8) -> Result<()> {
    logs(cluster, id, "rejoining with an empty one").await?;
    all_have(cluster, "/precious").await?;
    cluster.votes(id).await?;
    let warnings = Admin::new([cluster.endpoint(id)])?.status().await?.warnings;
    ensure!(warnings.iter().any(|warning| warning.contains("set-aside")), "{warnings:?}");
    Ok(())
}

#[test]
fn damaged_disk_is_quarantined_only_once_the_others_have_a_quorum() {
    on_processes(with_voters(3), async |cluster| {
        write(cluster, 1, "/precious").await?;
        cluster.kill_all().await?;
        corrupt(cluster, 3, "log")?;

        start(cluster, &[1, 3]).await?;
        logs(cluster, 3, "waiting for the other members to form a quorum").await?;
        cluster.stop(3).await?;
        ensure!(!cluster.data(3).join("set-aside").exists());

        start(cluster, &[3, 2]).await?;
        rejoins(cluster, 3).await
    });
}

#[test]
#[ignore = "slow"]
fn member_with_corrupt_snapshots_rejoins_automatically() {
    on_processes(with_voters(3), async |cluster| {
        write(cluster, 1, "/precious").await?;
        purge(cluster, 3).await?;
        cluster.stop(3).await?;
        corrupt(cluster, 3, "snapshots")?;

        cluster.start(3).await?;

        rejoins(cluster, 3).await
    });
}

#[test]
fn stale_disk_detected_at_runtime_is_replaced_without_a_restart() {
    on_processes(with_voters(3), async |cluster| {
        let data = cluster.data(3);
        let copy = cluster.data(3).with_extension("copy");
        cluster.stop(3).await?;
        ensure!(Command::new("cp").arg("-a").args([&data, &copy]).status()?.success());
        cluster.start(3).await?;
        cluster.ready(3).await?;
        write(cluster, 3, "/precious").await?;
        cluster.stop(3).await?;
        cluster.wipe(3).await?;
        fs::rename(copy, &data)?;

        cluster.start(3).await?;

        rejoins(cluster, 3).await?;
        let kept = data.join("set-aside").display().to_string();
        let looked = run_until_exit(vec!["recover".into(), "--data-dir".into(), kept]).await?;
        ensure!(String::from_utf8_lossy(&looked.stdout).contains("doubtful"), "{looked:?}");
        Ok(())
    });
}

#[test]
fn recovery_checks_for_a_quorum_among_members_added_later() {
    on_processes(with_voters(1), async |cluster| {
        grow(cluster, &[2, 3]).await?;
        write(cluster, 1, "/precious").await?;
        cluster.kill(1).await?;
        let line = format!(
            "recover --data-dir {} --accept-loss --id 1 --ensemble {}",
            cluster.data(1).display(),
            cluster.list(&[1])
        );
        let recover = || run_until_exit(line.split(' ').map(str::to_owned).collect());

        let refused = recover().await?;
        ensure!(String::from_utf8_lossy(&refused.stderr).contains("recovery is not needed"), "{refused:?}");
        cluster.kill_all().await?;
        ensure!(recover().await?.status.success());

        cluster.start(1).await?;
        settled(cluster, &[1]).await?;
        all_have(cluster, "/precious").await
    });
}

/// The copy is from the current start, so only the leader, which knows what was acknowledged, can detect it as stale.
#[test]
fn member_that_lost_the_end_of_its_log_is_replaced_without_flooding_the_leaders_log() {
    on_processes(with_voters(3), async |cluster| {
        let leader = cluster.leader().await?;
        let id = cluster.follower().await?;
        let data = cluster.data(id);
        let copy = cluster.data(id).with_extension("copy");
        cluster.pause(id).await?;
        ensure!(Command::new("cp").arg("-a").args([&data, &copy]).status()?.success());
        cluster.resume(id).await?;
        write(cluster, leader, "/precious").await?;
        cluster.converged().await?;
        cluster.kill(id).await?;
        cluster.wipe(id).await?;
        fs::rename(copy, &data)?;

        cluster.start(id).await?;

        rejoins(cluster, id).await?;
        let log = cluster.log(leader);
        ensure!(log.matches("peer handshake succeeds again").count() <= 5 && log.lines().count() < 200, "{log}");
        Ok(())
    });
}
