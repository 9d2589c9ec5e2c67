//! A real nginx, registered by a file, as Rust, Spring and HTTP callers see it.

use std::{fs, net::SocketAddr, path::Path, process::Command};

use anyhow::{Result, ensure};
use quorate_integration::{
    cluster::{Options, free_address, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect},
    peers,
};
use quorate_recipes::Discovery;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    program::{PATIENCE, Program},
    spring::ask,
};

/// Starts a server that responds with its name.
fn nginx(peer: &Path, directory: &Path, name: &str, address: SocketAddr) -> Result<Program> {
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {name}.tmp;"));
    let configuration = format!(
        "daemon off; master_process off; pid {name}.pid; events {{}}
         http {{ access_log off; {} server {{ listen {address}; return 200 {name}; }} }}",
        temporary.concat()
    );
    fs::write(directory.join(format!("{name}.conf")), configuration)?;
    let mut command = Command::new(peer.join("bin/nginx"));
    // The default group may not exist. Unless the test runs as root, nginx ignores this directive.
    command.args(["-g", "user root root;"]);
    command.args(["-e", "stderr", "-c", &format!("{name}.conf"), "-p"]).arg(directory);
    Program::start("nginx", command)
}

#[test]
fn a_stopped_nginx_disappears_for_all_callers_and_returns() {
    let peer = peers::find(peers::NGINX);
    let spring = peers::find(peers::ORDERS);
    let directory = TempDir::with_prefix("quorate-nginx-").unwrap();
    let directory = directory.path();
    let [a, b, orders] = [(); 3].map(|()| free_address());
    for (id, address) in [("a", a), ("b", b)] {
        let port = address.port();
        let file = format!(
            "service = 'payments'\nid = '{id}'\naddress = '127.0.0.1'\nport = {port}\nchecks = [{{ http = '/' }}]"
        );
        fs::write(directory.join(format!("{id}.toml")), file).unwrap();
    }
    let arguments = vec![format!("--services-dir={}", directory.display())];

    on_processes(Options { members: 1, http: true, arguments, ..Options::default() }, async |cluster| {
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        let gateway = cluster.http_address(1);
        let view = Discovery::spring(&client).service("payments").watch().await?;
        let first = nginx(&peer, directory, "a", a)?;
        let _second = nginx(&peer, directory, "b", b)?;
        let mut command = Command::new("java");
        command
            .args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-jar"])
            .arg(spring.join("orders.jar"));
        command.arg(format!("--spring.cloud.zookeeper.connect-string={}", cluster.zookeeper_addresses()));
        command.arg(format!("--server.port={}", orders.port())).arg("--logging.level.root=off");
        command.arg("--spring.cloud.loadbalancer.cache.enabled=false");
        let _orders = Program::start("orders", command)?;
        Discovery::spring(&client).service("orders").watch().await?.wait_for(1, PATIENCE).await?;

        let seen = async || {
            let rust: String = view.instances().iter().map(|instance| instance.id()).collect();
            let listed: Value = serde_json::from_str(&ask(gateway, "GET /api/v1/instances?at=payments").await?)?;
            let listed = listed["instances"].as_array().into_iter().flatten();
            let http: String = listed.filter_map(|instance| instance["id"].as_str()).collect();
            // Spring calls the instances in turn, and fails if it picks a stopped one.
            let mut called = Vec::new();
            for _ in 0..4 {
                called.push(ask(orders, "GET /call").await?);
            }
            called.sort();
            called.dedup();
            anyhow::Ok([rust, http, called.concat()])
        };
        let all_see = async |expected: &str| {
            eventually(format!("all callers see {expected}"), SOON, async || match seen().await {
                Ok(seen) if seen == [expected; 3] => Ok(()),
                other => Err(format!("{other:?}")),
            })
            .await
        };

        all_see("ab").await?;
        first.terminate()?;
        first.succeeds().await?;
        all_see("b").await?;
        let reason = view.all()[0].failed_checks().map(str::to_owned);
        ensure!(reason.as_ref().is_some_and(|reason| reason.contains(": connection refused;")), "{reason:?}");

        let _first = nginx(&peer, directory, "a", a)?;
        all_see("ab").await?;
        close(client).await
    });
}
