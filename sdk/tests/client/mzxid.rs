//! Writes that require the mzxid of a node.

use std::future::IntoFuture;

use futures_util::FutureExt as _;
use quorate::{Client, Error, Result};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::timeouts;

use crate::peer::soon;

#[derive(Clone, Copy, Debug)]
enum Write {
    Set,
    Delete,
    GuaranteedDelete,
    TxnCheck,
    TxnSet,
    TxnDelete,
}

impl Write {
    const ALL: [Self; 6] =
        [Self::Set, Self::Delete, Self::GuaranteedDelete, Self::TxnCheck, Self::TxnSet, Self::TxnDelete];

    async fn send(self, client: &Client, mzxid: u64) -> Result<()> {
        let txn = client.txn().check("/", -1);
        let txn = match self {
            Self::Set => return client.set("/a", "written").mzxid(mzxid).await.map(drop),
            Self::Delete => return client.delete("/a").mzxid(mzxid).await,
            Self::GuaranteedDelete => return client.delete("/a").mzxid(mzxid).guaranteed().await,
            Self::TxnCheck => txn.check("/a", -1),
            Self::TxnSet => txn.set("/a", "written"),
            Self::TxnDelete => txn.delete("/a"),
        };
        match txn.mzxid(mzxid).commit().await {
            Err(Error::Txn { index: 1, source }) => Err(*source),
            result => result.map(drop),
        }
    }
}

async fn start() -> (TestEnsemble, Client) {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    (ensemble, client)
}

async fn create(client: &Client) -> u64 {
    client.create("/a").data("created").await.unwrap().stat.mzxid
}

#[quorate_testkit::test]
async fn write_through_an_observer_fails_on_a_recreated_node() {
    let ensemble = timeouts::ensemble(1).observers(1).start().await.unwrap();
    let observer = ensemble.observers().next().unwrap();
    let client = Client::builder(ensemble.endpoint(observer)).connect().await.unwrap();

    for write in Write::ALL {
        let first = create(&client).await;
        client.delete("/a").await.unwrap();
        let second = create(&client).await;

        let stale = write.send(&client, first).await;

        assert!(matches!(&stale, Err(Error::BadVersion { path }) if path == "/a"), "{write:?}: {stale:?}");
        write.send(&client, second).await.unwrap();
        assert!(matches!(client.delete("/a").await, Ok(()) | Err(Error::NoNode { .. })));
    }
}

#[quorate_testkit::test]
async fn write_before_the_first_connection_waits_for_it() {
    let (ensemble, client) = start().await;
    let mzxid = create(&client).await;

    let unconnected = Client::builder(ensemble.endpoints()).build().unwrap();

    Write::Set.send(&unconnected, mzxid).await.unwrap();
}

#[quorate_testkit::test]
async fn option_that_would_bypass_the_condition_is_rejected() {
    let (_ensemble, client) = start().await;
    let mzxid = create(&client).await;
    client.create("/a/child").await.unwrap();

    for result in [
        client.set("/b", "x").mzxid(mzxid).or_create().await.map(drop),
        client.delete("/a").mzxid(mzxid).recursive().await,
        client.txn().create("/b", "x").mzxid(mzxid).await.map(drop),
        client.txn().mzxid(mzxid).create("/b", "x").await.map(drop),
    ] {
        assert!(matches!(result, Err(Error::BadArguments { .. })), "{result:?}");
    }

    assert_eq!(client.exists("/b").await.unwrap(), None);
    assert!(client.exists("/a/child").await.unwrap().is_some());
}

#[quorate_testkit::test]
async fn cancelled_guaranteed_delete_keeps_its_condition() {
    for is_recreated in [true, false] {
        let (_ensemble, client) = start().await;
        let mzxid = create(&client).await;
        if is_recreated {
            client.txn().delete("/a").create("/a", "").await.unwrap();
        }

        _ = client.delete("/a").mzxid(mzxid).guaranteed().into_future().now_or_never();

        soon("the cleanup", client.janitor().idle()).await;
        assert_eq!(client.exists("/a").await.unwrap().is_some(), is_recreated);
    }
}

#[quorate_testkit::test]
async fn transaction_with_too_many_conditions_fails_like_any_other() {
    let (_ensemble, client) = start().await;
    let checks = 0..quorate_tree::Limits::DEFAULT.multi_ops_max + 2;

    let result = checks.fold(client.txn(), |txn, _| txn.check("/", -1).mzxid(0)).await;

    assert!(matches!(result, Err(Error::LimitExceeded { .. })), "{result:?}");
}
