//! What clients observe when members reach their memory budgets.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::FuturesUnordered};
use quorate::{Client, CreateMode, Error};
use quorate_integration::{
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::connect,
    raw::{self, RawSession},
    wait::soon,
};
use quorate_proto::v1::{self, request::Op, server_item::Item};
use quorate_recipes::{Election, Instance, Mutex, Registry, RwLock, Semaphore, discovery::Status, lock_all};

use crate::observer_processes::{Observer, open_feeds, words};

/// The longest session timeout with a tick of two seconds.
pub(crate) const SESSION_MS: u32 = 40_000;
/// The first node that [`fill`] creates. It is large.
const FIRST_NODE: &str = "/cache/n0000000000";
const VALUE: &[u8] = &[0; 4 << 10];

/// Whether an error or a response is a rejection for lack of memory.
pub(crate) fn names_the_limit(outcome: &impl std::fmt::Debug) -> bool {
    format!("{outcome:?}").contains("--memory-limit")
}

pub(crate) fn watch(path: &str) -> Op {
    Op::Exists(v1::ExistsRequest { path: path.into(), watch: true, linearizable: false })
}

fn one_member(limit: &str) -> Options {
    Options { members: 1, tick_ms: 2_000, arguments: vec![format!("--memory-limit={limit}")], ..Options::default() }
}

async fn client_of(cluster: &Cluster, id: u8) -> Result<Client> {
    connect(vec![cluster.endpoint(id)], Duration::from_millis(SESSION_MS.into())).await
}

/// Creates ever smaller nodes until not even one byte fits.
async fn fill(client: &Client, mode: CreateMode) -> Result<()> {
    'sizes: for bytes in [256 << 10, 32 << 10, 8 << 10, 1 << 10, 1] {
        for _ in 0..200 {
            if let Err(error) = client.create("/cache/n").data(vec![0_u8; bytes]).mode(mode).parents().await {
                ensure!(names_the_limit(&error), "{error}");
                continue 'sizes;
            }
        }
        bail!("nodes of {bytes} bytes are not rejected");
    }
    Ok(())
}

/// Returns a client of member 1 that has filled the tree.
async fn filled(cluster: &Cluster) -> Result<Client> {
    let client = client_of(cluster, 1).await?;
    fill(&client, CreateMode::PersistentSequential).await?;
    Ok(client)
}

/// Fails unless a write is rejected because of this limit.
async fn ensure_full(client: &Client, limit: &str) -> Result<()> {
    match client.create("/probe").sequential().data(VALUE).await {
        Err(Error::LimitExceeded { message, is_tree_full: true, .. })
            if message.contains(&format!("--memory-limit of {limit}")) =>
        {
            Ok(())
        }
        other => bail!("expected a rejection that names {limit}, got {other:?}"),
    }
}

/// Opens a session that takes each type of lock, registers and disables an instance, and sets a quota.
async fn coordinate(cluster: &Cluster, name: &str) -> Result<()> {
    let client = client_of(cluster, 1).await?;
    let path = |node: &str| format!("/{name}/{node}");
    let _mutex = Mutex::new(&client, path("mutex"))?.lock().await?;
    let rw_lock = RwLock::new(&client, path("rw"))?;
    let _readers = (rw_lock.write().await?.downgrade().await?, rw_lock.read().await?);
    let _permits = Semaphore::new(&client, path("semaphore"), 3)?.acquire(2).await?;
    let _both = lock_all(&[Mutex::new(&client, path("a"))?, Mutex::new(&client, path("b"))?]).await?;
    let election = Election::builder(&client, path("election")).build()?;
    let _leadership = election.campaign().await?;
    let registration =
        Registry::spring(&client).register(Instance::builder(name).http(cluster.admin_address(1))).await?;
    let id = registration.path().rsplit('/').next().context("an instance id")?.to_owned();
    Registry::spring(&client).set_status(name, &id, Status::OutOfService).await?;
    for (node, data) in [
        ("", ""),
        ("/zookeeper_limits", "count=-1,bytes=-1=;countHardLimit=1"),
        ("/zookeeper_stats", "count=0,bytes=0"),
    ] {
        client.create(&format!("/zookeeper/quota/{name}{node}")).data(data).await?;
    }
    let over_quota = client.create(&path("extra")).ephemeral().await;
    ensure!(matches!(over_quota, Err(Error::QuotaExceeded { .. })), "{over_quota:?}");
    Ok(())
}

#[test]
fn full_tree_rejects_growth_until_data_is_deleted() {
    on_processes(one_member("32MiB"), async |cluster| {
        let client = filled(cluster).await?;

        ensure_full(&client, "32 MiB").await?;
        let grown = client.set(FIRST_NODE, vec![0_u8; 257 << 10]).await;
        ensure!(names_the_limit(&grown), "{grown:?}");
        let txn = client.txn().create("/a", "").create("/b", VALUE).await;
        ensure!(names_the_limit(&txn) && client.exists("/a").await?.is_none(), "{txn:?}");
        client.set(FIRST_NODE, vec![1_u8; 256 << 10]).await.context("an overwrite of the same size")?;

        client.delete(FIRST_NODE).await?;
        client.create("/b").data(VALUE).await?;
        Ok(())
    });
}

/// The parents of these keys take more of the reserve than a session may use without creating ephemeral nodes.
#[test]
fn locks_on_many_new_keys_succeed_in_a_full_tree() {
    on_processes(one_member("32MiB"), async |cluster| {
        let client = filled(cluster).await?;
        let lock = async |key: u32| Mutex::new(&client, format!("/keys/{key}"))?.lock().await?.release().await;

        futures_util::stream::iter(0..500).map(lock).buffer_unordered(10).try_collect::<()>().await?;

        ensure_full(&client, "32 MiB").await
    });
}

#[test]
fn delete_and_release_succeed_behind_a_rejected_write() {
    on_processes(one_member("32MiB"), async |cluster| {
        let client = filled(cluster).await?;
        let mutex = Mutex::new(&client, "/lock")?;
        let guard = mutex.lock().await?;

        let requests =
            async { tokio::join!(client.create("/a").data(VALUE), client.delete(FIRST_NODE), guard.release()) };
        let (created, deleted, released) = client.pipeline(requests).await;

        ensure!(
            names_the_limit(&created) && deleted.is_ok() && released.is_ok(),
            "{created:?} {deleted:?} {released:?}"
        );
        ensure!(client.exists("/a").await?.is_none() && mutex.holder().await?.is_none());
        Ok(())
    });
}

#[test]
fn retry_after_a_reconnect_gets_the_same_rejection_even_if_space_was_freed() {
    on_processes(one_member("32MiB"), async |cluster| {
        let client = filled(cluster).await?;
        let mode = v1::CreateMode::Persistent.into();
        let create =
            Op::Create(v1::CreateRequest { path: "/a".into(), data: VALUE.into(), mode, ..Default::default() });
        let mut session = RawSession::open(&cluster.endpoint(1), SESSION_MS).await?;
        let first = session.write(create.clone()).await?.result;
        client.delete(FIRST_NODE).await?;

        let mut resumed = RawSession::resume(&cluster.endpoint(1), &session.attached).await?;
        let seq = resumed.send_numbered(create, 1).await?;
        let retried = resumed.reply_to(seq).await?.result;

        ensure!(names_the_limit(&first) && retried == first, "{first:?}, then {retried:?}");
        ensure!(client.exists("/a").await?.is_none());
        Ok(())
    });
}

#[test]
fn coordination_works_in_a_full_tree_and_after_a_flood_of_ephemeral_nodes() {
    on_processes(one_member("32MiB"), async |cluster| {
        let client = filled(cluster).await?;
        soon("coordination in a full tree", coordinate(cluster, "full")).await?;

        fill(&client, CreateMode::EphemeralSequential).await?;
        soon("coordination after the flood", coordinate(cluster, "flooded")).await
    });
}

#[test]
fn data_above_the_budget_opens_after_the_limit_is_lowered() {
    on_processes(one_member("64MiB"), async |cluster| {
        let client = filled(cluster).await?;
        let nodes = client.children("/cache").await?.names;

        cluster.set_arguments(words("--memory-limit 32MiB"));
        cluster.crash(1).await?;

        ensure!(client.children("/cache").await?.names == nodes);
        ensure_full(&client, "32 MiB").await?;
        soon("coordination above the budget", coordinate(cluster, "lowered")).await?;
        client.delete("/cache").recursive().await?;
        client.create("/a").data(VALUE).await?;
        Ok(())
    });
}

#[test]
fn smallest_voter_limits_all_servers_but_a_small_observer_only_warns() {
    on_processes(Options { tick_ms: 2_000, ..Options::default() }, async |cluster| {
        let join = open_feeds(cluster, "").await?;
        // The current arguments have the feed address of member 3, which was started last.
        let arguments = [cluster.options().arguments.clone(), words("--memory-limit 48MiB")].concat();
        cluster.set_arguments(arguments);
        cluster.crash(3).await?;
        let observer = Observer::start(&format!("{join} --memory-limit 32MiB"))?;
        let of_observer = observer.client().await?;

        // The observer's own budget is 6 MiB.
        for _ in 0..28 {
            of_observer.create("/n").sequential().data(vec![0_u8; 256 << 10]).await?;
        }
        fill(&client_of(cluster, 3).await?, CreateMode::PersistentSequential).await?;

        for client in [client_of(cluster, 1).await?, client_of(cluster, 2).await?, of_observer] {
            eventually("the server knows the smallest limit", SOON, || ensure_full(&client, "48 MiB")).await?;
        }
        observer.says("memory limit of 32 MiB is too small for the tree").await
    });
}

#[test]
fn watch_budget_spares_a_session_with_few_watches() {
    on_processes(one_member("32MiB"), async |cluster| {
        let mut sessions = Vec::new();
        let mut paths = (0..2_000).map(|number| format!("/{number:02000}"));
        for _ in 0..12 {
            let mut session = RawSession::open(&cluster.endpoint(1), SESSION_MS).await?;
            while !names_the_limit(&session.ask(watch(&paths.next().context("watches are not rejected")?)).await?) {}
            sessions.push(session);
        }

        let mut bystander = RawSession::open(&cluster.endpoint(1), SESSION_MS).await?;
        let reply = bystander.ask(watch("/a")).await?;
        bystander.send_write(raw::create("/a", v1::CreateMode::Persistent)).await?;

        let item = bystander.next().await?;
        ensure!(matches!(item, Some(Item::Event(_))), "{reply:?}, then {item:?}");
        Ok(())
    });
}

#[test]
fn session_limit_spares_a_reconnecting_owner_of_ephemeral_nodes() {
    on_processes(one_member("32MiB"), async |cluster| {
        let endpoint = cluster.endpoint(1);
        let mut sessions = Vec::new();
        let mut bystander = RawSession::open(&endpoint, SESSION_MS).await?;
        bystander.write(raw::create("/owned", v1::CreateMode::Ephemeral)).await?;

        let error = loop {
            match RawSession::open(&endpoint, SESSION_MS).await {
                Ok(session) => sessions.push(session),
                Err(error) => break error,
            }
            ensure!(sessions.len() < 200, "sessions are not rejected");
        };

        ensure!(names_the_limit(&error), "{error:#}");
        RawSession::resume(&endpoint, &bystander.attached).await?;
        sessions.clear();
        eventually("new sessions are accepted again", SOON, || RawSession::open(&endpoint, SESSION_MS)).await?;
        Ok(())
    });
}

#[test]
fn small_write_overtakes_the_backlog_of_other_sessions() {
    on_processes(one_member("1GiB"), async |cluster| {
        let bystander = client_of(cluster, 1).await?;
        let mut writers = Vec::new();
        bystander.create("/bulk").await?;
        for _ in 0..4 {
            writers.push(client_of(cluster, 1).await?);
        }
        let value = Bytes::from(vec![0_u8; 500_000]);
        let mut backlog: FuturesUnordered<_> = writers
            .iter()
            .cycle()
            .take(4 * 32)
            .map(|writer| writer.set("/bulk", value.clone()).into_future())
            .collect();

        backlog.next().await.transpose()?;
        let (small, large) = tokio::try_join!(bystander.create("/small"), backlog.try_collect::<Vec<_>>())?;

        let earlier = large.iter().filter(|stat| stat.mzxid < small.stat.czxid).count();
        ensure!(earlier < large.len() / 2, "{earlier} of {} large writes were applied first", large.len());
        Ok(())
    });
}
