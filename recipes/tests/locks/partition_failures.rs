//! Partitions end up on replicas that can process them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate::{Client, ClientBuilder};
use quorate_recipes::{CancellationToken, Partition, Partitions, task};
use quorate_sidecar::testing::TestEnsemble;

use super::support::{PATIENCE, children, client, eventually, expire, patient_ensemble};

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[derive(Clone)]
struct Replica {
    client: Client,
    shutdown: CancellationToken,
    /// The partitions whose tasks did not fail.
    started: Arc<Mutex<Vec<Partition>>>,
}

impl Replica {
    fn new(client: Client) -> Self {
        Self { client, shutdown: CancellationToken::new(), started: Arc::default() }
    }

    async fn connect(ensemble: &TestEnsemble) -> Self {
        Self::new(on_socket(ensemble).await.unwrap())
    }

    async fn start(ensemble: &TestEnsemble, failing: &str) -> Self {
        let replica = Self::connect(ensemble).await;
        tokio::spawn(replica.clone().run(failing.to_owned()));
        replica
    }

    /// Fails on the partitions whose letters are in `failing`.
    async fn run(self, failing: String) {
        let partitions = Partitions::new(&self.client, "/group", NAMES).unwrap().name("shards");
        let work = |partition: Partition| {
            let works = !failing.contains(partition.name());
            let stop = partition.cancellation();
            self.started.lock().extend(works.then_some(partition));
            async move {
                anyhow::ensure!(works, "disk is broken");
                stop.cancelled().await;
                anyhow::Ok(())
            }
        };
        let result = partitions.try_run(self.shutdown.clone(), work).await;
        assert!(result.is_ok() || self.client.shutdown_token().is_cancelled(), "{result:?}");
    }

    fn working(&self) -> usize {
        self.started.lock().iter().filter(|partition| partition.is_held()).count()
    }

    fn failures(&self) -> u64 {
        task::statuses(&self.client).iter().map(|task| task.failures).sum()
    }
}

/// A client that is configured for crash detection. The test ensemble has no socket, so it uses its fallback.
fn on_socket(ensemble: &TestEnsemble) -> ClientBuilder {
    Client::builder("unix:absent.sock").fallback(ensemble.endpoints()).session_timeout(PATIENCE)
}

/// Waits until the replicas run `count` partitions, and checks that they start no others.
async fn settles_at(replicas: &[Replica], count: usize) {
    let working = || replicas.iter().map(Replica::working).sum::<usize>();
    eventually(&format!("{count} partitions run"), async || working() == count).await;
    // A replica that did not wait would start a partition during these writes.
    for _ in 0..30 {
        for replica in replicas {
            replica.client.set("/group", "").await.unwrap();
        }
        assert_eq!(working(), count);
    }
}

#[quorate_testkit::test]
async fn failing_partitions_move_to_a_healthy_replica() {
    let ensemble = patient_ensemble(1).await;
    let broken = Replica::start(&ensemble, "abcdef").await;
    eventually("a task fails", async || broken.failures() > 0).await;

    let healthy = Replica::start(&ensemble, "").await;

    eventually("the healthy replica runs everything", async || healthy.working() == 6).await;
    let status = task::statuses(&broken.client).remove(0);
    assert_eq!((status.name.as_str(), status.last_error.as_deref()), ("shards", Some("disk is broken")));
}

#[quorate_testkit::test]
async fn partition_that_fails_everywhere_is_still_retried() {
    let ensemble = patient_ensemble(1).await;
    let first = Replica::start(&ensemble, "a").await;
    let second = Replica::start(&ensemble, "a").await;
    eventually("both replicas decline it", async || children(&first.client, "/group/declined").await.len() == 2).await;

    let before = first.failures() + second.failures();

    eventually("it is retried", async || first.failures() + second.failures() > before + 3).await;
    eventually("the others run", async || first.working() + second.working() == 5).await;
}

#[quorate_testkit::test]
async fn failing_partitions_move_without_changing_the_assignment() {
    let ensemble = patient_ensemble(1).await;
    let broken = Replica::start(&ensemble, "abcdef").await;
    eventually("a task fails", async || broken.failures() > 0).await;

    let healthy = Replica::start(&ensemble, "").await;

    eventually("the healthy replica runs both shares", async || healthy.working() == 6).await;
    let stored = client(&ensemble).await.get("/group/assignment").await.unwrap();
    let assignment: BTreeMap<String, Vec<String>> = serde_json::from_slice(&stored.data).unwrap();
    assert_eq!(assignment.values().map(Vec::len).collect::<Vec<_>>(), [3, 3]);
    assert_eq!(stored.stat.version, 1, "only the joins are written");
}

#[quorate_testkit::test]
async fn restarted_replica_takes_no_share_until_its_crashed_process_has_left() {
    let ensemble = patient_ensemble(1).await;
    let healthy = Replica::start(&ensemble, "").await;
    let crashed = Replica::connect(&ensemble).await;
    let has_joined = async || {
        children(&healthy.client, "/group/probes").await.len() == 2 && (healthy.working(), crashed.working()) == (3, 3)
    };
    // Like a killed process, a future that is no longer polled keeps its nodes and does not respond.
    let mut process = Box::pin(crashed.clone().run(String::new()));
    tokio::select! {
        () = &mut process => panic!("the replica stopped"),
        _ = eventually("both replicas have a share", has_joined) => {}
    }

    let restarted = Replica::start(&ensemble, "").await;

    let is_waiting = async || {
        let mut pending = 0;
        for name in children(&restarted.client, "/group/probes").await {
            pending += restarted.client.get(&format!("/group/probes/{name}")).await.unwrap().data.len();
        }
        pending == 1
    };
    // A replica that did not wait would join during these round trips.
    for _ in 0..20 {
        eventually("one probe has no response", &is_waiting).await;
        assert_eq!(children(&restarted.client, "/group/members").await.len(), 2);
    }
    assert_eq!(healthy.working(), 3);
    expire(&ensemble, &crashed.client).await;
    eventually("the new process has a share", async || (healthy.working(), restarted.working()) == (3, 3)).await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn repeated_crashes_delay_only_the_partitions_that_were_affected_twice() {
    // The sessions must time out, because an expiry on request is not a crash. This tick limits them to 5 s.
    let ensemble = TestEnsemble::builder().members(1).tick(Duration::from_millis(250)).start().await.unwrap();
    let mut replicas = Vec::new();
    for _ in NAMES {
        replicas.push(Replica::start(&ensemble, "").await);
    }
    eventually("each replica has a share", async || replicas.iter().all(|replica| replica.working() == 1)).await;

    replicas.pop().unwrap().client.abandon();
    settles_at(&replicas, 6).await;
    let successor = replicas.iter().position(|replica| replica.working() == 2).unwrap();
    replicas.remove(successor).client.abandon();

    settles_at(&replicas, 5).await;
}
