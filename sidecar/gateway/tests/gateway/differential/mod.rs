//! Compares Quorate with a real Consul agent over seeded sequences of requests and of responses to probes.
//!
//! The comparison leaves out only what docs/reference/consul-migration.md lists as a difference. Set
//! `QUORATE_CONSUL_SEED` to start at another seed.

mod clients;
mod observation;
mod probes;
mod steps;

use std::{
    env,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use futures_util::future::{TryFutureExt as _, join_all};
use hyper::Method;
use quorate_sidecar::{Address, testing::free_port};
use quorate_testkit::{peers, timeouts};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use self::{
    clients::{CLIENTS, Replay},
    observation::{Observer, converge},
    steps::{Sequence, Step},
};
use crate::{
    dns::Dns,
    harness::{Harness, Http, Reply, eventually},
};

/// Sequences run concurrently, because they mostly wait for probes.
const SEQUENCES: u64 = 6;
const STEPS: usize = 40;
/// On a slow machine, a sequence stops early. This also keeps it shorter than the minute after which both servers may
/// deregister a critical service.
const SEQUENCE_TIME_MAX: Duration = Duration::from_secs(20);
const SCRIPTS: u64 = 12;

/// Consul or Quorate.
struct Server {
    http: Http,
    dns: Dns,
    /// What Quorate uses for a service without an address, if this host has such an IPv4 address.
    default_address: Option<Ipv4Addr>,
}

impl Server {
    async fn put(&self, route: &str, body: &Value) -> Reply {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.http.send(Method::PUT, &format!("/v1/agent/{route}"), body).await
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: needs Consul"]
async fn seeded_sequences_have_the_same_effects_as_in_consul() {
    let peer = peers::find(peers::CONSUL);
    let (_process, consul) = start_consul(&peer).await;
    let builder = timeouts::ensemble(1);
    let harness = Harness::with(builder, |_, settings| settings.dns.addr = Some(Address::loopback(0))).await;
    let mut quorate = Server { http: harness.http(1), dns: Dns(harness.address(1, "dns")), default_address: None };
    quorate.put("service/register", &json!({"Name": "host"})).await;
    let host = quorate.http.get("/v1/agent/services").await.ok();
    quorate.default_address = host["host"]["Address"].as_str().and_then(|address| address.parse().ok());

    let first = env::var("QUORATE_CONSUL_SEED").map_or(0, |seed| seed.parse().unwrap());
    let (clients, sequences, scripts) = tokio::join!(
        join_all(CLIENTS.map(|client| compare_client(client, &consul, &quorate))),
        join_all((first..first + SEQUENCES).map(|seed| compare_sequence(seed, &consul, &quorate))),
        join_all((first..first + SCRIPTS).map(|seed| probes::compare(seed, &consul, &quorate))),
    );

    let differences: Vec<_> = [clients, sequences, scripts].into_iter().flatten().filter_map(Result::err).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    let [theirs, ours] = [consul.http.get("/v1/agent/self").await.ok(), quorate.http.get("/v1/agent/self").await.ok()];
    for field in ["Datacenter", "Version"] {
        assert_eq!(ours["Config"][field], theirs["Config"][field]);
    }
}

async fn start_consul(peer: &Path) -> (Child, Server) {
    let [http, dns, server, gossip] = [(); 4].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
    let ports = json!({
        "http": http.port(), "dns": dns.port(), "server": server.port(), "serf_lan": gossip.port(), "serf_wan": -1, "grpc": -1,
    });
    let mut command = Command::new(peer.join("bin/consul"));
    command.args(["agent", "-dev", "-bind=127.0.0.1", "-node=agent", "-domain=quorate.internal"]);
    command.arg(format!("-hcl={}", json!({"ports": ports, "disable_update_check": true})));
    let process = command.stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let consul = Server { http: Http::new(http), dns: Dns(dns), default_address: None };
    eventually("Consul to start", async || {
        let reply = consul.http.try_send(Method::GET, "/v1/catalog/services", "").await;
        reply.is_ok_and(|reply| reply.json.get("consul").is_some())
    })
    .await;
    (process, consul)
}

async fn compare_sequence(seed: u64, consul: &Server, quorate: &Server) -> Result<(), String> {
    let mut comparison = Comparison::new(&format!("seed{seed}"), seed, consul, quorate).await;
    let started = Instant::now();
    while comparison.history.len() < STEPS && started.elapsed() < SEQUENCE_TIME_MAX {
        let step = comparison.sequence.next(&comparison.consul.agent("checks").await).await;
        comparison.apply(step).await?;
    }
    println!("seed {seed}: compared {} steps in {:.1?}", comparison.history.len(), started.elapsed());
    Ok(())
}

async fn compare_client((name, client): (&str, Replay), consul: &Server, quorate: &Server) -> Result<(), String> {
    let mut comparison = Comparison::new(name, 0, consul, quorate).await;
    for step in comparison.sequence.replay(client) {
        comparison.apply(step).await?;
    }
    Ok(())
}

/// One sequence on both servers.
struct Comparison<'a> {
    sequence: Sequence,
    consul: Observer<'a>,
    quorate: Observer<'a>,
    history: Vec<String>,
}

impl<'a> Comparison<'a> {
    async fn new(name: &str, seed: u64, consul: &'a Server, quorate: &'a Server) -> Self {
        let sequence = Sequence::new(name, seed, quorate.default_address.is_some()).await;
        let [consul, quorate] = [consul, quorate].map(|server| Observer::new(server, sequence.prefix()));
        Self { sequence, consul, quorate, history: Vec::new() }
    }

    /// Waits until both servers agree on the effect of `step`. The error has all steps up to the difference.
    async fn apply(&mut self, step: Step) -> Result<(), String> {
        self.history.push(step.to_string());
        let failure = |difference| Err(format!("{}\n{difference}", self.history.join("\n")));
        if let Step::Put(route, body) = &step {
            let (theirs, ours) =
                tokio::join!(self.consul.server.put(route, body), self.quorate.server.put(route, body));
            // Consul returns 500 for some invalid requests.
            if ours.status != theirs.status && !(theirs.status == 500 && matches!(ours.status, 400 | 404)) {
                return failure(format!(
                    " Consul: {} {}\nQuorate: {} {}",
                    theirs.status, theirs.text, ours.status, ours.text
                ));
            }
        }
        // Until Consul's probes have seen the step, both servers could agree on the previous state.
        let settled = converge(async || {
            let checks = self.consul.agent("checks").await;
            (!self.sequence.is_settled(&checks)).then(|| format!("Consul's checks contradict their notes: {checks}"))
        });
        settled.and_then(|()| observation::compare(&self.consul, &self.quorate)).await.or_else(failure)
    }
}
