//! Determines where a TCP connection comes from. All checks for a local caller rely on this address.
//!
//! A DNS query over UDP is judged by its source alone.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::TcpStream;

/// Istio's counterpart of 127.0.0.6.
const MESH_PROXY_V6: Ipv6Addr = Ipv6Addr::from_bits(6);

/// Returns the address of the caller of an accepted connection, which is loopback only if both ends are.
///
/// A mesh proxy passes on the connections of other hosts from a loopback address to this host's own address. The
/// caller is then unknown, and gets the unspecified address.
pub fn caller_address(stream: &TcpStream, peer: SocketAddr) -> SocketAddr {
    // A dual-stack socket reports IPv4 addresses as mapped IPv6 addresses.
    let source = peer.ip().to_canonical();
    let is_to_loopback = || stream.local_addr().is_ok_and(|local| local.ip().to_canonical().is_loopback());
    let is_proxied = source == MESH_PROXY_V6 || source.is_loopback() && !is_to_loopback();
    let caller: IpAddr = if is_proxied { Ipv4Addr::UNSPECIFIED.into() } else { source };
    SocketAddr::new(caller, peer.port())
}
