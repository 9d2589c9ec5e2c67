//! Resolves a listen address and binds it.
//!
//! The name of a machine or container may appear in DNS only after it has started, or may still resolve to its
//! predecessor. Both are temporary, so binding waits and logs a warning. An address that can never work fails
//! immediately.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::{
    net::{TcpListener, TcpSocket, lookup_host},
    time::Instant,
};
use tracing::{info, warn};

use crate::{
    config::{Address, limits},
    telemetry::LogThrottle,
};

/// The interval between lookups of a name that does not resolve to this host yet.
const LOOKUP_EVERY: Duration = Duration::from_millis(500);

/// How long a name may resolve to another machine, which is far longer than DNS responses are usually cached.
const MOVES_WITHIN: Duration = Duration::from_secs(120);

/// The DNS limits on the length of a name and of each label.
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// The reason why a listener could not be bound.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The host name is invalid and can never resolve.
    #[error("failed to listen on {address} ({door} port): cannot resolve the host name: {source}")]
    Resolve {
        /// The name of the listener.
        door: &'static str,
        /// The listen address.
        address: Address,
        /// The underlying error.
        source: io::Error,
    },
    /// Another process is listening on the address.
    #[error("failed to listen on {address} ({door} port): the address is already in use")]
    InUse {
        /// The name of the listener.
        door: &'static str,
        /// The listen address.
        address: Address,
    },
    /// Binding failed for another reason.
    #[error(
        "failed to listen on {address} ({door} port): {source}; \
         choose an address of this host and a port that this user may bind"
    )]
    Listen {
        /// The name of the listener.
        door: &'static str,
        /// The listen address.
        address: Address,
        /// The underlying error.
        source: io::Error,
    },
}

/// Listens on `address`. Waits indefinitely while the name does not resolve, and for [`MOVES_WITHIN`] while it resolves
/// to another machine. Cancel safe.
pub(super) async fn listen(door: &'static str, address: &Address) -> Result<TcpListener, BindError> {
    listen_at(door, address, || async { Ok(lookup_host((address.host(), address.port())).await?.collect()) }).await
}

/// [`listen`] with a custom resolver. With an `AsyncFn`, the future would not be `Send`.
async fn listen_at<F: Future<Output = io::Result<Vec<SocketAddr>>>>(
    door: &'static str,
    address: &Address,
    resolve: impl Fn() -> F,
) -> Result<TcpListener, BindError> {
    let invalid_name = invalid_name_reason(address.host());
    let warning = LogThrottle::default();
    let mut logged_reason = None;
    let mut elsewhere_since: Option<Instant> = None;
    loop {
        let waits_for = match resolve().await {
            Ok(found) if found.is_empty() => "the name resolves to no addresses".to_owned(),
            Ok(found) => match listen_on_any(&found) {
                Ok(listener) => {
                    if logged_reason.is_some() {
                        info!(door, %address, "listen address now resolves to this host");
                    }
                    return Ok(listener);
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    return Err(BindError::InUse { door, address: address.clone() });
                }
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                    let elsewhere = describe_remote_address(address, &found);
                    let since = *elsewhere_since.get_or_insert_with(Instant::now);
                    if invalid_name.is_some() || since.elapsed() >= MOVES_WITHIN {
                        let source = io::Error::new(error.kind(), elsewhere);
                        return Err(BindError::Listen { door, address: address.clone(), source });
                    }
                    elsewhere
                }
                Err(source) => return Err(BindError::Listen { door, address: address.clone(), source }),
            },
            Err(error) => match invalid_name {
                Some(reason) => {
                    let source = io::Error::new(io::ErrorKind::InvalidInput, reason);
                    return Err(BindError::Resolve { door, address: address.clone(), source });
                }
                None => error.to_string(),
            },
        };
        if logged_reason.replace(waits_for.clone()).as_ref() != Some(&waits_for) {
            warning.reset();
        }
        if warning.is_due() {
            warn!(
                door, %address, reason = waits_for,
                "waiting for the listen address to resolve to this host; if this persists, check its DNS record"
            );
        }
        tokio::time::sleep(LOOKUP_EVERY).await;
    }
}

/// Returns why `host` is not a valid DNS name, in which case waiting cannot help.
fn invalid_name_reason(host: &str) -> Option<&'static str> {
    let name = host.strip_suffix('.').unwrap_or(host);
    if is_ip(host) || name.split('.').all(|part| part.bytes().all(|byte| byte.is_ascii_digit())) {
        return Some("not a valid IP address or host name");
    }
    let fits = name.len() <= NAME_BYTES_MAX && name.split('.').all(|part| (1..=LABEL_BYTES_MAX).contains(&part.len()));
    (!fits).then_some("not a valid host name: each label must have 1 to 63 characters, and the whole name at most 253")
}

fn is_ip(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

fn describe_remote_address(address: &Address, found: &[SocketAddr]) -> String {
    if is_ip(address.host()) {
        return "the address does not belong to this host".to_owned();
    }
    let found: Vec<String> = found.iter().map(|found| found.ip().to_string()).collect();
    format!("the name resolves to {}, which does not belong to this host", found.join(", "))
}

/// Binds the first address that works, or returns the last error.
fn listen_on_any(addresses: &[SocketAddr]) -> io::Result<TcpListener> {
    let mut last = io::ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        match listen_on(*address) {
            Ok(listener) => return Ok(listener),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn listen_on(address: SocketAddr) -> io::Result<TcpListener> {
    let is_any = address.ip() == std::net::Ipv6Addr::UNSPECIFIED;
    let socket = match if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() } {
        // The kernel has no IPv6.
        Err(_) if is_any => return listen_on((std::net::Ipv4Addr::UNSPECIFIED, address.port()).into()),
        socket => socket?,
    };
    // Let a restarted server bind while the previous process's connections are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(limits::ACCEPT_BACKLOG)
}

#[cfg(test)]
mod tests {
    use std::{
        net::Ipv4Addr,
        sync::atomic::{AtomicU32, Ordering},
    };

    use super::*;

    const HERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
    /// An address from the documentation range, which no host has.
    const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 0);

    fn address(text: &str) -> Address {
        text.parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn bind_waits_until_the_name_resolves_to_this_host() {
        let lookups = AtomicU32::new(0);
        let resolve = async || match lookups.fetch_add(1, Ordering::Relaxed) {
            0..100 => Err(io::Error::other("Name or service not known")),
            100..200 => Ok(vec![ELSEWHERE]),
            200 => Ok(Vec::new()),
            _ => Ok(vec![HERE]),
        };

        let listener = listen_at("peer", &address("q-0.q:7201"), resolve).await.unwrap();

        assert!(listener.local_addr().unwrap().ip().is_loopback());
        assert_eq!(lookups.into_inner(), 202);
    }

    #[tokio::test(start_paused = true)]
    async fn bind_fails_if_the_name_keeps_resolving_to_another_host() {
        let begun = Instant::now();

        let refused = listen_at("peer", &address("q-0.q:7201"), async || Ok(vec![ELSEWHERE])).await.unwrap_err();

        assert!(begun.elapsed() >= MOVES_WITHIN);
        let message = refused.to_string();
        assert!(
            message.contains("q-0.q:7201") && message.contains("192.0.2.1, which does not belong to this host"),
            "{message}"
        );
    }

    #[quorate_testkit::test(real_time = "needs the addresses of the host")]
    async fn invalid_listen_addresses_fail_immediately() {
        let long = format!("{}.q:1", "a".repeat(64));
        for (text, message) in [
            ("192.0.2.1:1", "192.0.2.1:1 (peer port): the address does not belong to this host"),
            ("[2001:db8::1]:1", "failed to listen on [2001:db8::1]:1"),
            ("10.0.0.300:1", "not a valid IP address or host name"),
            ("q..q:1", "not a valid host name"),
            (&long, "not a valid host name"),
        ] {
            let error = listen("peer", &address(text)).await.unwrap_err().to_string();

            assert!(error.contains(message), "{error}");
        }
    }
}
