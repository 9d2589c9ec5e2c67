//! A member inside the service.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, OpenOptions},
    io::Write,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use axum::routing::post;
use quorate::Client;
use quorate_recipes::{Discovery, Mutex, discovery::RoundRobin};
use quorate_sidecar::{Address, Settings, Sidecar, Voters, testing::free_port};
use quorate_starter::{Hold, Locks, Problem, Result, Service};
use quorate_testkit::wait::{PATIENCE, eventually, soon};
use quorate_tree::MemberId;
use rustix::process::Signal;
use tempfile::TempDir;

use super::process::{Process, block, http};

/// The addresses and the disks of three replicas with members.
struct Replicas {
    directory: TempDir,
    peers: [u16; 3],
    clients: [u16; 3],
    session_timeout: &'static str,
}

impl Replicas {
    fn new() -> Self {
        Self {
            directory: TempDir::new().unwrap(),
            peers: [(); 3].map(|()| free_port()),
            clients: [(); 3].map(|()| free_port()),
            session_timeout: "10s",
        }
    }

    /// The replica with index 3 is not in the member list.
    fn spawn(&self, index: usize) -> Process {
        self.spawn_with_endpoints(index, &self.endpoints())
    }

    fn spawn_with_endpoints(&self, index: usize, endpoints: &str) -> Process {
        let [one, two, three] = self.peers;
        let file = format!(
            "variant: journal\nquorate:\n  session-timeout: {}\n  drain: 1s\n  locks.orders.wait: 30s\n  jobs.tick.every: 200ms\n  \
             member:\n    ensemble: 1=127.0.0.1:{one},2=127.0.0.1:{two},3=127.0.0.1:{three}\n    id: {}\n    data-dir: {}\n    \
             client-addr: 127.0.0.1:{}",
            self.session_timeout,
            index + 1,
            self.directory.path().join(index.to_string()).display(),
            self.clients[index % 3],
        );
        let journal = self.directory.path().join("journal");
        Process::spawn(endpoints, &file, &[("JOURNAL", journal.to_str().unwrap()), ("TOKIO_WORKER_THREADS", "1")])
    }

    fn endpoints(&self) -> String {
        self.clients.map(|port| format!("http://127.0.0.1:{port}")).join(",")
    }

    /// The numbers that the replicas have recorded for each kind of work, in order.
    fn journal(&self) -> BTreeMap<String, Vec<u64>> {
        let mut journal = BTreeMap::<_, Vec<_>>::new();
        let text = fs::read_to_string(self.directory.path().join("journal")).unwrap_or_default();
        for (kind, number) in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.split_once(' ')) {
            journal.entry(kind.to_owned()).or_default().push(number.parse().unwrap());
        }
        journal
    }

    async fn all_work_continues(&self) {
        for kind in ["lock", "leader", "job"] {
            self.continues(kind).await;
        }
    }

    async fn continues(&self, kind: &str) {
        let count = || self.journal().get(kind).map_or(0, Vec::len);
        let before = count();
        eventually(kind, async || count() > before).await;
    }
}

/// Adds work that records its fencing token or its due time.
pub(super) fn keep_journal<S: Clone + Send + Sync + 'static>(service: Service<S>, locks: Locks) -> Service<S> {
    let locked = move || {
        locks.run("one", async |lock| {
            work_under("lock", &lock).await;
            Ok::<_, Problem>(())
        })
    };
    service
        .route("/locked", post(locked))
        .route("/block", post(async || block()))
        .leader("journal", async |_, leadership| -> Result<()> {
            while !leadership.cancellation().is_cancelled() {
                work_under("leader", &leadership).await;
            }
            Ok(())
        })
        .job("tick", async |_, run| -> Result<()> {
            record("job", run.due().duration_since(std::time::UNIX_EPOCH)?.as_millis());
            Ok(())
        })
}

async fn work_under(kind: &str, hold: &Hold) {
    record(kind, hold.token().get().into());
    tokio::time::sleep(Duration::from_millis(20)).await;
    if hold.is_held() {
        record(kind, hold.token().get().into());
    }
}

fn record(kind: &str, number: u128) {
    let mut file = OpenOptions::new().create(true).append(true).open(env::var("JOURNAL").unwrap()).unwrap();
    file.write_all(format!("{kind} {number}\n").as_bytes()).unwrap();
}

async fn serving(replica: &Process) {
    replica.logged("instance is ready").await;
}

fn development(ports: [u16; 3], variables: &[(&str, &str)]) -> Process {
    let [client, peer, admin] = ports.map(|port| format!("127.0.0.1:{port}"));
    let file = format!(
        "server.address: ''\nquorate.member: {{ dev: true, client-addr: '{client}', peer-addr: '{peer}', admin-addr: '{admin}' }}"
    );
    Process::spawn("", &file, variables)
}

#[tokio::test]
async fn second_replica_in_development_shares_the_member_and_takes_it_over() {
    let ports = [(); 3].map(|()| free_port());
    let mut first = development(ports, &[]);
    first.logged("relay is running").await;
    let second = development(ports, &[]);
    serving(&second).await;
    assert!(second.log().contains("only on this machine") && !second.log().contains("relay is running"));
    assert_eq!((first.probe("/member/readyz").await, second.probe("/member/readyz").await), (200, 503));
    let metrics = http().get(first.url("management port is listening", "/member/metrics").await).send().await.unwrap();
    assert!(metrics.text().await.unwrap().contains("quorate_has_leader 1"));

    first.signal(Signal::TERM);

    assert_eq!(first.exit().await, Some(0));
    second.logged("embedded member is ready").await;
    let client = Client::builder(format!("http://127.0.0.1:{}", ports[0])).connect().await.unwrap();
    Discovery::spring(&client).service("orders").watch().await.unwrap().wait_for(1, PATIENCE).await.unwrap();
}

#[tokio::test]
#[ignore = "second tier: idles for several takeover intervals"]
async fn replica_in_development_logs_nothing_while_another_has_the_member() {
    let ports = [(); 3].map(|()| free_port());
    let first = development(ports, &[]);
    first.logged("relay is running").await;
    let second = development(ports, &[]);
    serving(&second).await;
    let failed_starts = || second.log().matches("MeterProvider").count();
    let before = failed_starts();

    tokio::time::sleep(Duration::from_secs(1)).await;

    assert_eq!(failed_starts(), before);
}

#[tokio::test]
async fn development_mode_refuses_production_unless_it_is_forced() {
    let ports = [(); 3].map(|()| free_port());
    let kubernetes = ("KUBERNETES_SERVICE_HOST", "192.0.2.1");
    for variable in
        [kubernetes, ("POD_IP", "192.0.2.1"), ("SERVER_ADDRESS", "0.0.0.0"), ("QUORATE_ADVERTISE", "web1:80")]
    {
        let mut refused = development(ports, &[variable]);

        assert_ne!(refused.exit().await, Some(0), "{variable:?}");
        assert!(refused.log().contains("coordinates only one machine"), "{variable:?}");
    }
    serving(&development(ports, &[kubernetes, ("QUORATE_MEMBER_DEV", "force")])).await;
}

#[tokio::test]
async fn host_name_selects_the_member_and_its_fatal_error_has_the_servers_exit_code() {
    let file = format!(
        "quorate.member: {{ ensemble: '7=localhost:{}', client-addr: '127.0.0.1:{}', data-dir: data, tls-authority: missing.pem }}",
        free_port(),
        free_port()
    );

    let mut member = Process::spawn("", &file, &[("HOSTNAME", "localhost")]);
    let client = Process::spawn("http://127.0.0.1:1", &file, &[("HOSTNAME", "local")]);

    assert_eq!(member.exit().await, Some(2));
    assert!(member.log().contains("missing.pem"));
    client.logged("running as a client").await;
}

#[tokio::test]
#[ignore = "second tier: restarts and kills four processes"]
async fn replicas_with_members_keep_their_guarantees_through_restarts_and_faults() {
    let group = Replicas::new();
    let mut replicas = Vec::new();
    // As in a StatefulSet with ordered startup.
    for index in 0..4 {
        replicas.push(group.spawn(index));
        replicas[index].ready().await;
    }
    for replica in &replicas {
        serving(replica).await;
    }
    let client = Client::builder(group.endpoints()).connect().await.unwrap();
    let view = Discovery::spring(&client).service("orders").watch().await.unwrap();
    let caller = reqwest_middleware::ClientBuilder::new(http()).with(view.balancer(RoundRobin).http()).build();
    let failures = AtomicU64::new(0);
    let load = async || loop {
        let response = caller.post("http://orders/locked").timeout(Duration::from_secs(20)).send().await;
        if !response.as_ref().is_ok_and(|response| response.status() == 200) {
            eprintln!("{response:?}");
            failures.fetch_add(1, Relaxed);
        }
    };

    let faults = async {
        for (index, replica) in replicas.iter_mut().enumerate() {
            replica.signal(Signal::TERM);
            assert_eq!(replica.exit().await, Some(0));
            *replica = group.spawn(index);
            replica.ready().await;
        }
        group.all_work_continues().await;
        assert_eq!(failures.load(Relaxed), 0);

        let blocked = tokio::spawn(http().post(replicas[0].url("service is listening", "/block").await).send());
        replicas[0].logged("blocking a thread").await;
        // The blocked replica's member is now needed for a quorum.
        replicas[1].signal(Signal::KILL);
        replicas[1].exit().await;
        client.retry(|| client.set("/written", "").or_create().into_future()).await.unwrap();
        replicas[0].unblock();
        drop(blocked);
        fs::remove_dir_all(group.directory.path().join("1")).unwrap();
        replicas[1] = group.spawn(1);
        replicas[1].ready().await;
        assert_eq!(replicas[1].probe("/member/readyz").await, 200);

        for index in [0, 2, 3] {
            replicas[index].signal(Signal::KILL);
            replicas[index].exit().await;
            replicas[index] = group.spawn(index);
            replicas[index].ready().await;
        }
        group.all_work_continues().await;
    };
    tokio::select! {
        () = faults => {}
        _ = async { tokio::join!(load(), load()) } => {}
    }

    let journal = group.journal();
    assert!(journal["lock"].is_sorted() && journal["leader"].is_sorted(), "two holders overlapped");
    assert_eq!(BTreeSet::from_iter(&journal["job"]).len(), journal["job"].len(), "a due time ran twice");
}

#[tokio::test]
async fn move_to_separate_members_loses_no_lock_and_lets_replicas_restart() {
    // Six members can stall a busy machine for longer than the default.
    let group = Replicas { session_timeout: "30s", ..Replicas::new() };
    let mut replicas = [0, 1, 2].map(|index| group.spawn(index));
    let admin =
        Client::builder(group.endpoints()).follow_members(true).session_timeout(PATIENCE).connect_within(PATIENCE);
    let admin = admin.connect().await.unwrap();
    let guard = Mutex::new(&admin, "/lock").unwrap().lock().await.unwrap();
    for replica in &replicas {
        serving(replica).await;
    }
    let leader = eventually("a leader", async || group.journal().get("leader").map(|tokens| tokens[0])).await;
    let mut separate = Vec::new();
    for id in 4..=6 {
        let mut settings = Settings::new(MemberId(id), group.directory.path().join(id.to_string()), Voters::default());
        settings.ensemble.join = group.peers.map(Address::loopback).into();
        settings.ensemble.peer_addr = Address::loopback(free_port());
        settings.listeners.client_addr = Some(Address::loopback(free_port()));
        settings.listeners.admin_addr = None;
        separate.push((u32::from(id), Sidecar::start(settings).await.unwrap()));
    }

    let version = admin.admin().members().await.unwrap().version;
    let members = separate.iter().map(|(id, member)| (*id, member.addresses().peer.to_string()));
    admin.admin().change_members(members, version).await.unwrap();

    for replica in &replicas {
        replica.logged("was removed from the ensemble; running as a client").await;
        assert_eq!(replica.post("/locked", "").await, "");
    }
    soon("the check", guard.verify()).await.unwrap();
    group.continues("leader").await;
    let logs = || replicas.each_ref().map(Process::log).join("\n");
    assert!(group.journal()["leader"].iter().all(|token| *token == leader), "{}", logs());

    let endpoints = format!("{},http://{}", group.endpoints(), separate[0].1.addresses().client.unwrap());
    for (index, replica) in replicas.iter_mut().enumerate() {
        replica.signal(Signal::TERM);
        assert_eq!(replica.exit().await, Some(0));
        *replica = group.spawn_with_endpoints(index, &endpoints);
        serving(replica).await;
        assert!(replica.log().contains("was removed from the ensemble; running as a client"));
        assert_eq!(replica.post("/locked", "").await, "");
    }
}
