//! One run: an ensemble at work, what the plan has go wrong with it, and what must hold all the same.

use anyhow::{Context, Result};
use quorate_integration::{
    ensemble::Ensemble,
    work::{Done, Work},
};
use tracing::info;

use crate::{
    clients::Clients,
    machine::{self, Host},
    members::Members,
    plan::Plan,
    trouble::Trouble,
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

    let (work, owners) = Work::start_without_owners(&members, &members.zookeeper_doors()).await?;
    let mut clients = Clients::start(Host(plan.clients_host().into()), owners);
    info!("all are at work");

    let causes = Trouble::new(plan).run(&mut members, &mut clients).await?;

    let clients = async { clients.finish().await.context("the clients on a host of their own") };
    let ((), Done { requests, grants }) = tokio::try_join!(biased; clients, work.finish(&members))?;
    let status = members.converged().await?;
    causes.check_copies(&members).await?;
    Ok(Report { requests, grants, terms: status.term })
}
