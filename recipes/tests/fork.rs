//! Recipes on a client that was inherited through a fork.

use std::fmt::Display;

use futures_util::FutureExt;
use quorate::{Client, SessionState, internal::simulate_fork};
use quorate_recipes::{
    App, Cache, CancellationToken, Config, Counter, Discovery, Election, Instance, Locks, Mutex, Registry,
    discovery::Status,
};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::wait::{PATIENCE, eventually};

/// The call must fail in its first poll, because the child of a fork has no thread that could wake it.
#[track_caller]
fn assert_fails<T, E: Display>(call: impl IntoFuture<Output = Result<T, E>>) {
    let result = tokio::task::unconstrained(call.into_future()).now_or_never().expect("the call does not wait");
    let error = format!("{:#}", result.err().expect("the call fails"));
    assert!(error.contains("before a fork"), "{error}");
}

#[quorate_testkit::test]
async fn calls_fail_instead_of_waiting_for_the_threads_of_the_parent() {
    let ensemble = TestEnsemble::start(1).await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    let instance = || Instance::builder("orders").address("127.0.0.1").port(8080);
    let registry = Registry::spring(&client);
    let registration = registry.register(instance()).await.unwrap();
    let discovery = Discovery::spring(&client);
    let view = discovery.service("orders").watch().await.unwrap();
    let services = discovery.watch_services().await.unwrap();
    let config = Config::spring(&client).application("orders").await.unwrap();
    let cache = Cache::new(&client, "/cached").await.unwrap();
    let locks = Locks::new(&client, "/locks").unwrap();
    let election = Election::builder(&client, "/election").build().unwrap();
    let guard = Mutex::new(&client, "/mutex").unwrap().lock().await.unwrap();

    simulate_fork(&client);

    assert!(!guard.is_held());
    assert_fails(registry.register(instance()));
    assert_fails(registration.set_status(Status::Down));
    assert_fails(registration.drain(PATIENCE));
    assert_fails(registration.deregister());
    assert_fails(discovery.service("orders").watch());
    assert_fails(view.refresh());
    assert_fails(view.changed_since(0));
    assert_fails(view.wait_for(2, PATIENCE));
    assert_fails(services.refresh());
    assert_fails(services.changed_since(0));
    assert_fails(Config::spring(&client).application("orders"));
    assert_fails(config.refresh());
    assert_fails(config.changed_since(0));
    assert_fails(Cache::new(&client, "/cached"));
    assert_fails(cache.wait_for_revision(u64::MAX));
    assert_fails(Counter::new(&client, "/counter").unwrap().increment());
    assert_fails(locks.run(1, async |_| anyhow::Ok(())));
    assert_fails(election.try_run(CancellationToken::new(), async |_| anyhow::Ok(())));
    assert_fails(App::new(&client, instance()).handle_signals(false).run(async |_| anyhow::Ok(())));
}

#[quorate_testkit::test]
async fn inherited_data_is_stale_and_the_client_is_closed() {
    let ensemble = TestEnsemble::start(1).await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    let discovery = Discovery::spring(&client);
    let view = discovery.service("orders").watch().await.unwrap();
    let services = discovery.watch_services().await.unwrap();
    let config = Config::spring(&client).application("orders").await.unwrap();
    let cache = Cache::new(&client, "/cached").await.unwrap();
    let (sender, started) = tokio::sync::oneshot::channel();
    let app = App::new(&client, Instance::builder("proxy")).register(false).handle_signals(false);
    tokio::spawn(app.run(async move |running| {
        sender.send(running).unwrap();
        std::future::pending::<anyhow::Result<()>>().await
    }));
    let running = started.await.unwrap();
    let all = || [view.freshness(), services.freshness(), config.freshness(), cache.freshness(), running.freshness()];
    eventually("fresh data", async || all().iter().all(|freshness| freshness.is_fresh())).await;

    simulate_fork(&client);

    let inherited = all();
    assert!(inherited.iter().all(|freshness| !freshness.is_fresh()), "{inherited:?}");
    assert_eq!(client.state(), SessionState::Closed);
    tokio::time::sleep(PATIENCE).await;
    assert_eq!(all(), inherited, "the age must grow");
}
