//! What locks cost the ensemble: commits, requests and nodes.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::join_all, stream};
use quorate::{Acl, Client, CreateMode, Permissions};
use quorate_recipes::{Counter, Error, Mutex, SharedValue};
use quorate_testkit::timeouts;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::support::{builder, children, client, eventually, in_time, patient_ensemble};

/// Returns the result of `work`, and the number of log entries that were committed meanwhile.
async fn commits<T>(client: &Client, work: impl Future<Output = T>) -> (T, u64) {
    let before = client.admin().status().await.unwrap().log_index;
    let result = in_time(work).await;
    (result, client.admin().status().await.unwrap().log_index - before)
}

/// Requests that are sent in sequence can never share a log entry, so one entry also proves one round trip for the
/// writes. Pipelined requests are occasionally split, for example by a heartbeat, so this checks the median.
#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn an_uncontended_lock_takes_one_commit_whether_or_not_its_key_exists() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    client.create("/locks").await.unwrap();

    for (exists, tries) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut counts = Vec::new();
        for key in 0..20 {
            let path = format!("/locks/{exists}-{tries}-{key}");
            if exists {
                client.create(&path).await.unwrap();
            }
            let mutex = Mutex::new(&client, path).unwrap();
            let acquire = async { if tries { mutex.try_lock().await.unwrap() } else { mutex.lock().await.ok() } };
            let (guard, to_acquire) = commits(&client, acquire).await;
            let (released, to_release) = commits(&client, guard.unwrap().release()).await;
            released.unwrap();
            counts.push((to_acquire, to_release));
        }
        counts.sort_unstable();
        assert_eq!(counts[counts.len() / 2], (1, 1), "exists: {exists}, tries: {tries}, {counts:?}");
    }
}

#[quorate_testkit::test]
async fn polling_a_held_lock_writes_nothing_after_the_first_attempt() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, "/locks/polled").unwrap().lock().await.unwrap();
    let poller = Mutex::new(&client, "/locks/polled").unwrap();

    assert!(poller.try_lock().await.unwrap().is_none());
    assert_eq!(children(&client, "/locks/polled").await.len(), 1);
    let (tried, count) = commits(&client, poller.try_lock()).await;
    assert_eq!((tried.unwrap().is_none(), count), (true, 0));

    guard.release().await.unwrap();
    assert!(poller.try_lock().await.unwrap().is_some());
}

#[quorate_testkit::test]
async fn a_client_that_may_not_create_the_key_locks_an_existing_one() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let admin = builder(&ensemble).auth("digest", "admin:secret").connect().await.unwrap();
    admin.create("/locks").acl([Acl::digest(Permissions::ALL, "admin", "secret")]).await.unwrap();
    admin.create("/locks/granted").await.unwrap();

    Mutex::new(&client, "/locks/granted").unwrap().lock().await.unwrap().release().await.unwrap();

    let denied = Mutex::new(&client, "/locks/other").unwrap().lock().await;
    assert!(matches!(denied, Err(quorate_recipes::Error::Client(quorate::Error::NoAuth { .. }))), "{denied:?}");
}

/// The periodic sweep does not run during this test.
#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn empty_keys_do_not_pile_up() {
    const KEYS: usize = 10_500;
    let ensemble = timeouts::ensemble(1).settings(|settings| settings.ensemble.reap_period = Duration::from_secs(3600));
    let ensemble = ensemble.start().await.unwrap();
    let crashed = client(&ensemble).await;
    let client = client(&ensemble).await;
    client.create("/locks").await.unwrap();
    let held = Mutex::new(&client, "/locks/held").unwrap().lock().await.unwrap();

    // Curator's nodes, of a client that never releases.
    let lock_keys = |first: usize| {
        let keys = (first..first + 500).map(|key| format!("/locks/{key}"));
        let lock = |txn: quorate::Txn, key: String| {
            let txn = txn.create(&key, "").mode(CreateMode::Container);
            txn.create(format!("{key}/lock-"), "").mode(CreateMode::EphemeralSequential)
        };
        keys.fold(crashed.txn(), lock).commit()
    };
    stream::iter((0..KEYS).step_by(500)).then(lock_keys).for_each(async |locked| drop(locked.unwrap())).await;
    super::support::expire(&ensemble, &crashed).await;

    let keys = async || client.exists("/locks").await.unwrap().unwrap().num_children;
    eventually("the backlog is deleted", async || keys().await < 10_000).await;
    held.verify().await.unwrap();
}

#[quorate_testkit::test]
async fn concurrent_counter_updates_share_a_commit_and_keep_their_own_results() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let counter = Counter::new(&client, "/count").unwrap();
    // The caller that starts the batch is cancelled.
    drop(counter.add(0).now_or_never());

    let deltas = (0..1000).map(|nth| if nth == 500 { i64::MAX } else { 1 });
    let (mut results, count) = commits(&client, join_all(deltas.map(|delta| counter.add(delta)))).await;

    assert!(matches!(results.remove(500), Err(Error::Overflow { count: 500, .. })));
    assert!(results.into_iter().map(Result::unwrap).eq(1..1000));
    assert!(count < 500, "{count} commits");
    let swaps = join_all([1, 2].map(|new| counter.compare_and_set(999, new))).await;
    assert!(matches!(swaps[..], [Ok(true), Ok(false)]), "{swaps:?}");
}

/// In sequence, the timeouts would take 500 s.
#[quorate_testkit::test]
async fn timeouts_of_concurrent_updates_do_not_add_up() {
    let unreachable = || async { Err::<tokio::io::DuplexStream, _>(std::io::Error::other("the ensemble is down")) };
    let client = Client::with_connector(unreachable).request_timeout(Duration::from_millis(500)).build().unwrap();
    let counter = Counter::new(&client, "/a").unwrap();
    let value = SharedValue::json::<i64>(&client, "/b").unwrap();

    let counted = in_time(join_all((0..1000).map(|_| counter.increment()))).await;
    let updated = in_time(join_all((0..1000).map(|_| value.update(|value| *value += 1)))).await;

    for result in counted.into_iter().chain(updated) {
        assert!(matches!(result, Err(Error::Client(quorate::Error::Timeout { ambiguous: false, .. }))), "{result:?}");
    }
}

/// Connects a client, and records the bytes that it sends.
async fn recorded(endpoint: &str) -> (Client, Arc<parking_lot::Mutex<Vec<u8>>>) {
    let sent = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let address = endpoint.trim_start_matches("http://").to_owned();
    let record = sent.clone();
    let connect = move || {
        let address = address.clone();
        let record = record.clone();
        async move {
            let (from_server, mut to_server) = TcpStream::connect(address).await?.into_split();
            let (near, mut far) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while let Ok(length @ 1..) = far.read(&mut buffer).await {
                    record.lock().extend_from_slice(&buffer[..length]);
                    _ = to_server.write_all(&buffer[..length]).await;
                }
            });
            Ok(tokio::io::join(from_server, near))
        }
    };
    (Client::with_connector(connect).connect().await.unwrap(), sent)
}

#[quorate_testkit::test]
async fn a_counter_sends_the_trace_context_of_a_traced_update_only() {
    const HEADER: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let ensemble = patient_ensemble(1).await;
    let (client, sent) = recorded(&ensemble.endpoint(1)).await;
    let counter = Counter::new(&client, "/count").unwrap();
    let traced_requests = || String::from_utf8_lossy(&std::mem::take(&mut *sent.lock())).matches(HEADER).count();

    quorate::with_traceparent(HEADER, counter.increment()).await.unwrap().unwrap();
    assert!(traced_requests() >= 2, "the read and the write");
    counter.increment().await.unwrap();
    assert_eq!(traced_requests(), 0);

    let both = tokio::join!(biased; counter.increment(), quorate::with_traceparent(HEADER, counter.increment()));
    assert!(matches!(both, (Ok(3), Ok(Ok(4)))), "{both:?}");
    assert!(traced_requests() > 0);
}
