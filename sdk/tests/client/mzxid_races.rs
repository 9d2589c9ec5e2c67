//! Clients create, update and conditionally delete one path at random, while leaders crash and replies are lost.
//! `QUORATE_TEST_SEED` selects the run.
//!
//! Every write stores a unique value, and every update or deletion is conditional on a read. A value can therefore be
//! replaced only once: a second write that succeeds after reading it has changed another node.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::{CancellationToken, Client, Error, Stat};
use quorate_sidecar::testing::{TestEnsemble, free_port};
use quorate_testkit::{
    proxy::{Link, Proxy},
    timeouts,
    wait::soon,
};
use tokio::time::sleep;

const PATH: &str = "/claim";
const CLIENTS: usize = 4;
const LEADER_CHANGES: usize = 3;
const RESETS_PER_LEADER: usize = 20;

#[derive(Clone, Copy)]
enum Condition {
    Mzxid,
    Version,
}

#[derive(Default)]
struct History {
    read: BTreeSet<Bytes>,
    /// The value that each successful update or deletion had read.
    replaced: Vec<Bytes>,
    /// The values of the writes that were reported as not applied.
    rejected: BTreeSet<Bytes>,
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn mzxid_never_accepts_another_node_through_leader_changes_and_lost_replies() {
    assert_eq!(writes_to_another_node(Condition::Mzxid).await, 0);
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn version_accepts_another_node_in_the_same_scenario() {
    assert_ne!(writes_to_another_node(Condition::Version).await, 0);
}

async fn writes_to_another_node(condition: Condition) -> usize {
    let mut ensemble = timeouts::ensemble(3).start().await.unwrap();
    let link = Link::with_buffers(16, 64 * 1024);
    link.change(|faults| faults.delay = Duration::from_millis(5));
    let mut proxies = Vec::new();
    for endpoint in ensemble.endpoints() {
        let address = format!("127.0.0.1:{}", free_port());
        proxies.push(Proxy::start(&address, endpoint.trim_start_matches("http://"), link.clone()).await.unwrap());
    }
    let endpoints: Vec<_> = proxies.iter().map(|proxy| format!("http://{}", proxy.address())).collect();
    let stop = CancellationToken::new();

    let clients = join_all((0..CLIENTS).map(async |id| {
        let client = Client::builder(&endpoints).session_timeout(timeouts::SESSION).connect().await.unwrap();
        run_client(&client, id, condition, &stop).await
    }));
    let faults = async {
        inject_faults(&mut ensemble, &link).await;
        stop.cancel();
    };
    let (histories, ()) = tokio::join!(clients, faults);

    let read: BTreeSet<_> = histories.iter().flat_map(|history| &history.read).collect();
    let rejected: BTreeSet<_> = histories.iter().flat_map(|history| &history.rejected).collect();
    let replaced: Vec<_> = histories.iter().flat_map(|history| &history.replaced).collect();
    let wrong = replaced.len() - BTreeSet::from_iter(&replaced).len();
    println!("{} conditions passed, {wrong} on another node; {} writes were rejected", replaced.len(), rejected.len());
    assert!(replaced.len() >= 50 && rejected.len() >= 50, "the clients have hardly raced");
    assert!(read.is_disjoint(&rejected), "a write was applied and reported as rejected");
    wrong
}

/// A reset discards the requests and replies that the link is delaying.
async fn inject_faults(ensemble: &mut TestEnsemble, link: &Link) {
    for _ in 0..LEADER_CHANGES {
        for _ in 0..RESETS_PER_LEADER {
            sleep(Duration::from_millis(fastrand::u64(200..600))).await;
            link.reset();
        }
        sleep(Duration::from_millis(fastrand::u64(200..600))).await;
        let leader = soon("a leader", ensemble.leader()).await.unwrap();
        ensemble.kill(leader);
        soon("the next leader", ensemble.leader()).await.unwrap();
        ensemble.restart(leader).await.unwrap();
        soon("all members", ensemble.ready()).await.unwrap();
    }
}

async fn run_client(client: &Client, id: usize, condition: Condition, stop: &CancellationToken) -> History {
    let mut history = History::default();
    for round in (0..).take_while(|_| !stop.is_cancelled()) {
        let value = Bytes::from(format!("{id}-{round}"));
        let Ok(read) = client.get(PATH).opt().await else { continue };
        history.read.extend(read.iter().map(|node| node.data.clone()));
        sleep(Duration::from_millis(fastrand::u64(0..80))).await;
        let result = match &read {
            Some(node) => replace(client, condition, node.stat, value.clone()).await,
            None => client.create(PATH).data(value.clone()).await.map(drop),
        };
        match result {
            Ok(()) => history.replaced.extend(read.map(|node| node.data)),
            Err(error) if error.is_unknown_outcome() => {}
            Err(error) => {
                assert!(is_conflict(&error) || error.is_retryable(), "{error}");
                history.rejected.insert(value);
            }
        }
    }
    history
}

/// Updates or deletes the node with a random kind of conditional write.
async fn replace(client: &Client, condition: Condition, read: Stat, value: Bytes) -> quorate::Result<()> {
    macro_rules! if_unchanged {
        ($write:expr) => {
            match condition {
                Condition::Mzxid => $write.mzxid(read.mzxid),
                Condition::Version => $write.version(read.version),
            }
        };
    }
    match fastrand::u8(0..6) {
        0 => if_unchanged!(client.set(PATH, value)).await.map(drop),
        1 => if_unchanged!(client.txn().set(PATH, value)).await.map(drop),
        2 => if_unchanged!(client.txn().check(PATH, -1)).delete(PATH).await.map(drop),
        3 => if_unchanged!(client.txn().delete(PATH)).create(PATH, value).await.map(drop),
        _ => if_unchanged!(client.delete(PATH)).await,
    }
}

fn is_conflict(error: &Error) -> bool {
    match error {
        Error::Txn { source, .. } => is_conflict(source),
        error => matches!(error, Error::BadVersion { .. } | Error::NoNode { .. } | Error::NodeExists { .. }),
    }
}
