//! Work that does not return keeps its locks for the release delay, whatever has stopped it.

use std::{
    future::pending,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::join_all};
use quorate::{Client, SessionState};
use quorate_recipes::{CancellationToken, Keys, LockError, Locks, inspect, task};
use tokio::{runtime::Builder, sync::oneshot, task::spawn_blocking};

use super::support::{PATIENCE, client, eventually, in_time, patient_ensemble};

/// Longer than dropping a client waits otherwise, and than a guard may outlast its time limit.
const DELAY: Duration = Duration::from_millis(2500);
const SHORT: Duration = Duration::from_millis(100);

fn locks(client: &Client) -> Locks {
    Locks::new(client, "/locks/unfinished").unwrap().wait(PATIENCE).run_within(PATIENCE).release_delay(DELAY)
}

fn hang<G>(_: G) -> impl Future<Output = Result<(), LockError>> + use<G> {
    pending()
}

/// Returns work that hangs, and a token that is cancelled when it starts.
fn hanging<G>() -> (impl FnOnce(G) -> std::future::Pending<Result<(), LockError>>, CancellationToken) {
    let started = CancellationToken::new();
    let on_start = started.clone();
    let work = move |_| {
        on_start.cancel();
        pending()
    };
    (work, started)
}

#[quorate_testkit::test]
async fn lock_is_kept_after_any_work_that_did_not_return() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let locks = locks(&client);
    let limited = locks.clone().run_within(SHORT);
    let (work, started) = hanging();
    let nested = async |_| {
        limited.run("inner", hang).await.unwrap_err();
        Ok::<_, LockError>(())
    };
    let calls = [
        ("limit", limited.run("limit", hang).map(drop).boxed_local()),
        ("limit in place", limited.run_in_place("limit in place", hang).map(drop).boxed_local()),
        ("second", limited.run(Keys::all(["first", "second"]), hang).map(drop).boxed_local()),
        ("panic", locks.run::<_, _, (), LockError>("panic", async |_| panic!("injected")).map(drop).boxed_local()),
        ("dropped", started.run_until_cancelled(locks.run_in_place("dropped", work)).map(drop).boxed_local()),
        ("outer", locks.run_in_place("outer", nested).map(drop).boxed_local()),
    ];

    let began = Instant::now();
    join_all(calls.map(async |(key, call)| {
        call.await;
        drop(in_time(locks.mutex(key).lock().into_future()).await.unwrap());
        assert!(began.elapsed() >= DELAY, "{key}");
    }))
    .await;

    assert!(task::statuses(&client).iter().all(|task| !task.state.needs_restart()), "the delay is no blocked thread");
}

#[quorate_testkit::test]
async fn work_that_returns_an_error_is_not_delayed() {
    let ensemble = patient_ensemble(1).await;
    let locks = locks(&client(&ensemble).await).release_delay(Duration::MAX);

    locks.run(1, async |_| Err::<(), _>(anyhow::anyhow!("declined"))).await.unwrap_err();

    assert!(locks.mutex(1).try_lock().await.unwrap().is_some());
}

#[quorate_testkit::test]
async fn program_that_exits_waits_for_the_delay_and_closes_its_session() {
    let ensemble = patient_ensemble(1).await;
    let exit = async |is_in_place: bool| {
        let client = client(&ensemble).await;
        let observed = client.unowned();
        let main = async move {
            let locks = locks(&client);
            let (work, started) = hanging();
            let call = if is_in_place { locks.run_in_place(1, work).boxed() } else { locks.run(2, work) };
            started.run_until_cancelled(call).await;
        };
        let began = Instant::now();

        spawn_blocking(|| Builder::new_current_thread().build().unwrap().block_on(main)).await.unwrap();

        assert_eq!(observed.state(), SessionState::Closed, "in place: {is_in_place}");
        assert!(began.elapsed() >= DELAY, "in place: {is_in_place}");
    };

    join_all([true, false].map(exit)).await;
}

#[quorate_testkit::test]
async fn closing_the_client_keeps_the_lock_of_the_work_that_it_drops() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let (work, started) = hanging();
    started.run_until_cancelled(locks(&client).run(1, work)).await;
    let began = Instant::now();

    let close = tokio::spawn(client.clone().close(DELAY / 2));

    eventually("the session is closed", async || client.state() == SessionState::Closed).await;
    assert!(began.elapsed() >= DELAY);
    assert_eq!(close.await.unwrap().unwrap().locked_work_left, 0);
}

#[quorate_testkit::test]
async fn nested_work_stops_when_an_enclosing_lock_is_lost_after_its_caller_has_left() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let locks = locks(&client).run_within(2 * PATIENCE).release_delay(Duration::ZERO);
    let started = CancellationToken::new();
    let on_start = started.clone();
    let (running, stopped) = oneshot::channel::<()>();
    let inner = locks.run("inner", async move |guard| {
        let _running = running;
        on_start.cancel();
        hang(guard).await
    });
    let middle = locks.run("middle", |_| inner);
    started.run_until_cancelled(locks.run_in_place("outer", |_| middle)).await;

    let outer = locks.mutex("outer");
    inspect::evict(&client, outer.path(), outer.holder().await.unwrap().unwrap().token).await.unwrap();

    in_time(stopped).await.unwrap_err();
}
