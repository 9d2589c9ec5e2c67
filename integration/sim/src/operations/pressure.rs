//! Exhausts the budgets of the servers, and fails the web team's health check. These events overlap all other faults.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::Result;
use futures_util::{StreamExt, future::join_all};
use quorate::{Client, DataEvent, Error, WatchStream};
use quorate_integration::eventually::SOON;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};
use tracing::info;

use super::teams::Teams;
use crate::{
    fault::{Fault, Kind, Listener, Pressure},
    machine,
    poll::poll,
};

/// How long an outage may hold up the exhaustion of a budget.
const EXHAUSTED_WITHIN: Duration = Duration::from_secs(5);
const BATCH: usize = 16;

/// Applies each pressure among `faults` to these sidecars. Its duration counts from when it has built up.
pub(super) async fn run(faults: &[Fault], teams: &Teams, sidecars: &[u8]) -> Result<()> {
    let apply = async |fault: &Fault| {
        let Kind::Pressure(pressure) = fault.kind else { return Ok(()) };
        sleep(fault.at).await;
        let lasts = async || {
            info!(?pressure, "the pressure has built up");
            sleep(fault.lasts).await;
        };
        match pressure {
            Pressure::Watches => {
                let _watches = join_all(teams.both().map(|(_, client)| exhaust_watches(client))).await;
                lasts().await;
            }
            Pressure::Sessions => {
                let _connections = join_all(sidecars.iter().copied().map(exhaust_sessions)).await;
                lasts().await;
            }
            Pressure::Tree => {
                let parent = format!("/ballast-{}", machine::random().u32(..));
                let count = AtomicUsize::new(0);
                _ = timeout(EXHAUSTED_WITHIN, fill_tree(&teams.operator, &parent, &count)).await;
                lasts().await;
                poll("the ballast is deleted", SOON, async || empty_tree(&teams.operator, &parent, &count).await)
                    .await?;
            }
            Pressure::FailedCheck => {
                teams.failed_checks.fetch_add(1, Ordering::Relaxed);
                lasts().await;
                teams.failed_checks.fetch_sub(1, Ordering::Relaxed);
            }
        }
        Ok(())
    };
    join_all(faults.iter().map(apply)).await.into_iter().collect()
}

/// Sets watches on ever shorter paths, until the server refuses each length.
async fn exhaust_watches(client: &Client) -> Vec<WatchStream<DataEvent>> {
    let mut watches = Vec::new();
    let set = async {
        for length in [3_000, 300, 5] {
            let mut is_refused = false;
            while !is_refused {
                let names = (watches.len()..).take(BATCH);
                let batch = names.map(|name| client.watch(&format!("/{name:0length$}")).data());
                for (result, watch) in join_all(batch.map(StreamExt::into_future)).await {
                    match result {
                        Some(Ok(_)) => watches.push(watch),
                        _ => is_refused = true,
                    }
                }
            }
        }
    };
    _ = timeout(EXHAUSTED_WITHIN, set).await;
    info!(count = watches.len(), "set watches until the server refused them");
    watches
}

/// Opens ZooKeeper sessions, which cost less to simulate than clients of the SDK, until the server refuses them.
async fn exhaust_sessions(sidecar: u8) -> Vec<TcpStream> {
    let open = async || {
        // Apart from its length, the timeout and the length of the password, a request for a new session is zero.
        let mut request = [0_u8; 48];
        request[3] = 44;
        request[16..20].copy_from_slice(&60_000_u32.to_be_bytes());
        request[31] = 16;
        let mut connection = TcpStream::connect(Listener::ZooKeeper.socket(sidecar)).await?;
        connection.write_all(&request).await?;
        connection.read_exact(&mut [0; 40]).await?;
        std::io::Result::Ok(connection)
    };
    let mut connections = Vec::new();
    let fill = async {
        while connections.len() % BATCH == 0 {
            let opened: Vec<_> = join_all((0..BATCH).map(|_| open())).await.into_iter().flatten().collect();
            if opened.is_empty() {
                break;
            }
            connections.extend(opened);
        }
    };
    _ = timeout(EXHAUSTED_WITHIN, fill).await;
    info!(sidecar, count = connections.len(), "opened sessions until the server refused them");
    connections
}

/// Creates ever smaller nodes, until the server rejects each size. `count` includes those with an unknown outcome.
async fn fill_tree(client: &Client, prefix: &str, count: &AtomicUsize) {
    for bytes in [256 << 10, 32 << 10, 4 << 10, 256, 1] {
        let create = async || {
            // The durability check searches the disks for each entry, which repetitive data would slow down.
            let mut data = vec![0_u8; bytes];
            machine::random().fill(&mut data);
            client.create(&format!("{prefix}-{}", count.fetch_add(1, Ordering::Relaxed))).data(data).await
        };
        while !join_all([create(), create(), create()]).await.iter().any(Result::is_err) {}
    }
    info!(?count, "created nodes until the server rejected them");
}

async fn empty_tree(client: &Client, prefix: &str, count: &AtomicUsize) -> Result<()> {
    let paths: Vec<_> = (0..count.load(Ordering::Relaxed)).map(|name| format!("{prefix}-{name}")).collect();
    let results = join_all(paths.iter().map(|path| client.delete(path).into_future())).await;
    let mut errors = results.into_iter().filter_map(Result::err);
    errors.find(|error| !matches!(error, Error::NoNode { .. })).map_or(Ok(()), |error| Err(error.into()))
}
