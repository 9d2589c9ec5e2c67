//! Has the faults of a plan happen, and does what an operator would do about them.

use std::{collections::BTreeMap, fs, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use quorate_integration::{
    admin,
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect},
};
use quorate_sidecar::SidecarError;
use tokio::time::{Instant, sleep_until};
use tracing::info;

use crate::{
    causes::Causes,
    clients::Clients,
    disks::{copy, flip_a_bit, old},
    fault::{Fault, Kind},
    machine::{End, Host},
    members::Members,
    plan::Plan,
};

/// What goes wrong, in order of time.
pub(crate) struct Trouble {
    steps: BTreeMap<(Duration, usize), Step>,
    causes: Causes,
    clients_host: u8,
    /// Whether a member may be removed, and not added again yet.
    one_is_out: bool,
    /// The member whose old disk waits for a moment at which it can be put back.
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
        let steps = plan.faults.iter().enumerate().flat_map(|(nth, fault)| {
            [((fault.at, nth), Step::Begin(*fault)), ((fault.at + fault.lasts, nth), Step::End(*fault))]
        });
        Self {
            steps: steps.collect(),
            causes: Causes::default(),
            clients_host: plan.clients_host(),
            one_is_out: false,
            old_disk: None,
            lasts: plan.trouble,
        }
    }

    /// Returns when the last fault is over and all serve again. Gives the faults that there were.
    pub(crate) async fn run(mut self, members: &mut Members, clients: &mut Clients) -> Result<Causes> {
        let begun = Instant::now();
        while let Some(((at, _), step)) = self.steps.pop_first() {
            self.wait_until(begun + at, members).await?;
            match step {
                Step::Begin(fault) => info!(%fault, "begins"),
                Step::End(fault) => info!(%fault, "ends"),
            }
            match step {
                Step::Begin(fault) if fault.host == self.clients_host => begin_for_clients(fault, members, clients)?,
                Step::End(fault) if fault.host == self.clients_host => end_for_clients(fault, members, clients)?,
                Step::Begin(fault) => {
                    self.causes.check_copies_before(fault, members).await?;
                    self.causes.note(fault);
                    Self::begin(fault, members).await?;
                }
                Step::End(fault) => {
                    if fault.kind == Kind::OldDisk {
                        self.old_disk = Some(fault.host);
                    } else if fault.kind == Kind::Removed {
                        self.one_is_out = members.want_all_but(None).await.is_err();
                    } else {
                        end(fault, members).await?;
                    }
                }
            }
        }
        self.wait_until(begun + self.lasts, members).await?;
        info!("the trouble is over");
        self.make_whole(members).await?;
        if let Some(id) = self.old_disk.filter(|id| old(*id).exists()) {
            put_old_disk_back(id, members).await?;
            self.make_whole(members).await?;
        }
        Ok(self.causes)
    }

    async fn make_whole(&mut self, members: &mut Members) -> Result<()> {
        let patience = Instant::now() + SOON;
        loop {
            self.look_after(members).await?;
            members.notice_power_loss();
            members.start_all().await?;
            let is_whole = async {
                if self.one_is_out {
                    members.want_all_but(None).await?;
                    self.one_is_out = false;
                }
                members.are_settled().await?;
                all_serve(members).await
            };
            match is_whole.await {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > patience => return Err(error.context("the trouble is long over")),
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }

    async fn wait_until(&self, at: Instant, members: &mut Members) -> Result<()> {
        while Instant::now() < at {
            self.look_after(members).await?;
            sleep_until(at.min(Instant::now() + Duration::from_millis(250))).await;
        }
        // The next fault may end a member, and hide that it had ended before.
        self.look_after(members).await
    }

    /// Starts members again that have ended by themselves, as an operator would: with an empty disk if they ask for that.
    async fn look_after(&self, members: &mut Members) -> Result<()> {
        for (id, how) in members.ended() {
            info!(member = id, ?how, "a member has ended by itself");
            self.causes.check_end(id, &how)?;
            if let Err(SidecarError::Damaged(_)) = how {
                members.wipe(id).await?;
            }
            members.start(id).await?;
        }
        Ok(())
    }

    async fn begin(fault: Fault, members: &mut Members) -> Result<()> {
        let id = fault.host;
        let host = Host(id.into());
        let others = members.hosts_but(id);
        let runs = members.running().contains(&id);
        match fault.kind {
            Kind::Kill if runs => members.end(id, End::Killed)?,
            Kind::PowerLoss if runs => members.end(id, End::PowerLost)?,
            Kind::PowerLossAtWrite(writes) => host.damage(|disk| disk.power_for = Some(writes)),
            Kind::Blackout => {
                for id in members.running() {
                    members.end(id, End::PowerLost)?;
                }
            }
            Kind::Stop if runs => members.begin_stop(id),
            Kind::Pause => host.pause(true),
            Kind::CutOff => members.cut_off(id).await?,
            Kind::CutFrom(other) => host.cut_both_ways(&[Host(other.into())]),
            Kind::Reset => host.reset_connections(),
            Kind::Mute => host.cut(&others),
            Kind::Deaf => others.iter().for_each(|other| other.cut(&[host])),
            Kind::FullDisk => host.damage(|disk| disk.is_full = true),
            Kind::SlowDisk(millis) => host.damage(|disk| disk.sync_max = Duration::from_millis(millis)),
            Kind::EmptyDisk if runs => {
                members.end(id, End::PowerLost)?;
                members.wipe(id).await?;
            }
            Kind::OldDisk if runs => {
                copy(members.disk(id), &old(id))?;
            }
            Kind::OtherDisk if runs => {
                members.end(id, End::PowerLost)?;
                fs::rename(members.disk(id), old(id))?;
                members.start(id).await?;
            }
            Kind::FlippedBit if runs => {
                members.end(id, End::PowerLost)?;
                flip_a_bit(members.disk(id))?;
            }
            Kind::Removed => {
                let asked = members.want_all_but(Some(id)).await;
                info!(member = id, ?asked, "an operator removes a member");
            }
            Kind::ClockSet(seconds) => host.set_clock(|clock| clock.ahead_ns = seconds * 1_000_000_000),
            // It does not run.
            _ => {}
        }
        Ok(())
    }
}

/// Only a leader knows what a member of its has acknowledged, so another one must lead, and nothing else may go wrong.
async fn put_old_disk_back(id: u8, members: &mut Members) -> Result<()> {
    eventually("another member leads", SOON, async || {
        let leader = members.leader().await?;
        if leader == id {
            let next = if id == 1 { 2 } else { 1 };
            quorate::Admin::new([members.endpoint(id)])?.transfer(next).await?;
        }
        ensure!(leader != id, "member {id} leads");
        // Writes through the member, so that it has followed this leader.
        let client = connect(vec![members.endpoint(id)], SOON).await?;
        close(client).await
    })
    .await?;
    info!(member = id, "an old copy of a disk is put back");
    members.end(id, End::PowerLost)?;
    members.wipe(id).await?;
    fs::rename(old(id), members.disk(id)).context("putting a disk back")?;
    members.start(id).await
}

fn begin_for_clients(fault: Fault, members: &Members, clients: &mut Clients) -> Result<()> {
    let host = Host(fault.host.into());
    match fault.kind {
        Kind::Kill => clients.end(End::Killed),
        Kind::PowerLoss => clients.end(End::PowerLost),
        Kind::Pause => host.pause(true),
        Kind::CutOff => host.cut_both_ways(&members.hosts_but(fault.host)),
        other => bail!("{other:?} does not happen to clients"),
    }
    Ok(())
}

fn end_for_clients(fault: Fault, members: &Members, clients: &mut Clients) -> Result<()> {
    let host = Host(fault.host.into());
    match fault.kind {
        Kind::Kill | Kind::PowerLoss => clients.start_again(),
        Kind::Pause => host.pause(false),
        Kind::CutOff => host.heal(&members.hosts_but(fault.host)),
        other => bail!("{other:?} does not happen to clients"),
    }
    Ok(())
}

async fn all_serve(members: &Members) -> Result<()> {
    for id in members.ids() {
        let (code, why) = admin::get(members.admin_door(id), "/readyz").await?;
        ensure!(code == 200, "member {id} does not serve: {why}");
    }
    Ok(())
}

async fn end(fault: Fault, members: &mut Members) -> Result<()> {
    let id = fault.host;
    let host = Host(id.into());
    match fault.kind {
        Kind::Pause => host.pause(false),
        Kind::CutOff | Kind::Mute | Kind::Deaf => members.heal(id).await?,
        Kind::CutFrom(other) => host.heal(&[Host(other.into())]),
        // It takes no time, and starts nobody who is to stay away.
        Kind::Reset => return Ok(()),
        Kind::FullDisk => host.damage(|disk| disk.is_full = false),
        Kind::SlowDisk(_) => host.damage(|disk| disk.sync_max = Duration::ZERO),
        Kind::PowerLossAtWrite(_) => host.damage(|disk| disk.power_for = None),
        Kind::OtherDisk if old(id).exists() => {
            if members.running().contains(&id) {
                members.end(id, End::PowerLost)?;
            }
            members.wipe(id).await?;
            fs::rename(old(id), members.disk(id)).context("putting a disk back")?;
        }
        Kind::Blackout => return members.start_all().await,
        _ => {}
    }
    members.notice_power_loss();
    if !members.running().contains(&id) {
        members.start(id).await?;
    }
    Ok(())
}
