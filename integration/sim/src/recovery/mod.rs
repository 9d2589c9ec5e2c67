//! The recovery scenario: an ensemble loses its majority, and an operator starts a successor on member 1 with `quorate recover` or
//! `quorate snapshot restore`. Old members, an observer and clients keep running.
//!
//! Besides the checks in [`workload`], it checks that:
//!
//! - members with empty disks do not start an ensemble;
//! - the successor becomes available with a majority of its members, whatever old members are still running;
//! - old members that reach a serving successor exit, and refuse to start again;
//! - the observer follows the successor, and the successor accepts membership changes.

mod workload;

use anyhow::{Context, Result, anyhow, ensure};
use quorate_integration::{ensemble::Ensemble, eventually::SOON};
use tokio::time::sleep;
use tracing::info;

use self::workload::Workload;
use crate::{
    disaster::{Disaster, Remains},
    machine::{self, End, Host},
    members::Members,
    plan::{EMPTY_WAIT, Plan},
    poll::poll,
    successor::{self, FIRST},
    trouble::Trouble,
    verdict::{self, Report},
};

struct Recovery<'a> {
    plan: &'a Plan,
    disaster: &'a Disaster,
    members: Members,
}

/// Runs the scenario on an ensemble that is ready.
pub(crate) async fn run(plan: &Plan, disaster: &Disaster, members: Members) -> Result<Report> {
    let mut recovery = Recovery { plan, disaster, members };
    let observer = plan.observer_ids().start;
    recovery.prepare().await?;
    let mut workload = Workload::start(&recovery.members, observer, disaster.has_lock_holder).await?;
    sleep(plan.rest).await;
    let backup_zxid = successor::save_backup(&recovery.members).await?;
    sleep(plan.rest).await;

    let old_term = recovery.members.status(FIRST).await?.term;
    let old_writes = workload.acknowledged();
    let survivors = recovery.fail_old_ensemble().await?;
    let (recovered_zxid, first_zxid) = recovery.create_successor(&survivors).await?;
    workload.successor_created(first_zxid);

    let started = recovery.start_successor(&survivors).await?;
    let first_term = recovery.wait_for_data(&started, first_zxid).await?;
    workload.contend_at(&recovery.members, &started);
    workload.join_at(&recovery.members, FIRST);
    recovery.restart_first(&started).await?;
    if 2 * started.len() > disaster.successors.len() {
        workload.wait_for_grant().await.context("the successor is unavailable although a majority of it is running")?;
        recovery.wait_for_exits(&survivors).await?;
    }
    recovery.replace(&survivors).await?;
    workload.wait_for_grant().await.context("the successor is unavailable")?;
    workload.wait_for_observer().await.context("the observer does not follow the successor")?;
    workload.contend_at(&recovery.members, &[observer]);

    recovery.restart_abandoned().await?;
    Trouble::new(plan).run(&mut recovery.members, None).await?;
    recovery.check_abandoned_stop().await?;

    let Recovery { members, .. } = recovery;
    poll("the successor accepts a membership change", SOON, async || members.request_voters(None).await).await?;
    let (requests, grants) = workload.finish(&members, &old_writes, recovered_zxid.unwrap_or(backup_zxid)).await?;
    let terms = old_term + members.converged().await?.term - first_term;
    Ok(Report { requests, grants, terms })
}

impl Recovery<'_> {
    async fn prepare(&self) -> Result<()> {
        let members = &self.members;
        let leader = self.disaster.leader;
        if self.disaster.has_changed_members {
            poll("the old ensemble accepts a membership change", SOON, async || members.request_voters(None).await)
                .await?;
        }
        poll("the planned member leads", SOON, async || {
            if members.status(leader).await?.leader != Some(leader) {
                members.admin(members.wanted())?.transfer(leader.into()).await?;
            }
            Ok(())
        })
        .await
    }

    /// Takes the old ensemble down, and abandons all members but the first. Returns those that keep running.
    async fn fail_old_ensemble(&mut self) -> Result<Vec<u8>> {
        let count = self.plan.members;
        let remains = self.disaster.remains;
        info!(?remains, "the old ensemble fails");
        let survivors: Vec<u8> = match remains {
            Remains::Nothing | Remains::EmptyMajority => Vec::new(),
            Remains::Minority => (count / 2 + 2..=count).collect(),
            Remains::Majority => (2..=count).collect(),
        };
        if remains == Remains::EmptyMajority {
            self.restart_with_empty_disks().await?;
        }
        for id in 1..=count {
            self.members.manage(id, false);
            if !survivors.contains(&id) {
                self.members.end(id, End::PowerLost);
            }
        }
        Ok(survivors)
    }

    /// Restarts all members but the first with empty disks, and checks that they do not start a new ensemble.
    async fn restart_with_empty_disks(&mut self) -> Result<()> {
        let all = self.members.wanted().to_vec();
        let election_timeout = self.plan.election_timeout;
        let emptied = &all[1..];
        for &id in emptied {
            self.members.end(id, End::PowerLost);
            self.members.wipe(id).await?;
            if self.disaster.has_join {
                self.members.set_join(id, &all);
            }
        }
        self.members.end(FIRST, End::Killed);
        self.start(emptied).await?;
        sleep(EMPTY_WAIT + 2 * election_timeout).await;
        for &id in emptied {
            let status = self.members.status(id).await?;
            ensure!(
                !status.ready && status.leader.is_none(),
                "member {id} started a new ensemble with an empty disk while member {FIRST}, which has the data, was down"
            );
        }
        Ok(())
    }

    /// Runs the operator's command on the host of the first member. Returns the last zxid of the recovered disk, if the command used
    /// one, and the first zxid of the successor.
    async fn create_successor(&mut self, survivors: &[u8]) -> Result<(Option<u64>, u64)> {
        let Disaster { method, successors, .. } = self.disaster;
        // `recover` refuses to run while it can reach a majority of the old ensemble.
        partition(successors.iter().filter(|id| !survivors.contains(id)), survivors, Host::cut_both_ways);
        successor::create(&mut self.members, *method, successors).await
    }

    /// Starts the first member, and then the other members whose hosts are free. Returns all that were started.
    async fn start_successor(&mut self, survivors: &[u8]) -> Result<Vec<u8>> {
        let successors = &self.disaster.successors;
        let free: Vec<u8> = successors.iter().copied().filter(|id| !survivors.contains(id)).collect();
        self.members.set_wanted(successors);
        self.add_to_successor(FIRST).await?;
        self.members.started(FIRST).await?;
        // The other members reach the survivors first, and hear of the old ensemble before the first member contacts it.
        partition(&free[1..], survivors, Host::heal);
        for &id in &free[1..] {
            self.add_to_successor(id).await?;
        }
        if self.disaster.remains == Remains::Minority {
            sleep(self.plan.election_timeout * machine::random().u32(..3)).await;
        }
        partition(&[FIRST], survivors, Host::heal);
        Ok(free)
    }

    async fn add_to_successor(&mut self, id: u8) -> Result<()> {
        let Disaster { successors, has_join, .. } = self.disaster;
        if id != FIRST {
            self.members.end(id, End::Killed);
            self.members.wipe(id).await?;
        }
        self.members.set_list(id, successors);
        self.members.set_join(id, if *has_join { successors } else { &[] });
        self.members.manage(id, true);
        self.members.start(id).await
    }

    /// Waits until these members have the data of the successor. Returns the term of the first member.
    async fn wait_for_data(&self, ids: &[u8], first_zxid: u64) -> Result<u64> {
        poll("the started members have the data of the successor", SOON, async || {
            for &id in ids {
                let status = self.members.status(id).await?;
                ensure!(status.zxid >= first_zxid, "member {id} is at zxid {}: {:?}", status.zxid, status.not_ready);
            }
            Ok(self.members.status(FIRST).await?.term)
        })
        .await
    }

    /// A restart must not shorten the wait for the leases of the old ensemble.
    async fn restart_first(&mut self, started: &[u8]) -> Result<()> {
        if let Some(after) = self.disaster.restart_after.filter(|_| started.len() > 1) {
            sleep(after).await;
            info!("the first member of the successor loses power");
            self.members.end(FIRST, End::PowerLost);
            self.members.start(FIRST).await?;
        }
        Ok(())
    }

    /// Waits for these old members to exit. Each one lists the first member, and learns from it that a successor is serving.
    async fn wait_for_exits(&mut self, old: &[u8]) -> Result<()> {
        poll("the old members have stopped serving", 20 * self.plan.election_timeout, async || {
            if let Some((id, exit)) = self.members.take_exits().pop_first() {
                verdict::fail(&anyhow!("sidecar {id} of the successor exited: {exit:?}"));
            }
            old.iter().try_for_each(|id| {
                ensure!(!self.members.is_running(*id), "member {id} is still running");
                Ok(())
            })
        })
        .await
    }

    /// Stops the survivors of the old ensemble. Those that the successor lists restart with empty disks.
    async fn replace(&mut self, survivors: &[u8]) -> Result<()> {
        survivors.iter().for_each(|id| self.members.end(*id, End::Killed));
        for &id in survivors.iter().filter(|id| self.disaster.successors.contains(id)) {
            self.add_to_successor(id).await?;
        }
        Ok(())
    }

    /// The old members that the successor does not list.
    fn abandoned(&self) -> Vec<u8> {
        (1..=self.plan.members).filter(|id| !self.disaster.successors.contains(id)).collect()
    }

    /// Lets the abandoned members reach the successor, and checks that they exit and stay down even without that contact.
    async fn check_abandoned_stop(&mut self) -> Result<()> {
        let abandoned = self.abandoned();
        partition(&self.disaster.successors, &abandoned, Host::heal);
        self.wait_for_exits(&abandoned).await?;
        partition(&self.disaster.successors, &abandoned, Host::cut_both_ways);
        self.start(&abandoned).await?;
        self.wait_for_exits(&abandoned).await.context("after a restart")
    }

    /// Restarts the old members that the successor does not list, with their old data and settings.
    async fn restart_abandoned(&mut self) -> Result<()> {
        let abandoned = self.abandoned();
        if !abandoned.is_empty() {
            info!(?abandoned, "members of the abandoned ensemble restart");
            if self.disaster.is_partitioned {
                partition(&self.disaster.successors, &abandoned, Host::cut_both_ways);
            }
            self.start(&abandoned).await?;
        }
        Ok(())
    }

    async fn start(&mut self, ids: &[u8]) -> Result<()> {
        for &id in ids {
            self.members.start(id).await?;
        }
        Ok(())
    }
}

/// Cuts or heals the network between two groups of hosts.
fn partition<'a>(one: impl IntoIterator<Item = &'a u8>, other: &[u8], change: fn(Host, &[Host])) {
    let other: Vec<Host> = other.iter().copied().map(Host::from).collect();
    one.into_iter().for_each(|id| change((*id).into(), &other));
}
