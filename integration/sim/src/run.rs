//! One run: an ensemble at work, what the plan has go wrong with it, and what must hold all the same.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use quorate_integration::{
    admin,
    ensemble::Ensemble,
    eventually::SOON,
    work::{Done, Work},
};
use quorate_sidecar::SidecarError;
use tokio::time::{Instant, sleep_until};
use tracing::info;

use crate::{
    machine::{self, Damage, End, Host},
    members::Members,
    plan::{Fault, Kind, Plan},
};

/// What a run came to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) requests: usize,
    pub(crate) grants: u64,
    pub(crate) terms: u64,
}

/// Runs a plan to its end. An error is something that must never happen.
pub(crate) async fn run(plan: &Plan) -> Result<Report> {
    machine::set_latency(plan.latency_max);
    for (host, fast_ppm) in plan.clocks.iter().enumerate() {
        Host(host).set_clock(|clock| clock.fast_ppm = *fast_ppm);
    }
    let mut members = Members::new(plan);
    members.start_all().await?;
    members.all_ready().await.context("a new ensemble does not serve")?;

    let work = Work::start(&members, &members.zookeeper_doors()).await?;
    info!("all are at work");

    Trouble::new(plan).run(&mut members).await?;

    let Done { requests, grants } = work.finish(&members).await?;
    let status = members.converged().await?;
    Ok(Report { requests, grants, terms: status.term })
}

/// What goes wrong, in order of time.
struct Trouble {
    steps: BTreeMap<(Duration, usize), Step>,
    /// Members whose machines have come to harm, so that their disks may be refused.
    harmed: Vec<u8>,
    /// How many faults have begun and not ended.
    open: usize,
    /// Whether a member may be removed, and not added again yet.
    one_is_out: bool,
    lasts: Duration,
}

#[derive(Clone, Copy)]
enum Step {
    Begin(Fault),
    End(Fault),
}

impl Trouble {
    fn new(plan: &Plan) -> Self {
        let steps = plan.faults.iter().enumerate().flat_map(|(nth, fault)| {
            [((fault.at, nth), Step::Begin(*fault)), ((fault.at + fault.lasts, nth), Step::End(*fault))]
        });
        Self { steps: steps.collect(), harmed: Vec::new(), open: 0, one_is_out: false, lasts: plan.trouble }
    }

    async fn run(mut self, members: &mut Members) -> Result<()> {
        let begun = Instant::now();
        while let Some(((at, _), step)) = self.steps.pop_first() {
            self.wait_until(begun + at, members).await?;
            match step {
                Step::Begin(fault) => {
                    info!(%fault, "begins");
                    self.open += 1;
                    self.begin(fault, members).await?;
                }
                Step::End(fault) => {
                    info!(%fault, "ends");
                    self.open -= 1;
                    if fault.kind == Kind::OldDisk {
                        self.put_old_disk_back(fault.member, members).await?;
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

    /// Only a leader knows what a member of its has acknowledged, so this happens while there is one and nothing else goes
    /// wrong. It is over when the member has found out, or has caught up.
    async fn put_old_disk_back(&self, id: u8, members: &mut Members) -> Result<()> {
        members.notice_power_loss();
        let others: Vec<u8> = members.running().into_iter().filter(|other| *other != id).collect();
        let mut leads_another = self.open == 0 && others.len() + 1 == members.ids().len() && old(id).exists();
        for other in &others {
            let leader = members.status(*other).await.ok().and_then(|status| status.leader);
            leads_another &= leader.is_some_and(|leader| leader != id);
        }
        if leads_another {
            if members.running().contains(&id) {
                members.end(id, End::PowerLost)?;
            }
            members.wipe(id).await?;
            fs::rename(old(id), members.disk(id)).context("putting a disk back")?;
            members.start(id).await?;
            while !members.has_ended(id) && all_serve(members).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        } else if !members.running().contains(&id) {
            members.start(id).await?;
        }
        Ok(())
    }

    async fn wait_until(&self, at: Instant, members: &mut Members) -> Result<()> {
        while Instant::now() < at {
            self.look_after(members).await?;
            sleep_until(at.min(Instant::now() + Duration::from_millis(250))).await;
        }
        Ok(())
    }

    /// Starts members again that have ended by themselves, as an operator would: with an empty disk if they ask for that.
    async fn look_after(&self, members: &mut Members) -> Result<()> {
        for (id, how) in members.ended() {
            info!(member = id, ?how, "a member has ended by itself");
            if let Err(SidecarError::Damaged(why)) = how {
                ensure!(self.harmed.contains(&id), "member {id} refuses a disk that nothing has happened to: {why}");
                members.wipe(id).await?;
            }
            members.start(id).await?;
        }
        Ok(())
    }

    async fn begin(&mut self, fault: Fault, members: &mut Members) -> Result<()> {
        let id = fault.member;
        let host = Host(id.into());
        let others: Vec<Host> =
            members.ids().into_iter().filter(|other| *other != id).map(|id| Host(id.into())).collect();
        let runs = members.running().contains(&id);
        match fault.kind {
            Kind::Kill if runs => members.end(id, End::Killed)?,
            Kind::PowerLoss if runs => members.end(id, End::PowerLost)?,
            Kind::PowerLossAtWrite(writes) => host.damage(Damage { power_for: Some(writes), ..Damage::default() }),
            Kind::Blackout => {
                for id in members.running() {
                    members.end(id, End::PowerLost)?;
                }
            }
            Kind::Stop if runs => members.begin_stop(id),
            Kind::Pause => host.pause(true),
            Kind::CutOff => members.cut_off(id).await?,
            Kind::Mute => host.cut(&others),
            Kind::Deaf => others.iter().for_each(|other| other.cut(&[host])),
            Kind::FullDisk => host.damage(Damage { is_full: true, ..Damage::default() }),
            Kind::SlowDisk(millis) => {
                host.damage(Damage { sync_max: Duration::from_millis(millis), ..Damage::default() });
            }
            Kind::EmptyDisk if runs => {
                members.end(id, End::PowerLost)?;
                members.wipe(id).await?;
            }
            Kind::OldDisk if runs => {
                self.harmed.push(id);
                copy(members.disk(id), &old(id))?;
            }
            Kind::OtherDisk if runs => {
                self.harmed.push(id);
                members.end(id, End::PowerLost)?;
                fs::rename(members.disk(id), old(id))?;
                members.start(id).await?;
            }
            Kind::FlippedBit if runs => {
                self.harmed.push(id);
                members.end(id, End::PowerLost)?;
                flip_a_bit(members.disk(id))?;
            }
            Kind::Removed => {
                self.harmed.push(id);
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

async fn all_serve(members: &Members) -> Result<()> {
    for id in members.ids() {
        let (code, why) = admin::get(members.admin_door(id), "/readyz").await?;
        ensure!(code == 200, "member {id} does not serve: {why}");
    }
    Ok(())
}

async fn end(fault: Fault, members: &mut Members) -> Result<()> {
    let id = fault.member;
    let host = Host(id.into());
    match fault.kind {
        Kind::Pause => host.pause(false),
        Kind::CutOff | Kind::Mute | Kind::Deaf => members.heal(id).await?,
        Kind::FullDisk | Kind::SlowDisk(_) | Kind::PowerLossAtWrite(_) => host.damage(Damage::default()),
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

/// Where a copy of a member's disk is kept.
fn old(id: u8) -> PathBuf {
    format!("old-{id}").into()
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() { copy(&entry.path(), &to)? } else { fs::copy(entry.path(), &to).map(drop)? }
    }
    Ok(())
}

/// In the part of a file that is likely to be written.
fn flip_a_bit(disk: &Path) -> io::Result<()> {
    use std::os::unix::fs::FileExt;

    let mut files: Vec<PathBuf> = Vec::new();
    let mut dirs = vec![disk.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() { dirs.push(entry.path()) } else { files.push(entry.path()) }
        }
    }
    files.sort();
    let mut random = machine::random();
    let path = &files[random.usize(..files.len())];
    let file = fs::File::options().read(true).write(true).open(path)?;
    let length = file.metadata()?.len();
    if length > 0 {
        let (offset, mut byte) = (random.u64(..length.min(64 << 10)), [0]);
        file.read_exact_at(&mut byte, offset)?;
        info!(file = %path.display(), offset, "a bit flips");
        file.write_all_at(&[byte[0] ^ 1 << random.u8(..8)], offset)?;
    }
    Ok(())
}
