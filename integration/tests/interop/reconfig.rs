//! Third-party clients change the membership with `reconfig`, and track the changes.

use std::fs;

use anyhow::{Result, ensure};
use quorate::Admin;
use quorate_integration::{
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    peers, process,
};
use quorate_sidecar::testing::free_port;
use tempfile::TempDir;

use crate::{
    java::{ask, curator},
    kazoo::python,
    program::Program,
};

/// The digest of `root:root`.
const ROOT: &str = "root:qiTlqPLK7XM2ht3HMn02qRpkKIE=";

fn options() -> Options {
    let arguments = ["--reconfig", "--super-digest", ROOT].map(String::from).into();
    Options { members: 1, tick_ms: 2_000, arguments, ..Options::default() }
}

/// A joining member that is configured like a ZooKeeper server: by a `zoo.cfg`, with a wildcard client address.
struct Joiner {
    id: u8,
    peer_port: u16,
    client_port: u16,
    _program: Program,
    _dir: TempDir,
}

impl Joiner {
    async fn start(cluster: &Cluster, id: u8) -> Result<Self> {
        let dir = TempDir::new()?;
        let peer_port = free_port();
        let client_port = free_port();
        let file = dir.path().join("zoo.cfg");
        let first = cluster.peer_address(1);
        let text = format!(
            "dataDir={}\nreconfigEnabled=true\nDigestAuthenticationProvider.superDigest={ROOT}\n\
             server.1={first}:1\nserver.{id}=127.0.0.1:{peer_port}:1;0.0.0.0:{client_port}\n",
            dir.path().display()
        );
        fs::write(&file, text)?;
        fs::write(dir.path().join("myid"), id.to_string())?;
        let mut command = process::command()?;
        command.args(["serve", "--insecure", "--join", &first.to_string(), "--zoo-cfg"]).arg(file);
        let program = Program::start("a new member", command)?;
        let admin = Admin::new(cluster.endpoints())?;
        eventually("the new member is listed", SOON, async || match admin.members().await {
            Ok(members) if members.seats.iter().any(|seat| seat.id == u32::from(id)) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await?;
        Ok(Self { id, peer_port, client_port, _program: program, _dir: dir })
    }

    fn line(&self, host: &str) -> String {
        format!("server.{}={host}:{}:1:participant;{}", self.id, self.peer_port, self.client_port)
    }
}

#[test]
fn kazoo_changes_the_membership() {
    let peer = peers::find(peers::KAZOO);

    on_processes(options(), async |cluster| {
        let second = Joiner::start(cluster, 2).await?;
        let command = python(&peer, "kazoo/reconfig.py", &[&cluster.zookeeper_addresses(), &second.line("127.0.0.1")]);
        let said = Program::start("kazoo", command)?.succeeds().await?;
        ensure!(said.iter().any(|line| line == "all passed"), "{said:?}");
        Ok(())
    });
}

/// The test finally removes the only member in Curator's connect string.
#[test]
fn curator_tracks_reachable_member_addresses_and_keeps_its_chroot() {
    let command = curator();

    on_processes(options(), async |cluster| {
        let mut java = Program::start("curator", command(&["reconfig", &cluster.zookeeper_addresses()]))?;
        let (second, third) = tokio::try_join!(Joiner::start(cluster, 2), Joiner::start(cluster, 3))?;
        java.says("ready").await?;

        ask(&mut java, &format!("join {},{}", second.line("127.0.0.1"), third.line("127.0.0.1")), "changed").await?;
        let tracked = ask(&mut java, "track 3", "tracked").await?;
        ensure!(tracked.contains(&format!("127.0.0.1:{}", third.client_port)), "{tracked}");

        let moved = ask(&mut java, &format!("join {}", third.line("localhost")), "changed").await?;
        ensure!(moved.contains("server.3=localhost:"), "{moved}");

        ask(&mut java, "leave 1", "changed").await?;
        cluster.ended(1).await?;
        let tracked = ask(&mut java, "track 2", "tracked").await?;
        ensure!(!tracked.contains(&cluster.zookeeper_addresses()), "{tracked}");
        // This change goes through a member that enabled `reconfig` in its `zoo.cfg`.
        ask(&mut java, &format!("join {}", third.line("127.0.0.1")), "changed").await?;
        ask(&mut java, "end", "ended").await?;
        java.succeeds().await.map(drop)
    });
}
