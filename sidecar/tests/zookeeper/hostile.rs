//! Malicious or broken clients must not affect other clients.

use std::time::Duration;

use bytes::{BufMut as _, BytesMut};
use quorate_sidecar::testing::TestEnsemble;
use quorate_wire::{
    Acl, ConnectRequest, CreateKind, ErrorCode, MultiOp, MultiRead, OpCode, Request, Response, create_flags,
};
use tokio::time::timeout;

use super::client::{
    Client, Message, PATIENCE, Raw, auth, connect_frame, create, creation, eventually, exists, get, get_data, member,
    new_session, open_acl, set,
};

#[quorate_testkit::test]
async fn invalid_frame_length_closes_the_connection_without_a_response() {
    let ensemble = member().await;
    let address = ensemble.zookeeper_endpoint(1);
    for length in [-1, i32::MIN, 0x500_0000, i32::MAX] {
        // Before the handshake and after it.
        let mut raw = Raw::connect(&address).await;
        raw.send(&length.to_be_bytes()).await;
        assert_eq!(raw.rest().await, b"", "{length}");

        let mut client = Client::open(&address).await;
        client.raw.send(&length.to_be_bytes()).await;
        assert_eq!(client.raw.rest().await, b"", "{length}");
    }
}

#[quorate_testkit::test]
async fn requests_before_a_malformed_frame_are_answered() {
    let ensemble = member().await;
    for garbage in [&[0, 0, 0, 4, 0, 0, 0, 1][..], &[0, 0, 0, 0], &[0x7f, 0xff, 0xff, 0xff]] {
        let mut client = Client::open(&ensemble.zookeeper_endpoint(1)).await;
        let mut out = BytesMut::new();
        create("/n-", "", create_flags::EPHEMERAL_SEQUENTIAL).encode(1, &mut out);
        out.put_slice(garbage);

        client.raw.send(&out).await;

        let answer = client.raw.frame().await.unwrap();
        assert_eq!(answer[..4], [0, 0, 0, 1]);
        assert_eq!(client.raw.frame().await, None);
    }
}

#[quorate_testkit::test]
async fn large_request_is_accepted_and_oversized_request_is_rejected() {
    let ensemble = member().await;
    let mut client = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    let data: &'static str = Box::leak("x".repeat(1_020_000).into_boxed_str());
    client.create("/large", data, 0).await.unwrap();
    let Ok(quorate_wire::Response::Data { data: got, .. }) = client.ask(get_data("/large", false)).await else {
        panic!()
    };
    assert_eq!(got.unwrap().len(), data.len());

    let data: &'static str = Box::leak("x".repeat(1_048_600).into_boxed_str());
    assert_eq!(client.create("/larger", data, 0).await, Err(ErrorCode::BAD_ARGUMENTS));

    // The requests before and after an oversized one are still answered.
    let mut out = BytesMut::new();
    for (xid, path) in [(101, "/a"), (102, "/larger"), (103, "/b")] {
        create(path, if path == "/larger" { data } else { "" }, 0).encode(xid, &mut out);
    }
    client.raw.send(&out).await;
    for (xid, error) in [(101, 0), (102, -8), (103, 0)] {
        let answer = client.raw.frame().await.unwrap();
        assert_eq!((&answer[..4], &answer[12..16]), (&i32::to_be_bytes(xid)[..], &i32::to_be_bytes(error)[..]));
    }
}

#[quorate_testkit::test]
async fn truncated_requests_get_a_reply_and_keep_the_connection_open() {
    let ensemble = member().await;
    let mut client = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    let mut ttl = creation(CreateKind::Ttl, "/t", "data", create_flags::PERSISTENT_WITH_TTL);
    ttl.ttl_ms = 1_000_000;
    let bodies: Vec<BytesMut> = [
        Request::Create(creation(CreateKind::Create, "/c", "data", 0)),
        Request::Create(ttl),
        Request::SetAcl(quorate_wire::SetAcl { path: "/c".into(), acl: super::client::open_acl(), version: -1 }),
        super::client::set("/c", "data", -1),
        super::client::delete("/c", -1),
    ]
    .iter()
    .map(|request| {
        let mut frame = BytesMut::new();
        request.encode(1, &mut frame);
        frame.split_off(12)
    })
    .collect();

    for op in OpCode::ALL {
        if matches!(op, OpCode::Ping | OpCode::CloseSession | OpCode::Auth) {
            continue;
        }
        for body in &bodies {
            let mut sent = 0;
            for length in 0..body.len() {
                client.send_code(op.code(), &body[..length]).await;
                // Also append a length field that exceeds the rest of the frame.
                let mut wild = body[..length].to_vec();
                wild.extend_from_slice(&[0x7f, 0xff, 0xff, 0xf0, 1, 2, 3]);
                client.send_code(op.code(), &wild).await;
                sent += 2;
            }
            for _ in 0..sent {
                // Any reply will do. It is not decoded, because it may not be valid for this operation.
                client.raw.frame().await.expect("the connection stays");
            }
        }
    }
    let mut other = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    assert!(other.stat("/").await.is_ok());
}

#[quorate_testkit::test]
async fn random_requests_close_at_most_their_own_connection() {
    let ensemble = member().await;
    let address = ensemble.zookeeper_endpoint(1);
    let mut state = 0x2545_f491_4f6c_dd1d_u64;
    let mut random = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    for _ in 0..100 {
        let mut client = Client::open(&address).await;
        let mut out = BytesMut::new();
        for _ in 0..20 {
            let length = (random() % 64) as u32;
            out.put_u32(length + 8);
            out.put_u32(1);
            let op = OpCode::ALL[(random() % OpCode::ALL.len() as u64) as usize];
            out.put_i32(if random().is_multiple_of(8) { random() as i32 } else { op.code() });
            for _ in 0..length {
                out.put_u8(if random().is_multiple_of(2) { 0 } else { random() as u8 });
            }
        }
        let _ = tokio::io::AsyncWriteExt::write_all(&mut client.raw.stream, &out).await;
        tokio::io::AsyncWriteExt::shutdown(&mut client.raw.stream).await.unwrap();
        client.raw.rest().await;
    }

    let mut other = Client::open(&address).await;
    assert!(other.stat("/").await.is_ok());
}

#[quorate_testkit::test]
async fn partial_frames_do_not_block_other_clients() {
    let ensemble = member().await;
    let address = ensemble.zookeeper_endpoint(1);
    let mut halves = Vec::new();
    for _ in 0..50 {
        let mut client = Client::open(&address).await;
        // Announce a frame of one megabyte, but send only two bytes of it.
        client.raw.send(&[0, 0x0f, 0xff, 0xf0, 0, 0]).await;
        halves.push(client);
        let mut raw = Raw::connect(&address).await;
        raw.send(&connect_frame(&new_session())[..20]).await;
    }

    let mut other = Client::open(&address).await;
    assert!(other.stat("/").await.is_ok());
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn partial_frames_share_a_memory_limit() {
    let ensemble = member().await;
    let address = ensemble.zookeeper_endpoint(1);
    let mut other = Client::open(&address).await;
    let mut half = BytesMut::new();
    half.put_i32(1_048_575);
    half.put_bytes(b'x', 1_000_000);
    let mut clients = Vec::new();
    for _ in 0..290 {
        let mut client = Client::open(&address).await;
        // The server may close the connection during the write.
        let _ = tokio::io::AsyncWriteExt::write_all(&mut client.raw.stream, &half).await;
        clients.push(client);
    }

    assert_eq!(clients.pop().unwrap().raw.rest().await, b"", "the last connections are closed");
    assert!(other.ask(create("/a", "", 0)).await.is_ok());
    clients.clear();
    let data: &'static str = Box::leak("x".repeat(1_000_000).into_boxed_str());
    eventually("memory that is free again", async || {
        let mut client = Client::open(&address).await;
        client.send(&set("/a", data, -1)).await;
        matches!(client.hear().await, Some(Message::Reply { result: Ok(_), .. }))
    })
    .await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn connection_without_a_handshake_is_closed_after_ten_seconds() {
    let ensemble = member().await;
    let address = ensemble.zookeeper_endpoint(1);
    let begun = tokio::time::Instant::now();
    let mut silent = Raw::connect(&address).await;
    let mut half = Raw::connect(&address).await;
    half.send(&[0, 0, 0, 45, 0]).await;

    assert_eq!((silent.frame().await, half.stream.readable().await.is_ok()), (None, true));

    assert!(begun.elapsed() >= Duration::from_millis(9_900), "{:?}", begun.elapsed());
}

#[quorate_testkit::test]
async fn client_that_does_not_read_is_disconnected_without_affecting_others() {
    let ensemble = member().await;
    let address = ensemble.zookeeper_endpoint(1);
    let mut writer = Client::open(&address).await;
    let data: &'static str = Box::leak("x".repeat(500_000).into_boxed_str());
    writer.create("/large", data, 0).await.unwrap();
    let request = ConnectRequest { timeout_ms: 4_000, ..new_session() };
    let mut stuck = Client::connect(&address, &request).await.unwrap();
    let mut requests = BytesMut::new();
    for xid in 1..=100_000 {
        get_data("/large", false).encode(xid, &mut requests);
    }

    // The replies total 50 GB, which exceeds any buffer.
    let _ = timeout(Duration::from_millis(500), async {
        tokio::io::AsyncWriteExt::write_all(&mut stuck.raw.stream, &requests).await
    })
    .await;

    for _ in 0..100 {
        assert!(writer.stat("/large").await.is_ok());
    }
    eventually("the end of the connection", async || {
        let mut raw = Raw::connect(&address).await;
        raw.send(b"srvr").await;
        String::from_utf8(raw.rest().await).unwrap().contains("\nConnections: 2\n")
    })
    .await;
    assert!(stuck.raw.rest().await.len() < 100_000_000);
    assert!(writer.stat("/large").await.is_ok());
}

#[quorate_testkit::test(real_time = "detects expensive computation by its duration")]
#[ignore = "second tier: long"]
async fn repeated_requests_for_oversized_replies_do_not_block_other_clients() {
    let ensemble = member().await;
    let address = ensemble.zookeeper_endpoint(1);
    let mut greedy = Client::open(&address).await;
    let mut other = Client::open(&address).await;
    greedy.create_empty("/wide").await;
    // 69 MB of names, which exceeds the reply size limit.
    let plants: Vec<_> = (0..1150).map(|n| format!("/wide/{n:060000}")).collect();
    for plants in plants.chunks(50) {
        greedy.send_all(&plants.iter().map(|path| create(path, "", 0)).collect::<Vec<_>>()).await;
        for _ in plants {
            greedy.reply().await.unwrap();
        }
    }
    let children = || get("/wide", false);
    // A full frame of reads would take minutes if the server listed the children for each.
    let many = (0..50_000).map(|_| MultiRead::GetChildren(children())).collect();
    greedy.send(&Request::MultiRead(many)).await;
    greedy.send_all(&vec![Request::GetChildren(children()); 10_000]).await;

    for _ in 0..20 {
        assert!(other.ask(set("/wide", "x", -1)).await.is_ok());
    }
    for _ in 0..10_001 {
        assert_eq!(greedy.reply().await, Err(ErrorCode::MARSHALLING_ERROR));
    }
}

#[quorate_testkit::test(real_time = "detects expensive computation by its duration")]
async fn long_acls_and_many_credentials_do_not_block_other_clients() {
    let ensemble = member().await;
    let address = ensemble.zookeeper_endpoint(1);
    let mut greedy = Client::open(&address).await;
    let mut other = Client::open(&address).await;
    let entry =
        |n: usize| Acl { permissions: 31, scheme: "digest".into(), id: Some(format!("u{n:03}:{}", "A".repeat(28))) };
    for n in 0..100 {
        greedy.ask(auth("digest", Box::leak(format!("u{n:03}:p").into_boxed_str()))).await.unwrap();
    }
    let mut guarded = creation(CreateKind::Create, "/guarded", "", 0);
    guarded.acl = (0..1023).map(entry).chain(open_acl()).collect();
    greedy.ask(Request::Create(guarded)).await.unwrap();
    let check = || MultiOp::Check { path: "/guarded".into(), version: -1 };
    let mut often = creation(CreateKind::Create, "/often", "", 0);
    often.acl = vec![Acl { permissions: 31, scheme: "auth".into(), id: None }; 40_000];

    // These would take minutes if the server compared all pairs of entries and identities.
    greedy.send(&Request::Multi((0..16_384).map(|_| check()).collect())).await;
    greedy.send(&Request::Create(often)).await;

    assert!(other.ask(create("/other", "", 0)).await.is_ok());
    assert!(matches!(greedy.reply().await, Ok(Response::Multi(results)) if results.len() == 16_384));
    assert!(greedy.reply().await.is_ok());
}

#[quorate_testkit::test]
async fn watched_paths_have_a_memory_limit() {
    let ensemble = member().await;
    let mut client = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    let long = "x".repeat(1_000_000);
    let mut refused = 0;
    for n in 0..70 {
        let path = format!("/{n}{long}");
        match client.ask(exists(&path, true)).await {
            Err(ErrorCode::NO_NODE) => assert_eq!(refused, 0),
            Err(ErrorCode::OPERATION_TIMEOUT) => refused += 1,
            other => panic!("{other:?}"),
        }
    }
    assert!(refused > 0);
    assert_eq!(client.ask(exists("/short", false)).await, Err(ErrorCode::NO_NODE));
}

#[quorate_testkit::test]
async fn slow_reader_gets_all_replies_in_order() {
    let ensemble = member().await;
    let mut client = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    let data: &'static str = Box::leak("x".repeat(200_000).into_boxed_str());
    client.create("/large", data, 0).await.unwrap();
    let requests: Vec<_> = (0..400).map(|_| get_data("/large", false)).collect();

    let first = client.send_all(&requests).await[0];
    for nth in 0..400 {
        let Some(Message::Reply { xid, result, .. }) = client.hear().await else { panic!() };
        assert!(xid == first + nth && result.is_ok());
    }
}

#[quorate_testkit::test]
async fn connections_per_address_are_limited() {
    let builder = TestEnsemble::builder().members(1).tick(Duration::from_secs(2));
    let ensemble = builder.settings(|settings| settings.listeners.connections_per_address = 3).start().await.unwrap();
    let address = ensemble.zookeeper_endpoint(1);
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(Client::open(&address).await);
    }

    let mut over = Raw::connect(&address).await;
    assert_eq!(over.rest().await, b"");

    let mut last = clients.pop().unwrap();
    last.ask(Request::CloseSession).await.unwrap();
    last.ended().await;
    drop(last);
    let again = timeout(PATIENCE, async {
        loop {
            // The connection slot becomes free once the server notices the disconnect.
            let mut raw = Raw::connect(&address).await;
            let sent = tokio::io::AsyncWriteExt::write_all(&mut raw.stream, &connect_frame(&new_session())).await;
            if sent.is_ok() && raw.frame().await.is_some() {
                return;
            }
        }
    });
    again.await.unwrap();
    assert!(clients[0].ask(exists("/", false)).await.is_ok());
    assert_eq!(clients[0].ask(exists("/no", false)).await, Err(ErrorCode::NO_NODE));
}
