//! How ZooKeeper clients see a full tree.

use quorate_testkit::timeouts;
use quorate_wire::{Create, CreateKind, ErrorCode, MultiOp, Request, Response, create_flags};

use super::client::{Client, create, creation, delete};

fn large(path: &str) -> Create<'_> {
    Create {
        data: Some(vec![0_u8; 512 << 10].into()),
        ..creation(CreateKind::Create, path, "", create_flags::PERSISTENT)
    }
}

#[quorate_testkit::test]
async fn full_tree_rejects_writes_and_multis_as_over_quota() {
    let builder = timeouts::ensemble(1).memory_limit(32 << 20);
    let ensemble = builder.start().await.unwrap();
    let mut client = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    for number in 0..12 {
        _ = client.ask(Request::Create(large(&format!("/{number}")))).await;
    }

    let small = creation(CreateKind::Create, "/small", "", create_flags::PERSISTENT);
    let multi = Request::Multi(vec![MultiOp::Create(small), MultiOp::Create(large("/a"))]);
    let ephemeral = create("/lock", "", create_flags::EPHEMERAL);
    client.send_all(&[Request::Create(large("/a")), multi, ephemeral, delete("/0", -1)]).await;

    assert_eq!(client.reply().await, Err(ErrorCode::QUOTA_EXCEEDED));
    assert_eq!(client.reply().await, Err(ErrorCode::QUOTA_EXCEEDED));
    assert_eq!(client.reply().await, Ok(Response::Path(Some("/lock".into()))));
    assert_eq!(client.reply().await, Ok(Response::Empty));
    assert_eq!(client.stat("/small").await, Err(ErrorCode::NO_NODE));
    client.ask(Request::Create(large("/a"))).await.unwrap();
}
