//! The ensemble of a simulation: real members, each on a host of its own.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_integration::ensemble::Ensemble;
use quorate_sidecar::{Address, BuildOptions, Config, Feed, Sidecar, SidecarError, Voters};
use quorate_tree::MemberId;
use tokio::{runtime, sync::oneshot};

use crate::{
    machine::{self, End, Host, Process},
    plan::Plan,
};

/// Members of an ensemble, from 1, and its observers after them. Member N is on host N.
pub(crate) struct Members {
    members: BTreeMap<u8, Member>,
    /// Those among which clients choose.
    serving: Vec<u8>,
    rest: Duration,
}

struct Member {
    config: Config,
    options: BuildOptions,
    run: Option<Run>,
}

struct Run {
    process: Process,
    stop: Option<oneshot::Sender<()>>,
    ended: Arc<Mutex<Option<Ended>>>,
}

/// How a member ended by itself: because it was told to, or why not.
pub(crate) type Ended = Result<(), SidecarError>;

impl Members {
    /// Members that do not run yet, with empty disks.
    pub(crate) fn new(plan: &Plan) -> Self {
        let count = plan.members;
        let address = |base: u16, id: u8| Address::loopback(base + u16::from(id));
        let voters: Voters = (1..=count).map(|id| (MemberId(id), address(7200, id))).collect();
        let member = |id| {
            let mut config = Config::new(MemberId(id), format!("member-{id}"), voters.clone());
            let mut feed = Feed::new(address(7500, id));
            feed.observers_max = 1;
            let mut options = BuildOptions::default()
                .snapshot_log_bytes(plan.snapshot_log_bytes)
                .segment_bytes(plan.segment_bytes)
                .feed((plan.observers > 0).then_some(feed));
            if id > count {
                config = Config::observer(format!("observer-{id}"));
                options = options.join((1..=count).map(|id| address(7500, id)));
            }
            config.client_addr = Some(address(7100, id));
            config.peer_addr = address(7200, id);
            config.admin_addr = Some(address(7300, id));
            config.zookeeper_addr = Some(address(7400, id));
            (config.tick, config.election_timeout) = (plan.tick, plan.election_timeout);
            (id, Member { config, options, run: None })
        };
        let ids = 1..=count + plan.observers;
        let serving = ids.clone().skip(plan.first_serves_only_a_reader.into()).collect();
        Self { members: ids.map(member).collect(), serving, rest: plan.rest }
    }

    fn member(&mut self, id: u8) -> Result<&mut Member> {
        self.members.get_mut(&id).with_context(|| format!("there is no member {id}"))
    }

    /// Ends a member without a goodbye.
    pub(crate) fn end(&mut self, id: u8, how: End) -> Result<()> {
        let run = self.member(id)?.run.take();
        machine::end(run.with_context(|| format!("member {id} does not run"))?.process, how);
        Ok(())
    }

    /// Notices members that have ended by themselves, and says how.
    pub(crate) fn ended(&mut self) -> BTreeMap<u8, Ended> {
        let mut ended = BTreeMap::new();
        for (id, member) in &mut self.members {
            let how = member.run.as_ref().and_then(|run| run.ended.lock().expect("nothing panics with it").take());
            if let Some(how) = how {
                member.run = None;
                ended.insert(*id, how);
            }
        }
        ended
    }

    /// Where ZooKeeper's clients look for members.
    pub(crate) fn zookeeper_doors(&self) -> String {
        let doors: Vec<String> = self.serving.iter().map(|id| format!("127.0.0.1:{}", 7400 + u16::from(*id))).collect();
        doors.join(",")
    }

    /// Notices members whose power went by itself.
    pub(crate) fn notice_power_loss(&mut self) {
        for member in self.members.values_mut() {
            let is_silent = |run: &Run| run.ended.lock().expect("nothing panics with it").is_none();
            if member.run.as_ref().is_some_and(|run| !machine::is_alive(run.process) && is_silent(run)) {
                member.run = None;
            }
        }
    }

    /// Tells a member to end in order.
    pub(crate) fn begin_stop(&mut self, id: u8) {
        let run = self.members.get_mut(&id).and_then(|member| member.run.as_mut());
        if let Some(stop) = run.and_then(|run| run.stop.take()) {
            // One that has ended meanwhile is noticed later.
            _ = stop.send(());
        }
    }

    fn voters(&self) -> impl Iterator<Item = (&u8, &Member)> {
        self.members.iter().filter(|(_, member)| !member.config.is_observer())
    }

    /// Asks for all members to have a vote, but for one. If that fails it may still take effect, until a later call succeeds.
    pub(crate) async fn want_all_but(&self, left_out: Option<u8>) -> Result<()> {
        let admin = quorate::Admin::new(self.voters().map(|(id, _)| self.endpoint(*id)).collect::<Vec<_>>())?
            .timeout(Duration::from_secs(2));
        let wanted = self.voters().filter(|(id, _)| Some(**id) != left_out);
        let wanted = wanted.map(|(id, member)| (u32::from(*id), member.config.peer_addr.to_string()));
        admin.change_members(wanted, admin.members().await?.version).await?;
        Ok(())
    }

    /// Fails while a change of members is under way.
    pub(crate) async fn are_settled(&self) -> Result<()> {
        for id in self.ids() {
            let seats = quorate::Admin::new([self.endpoint(id)])?.members().await?.seats;
            let settled = seats.iter().filter(|seat| seat.waits_for.is_none());
            ensure!(settled.count() == self.voters().count(), "the members are {seats:?}");
        }
        Ok(())
    }

    /// The hosts of all members and observers but one.
    pub(crate) fn hosts_but(&self, id: u8) -> Vec<Host> {
        self.members.keys().filter(|other| **other != id).map(|other| Host((*other).into())).collect()
    }

    /// The observers that run and are not paused.
    pub(crate) fn observers_awake(&self) -> Vec<u8> {
        let is_awake = |id: &u8| self.members[id].config.is_observer() && !Host((*id).into()).is_paused();
        self.running().into_iter().filter(is_awake).collect()
    }

    /// The data directory of a member.
    pub(crate) fn disk(&self, id: u8) -> &Path {
        &self.members[&id].config.data_dir
    }
}

/// What the process of a member does.
fn serve(config: Config, options: BuildOptions, stop: oneshot::Receiver<()>, ended: &Mutex<Option<Ended>>) {
    // As the binary on four processors, or on two.
    let has_two_threads = machine::random().u8(..3) == 0;
    let mut runtime =
        if has_two_threads { runtime::Builder::new_multi_thread() } else { runtime::Builder::new_current_thread() };
    let runtime = runtime.worker_threads(2).enable_all().build().expect("a runtime");
    let how = runtime.block_on(async {
        let running = Sidecar::build_with(config, options).await?;
        if planted("panic-in-a-task") {
            tokio::spawn(async { panic!("this is planted") });
        }
        tokio::select! {
            biased;
            _ = stop => {
                running.shutdown().await;
                Ok(())
            }
            failure = running.failed() => Err(failure),
            () = tokio::time::sleep(Duration::from_secs(2)), if planted("end-without-a-fault") => {
                Err(SidecarError::Ensemble("this is planted".into()))
            }
        }
    });
    *ended.lock().expect("nothing panics with it") = Some(how);
    // Ending a process frees nothing.
    std::mem::forget(runtime);
}

/// Whether this error is planted. These are errors of a process as a whole; the others are in the product.
fn planted(error: &str) -> bool {
    fail::eval(error, drop).is_some()
}

impl Ensemble for Members {
    fn ids(&self) -> Vec<u8> {
        self.members.keys().copied().collect()
    }

    fn running(&self) -> Vec<u8> {
        self.members.iter().filter(|(_, member)| member.run.is_some()).map(|(id, _)| *id).collect()
    }

    fn endpoint(&self, id: u8) -> String {
        format!("http://127.0.0.1:{}", 7100 + u16::from(id))
    }

    fn endpoints(&self) -> Vec<String> {
        self.serving.iter().map(|id| self.endpoint(*id)).collect()
    }

    fn admin_door(&self, id: u8) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, 7300 + u16::from(id)).into()
    }

    fn tick(&self) -> Duration {
        self.members[&1].config.tick
    }

    fn election_timeout(&self) -> Duration {
        self.members[&1].config.election_timeout
    }

    fn rest(&self) -> Duration {
        self.rest
    }

    async fn start(&mut self, id: u8) -> Result<()> {
        let member = self.member(id)?;
        ensure!(member.run.is_none(), "member {id} runs already");
        let (stop, stopped) = oneshot::channel();
        let ended = Arc::<Mutex<Option<Ended>>>::default();
        let (config, options, how) = (member.config.clone(), member.options.clone(), ended.clone());
        let process =
            machine::start(Host(id.into()), &format!("member-{id}"), move || serve(config, options, stopped, &how));
        member.run = Some(Run { process, stop: Some(stop), ended });
        Ok(())
    }

    async fn kill(&mut self, id: u8) -> Result<()> {
        self.end(id, End::Killed)
    }

    async fn stop(&mut self, id: u8) -> Result<()> {
        self.begin_stop(id);
        let patience = tokio::time::Instant::now() + Duration::from_secs(60);
        loop {
            if let Some(how) = self.ended().remove(&id) {
                return how.with_context(|| format!("member {id} failed while it ended"));
            }
            if tokio::time::Instant::now() > patience {
                bail!("member {id} does not end");
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn wipe(&mut self, id: u8) -> Result<()> {
        let member = self.member(id)?;
        ensure!(member.run.is_none(), "member {id} runs");
        match std::fs::remove_dir_all(&member.config.data_dir) {
            // It ended before it had written anything.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            wiped => wiped.with_context(|| format!("wiping the disk of member {id}")),
        }
    }

    async fn pause(&mut self, id: u8) -> Result<()> {
        Host(id.into()).pause(true);
        Ok(())
    }

    async fn resume(&mut self, id: u8) -> Result<()> {
        Host(id.into()).pause(false);
        Ok(())
    }

    async fn cut_off(&mut self, id: u8) -> Result<()> {
        Host(id.into()).cut_both_ways(&self.hosts_but(id));
        Ok(())
    }

    async fn heal(&mut self, id: u8) -> Result<()> {
        Host(id.into()).heal(&self.hosts_but(id));
        Ok(())
    }

    fn check_alive(&mut self, id: u8) -> Result<()> {
        if let Some(how) = self.ended().remove(&id) {
            bail!("member {id} has ended by itself: {how:?}");
        }
        ensure!(self.running().contains(&id), "member {id} does not run");
        Ok(())
    }
}
