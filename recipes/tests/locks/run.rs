//! `Locks::run`: callers that leave, the reasons why work does not start, nested calls and shutdown.

use std::{
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use axum::{Router, extract::State, routing::post};
use futures_util::StreamExt;
use http::StatusCode;
use quorate::Client;
use quorate_recipes::{
    App, CancellationToken, Election, Instance, LockError, Locks, Mutex, election::LeaderEvent, lock::Interruption,
};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    sync::oneshot,
    task::JoinHandle,
};

use super::support::{PATIENCE, children, client, entries, eventually, in_time, patient_ensemble, zxid};
use crate::logs;

const ROOT: &str = "/locks/run";
const SHORT: Duration = Duration::from_millis(200);

/// Returns locks whose time limits do not pass during a test.
fn patient_locks(client: &Client) -> Locks {
    Locks::new(client, ROOT).unwrap().wait(2 * PATIENCE).run_within(2 * PATIENCE)
}

/// Runs work that does nothing.
async fn attempt(locks: &Locks, key: &str) -> Result<(), LockError> {
    in_time(locks.run(key, |_| async { Ok(()) })).await
}

async fn wait_for_contenders(client: &Client, key: &str, count: usize) {
    let path = format!("{ROOT}/{key}");
    eventually("the queue has the expected length", async || entries(client, &path).await.len() == count).await;
}

/// Work that has started, and waits for the test to supply its result.
struct Work {
    caller: JoinHandle<anyhow::Result<u32>>,
    result: oneshot::Sender<anyhow::Result<u32>>,
}

impl Work {
    async fn start(locks: &Locks, key: &str) -> Self {
        let (start, started) = oneshot::channel();
        let (result, supplied) = oneshot::channel::<anyhow::Result<u32>>();
        let caller = tokio::spawn(locks.run(key, |_| async move {
            start.send(()).unwrap();
            supplied.await?
        }));
        in_time(started).await.unwrap();
        Self { caller, result }
    }

    /// Lets the work return, and checks that the caller receives its result.
    async fn finish(self) {
        self.result.send(Ok(42)).expect("the work is still running");
        assert_eq!(in_time(self.caller).await.unwrap().unwrap(), 42);
    }
}

#[derive(Default)]
struct Order {
    charges: AtomicU32,
    is_paid: AtomicBool,
    bank_responded: CancellationToken,
    handler_dropped: CancellationToken,
}

async fn pay(State((locks, order)): State<(Locks, Arc<Order>)>) -> Result<(), StatusCode> {
    let _handler = order.handler_dropped.clone().drop_guard();
    let payment = locks.run("7", |_| async move {
        if !order.is_paid.load(SeqCst) {
            order.charges.fetch_add(1, SeqCst);
            order.bank_responded.cancelled().await;
            order.is_paid.store(true, SeqCst);
        }
        Ok(())
    });
    payment.await
}

#[quorate_testkit::test]
async fn http_caller_that_disconnects_and_retries_is_charged_once() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let order = Arc::new(Order::default());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = Router::new().route("/pay", post(pay)).with_state((patient_locks(&client), order.clone()));
    tokio::spawn(axum::serve(listener, router).into_future());

    let mut first = TcpStream::connect(address).await.unwrap();
    first.write_all(b"POST /pay HTTP/1.1\r\nhost: orders\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    eventually("the charge is in flight", async || order.charges.load(SeqCst) == 1).await;
    drop(first);
    in_time(order.handler_dropped.cancelled()).await;
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let retry = tokio::spawn(http.post(format!("http://{address}/pay")).send());
    wait_for_contenders(&client, "7", 2).await;
    order.bank_responded.cancel();

    assert_eq!(in_time(retry).await.unwrap().unwrap().status(), StatusCode::OK);
    assert_eq!(order.charges.load(SeqCst), 1);
}

#[quorate_testkit::test]
async fn error_is_logged_if_the_caller_has_left() {
    logs::capture();
    let ensemble = patient_ensemble(1).await;
    let locks = patient_locks(&client(&ensemble).await);
    let work = Work::start(&locks, "abandoned").await;

    work.caller.abort();
    work.caller.await.unwrap_err();
    work.result.send(Err(anyhow::anyhow!("card declined"))).unwrap();

    attempt(&locks, "abandoned").await.unwrap();
    assert_eq!(logs::count(&["/locks/run/abandoned", "card declined"]), 1);
}

#[quorate_testkit::test]
async fn dropped_waiter_leaves_the_queue_and_its_work_never_starts() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let locks = patient_locks(&client);
    let (start, started) = oneshot::channel();
    let holder = Work::start(&locks, "7").await;
    let waiter = tokio::spawn(locks.run("7", |_| async move { anyhow::Ok(start.send(()).is_ok()) }));
    wait_for_contenders(&client, "7", 2).await;

    waiter.abort();

    wait_for_contenders(&client, "7", 1).await;
    holder.finish().await;
    in_time(started).await.unwrap_err();
}

#[quorate_testkit::test]
async fn lock_with_another_holder_is_busy() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let holder = Work::start(&patient_locks(&client), "7").await;

    for wait in [Duration::ZERO, SHORT] {
        let locks = patient_locks(&client).wait(wait);
        // On a slow machine, the wait can pass before the ensemble responds.
        let error = eventually("the ensemble responds in time", async || {
            Some(attempt(&locks, "7").await.unwrap_err())
                .filter(|error| !matches!(error, LockError::Unavailable { .. }))
        })
        .await;

        assert!(matches!(error, LockError::Busy { waited, .. } if waited == wait), "{error:?}");
        assert_eq!(error.status(), StatusCode::CONFLICT);
        eventually("a free lock is granted", async || attempt(&locks, "8").await.is_ok()).await;
        wait_for_contenders(&client, "7", 1).await;
    }
    holder.finish().await;
}

#[quorate_testkit::test]
async fn lock_is_unavailable_if_the_ensemble_does_not_respond() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::builder(format!("http://{}", silent.local_addr().unwrap())).build().unwrap();

    for wait in [Duration::ZERO, SHORT] {
        let error = attempt(&patient_locks(&client).wait(wait), "7").await.unwrap_err();

        assert!(matches!(error, LockError::Unavailable { .. }), "{error:?}");
        assert_eq!(error.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(error.is_retryable() && !error.is_unknown_outcome());
    }
}

#[quorate_testkit::test]
async fn queued_waiter_that_loses_its_connection_reports_unavailable() {
    let mut ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let locks = patient_locks(&client).wait(Duration::from_secs(1));
    let _holder = locks.mutex("7").lock().await.unwrap();
    let began = Instant::now();
    // The waiter cannot time out while it is not polled.
    let waiter = loop {
        let mut waiter = Box::pin(attempt(&locks, "7"));
        tokio::select! {
            biased;
            result = &mut waiter => assert!(result.is_err() && began.elapsed() < PATIENCE, "{result:?}"),
            () = wait_for_contenders(&client, "7", 2) => break waiter,
        }
    };

    ensemble.kill(1);
    eventually("the client is disconnected", async || !client.state().is_connected()).await;

    let result = waiter.await;
    assert!(matches!(result, Err(LockError::Unavailable { .. })), "{result:?}");
}

#[quorate_testkit::test]
async fn failed_release_with_a_wait_of_zero_keeps_the_result_and_is_retried() {
    logs::capture();
    let mut ensemble = patient_ensemble(1).await;
    let locks = patient_locks(&client(&ensemble).await);
    let work = Work::start(&locks.clone().wait(Duration::ZERO), "unreleased").await;

    ensemble.kill(1);
    work.finish().await;

    assert_eq!(logs::count(&["/locks/run/unreleased", "the lock of finished work"]), 1);
    ensemble.restart(1).await.unwrap();
    attempt(&locks, "unreleased").await.unwrap();
}

#[quorate_testkit::test]
async fn result_does_not_wait_for_a_release_that_cannot_commit() {
    logs::capture();
    let mut ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let work = Work::start(&patient_locks(&client), "uncommitted").await;

    ensemble.kill(1);
    work.finish().await;

    assert_eq!(client.janitor().pending(), 1);
    assert_eq!(logs::count(&["/locks/run/uncommitted", "timed out releasing"]), 0);
    ensemble.restart(1).await.unwrap();
    in_time(client.janitor().idle()).await;
    wait_for_contenders(&client, "uncommitted", 0).await;
}

#[quorate_testkit::test]
async fn result_with_a_wait_of_zero_follows_the_release() {
    let ensemble = patient_ensemble(1).await;
    let clients = [client(&ensemble).await, client(&ensemble).await];

    for client in clients.iter().cycle().take(20) {
        attempt(&patient_locks(client).wait(Duration::ZERO), "7").await.unwrap();

        assert_eq!(client.janitor().pending(), 0);
    }
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn next_try_lock_of_the_session_follows_the_release() {
    let ensemble = patient_ensemble(1).await;
    let locks = patient_locks(&client(&ensemble).await);

    for round in 0..50 {
        attempt(&locks, "7").await.unwrap();

        assert!(locks.mutex("7").try_lock().await.unwrap().is_some(), "round {round}");
    }
}

#[quorate_testkit::test]
async fn closing_the_client_waits_for_the_release_of_finished_work() {
    let ensemble = patient_ensemble(1).await;
    let observer = client(&ensemble).await;
    let client = client(&ensemble).await;
    let before = zxid(&ensemble);
    attempt(&patient_locks(&client), "7").await.unwrap();

    let drained = client.close(PATIENCE).await.unwrap();

    assert!(drained.is_complete(), "{drained:?}");
    assert_eq!(ensemble.status(1).unwrap().zxid - before, 3, "the join, the release and the close");
    assert!(children(&observer, &format!("{ROOT}/7")).await.is_empty());
}

#[quorate_testkit::test]
async fn work_that_is_evicted_as_it_starts_is_interrupted() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let locks = patient_locks(&client);

    let call = locks.run("7", move |lock| async move {
        client.delete(lock.path()).await.unwrap();
        pending::<Result<(), LockError>>().await
    });

    let error = in_time(call).await.unwrap_err();
    assert!(matches!(error, LockError::Interrupted { cause: Interruption::Lost(_), .. }), "{error:?}");
}

#[quorate_testkit::test]
async fn nested_call_fails_immediately_only_for_a_lock_that_encloses_it() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;

    for (root, key, is_same) in [(ROOT, "a/1", true), (ROOT, "b", true), (ROOT, "a", false), ("/other", "b", false)] {
        let locks = patient_locks(&client);
        let separate = Locks::new(&client, root).unwrap().wait(2 * PATIENCE);
        let inner = separate.run(key, |_| async { Ok::<_, LockError>(()) });
        let middle = locks.run("b", |_| inner);
        let result = in_time(locks.run("a/1", |_| middle)).await;

        assert!(
            matches!((&result, is_same), (Err(LockError::Nested { .. }), true) | (Ok(()), false)),
            "{key}: {result:?}"
        );
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn loss_is_reported_if_blocked_work_finishes_after_it() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let locks = patient_locks(&client);
    let runtime = tokio::runtime::Handle::current();
    let lose = move |hold: &quorate_recipes::Hold| {
        tokio::task::block_in_place(|| {
            runtime.block_on(async {
                client.delete(hold.path()).await.unwrap();
                in_time(hold.lost()).await;
            });
        });
    };

    let guard = locks.mutex("scoped").lock().await.unwrap();
    let scoped = guard.scope(async { lose(&guard) }).await;
    let run = locks.run("run", |guard| async move {
        lose(&guard);
        Ok::<_, LockError>(())
    });
    let run = in_time(run).await;

    assert!(
        matches!(
            (&scoped, &run),
            (
                Err(quorate_recipes::Error::Lost { .. }),
                Err(LockError::Interrupted { cause: Interruption::Lost(_), .. })
            )
        ),
        "{scoped:?}, {run:?}"
    );
}

#[quorate_testkit::test]
async fn interrupted_call_stops_the_work_of_its_nested_call() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let locks = patient_locks(&client);
    let (start, started) = oneshot::channel();
    let inner = locks.run("to", |_| async move {
        let dropped = CancellationToken::new();
        start.send(dropped.clone()).unwrap();
        let _running = dropped.drop_guard();
        pending::<Result<(), LockError>>().await
    });
    let outer = tokio::spawn(locks.run("from", |_| inner));
    let dropped = in_time(started).await.unwrap();

    let path = format!("{ROOT}/from");
    let holder = entries(&client, &path).await.remove(0);
    client.delete(&format!("{path}/{holder}")).await.unwrap();

    let error = in_time(outer).await.unwrap().unwrap_err();
    assert!(matches!(error, LockError::Interrupted { cause: Interruption::Lost(_), .. }), "{error:?}");
    attempt(&locks, "to").await.unwrap();
    assert!(dropped.is_cancelled(), "the inner lock was released under running work");
    attempt(&locks, "from").await.unwrap();
}

#[quorate_testkit::test]
async fn any_text_is_a_key_with_its_own_lock() {
    let ensemble = patient_ensemble(1).await;
    let locks = patient_locks(&client(&ensemble).await);
    let short =
        ["7/block-0000000000", "7", "7/", "7%2F", "", "%", "/", ".", "..", " ", "\0", "a", "A", "😀", "\u{ffff}"];
    let long = [255, 256, 100_000].map(|bytes| "/".repeat(bytes));

    let mut holders = Vec::new();
    for key in short.iter().copied().chain(long.iter().map(String::as_str)) {
        holders.push(Work::start(&locks, key).await);
        assert!(locks.mutex(key).try_lock().await.unwrap().is_none(), "{key:?}");
    }
    for holder in holders {
        holder.finish().await;
    }
}

#[quorate_testkit::test]
async fn guard_in_blocking_code_keeps_the_lock_past_the_time_limit() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let locks = patient_locks(&client);
    let (finish, finished) = oneshot::channel::<()>();
    let (report, reported) = oneshot::channel();

    let call = locks.clone().run_within(SHORT).run("7", |lock| {
        tokio::task::spawn_blocking(move || {
            _ = finished.blocking_recv();
            _ = report.send((lock.is_held(), lock.cancellation().is_cancelled()));
        });
        pending::<Result<(), LockError>>()
    });

    let error = in_time(call).await.unwrap_err();
    assert!(matches!(error, LockError::Interrupted { cause: Interruption::TimedOut(_), .. }), "{error:?}");
    in_time(client.janitor().idle()).await;
    assert!(locks.mutex("7").try_lock().await.unwrap().is_none());
    drop(finish);
    assert_eq!(in_time(reported).await.unwrap(), (true, true), "the thread holds the lock and is asked to stop");
    attempt(&locks, "7").await.unwrap();
}

/// Checks that `shutdown` rejects new work, and lets work without a caller take another lock and write.
async fn assert_waits_for_started_work(client: &Client, observer: &Client, shutdown: impl Future<Output = ()>) {
    let locks = patient_locks(client);
    let (start, started) = oneshot::channel();
    let (resume, resumed) = oneshot::channel();
    let write = locks.run("ledger", |lock| async move { anyhow::Ok(lock.fenced().create("/paid", "").await?) });
    let caller = tokio::spawn(locks.run("7", |_| async move {
        start.send(()).unwrap();
        let () = resumed.await?;
        write.await
    }));
    in_time(started).await.unwrap();
    caller.abort();

    tokio::join!(in_time(shutdown), async {
        let error = eventually("new work is rejected", async || attempt(&locks, "8").await.err()).await;
        assert!(matches!(error, LockError::Unavailable { .. }), "{error:?}");
        resume.send(()).expect("the work is still running");
    });

    assert!(observer.exists("/paid").linearizable().await.unwrap().is_some());
    wait_for_contenders(observer, "7", 0).await;
}

#[quorate_testkit::test]
async fn closing_the_client_waits_for_started_work() {
    let ensemble = patient_ensemble(1).await;
    let observer = client(&ensemble).await;
    let client = client(&ensemble).await;

    let close = async { assert!(client.clone().close(PATIENCE).await.unwrap().is_complete()) };

    assert_waits_for_started_work(&client, &observer, close).await;
}

#[quorate_testkit::test]
async fn app_shutdown_waits_for_started_work() {
    let ensemble = patient_ensemble(1).await;
    let observer = client(&ensemble).await;
    let client = client(&ensemble).await;
    let app = App::new(&client, Instance::builder("orders").address("127.0.0.1").port(8080)).stop_within(PATIENCE);

    // A server without connections returns immediately.
    let run = async { app.run(|_| async { io::Result::Ok(()) }).await.unwrap() };

    assert_waits_for_started_work(&client, &observer, Box::pin(run)).await;
}

#[quorate_testkit::test]
async fn closing_the_client_keeps_the_lock_of_a_blocked_thread_and_reports_it() {
    let ensemble = patient_ensemble(1).await;
    let observer = client(&ensemble).await;
    let client = client(&ensemble).await;
    let (finish, finished) = oneshot::channel::<()>();
    let started = patient_locks(&client).run("7", |lock| async {
        tokio::task::spawn_blocking(move || drop((finished.blocking_recv(), lock)));
        Ok::<_, LockError>(())
    });
    in_time(started).await.unwrap();

    let drained = client.clone().close(SHORT).await.unwrap();

    assert!(!drained.is_complete() && !drained.session_closed, "{drained:?}");
    assert!(patient_locks(&observer).mutex("7").try_lock().await.unwrap().is_none());
    drop(finish);
    attempt(&patient_locks(&observer), "7").await.unwrap();
    eventually("the client closes", async || client.state() == quorate::SessionState::Closed).await;
}

#[quorate_testkit::test]
async fn no_key_affects_the_lock_or_election_at_its_root() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let locks = patient_locks(&client);
    let mutex = Mutex::new(&client, ROOT).unwrap();
    let election = Election::builder(&client, ROOT).build().unwrap();
    let guard = mutex.lock().await.unwrap();

    let own = "_c_00000000-0000-8000-8000-000000000000-lock-0000000000";
    for key in ["block-0000000000", "latch-1700000000", "__lock__0000000000", "_c_try__lock__9999999999", own] {
        attempt(&locks, key).await.unwrap();
    }

    assert_eq!(mutex.queue().await.unwrap().len(), 1);
    guard.release().await.unwrap();
    mutex.try_lock().await.unwrap().unwrap().release().await.unwrap();
    let mut leaders = election.observe();
    assert_eq!(in_time(leaders.next()).await.unwrap().unwrap(), LeaderEvent::NoLeader);
    let leadership = in_time(election.campaign()).await.unwrap();
    let event = in_time(leaders.next()).await;
    assert!(matches!(event, Some(Ok(LeaderEvent::Leader { token, .. })) if token == leadership.token()));
}
