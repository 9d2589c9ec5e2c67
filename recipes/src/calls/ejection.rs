//! Ejects instances that fail, and probes them in the background until they recover.

use std::{
    convert::Infallible,
    future::pending,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use crate::discovery::{EndpointStats, Instance, Pick, ServiceView, backoff};

/// An instance is probed when a call to it has been pending for this long.
pub(super) const PROBE_AFTER: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(4);
/// A probe that takes this long to succeed has waited for a paused process to resume.
const RESUMED_AFTER: Duration = Duration::from_millis(500);

pub(super) fn record_success(view: &ServiceView, pick: &Pick) {
    if pick.stats().succeeded() {
        log_restored(view.service(), pick.instance());
    }
}

pub(super) fn record_error(view: &ServiceView, pick: &Pick) {
    if pick.stats().errored(Instant::now()) {
        log_ejected(view, pick.instance(), "consecutive calls failed");
    }
}

pub(super) fn record_unanswered(view: &ServiceView, pick: &Pick) {
    if !pick.stats().unanswered(Instant::now()) {
        return;
    }
    log_ejected(view, pick.instance(), "calls timed out or stayed unanswered");
    // A probe can show that a frozen process has resumed. It cannot show that a deadlocked handler has recovered,
    // because the server around that handler responds throughout. Only trial calls restore such an instance.
    let probe = Probe::new(view, pick);
    view.spawn(async move {
        let started = Instant::now();
        let responds = responds(&probe.instance).await;
        let Some(stats) = probe.stats.upgrade().filter(|stats| !stats.is_responsive()) else { return };
        if responds {
            if started.elapsed() >= RESUMED_AFTER && stats.succeeded() {
                log_restored(&probe.service, &probe.instance);
            }
        } else if stats.unreachable(Instant::now(), Duration::ZERO) {
            drop(stats);
            probe.until_reachable(Duration::ZERO).await;
        }
    });
}

/// Ejects an instance until a probe reaches it. `took` is the duration of the failed connection attempt.
pub(super) fn record_unreachable(view: &ServiceView, pick: &Pick, took: Duration) {
    if pick.stats().unreachable(Instant::now(), took) {
        log_ejected(view, pick.instance(), "connections fail, get no response or reach another service");
        // The backoff slows down an instance that passes probes but fails calls, for example in the TLS handshake.
        let delay = backoff(pick.stats().ejections().saturating_sub(1));
        view.spawn(Probe::new(view, pick).until_reachable(delay));
    }
}

/// Ejects the instance of a pending call if its process is frozen. Runs until the call drops it.
pub(super) async fn detect_freeze(view: &ServiceView, pick: &Pick) -> Infallible {
    loop {
        sleep(PROBE_AFTER).await;
        if pick.stats().begin_probe(Instant::now(), PROBE_AFTER) && !responds(pick.instance()).await {
            record_unreachable(view, pick, Duration::ZERO);
            return pending().await;
        }
    }
}

fn log_ejected(view: &ServiceView, instance: &Instance, reason: &str) {
    view.count("quorate.instances.left_out");
    tracing::warn!(
        service = view.service(),
        id = instance.id(),
        uri = instance.uri(),
        reason,
        "instance ejected; it is restored when it recovers"
    );
}

fn log_restored(service: &str, instance: &Instance) {
    tracing::info!(service, id = instance.id(), "ejected instance restored");
}

/// The state of a background probe. It keeps neither the view nor the instance's connections alive.
struct Probe {
    service: String,
    instance: Arc<Instance>,
    stats: Weak<EndpointStats>,
}

impl Probe {
    fn new(view: &ServiceView, pick: &Pick) -> Self {
        let service = view.service().to_owned();
        let instance = pick.instance().clone();
        Self { service, instance, stats: Arc::downgrade(pick.stats()) }
    }

    async fn until_reachable(self, mut delay: Duration) {
        for failures in 1.. {
            sleep(delay).await;
            // The instance has left the view.
            let Some(stats) = self.stats.upgrade() else { return };
            let responds = stats.is_unreachable() && responds(&self.instance).await;
            if stats.probed(Instant::now(), responds) {
                if responds {
                    log_restored(&self.service, &self.instance);
                }
                return;
            }
            delay = backoff(failures).min(PROBE_INTERVAL_MAX);
        }
    }
}

/// Whether the process reacts to a new connection in any way. An HTTP/1 server responds to the request, and an HTTP/2
/// or TLS server closes the connection, which equally shows that it is running.
async fn responds(instance: &Instance) -> bool {
    match instance.at_grpc_port() {
        // A gRPC server need not listen on the port that it registers for HTTP.
        Some(grpc) => port_responds(instance).await || port_responds(&grpc).await,
        None => port_responds(instance).await,
    }
}

async fn port_responds(instance: &Instance) -> bool {
    let Some((host, port)) = instance.destination() else { return false };
    let exchange = async {
        let mut stream = TcpStream::connect((host.as_str(), port)).await?;
        let ping = format!("OPTIONS * HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        // A close or a reset also counts as a reaction.
        let _ = stream.write_all(ping.as_bytes()).await;
        let _ = stream.read(&mut [0]).await;
        std::io::Result::Ok(())
    };
    matches!(timeout(PROBE_TIMEOUT, exchange).await, Ok(Ok(())))
}
