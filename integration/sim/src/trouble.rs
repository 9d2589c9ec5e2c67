//! Injects the faults of a plan, and responds to them as an operator would.

use std::{collections::BTreeMap, fs, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use quorate_integration::{
    admin,
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect},
};
use quorate_sidecar::ServerError;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::info;

use crate::{
    causes::Causes,
    clients::Clients,
    disks::{copy, flip_a_bit, old},
    fault::{Fault, Kind, Listener},
    health::Health,
    level::Upgrade,
    machine::{self, Block, Dns, End, Host, PortRule},
    members::{Members, TWIN},
    plan::Plan,
    proposals,
    upgrade::PendingUpgrade,
};

/// The fault phase of a run.
pub(crate) struct Trouble {
    steps: BTreeMap<(Duration, usize), Step>,
    causes: Causes,
    pub(crate) health: Health,
    /// The number of initial members and spares.
    member_hosts: u8,
    clients_host: u8,
    has_successor: bool,
    upgrade: Upgrade,
    /// Whether the last request for the wanted voters failed and must be repeated.
    must_request_voters: bool,
    /// The member whose old disk is put back after all other faults.
    old_disk: Option<u8>,
    lasts: Duration,
}

#[derive(Clone, Copy)]
enum Step {
    Begin(Fault),
    End(Fault),
}

impl Trouble {
    pub(crate) fn new(plan: &Plan) -> Self {
        let steps = plan
            .faults
            .iter()
            .filter(|fault| !matches!(fault.kind, Kind::Operator(_) | Kind::Pressure(_)))
            .enumerate()
            .flat_map(|(nth, fault)| {
                [((fault.at, nth), Step::Begin(*fault)), ((fault.at + fault.lasts, nth), Step::End(*fault))]
            });
        Self {
            steps: steps.collect(),
            causes: Causes::default(),
            health: Health::new(plan.members),
            member_hosts: plan.members + plan.spares,
            clients_host: plan.clients_host(),
            has_successor: plan.disaster.is_some(),
            upgrade: plan.upgrade,
            must_request_voters: false,
            old_disk: None,
            lasts: plan.trouble,
        }
    }

    /// Runs until the last fault is over and all sidecars are ready again. Returns the faults that were injected.
    pub(crate) async fn run(mut self, members: &mut Members, mut clients: Option<&mut Clients>) -> Result<Causes> {
        let started = Instant::now();
        let is_upgraded = self.upgrade == Upgrade::DuringFaults;
        let upgrade = is_upgraded.then(|| PendingUpgrade::start(members, self.lasts / 2)).transpose()?;
        while let Some(((at, _), step)) = self.steps.pop_first() {
            self.wait_until(started + at, members).await?;
            match step {
                Step::Begin(fault) => info!(%fault, "fault begins"),
                Step::End(fault) => info!(%fault, "fault ends"),
            }
            match (step, clients.as_deref_mut()) {
                (Step::Begin(fault), Some(clients)) if fault.host == self.clients_host => {
                    begin_for_clients(fault, members, clients)?;
                }
                (Step::End(fault), Some(clients)) if fault.host == self.clients_host => {
                    end_for_clients(fault, members, clients)?;
                }
                (Step::Begin(fault), _) => {
                    // An observer discards its replica when it moves to a successor.
                    if !self.has_successor {
                        self.causes.check_replicas_before(fault, members).await?;
                    }
                    self.causes.record(fault);
                    self.health.begin(fault);
                    self.begin(fault, members).await?;
                }
                (Step::End(fault), _) => {
                    self.end(fault, members).await?;
                    self.health.end(fault);
                }
            }
        }
        self.wait_until(started + self.lasts, members).await?;
        info!("all faults are over");
        self.repair(members).await?;
        if let Some(upgrade) = upgrade {
            upgrade.finish(members).await?;
        }
        if let Some(id) = self.old_disk.filter(|id| old(*id).exists()) {
            put_old_disk_back(id, members).await?;
            self.repair(members).await?;
        }
        Ok(self.causes)
    }

    /// Restarts sidecars until the wanted members are the voters and all sidecars are ready.
    async fn repair(&mut self, members: &mut Members) -> Result<()> {
        let deadline = Instant::now() + SOON;
        loop {
            self.restart_exited(members).await?;
            members.notice_power_loss();
            members.start_all().await?;
            let is_repaired = async {
                if self.must_request_voters {
                    members.request_voters(None).await?;
                    self.must_request_voters = false;
                }
                members.check_voters().await?;
                // A member that was down during its removal may never learn of it.
                for id in members.managed_members() {
                    if !members.wanted().contains(&id) {
                        members.end(id, End::Killed);
                        members.manage(id, false);
                    }
                }
                check_ready(members).await
            };
            match is_repaired.await {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > deadline => {
                    return Err(error.context(format!("the ensemble has not recovered {SOON:?} after the last fault")));
                }
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    async fn wait_until(&self, at: Instant, members: &mut Members) -> Result<()> {
        while Instant::now() < at {
            self.restart_exited(members).await?;
            sleep_until(at.min(Instant::now() + Duration::from_millis(250))).await;
        }
        // The next fault may terminate a sidecar, which would hide that it had already exited.
        self.restart_exited(members).await
    }

    /// Restarts the sidecars that have exited, with an empty disk if they report a damaged one.
    async fn restart_exited(&self, members: &mut Members) -> Result<()> {
        for (id, exit) in members.take_exits() {
            info!(member = id, ?exit, "a sidecar exited");
            self.causes.check_exit(id, &exit)?;
            let is_unwanted = id <= self.member_hosts && !members.wanted().contains(&id);
            match exit {
                Err(ServerError::Removed(_) | ServerError::Damaged(_)) if is_unwanted => {
                    members.manage(id, false);
                    continue;
                }
                Err(ServerError::Damaged(_)) => members.wipe(id).await?,
                _ => {}
            }
            members.start(id).await?;
        }
        Ok(())
    }

    async fn begin(&mut self, fault: Fault, members: &mut Members) -> Result<()> {
        let id = fault.host;
        let host = Host::from(fault.host);
        let others = members.hosts_except(id);
        // The disk of a sidecar that has only just started may still be missing.
        let uses_disk = members.is_running(id) && members.disk(id).exists();
        match fault.kind {
            Kind::Kill => members.end(id, End::Killed),
            Kind::PowerLoss => members.end(id, End::PowerLost),
            Kind::PowerLossAtWrite(writes) => host.damage(|disk| disk.power_for = Some(writes)),
            Kind::Blackout => members.running().into_iter().for_each(|id| members.end(id, End::PowerLost)),
            Kind::Stop => members.begin_stop(id),
            Kind::Pause => host.pause(true),
            Kind::CutOff => members.cut_off(id).await?,
            Kind::CutFrom(other) => host.cut_both_ways(&[other.into()]),
            Kind::CutTo(other) => host.cut(&[other.into()]),
            Kind::Mute => host.cut(&others),
            Kind::Deaf => others.iter().for_each(|other| other.cut(&[host])),
            Kind::Port(..) | Kind::Firewalled => self.port_rules(fault).into_iter().for_each(PortRule::add),
            Kind::Reset => host.reset_connections(),
            Kind::ResetOne => {
                let port = host.reset_one_connection();
                info!(port, "reset one connection");
            }
            Kind::StallOne(direction) => {
                let port = host.stall_one_connection(direction);
                info!(port, "stalled one connection");
            }
            Kind::NetworkDown => {
                let hosts = self.all_hosts();
                hosts.iter().for_each(|host| host.cut(&hosts));
            }
            Kind::RoundTrip(millis) => {
                machine::change_delays(|delays| delays.round_trip = Duration::from_millis(millis))
            }
            Kind::SlowHandshakes(millis) => {
                machine::change_delays(|delays| delays.handshake = Duration::from_millis(millis))
            }
            Kind::HungProxy(listener) => machine::hang_connections(listener.port(id)),
            Kind::Bandwidth(listener, mbit) => {
                machine::change_delays(|delays| _ = delays.bandwidths.insert(listener.port(id), mbit * 1_000_000))
            }
            Kind::Lookups(dns) => machine::set_dns(dns),
            Kind::Starved(millis) => drop(tokio::spawn(starve(host, millis, Instant::now() + fault.lasts))),
            Kind::Twin => members.start_twin(id),
            Kind::AddressMoved => machine::redirect(Listener::Peer.port(id), Listener::Peer.port(TWIN)),
            Kind::DiskReplacements(percent) => proposals::replace_disk_repeatedly(id, percent),
            Kind::LowDisk => host.damage(|disk| disk.is_low = true),
            Kind::FullDisk => host.damage(|disk| disk.is_full = true),
            Kind::SlowDisk(millis) => host.damage(|disk| disk.delay = Duration::from_millis(millis)),
            Kind::HungDisk => host.damage(|disk| disk.is_hung = true),
            Kind::EmptyDisk if uses_disk => {
                members.end(id, End::PowerLost);
                members.wipe(id).await?;
            }
            Kind::OldDisk if uses_disk => copy(members.disk(id), &old(id))?,
            Kind::OtherDisk if uses_disk => {
                members.end(id, End::PowerLost);
                fs::rename(members.disk(id), old(id))?;
                members.start(id).await?;
            }
            Kind::FlippedBit if uses_disk => {
                members.end(id, End::PowerLost);
                flip_a_bit(members.disk(id))?;
            }
            Kind::EmptyDisk | Kind::OldDisk | Kind::OtherDisk | Kind::FlippedBit => {}
            Kind::Operator(_) | Kind::Pressure(_) => unreachable!("the operations scenario performs these actions"),
            Kind::ClockSet(seconds) => host.set_clock(|clock| clock.ahead_ns = seconds * 1_000_000_000),
            Kind::Removed => {
                let result = members.request_voters(Some(id)).await;
                info!(member = id, ?result, "requested the removal of a member");
            }
            Kind::ChangeMembers(voters) => self.change_members(voters, members).await?,
            Kind::Transfer => {
                let admin = members.admin(&members.managed_members())?;
                // In the background, so that the next fault can hit the transfer.
                tokio::spawn(async move {
                    let result = admin.transfer(id.into()).await;
                    info!(member = id, ?result, "requested a leadership transfer");
                });
            }
        }
        Ok(())
    }

    async fn end(&mut self, fault: Fault, members: &mut Members) -> Result<()> {
        let id = fault.host;
        let host = Host::from(fault.host);
        match fault.kind {
            Kind::Pause => host.pause(false),
            Kind::CutOff | Kind::Mute | Kind::Deaf => members.heal(id).await?,
            Kind::CutFrom(other) | Kind::CutTo(other) => host.heal(&[other.into()]),
            Kind::Port(..) | Kind::Firewalled => self.port_rules(fault).into_iter().for_each(PortRule::remove),
            Kind::StallOne(_) => host.resume_connections(),
            Kind::NetworkDown => {
                let hosts = self.all_hosts();
                hosts.iter().for_each(|host| host.heal(&hosts));
            }
            Kind::RoundTrip(_) => machine::change_delays(|delays| delays.round_trip = Duration::ZERO),
            Kind::SlowHandshakes(_) => machine::change_delays(|delays| delays.handshake = Duration::ZERO),
            Kind::Bandwidth(listener, _) => {
                machine::change_delays(|delays| _ = delays.bandwidths.remove(&listener.port(id)))
            }
            Kind::Lookups(_) => machine::set_dns(Dns::default()),
            Kind::Twin => members.kill_twin(),
            Kind::AddressMoved => machine::redirect(Listener::Peer.port(id), Listener::Peer.port(id)),
            Kind::DiskReplacements(_) => proposals::replace_disk_repeatedly(id, 0),
            Kind::LowDisk => host.damage(|disk| disk.is_low = false),
            Kind::FullDisk => host.damage(|disk| disk.is_full = false),
            Kind::SlowDisk(_) => host.damage(|disk| disk.delay = Duration::ZERO),
            Kind::HungDisk => host.damage(|disk| disk.is_hung = false),
            Kind::PowerLossAtWrite(_) => host.damage(|disk| disk.power_for = None),
            Kind::OtherDisk if old(id).exists() => {
                members.end(id, End::PowerLost);
                members.wipe(id).await?;
                fs::rename(old(id), members.disk(id)).context("failed to put a disk back")?;
            }
            Kind::Blackout => return members.start_all().await,
            Kind::OldDisk => self.old_disk = Some(id),
            Kind::Removed => self.must_request_voters = members.request_voters(None).await.is_err(),
            _ => {}
        }
        // These faults stop no process, and their end must not restart one that another fault keeps down.
        let is_instant = matches!(
            fault.kind,
            Kind::Reset | Kind::ResetOne | Kind::OldDisk | Kind::Removed | Kind::ChangeMembers(_) | Kind::Transfer
        );
        members.notice_power_loss();
        if !is_instant && members.is_managed(id) && !members.is_running(id) {
            members.start(id).await?;
        }
        Ok(())
    }

    /// Starts the new members with `--join`, and requests the change.
    async fn change_members(&mut self, voters: &[u8], members: &mut Members) -> Result<()> {
        let all: Vec<u8> = (1..=self.member_hosts).collect();
        // A member that restarts with an empty disk needs `--join` to find members that are not in its `--ensemble`.
        all.iter().for_each(|id| members.set_join(*id, &all));
        for &id in voters {
            if !members.is_managed(id) {
                members.set_list(id, &[]);
                members.manage(id, true);
                members.start(id).await?;
            }
        }
        members.set_wanted(voters);
        let result = members.request_voters(None).await;
        info!(?voters, ?result, "requested a membership change");
        self.must_request_voters = result.is_err();
        Ok(())
    }

    fn all_hosts(&self) -> Vec<Host> {
        (0..=self.clients_host).map(Host::from).collect()
    }

    fn port_rules(&self, fault: Fault) -> Vec<PortRule> {
        if let Kind::Port(listener, block) = fault.kind {
            return vec![PortRule { from: None, port: listener.port(fault.host), block }];
        }
        let reject = |id| {
            let from = (id != fault.host).then(|| fault.host.into());
            PortRule { from, port: Listener::Peer.port(id), block: Block::Reject }
        };
        (1..=self.member_hosts).map(reject).collect()
    }
}

async fn starve(host: Host, pause_ms_max: u64, until: Instant) {
    let mut random = machine::random();
    while Instant::now() < until {
        host.pause(true);
        sleep(Duration::from_millis(random.u64(pause_ms_max / 4..=pause_ms_max))).await;
        host.pause(false);
        sleep(Duration::from_millis(20)).await;
    }
}

/// Only the leader knows what a member has acknowledged, so another member must lead and no other fault may be active.
async fn put_old_disk_back(id: u8, members: &mut Members) -> Result<()> {
    eventually("another member leads", SOON, async || {
        let leader = members.leader().await?;
        if leader == id {
            members.admin(&[id])?.transfer(if id == 1 { 2 } else { 1 }).await?;
        }
        ensure!(leader != id, "member {id} leads");
        // Opening a session is a write, which proves that the member has followed this leader.
        let client = connect(vec![members.endpoint(id)], SOON).await?;
        close(client).await
    })
    .await?;
    info!(member = id, "putting back an old copy of a disk");
    members.end(id, End::PowerLost);
    members.wipe(id).await?;
    fs::rename(old(id), members.disk(id)).context("failed to put a disk back")?;
    members.start(id).await
}

fn begin_for_clients(fault: Fault, members: &Members, clients: &mut Clients) -> Result<()> {
    let host = Host::from(fault.host);
    match fault.kind {
        Kind::Kill => clients.end(End::Killed),
        Kind::PowerLoss => clients.end(End::PowerLost),
        Kind::Pause => host.pause(true),
        Kind::CutOff => host.cut_both_ways(&members.all_hosts()),
        other => bail!("the fault {other:?} does not apply to clients"),
    }
    Ok(())
}

fn end_for_clients(fault: Fault, members: &Members, clients: &mut Clients) -> Result<()> {
    let host = Host::from(fault.host);
    match fault.kind {
        Kind::Kill | Kind::PowerLoss => clients.start_again(),
        Kind::Pause => host.pause(false),
        Kind::CutOff => host.heal(&members.all_hosts()),
        other => bail!("the fault {other:?} does not apply to clients"),
    }
    Ok(())
}

async fn check_ready(members: &Members) -> Result<()> {
    for id in members.ids() {
        let (code, reason) = admin::get(members.admin_address(id), "/readyz").await?;
        ensure!(code == 200, "sidecar {id} is not ready: {}", reason.trim().replace('\n', ", "));
    }
    Ok(())
}
