//! Under an `App`, work outlives the runtime of its caller. Each program here fails if the work stays on that runtime.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{Router, routing::post};
use futures_util::{FutureExt, future::try_join_all};
use quorate::Client;
use quorate_recipes::{App, CancellationToken, Election, Instance, Locks, SharedGuard, app::Running, election::Roles};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::timeouts;
use tokio::{
    net::TcpListener,
    runtime::{Builder, Runtime},
    sync::oneshot,
    task::{block_in_place, spawn_blocking},
    time::{interval, sleep, timeout},
};

use super::support::{PATIENCE, client, eventually, in_time};

const SHORT: Duration = Duration::from_millis(200);

async fn connect() -> (TestEnsemble, Client) {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = client(&ensemble).await;
    (ensemble, client)
}

fn locks(client: &Client) -> Locks {
    Locks::new(client, "/locks/runtimes").unwrap().wait(PATIENCE)
}

fn app(client: &Client) -> App {
    App::new(client, Instance::builder("orders")).register(false).handle_signals(false).drain_for(Duration::ZERO)
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Makes the service the leader with the role `relay`, until `stop` is cancelled.
async fn lead(client: &Client, stop: &CancellationToken, app: &Running) -> Roles {
    let election = Election::builder(client, "/relay").role("relay").build().unwrap();
    let stop = stop.clone();
    app.spawn(async move |_| {
        election.try_run(stop, |term| term.cancellation().cancelled_owned().map(anyhow::Ok)).await
    });
    let roles = Roles::of(client);
    eventually("the role is held", async || roles.as_leader("relay", async |_| anyhow::Ok(())).await.is_ok()).await;
    roles
}

/// By default, actix-web handles SIGTERM itself, and drops the runtimes of its workers without waiting for the `App`.
#[quorate_testkit::test]
async fn work_finishes_after_the_server_has_stopped_by_itself() {
    let (_ensemble, client) = connect().await;
    let locks = locks(&client);
    let (record, mut recorded) = oneshot::channel();
    let worker = move || {
        let charged = CancellationToken::new();
        let on_charge = charged.clone();
        let request = locks.run(1, async move |_| {
            on_charge.cancel();
            sleep(5 * SHORT).await;
            anyhow::Ok(record.send(()).is_ok())
        });
        runtime().block_on(charged.run_until_cancelled(request));
    };

    app(&client).run(|_| spawn_blocking(worker)).await.unwrap();

    recorded.try_recv().expect("the work was cut off");
}

#[quorate_testkit::test]
async fn work_under_a_role_finishes_after_the_server_has_stopped_by_itself() {
    let (_ensemble, client) = connect().await;
    let (record, mut recorded) = oneshot::channel();
    let serve = async |app: Running| {
        let roles = lead(&client, &app.leaving(), &app).await;
        let request = roles.as_leader("relay", async move |_| {
            sleep(25 * SHORT).await;
            anyhow::Ok(record.send(()).is_ok())
        });
        spawn_blocking(|| runtime().block_on(async { timeout(SHORT, request).await.unwrap_err() })).await.map(drop)
    };

    app(&client).run(serve).await.unwrap();

    recorded.try_recv().expect("the work was cut off");
}

#[quorate_testkit::test]
async fn work_finishes_whether_or_not_its_worker_waits_for_the_app() {
    for waits_for_app in [false, true] {
        let (_ensemble, client) = connect().await;
        let locks = locks(&client);
        let stop = CancellationToken::new();
        let app = app(&client).stop_on(&stop);
        let (finish, finished) = oneshot::channel();
        let worker = async move |app: Running| {
            // Like a pooled connection, this timer works only while the worker's runtime exists.
            let resource = waits_for_app.then(|| interval(SHORT));
            let started = stop.clone();
            let work = locks.run(1, async move |_| {
                started.cancel();
                sleep(5 * SHORT).await;
                if let Some(mut resource) = resource {
                    resource.reset();
                    resource.tick().await;
                }
                anyhow::Ok(finish.send(()).is_ok())
            });
            stop.run_until_cancelled(work).await;
            if waits_for_app {
                app.stopping().await;
            }
        };

        app.run(|app| spawn_blocking(move || runtime().block_on(worker(app)))).await.unwrap();

        finished.await.expect("the work was cut off");
    }
}

/// Gives up on a call as a synchronous wrapper does. Its runtime remains, but runs nothing until the next call.
async fn time_out_blocking(call: impl Future<Output = anyhow::Result<()>> + Send + 'static) -> Runtime {
    let wrapper = move || {
        let runtime = runtime();
        runtime.block_on(async { timeout(SHORT, call).await.unwrap_err() });
        runtime
    };
    spawn_blocking(wrapper).await.unwrap()
}

#[quorate_testkit::test]
async fn lock_passes_on_after_a_blocking_caller_has_timed_out() {
    let (_ensemble, client) = connect().await;
    let locks = locks(&client);
    let serve = async |_| {
        let idle = time_out_blocking(locks.run(1, |_| sleep(5 * SHORT).map(Ok))).await;
        let next = locks.run(1, async |_| anyhow::Ok(())).await;
        idle.shutdown_background();
        next
    };

    app(&client).run(serve).await.unwrap();
}

#[quorate_testkit::test]
async fn leadership_passes_on_after_a_blocking_caller_has_timed_out() {
    let (_ensemble, client) = connect().await;
    let serve = async |app: Running| {
        let resign = CancellationToken::new();
        let roles = lead(&client, &resign, &app).await;
        let idle = time_out_blocking(roles.as_leader("relay", |_| sleep(5 * SHORT).map(Ok))).await;
        resign.cancel();
        let next = Election::builder(&client, "/relay").build()?.enter().timeout(PATIENCE).await;
        idle.shutdown_background();
        next.map(drop)
    };

    app(&client).run(serve).await.unwrap();
}

/// Pays through a shared HTTP client, and leaves the receipt to a task that keeps the lock.
#[derive(Clone)]
struct Payments {
    http: reqwest::Client,
    url: String,
    receipts: Arc<AtomicUsize>,
}

impl Payments {
    async fn pay(self, pause: Duration, lock: SharedGuard) -> anyhow::Result<()> {
        for _step in ["charge", "record"] {
            self.http.post(&self.url).send().await?;
            sleep(pause).await;
        }
        tokio::spawn(async move {
            sleep(SHORT).await;
            self.receipts.fetch_add(1, Ordering::Relaxed);
            drop(lock);
        });
        Ok(())
    }
}

#[quorate_testkit::test]
async fn connections_and_tasks_of_work_outlive_temporary_runtimes() {
    const CALLERS: u32 = 4;
    const ORDERS: u32 = 10;
    let (_ensemble, client) = connect().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let bank = Router::new().route("/", post(|| sleep(Duration::from_millis(30))));
    tokio::spawn(axum::serve(listener, bank).into_future());
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let payments = Payments { http, url, receipts: Arc::default() };
    let start_caller = |caller: u32| {
        let locks = locks(&client);
        let payments = payments.clone();
        let pause = Duration::from_millis(3) * (caller + 2);
        spawn_blocking(move || {
            for order in 0..ORDERS {
                let call = locks.run(caller * ORDERS + order, |lock| payments.clone().pay(pause, lock));
                runtime().block_on(call).unwrap();
            }
        })
    };

    app(&client).run(async |_| try_join_all((0..CALLERS).map(start_caller)).await.map(drop)).await.unwrap();

    assert_eq!(payments.receipts.load(Ordering::Relaxed), (CALLERS * ORDERS) as usize);
}

#[quorate_testkit::test]
async fn work_can_use_timers_and_block_in_place_although_its_caller_cannot() {
    let (_ensemble, client) = connect().await;
    let call = locks(&client).run(1, async |_| {
        sleep(SHORT).await;
        block_in_place(|| anyhow::Ok(()))
    });
    let caller = || Builder::new_current_thread().build()?.block_on(call);

    in_time(app(&client).run(async |_| spawn_blocking(caller).await?)).await.unwrap();
}
