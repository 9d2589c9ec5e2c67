//! Very many handshakes at once. The slow tests have the full numbers, and print their times.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use quorate::{Admin, Client, CreateMode};
use quorate_integration::{
    admin,
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::close,
    pki::Pki,
    process,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpStream;

async fn secure(cluster: &mut Cluster) -> Result<Pki> {
    let most = getrlimit(Resource::Nofile).maximum;
    // Where that is refused, the small tests have enough.
    _ = setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most });
    let pki = Pki::new().await?;
    cluster.kill_all().await?;
    cluster.set_arguments(pki.member_arguments());
    cluster.start_all().await?;
    cluster.all_ready().await?;
    Ok(pki)
}

/// The door for ZooKeeper's clients would take half of the open files.
fn start_for_grpc_alone(cluster: &mut Cluster, id: u8) -> Result<()> {
    let mut arguments = cluster.arguments(id);
    let door = arguments.iter().position(|flag| flag == "--zookeeper-addr").context("it has that door")?;
    arguments.drain(door..door + 2);
    let mut command = process::command()?;
    command.args(arguments);
    cluster.start_with(id, command)
}

/// All are at member 1 when it is killed, and know no other one than the leader.
fn comes_back(crowd: usize, election_timeout_ms: u64) {
    on_processes(Options { tick_ms: 2_000, election_timeout_ms, ..Options::default() }, async |cluster| {
        let pki = secure(cluster).await?;
        let (web, endpoints) =
            (pki.issue("web").await?, [1, 2].map(|id| format!("https://{}", cluster.client_door(id))));
        cluster.stop(1).await?;
        start_for_grpc_alone(cluster, 1)?;
        cluster.all_ready().await?;
        cluster.stop(2).await?;
        let connect = async |_| {
            let builder = Client::builder(endpoints.to_vec()).tls(web.clone()).session_timeout(Duration::from_secs(40));
            let client = builder.request_timeout(SOON).connect().await?;
            client.create("/mine-").mode(CreateMode::Ephemeral).sequential().await?;
            anyhow::Ok(client)
        };
        let clients: Vec<_> = stream::iter(0..crowd).map(connect).buffer_unordered(32).try_collect().await?;
        let sessions = || clients.iter().map(|client| Some(client.session()?.id())).collect::<Vec<_>>();
        let opened = sessions();
        start_for_grpc_alone(cluster, 2)?;
        cluster.all_ready().await?;
        let operator = Admin::new(cluster.endpoints())?;
        eventually("member 2 leads", SOON, || operator.transfer(2)).await?;
        let term = cluster.converged().await?.term;

        let killed = Instant::now();
        cluster.kill(1).await?;
        try_join_all(clients.iter().map(|client| client.exists("/").into_future())).await?;

        println!("{crowd} clients are back after {:.1?}", killed.elapsed());
        let names = clients[0].children("/").linearizable().await?.names;
        ensure!(names.len() > crowd && sessions() == opened, "a session has ended");
        let status = cluster.status(2).await?;
        ensure!((status.term, status.leader) == (term, Some(2)), "there was an election: {status:?}");
        stream::iter(clients).map(close).buffer_unordered(256).try_collect().await
    });
}

/// So many callers say nothing, and as many come again and again with a certificate that nobody accepts.
fn others_get_in(crowd: usize) {
    on_processes(Options::default(), async |cluster| {
        let (pki, others) = (secure(cluster).await?, Pki::new().await?);
        let (web, unknown) = (pki.issue("web").await?, others.issue("web").await?.ca(pki.path("ca.pem")));
        let (door, mut silent) = (cluster.client_door(1), Vec::new());
        let builder = || Client::builder(format!("https://{door}"));
        let failed = async || {
            let (_, metrics) = admin::get(cluster.admin_door(1), "/metrics").await?;
            let lines = metrics
                .lines()
                .filter(|line| line.starts_with("quorate_tls_handshakes_total") && line.contains("failed"));
            anyhow::Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok()).sum::<usize>())
        };
        let _strangers = (0..crowd).map(|_| builder().tls(unknown.clone()).build()).collect::<Result<Vec<_>, _>>()?;
        let (began, mut times) = (Instant::now(), Vec::new());
        for _ in 0..crowd {
            silent.push(TcpStream::connect(door).await?);
        }

        while times.len() < crowd || failed().await? < 3 * crowd {
            let asked = Instant::now();
            // Not on the threads that the strangers keep busy.
            let client = builder().tls(web.clone()).runtime(tokio::runtime::Handle::current()).connect().await?;
            times.push(asked.elapsed());
            close(client).await?;
        }

        times.sort();
        let [p50, p99, most] = [50, 99, 100].map(|percent| times[(times.len() - 1) * percent / 100]);
        let (refused, took) = (failed().await?, began.elapsed());
        println!(
            "beside {refused} refusals in {took:.1?}, a session takes {p50:.1?}; p99 {p99:.1?}, at most {most:.1?}"
        );
        let warnings = cluster.log(1).matches("no TLS with a caller").count() as u64;
        ensure!((1..=1 + took.as_secs() / 30).contains(&warnings), "{warnings} warnings");
        Ok(())
    });
}

#[test]
fn a_crowd_comes_back_without_an_election() {
    comes_back(200, 3_000);
}

#[test]
fn callers_who_are_silent_or_refused_keep_nobody_out() {
    others_get_in(50);
}

#[test]
#[ignore = "slow"]
fn ten_thousand_come_back_without_an_election() {
    comes_back(10_000, 600);
}

#[test]
#[ignore = "slow"]
fn two_thousand_who_are_silent_or_refused_keep_nobody_out() {
    others_get_in(1_000);
}
