//! The operations scenario: two teams use every recipe, while an operator changes the permissions and tokens of one team, evicts
//! contenders and recovers the ensemble. The reaper runs often, and budgets, health checks and members may fail.
//!
//! When the disturbances stop, each fresh view must equal the tree, and no lock may be blocked. That is checked first with the changes
//! that the operator has not rolled back, and then with full access, when every view must also be fresh. No client is restarted.

mod contenders;
mod operator;
mod pressure;
mod records;
mod teams;
mod views;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate::EphemeralFilter;
use quorate_integration::{checkers::holds::Holds, ensemble::Ensemble, eventually::SOON};
use quorate_recipes::Registration;
use tokio::{task::JoinSet, time::sleep};
use tracing::info;

use self::{
    contenders::Contenders,
    operator::Operator,
    records::Records,
    teams::{OTHER, Teams, WEB},
    views::{Views, change_nodes, replace_instances},
};
use crate::{
    disaster::Method,
    http_locks::HttpLocks,
    machine::{self, End},
    members::Members,
    plan::Plan,
    poll::poll,
    successor::{self, FIRST},
    trouble::Trouble,
    verdict::Report,
};

struct Workloads {
    teams: Teams,
    views: Views,
    contenders: Contenders,
    http_locks: HttpLocks,
}

/// Runs the scenario on an ensemble that is ready.
pub(crate) async fn run(plan: &Plan, mut members: Members) -> Result<Report> {
    let teams = Teams::connect(&members).await?;
    let holds = Holds::default();
    let records = Records::default();
    let mut operator = Operator::new(&members, &teams, &holds).await?;
    let workloads = Workloads {
        views: Views::start(&members, &teams).await?,
        contenders: Contenders::start(&teams, &plan.recipes, &holds),
        http_locks: HttpLocks::start_with_tokens(&members, &[WEB, OTHER], &holds),
        teams: teams.clone(),
    };
    info!("all workloads are running");

    let sidecars = members.ids();
    // Most rollbacks come after the last write, which would otherwise hide a missed event.
    let (_, lasting, (), ()) = tokio::try_join!(
        biased;
        Trouble::new(plan).run(&mut members, None),
        operator.run(&plan.faults),
        pressure::run(&plan.faults, &teams, &sidecars),
        workloads.write_for(plan.trouble, Some(&records)),
    )?;
    if !lasting.is_empty() {
        workloads.check_without_access().await.with_context(|| format!("after {lasting:?} without a rollback"))?;
    }
    for action in lasting {
        operator.roll_back(action).await?;
    }
    let mut grants = workloads.check().await?;

    let old_terms = members.status(FIRST).await?.term;
    if let Some(method) = plan.recovery {
        workloads.views.ensure_data().await?;
        successor::save_backup(&members).await?;
        workloads.write_for(plan.rest * 4, None).await?;
        let recover = async {
            recover(&mut members, method, teams.session_timeout).await?;
            workloads.check().await
        };
        tokio::select! {
            biased;
            lost = workloads.views.watch_instances() => lost.context("during a recovery")?,
            checked = recover => checked.context("after a recovery").map(drop)?,
        }
        workloads.write_for(plan.rest * 4, None).await?;
        grants = workloads.check().await.context("after a recovery and further writes")?;
    }

    workloads.stop(&members).await?;
    poll("the unused locks are reaped", SOON, async || records.check_reaped(&teams.operator).await).await?;
    // The reaper deletes one level of nodes at a time.
    sleep(plan.reap_period * 6).await;
    let requests = records.check(&teams.operator).await?;
    members.converged().await?;
    Ok(Report { requests, grants, terms: old_terms })
}

impl Workloads {
    async fn write_for(&self, duration: Duration, records: Option<&Records>) -> Result<()> {
        let mut writers = JoinSet::new();
        let rest = self.teams.rest;
        writers.spawn(change_nodes(self.teams.other.clone(), rest));
        for (_, client) in self.teams.both() {
            writers.spawn(replace_instances(client.clone(), rest));
            if let Some(records) = records {
                writers.spawn(records.clone().write(client.clone(), rest));
            }
        }
        sleep(duration).await;
        writers.try_join_next().transpose()?.unwrap_or(Ok(()))
    }

    /// The web team must know that it is out of date, and must not block the other team.
    async fn check_without_access(&self) -> Result<()> {
        sleep(self.teams.notice_bound()).await;
        poll("each fresh view equals the tree", self.teams.session_timeout, async || self.views.check(false).await)
            .await?;
        tokio::try_join!(biased; self.contenders.wait_for_grants(&[OTHER]), self.http_locks.wait_for_grant())?;
        Ok(())
    }

    /// Waits until everything has converged. Returns the number of grants.
    async fn check(&self) -> Result<u64> {
        let converged = async || {
            for path in self.views.registrations.iter().map(Registration::path) {
                let owner = self.teams.operator.exists(path).await?.and_then(|stat| stat.ephemeral_owner);
                let mut sessions = self.teams.both().into_iter().filter_map(|(_, client)| client.session());
                ensure!(sessions.any(|session| Some(session.id()) == owner), "{path} is not registered");
            }
            self.views.check(true).await
        };
        let ((), grants, _) = tokio::try_join!(
            biased;
            poll("each view is fresh and equals the tree", SOON, converged),
            self.contenders.wait_for_grants(&[WEB, OTHER]),
            self.http_locks.wait_for_grant(),
        )?;
        Ok(grants)
    }

    /// Stops the contenders, and checks that only the registrations remain, although the sessions stay open.
    async fn stop(self, members: &Members) -> Result<()> {
        drop((self.contenders, self.http_locks));
        let admin = members.admin(members.wanted())?;
        poll("all released nodes are deleted", SOON, async || {
            for node in admin.ephemerals(EphemeralFilter::default()).await? {
                let is_registered = self.views.registrations.iter().any(|instance| instance.path() == node.path);
                // The configuration reports its state in a node of its own.
                ensure!(is_registered || node.path.starts_with("/config-status/"), "{} still exists", node.path);
            }
            Ok(())
        })
        .await
    }
}

/// All members lose power, and the operator starts a successor on the same hosts. The outage may outlast the sessions.
async fn recover(members: &mut Members, method: Method, session_timeout: Duration) -> Result<()> {
    let ids = members.wanted().to_vec();
    ids.iter().for_each(|id| members.end(*id, End::PowerLost));
    sleep(session_timeout.mul_f64(2.0 * machine::random().f64())).await;
    successor::create(members, method, &ids).await?;
    members.start(FIRST).await?;
    members.started(FIRST).await?;
    for &id in &ids[1..] {
        members.wipe(id).await?;
        members.start(id).await?;
    }
    members.all_ready().await
}
