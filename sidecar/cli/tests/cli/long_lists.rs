//! A node whose list of children is very large.

use futures_util::StreamExt as _;
use quorate::{ChildrenEvent, Client};
use quorate_testkit::wait::PATIENCE;
use tokio::time::timeout;

use crate::timeouts;

/// Creates 12 MB of names below `/big`, which exceeds the default reply limit of ZooKeeper's client.
async fn crowd(client: &Client) -> Vec<String> {
    client.create("/big").await.unwrap();
    let names: Vec<String> = (0..200).map(|at| format!("{at:060000}")).collect();
    for name in &names {
        client.create(&format!("/big/{name}")).await.unwrap();
    }
    names
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn sdk_lists_watches_and_deletes_a_huge_child_list() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = timeouts::client(ensemble.endpoints()).connect().await.unwrap();
    let mut names = crowd(&client).await;

    let list = client.children("/big").linearizable().await.unwrap();
    assert!(list.names == names && list.stat.num_children == 200);

    let mut watched = client.watch("/big").children();
    let mut next = async || match timeout(PATIENCE, watched.next()).await.expect("a list") {
        Some(Ok(ChildrenEvent::Set(list))) => list.names,
        other => panic!("{:?}", other.map(|item| item.map(drop))),
    };
    assert!(next().await == names);
    client.create("/big/z").await.unwrap();
    names.push("z".into());
    assert!(next().await == names);

    client.delete("/big").recursive().await.unwrap();
    assert_eq!(client.children("/big").opt().await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: long"]
async fn cli_lists_and_deletes_a_huge_child_list() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = timeouts::client(ensemble.endpoints()).connect().await.unwrap();
    let names = crowd(&client).await;
    let run = |args: &[&str]| {
        let said = crate::process::run(crate::process::quorate(args).env("QUORATE_ENDPOINT", ensemble.endpoint(1)));
        assert_eq!(said.code, Some(0), "{}", said.err);
        said.out
    };

    assert!(run(&["ls", "/big"]).lines().eq(&names));
    assert_eq!(run(&["tree", "/big"]).lines().count(), 201);
    run(&["rm", "-r", "/big"]);
    assert_eq!(client.exists("/big").await.unwrap(), None);
}
