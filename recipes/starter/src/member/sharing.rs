//! Decides which process runs the member in development mode.
//!
//! The processes of a machine share one client port and one data directory. Whichever finds the port free starts the
//! member, and the others wait to take over. The default port is also that of a real sidecar, which must be neither
//! used nor replaced.

use std::{fs, io::ErrorKind, net::TcpListener, time::Duration};

use quorate::Admin;
use quorate_common::development::is_marked;
use quorate_recipes::CancellationToken;
use quorate_sidecar::{Running, Settings, Sidecar};
use tokio::time::{Instant, sleep};

use crate::{Result, error::context};

/// How often a process checks whether the one with the member has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of those checks after which it asks again what kind of server has the port.
const POLLS_PER_STATUS: u32 = 20;
/// How long failures are retried, because another process may be starting or stopping the member.
const PATIENCE: Duration = Duration::from_secs(5);
/// Records that a real server has used the port, which is free whenever that server restarts. The name is hidden, because
/// a new data directory must have no other files.
const REAL_SERVER_MARKER: &str = ".real-server";

/// Starts the member as soon as no other process runs one. Cancels `shared` when it finds such a process.
pub(super) async fn start(settings: &Settings, shared: &CancellationToken) -> Result<Running> {
    let address = settings.listeners.client_addr.as_ref().expect("the plan has set it").to_string();
    let admin = Admin::new(&address)?.timeout(PATIENCE);
    let marker = settings.storage.data_dir.join(REAL_SERVER_MARKER);
    let refusal = format!(
        "quorate.member.dev is set, but a server that is not for development, or that requires TLS, has used {address}; \
         remove the setting, or if that server is gone for good, delete {}",
        marker.display()
    );
    let mut deadline = Instant::now() + PATIENCE;
    loop {
        let failure = if is_in_use(&address) {
            match is_for_development(&admin).await {
                Ok(true) => {
                    if !shared.is_cancelled() {
                        tracing::info!(address, "another process runs the member; connecting as a client");
                    }
                    shared.cancel();
                    None
                }
                Ok(false) => {
                    let marked = fs::create_dir_all(&settings.storage.data_dir).and_then(|()| fs::write(&marker, ""));
                    marked.map_err(|error| context(&refusal, error))?;
                    return Err(refusal.into());
                }
                // A debugger may have stopped the process.
                Err(_) if shared.is_cancelled() => None,
                Err(error) => Some(context(format!("another program is using the member's port {address}"), error)),
            }
        } else if marker.exists() {
            return Err(refusal.into());
        } else {
            match start_here(settings).await {
                Ok(running) => return Ok(running),
                Err(error) => Some(error),
            }
        };
        match failure {
            Some(error) if Instant::now() >= deadline => return Err(error),
            Some(_) => sleep(POLL_INTERVAL).await,
            None => {
                wait_while_in_use(&address).await;
                deadline = Instant::now() + PATIENCE;
            }
        }
    }
}

async fn start_here(settings: &Settings) -> Result<Running> {
    let running = Sidecar::start(settings.clone()).await?;
    running.initialize().await?;
    Ok(running)
}

async fn is_for_development(admin: &Admin) -> Result<bool> {
    match admin.status().await {
        Ok(status) => Ok(status.ensemble_id.is_some_and(is_marked)),
        Err(quorate::Error::Tls { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

async fn wait_while_in_use(address: &str) {
    for _ in 0..POLLS_PER_STATUS {
        sleep(POLL_INTERVAL).await;
        if !is_in_use(address) {
            return;
        }
    }
}

fn is_in_use(address: &str) -> bool {
    TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}
