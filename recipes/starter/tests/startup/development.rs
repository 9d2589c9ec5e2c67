//! The development mode of a member inside the service.

use std::{env, fs, process::Command, time::Duration};

use quorate::{Client, SessionId};
use quorate_recipes::{Discovery, Mutex};
use quorate_sidecar::{Address, MemberId, Running, Settings, Sidecar, testing::free_port};
use quorate_testkit::wait::{PATIENCE, eventually};
use rustix::process::Signal;
use tempfile::TempDir;

use super::{
    member::serving,
    process::{Process, http},
};

/// The ports and the state directory that the services of one developer share.
struct Machine {
    state: TempDir,
    ports: [u16; 3],
}

impl Machine {
    fn new() -> Self {
        Self { state: TempDir::new().unwrap(), ports: [(); 3].map(|()| free_port()) }
    }

    fn spawn(&self, variables: &[(&str, &str)]) -> Process {
        let [client, peer, admin] = self.ports.map(Address::loopback);
        let file = format!(
            "server.address: ''\nquorate.drain: ''\n\
             quorate.member: {{ dev: true, client-addr: '{client}', peer-addr: '{peer}', admin-addr: '{admin}' }}"
        );
        let state = ("XDG_STATE_HOME", self.state.path().to_str().unwrap());
        Process::spawn("", &file, &[&[state], variables].concat())
    }

    fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports[0])
    }

    async fn client(&self) -> Client {
        Client::builder(self.endpoint()).session_timeout(PATIENCE).connect_within(PATIENCE).await.unwrap()
    }

    /// Starts a server that is not for development, on the client port.
    async fn real_server(&self) -> Running {
        let peer = Address::loopback(free_port());
        let voters = [(MemberId(1), peer.clone())].into_iter().collect();
        let mut settings = Settings::new(MemberId(1), self.state.path().join("real"), voters);
        settings.ensemble.peer_addr = peer;
        settings.listeners.client_addr = Some(Address::loopback(self.ports[0]));
        settings.listeners.admin_addr = None;
        let server = Sidecar::start(settings).await.unwrap();
        server.initialize().await.unwrap();
        server.ready().await;
        server
    }

    fn start_clean(&self) {
        fs::remove_dir_all(self.state.path().join(format!("quorate/dev-{}", self.ports[0]))).unwrap();
    }
}

async fn sessions(client: &Client) -> Vec<SessionId> {
    client.admin().sessions().await.unwrap().iter().map(|session| session.id).collect()
}

async fn token(client: &Client) -> u64 {
    Mutex::new(client, "/lock").unwrap().lock().await.unwrap().token().get()
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn second_replica_shares_the_member_and_takes_it_over() {
    let machine = Machine::new();
    let mut first = machine.spawn(&[]);
    first.logged("relay is running").await;
    let second = machine.spawn(&[]);
    serving(&second).await;
    assert!(second.log().contains("only on this machine") && !second.log().contains("relay is running"));
    assert_eq!((first.probe("/member/readyz").await, second.probe("/member/readyz").await), (200, 503));
    let metrics = http().get(first.url("management port is listening", "/member/metrics").await).send().await.unwrap();
    assert!(metrics.text().await.unwrap().contains("quorate_has_leader 1"));

    first.signal(Signal::TERM);

    assert_eq!(first.exit().await, Some(0));
    assert!(first.log().contains("drain_for=0ns"));
    second.logged("embedded member is ready").await;
    second.logged("relay is running").await;
    let client = machine.client().await;
    Discovery::spring(&client).service("orders").watch().await.unwrap().wait_for(1, PATIENCE).await.unwrap();
    assert!(!second.log().contains("session lost"));
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: idles for several takeover intervals"]
async fn replica_logs_nothing_while_another_has_the_member() {
    let machine = Machine::new();
    let first = machine.spawn(&[]);
    first.logged("relay is running").await;
    let second = machine.spawn(&[]);
    serving(&second).await;
    let failed_starts = || second.log().matches("MeterProvider").count();
    let before = failed_starts();

    tokio::time::sleep(Duration::from_secs(2)).await;

    assert_eq!(failed_starts(), before);
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn production_is_refused_unless_the_mode_is_forced() {
    let machine = Machine::new();
    let kubernetes = ("KUBERNETES_SERVICE_HOST", "192.0.2.1");
    for variable in
        [kubernetes, ("POD_IP", "192.0.2.1"), ("SERVER_ADDRESS", "0.0.0.0"), ("QUORATE_ADVERTISE", "web1:80")]
    {
        let mut refused = machine.spawn(&[variable]);

        assert_ne!(refused.exit().await, Some(0), "{variable:?}");
        assert!(refused.log().contains("coordinates only one machine"), "{variable:?}");
    }
    serving(&machine.spawn(&[kubernetes, ("QUORATE_MEMBER_DEV", "force")])).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn deployed_program_is_refused_unless_the_mode_is_forced() {
    let machine = Machine::new();
    let built = env::current_exe().unwrap();
    let deployed = machine.state.path().join("orders");
    if fs::hard_link(&built, &deployed).is_err() {
        // If this process wrote the copy, the child of another test could inherit it, and it would be too busy to run.
        assert!(Command::new("cp").arg(&built).arg(&deployed).status().unwrap().success());
    }
    let program = ("CHILD_PROGRAM", deployed.to_str().unwrap());

    let mut refused = machine.spawn(&[program]);

    assert!(!refused.has_started().await);
    assert!(refused.log().contains("coordinates only one machine") && refused.log().contains("`force`"));
    for variable in [("QUORATE_MEMBER_DEV", "force"), ("CARGO_MANIFEST_DIR", "/")] {
        assert!(machine.spawn(&[program, variable]).has_started().await, "{variable:?}");
    }
    // Cargo writes no CACHEDIR.TAG into a target directory that exists already.
    fs::write(machine.state.path().join(".cargo-lock"), "").unwrap();
    assert!(machine.spawn(&[program]).has_started().await);
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn killed_service_is_replaced_without_a_session_timeout_or_a_crash_delay() {
    let machine = Machine::new();
    let host = machine.spawn(&[("SPRING_APPLICATION_NAME", "host")]);
    serving(&host).await;
    let client = machine.client().await;
    let lasting = sessions(&client).await;
    let mut killed = Vec::new();

    // The last service connects like one without the development mode.
    for has_mode in [true, true, true, false] {
        let mut service = if has_mode { machine.spawn(&[]) } else { Process::spawn(&machine.endpoint(), "", &[]) };
        service.logged("service is listening").await;

        let (old, new): (Vec<_>, Vec<_>) = sessions(&client).await.into_iter().partition(|id| lasting.contains(id));
        assert_eq!(old, lasting);
        assert!(new.iter().all(|id| !killed.contains(id)), "{new:?} {killed:?}");
        service.logged("relay is running").await;
        assert!(!service.log().contains("is delayed"));
        killed = new;
        service.signal(Signal::KILL);
        service.exit().await;
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn restart_of_the_member_keeps_settings_and_running_sessions_and_tokens_never_go_back() {
    let machine = Machine::new();
    let mut service = machine.spawn(&[]);
    service.logged("relay is running").await;
    let client = machine.client().await;
    let session = client.session().unwrap().id();
    client.create("/config/orders/price").data("12").parents().await.unwrap();
    let first = token(&client).await;

    service.signal(Signal::KILL);
    service.exit().await;
    let mut service = machine.spawn(&[]);

    assert_eq!(service.post("/setting", "price").await, "12");
    let second = token(&client).await;
    let alive = sessions(&client).await;
    assert!(alive.len() == 2 && alive.contains(&session), "{alive:?}");

    service.signal(Signal::KILL);
    service.exit().await;
    machine.start_clean();
    let service = machine.spawn(&[]);

    assert_ne!(service.post("/setting", "price").await, "12");
    eventually("the move", async || client.session().is_some_and(|now| now.id() != session && now.is_live())).await;
    let third = token(&client).await;
    assert!(first < second && second < third, "{first} {second} {third}");
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn real_server_is_neither_used_nor_replaced_while_it_is_down() {
    let machine = Machine::new();
    let server = machine.real_server().await;

    let mut beside = machine.spawn(&[]);
    assert_ne!(beside.exit().await, Some(0));
    server.shutdown_with_all().await;
    let mut instead = machine.spawn(&[]);
    assert_ne!(instead.exit().await, Some(0));

    for refused in [beside, instead] {
        assert!(refused.log().contains("a server that is not for development"));
    }
    machine.start_clean();
    serving(&machine.spawn(&[])).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn clients_do_not_move_between_a_real_ensemble_and_a_development_one() {
    let is_refused = async |client: &Client| {
        let error = client.ready(Duration::from_millis(100)).await.err();
        error.is_some_and(|error| error.to_string().contains("for development"))
    };
    let machine = Machine::new();
    let server = machine.real_server().await;
    let real = machine.client().await;
    let session = real.session().unwrap().id();

    server.shutdown_with_all().await;
    let mut service = machine.spawn(&[]);
    serving(&service).await;
    eventually("the refusal of the real client", async || is_refused(&real).await).await;

    let development = machine.client().await;
    service.signal(Signal::KILL);
    service.exit().await;
    let _server = machine.real_server().await;
    eventually("the refusal of the development client", async || is_refused(&development).await).await;
    real.ready(PATIENCE).await.unwrap();
    assert_eq!(real.session().unwrap().id(), session);
}
