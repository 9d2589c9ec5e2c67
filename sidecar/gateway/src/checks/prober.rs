//! Schedules probes, and opens their connections under the target policy.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::http::StatusCode;
use ipnet::IpNet;
use opentelemetry::{KeyValue, metrics::Counter};
use parking_lot::Mutex;
use quorate_sidecar::internal::spawn_blocking;
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::{Semaphore, mpsc},
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

use super::{
    definition::{Check, Probe, Target},
    health::Outcome,
    policy::{Forbidden, TargetPolicy, Trust},
    protocols::{self, Failure, SEE_LOG},
    redirect,
};
use crate::{ApiError, Host};

/// Further probes wait.
const IN_FLIGHT_MAX: usize = 256;
/// The requests of one probe that follows redirects.
const REQUESTS_MAX: usize = 10;
/// A lookup occupies a blocking thread even after its probe has timed out, and storage needs those threads too.
const LOOKUPS_MAX: usize = 32;
/// How long the list of this host's addresses is reused.
const INTERFACES_TTL: Duration = Duration::from_secs(30);

/// Sends the probes of all instances.
pub(crate) struct Prober {
    host: Host,
    networks: Vec<IpNet>,
    interfaces: Mutex<Option<(Instant, Vec<IpAddr>)>>,
    in_flight: Semaphore,
    lookups: Arc<Semaphore>,
    results: Counter<u64>,
}

/// The running probes of one instance. Dropping this stops them.
pub(crate) struct Probes {
    results: mpsc::Receiver<(usize, Outcome)>,
    _tasks: JoinSet<()>,
}

enum ProbeError {
    /// The class of the error. It never contains anything that the target has sent, apart from a status code.
    Failed(String),
    /// Likewise, for a target that accepted no connection.
    Unreachable(String),
    /// The instance asks for fewer requests.
    Busy,
    /// The sidecar lacks a resource, which says nothing about the instance.
    NotStarted,
}

impl Prober {
    pub(crate) fn new(host: &Host, networks: Vec<IpNet>) -> Arc<Self> {
        let results = host.meter().u64_counter("quorate_health_probes").with_description("Health probes, by result.");
        Arc::new(Self {
            host: host.clone(),
            networks,
            interfaces: Mutex::default(),
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            results: results.build(),
        })
    }

    /// Rejects checks of IP addresses that the policy forbids. Names are judged at each probe: resolving them here would
    /// send queries for a caller that the tree has not authorized yet.
    pub(crate) fn admit(&self, checks: &[Check], trust: Trust) -> Result<(), ApiError> {
        for Probe { target, .. } in checks.iter().filter_map(Check::probe) {
            let Ok(ip) = target.host.parse() else { continue };
            let address = SocketAddr::new(ip, target.port);
            self.judge(trust, address).map_err(|reason| {
                let caller = match trust {
                    Trust::Caller(caller) => format!(" for the caller {}", caller.to_canonical()),
                    Trust::File => String::new(),
                };
                ApiError::new(
                    StatusCode::FORBIDDEN,
                    "check_target_forbidden",
                    format!("cannot run a health check on {address}{caller}: {reason}"),
                )
            })?;
        }
        Ok(())
    }

    /// Starts to probe. The first probe of each check is sent immediately.
    pub(crate) fn start(self: &Arc<Self>, checks: &[Check], trust: Trust) -> Probes {
        let (sender, results) = mpsc::channel(checks.len().max(1));
        let mut tasks = JoinSet::new();
        for (index, check) in checks.iter().enumerate() {
            let Some(interval) = check.probe().map(|probe| probe.interval) else { continue };
            let prober = self.clone();
            let sender = sender.clone();
            let check = check.clone();
            tasks.spawn(async move {
                loop {
                    let started = Instant::now();
                    if let Some(outcome) = prober.probe(&check, trust).await {
                        // If the receiver is gone, this task is being aborted.
                        let _ = sender.send((index, outcome)).await;
                    }
                    // Consul's interval is the pause between two probes.
                    let from = if check.consul.is_some() { Instant::now() } else { started };
                    sleep_until(from + interval.mul_f64(rand::random_range(0.9..1.1))).await;
                }
            });
        }
        Probes { results, _tasks: tasks }
    }

    /// Returns `None` if the probe could not be started.
    async fn probe(&self, check: &Check, trust: Trust) -> Option<Outcome> {
        let probe = check.probe()?;
        let _permit = self.in_flight.acquire().await.ok()?;
        let mut is_reached = false;
        // Boxed, so that a check that waits for its next probe holds no buffers.
        let exchange = Box::pin(self.exchange(check, probe.clone(), trust, &mut is_reached));
        let result = timeout(probe.timeout, exchange).await;
        let timed_out = |_| Err(ProbeError::Unreachable(format!("timed out after {:?}; {SEE_LOG}", probe.timeout)));
        let reason = |class: &str| format!("{} check on port {}: {class}", check.type_name(), probe.target.port);
        let (label, outcome) = match result.unwrap_or_else(timed_out) {
            Ok(()) => ("passed", Some(Outcome::Passed)),
            Err(ProbeError::Busy) => ("passed", Some(Outcome::Warned(reason(&format!("status 429; {SEE_LOG}"))))),
            Err(ProbeError::NotStarted) => ("not_started", None),
            Err(ProbeError::Unreachable(class)) if !is_reached => {
                ("failed", Some(Outcome::Unreachable(reason(&class))))
            }
            Err(ProbeError::Failed(class) | ProbeError::Unreachable(class)) => {
                ("failed", Some(Outcome::Failed(reason(&class))))
            }
        };
        self.results.add(1, &[KeyValue::new("result", label)]);
        outcome
    }

    /// Sends the requests of one probe. The policy judges the target of each redirect like the first one.
    async fn exchange(
        &self,
        check: &Check,
        mut probe: Probe,
        trust: Trust,
        is_reached: &mut bool,
    ) -> Result<(), ProbeError> {
        // A body that never ends must not make the probe time out.
        let until = Instant::now() + (probe.timeout / 2).min(std::time::Duration::from_secs(1));
        for _ in 0..REQUESTS_MAX {
            let stream = self.connect(&probe.target, trust).await?;
            *is_reached = true;
            let (status, location) = match protocols::exchange(stream, &probe, until).await {
                Ok(()) => return Ok(()),
                Err(Failure::Other(class)) => return Err(ProbeError::Failed(class)),
                Err(Failure::Status { status, location }) => (status, location),
            };
            if check.consul.is_some() && status == StatusCode::TOO_MANY_REQUESTS {
                return Err(ProbeError::Busy);
            }
            let location = location.filter(|_| check.consul.as_ref().is_some_and(|consul| !consul.disable_redirects));
            probe = location
                .and_then(|location| redirect::follow(probe, status, &location))
                .ok_or_else(|| ProbeError::Failed(format!("status {}; {SEE_LOG}", status.as_u16())))?;
        }
        Err(ProbeError::Failed(format!("too many redirects; {SEE_LOG}")))
    }

    /// Resolves the target once, and connects to the first allowed address that accepts.
    async fn connect(&self, target: &Target, trust: Trust) -> Result<TcpStream, ProbeError> {
        let unresolved = || ProbeError::Failed("name not resolved; correct the check's host or its DNS record".into());
        let addresses = self.resolve(target).await.map_err(|_| {
            // The resolver also fails when the process has run out of file descriptors.
            if TcpSocket::new_v4().is_ok() { unresolved() } else { ProbeError::NotStarted }
        })?;
        let mut error = None;
        for address in addresses {
            if self.judge(trust, address).is_err() {
                error.get_or_insert(ProbeError::Failed(
                    "target not allowed; see docs/guides/health-checks.md#access".into(),
                ));
                continue;
            }
            match connect(address).await {
                Ok(stream) => return Ok(stream),
                Err(failed) => error = Some(failed),
            }
        }
        Err(error.unwrap_or_else(unresolved))
    }

    async fn resolve(&self, target: &Target) -> std::io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = target.host.parse() {
            return Ok(vec![SocketAddr::new(ip, target.port)]);
        }
        let permit = self.lookups.clone().acquire_owned().await;
        let name = (target.host.clone(), target.port);
        let lookup = move || {
            let _permit = permit;
            Ok(std::net::ToSocketAddrs::to_socket_addrs(&name)?.collect())
        };
        spawn_blocking(lookup).await?
    }

    fn judge(&self, trust: Trust, target: SocketAddr) -> Result<(), Forbidden> {
        let mut cached = self.interfaces.lock();
        if cached.as_ref().is_none_or(|(read_at, _)| read_at.elapsed() >= INTERFACES_TTL)
            && let Ok(interfaces) = if_addrs::get_if_addrs()
        {
            *cached = Some((Instant::now(), interfaces.iter().map(if_addrs::Interface::ip).collect()));
        }
        let interfaces = cached.as_ref().map_or(&[][..], |(_, interfaces)| interfaces);
        TargetPolicy { networks: &self.networks, interfaces, listeners: &self.host.addresses() }.check(trust, target)
    }
}

impl Probes {
    /// Waits for the index of a check and its result. Cancel safe.
    pub(crate) async fn next(&mut self) -> (usize, Outcome) {
        match self.results.recv().await {
            Some(result) => result,
            None => std::future::pending().await,
        }
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream, ProbeError> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let socket = socket.map_err(|_| match address.is_ipv6() && TcpSocket::new_v4().is_ok() {
        true => ProbeError::Failed("the sidecar has no IPv6; use an IPv4 address".into()),
        false => ProbeError::NotStarted,
    })?;
    let stream = socket.connect(address).await.map_err(|error| match error.kind() {
        // No local port is free. For IPv6, the same error can mean that the host has no such address.
        io::ErrorKind::AddrNotAvailable if address.is_ipv4() => ProbeError::NotStarted,
        io::ErrorKind::OutOfMemory => ProbeError::NotStarted,
        kind => ProbeError::Unreachable(format!("{kind}; verify that the instance listens there")),
    })?;
    // Without it, a probe is only slower.
    let _ = stream.set_nodelay(true);
    Ok(stream)
}
