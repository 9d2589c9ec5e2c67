//! The servers under comparison. Each runs in its own process on free ports, and need not be durable.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use quorate_integration::{
    peers,
    process::{self, Process},
};
use quorate_sidecar::testing::free_port;
use tempfile::TempDir;

/// The tick of both servers. The minimum session timeout is two ticks.
pub(crate) const TICK_MS: u64 = 1000;
/// The maximum session timeout. It exceeds any pause of a session in this test, even on a slow machine.
pub(crate) const TIMEOUT_MS_MAX: u64 = 600_000;

/// When the servers delete empty containers and expired TTL nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaping {
    /// Not during the test, because the time of a deletion is not comparable.
    Never,
    /// Almost immediately. Random requests then avoid such nodes.
    Soon,
}

impl Reaping {
    fn period_ms(self) -> u64 {
        match self {
            Self::Never => 86_400_000,
            Self::Soon => 100,
        }
    }
}

/// The superuser's credential, which bypasses all ACLs on both servers.
pub(crate) const SUPER: &str = "super:secret";
const SUPER_DIGEST: &str = "super:lK75jTNcA+U9vtVEw5vB51mj/w4=";

/// A server to compare.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) name: &'static str,
    pub(crate) address: SocketAddr,
    process: Process,
    directory: TempDir,
}

impl Server {
    /// Starts a standalone ZooKeeper.
    pub(crate) fn zookeeper(peer: &Path, reaping: Reaping) -> Result<Self> {
        let directory = TempDir::with_prefix("quorate-zookeeper-")?;
        let port = free_port();
        let config = directory.path().join("zoo.cfg");
        let settings = format!(
            "tickTime={TICK_MS}\ndataDir={}\nclientPortAddress=127.0.0.1\nclientPort={port}\nmaxClientCnxns=0\n\
             admin.enableServer=false\n4lw.commands.whitelist=*\nextendedTypesEnabled=true\nenforceQuota=true\n\
             snapCount=10000000\nmaxSessionTimeout={TIMEOUT_MS_MAX}\n",
            directory.path().join("data").display()
        );
        fs::write(&config, settings)?;
        let mut command = peers::java(peer, None);
        command.arg(format!("-Dznode.container.checkIntervalMs={}", reaping.period_ms()));
        // The test does not need durability.
        command.arg("-Dzookeeper.forceSync=no");
        command.arg(format!("-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}"));
        command.args(["org.apache.zookeeper.server.quorum.QuorumPeerMain", &config.display().to_string()]);
        Self::start("zookeeper", command, port, directory)
    }

    /// Starts a single-member Quorate ensemble.
    pub(crate) fn quorate(reaping: Reaping) -> Result<Self> {
        let directory = TempDir::with_prefix("quorate-")?;
        let [port, client, peer, admin] = [(); 4].map(|()| free_port());
        let mut command = process::command()?;
        command.args(["serve", "--id", "1", "--log-format", "human"]);
        command.args(["--reap-period-ms", &reaping.period_ms().to_string()]);
        command.args(["--session-timeout-max-ms", &TIMEOUT_MS_MAX.to_string()]);
        command.args(["--four-letter-words", "*", "--tick-ms", &TICK_MS.to_string()]);
        command.args(["--super-digest", SUPER_DIGEST]);
        command.args(["--data-dir", &directory.path().join("data").display().to_string()]);
        command.args(["--ensemble", &format!("1=127.0.0.1:{peer}"), "--peer-addr", &format!("127.0.0.1:{peer}")]);
        command.args(["--client-addr", &format!("127.0.0.1:{client}"), "--admin-addr", &format!("127.0.0.1:{admin}")]);
        command.args(["--zookeeper-addr", &format!("127.0.0.1:{port}")]);
        // This command waits for the member to start.
        let mut init = process::command()?;
        init.args(["init", "--endpoint", &format!("127.0.0.1:{client}"), "--auth", SUPER]);
        let _init = Process::start(init, &directory.path().join("log"))?;
        Self::start("quorate", command, port, directory)
    }

    fn start(name: &'static str, command: Command, port: u16, directory: TempDir) -> Result<Self> {
        let process = Process::start(command, &directory.path().join("log"))?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut server = Self { name, address, process, directory };
        let deadline = Instant::now() + Duration::from_secs(120);
        while !server.serves() {
            if let Some(status) = server.process.ended()? {
                bail!("{name} exited with {status}:\n{}", server.log());
            }
            if Instant::now() > deadline {
                bail!("{name} does not serve:\n{}", server.log());
            }
            pause();
        }
        Ok(server)
    }

    /// Returns the last 40 lines of the server's log.
    pub(crate) fn log(&self) -> String {
        let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// Whether the server accepts sessions.
    fn serves(&self) -> bool {
        self.word("srvr").is_ok_and(|answer| answer.contains("Mode: "))
    }

    /// Returns the response to a four-letter word.
    pub(crate) fn word(&self, word: &str) -> Result<String> {
        let mut socket = TcpStream::connect(self.address)?;
        socket.set_read_timeout(Some(Duration::from_secs(10)))?;
        socket.write_all(word.as_bytes())?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer).context("no response to the four-letter word")?;
        Ok(answer)
    }
}

/// Sleeps between two polls of a condition.
#[expect(clippy::disallowed_methods, reason = "nothing else waits in this thread")]
pub(crate) fn pause() {
    thread::sleep(Duration::from_millis(20));
}
