//! Views, caches and settings are updated on a thread that keeps no session.

use std::{
    convert::Infallible,
    sync::{Arc, mpsc},
    thread,
};

use parking_lot::Mutex;
use quorate::Client;
use quorate_recipes::{Cache, Config, Discovery, Instance, Registry};
use quorate_testkit::{timeouts, wait::PATIENCE};
use tokio::runtime::{Handle, Id};

/// Returns the runtimes on which a view, a cache and a live value each process one change.
async fn runtimes_of_updates(client: &Client) -> Vec<Id> {
    let runtimes = Arc::new(Mutex::new(Vec::new()));
    let recorder = || {
        let runtimes = runtimes.clone();
        move || runtimes.lock().push(Handle::current().id())
    };
    let record = recorder();
    let filter = move |_: &Instance| {
        record();
        true
    };
    let view = Discovery::spring(client).service("orders").filter(filter).watch().await.unwrap();
    let record = recorder();
    let decode = move |data| {
        record();
        Ok::<_, Infallible>(data)
    };
    let cache = Cache::new(client, "/cached").decode(decode).await.unwrap();
    let record = recorder();
    let validate = move |_: &Option<u32>| {
        record();
        true
    };
    let config = Config::spring(client).application("orders").await.unwrap();
    let _live = config.live::<Option<u32>>("limit").validate(validate).await.unwrap();
    // The first values are computed by the caller.
    runtimes.lock().clear();

    let instance = Instance::builder("orders").address("127.0.0.1").port(8080);
    let _registration = Registry::spring(client).register(instance).await.unwrap();
    view.refresh().await.unwrap();
    let written = client.set("/cached/key", "1").or_create().await.unwrap();
    cache.wait_for_revision(written.mzxid).await.unwrap();
    client.set("/config/orders/limit", "1").or_create().await.unwrap();
    config.refresh().await.unwrap();

    let runtimes = runtimes.lock().clone();
    assert_eq!(runtimes.len(), 3);
    runtimes
}

#[quorate_testkit::test]
async fn updates_run_neither_with_the_session_nor_with_the_application() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    let of_session = client.spawn_keeper(async { Handle::current().id() }).await.unwrap();

    let runtimes = runtimes_of_updates(&client).await;

    assert!(!runtimes.contains(&of_session));
    assert!(!runtimes.contains(&Handle::current().id()));
}

#[quorate_testkit::test]
async fn updates_run_on_the_runtime_that_the_client_was_given() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).runtime(Handle::current()).connect().await.unwrap();

    assert_eq!(runtimes_of_updates(&client).await, [Handle::current().id(); 3]);
}

#[quorate_testkit::test]
async fn session_continues_while_the_thread_of_the_updates_is_busy() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    let (report, reported) = mpsc::channel();
    let reader = client.unowned();
    let decode = move |data| {
        let reader = reader.clone();
        let report = report.clone();
        tokio::spawn(async move {
            let (respond, response) = mpsc::channel();
            thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
                respond.send(runtime.block_on(reader.exists("/").into_future()).is_ok())
            });
            report.send(response.recv_timeout(PATIENCE / 4)).unwrap();
        });
        Ok::<_, Infallible>(data)
    };
    let _cache = Cache::new(&client, "/cached").decode(decode).await.unwrap();

    client.set("/cached/key", "1").or_create().await.unwrap();

    assert_eq!(reported.recv_timeout(PATIENCE), Ok(Ok(true)));
}
