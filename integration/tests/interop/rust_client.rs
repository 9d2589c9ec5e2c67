//! The third-party Rust crate `zookeeper-client`.

use std::{pin::pin, time::Duration};

use anyhow::{Context, Result, ensure};
use quorate_integration::{
    cluster::{Options, on_processes},
    ensemble::Ensemble,
    eventually::SOON,
    load::connect,
};
use tokio::time::timeout;
use zookeeper_client::{
    Acls, AddWatchMode, Client, CreateMode, Error, EventType, LockOptions, LockPrefix, MultiWriteError, SessionState,
};

use crate::{at_level, cold_start, contenders::Ours, options};

async fn client(doors: &str) -> Result<Client> {
    Ok(Client::connector().with_session_timeout(Duration::from_secs(10)).connect(doors).await?)
}

#[test]
fn the_crate_zookeeper_client_works() {
    on_processes(options(), async |cluster| {
        let doors = cluster.zookeeper_addresses();
        let one = client(&doors).await?;
        let two = client(&doors).await?;
        let open = CreateMode::Persistent.with_acls(Acls::anyone_all());

        // Every kind of node.
        one.create("/rust", b"one", &open).await?;
        ensure!(matches!(one.create("/rust", b"", &open).await, Err(Error::NodeExists)), "created twice");
        let sequential = CreateMode::PersistentSequential.with_acls(Acls::anyone_all());
        let (_, number) = one.create("/rust/s-", b"", &sequential).await?;
        ensure!(number.into_i64() == 0, "{number}");
        one.create("/rust/c", b"", &CreateMode::Container.with_acls(Acls::anyone_all())).await?;
        let brief = CreateMode::Persistent.with_acls(Acls::anyone_all()).with_ttl(Duration::from_secs(100));
        one.create("/rust/t", b"", &brief).await?;
        one.create("/rust/e", b"", &CreateMode::Ephemeral.with_acls(Acls::anyone_all())).await?;
        ensure!(one.list_ephemerals("/rust").await? == ["/rust/e"], "ephemerals");
        ensure!(one.count_descendants_number("/rust").await? == 4, "descendants");
        let stat = one.set_data("/rust", b"two", Some(0)).await?;
        ensure!(stat.version == 1 && stat.num_children == 4, "{stat:?}");
        ensure!(matches!(one.set_data("/rust", b"", Some(7)).await, Err(Error::BadVersion)), "a wrong version");

        // The second client sees the writes of the first, and gets watch events for them.
        two.sync("/rust").await?;
        let (data, _, changed) = two.get_and_watch_data("/rust").await?;
        ensure!(data == b"two", "{data:?}");
        let mut below = two.watch("/rust", AddWatchMode::PersistentRecursive).await?;
        one.set_data("/rust", b"three", None).await?;
        let event = timeout(SOON, changed.changed()).await?;
        ensure!(event.event_type == EventType::NodeDataChanged, "{event:?}");
        one.delete("/rust/t", None).await?;
        let events = [timeout(SOON, below.changed()).await?, timeout(SOON, below.changed()).await?];
        let told = events.each_ref().map(|event| (event.event_type, event.path.as_str()));
        let expected = [(EventType::NodeDataChanged, "/rust"), (EventType::NodeDeleted, "/rust/t")];
        ensure!(told == expected, "{told:?}");

        // Transactions and batched reads.
        let mut writer = one.new_multi_writer();
        writer.add_create("/rust/m", b"", &open)?;
        writer.add_check_version("/rust", 2)?;
        writer.add_delete("/rust/c", None)?;
        ensure!(writer.commit().await?.len() == 3, "results");
        let mut writer = one.new_multi_writer();
        writer.add_delete("/rust/m", None)?;
        writer.add_check_version("/rust", 99)?;
        let refused = writer.commit().await;
        let second = matches!(refused, Err(MultiWriteError::OperationFailed { index: 1, source: Error::BadVersion }));
        ensure!(second, "{refused:?}");
        let mut reader = one.new_multi_reader();
        reader.add_get_data("/rust")?;
        reader.add_get_children("/rust/none")?;
        ensure!(reader.commit().await?.len() == 2, "results");

        // Authentication and ACLs.
        one.auth("digest", b"ada:secret").await?;
        let users = one.list_auth_users().await?;
        ensure!(users.iter().any(|user| user.user() == "ada"), "{users:?}");
        one.create("/hidden", b"", &CreateMode::Persistent.with_acls(Acls::creator_all())).await?;
        two.sync("/").await?;
        ensure!(matches!(two.get_data("/hidden").await, Err(Error::NoAuth)), "the read was not denied");
        let (config, _) = two.get_config().await?;
        ensure!(String::from_utf8_lossy(&config).contains("server.3="), "{config:?}");

        // The crate's lock recipe.
        let options = LockOptions::new(Acls::anyone_all()).with_ancestor_options(open.clone())?;
        let held = one.lock(LockPrefix::new_curator("/rust/lock", "latch-")?, b"", options.clone()).await?;
        let mut wanted = pin!(two.lock(LockPrefix::new_curator("/rust/lock", "latch-")?, b"", options));
        let soon = timeout(Duration::from_millis(200), &mut wanted).await;
        ensure!(soon.is_err(), "both clients hold the lock");
        drop(held);
        timeout(SOON, wanted).await.context("the free lock was not granted")??;
        Ok(())
    });
}

/// Checks in both orders that the crate's lock with `prefix` and our recipe wait for each other.
fn check_exclusion(level: u32, ours: Ours, prefix: impl Fn() -> Result<LockPrefix<'static>, Error>) {
    const OBSERVED_FOR: Duration = Duration::from_millis(300);

    on_processes(Options { members: 1, ..at_level(level) }, async |cluster| {
        let theirs = client(&cluster.zookeeper_addresses()).await?;
        let native = connect(cluster.endpoints(), cluster.tick() * 20).await?;

        let guard = ours.acquire(&native, "/shared").await?;
        let mut lock = pin!(theirs.lock(prefix()?, b"", Acls::anyone_all()));
        ensure!(timeout(OBSERVED_FOR, &mut lock).await.is_err(), "the crate did not wait at level {level}");
        guard.release().await?;
        let held = timeout(SOON, lock).await.context("the free lock was not granted")??;

        let mut acquire = pin!(ours.acquire(&native, "/shared"));
        ensure!(timeout(OBSERVED_FOR, &mut acquire).await.is_err(), "Quorate did not wait at level {level}");
        drop(held);
        timeout(SOON, acquire).await.context("the free lock was not granted")??.release().await
    });
}

/// The crate waits only for names that contain the name of its lock.
#[test]
fn zookeeper_clients_latch_and_our_election_exclude_each_other() {
    for level in [9, 10] {
        check_exclusion(level, Ours::Election, || LockPrefix::new_curator("/shared", "latch-"));
    }
}

/// From level 10, the node of a mutex does not contain `lock-`, so the lock's name must be empty.
#[test]
fn zookeeper_clients_lock_without_a_name_and_our_mutex_exclude_each_other() {
    for level in [9, 10] {
        check_exclusion(level, Ours::Mutex, || LockPrefix::new_custom("/shared/lock-".into(), ""));
    }
}

#[test]
fn zookeeper_client_session_fails_over_with_its_ephemerals_and_watches() {
    on_processes(options(), async |cluster| {
        let client = client(&cluster.zookeeper_addresses()).await?;
        let session = client.session_id();
        client.create("/mine", b"", &CreateMode::Ephemeral.with_acls(Acls::anyone_all())).await?;
        let mut states = client.state_watcher();

        // Kill each member in turn, which includes the one that the client is connected to.
        for id in cluster.ids() {
            let (_, once) = client.check_and_watch_stat("/once").await?;
            cluster.kill(id).await?;
            let other = self::client(&cluster.zookeeper_addresses()).await?;
            other.create("/once", b"", &CreateMode::Ephemeral.with_acls(Acls::anyone_all())).await?;
            let event = timeout(SOON, once.changed()).await.context("its watch does not fire")?;
            ensure!(event.event_type == EventType::NodeCreated, "{event:?}");
            other.sync("/").await?;
            ensure!(other.check_stat("/mine").await?.is_some(), "its ephemeral node is gone");
            drop(other);
            cluster.start(id).await?;
            cluster.all_ready().await?;
            while !matches!(states.peek_state(), SessionState::SyncConnected) {
                let state = timeout(SOON, states.changed()).await?;
                ensure!(!state.is_terminated(), "the session is {state:?}");
            }
            let gone = async {
                while let (Some(_), gone) = client.check_and_watch_stat("/once").await? {
                    gone.changed().await;
                }
                anyhow::Ok(())
            };
            timeout(SOON, gone).await.context("the other session does not end")??;
        }

        let (_, once) = client.check_and_watch_stat("/once").await?;
        cold_start(cluster).await?;
        let other = self::client(&cluster.zookeeper_addresses()).await?;
        other.create("/once", b"", &CreateMode::Ephemeral.with_acls(Acls::anyone_all())).await?;
        let event = timeout(SOON, once.changed()).await.context("its watch does not fire after a cold start")?;
        ensure!(event.event_type == EventType::NodeCreated, "{event:?}");
        ensure!(client.session_id() == session, "the session changed");
        Ok(())
    });
}
