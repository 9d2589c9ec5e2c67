//! Curator's `DistributedAtomicLong` and `Counter` share a counter while their processes are killed.

use std::{collections::BTreeSet, env, fs, process::Command, time::Duration};

use anyhow::{Result, ensure};
use quorate::Client;
use quorate_integration::{
    cluster::on_processes,
    ensemble::Ensemble,
    eventually::eventually,
    load::{close, connect, pause},
    peers,
};
use quorate_recipes::Counter;
use tempfile::NamedTempFile;
use tokio::process::Child;

use crate::{options, program::PATIENCE, spring::compile};

/// With this variable, the test runs as the Rust process that increments the counter at that path.
const COUNT_AT: &str = "INTEROP_COUNT_AT";

/// A process that increments a counter until it is killed, and prints each new count.
struct Incrementer {
    child: Child,
    output: NamedTempFile,
}

impl Incrementer {
    fn start(command: Command) -> Result<Self> {
        let output = NamedTempFile::new()?;
        let child = tokio::process::Command::from(command).stdout(output.reopen()?).kill_on_drop(true).spawn()?;
        Ok(Self { child, output })
    }

    fn counts(&self) -> Vec<i64> {
        let output = fs::read_to_string(self.output.path()).unwrap_or_default();
        let lines = output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        lines.filter_map(|line| line.rsplit_once("count ")?.1.parse().ok()).collect()
    }

    async fn makes_progress(&self) -> Result<()> {
        let wanted = self.counts().len() + 20;
        let probe = async || if self.counts().len() >= wanted { Ok(()) } else { Err(format!("{:?}", self.counts())) };
        Ok(eventually("a process increments the counter", PATIENCE, probe).await?)
    }

    /// Sends SIGKILL, and returns the counts that the process has printed.
    async fn kill(mut self) -> Result<Vec<i64>> {
        self.child.kill().await?;
        Ok(self.counts())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn increment_forever(path: &str) -> Result<()> {
    let counter = Counter::new(&Client::from_env().await?, path)?;
    loop {
        println!("count {}", counter.increment().await?);
        pause(Duration::from_millis(2)).await;
    }
}

#[test]
fn curator_and_rust_share_a_counter() {
    if let Ok(path) = env::var(COUNT_AT) {
        return increment_forever(&path).unwrap();
    }
    let peer = peers::find(peers::CURATOR);
    let classes = compile(&peer, "java/Counting.java");

    on_processes(options(), async |cluster| {
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        for (path, java_is_first) in [("/counters/java", true), ("/counters/rust", false)] {
            let mut java = peers::java(&peer, Some(classes.path()));
            java.args(["Counting", &cluster.zookeeper_addresses(), path]);
            let mut rust = Command::new(env::current_exe()?);
            rust.args(["--exact", "counter::curator_and_rust_share_a_counter", "--nocapture"]);
            rust.env(COUNT_AT, path).env("QUORATE_ENDPOINT", cluster.endpoints().join(","));
            let (first, second) = if java_is_first { (java, rust) } else { (rust, java) };

            // The first process creates the node, competes with the second, and dies before it.
            let first = Incrementer::start(first)?;
            first.makes_progress().await?;
            let second = Incrementer::start(second)?;
            second.makes_progress().await?;
            first.makes_progress().await?;
            let mut counts = first.kill().await?;
            second.makes_progress().await?;
            counts.extend(second.kill().await?);

            let unique: BTreeSet<_> = counts.iter().copied().collect();
            ensure!(unique.len() == counts.len() && unique.first() == Some(&1), "{path}: {counts:?}");
            // Each process can have died between its last write and printing the result.
            let count = Counter::new(&client, path)?.get().await?;
            let unprinted = count - i64::try_from(counts.len())?;
            ensure!((0..=2).contains(&unprinted) && unique.last() <= Some(&count), "{path}: {count} after {counts:?}");
        }
        close(client).await
    });
}
