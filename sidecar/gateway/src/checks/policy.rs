//! Decides which addresses a probe may connect to, so that checks cannot be used as a request proxy.
//!
//! The policy judges addresses and never names. The prober connects to exactly the address that was judged.
//!
//! Link-local, multicast and unspecified addresses and the sidecar's own ports are always refused. A forbidden IP
//! address gets 403, and a host name is checked at each probe. Probes use no proxy and send no client certificate, and
//! response bodies are discarded.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

/// Who has defined a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The operator, in `--services-dir`.
    File,
    /// An API caller with this source address.
    Caller(IpAddr),
}

/// Why a target is not allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Forbidden {
    #[error(
        "link-local, multicast, broadcast and unspecified addresses are not allowed; use a routable or loopback address"
    )]
    Special,
    #[error("this is a port of the sidecar itself; use the port of the instance")]
    OwnPort,
    #[error(
        "the target is not the caller's address; register from the target's host, or add the target to --check-networks"
    )]
    Foreign,
}

/// The inputs of the policy.
#[derive(Clone, Copy, Debug)]
pub(super) struct TargetPolicy<'a> {
    /// `--check-networks`.
    pub(super) networks: &'a [IpNet],
    /// The addresses of this host's network interfaces.
    pub(super) interfaces: &'a [IpAddr],
    /// The sidecar's listeners.
    pub(super) listeners: &'a [SocketAddr],
}

impl TargetPolicy<'_> {
    pub(super) fn check(&self, trust: Trust, target: SocketAddr) -> Result<(), Forbidden> {
        // An IPv4 address in IPv6 form reaches the same host.
        let ip = target.ip().to_canonical();
        if is_special(ip) {
            return Err(Forbidden::Special);
        }
        let is_this_host = ip.is_loopback() || self.interfaces.contains(&ip);
        let is_reached = |listener: &SocketAddr| {
            let bound = listener.ip().to_canonical();
            listener.port() == target.port() && (bound == ip || bound.is_unspecified() && is_this_host)
        };
        if self.listeners.iter().any(is_reached) {
            return Err(Forbidden::OwnPort);
        }
        let Trust::Caller(caller) = trust else { return Ok(()) };
        let caller = caller.to_canonical();
        let is_own = ip == caller || caller.is_loopback() && is_this_host;
        if is_own || self.networks.iter().any(|network| network.contains(&ip)) {
            Ok(())
        } else {
            Err(Forbidden::Foreign)
        }
    }
}

fn is_special(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_multicast() || ip.is_broadcast() || ip.octets()[0] == 0,
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.is_multicast() || ip.is_unspecified(),
    }
}

#[cfg(test)]
mod tests {
    use super::{Forbidden::*, *};

    /// Evaluates the policy of a host with the address 192.0.2.1. Nothing is sent. An empty caller stands for a file.
    fn check(networks: &[&str], caller: &str, target: &str) -> Result<(), Forbidden> {
        let networks: Vec<_> = networks.iter().map(|network| network.parse().unwrap()).collect();
        let listeners = ["0.0.0.0:7600", "127.0.0.1:7601"].map(|address| address.parse().unwrap());
        let policy =
            TargetPolicy { networks: &networks, interfaces: &["192.0.2.1".parse().unwrap()], listeners: &listeners };
        policy.check(caller.parse().map_or(Trust::File, Trust::Caller), target.parse().unwrap())
    }

    #[test]
    fn a_caller_may_target_only_itself_and_the_listed_networks() {
        for (caller, target, expected) in [
            ("192.0.2.7", "192.0.2.7:80", Ok(())),
            ("::ffff:192.0.2.7", "192.0.2.7:80", Ok(())),
            ("192.0.2.7", "192.0.2.8:80", Err(Foreign)),
            ("192.0.2.7", "192.0.2.1:80", Err(Foreign)),
            ("192.0.2.7", "127.0.0.1:80", Err(Foreign)),
            ("192.0.2.7", "[::ffff:127.0.0.1]:80", Err(Foreign)),
            ("192.0.2.7", "198.51.100.9:80", Ok(())),
            ("192.0.2.7", "[::ffff:198.51.100.9]:80", Ok(())),
            ("127.0.0.1", "192.0.2.1:80", Ok(())),
            ("::1", "127.0.0.2:80", Ok(())),
            ("127.0.0.1", "192.0.2.7:80", Err(Foreign)),
            ("", "203.0.113.5:80", Ok(())),
        ] {
            assert_eq!(check(&["198.51.100.0/24"], caller, target), expected, "{caller} -> {target}");
        }
    }

    #[test]
    fn special_addresses_and_own_ports_are_refused_to_everyone() {
        for caller in ["", "127.0.0.1", "169.254.1.1"] {
            for (target, expected) in [
                ("169.254.1.1:80", Err(Special)),
                ("[::ffff:169.254.1.1]:80", Err(Special)),
                ("[fe80::1]:80", Err(Special)),
                ("224.0.0.1:80", Err(Special)),
                ("[ff02::1]:80", Err(Special)),
                ("255.255.255.255:80", Err(Special)),
                ("0.0.0.0:80", Err(Special)),
                ("[::]:80", Err(Special)),
                ("127.0.0.1:7601", Err(OwnPort)),
                ("[::ffff:127.0.0.1]:7601", Err(OwnPort)),
                ("127.0.0.9:7600", Err(OwnPort)),
                ("192.0.2.1:7600", Err(OwnPort)),
                // The same port numbers elsewhere.
                ("192.0.2.1:7601", Ok(())),
                ("192.0.2.7:7600", Ok(())),
            ] {
                assert_eq!(check(&["0.0.0.0/0", "::/0"], caller, target), expected, "{caller} -> {target}");
            }
        }
    }
}
