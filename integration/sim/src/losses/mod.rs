//! The losses scenario: any subset of the disks is lost at any time, also during `quorate init` and membership changes, and all disks
//! return to an earlier state. If the ensemble does not survive, the operator empties all disks and creates a new one.
//!
//! Besides the checks in [`workload`], it checks that:
//!
//! - an ensemble appears only after an operator has asked for one, and two never serve together;
//! - concurrent and interrupted requests create one ensemble, which serves unless a disk was lost meanwhile;
//! - the ensemble serves again after all disks have returned to an earlier state.

mod workload;

use std::{collections::BTreeSet, fs, time::Duration};

use anyhow::{Result, ensure};
use fastrand::Rng;
use quorate_integration::ensemble::Ensemble;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tracing::info;

use self::workload::Workload;
use crate::{
    disks,
    machine::{self, End, Host},
    members::Members,
    plan::{EMPTY_WAIT, Plan},
    verdict::Report,
};

const HOSTS: [u8; 5] = [1, 2, 3, 4, 5];
const STEPS: usize = 6;

/// The shortest outage of a host. It outlasts every hold of the lock, because no lease covers an ensemble that has lost its data.
const OUTAGE: Duration = Duration::from_secs(1);

/// The time within which an ensemble that has survived must grant the lock.
const SERVES_WITHIN: Duration = Duration::from_secs(30);

const TEN_YEARS_NS: i64 = 10 * 365 * 86_400 * 1_000_000_000;

struct Losses<'a> {
    plan: &'a Plan,
    members: Members,
    workload: Workload,
    random: Rng,
    /// The members in `--ensemble`, which the operator never updates.
    listed: Vec<u8>,
    /// Whether the operator has asked the current ensemble for other members.
    has_changed_members: bool,
    /// The ids of all ensembles so far.
    ensembles: BTreeSet<u64>,
    /// Whether the operator wants a new ensemble, which has not appeared yet.
    is_requested: bool,
}

/// Runs the scenario on members that have not started yet.
pub(crate) async fn run(plan: &Plan, mut members: Members) -> Result<Report> {
    let mut random = machine::random();
    let listed = members.wanted().to_vec();
    let has_join = random.bool();
    for id in HOSTS {
        members.manage(id, true);
        if has_join || !listed.contains(&id) {
            members.set_join(id, &HOSTS);
        }
    }
    if listed.len() >= 3 && random.bool() {
        Host::from(random.u8(1..=3)).set_clock(|clock| clock.ahead_ns = TEN_YEARS_NS);
    }
    let workload = Workload::start(&members, &HOSTS);
    let ensembles = BTreeSet::new();
    let mut losses =
        Losses { plan, members, workload, random, listed, has_changed_members: false, ensembles, is_requested: false };

    losses.install().await?;
    for _ in 0..STEPS {
        match losses.random.u8(..4) {
            0 => losses.return_to_earlier_state().await?,
            1 => losses.change_members().await?,
            _ => losses.lose_disks().await?,
        }
        if !losses.serves(EMPTY_WAIT + 10 * plan.election_timeout).await? {
            losses.install().await?;
        }
    }
    let Losses { workload, ensembles, .. } = losses;
    Ok(Report { requests: workload.reads(), grants: workload.grants(), terms: ensembles.len() as u64 })
}

impl Losses<'_> {
    /// Empties all disks and creates an ensemble, until no disk is lost during that.
    async fn install(&mut self) -> Result<()> {
        loop {
            self.fail(&HOSTS, &HOSTS).await?;
            self.members.set_wanted(&self.listed);
            self.has_changed_members = false;
            self.is_requested = true;
            self.start().await?;
            self.observe_for(OUTAGE).await?;

            let loses_disks = self.interrupted_init().await?;
            let created = self.members.admin(&self.listed)?.initialize(SERVES_WITHIN / 6).await;
            info!(?created, "the operator repeated init");
            if self.serves(SERVES_WITHIN / 3).await? {
                return Ok(());
            }
            ensure!(loses_disks, "the new ensemble does not serve although no disk was lost: {created:?}");
        }
    }

    /// Starts concurrent requests through different members, and lets a fault hit them. Returns whether that loses disks.
    async fn interrupted_init(&mut self) -> Result<bool> {
        let mut requests = JoinSet::new();
        for id in self.listed.iter().filter(|id| **id == self.plan.members || self.random.bool()) {
            let admin = self.members.admin(&[*id])?;
            requests.spawn(async move { admin.initialize(SERVES_WITHIN).await });
        }
        if self.random.u8(..4) == 0 {
            let created = requests.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
            ensure!(
                created.iter().filter(|created| **created).count() <= 1,
                "concurrent requests returned {created:?}"
            );
            return Ok(false);
        }
        if self.random.bool() {
            let writes = self.random.u32(..20);
            Host(1).damage(|disk| disk.power_for = Some(writes));
        }
        let window_ms = 10 << self.random.u8(..7);
        sleep(Duration::from_millis(self.random.u64(..window_ms))).await;
        requests.shutdown().await;
        Host(1).damage(|disk| disk.power_for = None);
        self.members.notice_power_loss();
        let stopped = self.subset(&HOSTS);
        let lost = if self.random.bool() { self.subset(&stopped) } else { Vec::new() };
        self.fail(&stopped, &lost).await?;
        self.start().await?;
        Ok(!lost.is_empty())
    }

    /// Loses some disks. The other hosts may be down too, and the empty members return first.
    async fn lose_disks(&mut self) -> Result<()> {
        let lost = if self.random.u8(..5) == 0 { HOSTS.to_vec() } else { self.subset(&HOSTS) };
        let stopped = if self.random.bool() { HOSTS.to_vec() } else { lost.clone() };
        self.fail(&stopped, &lost).await?;
        for &id in &lost {
            self.members.start(id).await?;
        }
        self.observe_for(EMPTY_WAIT).await?;
        // With an outdated list, the request could not find the members that are down.
        if !self.has_changed_members && self.random.u8(..3) == 0 {
            let created = self.members.admin(&self.listed)?.initialize(OUTAGE).await;
            info!(?created, "the operator ran init by mistake");
            self.is_requested |= self.listed.iter().all(|id| lost.contains(id));
        }
        self.start().await
    }

    async fn change_members(&mut self) -> Result<()> {
        let mut wanted = self.random.choose_multiple(HOSTS, 3 + self.random.clone().usize(..3));
        wanted.sort_unstable();
        self.members.set_wanted(&wanted);
        self.has_changed_members = true;
        let result = self.members.request_voters(None).await;
        info!(?wanted, ?result, "requested a membership change");
        sleep(Duration::from_millis(self.random.u64(..600))).await;
        self.lose_disks().await
    }

    /// Takes snapshots of all volumes, lets the ensemble continue, and puts them back.
    async fn return_to_earlier_state(&mut self) -> Result<()> {
        // A member may still have to replace its disk, which needs the others.
        self.observe_for(EMPTY_WAIT).await?;
        self.fail(&HOSTS, &[]).await?;
        for id in HOSTS {
            fs::create_dir_all(self.members.disk(id))?;
            disks::copy(self.members.disk(id), &disks::old(id))?;
        }
        self.start().await?;
        ensure!(self.serves(SERVES_WITHIN).await?, "the ensemble does not serve after a cold start");
        self.observe_for(OUTAGE).await?;

        info!("all disks return to an earlier state");
        self.fail(&HOSTS, &HOSTS).await?;
        for id in HOSTS {
            fs::rename(disks::old(id), self.members.disk(id))?;
        }
        self.start().await?;
        ensure!(self.serves(SERVES_WITHIN).await?, "the ensemble does not serve from its earlier state");
        Ok(())
    }

    /// Terminates the `stopped` members, and empties the disks of the `lost` ones among them.
    async fn fail(&mut self, stopped: &[u8], lost: &[u8]) -> Result<()> {
        let end = if self.random.bool() { End::Killed } else { End::PowerLost };
        stopped.iter().for_each(|id| self.members.end(*id, end));
        for &id in lost {
            self.members.wipe(id).await?;
        }
        if !lost.is_empty() {
            info!(?lost, ?stopped, "disks are lost");
        }
        self.observe_for(OUTAGE).await
    }

    /// Starts every member that is not running. One that has exited was removed, and needs an empty disk.
    async fn start(&mut self) -> Result<()> {
        for (id, exit) in self.members.take_exits() {
            info!(member = id, ?exit, "a member exited");
            ensure!(self.has_changed_members, "member {id} exited without a membership change: {exit:?}");
            self.members.wipe(id).await?;
        }
        self.members.start_all().await
    }

    /// Whether the lock is granted twice within this time. The first grant may be from before the last fault.
    async fn serves(&mut self, within: Duration) -> Result<bool> {
        let deadline = Instant::now() + within;
        let before = self.workload.grants();
        while self.workload.grants() < before + 2 && Instant::now() < deadline {
            self.start().await?;
            self.observe_for(Duration::ZERO).await?;
        }
        Ok(self.workload.grants() >= before + 2)
    }

    /// Checks the ensembles of the running members repeatedly, and at least once.
    async fn observe_for(&mut self, time: Duration) -> Result<()> {
        let deadline = Instant::now() + time;
        loop {
            sleep(Duration::from_millis(250)).await;
            let mut serving = BTreeSet::new();
            for id in self.members.running() {
                let Ok(status) = self.members.admin(&[id])?.status().await else { continue };
                let Some(ensemble) = status.ensemble_id.filter(|_| status.ready) else { continue };
                serving.insert(ensemble);
                if self.ensembles.insert(ensemble) {
                    let is_requested = std::mem::take(&mut self.is_requested);
                    ensure!(is_requested, "member {id} serves an ensemble that no operator has created");
                }
            }
            ensure!(serving.len() <= 1, "two ensembles serve: {serving:x?}");
            if Instant::now() >= deadline {
                return Ok(());
            }
        }
    }

    fn subset(&mut self, ids: &[u8]) -> Vec<u8> {
        ids.iter().copied().filter(|_| self.random.u8(..5) < 2).collect()
    }
}
