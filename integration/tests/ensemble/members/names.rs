//! Host names that resolve late or change. Each member runs in a mount namespace with the test's own hosts file.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use quorate_integration::{pki::Pki, process};
use quorate_sidecar::testing::TestEnsemble;
use quorate_tls::authority::{Authority, Request};

use super::*;

const OWN_MOUNTS: [&str; 2] = ["--mount", "--map-root-user"];

/// The files from which the members resolve host names.
struct Names {
    hosts: PathBuf,
    sources: PathBuf,
}

impl Names {
    fn create(directory: &Path) -> Result<Self> {
        let [hosts, sources] = ["hosts", "nsswitch.conf"].map(|name| directory.join(name));
        fs::write(&hosts, "")?;
        fs::write(&sources, "hosts: files\n")?;
        let names = Self { hosts, sources };
        let probe = names.command().arg("true").output();
        ensure!(
            probe.is_ok_and(|output| output.status.success()),
            "this test needs `unshare` and unprivileged mount namespaces"
        );
        Ok(names)
    }

    /// Wipes all members and configures them with host names.
    async fn of(cluster: &mut Cluster) -> Result<Self> {
        let names = Self::create(&cluster.data(1).with_file_name(""))?;
        cluster.kill_all().await?;
        for id in cluster.ids() {
            cluster.wipe(id).await?;
            cluster.peer_flags(id, &["--ensemble", &list(cluster), "--insecure"]);
        }
        Ok(names)
    }

    fn command(&self) -> Command {
        let script = r#"mount --bind "$0" /etc/hosts && mount --bind "$1" /etc/nsswitch.conf && shift && exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(OWN_MOUNTS).args(["sh", "-c", script]).args([&self.hosts, &self.sources]);
        command
    }

    /// Makes the names of members 1, 2, ... resolve to `127.0.1.X`, for each `X` in `addresses`.
    fn resolve_to(&self, addresses: &[u8]) -> Result<()> {
        let lines: Vec<_> =
            (1..).zip(addresses).map(|(id, last)| format!("127.0.1.{last} q{id}.acme.test\n")).collect();
        Ok(fs::write(&self.hosts, lines.concat())?)
    }

    fn start(&self, cluster: &mut Cluster, id: u8) -> Result<()> {
        let door = cluster.peer_address(id).to_string();
        let by_name = |argument| if argument == door { address(cluster, id) } else { argument };
        let mut command = self.command();
        command.arg(process::binary()?).args(cluster.arguments(id).into_iter().map(by_name));
        cluster.start_with(id, command)
    }
}

fn address(cluster: &Cluster, id: u8) -> String {
    format!("q{id}.acme.test:{}", cluster.peer_address(id).port())
}

fn list(cluster: &Cluster) -> String {
    cluster.ids().into_iter().map(|id| format!("{id}={}", address(cluster, id))).collect::<Vec<_>>().join(",")
}

/// cert-manager issues such a certificate to a StatefulSet. Without `--insecure`, peer connections must use TLS.
#[test]
fn members_share_one_certificate_with_a_wildcard() {
    on_processes(with_voters(3), async |cluster| {
        let names = Names::of(cluster).await?;
        names.resolve_to(&[1, 2, 3])?;
        let pki = Pki::new().await?;
        let authority = Authority::parse(&pki.path("authority.pem"), &fs::read(pki.path("authority.pem"))?)?;
        let hosts = vec!["*.acme.test".into()];
        let lasts = Duration::from_secs(3_600);
        let issued = authority.issue(&Request { name: "members".into(), hosts, member: None, lasts })?;
        fs::write(pki.path("key.pem"), issued.key_pem())?;
        fs::write(pki.path("cert.pem"), issued.certificate_pem())?;
        let flag = |name| format!("--tls-{name}={}", pki.path(&format!("{name}.pem")).display());
        let admission = ["--client-auth=optional".to_owned(), format!("--super-digest={DIGEST}")];
        cluster.set_arguments(["cert", "key", "ca"].map(flag).into_iter().chain(admission).collect());

        for id in cluster.ids() {
            cluster.peer_flags(id, &["--ensemble", &list(cluster)]);
            names.start(cluster, id)?;
        }
        ensure!(Admin::new(cluster.endpoint(1))?.user(ROOT).initialize(SOON).await?);

        settled(cluster, &[1, 2, 3]).await
    });
}

/// A regression test modeled on ZOOKEEPER-1576 and cp-helm-charts issue 205.
#[test]
fn failed_name_resolution_is_retried_and_not_cached() {
    on_processes(with_voters(3), async |cluster| {
        let names = Names::of(cluster).await?;
        names.start(cluster, 1)?;
        logs(cluster, 1, "waiting for the listen address to resolve").await?;
        // The name of member 2 resolves to an address where nothing will listen.
        names.resolve_to(&[1, 99])?;
        logs(cluster, 1, "failed to resolve q3.acme.test").await?;

        names.resolve_to(&[1, 2, 3])?;
        names.start(cluster, 2)?;
        names.start(cluster, 3)?;
        cluster.initialize().await?;

        settled(cluster, &[1, 2, 3]).await
    });
}

/// Modeled on consul-k8s issue 3000. The election timeout is long, so that a busy machine causes no election.
#[test]
#[ignore = "slow"]
fn follower_restarting_with_a_new_ip_address_causes_no_election() {
    on_processes(Options { election_timeout_ms: 5_000, ..with_voters(3) }, async |cluster| {
        let names = Names::of(cluster).await?;
        let mut addresses = [1, 2, 3];
        names.resolve_to(&addresses)?;
        cluster.ids().into_iter().try_for_each(|id| names.start(cluster, id))?;
        cluster.initialize().await?;
        cluster.all_ready().await?;
        let moving = cluster.follower().await?;
        let term = cluster.converged().await?.term;

        for address in 10..30 {
            cluster.kill(moving).await?;
            addresses[usize::from(moving - 1)] = address;
            names.resolve_to(&addresses)?;
            names.start(cluster, moving)?;
            cluster.ready(moving).await?;
        }

        ensure!(cluster.converged().await?.term == term, "there was an election");
        Ok(())
    });
}

#[test]
fn client_uses_the_last_known_addresses_only_for_its_own_ensemble() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let names = Names::create(directory.path())?;
    let mut child = names.command();
    child.arg(std::env::current_exe()?).args(["--ignored", "client_whose_names_stop_resolving"]);
    let output = child.env("HOSTS_FILE", &names.hosts).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}

#[tokio::test]
#[ignore = "run as a child process, with its own hosts file"]
async fn client_whose_names_stop_resolving() -> Result<()> {
    let Some(hosts) = std::env::var_os("HOSTS_FILE") else { return Ok(()) };
    let entry = "127.0.0.1 q.acme.test\n";
    fs::write(&hosts, entry)?;
    let mut ensemble = TestEnsemble::builder().members(1).tick(Duration::from_secs(60)).start().await?;
    let client = quorate::Client::builder(ensemble.endpoint(1).replace("127.0.0.1", "q.acme.test")).connect().await?;
    let session = client.session().expect("the client is connected");

    fs::write(&hosts, "")?;
    ensemble.kill(1);
    ensemble.restart(1).await?;
    client.create("/resumed").await?;

    ensemble.kill(1);
    ensemble.wipe(1)?;
    ensemble.restart(1).await?;
    ensemble.ready().await?;
    tokio::time::sleep(Duration::from_secs(5)).await;
    ensure!(session.is_live(), "the client followed an outdated address to another ensemble");

    fs::write(&hosts, entry)?;
    assert_eq!(session.lost().await, quorate::LostReason::OtherEnsemble);
    Ok(())
}
