//! Partitions have one owner each, are divided evenly, and move as little as possible.

use std::{collections::BTreeMap, env, process::Stdio, time::Duration};

use quorate::{Client, RetryPolicy};
use quorate_recipes::{App, CancellationToken, Error, Instance, Partition, Partitions, app::Running};
use quorate_sidecar::testing::TestEnsemble;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    sync::{mpsc, watch},
};

use super::{
    cancel::polled_at_most,
    support::{builder, client, eventually, expire, in_time, patient_ensemble},
};

const PATH: &str = "/orders/partitions";
const ENDPOINTS: &str = "PARTITIONS_TEST_ENDPOINTS";

fn partitions(client: &Client, count: usize) -> Partitions {
    Partitions::new(client, PATH, (0..count).map(|n| n.to_string())).unwrap()
}

/// One replica process of the test below.
async fn replica(endpoints: &str) {
    let client = Client::builder(endpoints).session_timeout(Duration::from_secs(4)).connect().await.unwrap();
    // Without a remainder, even counts show that no more partitions will move.
    let partitions = partitions(&client, 60);
    let app =
        App::new(&client, Instance::builder("orders").address("127.0.0.1").port(1).id(std::process::id().to_string()));
    let serve = |app: Running| {
        app.spawn(async move |leaving| {
            let consume = |partition: Partition| async move {
                println!("\nowns {} {}", partition.name(), partition.token().0);
                partition.cancellation().cancelled().await;
                anyhow::Ok(())
            };
            partitions.try_run(leaving, consume).await
        });
        async move {
            app.stopping().await;
            anyhow::Ok(())
        }
    };
    app.drain_for(Duration::ZERO).run(serve).await.unwrap();
}

/// The replica processes, and for each partition the process that owned it with each fencing token.
struct Fleet {
    endpoints: String,
    processes: Vec<Child>,
    owners: watch::Sender<BTreeMap<String, BTreeMap<u64, u32>>>,
}

impl Fleet {
    fn join(&mut self) {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--include-ignored", "--exact", std::thread::current().name().unwrap(), "--nocapture"]);
        command.env(ENDPOINTS, &self.endpoints).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().unwrap();
        let pid = process.id().unwrap();
        let owners = self.owners.clone();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                if let ["owns", name, token] = line.split(' ').collect::<Vec<_>>()[..] {
                    owners
                        .send_modify(|all| _ = all.entry(name.into()).or_default().insert(token.parse().unwrap(), pid));
                }
            }
        });
        self.processes.push(process);
    }

    async fn stop(&mut self, signal: Signal) -> u32 {
        let mut process = self.processes.remove(1);
        let pid = process.id().unwrap();
        kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).unwrap();
        in_time(process.wait()).await.unwrap();
        pid
    }

    /// Waits until the highest token of every partition belongs to a live process and the counts are even. A new owner
    /// whose token is not higher than all earlier ones would keep that from happening.
    async fn at_rest(&self) -> Vec<(u64, u32)> {
        let latest = |all: &BTreeMap<_, BTreeMap<_, _>>| -> Vec<(u64, u32)> {
            all.values().filter_map(|owners| owners.last_key_value()).map(|(token, pid)| (*token, *pid)).collect()
        };
        let mut owners = self.owners.subscribe();
        let is_even = |all: &_| {
            let count = |process: &Child| latest(all).iter().filter(|(_, pid)| Some(*pid) == process.id()).count();
            let counts: Vec<_> = self.processes.iter().map(count).collect();
            counts.iter().sum::<usize>() == 60 && counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1
        };
        latest(&in_time(owners.wait_for(is_even)).await.unwrap())
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn five_processes_share_60_partitions_through_joins_leaves_and_kills() {
    if let Ok(endpoints) = env::var(ENDPOINTS) {
        return replica(&endpoints).await;
    }
    let ensemble = TestEnsemble::builder().members(1).tick(Duration::from_millis(500)).start().await.unwrap();
    let endpoints = ensemble.endpoints().join(",");
    let mut fleet = Fleet { endpoints, processes: Vec::new(), owners: watch::Sender::default() };
    (0..4).for_each(|_| fleet.join());
    let mut before = fleet.at_rest().await;

    for signal in [Signal::TERM, Signal::KILL] {
        fleet.join();
        let joined = fleet.at_rest().await;
        assert_eq!(before.iter().zip(&joined).filter(|(before, after)| before != after).count(), 60 / 5);

        let stopped = fleet.stop(signal).await;
        before = fleet.at_rest().await;
        for (earlier, later) in joined.iter().zip(&before) {
            assert_eq!(earlier != later, earlier.1 == stopped, "only the partitions of {stopped} move");
        }
    }
}

#[quorate_testkit::test]
async fn the_next_owner_waits_until_the_previous_one_has_finished() {
    let ensemble = patient_ensemble(1).await;
    let (events, mut log) = mpsc::channel(8);
    let finish = CancellationToken::new();
    let start = |client: Client, shutdown: CancellationToken| {
        let events = events.clone();
        let finish = finish.clone();
        let consume = move |partition: Partition| {
            let events = events.clone();
            let finish = finish.clone();
            async move {
                events.send("started").await.unwrap();
                partition.cancellation().cancelled().await;
                finish.cancelled().await;
                events.send(if partition.is_held() { "finished" } else { "lost" }).await.unwrap();
                anyhow::Ok(())
            }
        };
        tokio::spawn(
            async move { partitions(&client, 1).grace(Duration::from_secs(60)).try_run(shutdown, consume).await },
        )
    };
    let shutdown = CancellationToken::new();
    let first = start(client(&ensemble).await, shutdown.clone());
    assert_eq!(in_time(log.recv()).await, Some("started"));
    let second = client(&ensemble).await;
    start(second.clone(), CancellationToken::new());

    shutdown.cancel();
    let queue = format!("{PATH}/owners/0");
    eventually("the next owner waits", async || second.children(&queue).await.unwrap().names.len() == 2).await;
    finish.cancel();

    assert_eq!(in_time(log.recv()).await, Some("finished"));
    assert_eq!(in_time(log.recv()).await, Some("started"));
    in_time(first).await.unwrap().unwrap();
}

#[quorate_testkit::test]
async fn a_replica_rejoins_after_losing_its_session_and_repairs_a_damaged_assignment() {
    let ensemble = patient_ensemble(1).await;
    let replica = client(&ensemble).await;
    let operator = client(&ensemble).await;
    let (tokens, mut granted) = mpsc::channel(64);
    let partitions = partitions(&replica, 1);
    let consume = move |partition: Partition| {
        tokens.try_send(partition.token()).unwrap();
        std::future::pending::<anyhow::Result<()>>()
    };
    tokio::spawn(async move { partitions.try_run(CancellationToken::new(), consume).await });
    let first = in_time(granted.recv()).await.unwrap();

    let assignment = format!("{PATH}/assignment");
    operator.set(&assignment, "not JSON").await.unwrap();
    expire(&ensemble, &replica).await;

    assert!(in_time(granted.recv()).await.unwrap() > first);
    eventually("the assignment names the new member node", async || {
        let members = operator.children(&format!("{PATH}/members")).opt().await.unwrap();
        let stored = operator.get(&assignment).await.unwrap().data;
        members.is_some_and(|list| list.names.iter().any(|name| stored == format!(r#"{{"{name}":["0"]}}"#)))
    })
    .await;
}

#[quorate_testkit::test]
async fn a_replica_outlasts_a_full_disk_while_it_joins_and_while_it_rebalances() {
    let ensemble = patient_ensemble(1).await;
    let member = ensemble.members().next().unwrap();
    let replica = builder(&ensemble).retry(RetryPolicy::never()).connect().await.unwrap();
    let other = client(&ensemble).await;
    let is_full = async || matches!(replica.set("/missing", "").await, Err(quorate::Error::DiskFull));
    // Requests are answered in order, so the replica's own write is rejected during these round trips.
    let reject_writes = async || {
        for _ in 0..20 {
            assert!(is_full().await);
        }
        ensemble.clear_disk(member).unwrap();
    };
    let partitions = partitions(&replica, 1);
    let (tokens, mut granted) = mpsc::channel(64);
    let run = partitions.try_run(CancellationToken::new(), move |partition| {
        tokens.try_send(partition).unwrap();
        std::future::pending::<anyhow::Result<()>>()
    });
    let faults = async {
        reject_writes().await;
        let partition = granted.recv().await.unwrap();

        other.create(&format!("{PATH}/members/other")).ephemeral().await.unwrap();
        let is_assigned = async || {
            let stored = replica.get(&format!("{PATH}/assignment")).await.unwrap().data;
            String::from_utf8_lossy(&stored).contains("other")
        };
        eventually("the other member is in the assignment", &is_assigned).await;
        ensemble.fill_disk(member).unwrap();
        eventually("writes are rejected", &is_full).await;
        expire(&ensemble, &other).await;
        reject_writes().await;
        eventually("the assignment is updated", async || !is_assigned().await).await;
        assert!(partition.is_held());
    };

    ensemble.fill_disk(member).unwrap();
    eventually("writes are rejected", &is_full).await;
    tokio::select! {
        result = run => panic!("the replica stopped: {result:?}"),
        () = in_time(faults) => {}
    }
}

#[quorate_testkit::test]
async fn a_run_that_is_dropped_at_any_await_point_leaves_no_ephemeral_node() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let partitions = partitions(&client, 1);

    for times in 0.. {
        let shutdown = CancellationToken::new();
        let run = partitions.try_run(shutdown.clone(), |_| {
            shutdown.cancel();
            async { anyhow::Ok(()) }
        });
        let finished = in_time(polled_at_most(times, run)).await;
        for parent in ["members", "probes", "owners/0"] {
            eventually("the nodes are deleted", async || {
                client.janitor().idle().await;
                let path = format!("{PATH}/{parent}");
                client.children(&path).linearizable().opt().await.unwrap().is_none_or(|list| list.names.is_empty())
            })
            .await;
        }
        if let Some(result) = finished {
            return result.unwrap();
        }
    }
}

#[quorate_testkit::test]
async fn invalid_names_are_rejected() {
    let client = Client::builder("127.0.0.1:1").build().unwrap();
    let long = "n".repeat(101);
    let cases: [(&[&str], &str); 6] = [
        (&[], "empty"),
        (&["a", "a"], "twice"),
        (&["a/b"], "a/b"),
        (&[""], "valid"),
        (&[".."], ".."),
        (&[&long], "100"),
    ];
    for (names, expected) in cases {
        let error = Partitions::new(&client, PATH, names.iter().copied()).unwrap_err();
        assert!(matches!(error, Error::Partitions { .. }) && error.to_string().contains(expected), "{error}");
    }
    let endless = Partitions::new(&client, PATH, (0_u64..).map(|n| n.to_string())).unwrap_err();
    assert!(endless.to_string().contains("4096"), "{endless}");
}
