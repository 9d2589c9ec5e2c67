//! A member inside the service.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, OpenOptions, Permissions},
    io::Write,
    os::unix::fs::PermissionsExt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use axum::routing::post;
use quorate::{Admin, Client, Tls};
use quorate_recipes::{Discovery, Mutex, discovery::RoundRobin};
use quorate_sidecar::{Address, MemberId, Settings, Sidecar, Voters, testing::free_port};
use quorate_starter::{Hold, Locks, Problem, Result, Service};
use quorate_testkit::wait::{PATIENCE, eventually, soon};
use quorate_tls::authority::{Authority, Request};
use rustix::process::Signal;
use tempfile::TempDir;

use super::process::{Process, block, http};

/// The addresses and the disks of four replicas, of which the first `listed` have members.
struct Replicas {
    directory: TempDir,
    peers: [u16; 4],
    clients: [u16; 4],
    listed: usize,
    session_timeout: &'static str,
}

impl Replicas {
    fn new() -> Self {
        Self {
            directory: TempDir::new().unwrap(),
            peers: [(); 4].map(|()| free_port()),
            clients: [(); 4].map(|()| free_port()),
            listed: 3,
            session_timeout: "10s",
        }
    }

    fn spawn(&self, index: usize) -> Process {
        self.spawn_with(index, &self.endpoints(), &[])
    }

    fn spawn_with(&self, index: usize, endpoints: &str, variables: &[(&str, &str)]) -> Process {
        let list: Vec<_> = self.members().map(|(id, address)| format!("{id}={address}")).collect();
        let file = format!(
            "variant: journal\nquorate:\n  session-timeout: {}\n  drain: 1s\n  locks.orders.wait: 30s\n  jobs.tick.every: 200ms\n  \
             member:\n    ensemble: {}\n    id: {}\n    data-dir: {}\n    client-addr: 127.0.0.1:{}",
            self.session_timeout,
            list.join(","),
            index + 1,
            self.directory.path().join(index.to_string()).display(),
            self.clients[index],
        );
        let journal = self.directory.path().join("journal");
        let common = [("JOURNAL", journal.to_str().unwrap()), ("TOKIO_WORKER_THREADS", "1")];
        Process::spawn(endpoints, &file, &[&common, variables].concat())
    }

    async fn start(&self) -> [Process; 3] {
        let replicas = [0, 1, 2].map(|index| self.spawn(index));
        self.initialize().await;
        for replica in &replicas {
            serving(replica).await;
        }
        replicas
    }

    async fn initialize(&self) {
        assert!(Admin::new(self.endpoints()).unwrap().initialize(PATIENCE).await.unwrap());
    }

    fn members(&self) -> impl Iterator<Item = (u32, String)> {
        (1..).zip(self.peers.map(|port| format!("127.0.0.1:{port}"))).take(self.listed)
    }

    fn endpoints(&self) -> String {
        self.clients.map(|port| format!("http://127.0.0.1:{port}"))[..3].join(",")
    }

    async fn client(&self) -> Client {
        Client::builder(self.endpoints()).session_timeout(PATIENCE).connect_within(PATIENCE).await.unwrap()
    }

    /// Makes the listed replicas the members, as `quorate member` would.
    async fn apply_list(&self) {
        let admin = self.client().await.admin();
        let change = async || admin.change_members(self.members(), admin.members().await?.version).await;
        eventually("the change of the members", async || change().await.ok()).await;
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

pub(super) async fn serving(replica: &Process) {
    replica.logged("instance is ready").await;
}

async fn kill(replica: &mut Process) {
    replica.signal(Signal::KILL);
    replica.exit().await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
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

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: restarts and kills four processes"]
async fn replicas_with_members_keep_their_guarantees_through_restarts_and_faults() {
    let group = Replicas::new();
    let mut replicas = [0, 1, 2, 3].map(|index| group.spawn(index));
    group.initialize().await;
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

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn move_to_separate_members_loses_no_lock_and_lets_replicas_restart() {
    // Six members can stall a busy machine for longer than the default.
    let group = Replicas { session_timeout: "30s", ..Replicas::new() };
    let mut replicas = [0, 1, 2].map(|index| group.spawn(index));
    group.initialize().await;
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
        settings.ensemble.join = group.peers[..3].iter().copied().map(Address::loopback).collect();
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
        *replica = group.spawn_with(index, &endpoints, &[]);
        serving(replica).await;
        assert!(replica.log().contains("was removed from the ensemble; running as a client"));
        assert_eq!(replica.post("/locked", "").await, "");
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn members_outlive_a_failed_start_and_the_replicas_recover_when_the_setting_is_corrected() {
    let group = Replicas::new();
    let mut replicas = group.start().await;
    let client = group.client().await;
    client.create("/config/orders/quorate.locks.orders.wait").data("3,5s").parents().await.unwrap();
    client.create("/config/orders/panics").data("true").await.unwrap();
    for replica in &mut replicas {
        kill(replica).await;
    }

    // Each replica fails in its own way: it reads the invalid value, panics first, or cannot load a file.
    let valid = ("QUORATE_LOCKS_ORDERS_WAIT", "3s");
    let file = [("SERVER_SSL_CERTIFICATE", "missing.pem"), ("SERVER_SSL_CERTIFICATE_PRIVATE_KEY", "missing.pem")];
    let mut replicas = [(0, &[][..]), (1, &[valid]), (2, &file)]
        .map(|(index, variables)| group.spawn_with(index, &group.endpoints(), variables));

    for (replica, cause) in replicas.iter().zip(["orders.wait", "panicked", "missing.pem"]) {
        assert!(replica.logged("its member keeps running").await.contains(cause));
        assert_eq!((replica.probe("/readyz").await, replica.probe("/livez").await), (503, 200));
        replica.logged("waiting for a change of the settings").await;
    }
    let client = group.client().await;
    client.delete("/config/orders/panics").await.unwrap();
    client.delete("/config/orders/quorate.locks.orders.wait").await.unwrap();
    serving(&replicas[0]).await;
    serving(&replicas[1]).await;
    group.continues("job").await;
    replicas[2].signal(Signal::TERM);
    replicas[2].exit().await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: waits for the interval between starts"]
async fn failed_migration_is_retried_without_a_change_of_the_settings() {
    let group = Replicas { listed: 1, ..Replicas::new() };
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let program = directory.path().join("orders");
    let install = || fs::hard_link(std::env::current_exe().unwrap(), &program).unwrap();
    install();
    let variables = [("VARIANT", "journal-migration"), ("CHILD_PROGRAM", program.to_str().unwrap())];
    let replica = group.spawn_with(0, &group.endpoints(), &variables);
    group.initialize().await;
    assert!(replica.logged("its member keeps running").await.contains("migration schema failed"));
    assert_eq!(replica.probe("/member/readyz").await, 200);

    fs::write(group.directory.path().join("journal"), "").unwrap();
    // An operator may also have replaced the binary meanwhile.
    fs::remove_file(&program).unwrap();
    install();

    replica.logged("restarting the process").await;
    serving(&replica).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: waits for a repeated warning"]
async fn replica_that_waits_for_a_bootstrap_is_not_ready() {
    let group = Replicas::new();
    let replica = group.spawn(0);

    let warning = replica.logged("embedded member is not ready").await;
    assert!(warning.contains("start all listed replicas") && warning.contains("`quorate-init`"), "{warning}");

    assert_eq!((replica.probe("/readyz").await, replica.probe("/livez").await), (503, 200));
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn voter_that_drops_out_of_the_list_does_not_serve_until_it_is_removed() {
    let mut group = Replicas::new();
    let [_first, _second, mut third] = group.start().await;
    kill(&mut third).await;
    group.listed = 2;

    let only_directory = format!("quorate.member.data-dir: {}", group.directory.path().join("2").display());
    let mut without_list = Process::spawn(&group.endpoints(), &only_directory, &[]);
    assert_ne!(without_list.exit().await, Some(0));
    assert!(without_list.log().contains("`quorate member remove 3`"));
    let mut third = group.spawn(2);

    third.logged("`quorate member remove 3`").await;
    eventually("its vote", async || third.probe("/member/readyz").await == 200).await;
    assert_eq!(third.probe("/readyz").await, 503);
    group.apply_list().await;
    serving(&third).await;
    kill(&mut third).await;
    serving(&group.spawn(2)).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn added_and_moved_replicas_name_the_missing_command_and_serve_after_it() {
    let mut group = Replicas::new();
    let [_first, _second, mut third] = group.start().await;

    group.listed = 4;
    let fourth = group.spawn(3);
    fourth.logged(&format!("`quorate member add 4=127.0.0.1:{}`", group.peers[3])).await;
    assert_eq!(fourth.probe("/readyz").await, 503);
    group.apply_list().await;
    serving(&fourth).await;

    kill(&mut third).await;
    group.peers[2] = free_port();
    let third = group.spawn(2);
    third.logged(&format!("`quorate member move 3 127.0.0.1:{}`", group.peers[2])).await;
    group.apply_list().await;
    serving(&third).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn own_member_sees_the_certificate_of_the_service_and_can_reject_plaintext() {
    let directory = TempDir::new().unwrap();
    let ca = Authority::new("Acme").unwrap();
    let issue = |name: &str, hosts, member| {
        ca.issue(&Request { name: name.into(), hosts, member, lasts: Duration::from_secs(100 * 24 * 3600) }).unwrap()
    };
    let service = issue("orders", Vec::new(), None);
    let member = issue("member", vec!["localhost".into()], Some(1));
    for (name, pem) in [
        ("authority", ca.to_pem()),
        ("ca", ca.certificate_pem()),
        ("cert", service.certificate_pem()),
        ("key", service.key_pem()),
        ("member", member.certificate_pem()),
        ("member-key", member.key_pem()),
    ] {
        let path = directory.path().join(name);
        fs::write(&path, pem).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    }
    let at = directory.path().display();
    let initialize = async |port: u16| {
        let file = |name| directory.path().join(name);
        let tls = Tls::new().ca(file("ca")).certificate(file("member"), file("member-key"));
        assert!(Admin::new(format!("https://localhost:{port}")).unwrap().tls(tls).initialize(PATIENCE).await.unwrap());
    };

    for (tls, is_tls_only) in [
        (format!("tls-authority: {at}/authority"), false),
        (format!("tls-authority: {at}/authority, tls-only: true"), true),
        (format!("tls-cert: {at}/member, tls-key: {at}/member-key, tls-ca: {at}/ca, tls-only: true"), true),
    ] {
        let client = Address::loopback(free_port());
        let file = format!(
            "quorate.tls: {{ ca: {at}/ca, cert: {at}/cert, key: {at}/key }}\n\
             quorate.member: {{ ensemble: '1=localhost:{}', id: 1, client-addr: '{client}', data-dir: data, {tls} }}",
            free_port(),
        );
        let replica = Process::spawn("", &file, &[]);
        initialize(client.port()).await;

        assert_eq!(replica.post("/identity", "").await, "x509:CN=orders", "{tls}");
        let log = replica.log();
        // The last one reports a paused or overloaded host.
        let expected =
            ["only one voter", "waiting with an empty data directory", "consume", "this server is slowed down"];
        let is_expected = |line: &&str| expected.iter().any(|text| line.contains(text));
        let warnings: Vec<_> = log.lines().filter(|line| line.contains("WARN") && !is_expected(line)).collect();
        assert_eq!(warnings, [""; 0], "{tls}");
        let plaintext = Admin::new(format!("http://{client}")).unwrap().status().await;
        let expected = if is_tls_only { "requires TLS" } else { "authentication required" };
        assert!(plaintext.as_ref().is_err_and(|error| error.to_string().contains(expected)), "{tls}: {plaintext:?}");
    }

    // Without a certificate, the private socket is the service's credential.
    let port = free_port();
    let file = format!(
        "quorate.member: {{ ensemble: '1=localhost:{}', id: 1, client-addr: '127.0.0.1:{port}', data-dir: data, \
         tls-authority: {at}/authority }}",
        free_port(),
    );
    let replica = Process::spawn("", &file, &[]);
    initialize(port).await;
    serving(&replica).await;
}
