//! Queues with many waiters.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, future::join_all, stream::FuturesUnordered};
use quorate::Client;
use quorate_recipes::{
    Mutex, RwLock, Semaphore,
    lock::{Lock, WaitEvent},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::support::{PATIENCE, Waiter, client, eventually, in_time, member_of, patient_ensemble};

/// Connects a client, and counts the bytes that it receives.
async fn metered(endpoint: &str) -> (Client, Arc<AtomicUsize>) {
    let address = endpoint.trim_start_matches("http://").to_owned();
    let total = Arc::new(AtomicUsize::new(0));
    let counted = total.clone();
    let connect = move || {
        let address = address.clone();
        let counted = counted.clone();
        async move {
            let socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            let (mut from_server, to_server) = socket.into_split();
            let (near, mut far) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while let Ok(length @ 1..) = from_server.read(&mut buffer).await
                    && far.write_all(&buffer[..length]).await.is_ok()
                {
                    counted.fetch_add(length, Relaxed);
                }
            });
            Ok(tokio::io::join(near, to_server))
        }
    };
    (Client::with_connector(connect).session_timeout(PATIENCE).connect().await.unwrap(), total)
}

/// One listing of such a queue has at least 17 KB.
#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn a_contender_receives_few_bytes_however_long_the_queue_is() {
    const WAITERS: usize = 300;
    let ensemble = patient_ensemble(1).await;
    let (client, received) = metered(&ensemble.endpoint(1)).await;
    let mutex = Mutex::new(&client, "/a").unwrap();
    let shared = RwLock::new(&client, "/a").unwrap();
    let semaphore = Semaphore::new(&client, "/b", 8).unwrap();
    let cases: [(Lock, &dyn Fn() -> Lock); 3] = [
        (mutex.lock(), &|| mutex.lock()),
        (mutex.lock(), &|| shared.read()),
        (semaphore.acquire(8), &|| semaphore.acquire(1)),
    ];

    for (case, (first, request)) in cases.into_iter().enumerate() {
        let holder = first.await.unwrap();
        received.store(0, Relaxed);
        let waiters = join_all((0..WAITERS).map(|_| Waiter::of(request()))).await;
        for _ in 0..WAITERS / 4 {
            // Cancelled before the names of its nodes are known.
            drop(request().into_future().now_or_never());
            request().timeout(Duration::ZERO).await.unwrap_err();
        }
        drop(holder);
        join_all(waiters.into_iter().map(async |waiter| waiter.granted().await.0.release().await.unwrap())).await;

        let each = received.load(Relaxed) / WAITERS;
        assert!(each < 4000, "case {case}: {each} bytes for each waiter");
    }
}

#[quorate_testkit::test]
async fn free_permits_are_granted_without_waiting_for_the_first_waiter() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let semaphore = Semaphore::new(&client, "/a", 3).unwrap();
    let holder = semaphore.acquire(3).await.unwrap();
    // A waiter whose process is paused.
    let paused = "/a/locks/_c_6d4e5121-6c17-8023-8f7b-8922f8b70cae-permit-lock-";
    let paused = client.create(paused).ephemeral().sequential().parents().await.unwrap();
    let waiter = || Waiter::of(semaphore.acquire(1));
    let second = waiter().await;
    let third = waiter().await;
    let fourth = waiter().await;

    drop(holder);

    let _granted = (second.granted().await, third.granted().await);
    assert!(semaphore.try_acquire(1).await.unwrap().is_none() && !fourth.task.is_finished());
    client.delete(&paused.path).await.unwrap();
    let _granted = fourth.granted().await;
}

#[quorate_testkit::test]
async fn a_new_request_does_not_pass_a_waiter_that_may_need_all_permits() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let paused = client.create("/a/locks/large-lock-").ephemeral().sequential().parents().await.unwrap();

    let small = Waiter::of(Semaphore::new(&client, "/a", 8).unwrap().acquire(1)).await;

    client.delete(&paused.path).await.unwrap();
    let _granted = small.granted().await;
}

#[quorate_testkit::test]
async fn contenders_do_not_list_the_other_children_of_their_path() {
    let ensemble = patient_ensemble(1).await;
    let (client, received) = metered(&ensemble.endpoint(1)).await;
    (0..500).fold(client.txn().create("/a", ""), |txn, nth| txn.create(format!("/a/{nth:050}"), "")).await.unwrap();
    received.store(0, Relaxed);
    let holder = Mutex::new(&client, "/a").unwrap().lock().await.unwrap();
    let second = Waiter::queued(&client, "/a").await;
    let mut third = Waiter::queued(&client, "/a").await;
    assert!(received.load(Relaxed) < 500 * 50);

    second.task.abort();
    assert_eq!(in_time(third.events.recv()).await, Some(WaitEvent::Queued { position: 1 }));
    drop(holder);
    let _granted = third.granted().await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn queued_waiters_keep_their_order_through_a_failover() {
    grant_in_order(300).await;
}

#[quorate_testkit::test]
#[ignore = "slow"]
async fn ten_thousand_waiters_are_granted_in_order_through_a_failover() {
    grant_in_order(10_000).await;
}

/// Kills the leader after a third of the grants, and the client's member after two thirds.
async fn grant_in_order(count: usize) {
    let mut ensemble = patient_ensemble(3).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, "/a").unwrap();
    let epoch = client.epoch();
    let mut guard = mutex.lock().await.unwrap();
    let mut waiters: FuturesUnordered<_> = (0..count).map(|_| tokio::spawn(mutex.lock().into_future())).collect();
    let nodes = async || client.exists("/a").await.ok().flatten().map(|stat| stat.num_children as usize);
    eventually("all are queued", async || nodes().await == Some(count + 1)).await;
    let joined = client.exists("/a").await.unwrap().unwrap().pzxid;

    for nth in 0..count {
        if nth == count / 3 {
            assert_eq!(client.epoch(), epoch, "the client has reconnected");
            let leader = ensemble.leader().await.unwrap();
            ensemble.kill(leader);
            ensemble.restart(leader).await.unwrap();
        } else if nth == 2 * count / 3 {
            ensemble.ready().await.unwrap();
            let member = member_of(&ensemble, &client).await;
            ensemble.kill(member);
        }
        let previous = guard.token();
        drop(guard);
        guard = in_time(waiters.next()).await.unwrap().unwrap().unwrap();
        assert!(previous < guard.token() && guard.token().get() <= joined, "waiter {nth} lost its position");
    }
}
