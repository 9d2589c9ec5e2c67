//! Clients that get their streams from a connector, against a real member.

use std::{
    io,
    pin::Pin,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate::{Admin, Client, Error, SessionState};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::{timeouts, wait::PATIENCE};
use tokio::{io::DuplexStream, net::TcpStream};

type Connecting = Pin<Box<dyn Future<Output = io::Result<DuplexStream>> + Send>>;

/// Starts one member. The default tick would limit sessions to 2 s, which a pause of a busy machine can exceed.
async fn start() -> TestEnsemble {
    timeouts::ensemble(1).start().await.unwrap()
}

/// Returns in-memory streams that are relayed to the first member, or an error while `is_open` is false.
fn relay(ensemble: &TestEnsemble, is_open: Arc<AtomicBool>) -> impl Fn() -> Connecting + use<> {
    let address = ensemble.endpoint(1).replace("http://", "");
    move || {
        let address = address.clone();
        let is_open = is_open.load(Ordering::Relaxed);
        Box::pin(async move {
            if !is_open {
                return Err(io::Error::other("the tunnel is down"));
            }
            let mut member = TcpStream::connect(address).await?;
            let (client, mut server) = tokio::io::duplex(64 * 1024);
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut server, &mut member).await });
            Ok(client)
        })
    }
}

#[quorate_testkit::test]
async fn client_and_admin_use_the_connector_and_the_session_survives_a_restart() {
    let mut ensemble = start().await;
    let connector = || relay(&ensemble, Arc::new(true.into()));
    let admin = Admin::with_connector(connector());
    let client = Client::with_connector(connector()).follow_members(true).await.unwrap();
    let owner = client.create("/a").ephemeral().await.unwrap().stat.ephemeral_owner;

    ensemble.kill(1);
    ensemble.restart(1).await.unwrap();

    assert_eq!(client.get("/a").await.unwrap().stat.ephemeral_owner, owner);
    for admin in [admin, client.admin()] {
        assert_eq!(admin.endpoints(), ["custom connector"]);
        assert_eq!(admin.sessions().await.unwrap().first().map(|session| session.id), owner);
    }
}

#[quorate_testkit::test]
async fn client_built_during_an_outage_connects_in_the_background() {
    let ensemble = start().await;
    let is_open = Arc::new(AtomicBool::new(false));
    let client = Client::with_connector(relay(&ensemble, is_open.clone())).build().unwrap();

    let error = loop {
        match client.ready(Duration::from_millis(20)).await.unwrap_err() {
            // The first attempt has not finished yet.
            Error::Timeout { .. } => {}
            error => break error.to_string(),
        }
    };
    assert!(error.contains("custom connector: cannot attach a session: the tunnel is down"), "{error}");
    let error = client.admin().members().await.unwrap_err().to_string();
    assert!(error.contains("custom connector: get members request failed: the tunnel is down"), "{error}");
    assert_eq!(client.state(), SessionState::Connecting);

    let (created, ()) =
        tokio::join!(biased; client.create("/queued"), async { is_open.store(true, Ordering::Relaxed) });
    assert_eq!(created.unwrap().path, "/queued");
}

#[quorate_testkit::test]
async fn client_with_a_connector_can_run_entirely_on_the_callers_runtime() {
    let ensemble = start().await;
    let builder = Client::with_connector(relay(&ensemble, Arc::new(true.into())));
    let client = builder.runtime(tokio::runtime::Handle::current()).await.unwrap();
    client.create("/a").ephemeral().await.unwrap();
    let observer = Client::builder(ensemble.endpoints()).await.unwrap();

    drop(client);

    observer.within(PATIENCE, observer.watch("/a").once_deleted()).await.unwrap().unwrap();
}

/// Runs itself in a child process, because a test cannot safely change its own environment.
#[quorate_testkit::test(real_time = "starts a child process")]
async fn connector_ignores_the_environment_but_uses_an_explicit_token() {
    let missing = "/nonexistent/quorate-test";
    if std::env::var("QUORATE_TOKEN_FILE").as_deref() != Ok(missing) {
        let child = Command::new(std::env::current_exe().unwrap())
            .arg("connector_ignores_the_environment")
            .envs(["QUORATE_TOKEN_FILE", "QUORATE_TLS_CA", "QUORATE_TLS_CERT"].map(|name| (name, missing)))
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&child.stdout).contains("1 passed"), "{child:?}");
        return;
    }
    let ensemble = start().await;
    let connector = || relay(&ensemble, Arc::new(true.into()));

    let client = Client::with_connector(connector()).connect_within(PATIENCE).await.unwrap();
    client.admin().status().await.unwrap();
    Admin::with_connector(connector()).status().await.unwrap();

    for admin in [Admin::new(ensemble.endpoints()).unwrap(), Admin::with_connector(connector()).token_file(missing)] {
        let error = admin.status().await.unwrap_err();
        assert!(matches!(&error, Error::NotPermitted { message } if message.contains(missing)), "{error}");
    }
}
