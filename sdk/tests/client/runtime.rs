//! The client works independently of the application's runtime, and only needs to be dropped or closed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    task::{Context, Poll, Wake, Waker},
    thread,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, future::try_join_all};
use quorate::{Client, DataEvent, Error, SessionState};
use quorate_proto::v1::request::Op;
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::timeouts;
use tokio::runtime::{Builder, Runtime};

use crate::peer::{PATIENCE, Peer};

/// Starts an ensemble with long session timeouts on its own runtime.
fn ensemble() -> (Runtime, TestEnsemble) {
    let members = Runtime::new().unwrap();
    let ensemble = timeouts::ensemble(1);
    let ensemble = members.block_on(ensemble.start()).unwrap();
    (members, ensemble)
}

fn current_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Blocks the thread until a heartbeat has renewed the lease.
fn compute_until_the_lease_grows(client: &Client) {
    let session = client.session().unwrap();
    let before = session.lease_until();
    let begun = Instant::now();
    while session.lease_until() == before {
        assert!(begun.elapsed() < PATIENCE, "no heartbeat was answered while the application computed");
        thread::park_timeout(Duration::from_millis(1));
    }
}

#[quorate_testkit::test]
fn session_stays_alive_while_the_application_blocks_its_runtime() {
    let (_members, ensemble) = ensemble();

    current_thread().block_on(async {
        let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
        compute_until_the_lease_grows(&client);
        // The same holds for a task that is spawned through the client.
        let other = client.clone();
        client.spawn(async move { compute_until_the_lease_grows(&other) }).await.unwrap();
    });
}

#[quorate_testkit::test]
fn calls_are_sent_and_answered_while_their_task_blocks_its_runtime() {
    let (_members, ensemble) = ensemble();
    let service = current_thread();
    let client = service.block_on(Client::builder(ensemble.endpoints()).connect()).unwrap();

    let blocks = service.spawn(async move {
        for _ in 0..10 {
            // Concurrent calls are woken together, and their total exceeds Tokio's cooperative budget.
            let calls = try_join_all((0..16).map(|_| client.get("/").into_future()));
            block_on(calls).unwrap();
        }
    });

    service.block_on(blocks).unwrap();
}

/// A minimal executor that is independent of Tokio.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct ChannelWaker(mpsc::Sender<()>);
    impl Wake for ChannelWaker {
        fn wake(self: Arc<Self>) {
            _ = self.0.send(());
        }
    }
    let (tell, told) = mpsc::channel();
    let waker = Waker::from(Arc::new(ChannelWaker(tell)));
    let mut future = std::pin::pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => told.recv_timeout(PATIENCE).expect("the future is woken"),
        }
    }
}

#[quorate_testkit::test]
fn spawn_uses_the_callers_runtime_and_also_works_outside_one() {
    let (_members, ensemble) = ensemble();
    let client = Client::builder(ensemble.endpoints()).build().unwrap();
    let service = current_thread();
    service.block_on(client.ready(PATIENCE)).unwrap();

    let around = service.block_on(async { client.spawn(async { thread::current().id() }).await }).unwrap();
    assert_eq!(around, thread::current().id());

    let tasks: Vec<_> = (0..16)
        .map(|_| {
            let client = client.clone();
            // There are more tasks than threads.
            client.clone().spawn(async move { compute_until_the_lease_grows(&client) })
        })
        .collect();
    for task in tasks {
        service.block_on(task).unwrap();
    }
}

#[quorate_testkit::test]
fn a_client_outlives_the_runtime_it_was_made_in() {
    let (_members, ensemble) = ensemble();
    let first = Runtime::new().unwrap();
    let client = first.block_on(Client::builder(ensemble.endpoints()).connect()).unwrap();
    let session = client.session().unwrap().id();

    drop(first);

    current_thread().block_on(client.get("/").into_future()).unwrap();
    assert_eq!(client.state(), SessionState::Connected { session });
}

#[quorate_testkit::test]
fn a_client_works_in_runtimes_without_timers_and_with_paused_time() {
    let (_members, ensemble) = ensemble();
    let bare = Builder::new_current_thread().build().unwrap();
    let paused = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();

    for runtime in [bare, paused] {
        runtime.block_on(async {
            let client = Client::builder(ensemble.endpoints()).create_chroot(true).namespace("app");
            let client = client.request_timeout(PATIENCE).connect().await.unwrap();
            let mut color = client.watch("/color").data();
            assert_eq!(color.next().await.unwrap().unwrap(), DataEvent::Absent);
            client.create("/color").protected().ephemeral().await.unwrap();
            client.retry(async || client.sync("/").await).await.unwrap();
            let waited = client.within(PATIENCE, client.sleep(Duration::from_millis(1))).await;
            assert_eq!(waited, Some(()));
            client.admin().status().await.unwrap();
            for (member, status) in client.admin().status_of_each().await {
                assert!(status.is_ok(), "{member}: {status:?}");
            }
            let drained = client.close(PATIENCE).await.unwrap();
            assert!(drained.is_complete(), "{drained:?}");
        });
    }
}

#[quorate_testkit::test]
fn client_closes_when_its_configured_runtime_shuts_down() {
    let (_members, ensemble) = ensemble();
    let named = Runtime::new().unwrap();
    let client = Client::builder(ensemble.endpoints()).runtime(named.handle().clone());
    let client = named.block_on(client.connect()).unwrap();
    let session = client.session().unwrap();

    drop(named);

    assert_eq!(client.state(), SessionState::Closed);
    assert!(!session.is_live());
    let answer = current_thread().block_on(client.get("/").into_future());
    assert!(matches!(answer, Err(Error::Closed)), "{answer:?}");
}

#[quorate_testkit::test]
fn call_times_out_when_the_configured_runtime_is_not_driven() {
    let (_members, ensemble) = ensemble();
    let named = current_thread();
    let client = Client::builder(ensemble.endpoints()).runtime(named.handle().clone());
    let client = named.block_on(client.request_timeout(Duration::from_millis(100)).connect()).unwrap();

    let service = current_thread();
    let answer = service.block_on(client.get("/").into_future());
    assert!(matches!(answer, Err(Error::Timeout { ambiguous: false, .. })), "{answer:?}");
    let drained = service.block_on(client.clone().close(Duration::from_millis(100))).unwrap();

    assert!(!drained.session_closed);
    assert_eq!(client.state(), SessionState::Closed);
}

#[quorate_testkit::test]
fn dropping_a_client_deletes_its_ephemerals_before_the_session_timeout() {
    let (members, ensemble) = ensemble();
    let other = members.block_on(Client::builder(ensemble.endpoints()).connect()).unwrap();
    let hold = async |path: &str| {
        let client = Client::builder(ensemble.endpoints()).session_timeout(PATIENCE).connect().await.unwrap();
        client.create(path).ephemeral().await.unwrap();
        client
    };

    for service in [current_thread(), Runtime::new().unwrap()] {
        service.block_on(async { drop(hold("/in-async-code").await) });
        let outside = service.block_on(hold("/outside"));
        let in_a_task = service.block_on(hold("/in-a-task"));
        service.spawn(async move {
            std::future::pending::<()>().await;
            drop(in_a_task);
        });
        drop(outside);
        drop(service);

        let begun = Instant::now();
        for path in ["/in-async-code", "/outside", "/in-a-task"] {
            while members.block_on(other.exists(path).into_future()).unwrap().is_some() {
                assert!(begun.elapsed() < PATIENCE / 2, "{path} was not deleted promptly");
            }
        }
    }
}

#[quorate_testkit::test]
fn dropping_the_last_handle_waits_a_limited_time_for_the_session_to_close() {
    let members = Runtime::new().unwrap();
    let mut peer = members.block_on(Peer::start());
    let closed = Arc::new(AtomicBool::new(false));

    let (client, mut conn) = members.block_on(peer.opened(peer.client().close_timeout(PATIENCE)));
    let answering = members.spawn({
        let closed = closed.clone();
        async move {
            let close = conn.request().await;
            assert!(matches!(close.op, Some(Op::Close(_))), "{close:?}");
            closed.store(true, Ordering::Release);
            conn.done(&close).await;
            conn.ended().await;
        }
    });
    drop(client);
    assert!(closed.load(Ordering::Acquire), "the drop returned before the session was closed");
    members.block_on(answering).unwrap();

    // This member never answers the close request.
    let (client, _conn) = members.block_on(peer.opened(peer.client().close_timeout(Duration::MAX)));
    let (dropped, told) = mpsc::channel();
    thread::spawn(move || {
        drop(client);
        let _ = dropped.send(());
    });
    told.recv_timeout(PATIENCE).expect("the drop returns");
}
