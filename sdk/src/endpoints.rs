//! The addresses of members: how they are given, and the order in which they are tried.

use std::{
    net::{Ipv6Addr, SocketAddr},
    sync::Arc,
};

use quorate_tls::Connector;

use crate::{
    error::{Error, Result},
    tls::Tls,
};

/// The addresses that [`Client::builder`](crate::Client::builder) accepts: one address, several in one string, or a
/// collection.
///
/// In a string, commas, semicolons, white space and quotes separate addresses, so you can pass the value of an
/// environment file or a JSON list unchanged.
pub trait IntoSeeds {
    /// The addresses, each `http://host:port`, `https://host:port` or `host:port`.
    fn into_seeds(self) -> Vec<String>;
}

impl IntoSeeds for &str {
    fn into_seeds(self) -> Vec<String> {
        // What is left of a list in JSON, and of an empty one.
        let is_bracket = |seed: &str| matches!(seed, "" | "[" | "]" | "[]");
        self.split(is_separator).filter(|seed| !is_bracket(seed)).map(str::to_owned).collect()
    }
}

fn is_separator(letter: char) -> bool {
    // The last one is the mark at the start of a file that some editors leave.
    letter.is_whitespace() || matches!(letter, ',' | ';' | '"' | '\'' | '`' | '\u{201c}'..='\u{201e}' | '\u{feff}')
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

/// The address of a member, or a name that stands for several.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seed {
    is_secured: bool,
    host: String,
    port: u16,
}

impl Seed {
    fn parse(given: &str) -> Result<Self> {
        // A password may stand before it, and is not for a log.
        let told = given.rsplit_once('@').map_or(given, |(_, address)| address);
        let refuse = |reason: &str| Err(Error::Config { message: format!("endpoint {told:?}: {reason}") });
        let (scheme, address) = given.split_once("://").unwrap_or(("http", given));
        let is_secured = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            _ => return refuse("the scheme must be http or https"),
        };
        if address.contains('@') {
            return refuse("who the client is does not stand in an endpoint; a client has `auth` for it");
        }
        let address = address.trim_end_matches('/');
        if address.contains(['/', '?', '#']) {
            return refuse("nothing may follow the port; what is to be put before paths is the namespace");
        }
        let Some((host, port)) = address.rsplit_once(':').filter(|_| !address.ends_with(']')) else {
            return refuse("the port is missing, as in http://host:7101");
        };
        let port = match port.parse() {
            Ok(number) if number > 0 && port.bytes().all(|digit| digit.is_ascii_digit()) => number,
            _ => return refuse("the port is not a number from 1 to 65535"),
        };
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) if address.contains('%') => return refuse("an address with a zone is not supported"),
            Some(address) if address.parse::<Ipv6Addr>().is_err() => {
                return refuse("in the brackets is no IPv6 address");
            }
            Some(address) => address,
            None => host,
        };
        if host.is_empty() {
            return refuse("the host is missing");
        }
        if host.parse::<Ipv6Addr>().is_err() {
            if host.contains(':') {
                return refuse("the host has a colon; an IPv6 address stands in brackets, as in http://[::1]:7101");
            }
            let is_odd = |letter: &char| !(letter.is_ascii_alphanumeric() || matches!(letter, '-' | '.' | '_'));
            if let Some(odd) = host.chars().find(is_odd) {
                return refuse(&format!("{odd:?} cannot stand in the name of a host"));
            }
        }
        Ok(Self { is_secured, host: host.to_ascii_lowercase(), port })
    }

    /// Whether it is spoken with by TLS.
    pub(crate) fn is_secured(&self) -> bool {
        self.is_secured
    }

    /// Host and port, for a sentence.
    pub(crate) fn place(&self) -> String {
        let text = self.to_string();
        text.split_once("://").map_or(text.as_str(), |(_, place)| place).to_owned()
    }

    /// The name or address.
    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// The addresses it stands for now, in random order.
    pub(crate) async fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
        let mut addresses: Vec<_> = tokio::net::lookup_host((self.host.as_str(), self.port)).await?.collect();
        fastrand::shuffle(&mut addresses);
        Ok(addresses)
    }
}

impl std::fmt::Display for Seed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scheme = if self.is_secured { "https" } else { "http" };
        if self.host.contains(':') {
            write!(f, "{scheme}://[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{scheme}://{}:{}", self.host, self.port)
        }
    }
}

/// All the addresses a client was given.
#[derive(Debug, Clone)]
pub(crate) struct Endpoints {
    seeds: Vec<Seed>,
    /// So many of them, from the first on, are preferred to the rest. 0 without a fallback.
    preferred: usize,
}

impl Endpoints {
    pub(crate) fn parse(seeds: &[String]) -> Result<Self> {
        if seeds.is_empty() {
            return Err(Error::Config { message: "no endpoint was given".into() });
        }
        Ok(Self { seeds: seeds.iter().map(|seed| Seed::parse(seed)).collect::<Result<_>>()?, preferred: 0 })
    }

    /// With further ones, for when these do not serve.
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

    pub(crate) fn has_fallback(&self) -> bool {
        self.preferred > 0
    }

    /// None is where there is no fallback.
    pub(crate) fn is_preferred(&self, seed: &Seed) -> bool {
        self.seeds[..self.preferred].contains(seed)
    }

    pub(crate) fn one(seed: Seed) -> Self {
        Self { seeds: vec![seed], preferred: 0 }
    }

    /// What shakes hands with those that want TLS, if any does.
    pub(crate) fn connector(&self, tls: &Tls) -> Result<Option<Arc<Connector>>> {
        if !self.seeds.iter().any(Seed::is_secured) {
            return Ok(None);
        }
        tls.connector().map(Some)
    }

    pub(crate) fn seeds(&self) -> &[Seed] {
        &self.seeds
    }

    /// In random order, so that clients spread over members; the preferred ones first.
    pub(crate) fn shuffled(&self) -> Vec<Seed> {
        let mut seeds = self.seeds.clone();
        let (preferred, rest) = seeds.split_at_mut(self.preferred);
        fastrand::shuffle(preferred);
        fastrand::shuffle(rest);
        seeds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(seeds: impl IntoSeeds) -> Result<Vec<String>> {
        let endpoints = Endpoints::parse(&seeds.into_seeds())?;
        Ok(endpoints.seeds().iter().map(Seed::to_string).collect())
    }

    #[test]
    fn addresses_are_taken_as_people_write_them() {
        for one in [
            "http://a:1",
            "HTTP://A:1/",
            "a:1",
            " a:1,",
            "\"http://a:1\"",
            "'http://a:1'\n",
            "\u{feff}http://a:1\r\n",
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
        assert_eq!(parse(["http://[::1]:2", "::1:2"]).unwrap(), ["http://[::1]:2", "http://[::1]:2"]);
        assert_eq!(parse("HTTPS://A:1/, https://[::1]:2").unwrap(), ["https://a:1", "https://[::1]:2"]);
    }

    #[test]
    fn what_cannot_work_is_refused_with_what_is_wrong_about_it() {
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
            ("zk://a:1", "the scheme must be http"),
            ("http://a:1/chroot", "namespace"),
            ("http:a:1", "has a colon"),
            ("k\u{f6}ln:1", "'\u{f6}'"),
            ("${HOST}:1", "'$'"),
            ("http://[fe80::1%eth0]:1", "zone"),
            ("[a]:1", "no IPv6 address"),
        ] {
            let Err(Error::Config { message }) = parse(bad) else { panic!("{bad:?} was taken") };
            assert!(message.contains(reason), "{bad:?}: {message}");
        }
    }

    #[test]
    fn a_password_in_an_endpoint_is_refused_and_not_repeated() {
        let refused = parse("http://ann:secret@a:1").unwrap_err().to_string();

        assert!(refused.contains("auth") && refused.contains("a:1") && !refused.contains("secret"), "{refused}");
    }
}
