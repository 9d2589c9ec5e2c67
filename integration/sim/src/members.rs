//! The sidecars of a simulation: real members and observers, each on its own host.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use quorate::Admin;
use quorate_integration::ensemble::Ensemble;
use quorate_sidecar::{
    Address, Feed, ServerError, Settings, Voters,
    internal::{MemoryBudget, is_injected},
};
use quorate_tree::MemberId;
use tokio::{runtime, sync::oneshot};

use crate::{
    fault::Listener,
    machine::{self, End, Host, Process},
    plan::Plan,
    scenario::Scenario,
};

/// The credentials of the super user, as whom the operator acts, and their digest.
pub(crate) const OPERATOR: &str = "operator:simulated";
const OPERATOR_DIGEST: &str = "operator:wblUg1cUh3jHhxi7emyiLskQOkM=";

/// The twin of a member listens on the peer port of a sidecar with this number.
pub(crate) const TWIN: u8 = 99;

/// The initial members, the spares and the observers, numbered from 1 in this order. Sidecar N runs on host N.
pub(crate) struct Members {
    members: BTreeMap<u8, Member>,
    /// The members that the operator wants to be the voters.
    wanted: Vec<u8>,
    twin: Option<Run>,
    /// The sidecars that are in the endpoint lists of clients.
    serving: Vec<u8>,
    has_http: bool,
    has_sockets: bool,
    /// The address by which peers and clients know a listener.
    dialed: fn(Listener, u8) -> Address,
    memory_limit: Option<u64>,
    initial_level: u32,
    rest: Duration,
}

struct Member {
    settings: Settings,
    /// Whether the operator keeps it running. That is not so for unused spares, removed members and abandoned members, and
    /// [`Ensemble::ids`] omits them.
    is_managed: bool,
    run: Option<Run>,
}

struct Run {
    process: Process,
    stop: Option<oneshot::Sender<()>>,
    exit: Arc<Mutex<Option<Exit>>>,
}

/// How the process of a sidecar exited: after a requested shutdown, or with an error.
pub(crate) type Exit = Result<(), ServerError>;

impl Members {
    /// Configures the sidecars without starting them.
    pub(crate) fn new(plan: &Plan) -> Self {
        let initial = (1..=plan.members).collect::<Vec<_>>();
        let observers = plan.observer_ids();
        let dialed = if matches!(plan.scenario, Scenario::Slow | Scenario::Links) { named } else { address };
        let member = |id| {
            let mut feed = Feed::new(address(Listener::Feed, id));
            feed.observers_max = 1;
            let mut settings = Settings::new(MemberId(id), format!("member-{id}"), voters(&initial, dialed));
            if observers.contains(&id) {
                settings = Settings::observer(format!("observer-{id}"));
                settings.ensemble.join = (1..observers.start).map(|id| dialed(Listener::Feed, id)).collect();
            }
            settings.storage.snapshot_log_bytes = Some(plan.snapshot_log_bytes);
            settings.storage.segment_bytes = Some(plan.segment_bytes);
            settings.ensemble.feed = (plan.observers > 0).then_some(feed);
            settings.listeners.client_addr = Some(address(Listener::Client, id));
            settings.ensemble.peer_addr = address(Listener::Peer, id);
            settings.listeners.admin_addr = Some(address(Listener::Admin, id));
            settings.zookeeper.address = Some(address(Listener::ZooKeeper, id));
            settings.auth.super_digest = Some(OPERATOR_DIGEST.parse().expect("the digest is valid"));
            settings.sessions.tick = plan.tick;
            settings.ensemble.election_timeout = plan.election_timeout;
            settings.ensemble.reap_period = plan.reap_period;
            (id, Member { settings, is_managed: initial.contains(&id) || observers.contains(&id), run: None })
        };
        let ids = 1..observers.end;
        let serving = ids.clone().skip(plan.first_serves_only_a_reader.into()).collect();
        Self {
            members: ids.map(member).collect(),
            wanted: initial,
            twin: None,
            serving,
            has_http: plan.has_http_locks,
            has_sockets: matches!(plan.scenario, Scenario::Crash | Scenario::Slow | Scenario::Links),
            dialed,
            memory_limit: plan.has_little_memory().then_some(MemoryBudget::LIMIT_MIN),
            initial_level: plan.upgrade.initial_level(),
            rest: plan.rest,
        }
    }

    fn member(&mut self, id: u8) -> &mut Member {
        self.members.get_mut(&id).expect("the plan names only hosts that exist")
    }

    pub(crate) fn is_managed(&self, id: u8) -> bool {
        self.members[&id].is_managed
    }

    /// Sets whether the operator keeps a sidecar running. This neither starts nor stops it.
    pub(crate) fn manage(&mut self, id: u8, is_managed: bool) {
        self.member(id).is_managed = is_managed;
    }

    /// Sets `--ensemble` for the next start of a member.
    pub(crate) fn set_list(&mut self, id: u8, list: &[u8]) {
        self.member(id).settings.ensemble.voters = voters(list, self.dialed);
    }

    /// Sets `--join` for the next start of a member.
    pub(crate) fn set_join(&mut self, id: u8, members: &[u8]) {
        self.member(id).settings.ensemble.join = members.iter().map(|id| address(Listener::Peer, *id)).collect();
    }

    /// Whether the sidecar has a process, managed or not.
    pub(crate) fn is_running(&self, id: u8) -> bool {
        self.members[&id].run.is_some()
    }

    /// Terminates a sidecar without a shutdown. Does nothing if it is not running.
    pub(crate) fn end(&mut self, id: u8, how: End) {
        if let Some(run) = self.member(id).run.take() {
            machine::end(run.process, how);
        }
    }

    /// Starts a second process of a member on its host, which serves no clients.
    pub(crate) fn start_twin(&mut self, id: u8) {
        let mut settings = self.members[&id].settings.clone();
        settings.storage.data_dir = "twin".into();
        settings.ensemble.peer_addr = address(Listener::Peer, TWIN);
        settings.listeners.client_addr = Some(address(Listener::Client, TWIN));
        settings.listeners.admin_addr = None;
        settings.zookeeper.address = None;
        self.twin = Some(Run::start(id, settings));
    }

    pub(crate) fn kill_twin(&mut self) {
        if let Some(run) = self.twin.take() {
            machine::end(run.process, End::Killed);
        }
    }

    /// Takes the results of the managed sidecars that have exited since the last call.
    pub(crate) fn take_exits(&mut self) -> BTreeMap<u8, Exit> {
        let mut exits = BTreeMap::new();
        for (id, member) in &mut self.members {
            if let Some(exit) =
                member.run.as_ref().and_then(|run| run.exit.lock().expect("a panic ends the run").take())
            {
                member.run = None;
                exits.extend(member.is_managed.then_some((*id, exit)));
            }
        }
        exits
    }

    /// The connect string for ZooKeeper clients.
    pub(crate) fn zookeeper_addresses(&self) -> String {
        let addresses: Vec<_> = self.serving.iter().map(|id| address(Listener::ZooKeeper, *id).to_string()).collect();
        addresses.join(",")
    }

    /// Marks the sidecars as stopped that lost power during a write.
    pub(crate) fn notice_power_loss(&mut self) {
        for member in self.members.values_mut() {
            let has_no_result = |run: &Run| run.exit.lock().expect("a panic ends the run").is_none();
            if member.run.as_ref().is_some_and(|run| !machine::is_alive(run.process) && has_no_result(run)) {
                member.run = None;
            }
        }
    }

    /// Asks a sidecar to shut down gracefully, without waiting for it.
    pub(crate) fn begin_stop(&mut self, id: u8) {
        if let Some(stop) = self.member(id).run.as_mut().and_then(|run| run.stop.take()) {
            // If it has already exited, `take_exits` reports that.
            _ = stop.send(());
        }
    }

    pub(crate) fn wanted(&self) -> &[u8] {
        &self.wanted
    }

    /// Records which members the operator wants. This sends no request.
    pub(crate) fn set_wanted(&mut self, wanted: &[u8]) {
        self.wanted = wanted.to_vec();
    }

    /// The managed sidecars that are not observers.
    pub(crate) fn managed_members(&self) -> Vec<u8> {
        self.ids().into_iter().filter(|id| !self.members[id].settings.is_observer()).collect()
    }

    /// An admin client for these sidecars.
    pub(crate) fn admin(&self, ids: &[u8]) -> Result<Admin> {
        let endpoints: Vec<String> = ids.iter().map(|id| self.endpoint(*id)).collect();
        Ok(Admin::new(endpoints)?.user(OPERATOR).timeout(Duration::from_secs(2)))
    }

    /// Requests the wanted members except `left_out` as the voters. A failed request may still take effect until a later one succeeds.
    pub(crate) async fn request_voters(&self, left_out: Option<u8>) -> Result<()> {
        let admin = self.admin(&self.managed_members())?;
        let wanted = self.wanted.iter().filter(|id| Some(**id) != left_out);
        let wanted = wanted.map(|id| (u32::from(*id), address(Listener::Peer, *id).to_string()));
        admin.change_members(wanted, admin.members().await?.version).await?;
        Ok(())
    }

    /// Fails unless the wanted members and the observers all report that exactly the wanted members are the voters.
    pub(crate) async fn check_voters(&self) -> Result<()> {
        for id in
            self.ids().into_iter().filter(|id| self.wanted.contains(id) || self.members[id].settings.is_observer())
        {
            let seats = self.admin(&[id])?.members().await?.seats;
            let voters = || seats.iter().filter(|seat| seat.voter);
            ensure!(
                voters().map(|seat| seat.id).eq(self.wanted.iter().copied().map(u32::from))
                    && voters().all(|seat| seat.waits_for.is_none()),
                "sidecar {id} reports the members {seats:?}"
            );
        }
        Ok(())
    }

    /// The hosts of all managed sidecars except `id`.
    pub(crate) fn hosts_except(&self, id: u8) -> Vec<Host> {
        self.ids().into_iter().filter(|other| *other != id).map(Host::from).collect()
    }

    /// The hosts of all sidecars, managed or not.
    pub(crate) fn all_hosts(&self) -> Vec<Host> {
        self.members.keys().copied().map(Host::from).collect()
    }

    /// The observers that are running and not paused.
    pub(crate) fn observers_awake(&self) -> Vec<u8> {
        let is_awake = |id: &u8| self.members[id].settings.is_observer() && !Host::from(*id).is_paused();
        self.running().into_iter().filter(is_awake).collect()
    }

    /// The data directory of a sidecar.
    pub(crate) fn disk(&self, id: u8) -> &Path {
        &self.members[&id].settings.storage.data_dir
    }
}

impl Run {
    fn start(id: u8, settings: Settings) -> Self {
        let (stop, stopped) = oneshot::channel();
        let exit = Arc::<Mutex<Option<Exit>>>::default();
        let result = exit.clone();
        let process = machine::start(id.into(), &format!("member-{id}"), move || serve(settings, stopped, &result));
        Self { process, stop: Some(stop), exit }
    }
}

pub(crate) fn address(listener: Listener, id: u8) -> Address {
    Address::loopback(listener.port(id))
}

/// The path of a sidecar's client socket.
pub(crate) fn socket(id: u8) -> String {
    format!("socket-{id}")
}

/// An address that needs a lookup.
fn named(listener: Listener, id: u8) -> Address {
    format!("localhost:{}", listener.port(id)).parse().expect("the address is valid")
}

fn voters(ids: &[u8], dialed: fn(Listener, u8) -> Address) -> Voters {
    ids.iter().map(|id| (MemberId(*id), dialed(Listener::Peer, *id))).collect()
}

/// The main function of a sidecar process.
fn serve(settings: Settings, stop: oneshot::Receiver<()>, exit: &Mutex<Option<Exit>>) {
    // The binary uses two worker threads on four processors, and one on two processors.
    let has_two_threads = machine::random().u8(..3) == 0;
    let mut runtime =
        if has_two_threads { runtime::Builder::new_multi_thread() } else { runtime::Builder::new_current_thread() };
    let runtime = runtime.worker_threads(2).enable_all().build().expect("a runtime can be built");
    let result = runtime.block_on(async {
        let running = quorate_gateway::start(settings, quorate_gateway::Settings::default()).await?;
        if is_injected("panic-in-a-task") {
            tokio::spawn(async { panic!("injected panic") });
        }
        tokio::select! {
            biased;
            _ = stop => {
                running.shutdown().await;
                Ok(())
            }
            failure = running.fatal_error() => Err(failure),
            () = tokio::time::sleep(Duration::from_secs(2)), if is_injected("end-without-a-fault") => {
                Err(ServerError::Ensemble(Arc::new(std::io::Error::other("injected failure"))))
            }
        }
    });
    *exit.lock().expect("a panic ends the run") = Some(result);
    // A process that exits runs no destructors.
    std::mem::forget(runtime);
}

impl Ensemble for Members {
    fn ids(&self) -> Vec<u8> {
        self.members.keys().copied().filter(|id| self.is_managed(*id)).collect()
    }

    fn running(&self) -> Vec<u8> {
        self.ids().into_iter().filter(|id| self.is_running(*id)).collect()
    }

    fn endpoint(&self, id: u8) -> String {
        format!("http://{}", (self.dialed)(Listener::Client, id))
    }

    fn endpoints(&self) -> Vec<String> {
        self.serving.iter().map(|id| self.endpoint(*id)).collect()
    }

    fn admin_address(&self, id: u8) -> SocketAddr {
        Listener::Admin.socket(id)
    }

    fn tick(&self) -> Duration {
        self.members[&1].settings.sessions.tick
    }

    fn election_timeout(&self) -> Duration {
        self.members[&1].settings.ensemble.election_timeout
    }

    fn rest(&self) -> Duration {
        self.rest
    }

    async fn start(&mut self, id: u8) -> Result<()> {
        let memory_limit = self.memory_limit;
        let initial_level = self.initial_level;
        let http_addr = self.has_http.then(|| address(Listener::Http, id));
        let client_socket = self.has_sockets.then(|| socket(id).into());
        let member = self.member(id);
        ensure!(member.run.is_none(), "sidecar {id} is already running");
        let mut settings = member.settings.clone();
        settings.listeners.http_addr = http_addr;
        settings.listeners.client_socket = client_socket;
        settings.memory_limit = memory_limit;
        settings.ensemble.initial_feature_level = initial_level;
        member.run = Some(Run::start(id, settings));
        Ok(())
    }

    async fn kill(&mut self, id: u8) -> Result<()> {
        self.end(id, End::Killed);
        Ok(())
    }

    async fn stop(&mut self, id: u8) -> Result<()> {
        self.begin_stop(id);
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        loop {
            if let Some(exit) = self.take_exits().remove(&id) {
                return exit.with_context(|| format!("sidecar {id} failed during its shutdown"));
            }
            ensure!(tokio::time::Instant::now() <= deadline, "sidecar {id} did not shut down within a minute");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn wipe(&mut self, id: u8) -> Result<()> {
        ensure!(!self.is_running(id), "cannot wipe the disk of sidecar {id} while it is running");
        match std::fs::remove_dir_all(self.disk(id)) {
            // It was terminated before its first write.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            wiped => wiped.with_context(|| format!("failed to wipe the disk of sidecar {id}")),
        }
    }

    async fn pause(&mut self, id: u8) -> Result<()> {
        Host::from(id).pause(true);
        Ok(())
    }

    async fn resume(&mut self, id: u8) -> Result<()> {
        Host::from(id).pause(false);
        Ok(())
    }

    async fn cut_off(&mut self, id: u8) -> Result<()> {
        Host::from(id).cut_both_ways(&self.hosts_except(id));
        Ok(())
    }

    async fn heal(&mut self, id: u8) -> Result<()> {
        Host::from(id).heal(&self.hosts_except(id));
        Ok(())
    }

    fn check_alive(&mut self, id: u8) -> Result<()> {
        if let Some(exit) = self.take_exits().remove(&id) {
            bail!("sidecar {id} exited unexpectedly: {exit:?}");
        }
        ensure!(self.is_running(id), "sidecar {id} is not running");
        Ok(())
    }
}
