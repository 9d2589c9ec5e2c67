//! Writes that require the mzxid of a node.

use std::{future::IntoFuture, time::Duration};

use futures_util::FutureExt as _;
use quorate::{Client, Error, Result};
use quorate_proto::v1::{self, request::Op};
use quorate_sidecar::testing::{TestEnsemble, TestEnsembleBuilder};
use quorate_testkit::timeouts;

use crate::peer::{Peer, path, soon};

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

async fn start(builder: TestEnsembleBuilder) -> (TestEnsemble, Client) {
    let ensemble = builder.start().await.unwrap();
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
async fn write_is_refused_until_the_upgrade_is_finished() {
    let (_ensemble, client) = start(timeouts::ensemble(1).feature_level(8)).await;
    let mzxid = create(&client).await;

    for write in Write::ALL {
        let error = write.send(&client, mzxid).await.unwrap_err();
        assert!(matches!(error, Error::Refused { .. }), "{write:?}: {error:?}");
        assert!(error.definitely_not_applied() && !error.is_retryable());
        assert!(error.to_string().contains("quorate upgrade finish"), "{error}");
    }

    client.admin().finish_upgrade().await.unwrap();
    let read = client.get("/a").linearizable().await.unwrap();
    assert_eq!(read.data, "created");
    Write::Set.send(&client, read.stat.mzxid).await.unwrap();
}

#[quorate_testkit::test]
async fn write_before_the_first_connection_waits_for_the_feature_level() {
    let (ensemble, client) = start(timeouts::ensemble(1)).await;
    let mzxid = create(&client).await;

    let unconnected = Client::builder(ensemble.endpoints()).build().unwrap();

    Write::Set.send(&unconnected, mzxid).await.unwrap();
}

#[quorate_testkit::test]
async fn option_that_would_bypass_the_condition_is_rejected() {
    let (_ensemble, client) = start(timeouts::ensemble(1)).await;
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
    for (level, is_recreated, remains) in [(9, true, true), (9, false, false), (8, false, true)] {
        let (_ensemble, client) = start(timeouts::ensemble(1).feature_level(level)).await;
        let mzxid = create(&client).await;
        if is_recreated {
            client.txn().delete("/a").create("/a", "").await.unwrap();
        }

        _ = client.delete("/a").mzxid(mzxid).guaranteed().into_future().now_or_never();

        soon("the cleanup", client.janitor().idle()).await;
        assert_eq!(client.exists("/a").await.unwrap().is_some(), remains, "level {level}");
    }
}

#[quorate_testkit::test]
async fn transaction_with_too_many_conditions_fails_like_any_other() {
    let (_ensemble, client) = start(timeouts::ensemble(1)).await;
    let checks = 0..quorate_tree::Limits::DEFAULT.multi_ops_max + 2;

    let result = checks.fold(client.txn(), |txn, _| txn.check("/", -1).mzxid(0)).await;

    assert!(matches!(result, Err(Error::LimitExceeded { .. })), "{result:?}");
}

#[quorate_testkit::test]
async fn unapplied_write_is_not_resent_to_an_older_server() {
    let mut peer = Peer::start().await;
    let client = peer.client().build().unwrap();
    let mut newer = peer.stream().await;
    newer.attached_with_conditional_writes(1).await;

    let writes =
        async { tokio::join!(biased; client.set("/a", "x").mzxid(5).into_future(), client.delete("/b").into_future()) };
    let servers = async {
        let (_, request) = newer.write().await;
        assert_eq!(request.op, None, "an older server must find no operation");
        assert_eq!(request.conditional.unwrap().conditions, [v1::Condition { mzxid: Some(5) }]);
        newer.write().await;
        drop(newer);

        let mut older = peer.stream().await;
        older.attached(1).await;
        let (number, request) = older.write().await;
        assert_eq!((number, path(&request)), (1, "/b"));
        older.done(&request).await;
        older.stays_silent(Duration::from_millis(100)).await;
    };
    let ((conditional, later), ()) = tokio::join!(writes, servers);

    assert!(matches!(conditional, Err(Error::Refused { .. })), "{conditional:?}");
    later.unwrap();
}

#[quorate_testkit::test]
async fn applied_write_is_never_resent_without_its_condition() {
    let mut peer = Peer::start().await;
    let client = peer.client().build().unwrap();
    let mut newer = peer.stream().await;
    newer.attached_with_conditional_writes(1).await;

    let servers = async {
        let (_, first) = newer.write().await;
        drop(newer);

        let mut older = peer.stream().await;
        older.attached(2).await;
        let (_, resent) = older.write().await;
        assert_eq!((&resent.op, &resent.conditional), (&None, &first.conditional));
        older.goodbye(v1::goodbye::Reason::Protocol).await;

        let mut newer = peer.stream().await;
        newer.attached_with_conditional_writes(2).await;
        let (number, resent) = newer.write().await;
        assert_eq!(number, 1);
        newer.done(&resent).await;
        newer
    };
    let (deleted, _stream) = tokio::join!(client.delete("/a").mzxid(5).into_future(), servers);

    deleted.unwrap();
}

#[quorate_testkit::test]
async fn optional_condition_reaches_an_older_server_as_a_plain_write() {
    let mut peer = Peer::start().await;
    let builder = peer.client();
    let (client, mut older) = peer.opened(builder).await;

    let server = async {
        let (_, request) = older.write().await;
        assert!(matches!(request.op, Some(Op::Delete(v1::DeleteRequest { version: 3, .. }))), "{request:?}");
        assert_eq!(request.conditional, None);
        older.done(&request).await;
    };
    let (deleted, ()) = tokio::join!(client.delete("/a").version(3).mzxid_if_supported(5).into_future(), server);

    deleted.unwrap();
}
