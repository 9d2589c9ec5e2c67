//! An ensemble of real `quorate serve` processes on this machine, with fault injection.
//!
//! Each member listens on free ports, stores its data in the cluster's directory, and appends its output
//! to one file. If a test fails, the tails of these files are printed and the directory is kept. Dropping the cluster
//! kills the remaining processes.
//!
//! Each test thread runs its own cluster, so clusters compete for CPU time. A scenario that must not lose a session or see
//! an election sets longer timeouts in its [`Options`].

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{ExitStatus, Output},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use quorate_sidecar::testing::free_port;
use tempfile::TempDir;
use tokio::{runtime, time::timeout};

use crate::{
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    process::{self, Process},
    proxy::{Proxies, Side},
};

/// A scenario that takes longer than this counts as hung.
pub(crate) const SCENARIO_MAX: Duration = Duration::from_secs(300);

/// The number of lines of each member's output that a failed test prints.
const LINES_SHOWN: usize = 80;

/// How a cluster is set up.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of members.
    pub members: u8,
    /// The tick length. Session timeouts range from 2 to 20 ticks.
    pub tick_ms: u64,
    /// The election timeout, within which a silent leader is replaced.
    pub election_timeout_ms: u64,
    /// Whether the client and peer ports are behind proxies that can inject network faults.
    pub proxied: bool,
    /// Whether the HTTP port is open.
    pub http: bool,
    /// Whether the client socket is open.
    pub sockets: bool,
    /// Additional arguments for every member.
    pub arguments: Vec<String>,
}

impl Default for Options {
    fn default() -> Self {
        // An election completes well within the shortest session timeout, even on a busy machine.
        Self {
            members: 3,
            tick_ms: 500,
            election_timeout_ms: 600,
            proxied: false,
            http: false,
            sockets: false,
            arguments: Vec::new(),
        }
    }
}

/// An ensemble of processes.
#[derive(Debug)]
pub struct Cluster {
    options: Options,
    directory: Option<TempDir>,
    members: BTreeMap<u8, Member>,
    proxies: Proxies,
    failed: bool,
}

/// A running or stopped member.
#[derive(Debug)]
struct Member {
    process: Option<Process>,
    data: PathBuf,
    log: PathBuf,
    /// The listen addresses.
    client: SocketAddr,
    peer: SocketAddr,
    admin: SocketAddr,
    zookeeper: SocketAddr,
    http: SocketAddr,
    /// The addresses that others connect to: the listen addresses, or those of their proxies.
    client_found_at: SocketAddr,
    peer_found_at: SocketAddr,
    /// The flags with which the member finds the others. The default is `--ensemble` with all members.
    peer_flags: Option<Vec<String>>,
}

/// Starts a cluster of processes, waits until all are ready, and runs a scenario on it.
///
/// # Panics
/// Panics if the scenario fails or times out, after printing the end of each member's output.
pub fn on_processes(options: Options, scenario: impl AsyncFnOnce(&mut Cluster) -> Result<()>) {
    let runtime = runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let outcome = runtime.block_on(async {
        let mut cluster = Cluster::new(options).await?;
        let run = async {
            cluster.start_all().await?;
            cluster.all_ready().await?;
            scenario(&mut cluster).await
        };
        let outcome =
            timeout(SCENARIO_MAX, run).await.unwrap_or_else(|_| Err(anyhow!("timed out after {SCENARIO_MAX:?}")));
        cluster.failed = outcome.is_err();
        outcome
    });
    if let Err(error) = outcome {
        panic!("{error:#}");
    }
}

impl Cluster {
    /// Creates a cluster without starting its members.
    pub async fn new(options: Options) -> Result<Self> {
        let directory = Some(TempDir::with_prefix("quorate-")?);
        let ids = 1..=options.members;
        let mut cluster =
            Self { options, directory, members: BTreeMap::new(), proxies: Proxies::default(), failed: false };
        for id in ids {
            cluster.make_machine(id).await?;
        }
        Ok(cluster)
    }

    async fn make_machine(&mut self, id: u8) -> Result<()> {
        let [client, peer, admin, zookeeper, http] = [(); 5].map(|()| free_address());
        let mut client_found_at = client;
        let mut peer_found_at = peer;
        if self.options.proxied {
            client_found_at = free_address();
            peer_found_at = free_address();
            self.proxies.open(client_found_at, id, client, true).await?;
            self.proxies.open(peer_found_at, id, peer, false).await?;
        }
        let directory = self.directory.as_ref().context("the cluster has no directory")?.path();
        let data = directory.join(format!("member-{id}"));
        let log = directory.join(format!("member-{id}.log"));
        let member = Member {
            process: None,
            data,
            log,
            client,
            peer,
            admin,
            zookeeper,
            http,
            client_found_at,
            peer_found_at,
            peer_flags: None,
        };
        self.members.insert(id, member);
        Ok(())
    }

    /// Adds stopped members, which start with `--join` and all peer addresses. The existing members keep their flags.
    pub async fn add_machines(&mut self, ids: &[u8]) -> Result<()> {
        let list = self.list(&self.ids());
        for member in self.members.values_mut() {
            member.peer_flags.get_or_insert_with(|| vec!["--ensemble".into(), list.clone()]);
        }
        for id in ids {
            self.make_machine(*id).await?;
        }
        let all: Vec<_> = self.members.values().map(|member| member.peer_found_at.to_string()).collect();
        for id in ids {
            self.peer_flags(*id, &["--join", &all.join(",")]);
        }
        Ok(())
    }

    /// Replaces a member's `--ensemble` flag with these flags, from its next start on.
    pub fn peer_flags(&mut self, id: u8, flags: &[&str]) {
        self.member_mut(id).peer_flags = Some(flags.iter().map(|flag| (*flag).to_owned()).collect());
    }

    /// Formats these members as `ID=HOST:PORT,...`.
    pub fn list(&self, ids: &[u8]) -> String {
        let places: Vec<_> = ids.iter().map(|id| format!("{id}={}", self.member(*id).peer_found_at)).collect();
        places.join(",")
    }

    /// The cluster's options.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Replaces the additional arguments of all members, from their next start on.
    pub fn set_arguments(&mut self, arguments: Vec<String>) {
        self.options.arguments = arguments;
    }

    /// The proxies, which are in use only if [`Options::proxied`] is set.
    pub fn proxies(&self) -> &Proxies {
        &self.proxies
    }

    /// The client address of a member, bypassing the proxy.
    pub fn client_address(&self, id: u8) -> SocketAddr {
        self.member(id).client
    }

    /// The peer address of a member, bypassing the proxy.
    pub fn peer_address(&self, id: u8) -> SocketAddr {
        self.member(id).peer
    }

    /// Changes the peer address of a stopped member.
    pub fn move_peer_address(&mut self, id: u8, address: SocketAddr) {
        let member = self.member_mut(id);
        member.peer = address;
        member.peer_found_at = address;
    }

    /// The ZooKeeper address of a member.
    pub fn zookeeper_address(&self, id: u8) -> SocketAddr {
        self.member(id).zookeeper
    }

    /// The address of a member's HTTP API, if [`Options::http`] is set.
    pub fn http_address(&self, id: u8) -> SocketAddr {
        self.member(id).http
    }

    /// The ZooKeeper connection string with all members.
    pub fn zookeeper_addresses(&self) -> String {
        let addresses: Vec<_> = self.members.values().map(|member| member.zookeeper.to_string()).collect();
        addresses.join(",")
    }

    /// The data directory of a member.
    pub fn data(&self, id: u8) -> PathBuf {
        self.member(id).data.clone()
    }

    /// The process ids of the running members, in order of their member ids.
    pub fn pids(&self) -> impl Iterator<Item = u32> + '_ {
        self.members.values().filter_map(|member| member.process.as_ref()).map(Process::id)
    }

    /// A member's output from all of its starts.
    pub fn log(&self, id: u8) -> String {
        fs::read_to_string(&self.member(id).log).unwrap_or_default()
    }

    /// The path of a member's client socket.
    pub fn socket(&self, id: u8) -> PathBuf {
        self.member(id).data.with_extension("sock")
    }

    /// The arguments with which a member is started.
    pub fn arguments(&self, id: u8) -> Vec<String> {
        let member = self.member(id);
        let mut arguments = vec!["serve".into()];
        let mut flag = |name: &str, value: String| arguments.extend([format!("--{name}"), value]);
        flag("id", id.to_string());
        flag("data-dir", member.data.display().to_string());
        flag("client-addr", member.client.to_string());
        if self.options.sockets {
            flag("client-socket", self.socket(id).display().to_string());
        }
        flag("peer-addr", member.peer.to_string());
        flag("admin-addr", member.admin.to_string());
        flag("zookeeper-addr", member.zookeeper.to_string());
        if self.options.http {
            flag("http-addr", member.http.to_string());
        }
        flag("tick-ms", self.options.tick_ms.to_string());
        flag("election-timeout-ms", self.options.election_timeout_ms.to_string());
        flag("log-format", "human".into());
        arguments
            .extend(member.peer_flags.clone().unwrap_or_else(|| vec!["--ensemble".into(), self.list(&self.ids())]));
        arguments.extend(self.options.arguments.iter().cloned());
        arguments
    }

    /// Starts a member with a custom command.
    pub fn start_with(&mut self, id: u8, command: std::process::Command) -> Result<()> {
        let member = self.member_mut(id);
        ensure!(member.process.is_none(), "member {id} is already running");
        let process = Process::start(command, &member.log)?;
        let process_id = process.id();
        member.process = Some(process);
        self.proxies.know(id, process_id);
        Ok(())
    }

    /// Sends SIGTERM to a member, and waits until it has exited.
    pub async fn terminate(&mut self, id: u8) -> Result<ExitStatus> {
        self.process(id)?.terminate()?;
        self.ended(id).await
    }

    /// Waits until a member exits, and returns its exit status.
    pub async fn ended(&mut self, id: u8) -> Result<ExitStatus> {
        let mut process = self.take(id)?;
        let ended = eventually(format!("member {id} has exited"), SOON, || {
            std::future::ready(match process.ended() {
                Ok(Some(status)) => Ok(Ok(status)),
                Ok(None) => Err("it is running"),
                Err(error) => Ok(Err(error)),
            })
        });
        ended.await?
    }

    /// Limits the size of a member's files, so that writes beyond `bytes` fail.
    ///
    /// The member must ignore SIGXFSZ; start it with [`process::ignoring_sigxfsz`].
    pub fn limit_files(&self, id: u8, bytes: u64) -> Result<()> {
        self.process(id)?.limit_files(bytes)
    }

    fn links(&self, id: u8) -> Result<Vec<(Side, u8)>> {
        ensure!(self.options.proxied, "a network partition requires a proxied cluster");
        let others = self.ids().into_iter().filter(|other| *other != id);
        Ok(others.flat_map(|other| [(Side::Member(id), other), (Side::Member(other), id)]).collect())
    }

    fn process(&self, id: u8) -> Result<&Process> {
        self.member(id).process.as_ref().with_context(|| format!("member {id} is not running"))
    }

    fn take(&mut self, id: u8) -> Result<Process> {
        self.member_mut(id).process.take().with_context(|| format!("member {id} is not running"))
    }

    fn member(&self, id: u8) -> &Member {
        self.members.get(&id).expect("the test names a member of its cluster")
    }

    fn member_mut(&mut self, id: u8) -> &mut Member {
        self.members.get_mut(&id).expect("the test names a member of its cluster")
    }

    fn report(&self) -> String {
        let mut report = String::new();
        for (id, member) in &self.members {
            let log = self.log(*id);
            let lines: Vec<_> = log.lines().collect();
            let shown = &lines[lines.len().saturating_sub(LINES_SHOWN)..];
            let _ = writeln!(
                report,
                "--- member {id}, {} of {} lines of {}",
                shown.len(),
                lines.len(),
                member.log.display()
            );
            for line in shown {
                let _ = writeln!(report, "{line}");
            }
        }
        report
    }
}

impl Ensemble for Cluster {
    fn ids(&self) -> Vec<u8> {
        self.members.keys().copied().collect()
    }

    fn running(&self) -> Vec<u8> {
        self.members.iter().filter(|(_, member)| member.process.is_some()).map(|(id, _)| *id).collect()
    }

    fn endpoint(&self, id: u8) -> String {
        format!("http://{}", self.member(id).client_found_at)
    }

    fn admin_address(&self, id: u8) -> SocketAddr {
        self.member(id).admin
    }

    fn tick(&self) -> Duration {
        Duration::from_millis(self.options.tick_ms)
    }

    fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.options.election_timeout_ms)
    }

    fn is_new(&self) -> bool {
        self.members.values().all(|member| member.process.is_none() && !member.log.exists() && !member.data.exists())
    }

    /// Returns as soon as the process has been spawned.
    async fn start(&mut self, id: u8) -> Result<()> {
        let mut command = process::command()?;
        command.args(self.arguments(id));
        self.start_with(id, command)
    }

    /// Sends SIGKILL.
    async fn kill(&mut self, id: u8) -> Result<()> {
        self.take(id)?.kill();
        Ok(())
    }

    async fn stop(&mut self, id: u8) -> Result<()> {
        let status = self.terminate(id).await?;
        ensure!(status.success(), "member {id} exited with {status} after SIGTERM");
        Ok(())
    }

    async fn wipe(&mut self, id: u8) -> Result<()> {
        let member = self.member(id);
        ensure!(member.process.is_none(), "member {id} is running and cannot be wiped");
        fs::remove_dir_all(&member.data).with_context(|| format!("wiping {}", member.data.display()))
    }

    /// Sends SIGSTOP.
    async fn pause(&mut self, id: u8) -> Result<()> {
        self.process(id)?.pause()
    }

    async fn resume(&mut self, id: u8) -> Result<()> {
        self.process(id)?.resume()
    }

    /// Needs [`Options::proxied`].
    async fn cut_off(&mut self, id: u8) -> Result<()> {
        self.links(id)?.into_iter().for_each(|(from, to)| self.proxies.cut(from, to));
        Ok(())
    }

    async fn heal(&mut self, id: u8) -> Result<()> {
        self.links(id)?.into_iter().for_each(|(from, to)| self.proxies.heal(from, to));
        Ok(())
    }

    fn check_alive(&mut self, id: u8) -> Result<()> {
        let process = self.member_mut(id).process.as_mut().with_context(|| format!("member {id} is not running"))?;
        match process.ended()? {
            Some(status) => bail!("member {id} exited with {status} instead of serving"),
            None => Ok(()),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in self.members.values_mut() {
            drop(member.process.take());
        }
        if self.failed || thread::panicking() {
            eprintln!("{}", self.report());
            if let Some(directory) = self.directory.take() {
                eprintln!("--- the members' files are kept in {}", directory.keep().display());
            }
        }
    }
}

/// Returns an unused loopback address.
pub fn free_address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()))
}

/// Runs the `quorate` binary with these arguments until it exits, and returns its output.
pub async fn run_until_exit(arguments: Vec<String>) -> Result<Output> {
    let mut command = process::command()?;
    command.args(&arguments);
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(true);
    let output = timeout(SOON, command.output()).await;
    Ok(output.with_context(|| format!("{arguments:?} did not exit within {SOON:?}"))??)
}
