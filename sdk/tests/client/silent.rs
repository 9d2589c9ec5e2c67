//! Endpoints that never respond, next to one that does.

use std::time::Duration;

use quorate::{Client, SessionState};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::{
    silent::Silent,
    timeouts,
    wait::{eventually, soon},
};

const HOUR: Duration = Duration::from_secs(3600);

fn with_silent(silent: &[Silent], endpoint: String) -> Vec<String> {
    silent.iter().map(|silent| silent.address().to_string()).chain([endpoint]).collect()
}

#[quorate_testkit::test(real_time = "needs a full listen backlog")]
async fn session_opens_without_waiting_for_silent_endpoints() {
    let ensemble = TestEnsemble::start(1).await.unwrap();
    let silent = [Silent::dropping("127.0.0.1:0"), Silent::accepting("127.0.0.1:0")];
    let endpoints = with_silent(&silent, ensemble.endpoint(1));

    // The order of the endpoints is random.
    for _ in 0..10 {
        let builder = Client::builder(&endpoints).session_timeout(HOUR).connect_timeout(HOUR);
        soon("a session", builder.connect()).await.unwrap();
    }
}

/// The member refuses connections while it restarts. Each silent endpoint could use a third of the lease.
#[quorate_testkit::test(real_time = "needs a full listen backlog")]
async fn session_resumes_at_a_restarted_member_while_the_other_endpoints_are_silent() {
    let mut ensemble = timeouts::ensemble(1).start().await.unwrap();
    let silent = [(); 3].map(|()| [Silent::dropping("127.0.0.1:0"), Silent::accepting("127.0.0.1:0")]);
    let endpoints = with_silent(silent.as_flattened(), ensemble.endpoint(1));
    let builder = Client::builder(endpoints).session_timeout(Duration::from_secs(30)).connect_timeout(HOUR);
    let client = soon("a session", builder.connect()).await.unwrap();
    client.create("/held").ephemeral().await.unwrap();
    let connected = client.state();

    ensemble.kill(1);
    eventually("the session is suspended", async || matches!(client.state(), SessionState::Suspended { .. })).await;
    ensemble.restart(1).await.unwrap();

    assert!(soon("a response", client.exists("/held").into_future()).await.unwrap().is_some());
    assert_eq!(client.state(), connected);
}
