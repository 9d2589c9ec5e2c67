//! zkCli and Curator, alone and together with the Rust recipes.

use std::{path::PathBuf, process::Command, sync::OnceLock, time::Duration};

use anyhow::{Context, Result, ensure};
use quorate::{Client, LostReason};
use quorate_integration::{
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect},
    peers,
};
use quorate_recipes::{
    Discovery, Election, Mutex, Registry,
    discovery::{Instance, PayloadProfile},
    election::Layout,
};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::{
    at_level, cold_start, options,
    program::{Program, listed_queue, source},
};

/// Compiles `Interop.java` once, and returns a function that builds commands to run it.
pub(crate) fn curator() -> impl Fn(&[&str]) -> Command {
    static CLASSES: OnceLock<TempDir> = OnceLock::new();
    let peer = peers::find(peers::CURATOR);
    let classes = CLASSES.get_or_init(|| {
        let classes = TempDir::with_prefix("quorate-java-").expect("a directory");
        let compiled = Command::new("javac")
            .args(["-nowarn", "-cp", &format!("{}/*", peer.join("lib").display()), "-d"])
            .arg(classes.path())
            .arg(source("java/Interop.java"))
            .output()
            .expect("javac runs");
        assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
        classes
    });
    let classes: PathBuf = classes.path().into();
    move |arguments: &[&str]| {
        let mut command = peers::java(&peer, Some(&classes));
        command.arg("Interop").args(arguments);
        command
    }
}

/// Starts the Java program, and waits until it is connected and accepts commands.
async fn serving(cluster: &Cluster, command: impl Fn(&[&str]) -> Command) -> Result<Program> {
    let mut java = Program::start("curator", command(&["serve", &cluster.zookeeper_addresses()]))?;
    java.says("ready").await?;
    Ok(java)
}

pub(crate) async fn ask(java: &mut Program, line: &str, answer: &str) -> Result<String> {
    java.tell(line).await?;
    java.says(answer).await
}

async fn end(mut java: Program) -> Result<()> {
    ask(&mut java, "end", "ended").await?;
    java.succeeds().await.map(drop)
}

async fn native(cluster: &Cluster) -> Result<Client> {
    connect(cluster.endpoints(), cluster.tick() * 20).await
}

#[test]
fn zookeepers_command_line_works() {
    let peer = peers::find(peers::ZOOKEEPER);

    on_processes(options(), async |cluster| {
        let mut command = peers::java(&peer, None);
        command.args(["org.apache.zookeeper.ZooKeeperMain", "-server", &cluster.zookeeper_addresses()]);
        let mut cli = Program::start("zkCli", command)?;
        for line in [
            "create /cli hello",
            "create -s /cli/s- one",
            "create -e /cli/e mine",
            "create -c /cli/c",
            "create -t 100000 /cli/t brief",
            "get -s /cli",
            "set -v 0 /cli world",
            "stat /cli",
            "ls -R /cli",
            "getAcl /cli",
            "addauth digest ada:secret",
            "setAcl /cli/t auth::cdrwa",
            "getAcl /cli/t",
            "whoami",
            "getEphemerals /cli",
            "getAllChildrenNumber /cli",
            "setquota -N 10 /cli",
            "listquota /cli",
            "delquota /cli",
            "sync /cli",
            "addWatch -m PERSISTENT_RECURSIVE /cli",
            "config",
            "deleteall /cli",
            "ls /",
            "quit",
        ] {
            cli.tell(line).await?;
        }
        let said = cli.succeeds().await?.join("\n");

        for expected in [
            "hello\n",
            "dataVersion = 1",
            "/cli/s-0000000000\n",
            "'world,'anyone\n: cdrwa",
            "'digest,'ada:",
            "Auth scheme: User",
            "digest: ada",
            "[/cli/e]",
            "Sync is OK",
            ":participant",
            "[zookeeper]",
        ] {
            ensure!(said.contains(expected), "{expected:?} is not in the output:\n{said}");
        }
        Ok(())
    });
}

#[test]
fn curator_and_its_recipes_work() {
    let command = curator();

    on_processes(options(), async |cluster| {
        let said = Program::start("curator", command(&["check", &cluster.zookeeper_addresses()]))?.succeeds().await?;
        ensure!(said.iter().any(|line| line == "all passed"), "{said:?}");
        Ok(())
    });
}

#[test]
fn curators_mutex_and_ours_exclude_each_other() {
    check_mutex(options(), "2");
}

/// The Rust contender has two nodes: one that Curator recognizes, and one that kazoo does.
#[test]
fn curators_mutex_and_ours_exclude_each_other_at_level_9() {
    check_mutex(at_level(9), "3");
}

/// `nodes` is the number of participants that Curator lists for its own contender and ours.
fn check_mutex(options: Options, nodes: &str) {
    let command = curator();

    on_processes(options, async |cluster| {
        let mut java = serving(cluster, command).await?;
        let client = native(cluster).await?;
        let mutex = Mutex::new(&client, "/mixed/mutex")?;

        // Java holds the lock. Rust sees it in the queue and waits.
        ask(&mut java, "lock /mixed/mutex", "locked").await?;
        client.sync("/").await?;
        ensure!(mutex.try_lock().await?.is_none(), "both clients hold the lock");
        ensure!(mutex.queue().await?.len() == 1, "Curator's node is not in the queue");
        let waiting = mutex.lock();
        let mut waiting = std::pin::pin!(async { waiting.await });
        ensure!(timeout(Duration::from_millis(200), &mut waiting).await.is_err(), "both clients hold the lock");
        ensure!(ask(&mut java, "participants /mixed/mutex", "participants ").await? == nodes, "Rust is not listed");
        let queue = listed_queue(cluster, "/mixed/mutex").await?;
        let is_address = queue[0]["name"].as_str().is_some_and(|name| name.parse::<std::net::IpAddr>().is_ok());
        ensure!(is_address && queue[0]["holds"] == true && queue[1]["pid"] == std::process::id(), "{queue}");
        ask(&mut java, "unlock /mixed/mutex", "unlocked").await?;
        let guard = timeout(SOON, waiting).await.context("the free lock was not granted")??;

        // Rust holds the lock, and Java waits.
        ensure!(ask(&mut java, "try /mixed/mutex", "").await? == "taken", "both clients hold the lock");
        java.tell("lock /mixed/mutex").await?;
        eventually("Java waits", SOON, async || match mutex.queue().await {
            Ok(queue) if queue.len() == 2 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await?;
        guard.release().await?;
        java.says("locked").await?;
        ask(&mut java, "unlock /mixed/mutex", "unlocked").await?;
        end(java).await?;
        close(client).await
    });
}

#[test]
fn curators_leader_latch_and_our_election_elect_one_leader() {
    let command = curator();

    on_processes(options(), async |cluster| {
        let mut java = serving(cluster, command).await?;
        let client = native(cluster).await?;
        let election = Election::builder(&client, "/mixed/latch").id("rust").build()?;

        ask(&mut java, "latch /mixed/latch java", "joined").await?;
        ask(&mut java, "leads /mixed/latch", "leads").await?;
        client.sync("/").await?;
        let leader = election.leader().await?.context("somebody leads")?;
        ensure!(leader.id() == "java", "{leader:?}");
        let mut campaign = std::pin::pin!(election.campaign());
        ensure!(timeout(Duration::from_millis(200), &mut campaign).await.is_err(), "both lead");
        let told = ask(&mut java, "leader /mixed/latch", "leader ").await?;
        ensure!(told == "java leads true of java,rust", "{told}");

        ask(&mut java, "leave /mixed/latch", "left").await?;
        let leadership = timeout(SOON, campaign).await.context("nobody leads")??;
        ask(&mut java, "latch /mixed/latch java", "joined").await?;
        eventually("Java takes part again", SOON, async || match election.participants().await {
            Ok(all) if all.len() == 2 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await?;
        let told = ask(&mut java, "leader /mixed/latch", "leader ").await?;
        ensure!(told == "rust leads false of java,rust", "{told}");

        leadership.resign().await?;
        ask(&mut java, "leads /mixed/latch", "leads").await?;
        end(java).await?;
        close(client).await
    });
}

#[test]
fn curators_leader_selector_excludes_our_locks_and_our_elections_step_down_for_it_at_level_9() {
    let command = curator();

    on_processes(at_level(9), async |cluster| {
        let mut java = serving(cluster, command).await?;
        let client = native(cluster).await?;

        // The selector and a mutex wait for each other.
        let mutex = Mutex::new(&client, "/mixed/selector")?;
        let guard = mutex.lock().await?;
        ask(&mut java, "select /mixed/selector", "stands").await?;
        eventually("Java waits", SOON, async || match mutex.queue().await {
            Ok(queue) if queue.len() == 2 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await?;
        ensure!(guard.is_held(), "the lock was released to a waiter");
        guard.release().await?;
        ask(&mut java, "selected /mixed/selector 120", "selected").await?;
        client.sync("/").await?;
        ensure!(mutex.try_lock().await?.is_none(), "both clients hold the lock");
        ask(&mut java, "unselect /mixed/selector", "unselected").await?;

        // The selector ignores an election with the default layout, so the Rust leader steps down.
        let election = Election::builder(&client, "/mixed/kinds").id("rust").build()?;
        let leadership = election.campaign().await?;
        ask(&mut java, "select /mixed/kinds", "stands").await?;
        ask(&mut java, "selected /mixed/kinds 120", "selected").await?;
        let reason = timeout(SOON, leadership.lost()).await.context("both lead")?;
        ensure!(reason == LostReason::Disregarded, "{reason}");
        let mut campaign = std::pin::pin!(election.campaign());
        ensure!(timeout(Duration::from_millis(200), &mut campaign).await.is_err(), "both lead");
        ask(&mut java, "unselect /mixed/kinds", "unselected").await?;
        timeout(SOON, campaign).await.context("nobody leads")??.resign().await?;

        end(java).await?;
        close(client).await
    });
}

#[test]
fn curators_leader_selector_and_an_election_with_selector_layout_elect_one_leader() {
    let command = curator();

    on_processes(options(), async |cluster| {
        let mut java = serving(cluster, command).await?;
        let client = native(cluster).await?;
        let election = Election::builder(&client, "/mixed/chief").layout(Layout::Selector).id("rust").build()?;

        // Rust leads, and Java waits.
        let leadership = election.campaign().await?;
        ask(&mut java, "select /mixed/chief", "stands").await?;
        eventually("Java takes part", SOON, async || match election.participants().await {
            Ok(all) if all.len() == 2 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await?;
        let told = ask(&mut java, "chief /mixed/chief", "chief ").await?;
        ensure!(told == "rust leads false", "{told}");
        // Wait longer than the leader needs to detect a contender that ignores it.
        let lost = timeout(Duration::from_secs(3), leadership.lost()).await;
        ensure!(lost.is_err(), "both lead: {lost:?}");

        // Java leads, and Rust waits.
        leadership.resign().await?;
        ask(&mut java, "selected /mixed/chief 120", "selected").await?;
        client.sync("/").await?;
        let leader = election.leader().await?.context("somebody leads")?;
        ensure!(leader.id() == "java", "{leader:?}");
        let mut campaign = std::pin::pin!(election.campaign());
        ensure!(timeout(Duration::from_millis(200), &mut campaign).await.is_err(), "both lead");
        ask(&mut java, "unselect /mixed/chief", "unselected").await?;
        timeout(SOON, campaign).await.context("nobody leads")??.resign().await?;

        end(java).await?;
        close(client).await
    });
}

#[test]
fn curators_discovery_and_our_registry_find_each_others_instances() {
    let command = curator();

    on_processes(options(), async |cluster| {
        let mut java = serving(cluster, command).await?;
        let client = native(cluster).await?;

        let registry = Registry::curator(&client, "/mixed/services", PayloadProfile::None);
        let instance = Instance::builder("bills").id("r1").address("10.1.2.3").port(8080);
        let registration = registry.register(instance).await?;
        let found = ask(&mut java, "find /mixed/services bills", "found ").await?;
        ensure!(found == "r1@10.1.2.3:8080", "{found}");

        ask(&mut java, "register /mixed/services orders j1 10.3.2.1 9090", "registered").await?;
        let view = Discovery::curator(&client, "/mixed/services").service("orders").watch().await?;
        view.wait_for(1, SOON).await?;
        let all = view.instances();
        ensure!(all[0].id() == "j1" && all[0].address() == Some("10.3.2.1") && all[0].port() == Some(9090), "{all:?}");

        registration.deregister().await?;
        end(java).await?;
        close(client).await
    });
}

#[test]
fn ephemerals_of_either_protocol_fire_watches_of_the_other() {
    let command = curator();

    on_processes(options(), async |cluster| {
        let mut java = serving(cluster, command).await?;
        let owner = native(cluster).await?;
        let observer = native(cluster).await?;

        owner.create("/ours").ephemeral().await?;
        ask(&mut java, "watch /ours", "watching").await?;
        close(owner).await?;
        let event = ask(&mut java, "event", "event ").await?;
        ensure!(event == "NodeDeleted /ours", "{event}");

        ask(&mut java, "create /theirs EPHEMERAL", "created").await?;
        observer.sync("/").await?;
        let owner =
            observer.exists("/theirs").await?.and_then(|stat| stat.ephemeral_owner).context("no ephemeral node")?;
        let session: i64 = ask(&mut java, "session", "session ").await?.parse()?;
        ensure!(owner.0 == session as u64, "the node belongs to {owner:?}, not to {session:#x}");
        let mut gone = std::pin::pin!(observer.watch("/theirs").once_deleted());
        ensure!(timeout(Duration::ZERO, &mut gone).await.is_err(), "the node was deleted too early");
        end(java).await?;
        timeout(SOON, gone).await.context("the deletion was not reported")??;
        close(observer).await
    });
}

#[test]
fn curator_session_fails_over_with_its_ephemerals_and_watches() {
    let command = curator();

    on_processes(options(), async |cluster| {
        let doors: Vec<_> = cluster.ids().into_iter().map(|id| (id, cluster.zookeeper_address(id).port())).collect();
        let observer = native(cluster).await?;
        observer.create("/news").data("0").await?;
        let mut java = serving(cluster, command).await?;
        ask(&mut java, "follow /news", "following").await?;
        ask(&mut java, "create /mine EPHEMERAL", "created").await?;
        let session = ask(&mut java, "session", "session ").await?;

        for round in 1..=2 {
            ask(&mut java, "watch /once", "watching").await?;
            let port: u16 = ask(&mut java, "where", "at ").await?.parse()?;
            let (home, _) = *doors.iter().find(|(_, door)| *door == port).context("no member has this port")?;
            cluster.kill(home).await?;
            let value = format!("{round}");
            observer.set("/news", value.clone()).await?;
            observer.create("/once").await?;

            // Both the recursive watch and the one-shot watch have moved with the session.
            ask(&mut java, &format!("see /news {value}"), "seen").await?;
            let event = ask(&mut java, "event", "event ").await?;
            ensure!(event == "NodeCreated /once", "{event}");
            ensure!(ask(&mut java, "session", "session ").await? == session, "the session changed");
            observer.sync("/").await?;
            ensure!(observer.exists("/mine").await?.is_some(), "the ephemeral node is gone");
            observer.delete("/once").await?;
            cluster.start(home).await?;
            cluster.all_ready().await?;
        }

        ask(&mut java, "watch /once", "watching").await?;
        cold_start(cluster).await?;
        observer.retry(|| observer.set("/once", "").or_create().into_future()).await?;
        let event = ask(&mut java, "event", "event ").await?;
        ensure!(event == "NodeCreated /once", "{event}");
        ensure!(ask(&mut java, "session", "session ").await? == session, "the cold start changed the session");
        ensure!(observer.exists("/mine").await?.is_some(), "the cold start removed the ephemeral node");
        end(java).await?;
        close(observer).await
    });
}
