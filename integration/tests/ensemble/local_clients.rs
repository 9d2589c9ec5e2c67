//! With TLS, a local client needs a token, access to a private socket, or a rule of the access policy.

use std::fs;

use anyhow::{Context, Result, bail, ensure};
use quorate::{Admin, Client, Error};
use quorate_integration::{
    admin,
    cluster::{Cluster, Options, on_processes, run_until_exit},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::close,
    pki::{Pki, admit_local},
};
use quorate_proto::v1::{StatusRequest, admin_client::AdminClient};
use quorate_testkit::zookeeper::{self, get_data};
use quorate_wire::{ErrorCode, Request};
use serde_json::json;

use crate::{observer_processes::words, tls::by_tls};

fn options(members: u8) -> Options {
    Options { members, tick_ms: 2_000, http: true, sockets: true, ..Options::default() }
}

async fn restart(cluster: &mut Cluster, pki: &Pki, flags: &str) -> Result<()> {
    cluster.kill_all().await?;
    cluster.set_arguments([pki.member_arguments(), words(flags)].concat());
    cluster.start_all().await?;
    cluster.all_ready().await
}

async fn operator(cluster: &Cluster, pki: &Pki) -> Result<Admin> {
    Ok(Admin::new(by_tls(cluster))?.tls(pki.issue("operator").await?))
}

fn socket(cluster: &Cluster) -> String {
    format!("unix://{}", cluster.socket(1).display())
}

fn denial<T>(result: Result<T, Error>) -> Result<String> {
    match result {
        Err(Error::NotPermitted { message, .. }) => Ok(message),
        Err(error) => bail!("the request was not denied, but failed: {error}"),
        Ok(_) => bail!("the request was allowed"),
    }
}

async fn four_letter_word(cluster: &Cluster, word: &str) -> Result<String> {
    let mut connection = zookeeper::Raw::try_connect(cluster.zookeeper_address(1)).await?;
    connection.send(word.as_bytes()).await;
    Ok(String::from_utf8(connection.rest().await)?)
}

/// The statuses of the routes that need credentials, for a plaintext caller with this token.
async fn statuses(cluster: &Cluster, token: Option<&str>) -> Result<[u16; 3]> {
    let [http, admin] = [cluster.http_address(1), cluster.admin_address(1)];
    let mut statuses = [0; 3];
    let routes = [(http, "/api/v1/services"), (http, "/v1/catalog/services"), (admin, "/api/v1/status")];
    for (status, (address, route)) in statuses.iter_mut().zip(routes) {
        *status = admin::send(address, "GET", route, token, "").await?.0;
    }
    Ok(statuses)
}

#[test]
fn local_client_is_denied_until_the_rule_in_the_denial_is_applied() {
    on_processes(options(1), async |cluster| {
        let pki = Pki::new().await?;
        restart(cluster, &pki, "--four-letter-words=*").await?;
        let operator = operator(cluster, &pki).await?;
        let endpoints = [cluster.endpoint(1), socket(cluster)];
        let mut zookeeper = zookeeper::Client::open(&cluster.zookeeper_address(1).to_string()).await;
        let can_write = format!(
            "access can local write /a --endpoint {} --tls-ca {} --tls-cert {} --tls-key {}",
            by_tls(cluster)[0],
            pki.path("ca.pem").display(),
            pki.path("operator.pem").display(),
            pki.path("operator-key.pem").display()
        );

        let mut message = String::new();
        for endpoint in &endpoints {
            denial(Admin::new(endpoint)?.status().await)?;
            message = denial(Client::builder(endpoint).connect().await)?;
        }
        let rule = message.split('`').nth(1).context("the denial has no rule")?;
        ensure!(statuses(cluster, None).await? == [401; 3]);
        ensure!(admin::get(cluster.admin_address(1), "/metrics").await?.1.contains("who = "));
        ensure!(zookeeper.ask(get_data("/", false)).await == Err(ErrorCode::NO_AUTH));
        ensure!(zookeeper.create("/a", "", 0).await == Err(ErrorCode::NO_AUTH));
        ensure!(four_letter_word(cluster, "conf").await?.contains("is not executed"));
        ensure!(four_letter_word(cluster, "conf").await?.contains(rule));
        ensure!(four_letter_word(cluster, "ruok").await? == "imok");
        ensure!(!run_until_exit(words(&can_write)).await?.status.success());
        let is_logged = async || cluster.log(1).find("rejected a ZooKeeper client").context("not yet");
        eventually("the log has the reason for the ZooKeeper client", SOON, is_logged).await?;

        for mode in ["off", "trial", "on"] {
            operator.set_access(&format!("mode = '{mode}'\n{rule}"), None).await?;
            for endpoint in &endpoints {
                let client = Client::builder(endpoint).connect().await?;
                client.set("/", mode).await?;
                close(client).await?;
                ensure!(denial(Admin::new(endpoint)?.issue_token("web").await)?.contains("access"));
            }
            ensure!(statuses(cluster, None).await? == [200; 3]);
            ensure!(zookeeper.ask(get_data("/", false)).await.is_ok());
            ensure!(four_letter_word(cluster, "conf").await?.contains("clientPort"));
            ensure!(run_until_exit(words(&can_write)).await?.status.success());
        }
        Ok(())
    });
}

#[test]
fn rule_in_the_denial_grants_no_node_under_an_enforced_policy() {
    on_processes(options(1), async |cluster| {
        let pki = Pki::new().await?;
        restart(cluster, &pki, "").await?;
        let operator = operator(cluster, &pki).await?;
        operator.set_access("mode = 'on'", None).await?;
        let message = denial(Client::builder(cluster.endpoints()).connect().await)?;
        let rule = message.split('`').nth(1).context("the denial has no rule")?;

        operator.set_access(&format!("mode = 'on'\n{rule}"), None).await?;

        let client = Client::builder(cluster.endpoints()).connect().await?;
        ensure!(matches!(client.get("/config").await, Err(Error::NoAuth { .. })));
        ensure!(matches!(client.create("/a").await, Err(Error::NoAuth { .. })));
        close(client).await
    });
}

#[test]
fn removing_the_rule_disconnects_the_clients_that_it_admitted() {
    on_processes(options(1), async |cluster| {
        let pki = Pki::new().await?;
        admit_local(cluster, &[]).await?;
        restart(cluster, &pki, "").await?;
        let operator = operator(cluster, &pki).await?;
        let client = Client::builder(cluster.endpoints()).connect().await?;
        let mut zookeeper = zookeeper::Client::open(&cluster.zookeeper_address(1).to_string()).await;
        zookeeper.create_empty("/a").await;

        operator.set_access("mode = 'off'", None).await?;

        zookeeper.ended().await;
        eventually("no session is connected", SOON, async || {
            let sessions = operator.sessions().await?;
            ensure!(sessions.iter().all(|session| !session.connected_here), "{sessions:?}");
            Ok(())
        })
        .await?;
        client.abandon();
        Ok(())
    });
}

#[test]
fn token_and_private_socket_admit_a_client_but_do_not_make_it_an_operator() {
    on_processes(options(1), async |cluster| {
        let pki = Pki::new().await?;
        restart(cluster, &pki, "--client-socket-mode 660").await?;
        let token = operator(cluster, &pki).await?.issue_token("web").await?;

        close(Client::builder(socket(cluster)).connect().await?).await?;
        close(Client::builder(cluster.endpoints()).token(token.clone()).connect().await?).await?;
        ensure!(statuses(cluster, Some(&token)).await? == [200; 3]);
        let mut zookeeper = zookeeper::Client::open(&cluster.zookeeper_address(1).to_string()).await;
        ensure!(zookeeper.ask(zookeeper::auth("digest", "invented:user")).await.is_ok());
        ensure!(zookeeper.create("/a", "", 0).await == Err(ErrorCode::NO_AUTH));
        ensure!(
            zookeeper.ask(Request::Auth { scheme: "token".into(), credential: token.clone().into() }).await.is_ok()
        );
        zookeeper.create_empty("/a").await;

        denial(Client::builder(cluster.endpoints()).connect().await)?;
        denial(Client::builder(cluster.endpoints()).auth("digest", "invented:user").connect().await)?;
        for admin in [Admin::new(socket(cluster))?, Admin::new(cluster.endpoints())?.token(token)] {
            ensure!(denial(admin.issue_token("more").await)?.contains("is not an operator"));
        }
        Ok(())
    });
}

#[test]
fn server_that_admits_anonymous_clients_still_reserves_administration() {
    on_processes(options(1), async |cluster| {
        let pki = Pki::new().await?;
        for flag in ["--insecure", "--client-auth optional"] {
            restart(cluster, &pki, flag).await?;

            close(Client::builder(cluster.endpoints()).connect().await?).await?;
            denial(Admin::new(cluster.endpoints())?.set_access("mode = 'off'", None).await)?;
        }
        Ok(())
    });
}

#[test]
fn service_file_needs_no_rule() {
    on_processes(options(1), async |cluster| {
        let pki = Pki::new().await?;
        let services = tempfile::tempdir()?;
        fs::write(services.path().join("web.toml"), "service = 'web'\naddress = '127.0.0.1'\nport = 80\nchecks = []")?;
        restart(cluster, &pki, &format!("--services-dir {}", services.path().display())).await?;
        let client = Client::builder(by_tls(cluster)).tls(pki.issue("web").await?).connect().await?;

        eventually("the instance is registered", SOON, async || {
            ensure!(client.children("/services/web").await?.names.len() == 1);
            Ok(())
        })
        .await?;
        close(client).await
    });
}

/// An empty replica lacks the rule, so its denial must not be final.
#[test]
fn server_that_is_not_ready_lets_a_local_client_retry() {
    on_processes(options(3), async |cluster| {
        let pki = Pki::new().await?;
        admit_local(cluster, &[]).await?;
        cluster.kill_all().await?;
        cluster.wipe(1).await?;
        cluster.set_arguments(pki.member_arguments());
        cluster.start(1).await?;
        cluster.started(1).await?;

        let status = AdminClient::connect(cluster.endpoint(1)).await?.status(StatusRequest {}).await;
        ensure!(status.as_ref().is_err_and(|status| status.code() == tonic::Code::Unavailable), "{status:?}");
        ensure!(admin::get(cluster.http_address(1), "/api/v1/services").await?.0 == 503);

        cluster.start_all().await?;
        cluster.all_ready().await?;
        close(Client::builder(cluster.endpoint(1)).connect().await?).await
    });
}

#[test]
fn admitted_consul_client_registers_without_a_quorum() {
    on_processes(options(3), async |cluster| {
        let pki = Pki::new().await?;
        admit_local(cluster, &[]).await?;
        restart(cluster, &pki, "").await?;
        cluster.kill(2).await?;
        cluster.kill(3).await?;
        eventually("the quorum is lost", SOON, async || {
            ensure!(!cluster.status(1).await?.ready);
            Ok(())
        })
        .await?;

        let service = json!({ "Name": "web", "Address": "127.0.0.1", "Port": 80 }).to_string();
        let response =
            admin::send(cluster.http_address(1), "PUT", "/v1/agent/service/register", None, &service).await?;

        ensure!(response.0 == 200, "{response:?}");
        Ok(())
    });
}
