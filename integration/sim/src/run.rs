//! One run: starts the ensemble and the workloads of a scenario, injects the faults, and checks the results.

use anyhow::{Context, Result};
use quorate_integration::{
    ensemble::Ensemble,
    eventually::SOON,
    work::{Done, Evictions, Jobs, PartitionOwners, SharedValues, Work},
};
use tracing::info;

use crate::{
    availability,
    clients::Clients,
    crashes, durability, handover,
    http_locks::HttpLocks,
    lease::FastClients,
    liveness::Liveness,
    losses,
    machine::{self, Host},
    members::Members,
    memory, operations,
    plan::Plan,
    proposals, recovery,
    scenario::Scenario,
    slow_disks,
    trouble::Trouble,
    verdict::Report,
};

/// Runs a plan to completion. An error is a violated guarantee.
pub(crate) async fn run(plan: &Plan) -> Result<Report> {
    machine::set_latency(plan.latency_max);
    machine::set_sync_time(plan.sync_max);
    for (host, fast_ppm) in plan.clocks.iter().enumerate() {
        Host(host).set_clock(|clock| clock.fast_ppm = *fast_ppm);
    }
    let mut members = Members::new(plan);
    if plan.scenario == Scenario::Losses {
        // The next two checks assume that a majority of the disks survives.
        return losses::run(plan, members).await;
    }
    durability::install();
    proposals::install();
    members.start_all().await?;
    members.admin(&[1])?.initialize(SOON).await.context("failed to create the ensemble")?;
    members.all_ready().await.context("the new ensemble did not become ready")?;

    match &plan.disaster {
        Some(disaster) => recovery::run(plan, disaster, members).await,
        None if plan.scenario == Scenario::Lease => with_fast_clients(plan, members).await,
        None if matches!(plan.scenario, Scenario::HttpLock | Scenario::HttpRestart) => {
            with_http_locks(plan, members).await
        }
        None if plan.scenario == Scenario::Operations => operations::run(plan, members).await,
        None if plan.scenario == Scenario::Memory => memory::run(plan, members).await,
        None if plan.scenario == Scenario::Crash => crashes::run(plan, members).await,
        None if plan.scenario == Scenario::Disks => slow_disks::run(plan, members).await,
        None if plan.scenario == Scenario::Handover => handover::run(plan, members).await,
        None if matches!(plan.scenario, Scenario::Slow | Scenario::Links) => availability::run(plan, members).await,
        None => with_all_workloads(plan, members).await,
    }
}

async fn with_all_workloads(plan: &Plan, mut members: Members) -> Result<Report> {
    let (work, owners) = Work::start_without_owners(&members, &members.zookeeper_addresses()).await?;
    let mut clients = Clients::start(plan.clients_host().into(), owners);
    let jobs = if plan.has_jobs { Jobs::start(&members).await? } else { Jobs::default() };
    let evictions = if plan.has_evictions { Evictions::start(&members).await? } else { Evictions::default() };
    let shared = if plan.has_shared_values { SharedValues::start(&members).await? } else { SharedValues::default() };
    let partitions =
        if plan.has_partitions { PartitionOwners::start(&members).await? } else { PartitionOwners::default() };
    let http_locks = if plan.has_http_locks { HttpLocks::start(&members) } else { HttpLocks::default() };
    let trouble = Trouble::new(plan);
    let liveness = Liveness::start(&members, &plan.watched, trouble.health.subscribe()).await?;
    info!("all workloads are running");

    let causes = trouble.run(&mut members, Some(&mut clients)).await?;

    drop(liveness);
    // `work` waits until all members are at the same zxid, so every other writer must stop meanwhile.
    let ((), Done { requests, grants }, ..) = tokio::try_join!(
        biased;
        async { clients.finish().await.context("clients on their own host") },
        work.finish(&members),
        async { jobs.finish().await.context("jobs") },
        async { evictions.finish().await.context("evictions") },
        async { shared.finish().await.context("counter, cache and recreated node") },
        async { partitions.finish().await.context("partitions") },
        async move { http_locks.wait_for_grant().await.context("HTTP locks") },
    )?;
    let status = members.converged().await?;
    causes.check_replicas(&members).await?;
    Ok(Report { requests, grants, terms: status.term })
}

async fn with_http_locks(plan: &Plan, mut members: Members) -> Result<Report> {
    let start = if plan.scenario == Scenario::HttpRestart { HttpLocks::start_without_losses } else { HttpLocks::start };
    let locks = start(&members);
    Trouble::new(plan).run(&mut members, None).await?;
    let grants = locks.wait_for_grant().await?;
    drop(locks);
    Ok(Report { requests: 0, grants: grants as u64, terms: members.converged().await?.term })
}

async fn with_fast_clients(plan: &Plan, mut members: Members) -> Result<Report> {
    let clients = FastClients::start(&members, &plan.bursts).await?;
    Trouble::new(plan).run(&mut members, None).await?;
    Ok(Report { requests: clients.requests(), grants: 0, terms: members.converged().await?.term })
}
