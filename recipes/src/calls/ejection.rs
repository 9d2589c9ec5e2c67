//! Acts on the transitions of an instance's [`Breaker`]: logs them, and probes the instance in the background.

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

use crate::discovery::{
    EndpointStats, Instance, Pick, ServiceView,
    breaker::{Breaker, Event, Transition, backoff},
};

/// An instance is probed when a call to it has been pending for this long.
pub(super) const PROBE_AFTER: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(4);
/// A probe that takes this long to succeed has waited for a paused process to resume.
const RESUMED_AFTER: Duration = Duration::from_millis(500);

/// Reports an event of a call to the breaker of its instance.
pub(super) fn report(view: &ServiceView, pick: &Pick, event: Event) {
    let now = Instant::now();
    let instance = pick.instance();
    let probe = || Probe {
        service: view.service().to_owned(),
        instance: instance.clone(),
        stats: Arc::downgrade(pick.stats()),
    };
    let reason = match pick.stats().on(event, now) {
        None | Some(Transition::BeginTrial) => return,
        Some(Transition::Restore) => return log_restored(view.service(), instance),
        Some(Transition::BackOff) => "consecutive calls failed",
        Some(Transition::PutOnTrial) => {
            view.spawn(probe().if_frozen());
            "calls timed out or stayed unanswered; if they are meant to be slow, set quorate.calls.NAME.healthy-within \
             (`healthy_within` without the starter) and a longer timeout"
        }
        Some(Transition::BeginProbing { delay }) => {
            view.spawn(probe().until_reachable(now, delay));
            "connections fail, get no response or reach another service"
        }
    };
    view.count("quorate.instances.left_out");
    tracing::warn!(
        service = view.service(),
        id = instance.id(),
        uri = instance.uri(),
        reason,
        "instance ejected; it is restored when it recovers"
    );
}

/// Ejects the instance of a call that is pending for `after`, if its process is frozen. Runs until the call drops it.
pub(super) async fn detect_freeze(view: &ServiceView, pick: &Pick, after: Duration) -> Infallible {
    sleep(after).await;
    while !pick.stats().begin_probe(Instant::now(), PROBE_AFTER) || responds(pick.instance()).await {
        sleep(PROBE_AFTER).await;
    }
    report(view, pick, Event::Unreachable { took: Duration::ZERO });
    pending().await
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
    /// Replaces the trials of a frozen process with probes, which risk no call. A probe cannot show that a deadlocked
    /// handler has recovered, because the server around that handler responds throughout.
    async fn if_frozen(self) {
        let started = Instant::now();
        if responds(&self.instance).await && started.elapsed() < RESUMED_AFTER {
            return;
        }
        let now = Instant::now();
        let stats = self.stats.upgrade().filter(|stats| !stats.is_responsive());
        if stats.and_then(|stats| stats.on(Event::Unreachable { took: Duration::ZERO }, now)).is_some() {
            self.until_reachable(now, Duration::ZERO).await;
        }
    }

    /// Probes for as long as the instance is in the view, and the ejection that began at `began` lasts.
    async fn until_reachable(self, began: Instant, mut delay: Duration) {
        for failures in 1.. {
            sleep(delay).await;
            let Some(stats) = self.stats.upgrade() else { return };
            if !matches!(stats.breaker(), Breaker::Probing { since, .. } if since == began) {
                return;
            }
            if responds(&self.instance).await && stats.on(Event::ProbeAnswered, Instant::now()).is_some() {
                return log_restored(&self.service, &self.instance);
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
