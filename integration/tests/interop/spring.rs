//! Spring Boot: contexts have the same precedence as in Spring, and `examples/spring` does what its README describes.

use std::{net::SocketAddr, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use quorate_integration::{
    cluster::on_processes,
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect},
    peers,
    process::example,
};
use quorate_recipes::{
    Discovery, Election, Mutex,
    config::{Config, History, Precedence},
    election::Layout,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{
    options,
    program::{PATIENCE, Program, source},
};

const CONTEXTS: [&str; 8] = [
    "orders",
    "orders,prod",
    "orders,eu",
    "orders,default",
    "application",
    "application,prod",
    "application,eu",
    "application,default",
];

/// Compiles a Java program against the jars of a peer, and returns the directory with its classes.
pub(crate) fn compile(peer: &Path, program: &str) -> TempDir {
    let classes = TempDir::with_prefix("quorate-spring-").unwrap();
    let compiled = Command::new("javac")
        .args(["-parameters", "-cp", &format!("{}/*", peer.join("lib").display()), "-d"])
        .arg(classes.path())
        .arg(source(program))
        .output()
        .expect("javac runs");
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
    classes
}

#[test]
fn context_precedence_matches_spring() {
    let peer = peers::find(peers::SPRING);
    let classes = compile(&peer, "spring/Settings.java");

    on_processes(options(), async |cluster| {
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        // For each pair of contexts, there is a key that both set to their own name.
        let pairs = (0..CONTEXTS.len()).flat_map(|one| (one + 1..CONTEXTS.len()).map(move |other| (one, other)));
        let keys: Vec<_> =
            pairs.map(|(one, other)| (format!("key{one}{other}"), [CONTEXTS[one], CONTEXTS[other]])).collect();
        for (key, contexts) in &keys {
            for context in contexts {
                client.create(&format!("/config/{context}/{key}")).parents().data(*context).await?;
            }
        }
        // Spring must find neither the records of these edits nor the key that was rolled back.
        for application in ["orders", "application"] {
            let config = Config::spring(&client).application(application).await?;
            let revision = config.edit().set("mistake.size", 0).commit().await?;
            let history = History::new(&client, "/config", application);
            history.undo(revision).await?.apply().await?;
            ensure!(history.entries().await?[0].undoes == Some(revision), "the rollback was not recorded");
        }

        let mut command = peers::java(&peer, Some(classes.path()));
        command.args(["Settings", &cluster.zookeeper_addresses()]).arg(classes.path());
        let said = Program::start("spring", command)?.succeeds().await?;

        for (way, precedence) in [("import", Precedence::ConfigImport), ("bootstrap", Precedence::Bootstrap)] {
            for profiles in ["", "prod,eu"] {
                let start = format!("{way} [{profiles}] ");
                let told: Vec<_> = said.iter().filter_map(|line| line.strip_prefix(&start)?.split_once('=')).collect();
                let active = profiles.split(',').filter(|profile| !profile.is_empty());
                let config = Config::spring(&client).application("orders").profiles(active).precedence(precedence);
                let config = config.build().await?;
                ensure!(!told.is_empty() && config.snapshot().keys().count() == told.len(), "{start}{told:?}");
                for (key, value) in told {
                    ensure!(keys.iter().any(|(known, _)| known == key), "{start}Spring sees the key {key}");
                    let ours: String = config.get(key).with_context(|| format!("{start}{key}"))?;
                    ensure!(ours == value, "{start}{key}: {value} there, {ours} here");
                }
            }
        }
        close(client).await
    });
}

#[test]
fn a_spring_boot_application_and_a_rust_service_work_together() {
    let peer = peers::find(peers::ORDERS);
    let example = example("payments").unwrap();

    on_processes(options(), async |cluster| {
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        let election =
            Election::builder(&client, "/spring-integration/leader/shop").layout(Layout::Selector).build()?;
        let endpoints = cluster.endpoints().join(",");
        let start_payments = async || {
            let mut command = Command::new(&example);
            command.env("QUORATE_ENDPOINT", &endpoints).env("LISTEN", "127.0.0.1:0");
            let mut payments = Program::start("payments", command)?;
            let address: SocketAddr = payments.says("listening on http://").await?.parse()?;
            anyhow::Ok((payments, address))
        };
        let candidates = async |expected: &[&str]| {
            eventually(format!("the candidates are {expected:?}"), SOON, async || match election.participants().await {
                Ok(all) if all.iter().map(|one| one.id()).eq(expected.iter().copied()) => Ok(()),
                other => Err(format!("{other:?}")),
            })
            .await
        };

        let (first_payments, payments) = start_payments().await?;
        candidates(&["payments"]).await?;
        let mut command = Command::new("java");
        command.args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-jar"]).arg(peer.join("orders.jar"));
        command.arg(format!("--spring.cloud.zookeeper.connect-string={}", cluster.zookeeper_addresses()));
        command.args(["--server.port=0", "--logging.level.root=warn"]);
        let orders_program = Program::start("orders", command)?;
        let view = Discovery::spring(&client).service("orders").watch().await?;
        view.wait_for(1, PATIENCE).await?;
        let orders = view.instances()[0].clone();
        let orders: SocketAddr = format!("127.0.0.1:{}", orders.port().context("it has a port")?).parse()?;

        // The services call each other by name.
        answers(payments, "/call", "hello from orders").await?;
        answers(orders, "/call", "hello from payments").await?;

        // Both pick up a changed setting at run time.
        client.set("/config/application/greeting", "good day").or_create().await?;
        answers(payments, "/", "good day from payments").await?;
        answers(orders, "/", "good day from orders").await?;

        // Both follow an edit and its rollback.
        let config = Config::spring(&client).await?;
        let revision = config.edit().set("greeting", "go away").commit().await?;
        answers(payments, "/", "go away from payments").await?;
        answers(orders, "/", "go away from orders").await?;
        History::new(&client, "/config", "application").undo(revision).await?.apply().await?;
        answers(payments, "/", "good day from payments").await?;
        answers(orders, "/", "good day from orders").await?;

        // Both contend for the same lock.
        let mutex = Mutex::new(&client, "/locks/number")?;
        let guard = mutex.lock().await?;
        let numbers =
            tokio::spawn(async move { tokio::try_join!(ask(payments, "POST /number"), ask(orders, "POST /number")) });
        eventually("both wait for the lock", SOON, async || match mutex.queue().await {
            Ok(queue) if queue.len() == 3 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await?;
        ensure!(client.exists("/number").await?.is_none(), "a service ignored the lock");
        guard.release().await?;
        let (one, other) = numbers.await??;
        ensure!([&one, &other] == ["1", "2"] || [&one, &other] == ["2", "1"], "{one} and {other}");

        // One service leads, and the next takes over when the leader exits.
        candidates(&["payments", "orders"]).await?;
        answers(payments, "/leader", "payments").await?;
        answers(orders, "/leader", "payments").await?;
        first_payments.terminate()?;
        candidates(&["orders"]).await?;
        answers(orders, "/leader", "orders").await?;
        let (_second_payments, payments) = start_payments().await?;
        candidates(&["orders", "payments"]).await?;
        answers(payments, "/leader", "orders").await?;
        orders_program.terminate()?;
        candidates(&["payments"]).await?;
        answers(payments, "/leader", "payments").await?;
        close(client).await
    });
}

/// Waits until `GET path` returns `expected`.
async fn answers(service: SocketAddr, path: &str, expected: &str) -> Result<()> {
    eventually(format!("{service}{path} answers {expected:?}"), SOON, async || {
        match ask(service, &format!("GET {path}")).await {
            Ok(answer) if answer == expected => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await?;
    Ok(())
}

pub(crate) async fn ask(service: SocketAddr, request: &str) -> Result<String> {
    let mut stream = TcpStream::connect(service).await?;
    let head = format!("{request} HTTP/1.1\r\nHost: {service}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(head.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Ok(answer.split_once("\r\n\r\n").context("incomplete response headers")?.1.trim().to_owned())
}
