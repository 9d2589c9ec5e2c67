//! A large service that every session calls. A latency is the time from the start of a registration until one caller can
//! pick from the new list.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorate_recipes::discovery::{Discovery, DiscoveryError, Instance, LeastBusy, PayloadProfile, Registry};

use super::keyed::client;
use crate::{
    commands::bench::{
        Plan,
        measure::{CallerCost, Measured},
        op::broken,
        target::{Session, Target},
        usage::Servers,
    },
    exit::Failure,
};

const SERVICE: &str = "payments";
const WITHIN: Duration = Duration::from_secs(60);
/// Instances that are created in one transaction.
const BATCH: usize = 100;

pub(in crate::commands::bench) async fn run(
    target: &Target,
    plan: &Plan,
    rounds: usize,
    setter: &Session,
) -> Result<Measured, Failure> {
    let folder = plan.folder.as_str();
    let writer = client(setter)?;
    let registry = Registry::curator(writer, folder, PayloadProfile::Spring);
    let instance = |n: usize| Instance::builder(SERVICE).id(id(n)).address("10.0.0.7").port(8080);
    let mut registrations = vec![registry.register(instance(0)).await.map_err(broken)?];
    // The other instances are copies of that node, so that this process does not have to maintain them.
    let template = String::from_utf8_lossy(&writer.get(registrations[0].path()).await?.data).into_owned();
    for batch in Vec::from_iter((1..plan.keys).map(id)).chunks(BATCH) {
        let copy = |txn: quorate::Txn, copy: &String| {
            txn.create(format!("{folder}/{SERVICE}/{copy}"), template.replace(&id(0), copy))
        };
        batch.iter().fold(writer.txn(), copy).commit().await?;
    }

    let sessions = target.connect_all(plan.sessions, folder).await?;
    let resident = || Some(Servers::new(&[std::process::id()]).memory().ok()?[0]);
    let without_views = resident();
    let mut balancers = Vec::new();
    for session in &sessions {
        let view = Discovery::curator(client(session)?, folder).service(SERVICE).watch().await.map_err(broken)?;
        balancers.push(view.balancer(LeastBusy::default()));
    }
    let view_bytes = resident().zip(without_views).map(|(with, without)| with.saturating_sub(without));

    let mut measured = Measured::new();
    let watched = plan.servers.watch()?;
    for n in plan.keys..plan.keys + rounds {
        let since = Instant::now();
        let callers = balancers.iter().map(|balancer| async move {
            balancer.view().wait_for(n + 1, WITHIN).await?;
            drop(balancer.pick());
            Ok::<_, DiscoveryError>(since.elapsed())
        });
        let (registration, latencies) =
            tokio::try_join!(registry.register(instance(n)), try_join_all(callers)).map_err(broken)?;
        registrations.push(registration);
        latencies.iter().for_each(|latency| measured.latency(*latency));
        measured.round(latencies.into_iter().max().unwrap_or_default());
    }
    let usage = watched.usage()?;
    measured.caller = Some(CallerCost {
        cpu_us_per_change: usage.generator_cores * usage.seconds * 1e6 / (rounds * plan.sessions) as f64,
        view_bytes: view_bytes.map(|bytes| bytes / plan.sessions as u64),
    });
    measured.used(usage, None);
    try_join_all(registrations.into_iter().map(|registration| registration.deregister())).await.map_err(broken)?;
    for session in sessions {
        session.close().await;
    }
    Ok(measured)
}

/// An id with the length and the scattered order of a random UUID.
fn id(n: usize) -> String {
    format!("{:08x}-6c17-4023-8f7b-8922f8b70cae", (n as u32).wrapping_mul(0x9e37_79b9))
}
