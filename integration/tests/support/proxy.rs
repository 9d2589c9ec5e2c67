//! The proxies that inject network faults.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use quorate_integration::{eventually::SOON, proxy::*};
use quorate_sidecar::testing::free_port;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};

/// How long to wait for data that must not arrive. Too short a time can hide a bug, but never fails a test.
const QUIET: Duration = Duration::from_millis(50);

/// Opens a connection from this process through a proxy, and returns both of its ends.
async fn connected(proxies: &mut Proxies) -> (TcpStream, TcpStream) {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let behind = TcpListener::bind((Ipv4Addr::LOCALHOST, free_port())).await.unwrap();
    proxies.open(address, 1, behind.local_addr().unwrap(), true).await.unwrap();
    let mut near = TcpStream::connect(address).await.unwrap();
    let (mut far, _) = timeout(SOON, behind.accept()).await.unwrap().unwrap();
    // Exchange data, because the far end is accepted before the proxy has finished connecting.
    near.write_all(b"hello").await.unwrap();
    receive(&mut far, "hello").await;
    (near, far)
}

async fn receive(stream: &mut TcpStream, expected: &str) {
    let mut buffer = vec![0; expected.len()];
    timeout(SOON, stream.read_exact(&mut buffer)).await.unwrap().unwrap();
    assert_eq!(String::from_utf8(buffer).unwrap(), expected);
}

#[tokio::test]
async fn proxy_forwards_data_in_both_directions() {
    let mut proxies = Proxies::default();
    let (mut near, mut far) = connected(&mut proxies).await;

    near.write_all(b"there").await.unwrap();
    receive(&mut far, "there").await;
    far.write_all(b"and back").await.unwrap();
    receive(&mut near, "and back").await;

    drop(near);
    assert_eq!(timeout(SOON, far.read(&mut [0])).await.unwrap().unwrap(), 0, "the close is forwarded too");
}

#[tokio::test]
async fn nothing_passes_a_cut_link_until_it_is_healed() {
    let mut proxies = Proxies::default();
    let (mut near, mut far) = connected(&mut proxies).await;

    proxies.cut(Side::Client, 1);
    near.write_all(b"late").await.unwrap();
    assert!(timeout(QUIET, far.read(&mut [0])).await.is_err(), "data passed a cut link");

    proxies.heal(Side::Client, 1);
    receive(&mut far, "late").await;
}

#[tokio::test]
async fn reset_closes_both_ends_and_allows_new_connections() {
    let mut proxies = Proxies::default();
    let (mut near, mut far) = connected(&mut proxies).await;

    proxies.reset(Side::Client, 1);

    for stream in [&mut near, &mut far] {
        let error = timeout(SOON, stream.read(&mut [0])).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
    connected(&mut proxies).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn proxy_attributes_a_connection_to_its_member() {
    let mut proxies = Proxies::default();
    proxies.know(7, std::process::id());
    let (mut near, mut far) = connected(&mut proxies).await;

    proxies.cut(Side::Client, 1);
    near.write_all(b"not cut").await.unwrap();
    receive(&mut far, "not cut").await;

    proxies.cut(Side::Member(7), 1);
    near.write_all(b"cut").await.unwrap();
    assert!(timeout(QUIET, far.read(&mut [0])).await.is_err(), "data passed a cut link");
}
