//! Work that kills its process is handed on immediately once, and then after a delay.

use std::time::{Duration, Instant};

use quorate::{Client, EphemeralFilter};
use quorate_recipes::{
    CancellationToken, Election, Hold, Job, Partitions,
    task::{self, TaskState},
};
use quorate_sidecar::testing::TestEnsemble;
use tokio::sync::mpsc;

use super::support::{client, eventually, in_time};

const SESSION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Leader,
    Partition,
    Job,
}

/// Replicas of one task, which report each start of its code.
struct Replicas {
    ensemble: TestEnsemble,
    clients: Vec<Client>,
    starts: mpsc::Receiver<Start>,
}

struct Start {
    client: Client,
    shutdown: CancellationToken,
}

impl Replicas {
    async fn start(kind: Kind, count: usize) -> Self {
        let ensemble = TestEnsemble::builder().members(1).tick(SESSION_TIMEOUT / 2).start().await.unwrap();
        let (report, starts) = mpsc::channel(64);
        let mut clients = Vec::new();
        for _ in 0..count {
            let client = Client::builder(ensemble.endpoints()).session_timeout(SESSION_TIMEOUT).await.unwrap();
            tokio::spawn(run(kind, client.clone(), report.clone()));
            clients.push(client);
        }
        Self { ensemble, clients, starts }
    }

    /// Waits for the next start, and fails if a replica delays it.
    async fn next_start(&mut self) -> Start {
        let is_delayed =
            async || self.clients.iter().flat_map(task::statuses).any(|task| task.state == TaskState::Crashing);
        tokio::select! {
            start = self.starts.recv() => start.unwrap(),
            _ = eventually("the next start", is_delayed) => panic!("the start was delayed"),
        }
    }
}

impl Start {
    /// Leaves the session to time out, without any cleanup.
    fn crash(self) {
        self.client.abandon();
    }
}

async fn run(kind: Kind, client: Client, report: mpsc::Sender<Start>) {
    let shutdown = CancellationToken::new();
    let work = |hold: &Hold| {
        _ = report.try_send(Start { client: client.clone(), shutdown: shutdown.clone() });
        let stop = hold.cancellation();
        async move {
            stop.cancelled().await;
            anyhow::Ok(())
        }
    };
    // This fails when the replica crashes.
    _ = match kind {
        Kind::Leader => {
            let election = Election::builder(&client, "/poison").build().unwrap();
            election.try_run(shutdown.clone(), |leadership| work(&leadership)).await
        }
        Kind::Partition => {
            let partitions = Partitions::new(&client, "/poison", ["a"]).unwrap();
            partitions.try_run(shutdown.clone(), |partition| work(&partition)).await
        }
        Kind::Job => {
            let job = Job::builder(&client, "/poison").every(Duration::from_millis(50)).build().unwrap();
            job.run(shutdown.clone(), |run| work(&run)).await
        }
    };
}

async fn second_crash_is_delayed_and_reported(kind: Kind) {
    let mut replicas = Replicas::start(kind, 5).await;
    let operator = client(&replicas.ensemble).await;
    // Graceful handovers do not count.
    for _ in 0..2 {
        replicas.next_start().await.shutdown.cancel();
    }
    replicas.next_start().await.crash();
    let second = replicas.next_start().await;

    let crashed = Instant::now();
    second.crash();

    eventually("the report", async || {
        let nodes = operator.admin().ephemerals(EphemeralFilter::default().data(4096)).await.unwrap();
        task::reports(&nodes).iter().any(|report| report.name == "/poison" && report.state.name() == "crashing")
    })
    .await;
    in_time(replicas.starts.recv()).await.unwrap();
    // The delay starts with the expiry, and the last heartbeat may have been a while before the crash.
    assert!(crashed.elapsed() >= 2 * SESSION_TIMEOUT + SESSION_TIMEOUT / 2, "{:?}", crashed.elapsed());
}

#[quorate_testkit::test]
async fn leader_task_waits_after_its_second_crash() {
    second_crash_is_delayed_and_reported(Kind::Leader).await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn partition_waits_after_its_second_crash() {
    second_crash_is_delayed_and_reported(Kind::Partition).await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn job_waits_after_its_second_crash() {
    second_crash_is_delayed_and_reported(Kind::Job).await;
}

#[quorate_testkit::test]
async fn job_whose_other_runs_succeed_is_not_delayed() {
    let mut replicas = Replicas::start(Kind::Job, 5).await;
    for _ in 0..2 {
        replicas.next_start().await.crash();
        replicas.next_start().await.shutdown.cancel();
    }
    replicas.next_start().await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn expiries_on_request_cause_no_delay() {
    for kind in [Kind::Leader, Kind::Partition, Kind::Job] {
        let mut replicas = Replicas::start(kind, 2).await;
        let operator = client(&replicas.ensemble).await;
        for _ in 0..2 {
            let session = replicas.next_start().await.client.session().unwrap().id();
            operator.admin().expire(session).await.unwrap();
            let session = replicas.next_start().await.client.session().unwrap().id();
            replicas.ensemble.expire_session(session.0).await.unwrap();
        }
        replicas.next_start().await;
    }
}
