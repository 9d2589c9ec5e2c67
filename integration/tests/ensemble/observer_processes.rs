//! Observers that run as real processes, started from the command line.

use std::{fs, future::ready, net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use quorate::{Admin, Client};
use quorate_integration::{
    admin,
    cluster::{Cluster, Options, on_processes, run_until_exit},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect},
    pki::{Pki, admit_local},
    process::{self, Process},
};
use quorate_sidecar::testing::{free_port, is_free};
use tempfile::TempDir;

pub(crate) struct Observer {
    process: Option<Process>,
    dir: TempDir,
    client: SocketAddr,
    admin: SocketAddr,
}

pub(crate) fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port()).into()
}

pub(crate) fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

impl Observer {
    pub(crate) fn start(arguments: &str) -> Result<Self> {
        let mut observer = Self { process: None, dir: TempDir::new()?, client: free_address(), admin: free_address() };
        observer.restart(arguments)?;
        Ok(observer)
    }

    pub(crate) fn restart(&mut self, arguments: &str) -> Result<()> {
        self.process = None;
        let mut command = process::command()?;
        command.args(words(&format!("serve --client-addr {} --admin-addr {} {arguments}", self.client, self.admin)));
        command.arg("--data-dir").arg(self.data());
        self.process = Some(Process::start(command, &self.dir.path().join("said"))?);
        Ok(())
    }

    /// Shuts down gracefully, and discards the output.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        let mut process = self.process.take().context("the observer is not running")?;
        process.terminate()?;
        let status = eventually("the observer exits", SOON, || ready(process.ended().ok().flatten().ok_or("running")));
        ensure!(status.await?.success(), "{}", self.said());
        Ok(fs::remove_file(self.dir.path().join("said"))?)
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn said(&self) -> String {
        fs::read_to_string(self.dir.path().join("said")).unwrap_or_default()
    }

    pub(crate) async fn says(&self, text: &str) -> Result<()> {
        let said = eventually(format!("the observer logs {text:?}"), SOON, || async {
            let said = self.said();
            if said.contains(text) { Ok(()) } else { Err(said) }
        });
        Ok(said.await?)
    }

    pub(crate) async fn client(&self) -> Result<Client> {
        self.says("\nready\n").await?;
        connect(vec![format!("http://{}", self.client)], Duration::from_secs(40)).await
    }
}

/// Restarts the members with feed addresses, and returns the `--join` flag that lists those addresses.
pub(crate) async fn open_feeds(cluster: &mut Cluster, arguments: &str) -> Result<String> {
    cluster.kill_all().await?;
    let mut feeds = Vec::new();
    for id in cluster.ids() {
        let feed = free_address().to_string();
        cluster.set_arguments(words(&format!("--feed-addr {feed} {arguments}")));
        cluster.start(id).await?;
        feeds.push(feed);
    }
    cluster.all_ready().await?;
    Ok(format!("--join {}", feeds.join(",")))
}

fn alone() -> Options {
    Options { members: 1, ..Options::default() }
}

#[test]
fn observer_reports_misconfiguration_and_quarantines_only_its_own_directory() {
    on_processes(alone(), async |cluster| {
        let join = open_feeds(cluster, "").await?;
        let mut observer = Observer::start(&format!("--join {}", cluster.peer_address(1)))?;
        observer.says("an observer must join at a --feed-addr").await?;

        observer.restart(&join)?;
        observer.client().await?.create("/kept").await?;
        let ask =
            async |line: &str| run_until_exit(words(&format!("{line} --endpoint http://{}", observer.client))).await;
        for well in ["status", "check", "member list", "session list"] {
            let output = ask(well).await?;
            ensure!(output.status.success(), "{well}: {output:?}");
        }
        let refused = ask("member add 2=127.0.0.1:1").await?;
        ensure!(String::from_utf8_lossy(&refused.stderr).contains("not available on an observer"), "{refused:?}");

        observer.process = None;
        fs::write(observer.data().join("log/00000001.log"), "something else")?;
        observer.restart(&join)?;
        observer.says("quarantined this observer's replica").await?;
        observer.client().await?.get("/kept").await?;

        observer.process = None;
        fs::remove_dir_all(observer.data())?;
        fs::create_dir_all(observer.data().join("log"))?;
        observer.restart(&join)?;
        observer.says("its identity file is missing").await?;
        ensure!(!observer.data().join("set-aside").exists());

        // Simulate an operator who starts a member's directory with `--join` instead of `--id`.
        observer.process = None;
        cluster.kill_all().await?;
        fs::remove_dir_all(observer.data())?;
        fs::rename(cluster.data(1), observer.data())?;
        observer.restart(&join)?;
        observer.says("belongs to member 1").await?;
        ensure!(!observer.data().join("set-aside").exists());
        Ok(())
    });
}

#[test]
fn observer_waits_for_a_slot_instead_of_following_an_unrelated_ensemble() {
    on_processes(alone(), async |cluster| {
        let join = open_feeds(cluster, "--feed-max 1").await?;
        let mut observer = Observer::start(&join)?;
        observer.client().await?.create("/ours").await?;
        observer.process = None;
        let in_its_place = Observer::start(&join)?;
        in_its_place.says("\nready\n").await?;
        let peer = free_address();
        let feed = free_address();
        let other = Observer::start(&format!("--id 1 --ensemble 1={peer} --peer-addr {peer} --feed-addr {feed}"))?;
        Admin::new(other.client.to_string())?.initialize(SOON).await?;

        // Use a long timeout, or the observer could mistake a slow response from its own ensemble for none.
        observer.restart(&format!("{join},{feed} --election-timeout-ms 3000"))?;

        observer.says("which is unrelated to this observer").await?;
        drop(in_its_place);
        eventually("the observer serves its own ensemble's tree", SOON, async || {
            observer.client().await?.exists("/ours").await?.context("the observer has another tree")
        })
        .await?;
        ensure!(!observer.data().join("set-aside").exists());
        Ok(())
    });
}

#[test]
fn recovery_from_an_observer_keeps_its_snapshot_and_log() {
    on_processes(alone(), async |cluster| {
        let join = open_feeds(cluster, "").await?;
        let mut observer = Observer::start(&format!("{join} --super-digest super:lK75jTNcA+U9vtVEw5vB51mj/w4="))?;
        let client = observer.client().await?;
        client.create("/in-the-snapshot").await?;
        let backup = observer.dir.path().join("backup");
        let endpoint = format!("http://{}", observer.client);
        let saved = run_until_exit(words(&format!(
            "snapshot save {} --auth super:secret --endpoint {endpoint}",
            backup.display()
        )))
        .await?;
        ensure!(saved.status.success(), "{saved:?}");
        client.create("/in-the-log").await?;
        close(client).await?;
        let mut process = observer.process.take().context("the process is not running")?;
        process.terminate()?;
        let ended = eventually("the observer exits", SOON, || {
            std::future::ready(process.ended().ok().flatten().context("running"))
        })
        .await?;
        ensure!(ended.success(), "{}", observer.said());

        let data = observer.data();
        let peer = cluster.peer_address(1);
        let recover = words(&format!("recover --data-dir {} --id 1 --ensemble 1={peer} --accept-loss", data.display()));
        ensure!(!run_until_exit(recover.clone()).await?.status.success(), "recovery ran next to a live ensemble");
        cluster.kill(1).await?;
        cluster.wipe(1).await?;
        let recovered = run_until_exit(recover).await?;
        ensure!(recovered.status.success(), "{recovered:?}");
        fs::rename(data, cluster.data(1))?;
        cluster.start(1).await?;

        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        client.get("/in-the-snapshot").await?;
        client.get("/in-the-log").await?;
        close(client).await
    });
}

#[test]
fn tls_feed_accepts_only_observer_and_allowlisted_certificates() {
    on_processes(alone(), async |cluster| {
        let pki = Pki::new().await?;
        let file = |name: &str| pki.path(name).display().to_string();
        let authority = file("authority.pem");
        admit_local(cluster, &[]).await?;
        let join = open_feeds(cluster, &format!("--tls-authority {authority} --feed-to x509:CN=named")).await?;
        let start = async |name: &str, kind: &str, join: &str| {
            pki.run(&["issue", name, kind, "--authority", &authority]).await?;
            let certificate = file(&format!("{name}.pem"));
            let key = file(&format!("{name}-key.pem"));
            Observer::start(&format!("{join} --tls-cert {certificate} --tls-key {key} --tls-ca {}", file("ca.pem")))
        };
        // Its empty replica has no rule that would admit the request for its status.
        let web = start("web", "--host=localhost", &format!("{join} --client-auth optional")).await?;
        let plain = Observer::start(&join)?;
        let relay = free_address();
        let observer = start("sidecars", "--observer", &format!("{join} --feed-addr {relay}")).await?;
        let named = start("named", "--host=localhost", &join).await?;

        observer.says("\nready\n").await?;
        let client =
            Client::builder(format!("https://{}", observer.client)).tls(pki.issue("app").await?).connect().await?;
        client.create("/secret").await?;
        named.client().await?.get("/secret").await?;
        let below = start("further", "--observer", &format!("--join {relay}")).await?;
        below.client().await?.get("/secret").await?;
        ensure!(admin::status(below.admin).await?.hops == 2);
        let local = quorate::Admin::new(format!("http://{}", observer.client))?.sessions().await;
        ensure!(matches!(local, Err(quorate::Error::NotPermitted { .. })), "local is an operator: {local:?}");
        web.says("certificate is not authorized for observers").await?;
        plain.says("no upstream is available").await?;
        for stranger in [web, plain] {
            ensure!(admin::status(stranger.admin).await?.zxid == 0);
        }
        close(client).await
    });
}

/// Starts `count` observers concurrently, a third of them relays. One client per observer keeps `in_flight` writes
/// outstanding while the leader is paused repeatedly, for this many `seconds`.
#[cfg(target_os = "linux")]
fn crowd(count: usize, feed_max: usize, in_flight: usize, seconds: u64) {
    use std::{cell::Cell, collections::BTreeSet};

    use futures_util::future::try_join_all;

    on_processes(Options { election_timeout_ms: 3_000, ..Options::default() }, async |cluster| {
        let join = open_feeds(cluster, &format!("--feed-max {feed_max}")).await?;
        let observers = (0..count).map(|nth| {
            let relay = if nth % 3 == 2 { format!("--feed-addr {}", free_address()) } else { String::new() };
            Observer::start(&format!("{join} --election-timeout-ms 3000 --feed-max {feed_max} {relay}"))
        });
        let observers = observers.collect::<Result<Vec<_>>>()?;
        let clients = try_join_all(observers.iter().map(Observer::client)).await?;
        let sessions =
            || clients.iter().filter_map(|client| Some(client.session()?.id().to_string())).collect::<BTreeSet<_>>();
        let opened = sessions();
        ensure!(opened.len() == count && opened.iter().all(|id| id.starts_with("0xfe")), "{opened:?}");

        eventually("each observer has two connections", SOON, || async {
            let mut connections = 0;
            for door in cluster
                .ids()
                .into_iter()
                .map(|id| cluster.admin_address(id))
                .chain(observers.iter().map(|one| one.admin))
            {
                let status: serde_json::Value = serde_json::from_str(&admin::get(door, "/api/v1/status").await?.1)?;
                let feed = status["doors"].as_array().context("doors")?.iter().find(|door| door["name"] == "feed");
                connections += feed.and_then(|feed| feed["connections"].as_u64()).unwrap_or_default();
            }
            ensure!(connections == 2 * count as u64, "{connections} connections are open");
            Ok(())
        })
        .await?;

        clients[0].create("/counter").await?;
        let began = std::time::Instant::now();
        let writes = Cell::new(0);
        let write = async |client: &Client| {
            while began.elapsed().as_secs() < seconds {
                client.set("/counter", vec![7; 256]).await?;
                writes.set(writes.get() + 1);
            }
            anyhow::Ok(())
        };
        let writers = clients.iter().flat_map(|client| std::iter::repeat_n(client, in_flight)).map(&write);
        let mut writing = std::pin::pin!(try_join_all(writers));
        let leader = cluster.leader().await?;
        let pid = cluster.pids().nth(usize::from(leader) - 1).context("the process is not running")?;
        loop {
            cluster.pause(leader).await?;
            tokio::time::sleep(Duration::from_millis(100)).await;
            cluster.resume(leader).await?;
            if let Ok(written) = tokio::time::timeout(Duration::from_millis(100), &mut writing).await {
                written?;
                break;
            }
        }
        ensure!(clients[0].get("/counter").linearizable().await?.stat.version as usize == writes.get());
        ensure!(sessions() == opened, "a session was lost");
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let kib: u64 =
            status.split("VmHWM:").nth(1).and_then(|rest| rest.split_whitespace().next()).context("a peak")?.parse()?;
        println!("for {} writes the leader took {kib} KiB at most", writes.get());
        ensure!(kib < 256 << 10);
        Ok(())
    });
}

#[test]
#[cfg(target_os = "linux")]
fn concurrent_observers_get_unique_session_ids_and_use_two_connections() {
    crowd(12, 3, 50, 2);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn three_hundred_observers_start_and_write_concurrently() {
    // Every observer applies every write on this machine. With 50 each, two cores fall behind and sessions are lost.
    let cores = std::thread::available_parallelism().unwrap().get();
    crowd(300, 8, (3 * cores).min(50), 30);
}

/// As many writes in flight as 50 on each of 300 observers, without starving the processes of processor time.
#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn observers_keep_their_sessions_with_fifteen_thousand_writes_in_flight() {
    // For more than twice the session timeout.
    crowd(30, 4, 500, 90);
}

#[tokio::test]
async fn dev_starts_observers() -> Result<()> {
    let dir = TempDir::new()?;
    // Use ports below the range from which other tests pick theirs.
    let base =
        (2_000..6_000).step_by(500).find(|base| (*base..base + 410).all(is_free)).context("no ports are free")?;
    let mut command = process::command()?;
    command.args(words(&format!("dev --observers 2 --port-base {base} --data-dir"))).arg(dir.path().join("data"));
    let _dev = Process::start(command, &dir.path().join("said"))?;

    let last = eventually("the last observer serves", SOON, || async {
        let status = admin::status(([127, 0, 0, 1], base + 205).into()).await?;
        status.ready.then_some(status).context("not yet")
    });

    ensure!(last.await?.role == "observer");
    close(connect(vec![format!("http://127.0.0.1:{}", base + 5)], Duration::from_secs(10)).await?).await
}
