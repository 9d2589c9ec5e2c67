//! Finds the address to register for a service that listens on all interfaces, as services in containers do.
//!
//! The first of these that exists is used: `QUORATE_ADVERTISE`; `POD_IP`, which Kubernetes sets on request; the specific
//! address that the service listens on; an address of the host. Among several, the routing table decides, because one
//! such as that of `docker0` would make the service unreachable.

use std::{
    env, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{net::lookup_host, time::timeout};

use super::InstanceError;

/// The environment variables that set the address, in order of precedence.
const VARIABLES: [&str; 2] = ["QUORATE_ADVERTISE", "POD_IP"];
/// Addresses that are reserved for documentation, so that only the default route leads to them.
const BEYOND_DEFAULT_ROUTE: [&str; 2] = ["203.0.113.1:9", "[2001:db8::1]:9"];
const RESOLVE_WITHIN: Duration = Duration::from_secs(2);

/// What decides between the addresses of this host.
#[derive(Debug, Default)]
pub struct AddressHints {
    /// The addresses that the instance has registered, the newest first.
    pub registered: Vec<String>,
    /// The servers of the ensemble, as `host:port`.
    pub ensemble: Vec<String>,
    /// Whether the ensemble is for development, so that all callers are on this host.
    pub is_development: bool,
}

/// A socket that listens for connections.
pub trait Listener {
    /// Returns the address that the socket listens on.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

impl Listener for std::net::TcpListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.local_addr()
    }
}

impl Listener for tokio::net::TcpListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.local_addr()
    }
}

/// Returns the host to register for a listener, and the published port if the environment specifies one.
pub(super) async fn address(listening: IpAddr, hints: &AddressHints) -> Result<(String, Option<u16>), InstanceError> {
    if let Some(given) = first_set(VARIABLES.map(|name| env::var(name).unwrap_or_default())) {
        return split_port(&given);
    }
    if !listening.is_unspecified() {
        return Ok((listening.to_string(), None));
    }
    let interfaces = if_addrs::get_if_addrs().map_err(|error| InstanceError::Unclear {
        found: format!("none, because listing the interfaces failed: {error}"),
    })?;
    let interfaces =
        interfaces.into_iter().map(|one| Interface { ip: one.ip(), is_up: one.is_oper_up(), name: one.name });
    let address = choose(listening, interfaces.collect(), hints, source_address).await?;
    Ok((address.to_string(), None))
}

fn first_set(values: [String; 2]) -> Option<String> {
    values.iter().map(|value| value.trim()).find(|value| !value.is_empty()).map(str::to_owned)
}

/// Splits `host:port` and `[ipv6]:port`. Anything else is a host, which the caller validates.
fn split_port(address: &str) -> Result<(String, Option<u16>), InstanceError> {
    let has_port = |(host, _): &(&str, &str)| !address.contains('/') && (host.ends_with(']') || !host.contains(':'));
    let Some((host, port)) = address.rsplit_once(':').filter(has_port) else { return Ok((address.to_owned(), None)) };
    let invalid = |reason| Err(InstanceError::Address { address: address.to_owned(), reason });
    match port.parse() {
        _ if host.is_empty() => invalid("the host is missing; use host or host:port"),
        Ok(port @ 1..) => Ok((host.to_owned(), Some(port))),
        _ => invalid("the port must be a number from 1 to 65535"),
    }
}

struct Interface {
    name: String,
    ip: IpAddr,
    is_up: bool,
}

impl Interface {
    /// Such a bridge is the only interface left while the network is down. A registration must not stay there.
    fn is_container_bridge(&self) -> bool {
        ["docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr"].iter().any(|prefix| self.name.starts_with(prefix))
    }
}

async fn choose(
    listening: IpAddr,
    mut found: Vec<Interface>,
    hints: &AddressHints,
    source_address: fn(SocketAddr) -> Option<IpAddr>,
) -> Result<IpAddr, InstanceError> {
    found.retain(|one| one.is_up && !one.ip.is_loopback() && !is_link_local(one.ip));
    // A listener on `::` also accepts IPv4, which more callers can reach, unless only a bridge has it.
    let best = found.iter().min_by_key(|one| (one.is_container_bridge(), one.ip.is_ipv6()));
    if listening.is_ipv4() || best.is_some_and(|one| one.ip.is_ipv4()) {
        found.retain(|one| one.ip.is_ipv4());
    }
    let can_keep = |ip: &IpAddr| {
        found.iter().any(|one| one.ip == *ip && !one.is_container_bridge()) || hints.is_development && ip.is_loopback()
    };
    if let Some(kept) = hints.registered.iter().filter_map(|address| address.parse().ok()).find(can_keep) {
        return Ok(kept);
    }
    if let [only] = &*found {
        return Ok(only.ip);
    }
    let names: Vec<_> = found.iter().map(|one| format!("{} ({})", one.ip, one.name)).collect();
    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let route = |target| source_address(target).filter(|ip| found.iter().any(|one| one.ip == *ip));
    let servers = join_all(hints.ensemble.iter().map(|server| timeout(RESOLVE_WITHIN, lookup_host(server)))).await;
    let mut servers = servers.into_iter().filter_map(|resolved| resolved.ok()?.ok()).flatten().peekable();
    if servers.peek().is_none() && !hints.ensemble.is_empty() {
        tracing::warn!(servers = ?hints.ensemble, "failed to resolve the ensemble's names in time, so the registered address may be on another network; set QUORATE_ADVERTISE");
    }
    let (address, reason) = if let Some(ip) = servers.find_map(route) {
        (ip, "the route to the ensemble")
    } else if let Some(ip) = BEYOND_DEFAULT_ROUTE.iter().find_map(|target| route(target.parse().ok()?)) {
        (ip, "the default route")
    } else if hints.is_development {
        (Ipv4Addr::LOCALHOST.into(), "a development ensemble")
    } else {
        return Err(InstanceError::Unclear { found: names });
    };
    tracing::info!(%address, reason, found = names, "chose the address to register; set QUORATE_ADVERTISE to change it");
    Ok(address)
}

/// Consults the routing table. Connecting a UDP socket sends nothing.
fn source_address(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: &str = "0.0.0.0";

    const LAPTOP: [(&str, &str); 4] =
        [("127.0.0.1", "lo"), ("172.17.0.1", "docker0"), ("10.8.0.2", "tun0"), ("192.168.1.5", "wlan0")];

    /// The routing table of [`LAPTOP`].
    fn route(target: SocketAddr) -> Option<IpAddr> {
        let source = match target.to_string().split('.').next()? {
            "127" => "127.0.0.1",
            "10" => "10.8.0.2",
            _ if target.is_ipv4() => "192.168.1.5",
            _ => "fd00::9",
        };
        source.parse().ok()
    }

    /// An interface that is named `down` has no link.
    async fn chosen(listening: &str, interfaces: &[(&str, &str)], hints: &AddressHints) -> Result<String, String> {
        let interface = |&(ip, name): &(&str, &str)| Interface {
            ip: ip.parse().unwrap(),
            name: name.into(),
            is_up: name != "down",
        };
        let address = choose(listening.parse().unwrap(), interfaces.iter().map(interface).collect(), hints, route);
        address.await.map(|ip| ip.to_string()).map_err(|error| error.to_string())
    }

    #[test]
    fn first_configured_address_takes_precedence() {
        assert_eq!(first_set(["pay.example".into(), "10.0.0.7".into()]), Some("pay.example".into()));
        assert_eq!(first_set([" ".into(), "10.0.0.7\n".into()]), Some("10.0.0.7".into()));
    }

    #[test]
    fn advertised_address_may_include_a_port() {
        for (given, host, port) in [
            ("pay.example", "pay.example", None),
            ("pay.example:30080", "pay.example", Some(30080)),
            ("fd00::7", "fd00::7", None),
            ("[fd00::7]", "[fd00::7]", None),
            ("[fd00::7]:80", "[fd00::7]", Some(80)),
            ("http://pay", "http://pay", None),
        ] {
            assert_eq!(split_port(given), Ok((host.to_owned(), port)));
        }
        for invalid in ["pay:", "pay:0", "pay:65536", "pay:http", ":80", "[fd00::7]:"] {
            assert!(matches!(split_port(invalid), Err(InstanceError::Address { .. })), "{invalid}");
        }
    }

    #[quorate_testkit::test]
    async fn non_wildcard_listen_address_is_advertised() {
        for listening in ["10.0.0.8", "127.0.0.1"] {
            assert_eq!(
                address(listening.parse().unwrap(), &AddressHints::default()).await,
                Ok((listening.into(), None))
            );
        }
    }

    #[quorate_testkit::test]
    async fn wildcard_listener_advertises_the_only_routable_address() {
        let hints = AddressHints { is_development: true, ..AddressHints::default() };
        let container = [
            ("127.0.0.1", "lo"),
            ("10.0.0.9", "eth0"),
            ("::1", "lo"),
            ("fe80::1", "eth0"),
            ("fd00::9", "eth0"),
            ("172.17.0.1", "down"),
        ];

        assert_eq!(chosen(EVERY, &container, &hints).await, Ok("10.0.0.9".into()));
        assert_eq!(chosen("::", &container, &hints).await, Ok("10.0.0.9".into()));
        assert_eq!(chosen("::", &container[2..], &hints).await, Ok("fd00::9".into()));
    }

    #[quorate_testkit::test]
    async fn container_bridge_does_not_hide_the_address_of_an_ipv6_host() {
        let interfaces = [LAPTOP[1], ("fd00::9", "eth0")];

        assert_eq!(chosen("::", &interfaces, &AddressHints::default()).await, Ok("fd00::9".into()));
    }

    #[quorate_testkit::test]
    async fn route_to_a_remote_ensemble_precedes_the_default_route() {
        for (servers, expected) in [
            ("10.1.1.1:7101", "10.8.0.2"),
            ("127.0.0.1:7101 10.1.1.1:7101", "10.8.0.2"),
            ("localhost:7101", "192.168.1.5"),
            ("", "192.168.1.5"),
        ] {
            let hints = AddressHints {
                ensemble: servers.split_whitespace().map(Into::into).collect(),
                ..AddressHints::default()
            };

            assert_eq!(chosen(EVERY, &LAPTOP, &hints).await, Ok(expected.into()), "{servers}");
        }
    }

    #[quorate_testkit::test]
    async fn registration_keeps_its_address_while_the_host_has_it() {
        let hints = AddressHints { registered: vec!["10.8.0.2".into()], ..AddressHints::default() };

        assert_eq!(chosen(EVERY, &LAPTOP, &hints).await, Ok("10.8.0.2".into()));
        assert_eq!(chosen(EVERY, &[LAPTOP[3], ("10.8.0.2", "down")], &hints).await, Ok("192.168.1.5".into()));
        assert_eq!(chosen(EVERY, &[LAPTOP[1], LAPTOP[3]], &hints).await, Ok("192.168.1.5".into()));
    }

    #[quorate_testkit::test]
    async fn registration_keeps_neither_a_container_bridge_nor_an_address_that_it_would_never_choose() {
        let hints = AddressHints { registered: vec!["172.17.0.1".into(), "fd00::9".into()], ..AddressHints::default() };

        assert_eq!(chosen("::", &[LAPTOP[1], LAPTOP[3], ("fd00::9", "wlan0")], &hints).await, Ok("192.168.1.5".into()));
    }

    #[quorate_testkit::test]
    async fn loopback_is_used_only_with_a_development_ensemble() {
        let mut hints = AddressHints { is_development: true, ..AddressHints::default() };
        assert_eq!(chosen(EVERY, &LAPTOP[..1], &hints).await, Ok("127.0.0.1".into()));
        assert_eq!(chosen(EVERY, &LAPTOP[..3], &hints).await, Ok("127.0.0.1".into()));

        hints.registered.push("127.0.0.1".into());
        assert_eq!(chosen(EVERY, &LAPTOP, &hints).await, Ok("127.0.0.1".into()));

        hints.is_development = false;
        assert_eq!(chosen(EVERY, &LAPTOP, &hints).await, Ok("192.168.1.5".into()));
    }

    #[quorate_testkit::test]
    async fn ambiguous_or_missing_address_error_names_the_variable_to_set() {
        let hints = AddressHints::default();
        let several = chosen(EVERY, &[("10.0.0.9", "eth0"), ("172.17.0.1", "docker0")], &hints).await.unwrap_err();
        assert!(several.contains("10.0.0.9 (eth0), 172.17.0.1 (docker0)") && several.contains("POD_IP"), "{several}");

        let none = chosen(EVERY, &[("127.0.0.1", "lo"), ("fd00::9", "eth0")], &hints).await.unwrap_err();
        assert!(none.contains("none") && none.contains("QUORATE_ADVERTISE"), "{none}");
    }
}
