//! A healthy server behind a link on which heartbeats wait for other traffic.

use std::time::Duration;

use futures_util::{StreamExt as _, future::try_join_all};
use quorate::Client;
use quorate_sidecar::testing::{TestEnsemble, free_port};
use quorate_testkit::{
    proxy::{Link, Proxy},
    wait::soon,
};

const LARGE: usize = 1_000_000;

/// Runs `transfer` on `count` nodes concurrently, over 5 Mbit/s, and asserts that the session has not moved.
async fn assert_stays(count: usize, bytes: usize, transfer: impl AsyncFn(&Client, &str) -> quorate::Result<()>) {
    let ensemble = TestEnsemble::builder().members(1).tick(Duration::from_secs(60)).start().await.unwrap();
    let near = Client::builder(ensemble.endpoint(1)).connect().await.unwrap();
    let paths: Vec<_> = (0..count).map(|nth| format!("/{nth}")).collect();
    try_join_all(paths.iter().map(|path| near.create(path).data(vec![0; bytes]).into_future())).await.unwrap();
    let link = Link::with_buffers(4, 4096);
    link.change(|faults| faults.bits_per_second = Some(5_000_000));
    let target = ensemble.endpoint(1).replace("http://", "");
    let proxy = Proxy::start(&format!("127.0.0.1:{}", free_port()), &target, link).await.unwrap();
    let far = Client::builder(proxy.address().to_string()).session_timeout(Duration::from_secs(60));
    let far = far.connect().await.unwrap();
    let mut states = far.states();

    tokio::select! {
        change = states.next() => panic!("{change:?}"),
        done = soon("the transfer", try_join_all(paths.iter().map(|path| transfer(&far, path)))) => drop(done.unwrap()),
    }
}

#[quorate_testkit::test]
async fn session_stays_while_one_large_reply_arrives() {
    assert_stays(1, LARGE, async |client, path| client.get(path).await.map(drop)).await;
}

#[quorate_testkit::test]
async fn session_stays_while_many_small_replies_arrive() {
    assert_stays(500, LARGE / 400, async |client, path| client.get(path).await.map(drop)).await;
}

#[quorate_testkit::test]
async fn session_stays_while_a_write_and_a_large_reply_arrive_together() {
    let transfer = async |client: &Client, path: &str| {
        tokio::try_join!(client.create("/small").into_future(), client.get(path).into_future()).map(drop)
    };
    assert_stays(1, LARGE, transfer).await;
}

#[quorate_testkit::test]
async fn session_stays_during_a_large_upload() {
    assert_stays(1, 0, async |client, path| client.set(path, vec![0; LARGE]).await.map(drop)).await;
}
