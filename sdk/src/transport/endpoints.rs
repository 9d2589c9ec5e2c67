//! Parsing of endpoints, and the order in which they are tried.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::Arc,
};

use parking_lot::Mutex;
use quorate_common::HostName;
use quorate_proto::v1;
use quorate_tls::Connector;

use super::{connector::StreamConnector, tls::Tls, unix};
use crate::error::{Error, Result};

/// A list of endpoints, as accepted by [`Client::builder`](crate::Client::builder): a string or a collection of
/// strings.
///
/// Within a string, endpoints are separated by commas, semicolons, whitespace or quotes, so a value from an environment
/// file or a JSON array can be passed unchanged.
pub trait IntoSeeds {
    /// Returns the endpoints, each in the form `http://host:port`, `https://host:port`, `host:port` or `unix:///path`.
    fn into_seeds(self) -> Vec<String>;
}

impl IntoSeeds for &str {
    fn into_seeds(self) -> Vec<String> {
        // Skip the brackets of a JSON array.
        let is_bracket = |seed: &str| matches!(seed, "" | "[" | "]" | "[]");
        self.split(is_separator).filter(|seed| !is_bracket(seed)).map(str::to_owned).collect()
    }
}

fn is_separator(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, ',' | ';' | '"' | '\'' | '`' | '\u{201c}'..='\u{201e}')
}

impl IntoSeeds for String {
    fn into_seeds(self) -> Vec<String> {
        self.as_str().into_seeds()
    }
}

impl IntoSeeds for &String {
    fn into_seeds(self) -> Vec<String> {
        self.as_str().into_seeds()
    }
}

impl<S: AsRef<str>> IntoSeeds for Vec<S> {
    fn into_seeds(self) -> Vec<String> {
        self.as_slice().into_seeds()
    }
}

impl<S: AsRef<str>> IntoSeeds for &Vec<S> {
    fn into_seeds(self) -> Vec<String> {
        self.as_slice().into_seeds()
    }
}

impl<S: AsRef<str>> IntoSeeds for &[S] {
    fn into_seeds(self) -> Vec<String> {
        self.iter().flat_map(|seed| seed.as_ref().into_seeds()).collect()
    }
}

impl<S: AsRef<str>, const N: usize> IntoSeeds for [S; N] {
    fn into_seeds(self) -> Vec<String> {
        self.as_slice().into_seeds()
    }
}

/// One endpoint. Its host name may resolve to several members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seed {
    is_secured: bool,
    host: String,
    port: u16,
    route: Route,
}

/// How a seed is reached. Except with TCP, its host and port are only the HTTP/2 authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Route {
    Tcp(HostName),
    Unix {
        path: Arc<Path>,
        /// Whether connections identify this process, for crash detection.
        identifies: bool,
    },
    Connector(StreamConnector),
}

/// The target of one connection attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    Tcp(SocketAddr),
    Unix(Arc<Path>),
    /// The connector of the seed.
    Connector,
}

impl Address {
    /// Whether traffic to this address stays on this machine. A connector is trusted to protect its streams.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            Self::Tcp(address) => address.ip().is_loopback(),
            Self::Unix(_) | Self::Connector => true,
        }
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => f.write_str(&unix::socket_endpoint(path)),
            Self::Connector => f.write_str("custom connector"),
        }
    }
}

impl Seed {
    fn local(route: Route) -> Self {
        Self { is_secured: false, host: "localhost".into(), port: 80, route }
    }

    fn tcp(is_secured: bool, host: String, port: u16) -> Self {
        let route = Route::Tcp(HostName::new(&authority(&host, port)));
        Self { is_secured, host, port, route }
    }

    fn parse(given: &str) -> Result<Self> {
        if let Some(path) = unix::parse(given) {
            let path =
                path.map_err(|reason| Error::Config { message: format!("invalid endpoint {given:?}: {reason}") })?;
            return Ok(Self::local(Route::Unix { path: path.into(), identifies: false }));
        }
        // Strip user information, which may contain a password, before the endpoint appears in an error.
        let printable = given.rsplit_once('@').map_or(given, |(_, address)| address);
        let refuse = |reason: &str| Err(Error::Config { message: format!("invalid endpoint {printable:?}: {reason}") });
        let (scheme, address) = given.split_once("://").unwrap_or(("http", given));
        let is_secured = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            _ => return refuse("the scheme must be http, https or unix"),
        };
        if address.contains('@') {
            return refuse("credentials are not allowed in an endpoint; use `auth` or QUORATE_AUTH");
        }
        let address = address.trim_end_matches('/');
        if address.contains(['/', '?', '#']) {
            return refuse("nothing may follow the port; to prefix paths, set a namespace");
        }
        let Some((host, port)) = address.rsplit_once(':').filter(|_| !address.ends_with(']')) else {
            return refuse("the port is missing; expected a URL such as http://host:7101");
        };
        let port = match port.parse() {
            Ok(number) if number > 0 && port.bytes().all(|digit| digit.is_ascii_digit()) => number,
            _ => return refuse("the port must be a number from 1 to 65535"),
        };
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) if address.contains('%') => {
                return refuse("IPv6 zone identifiers are not supported; use a routable address");
            }
            Some(address) if address.parse::<Ipv6Addr>().is_err() => {
                return refuse("the brackets do not contain a valid IPv6 address; expected a form such as [::1]:7101");
            }
            Some(address) => address,
            None => host,
        };
        if host.is_empty() {
            return refuse("the host is missing; expected a URL such as http://host:7101");
        }
        if host.parse::<Ipv6Addr>().is_err() {
            if host.contains(':') {
                return refuse(
                    "the host contains a colon; enclose an IPv6 address in brackets, as in http://[::1]:7101",
                );
            }
            let is_odd = |letter: &char| !(letter.is_ascii_alphanumeric() || matches!(letter, '-' | '.' | '_'));
            if let Some(odd) = host.chars().find(is_odd) {
                return refuse(&format!(
                    "{odd:?} is not allowed in a host name; use ASCII letters, digits, '-', '_' and '.'"
                ));
            }
        }
        Ok(Self::tcp(is_secured, host.to_ascii_lowercase(), port))
    }

    /// The client endpoint of `member`, with this seed's scheme and, unless the member reports one, its port.
    ///
    /// Returns `None` if the endpoint would not lead to the member. A loopback address does so only if the member list
    /// came from this machine (`is_local`) and the member runs on it too.
    pub(crate) fn of_member(&self, member: &v1::Member, is_local: bool) -> Option<Self> {
        let peer = Self::parse(&member.peer_address).ok()?;
        let listener = Self::parse(&member.client_address).ok();
        let port = listener.as_ref().map_or(self.port, |listener| listener.port);
        let is_on_this_machine = is_local && peer.is_loopback();
        let host = listener.filter(|listener| !listener.is_wildcard()).unwrap_or(peer).host;
        let seed = Self::tcp(self.is_secured, host, port);
        (!seed.is_wildcard() && (is_on_this_machine || !seed.is_loopback())).then_some(seed)
    }

    fn is_wildcard(&self) -> bool {
        self.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// Whether the endpoint uses TLS.
    pub(crate) fn is_secured(&self) -> bool {
        self.is_secured
    }

    /// The host and port, for messages.
    pub(crate) fn authority(&self) -> String {
        authority(&self.host, self.port)
    }

    /// The scheme, host and port.
    pub(super) fn origin(&self) -> String {
        format!("{}://{}", if self.is_secured { "https" } else { "http" }, self.authority())
    }

    pub(super) fn route(&self) -> &Route {
        &self.route
    }

    /// The only address of a seed that has no host name to resolve.
    pub(super) fn local_address(&self) -> Option<Address> {
        match &self.route {
            Route::Tcp(_) => None,
            Route::Unix { path, .. } => Some(Address::Unix(path.clone())),
            Route::Connector(_) => Some(Address::Connector),
        }
    }

    /// The host name or IP address.
    pub(crate) fn host(&self) -> &str {
        &self.host
    }
}

fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl std::fmt::Display for Seed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.local_address() {
            Some(address) => address.fmt(f),
            None => f.write_str(&self.origin()),
        }
    }
}

/// The endpoints of a client.
#[derive(Debug, Clone)]
pub(crate) struct Endpoints {
    seeds: Vec<Seed>,
    /// The number of leading seeds that are preferred over the rest. 0 without a fallback.
    preferred: usize,
    /// The endpoints of the current members by peer address, if the client follows membership. Shared by clones.
    discovered: Arc<Mutex<BTreeMap<String, Seed>>>,
}

impl Endpoints {
    pub(crate) fn parse(seeds: &[String]) -> Result<Self> {
        if seeds.is_empty() {
            return Err(Error::Config {
                message: "no endpoint was given; pass at least one, such as http://127.0.0.1:7101".into(),
            });
        }
        let seeds = seeds.iter().map(|seed| Seed::parse(seed)).collect::<Result<_>>()?;
        Ok(Self { seeds, preferred: 0, discovered: Arc::default() })
    }

    /// The single endpoint behind `connector`.
    pub(crate) fn with_connector(connector: StreamConnector) -> Self {
        Self::one(Seed::local(Route::Connector(connector)))
    }

    /// Sets whether connections to Unix sockets identify this process.
    pub(crate) fn with_crash_detection(mut self, is_enabled: bool) -> Self {
        for seed in &mut self.seeds {
            if let Route::Unix { identifies, .. } = &mut seed.route {
                *identifies = is_enabled;
            }
        }
        self
    }

    /// Appends fallback endpoints, which makes the existing ones preferred.
    pub(crate) fn with_fallback(mut self, fallback: &[String]) -> Result<Self> {
        let preferred = self.seeds.len();
        for seed in fallback {
            let seed = Seed::parse(seed)?;
            if !self.seeds.contains(&seed) {
                self.seeds.push(seed);
                self.preferred = preferred;
            }
        }
        Ok(self)
    }

    pub(crate) fn has_unix_socket(&self) -> bool {
        self.seeds.iter().any(|seed| matches!(seed.route, Route::Unix { .. }))
    }

    pub(crate) fn has_fallback(&self) -> bool {
        self.preferred > 0
    }

    /// Always false without a fallback.
    pub(crate) fn is_preferred(&self, seed: &Seed) -> bool {
        self.seeds[..self.preferred].contains(seed)
    }

    pub(crate) fn one(seed: Seed) -> Self {
        Self { seeds: vec![seed], preferred: 0, discovered: Arc::default() }
    }

    /// Replaces the discovered endpoints with those of `members`, as reported by the server at `source`. Returns them if
    /// they changed.
    pub(crate) fn discover(&self, members: &[v1::Member], source: &Address) -> Option<Vec<String>> {
        // The scheme comes from the configuration, so that a server cannot downgrade the client to plaintext.
        let remote = || self.seeds[self.preferred..].iter().filter(|seed| matches!(seed.route, Route::Tcp(_)));
        let template = remote().find(|seed| seed.is_secured).or_else(|| remote().next())?;
        let mut discovered = self.discovered.lock();
        let endpoint = |member: &v1::Member| {
            // An address that was reported earlier is better than an assumed port.
            let known = discovered.get(&member.peer_address).filter(|_| member.client_address.is_empty());
            let seed = known.cloned().or_else(|| template.of_member(member, source.is_local()))?;
            // An equal seed has the last known addresses.
            let seed = self.seeds.iter().chain(discovered.values()).find(|old| **old == seed).cloned().unwrap_or(seed);
            Some((member.peer_address.clone(), seed))
        };
        let current: BTreeMap<_, _> = members.iter().filter_map(endpoint).collect();
        if current.is_empty() || current == *discovered {
            return None;
        }
        *discovered = current;
        Some(discovered.values().map(Seed::to_string).collect())
    }

    /// Looks up all host names in the background, so that their addresses are known before a failover.
    pub(crate) fn refresh(&self) {
        for seed in self.seeds.iter().chain(self.discovered.lock().values()) {
            if let Route::Tcp(name) = &seed.route {
                name.refresh();
            }
        }
    }

    /// The TLS connector, if any endpoint uses TLS.
    pub(crate) fn tls_connector(&self, tls: &Tls) -> Result<Option<Arc<Connector>>> {
        if !self.seeds.iter().any(Seed::is_secured) {
            return Ok(None);
        }
        tls.connector().map(Some)
    }

    pub(crate) fn seeds(&self) -> &[Seed] {
        &self.seeds
    }

    /// The endpoints in the order to try them: preferred, then discovered, then the rest. Each group is shuffled so
    /// that clients spread across members.
    pub(crate) fn shuffled(&self) -> Vec<Seed> {
        let (preferred, rest) = self.seeds.split_at(self.preferred);
        let discovered = self.discovered.lock().values().cloned().collect();
        let mut seeds = Vec::new();
        for mut group in [preferred.to_vec(), discovered, rest.to_vec()] {
            group.retain(|seed| !seeds.contains(seed));
            fastrand::shuffle(&mut group);
            seeds.append(&mut group);
        }
        seeds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: &str = "127.0.0.1:7101";
    const REMOTE: &str = "10.0.0.1:7101";

    /// Reports members, as pairs of peer and client address, and returns the resulting order of endpoints.
    fn discover(endpoints: &Endpoints, source: &str, members: &[(&str, &str)]) -> Vec<String> {
        let member = |(peer, client): &(&str, &str)| v1::Member {
            peer_address: (*peer).into(),
            client_address: (*client).into(),
            ..v1::Member::default()
        };
        endpoints.discover(&members.iter().map(member).collect::<Vec<_>>(), &Address::Tcp(source.parse().unwrap()));
        endpoints.shuffled().iter().map(Seed::to_string).collect()
    }

    #[test]
    fn discovered_endpoint_is_the_client_address_as_seen_from_this_machine() {
        for (source, peer, client, expected) in [
            (REMOTE, "q4:7201", "front4:8000", Some("https://front4:8000")),
            (REMOTE, "q4:7201", "0.0.0.0:8000", Some("https://q4:8000")),
            (REMOTE, "[fd00::4]:7201", "[::]:8000", Some("https://[fd00::4]:8000")),
            (REMOTE, "q4:7201", "", Some("https://q4:9000")),
            (REMOTE, "q4:7201", "http://q4:8000", Some("https://q4:8000")),
            (LOCAL, "127.0.0.1:7204", "127.0.0.1:7104", Some("https://127.0.0.1:7104")),
            (LOCAL, "q4:7201", "127.0.0.1:7101", None),
            (REMOTE, "localhost:7204", "0.0.0.0:7104", None),
            (REMOTE, "0.0.0.0:7201", "0.0.0.0:7101", None),
            (REMOTE, "not an address", "q4:7101", None),
        ] {
            let endpoints = Endpoints::parse(&["https://q1:9000".into()]).unwrap();

            let found = discover(&endpoints, source, &[(peer, client)]);

            assert_eq!(found, expected.into_iter().chain(["https://q1:9000"]).collect::<Vec<_>>(), "{peer} {client}");
        }
    }

    #[test]
    fn discovered_members_extend_the_fallback_and_replace_each_other() {
        let near = "http://127.0.0.1:7101";
        let far = "https://q1:9000";
        let endpoints = Endpoints::parse(&[near.into()]).unwrap().with_fallback(&[far.into()]).unwrap();

        assert_eq!(discover(&endpoints, LOCAL, &[("q1:7201", "")]), [near, far]);
        assert_eq!(discover(&endpoints, REMOTE, &[("q4:7201", "q4:8000")]), [near, "https://q4:8000", far]);
        // An observer reports no client addresses, and a server that has just started may report no members.
        assert_eq!(discover(&endpoints, LOCAL, &[("q4:7201", "")]), [near, "https://q4:8000", far]);
        assert_eq!(discover(&endpoints, LOCAL, &[]), [near, "https://q4:8000", far]);
        assert_eq!(discover(&endpoints, LOCAL, &[("q5:7201", "")]), [near, "https://q5:9000", far]);
    }

    fn parse(seeds: impl IntoSeeds) -> Result<Vec<String>> {
        let endpoints = Endpoints::parse(&seeds.into_seeds())?;
        Ok(endpoints.seeds().iter().map(Seed::to_string).collect())
    }

    #[test]
    fn endpoints_are_parsed_from_common_spellings_and_list_formats() {
        for one in [
            "http://a:1",
            "HTTP://A:1/",
            "a:1",
            " a:1,",
            "\"http://a:1\"",
            "'http://a:1'\n",
            "http://a:1\r\n",
            "[\"http://a:1\"]",
            "\u{201c}a:1\u{201d}",
        ] {
            assert_eq!(parse(one).unwrap(), ["http://a:1"], "{one:?}");
        }
        for two in [
            "http://a:1, b:2/",
            "http://a:1;http://b:2",
            "http://a:1 http://b:2",
            "http://a:1\nhttp://b:2\n",
            "\"http://a:1\",\"http://b:2\"",
            "[\"http://a:1\", \"http://b:2\"]",
        ] {
            assert_eq!(parse(two).unwrap(), ["http://a:1", "http://b:2"], "{two:?}");
            assert_eq!(parse(vec![two.to_owned()]).unwrap(), ["http://a:1", "http://b:2"], "{two:?}");
        }
        assert_eq!(
            parse("UNIX:///run/A@b.sock, unix:/a, unix:b%20c/%c3%a9%2c, unix:7101").unwrap(),
            ["unix:///run/A@b.sock", "unix:///a", "unix:b%20c/%C3%A9%2C", "http://unix:7101"]
        );
        assert_eq!(parse(["http://[::1]:2", "::1:2"]).unwrap(), ["http://[::1]:2", "http://[::1]:2"]);
        assert_eq!(parse("HTTPS://A:1/, https://[::1]:2").unwrap(), ["https://a:1", "https://[::1]:2"]);
    }

    #[test]
    fn invalid_endpoints_are_rejected_with_a_reason() {
        for (bad, reason) in [
            ("", "no endpoint"),
            ("[]", "no endpoint"),
            ("a", "the port is missing"),
            ("http://", "the port is missing"),
            ("fe80::1", "in brackets"),
            ("[::1]", "the port is missing"),
            ("a:", "from 1 to 65535"),
            ("a:99999", "from 1 to 65535"),
            ("a:0", "from 1 to 65535"),
            ("a:+1", "from 1 to 65535"),
            (":1", "the host is missing"),
            ("unix:", "expected a path"),
            ("unix://run/client.sock", "three slashes"),
            ("/run/client.sock", "write unix:///"),
            (&format!("unix:///{}", "a".repeat(107)), "1 to 107 bytes"),
            ("zk://a:1", "the scheme must be http"),
            ("http://a:1/chroot", "namespace"),
            ("http:a:1", "contains a colon"),
            ("k\u{f6}ln:1", "'\u{f6}'"),
            ("\u{feff}a:1", "'\\u{feff}'"),
            ("${HOST}:1", "'$'"),
            ("http://[fe80::1%eth0]:1", "zone"),
            ("[a]:1", "valid IPv6 address"),
        ] {
            let Err(Error::Config { message }) = parse(bad) else { panic!("{bad:?} was taken") };
            assert!(message.contains(reason), "{bad:?}: {message}");
        }
    }

    #[test]
    fn endpoint_with_a_password_is_rejected_without_echoing_it() {
        let refused = parse("http://ann:secret@a:1").unwrap_err().to_string();

        assert!(refused.contains("auth") && refused.contains("a:1") && !refused.contains("secret"), "{refused}");
    }
}
