//! The workloads of the starter. The service and its callers share this process, so the client's CPU time includes both.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context, Result, bail};
use quorate_starter::{
    Boot, Locks, Problem, Starter,
    axum::{
        extract::{Path, State},
        routing::get,
    },
};
use tokio::sync::oneshot;

use crate::measure::{repeat, variable};

pub async fn run(workload: &str, callers: usize) -> Result<()> {
    let address: SocketAddr = variable("WIDTH_SERVICE")?.parse()?;
    let name = format!("{workload}{callers}");
    let starter = Starter::new()
        .set("spring.application.name", &name)
        .set("server.address", address.ip())
        .set("server.port", address.port())
        .set("management.server.port", -1);
    let (sender, balanced) = oneshot::channel();
    let service = starter.run(async |boot: Boot| {
        // The receiver is only dropped together with this future.
        let _ = sender.send(boot.http([&name]).await?);
        let routes = boot.service(boot.locks(&name)?).route("/", get(async || "1")).route("/{key}", get(lock));
        quorate_starter::Result::<_>::Ok(routes)
    });
    let load = async {
        let balanced = balanced.await.context("the service did not start")?;
        let by_name = format!("http://{name}/");
        // The service can call itself once it is ready and registered.
        while !balanced.get(&by_name).send().await.is_ok_and(|response| response.status().is_success()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let direct = reqwest::Client::builder().no_proxy().build()?;
        let step = async |number| {
            let response = match workload {
                "requests" => direct.get(format!("http://{address}/")).send().await?,
                "locks" => direct.get(format!("http://{address}/{number}")).send().await?,
                "calls" => balanced.get(&by_name).send().await?,
                _ => bail!("unknown workload {workload:?}"),
            };
            response.error_for_status()?.bytes().await?;
            Ok(())
        };
        repeat(callers, 1, step).await
    };
    tokio::select! {
        result = service => bail!("the service has stopped: {result:?}"),
        result = load => result,
    }
}

async fn lock(State(locks): State<Locks>, Path(key): Path<u64>) -> Result<&'static str, Problem> {
    locks.run(key, async |_| Ok("1")).await
}
