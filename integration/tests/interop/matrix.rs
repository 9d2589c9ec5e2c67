//! Each third-party lock and election against each of Quorate's, in both orders.

use std::{pin::pin, process::Command, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use futures_util::future::{join_all, try_join_all};
use quorate::Client;
use quorate_integration::{
    DIRECTORY,
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect, pause},
    process,
};
use quorate_recipes::Mutex;
use quorate_tree::{LEVEL_MAX, QUEUE_CYCLE};
use tokio::time::timeout;

use crate::{
    at_level,
    contenders::{Guard, Library, Ours, Peer, is_reader},
    program::Program,
};

/// A contender that misjudges the queue enters in this time, and a holder that it disregards gives up.
const OBSERVED_FOR: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    TheirsFirst,
    OursFirst,
    /// Our writer is first, and downgrades while their contender waits.
    DowngradeWhileWaiting,
}

/// Two contenders on a path of their own.
struct Case {
    library: Library,
    theirs: &'static str,
    ours: Ours,
    order: Order,
    level: u32,
    path: String,
}

impl Case {
    /// Returns the lowest and the highest sequence number that the contenders had.
    async fn run(&self, client: &Client, peer: &Peer) -> Result<(u64, u64)> {
        let run = async {
            if self.order == Order::TheirsFirst {
                self.theirs_first(client, peer).await
            } else {
                self.ours_first(client, peer).await
            }
        };
        // The other waits time out earlier, with their own messages.
        let numbers = timeout(2 * SOON, run).await.context("the free lock was not granted")??;
        // Curator's elections leave in the background.
        self.queued(client, 0).await?;
        Ok(numbers)
    }

    async fn theirs_first(&self, client: &Client, peer: &Peer) -> Result<(u64, u64)> {
        let Self { theirs, ours, path, .. } = self;
        peer.join(path, theirs).await?;
        peer.granted(path).await?;

        let mut acquire = pin!(ours.acquire(client, path));
        if *ours == Ours::Reader && is_reader(theirs) {
            let guard = acquire.await?;
            let numbers = self.observe(client).await?;
            peer.leave(path).await?;
            guard.release().await?;
            return Ok(numbers);
        }
        let numbers = tokio::select! {
            guard = &mut acquire => return guard.and(Err(anyhow!("two holders"))),
            numbers = self.observe(client) => numbers?,
        };
        self.check_listing(peer, "java", "rust").await?;
        peer.leave(path).await?;
        acquire.await?.release().await?;
        Ok(numbers)
    }

    async fn ours_first(&self, client: &Client, peer: &Peer) -> Result<(u64, u64)> {
        let Self { theirs, ours, path, .. } = self;
        let first = if self.order == Order::DowngradeWhileWaiting { Ours::Writer } else { *ours };
        let mut guard = first.acquire(client, path).await?;
        peer.join(path, theirs).await?;
        if first != *ours
            && let Guard::Write(writer) = guard
        {
            self.observe(client).await?;
            guard = Guard::Lock(writer.downgrade().await?);
        }
        let numbers = self.observe(client).await?;

        // kazoo's `ReadLock` waits for our reader, which needs an exclusive label to hold off kazoo's `Lock`.
        if ours.is_reader() && *theirs == "readLock" {
            peer.granted(path).await?;
        } else {
            ensure!(!peer.holds(path).await?, "two holders");
        }
        self.check_listing(peer, "rust", "java").await?;
        guard.release().await?;
        peer.granted(path).await?;
        peer.leave(path).await?;
        Ok(numbers)
    }

    /// Leaves both contenders in the queue for a while, and returns their sequence numbers.
    async fn observe(&self, client: &Client) -> Result<(u64, u64)> {
        let numbers = self.queued(client, 2).await?;
        pause(OBSERVED_FOR).await;
        Ok((numbers[0], numbers[1]))
    }

    /// Waits until the queue has `count` contenders, and returns their sequence numbers.
    async fn queued(&self, client: &Client, count: usize) -> Result<Vec<u64>> {
        let mutex = Mutex::new(client, &self.path)?;
        let queue = eventually(format!("the queue has {count} contenders"), SOON, async || {
            let queue = mutex.queue().await?;
            ensure!(queue.len() == count, "{queue:?}");
            Ok(queue)
        });
        queue.await?.iter().map(|entry| Ok(entry.path[entry.path.len() - 10..].parse()?)).collect()
    }

    /// Checks that Curator lists each contender once, and reads the ID of our candidate.
    async fn check_listing(&self, peer: &Peer, first: &str, second: &str) -> Result<()> {
        if self.level < 10 || matches!(self.library, Library::Kazoo | Library::Go) {
            return Ok(());
        }
        let listed = peer.list(&self.path).await?;
        // A writer that waits has not downgraded yet.
        let is_read_node = if first == "rust" { self.ours.is_reader() } else { self.ours == Ours::Reader };
        let is_expected = match (self.theirs, self.ours) {
            ("LeaderLatch" | "LeaderSelector", Ours::Election | Ours::Selector) => listed == [first, first, second],
            ("LeaderLatch" | "LeaderSelector", _) => listed.len() == 3 && (listed[0] == "java") == (first == "java"),
            // Each half of Curator's read-write lock lists only its own kind.
            ("readLock" | "writeLock", _) if is_reader(self.theirs) != is_read_node => listed.len() == 1,
            _ => listed.len() == 2,
        };
        ensure!(is_expected, "Curator lists {listed:?}");
        Ok(())
    }
}

/// Returns every pair of recipes that exclude each other at a feature level, in every order.
fn cases(level: u32) -> Vec<Case> {
    let mut cases = Vec::new();
    for library in Library::ALL {
        for &theirs in library.recipes() {
            let in_both_orders =
                Ours::ALL.into_iter().flat_map(|it| [(it, Order::TheirsFirst), (it, Order::OursFirst)]);
            for (ours, order) in in_both_orders.chain([(Ours::Downgraded, Order::DowngradeWhileWaiting)]) {
                if ours.is_respected_by(theirs, level) {
                    let path = format!("/{library:?}-{theirs}-{ours:?}-{order:?}/queue");
                    cases.push(Case { library, theirs, ours, order, level, path });
                }
            }
        }
    }
    cases
}

/// Runs the cases concurrently, once for each check of their sequence numbers. Reports all cases that fail.
async fn run_all(cluster: &Cluster, cases: &[Case], checks: &[fn(u64, u64) -> bool]) -> Result<()> {
    let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
    let peers = Library::ALL.into_iter().map(|library| library.start(cluster)).collect::<Result<Vec<_>>>()?;
    let run = async |case: &Case| {
        let peer = peers.iter().find(|peer| peer.library == case.library).expect("all libraries were started");
        for is_expected in checks {
            let (low, high) = case.run(&client, peer).await?;
            ensure!(is_expected(low, high), "unexpected sequence numbers {low} and {high}");
        }
        Ok(())
    };
    let outcomes = join_all(cases.iter().map(async |case| run(case).await.context(case.path.clone()))).await;
    let failures: Vec<_> = outcomes.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{} of {} cases failed:\n{}", failures.len(), cases.len(), failures.join("\n"));
    close(client).await
}

fn check_at_level(level: u32) {
    on_processes(at_level(level), async |cluster| run_all(cluster, &cases(level), &[|low, high| low < high]).await);
}

#[test]
fn all_recipes_exclude_each_other() {
    check_at_level(LEVEL_MAX);
}

#[test]
fn recipes_with_a_common_label_exclude_each_other_at_level_9() {
    check_at_level(9);
}

/// Sets the sequence counter of every node named `queue` in a backup of the only member, and restores that backup.
async fn set_counters(cluster: &mut Cluster, counter: u64) -> Result<()> {
    let backup = cluster.data(1).with_file_name("backup");
    let mut save = process::command()?;
    save.args(["snapshot", "save", "--auth", "root:secret", "--endpoint", &cluster.endpoint(1)]).arg(&backup);
    Program::start("snapshot save", save)?.succeeds().await?;

    let script = format!(
        "import pathlib, sys; from limits.snapshot_editor import set_counter; \
         set_counter(pathlib.Path(sys.argv[1]), 'queue', {counter})"
    );
    let mut edit = Command::new("python3");
    edit.args(["-B", "-c", &script]).arg(&backup).env("PYTHONPATH", DIRECTORY).env("QUORATE", process::binary()?);
    Program::start("snapshot editor", edit)?.succeeds().await?;

    cluster.kill(1).await?;
    cluster.wipe(1).await?;
    let mut restore = process::command()?;
    restore.args(["snapshot", "restore", "--id", "1", "--ensemble", &cluster.list(&[1])]).arg(&backup);
    restore.arg("--data-dir").arg(cluster.data(1));
    Program::start("snapshot restore", restore)?.succeeds().await?;
    cluster.start(1).await?;
    cluster.all_ready().await
}

#[test]
fn all_recipes_exclude_each_other_across_the_wrap_of_sequence_numbers() {
    let arguments = vec!["--super-digest".into(), "root:J1scEM42CKaLPP5+ElgpgGsuONg=".into()];
    on_processes(Options { members: 1, arguments, ..Options::default() }, async |cluster| {
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        let cases = cases(LEVEL_MAX);
        try_join_all(cases.iter().map(|case| client.create(&case.path).parents().into_future())).await?;
        close(client).await?;
        set_counters(cluster, QUEUE_CYCLE - 1).await?;

        // The numbers wrap only once the queue is empty.
        let before = |low, high| low < QUEUE_CYCLE && high >= QUEUE_CYCLE;
        let after = |low, high| low < high && high < 10;
        run_all(cluster, &cases, &[before, after]).await
    });
}
