//! The warnings that a server exports, and clients whose certificates are renewed while they run.

use std::{convert::Infallible, path::PathBuf, time::Duration};

use futures_util::{StreamExt, future::join_all};
use quorate::{ChangeReason, Client, Tls};
use quorate_recipes::Mutex;
use quorate_sidecar::{Address, Running, Settings, Sidecar, Voters, internal::Monitor, testing::free_port};
use quorate_testkit::{
    certificates::{DAY, TestCa},
    failpoint::Blocked,
    wait::{eventually, soon},
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::logs;

/// Long enough for a client to read its files several times.
const SEVERAL_POLLS: Duration = Duration::from_secs(20);

/// Three members with TLS and the default timeouts.
struct Setup {
    members: Vec<Running>,
    logs: Vec<PathBuf>,
    ca: TestCa,
    dir: TempDir,
}

impl Setup {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = TestCa::create(dir.path());
        let list = [1, 2, 3].map(|id| format!("{id}=127.0.0.1:{}", free_port())).join(",");
        let voters: Voters = list.parse().unwrap();
        let mut members = Vec::new();
        let mut logs = Vec::new();
        for (id, peer_addr) in voters.iter() {
            let mut settings = Settings::new(id, dir.path().join(id.to_string()), voters.clone());
            settings.ensemble.peer_addr = peer_addr.clone();
            settings.listeners.client_addr = Some(Address::loopback(free_port()));
            settings.listeners.admin_addr = None;
            logs.push(settings.storage.data_dir.join("log"));
            settings.tls.authority = Some(dir.path().join("authority.pem"));
            settings.tls.operators = vec!["x509:CN=orders".into()];
            members.push(Sidecar::start(settings).await.unwrap());
        }
        soon("the new ensemble", members[0].initialize()).await.unwrap();
        soon("the members are ready", join_all(members.iter().map(Running::ready))).await;
        Self { members, logs, ca, dir }
    }

    /// Connects to the first member with the certificate `orders`.
    async fn connect(&self) -> Client {
        let file = |name| self.dir.path().join(name);
        let tls = Tls::new().ca(file("ca.pem")).certificate(file("orders.pem"), file("orders-key.pem"));
        let address = self.members[0].addresses().client.unwrap();
        Client::builder(format!("https://{address}")).tls(tls).connect().await.unwrap()
    }

    /// The kinds of warnings that the first member exports.
    fn warnings(&self) -> Vec<String> {
        let metrics = Monitor::of(&self.members[0]).metrics();
        let kinds =
            metrics.lines().filter_map(|line| line.strip_prefix("quorate_warning{kind=\"")?.strip_suffix("\"} 1"));
        kinds.map(str::to_owned).collect()
    }

    /// Completes each member's log writes only once per `period`.
    async fn slow_down_disks(&self, period: Duration) -> Infallible {
        loop {
            let block = |log: &PathBuf| Blocked::at(format!("log-after-sync@{}", log.display()));
            let _blocked: Vec<_> = self.logs.iter().map(block).collect();
            sleep(period).await;
        }
    }

    /// Renews the certificate three times while its client holds a lock and writes. Returns the longest write.
    async fn renew_under_load(&self) -> Duration {
        self.ca.issue("orders", DAY * 3, DAY);
        let client = self.connect().await;
        let guard = Mutex::new(&client, "/locks/export").unwrap().lock().await.unwrap();
        let mut states = client.states();
        let is_done = std::cell::Cell::new(false);
        let renew = async {
            for _ in 0..3 {
                self.ca.issue("orders", DAY * 3, DAY * 3);
                assert_eq!(soon("the move", states.next()).await.unwrap().reason, ChangeReason::TokenRenewed);
                assert_eq!(soon("the new connection", states.next()).await.unwrap().reason, ChangeReason::Resumed);
            }
            is_done.set(true);
        };
        let write = async |writer: u32| {
            let path = format!("/writer-{writer}");
            client.create(&path).await.unwrap();
            let mut longest = Duration::ZERO;
            let mut version = 0;
            while !is_done.get() {
                let began = Instant::now();
                version += 1;
                assert_eq!(client.set(&path, "x").await.unwrap().version, version, "a write was lost or repeated");
                longest = longest.max(began.elapsed());
                assert!(guard.is_held());
                sleep(Duration::from_millis(20)).await;
            }
            longest
        };

        let ((), longest) = tokio::join!(renew, join_all((0..4).map(write)));

        assert!(guard.is_held());
        guard.release().await.unwrap();
        longest.into_iter().max().unwrap()
    }
}

#[quorate_testkit::test]
async fn warning_of_an_expiring_certificate_is_exported_until_its_renewal() {
    let setup = Setup::start().await;
    for (lifetime, left) in [(DAY * 365, DAY * 5), (DAY * 3, DAY / 4)] {
        setup.ca.issue("orders", lifetime, left);
        let _client = setup.connect().await;
        assert_eq!(setup.warnings(), ["client_certificate"]);

        setup.ca.issue("orders", lifetime, lifetime);

        eventually("the warning ends", async || setup.warnings().is_empty()).await;
    }
}

#[quorate_testkit::test]
async fn short_lived_certificate_causes_no_warning_before_its_renewal_is_due() {
    let setup = Setup::start().await;
    setup.ca.issue("orders", DAY * 3, DAY * 3 / 5);

    let _client = setup.connect().await;

    assert_eq!(setup.warnings(), [""; 0]);
}

#[quorate_testkit::test]
async fn renewing_a_certificate_under_load_costs_no_lock_and_no_write() {
    Setup::start().await.renew_under_load().await;
}

#[quorate_testkit::test]
async fn renewing_a_certificate_on_slow_disks_costs_no_lock_and_no_write() {
    let setup = Setup::start().await;
    let period = Duration::from_secs(1);

    let longest = tokio::select! {
        never = setup.slow_down_disks(period) => match never {},
        longest = setup.renew_under_load() => longest,
    };

    assert!(longest >= period / 2, "the disks were not slow: {longest:?}");
}

#[quorate_testkit::test]
async fn client_keeps_its_connection_unless_it_has_a_new_certificate_that_works() {
    logs::capture();
    let setup = Setup::start().await;
    setup.ca.issue("orders", DAY * 3, DAY);
    let client = setup.connect().await;
    let mut states = client.states();
    let file = |name| setup.dir.path().join(name);

    // Only the CA file changes.
    std::fs::write(file("ca.pem"), std::fs::read_to_string(file("ca.pem")).unwrap() + "\n").unwrap();
    sleep(SEVERAL_POLLS).await;
    std::fs::write(file("orders.pem"), "not a certificate").unwrap();
    sleep(SEVERAL_POLLS).await;
    let other = tempfile::tempdir().unwrap();
    TestCa::create(other.path()).issue("orders", DAY * 3, DAY * 3);
    for name in ["orders.pem", "orders-key.pem"] {
        std::fs::copy(other.path().join(name), file(name)).unwrap();
    }
    sleep(SEVERAL_POLLS).await;

    client.create("/unaffected").await.unwrap();
    assert!(futures_util::poll!(states.next()).is_pending());
    assert_eq!(logs::count(&["WARN", "cannot use the changed certificate file"]), 1);
}

#[quorate_testkit::test]
async fn session_does_not_move_to_a_certificate_with_another_identity() {
    let setup = Setup::start().await;
    setup.ca.issue("orders", DAY * 3, DAY);
    let client = setup.connect().await;
    let mut states = client.states();
    let file = |name| setup.dir.path().join(name);

    setup.ca.issue("billing", DAY * 3, DAY * 3);
    std::fs::rename(file("billing-key.pem"), file("orders-key.pem")).unwrap();
    std::fs::rename(file("billing.pem"), file("orders.pem")).unwrap();
    sleep(SEVERAL_POLLS).await;

    assert!(futures_util::poll!(states.next()).is_pending());
}

#[quorate_testkit::test]
async fn invalid_renewal_is_logged_once() {
    logs::capture();
    let setup = Setup::start().await;
    setup.ca.issue("orders", DAY * 3, DAY);
    let _client = setup.connect().await;
    let file = setup.dir.path().join("orders.pem");

    std::fs::write(&file, "incomplete").unwrap();
    sleep(SEVERAL_POLLS).await;

    assert_eq!(logs::count(&["WARN", "cannot use the changed TLS files", file.to_str().unwrap()]), 1);
}

#[quorate_testkit::test]
async fn reconnect_uses_files_that_have_just_been_replaced() {
    let setup = Setup::start().await;
    setup.ca.issue("orders", DAY * 365, DAY * 365);
    let client = setup.connect().await;
    let session = client.session().unwrap().id();

    // The member warns about this certificate as soon as a connection presents it.
    setup.ca.issue("orders", DAY * 365, DAY * 5);
    client.admin().expire(session).await.unwrap();

    let has_reconnected = async || client.state().is_connected() && client.session().unwrap().id() != session;
    eventually("the next session", has_reconnected).await;
    assert_eq!(setup.warnings(), ["client_certificate"]);
}
