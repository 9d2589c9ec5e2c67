//! The example service shuts down gracefully on a signal, as it must in a container.

use std::{path::Path, process::Stdio};

use anyhow::{Context, Result, ensure};
use futures_util::StreamExt;
use quorate::{Client, TreeEvent};
use quorate_recipes::discovery::Discovery;
use quorate_testkit::{cargo::example, timeouts, wait::PATIENCE};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    time::timeout,
};

async fn shuts_down_gracefully(service: &Path, signal: Signal) -> Result<()> {
    let ensemble = timeouts::ensemble(1).start().await?;
    let client = Client::builder(ensemble.endpoints()).session_timeout(timeouts::SESSION).connect().await?;
    let mut command = tokio::process::Command::new(service);
    command.env("QUORATE_ENDPOINT", &ensemble.endpoints()[0]).stdout(Stdio::piped()).kill_on_drop(true);
    let mut service = command.spawn()?;
    let mut said = BufReader::new(service.stdout.take().context("stdout is not piped")?).lines();
    let registered = timeout(PATIENCE, said.next_line()).await??.context("no address was printed")?;
    ensure!(registered.starts_with("listening on http://127.0.0.1:"), "{registered}");
    let view = Discovery::spring(&client).service("greeter").watch().await?;
    view.wait_for(1, PATIENCE).await?;
    let mut events = client.watch("/services/greeter").recursive();
    ensure!(matches!(timeout(PATIENCE, events.next()).await?, Some(Ok(TreeEvent::Resync))), "no initial resync");

    let node = format!("/services/greeter/{}", view.all()[0].id());
    let pid = service.id().and_then(|pid| Pid::from_raw(pid as i32)).context("the service has exited")?;
    kill_process(pid, signal)?;

    // The service marks itself out of service, and then deregisters.
    for expected in [TreeEvent::Changed(node.clone()), TreeEvent::Deleted(node)] {
        let event = timeout(PATIENCE, events.next()).await?.context("the watch was closed")??;
        ensure!(event == expected, "expected {expected:?}, got {event:?}");
    }
    let mut rest = Vec::new();
    while let Some(line) = timeout(PATIENCE, said.next_line()).await?? {
        rest.push(line);
    }
    ensure!(rest.last().is_some_and(|last| last == "gone"), "{rest:?}");
    let status = timeout(PATIENCE, service.wait()).await??;
    ensure!(status.success(), "{status}");
    Ok(())
}

#[tokio::test]
async fn signalled_service_drains_deregisters_and_exits_successfully() {
    let service = example("axum_service").unwrap();
    for signal in [Signal::TERM, Signal::INT] {
        shuts_down_gracefully(&service, signal).await.unwrap();
    }
}
