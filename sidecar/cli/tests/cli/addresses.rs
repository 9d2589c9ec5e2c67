//! A host name with three addresses, of which two are stale and never respond.

use std::{fs, process::Command};

use quorate_testkit::silent::Silent;
use tempfile::TempDir;

use crate::{
    init::{initialize, initialize_with_tls},
    process::{free_port, quorate, run, start},
    timeouts,
};

/// The resolver prefers the addresses that are closest to the source address, so the live one is the farthest.
const HOSTS: &str = "127.0.0.2 members.test\n127.0.0.3 members.test\n127.0.0.200 members.test\n";

/// A directory with a hosts file, and the ports of a member at the live address.
struct Name {
    dir: TempDir,
    silent: Vec<Silent>,
}

impl Name {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("hosts"), HOSTS).unwrap();
        Self { dir, silent: Vec::new() }
    }

    /// Returns a port at which one stale address drops packets, and the other accepts connections.
    fn port(&mut self) -> u16 {
        let port = free_port();
        self.silent.push(Silent::dropping(&format!("127.0.0.2:{port}")));
        self.silent.push(Silent::accepting(&format!("127.0.0.3:{port}")));
        port
    }

    /// Runs the binary in a mount namespace with the hosts file.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--map-root-user", "sh", "-c", r#"mount --bind hosts /etc/hosts && exec "$0" "$@""#]);
        command.arg(quorate([""]).get_program()).args(line.split_whitespace());
        command.current_dir(&self.dir).env("RESOLV_MULTI", "on");
        command
    }

    fn serve(&self, data: &str, flags: &str) -> Command {
        self.command(&format!("serve --data-dir {data} --admin-addr 127.0.0.1:{} {flags}", free_port()))
    }

    #[track_caller]
    fn succeeds(&self, line: &str) {
        let finished = run(&mut self.command(line));
        assert_eq!(finished.code, Some(0), "{line}: {finished:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: needs unprivileged mount namespaces"]
async fn commands_and_new_servers_use_the_address_that_responds() {
    let mut name = Name::new();
    let [client, peer, feed, zookeeper] = [(); 4].map(|()| name.port());
    let flags = format!(
        "--id 1 --ensemble 1=127.0.0.200:{peer} --peer-addr 127.0.0.200:{peer} --client-addr 127.0.0.200:{client} \
         --feed-addr 127.0.0.200:{feed} --zookeeper-addr 127.0.0.200:{zookeeper}"
    );
    let mut member = start(&mut name.serve("1", &flags));
    initialize(&mut member);

    // A command that waited for a stale address would take an hour.
    for command in ["ls /", "status", "check", "member list", "session list", "upgrade finish"] {
        name.succeeds(&format!("{command} --timeout 1h --endpoint members.test:{client}"));
    }
    let target = timeouts::ensemble(1).start().await.unwrap();
    name.succeeds(&format!(
        "import zookeeper://members.test:{zookeeper} --timeout 1h --endpoint {}",
        target.endpoint(1)
    ));

    let flags = format!("--join members.test:{feed} --client-addr 127.0.0.1:{}", free_port());
    start(&mut name.serve("observer", &flags)).err("ready");

    let address = format!("127.0.0.1:{}", free_port());
    let flags =
        format!("--id 2 --join members.test:{peer} --peer-addr {address} --client-addr 127.0.0.1:{}", free_port());
    let _joining = start(&mut name.serve("2", &flags));
    name.succeeds(&format!("member add 2={address} --endpoint members.test:{client}"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: needs unprivileged mount namespaces"]
async fn certificates_are_fetched_from_the_address_that_responds() {
    let mut name = Name::new();
    let client = name.port();
    name.succeeds("tls init");
    let peer = format!("127.0.0.1:{}", free_port());
    let flags = format!(
        "--id 1 --ensemble 1={peer} --peer-addr {peer} --client-addr 127.0.0.200:{client} --tls-authority authority.pem"
    );
    let mut member = start(&mut name.serve("1", &flags));
    initialize_with_tls(&mut member, name.dir.path());

    name.succeeds(&format!("tls show https://members.test:{client}"));
}
