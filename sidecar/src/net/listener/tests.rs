use std::{collections::VecDeque, time::Duration};

use quorate_tree::MemberId;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use super::*;
use crate::{
    net::connection::HTTP2_OPENING_BYTES,
    telemetry::metrics::{Levels, Metrics},
};

const WITHIN: Duration = Duration::from_secs(10);

async fn listener(bounds: ListenerLimits) -> (Listener, Metrics) {
    let metrics = Metrics::new(MemberId(1));
    let listener =
        Listener::bind("client", &Address::loopback(0), bounds, metrics.connections.of("client")).await.unwrap();
    (listener, metrics)
}

fn bounds(connections_max: usize, connections_per_address_max: usize) -> ListenerLimits {
    ListenerLimits { connections_max, connections_per_address_max }
}

#[quorate_testkit::test]
async fn port_in_use_error_names_the_address() {
    let (taken, metrics) = listener(bounds(1, 0)).await;
    let address = Address::loopback(taken.address().port());

    let again = Listener::bind("client", &address, bounds(1, 0), metrics.connections.of("client")).await;

    let message = format!("failed to listen on {address} (client port): the address is already in use");
    assert_eq!(again.unwrap_err().to_string(), message);
}

#[quorate_testkit::test(real_time = "needs TIME_WAIT")]
async fn listener_can_rebind_its_port_immediately() {
    let (mut first, metrics) = listener(bounds(4, 0)).await;
    let address = Address::loopback(first.address().port());
    let client = TcpStream::connect(first.address()).await.unwrap();
    let server = first.accept().await;

    // The server closes first, so its side of the connection stays in TIME_WAIT.
    drop((server, first));
    let again = Listener::bind("client", &address, bounds(4, 0), metrics.connections.of("client")).await;

    assert!(again.is_ok(), "{again:?}");
    drop(client);
}

#[cfg(target_os = "linux")]
#[quorate_testkit::test(real_time = "needs a duplicated descriptor")]
async fn drop_frees_the_port_despite_a_duplicated_descriptor() {
    let (first, metrics) = listener(bounds(4, 0)).await;
    let address = Address::loopback(first.address().port());
    let _copy = SockRef::from(&first.queue.socket.0).try_clone().unwrap();

    drop(first);
    let again = Listener::bind("client", &address, bounds(4, 0), metrics.connections.of("client")).await;

    assert!(again.is_ok(), "{again:?}");
}

#[quorate_testkit::test(real_time = "needs IPv6")]
#[ignore = "second tier: needs IPv6"]
async fn dual_stack_listener_reports_ipv4_peers_as_ipv4() {
    let metrics = Metrics::new(MemberId(1)).connections.of("client");
    let mut listener = Listener::bind("client", &"[::]:0".parse().unwrap(), bounds(1, 0), metrics).await.unwrap();
    let client = TcpStream::connect(("127.0.0.1", listener.address().port())).await.unwrap();

    let connection = listener.accept().await;

    assert_eq!(connection.peer(), client.local_addr().unwrap());
}

#[quorate_testkit::test]
async fn full_listener_closes_new_connections_and_counts_them() {
    let (mut listener, metrics) = listener(bounds(1, 0)).await;
    let address = listener.address();
    let _one = TcpStream::connect(address).await.unwrap();
    let first = listener.accept().await;

    let mut over = TcpStream::connect(address).await.unwrap();
    let ended = tokio::select! {
        biased;
        read = timeout(WITHIN, over.read_u8()) => read.expect("the connection is closed"),
        _ = listener.accept() => panic!("a second connection was accepted"),
    };

    assert!(ended.is_err(), "{ended:?}");
    let occupancy = listener.occupancy();
    assert_eq!((occupancy.connections(), occupancy.turned_away(), occupancy.is_full()), (1, 1, true));
    let text = metrics.render(&Levels::default());
    for series in [
        r#"quorate_connections{door="client"} 1"#,
        r#"quorate_connections_max{door="client"} 1"#,
        r#"quorate_connections_turned_away_total{door="client"} 1"#,
    ] {
        assert!(text.contains(series), "{series} in {text}");
    }

    drop(first);
    let _three = TcpStream::connect(address).await.unwrap();
    timeout(WITHIN, listener.accept()).await.expect("a slot is free again");
}

#[quorate_testkit::test]
async fn newest_overflow_connection_evicts_the_oldest() {
    let (listener, _metrics) = listener(bounds(1, 0)).await;
    let overflow_max = 4;
    let mut listener = listener.with_overflow(overflow_max);
    let address = listener.address();
    let _one = TcpStream::connect(address).await.unwrap();
    let first = listener.accept().await;
    assert!(!first.caller().is_overflow);

    let mut callers = Vec::new();
    let mut overflow = Vec::new();
    for _ in 0..overflow_max {
        callers.push(TcpStream::connect(address).await.unwrap());
        overflow.push(listener.accept().await);
    }
    assert!(overflow.iter().all(|connection| connection.caller().is_overflow));
    let mut oldest = overflow.remove(0);
    let leaves = tokio::spawn(async move { oldest.read_u8().await.map_err(|error| error.kind()) });
    callers.push(TcpStream::connect(address).await.unwrap());
    let newest = timeout(WITHIN, listener.accept()).await.expect("another overflow connection is accepted");

    assert!(newest.caller().is_overflow);
    assert_eq!(leaves.await.unwrap(), Err(io::ErrorKind::ConnectionAborted));
}

#[quorate_testkit::test]
async fn authenticated_connection_is_not_evicted() {
    let (listener, _metrics) = listener(bounds(4, 0)).await;
    let mut listener = listener.with_authentication();
    let address = listener.address();
    let _member = TcpStream::connect(address).await.unwrap();
    let mut principal = listener.accept().await;
    principal.admission().unwrap().mark_authenticated();

    let mut callers = Vec::new();
    let mut unauthenticated = VecDeque::new();
    for _ in 0..20 {
        callers.push(TcpStream::connect(address).await.unwrap());
        if unauthenticated.len() == 2 {
            let mut oldest: Connection = unauthenticated.pop_front().unwrap();
            tokio::spawn(async move { oldest.read_u8().await });
        }
        unauthenticated.push_back(timeout(WITHIN, listener.accept()).await.expect("the newest connection is accepted"));
    }

    assert!(timeout(Duration::from_millis(20), principal.read_u8()).await.is_err(), "it must not be evicted");
    let occupancy = listener.occupancy();
    assert_eq!((occupancy.connections(), occupancy.turned_away(), occupancy.is_full()), (3, 18, true));
    unauthenticated.back().unwrap().admission().unwrap().mark_authenticated();
    assert!(!occupancy.is_full());
    drop((principal, unauthenticated));
    assert_eq!(occupancy.connections(), 0);
}

#[quorate_testkit::test]
async fn per_address_connection_limit_is_enforced() {
    let (mut listener, metrics) = listener(bounds(8, 1)).await;
    let address = listener.address();
    let _one = TcpStream::connect(address).await.unwrap();
    let first = listener.accept().await;

    let mut over = TcpStream::connect(address).await.unwrap();
    let refused = tokio::select! {
        biased;
        read = over.read_u8() => read,
        _ = listener.accept() => panic!("a second connection was accepted"),
    };
    assert!(refused.is_err(), "the connection must be closed");
    let text = metrics.render(&Levels::default());
    assert!(text.contains(r#"quorate_connections_refused_total{door="client"} 1"#), "{text}");

    drop(first);
    let _three = TcpStream::connect(address).await.unwrap();
    timeout(WITHIN, listener.accept()).await.expect("the address is below its limit again");
}

#[quorate_testkit::test]
async fn connection_times_out_without_a_complete_http2_preface() {
    let (mut listener, metrics) = listener(bounds(1, 0)).await;
    let mut silent = TcpStream::connect(listener.address()).await.unwrap();
    silent.write_all(b"PRI * HTTP/2.0\r\n").await.unwrap();
    let mut first = listener.accept().await.opened_within(HTTP2_OPENING_BYTES, Duration::from_millis(20));

    let mut read = Vec::new();
    let ended = timeout(WITHIN, first.read_to_end(&mut read)).await.expect("the read fails at the deadline");

    assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
    assert_eq!(read, b"PRI * HTTP/2.0\r\n");
    drop((first, metrics));
}

#[quorate_testkit::test]
async fn connection_may_idle_after_its_preface() {
    let (mut listener, _metrics) = listener(bounds(1, 0)).await;
    let mut client = TcpStream::connect(listener.address()).await.unwrap();
    client.write_all(b"opened").await.unwrap();
    let mut connection = listener.accept().await.opened_within(6, Duration::from_millis(20));
    connection.read_exact(&mut [0; 6]).await.unwrap();

    let silence = timeout(Duration::from_millis(60), connection.read_u8()).await;

    assert!(silence.is_err(), "{silence:?}");
}
