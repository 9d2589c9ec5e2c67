//! A different ensemble replaces the client's ensemble at the same address, as after a restart of `quorate dev` or
//! after the data directories were wiped.

use futures_util::StreamExt;
use quorate::{ChangeReason, Client, DataEvent, Error, LostReason, WatchStream};
use quorate_recipes::{Instance, Mutex, Registry};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::proxy::{Link, Proxy};

use super::support::{PATIENCE, eventually, in_time, patient_ensemble};

async fn proxy_to(ensemble: &TestEnsemble) -> Proxy {
    Proxy::start("127.0.0.1:0", ensemble.endpoint(1).trim_start_matches("http://"), Link::default()).await.unwrap()
}

/// Kills the old ensemble, and forwards new connections to the new one.
fn replace(proxy: &Proxy, mut old: TestEnsemble, new: &TestEnsemble) {
    proxy.redirect(new.endpoint(1).trim_start_matches("http://"));
    old.kill(1);
}

/// Advances the zxid by this many writes.
async fn busy(client: &Client, writes: usize) {
    client.create("/busy").await.unwrap();
    for _ in 0..writes {
        client.set("/busy", "x").await.unwrap();
    }
}

async fn value(values: &mut WatchStream<DataEvent>) -> Option<String> {
    loop {
        match in_time(values.next()).await.unwrap() {
            Ok(DataEvent::Value(node)) => return Some(String::from_utf8(node.data.to_vec()).unwrap()),
            Ok(_) => return None,
            // The watch continues after a retryable error.
            Err(error) => assert!(error.is_retryable(), "{error}"),
        }
    }
}

/// Checks that watches, locks and registrations work in the new ensemble, and that the loss reports its reason.
async fn recipes_recover(writes_before: usize, writes_in_the_new_one: usize) {
    let old = patient_ensemble(1).await;
    let new = patient_ensemble(1).await;
    for (ensemble, data, writes) in [(&old, "old", writes_before), (&new, "new", writes_in_the_new_one)] {
        let operator = Client::builder(ensemble.endpoints()).connect().await.unwrap();
        // Both ensembles get the same requests, so that the node has the same zxids in both.
        operator.create("/setting").data(data).await.unwrap();
        busy(&operator, writes).await;
        assert!(operator.close(PATIENCE).await.unwrap().is_complete());
    }
    let proxy = proxy_to(&old).await;
    let client =
        Client::builder([format!("http://{}", proxy.address())]).session_timeout(PATIENCE).connect().await.unwrap();
    let mut values = client.watch("/setting").data();
    assert_eq!(value(&mut values).await.as_deref(), Some("old"));
    let guard = Mutex::new(&client, "/locks/a").unwrap().lock().await.unwrap();
    let instance = Instance::builder("orders").id("one").address("10.0.0.1").port(80);
    let _registration = Registry::spring(&client).register(instance).await.unwrap();
    let mut states = client.states();

    replace(&proxy, old, &new);

    assert_eq!(in_time(guard.lost()).await, LostReason::OtherEnsemble);
    while in_time(states.next()).await.unwrap().reason != ChangeReason::Lost(LostReason::OtherEnsemble) {}
    assert_eq!(value(&mut values).await.as_deref(), Some("new"));
    eventually("it is registered again", async || {
        client.exists("/services/orders/one").await.is_ok_and(|node| node.is_some())
    })
    .await;
    drop(guard);
    let _again = in_time(Mutex::new(&client, "/locks/a").unwrap().lock().into_future()).await.unwrap();
}

#[quorate_testkit::test]
async fn service_recovers_in_a_new_ensemble_with_a_lower_zxid() {
    recipes_recover(100, 0).await;
}

#[quorate_testkit::test]
async fn service_recovers_in_a_new_ensemble_with_a_higher_zxid() {
    recipes_recover(0, 100).await;
}

#[quorate_testkit::test]
async fn one_ensemble_client_fails_permanently_in_a_new_ensemble() {
    let old = patient_ensemble(1).await;
    let new = patient_ensemble(1).await;
    let proxy = proxy_to(&old).await;
    let builder = Client::builder([format!("http://{}", proxy.address())]).session_timeout(PATIENCE).one_ensemble(true);
    let client = builder.connect().await.unwrap();
    busy(&client, 1).await;

    replace(&proxy, old, &new);

    let lost = in_time(client.session().unwrap().lost()).await;
    assert_eq!(lost, LostReason::OtherEnsemble);
    let refused = client.get("/busy").await;
    assert!(matches!(refused, Err(Error::SessionLost { reason: LostReason::OtherEnsemble, .. })), "{refused:?}");
}
