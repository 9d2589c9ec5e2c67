//! A health check as users write it, and its validated form.

use std::{collections::BTreeMap, net::IpAddr, ops::RangeInclusive, time::Duration};

use bytes::Bytes;
use hyper::{
    HeaderMap, Method, Uri,
    header::{CONTENT_LENGTH, HeaderName, HeaderValue, TRANSFER_ENCODING},
    http::uri::PathAndQuery,
};
use percent_encoding::{AsciiSet, percent_encode};
use serde::{Deserialize, Serialize};

use super::Trust;
use crate::ApiError;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const INTERVAL_MS: RangeInclusive<u64> = 1_000..=DAY_MS;
const TIMEOUT_MS: RangeInclusive<u64> = 100..=30_000;
const REMOVE_AFTER_MS: RangeInclusive<u64> = 1_000..=365 * DAY_MS;
const CONSUL_TTL_MS: RangeInclusive<u64> = 1_000..=365 * DAY_MS;
const CONSUL_TIMEOUT_MS: RangeInclusive<u64> = 100..=300_000;
const CONSUL_REMOVE_AFTER_MS: RangeInclusive<u64> = 60_000..=365 * DAY_MS;
const REMOVE_AFTER_DEFAULT_MS: u64 = 10 * 60 * 1000;
const THRESHOLD: RangeInclusive<u32> = 1..=100;
/// The limit of a path and of a gRPC service name.
const NAME_BYTES_MAX: usize = 2_048;

/// One element of `checks`. Exactly one of `http`, `tcp`, `grpc` and `ttl_ms` must be set.
///
/// Probes use no proxy and send no client certificate. Whether a host name is an allowed target is checked at each
/// probe. A probe that the sidecar cannot start does not count. From its third outage within ten minutes, an instance
/// must pass for 30 s without a failure before it is up again.
///
/// After a restart of the sidecar, an instance that is still listed and whose TTL is at most 10 s overdue gets that
/// TTL, up to 30 s, to renew. Otherwise, it is down until it renews, as it is after a restore of an old data
/// directory. If the sidecar restarts without a quorum, renewals count, but probes wait for the quorum.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, expecting = "a check such as { tcp = true }")]
pub(crate) struct CheckDefinition {
    /// A path. The check passes if a GET returns 2xx.
    pub(crate) http: Option<String>,
    /// `true`. The check passes if a connection opens.
    pub(crate) tcp: Option<bool>,
    /// A service name, or empty for the whole server. The check passes if the standard health service reports
    /// `SERVING`.
    pub(crate) grpc: Option<String>,
    /// The check passes if the registration was repeated within this time. Clamped to between 1 s and 1 day.
    pub(crate) ttl_ms: Option<u64>,
    /// The name by which Consul's routes renew a TTL check.
    pub(crate) id: Option<String>,
    /// With `ttl_ms`, `false` reports a failure.
    pub(crate) passing: Option<bool>,
    /// By default the instance's address.
    pub(crate) host: Option<String>,
    /// By default the instance's port.
    pub(crate) port: Option<u16>,
    /// By default the instance's setting, or `false` for a TCP check. Certificates are not verified.
    pub(crate) tls: Option<bool>,
    /// The time between probes, which varies at random by up to 10%. By default 3,000. Clamped to between 1 s and
    /// 1 day.
    pub(crate) interval_ms: Option<u64>,
    /// By default 2,000. Clamped to between 100 ms and 30 s.
    pub(crate) timeout_ms: Option<u64>,
    /// Consecutive failures that take the instance down. By default 2, or 1 with `ttl_ms`.
    pub(crate) fall: Option<u32>,
    /// Consecutive successes that bring it back. By default 2, or 1 with `ttl_ms`.
    pub(crate) rise: Option<u32>,
    /// Removes the instance when the check has been failing for this long; 0 means never. By default 10 minutes with
    /// `ttl_ms`. Without this field, an instance that a remote caller has registered at its own address is also removed
    /// when no check has reached it for 10 minutes. A restart of the sidecar does not reset these times, unless
    /// `--deregister-on-stop` is set, but a removal then needs one more failed probe or missed renewal.
    ///
    /// Unless this is 0, an instance that the sidecar has seen unreachable is also removed when another program at its
    /// address registers a new instance with that address and port, at most a minute after the port began to respond
    /// again. That program must have another identity, or else be remote while the old instance had passed a check.
    pub(crate) remove_after_ms: Option<u64>,
    /// Only a file may set this.
    #[cfg_attr(test, schemars(skip))]
    pub(crate) headers: Option<BTreeMap<String, String>>,
    /// Set for a check in Consul's format, which has Consul's defaults and behavior.
    #[serde(skip)]
    pub(crate) consul: Option<Box<ConsulOptions>>,
}

/// The options that only a check in Consul's format has. This is a stored format, so fields can only be added.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct ConsulOptions {
    pub(crate) name: Option<String>,
    pub(crate) notes: String,
    /// The status until the first result.
    pub(crate) status: CheckStatus,
    pub(crate) method: Option<String>,
    pub(crate) headers: BTreeMap<String, Vec<String>>,
    pub(crate) body: String,
    pub(crate) disable_redirects: bool,
    pub(crate) server_name: Option<String>,
    /// Consecutive failures after which a check that is not failing yet has a warning.
    pub(crate) warn_after: Option<u32>,
}

/// The status of one check, in Consul's terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CheckStatus {
    Passing,
    Warning,
    #[default]
    Critical,
}

/// A validated check with all defaults applied.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Check {
    pub(crate) id: Option<String>,
    pub(crate) kind: Kind,
    /// Consecutive failures after which the check is failing.
    pub(super) fall: u32,
    /// Consecutive successes after which a failing check passes again.
    pub(super) rise: u32,
    /// The instance is removed when the check has been failing for this long.
    pub(super) remove_after: Option<Duration>,
    /// The instance is removed when none of its checks has reached it for this long.
    pub(super) remove_absent_after: Option<Duration>,
    pub(crate) consul: Option<Box<ConsulOptions>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Kind {
    /// The sidecar probes the instance.
    Probe(Box<Probe>),
    /// The instance reports at least this often.
    Ttl(Duration),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Probe {
    pub(super) protocol: Protocol,
    pub(crate) target: Target,
    /// The name in the TLS handshake, if it is not the target's host.
    pub(super) server_name: Option<String>,
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Protocol {
    Tcp,
    Http(HttpRequest),
    Grpc { service: String, headers: HeaderMap },
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct HttpRequest {
    pub(super) method: Method,
    pub(super) path: PathAndQuery,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// Where a probe connects to.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Target {
    /// A host name, or an IP address without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) tls: bool,
}

/// A field of a definition has an invalid value.
#[derive(Debug, thiserror::Error)]
#[error("invalid `{field}`: {message}")]
pub(crate) struct Invalid {
    /// The path of the field, such as `checks[0].http`.
    pub(crate) field: String,
    message: String,
}

impl Invalid {
    pub(crate) fn new(field: impl ToString, message: impl ToString) -> Self {
        Self { field: field.to_string(), message: message.to_string() }
    }
}

impl From<Invalid> for ApiError {
    fn from(invalid: Invalid) -> Self {
        Self::invalid(&invalid.field, invalid.message)
    }
}

impl CheckDefinition {
    /// Validates the check at `index` of an instance that listens at `instance`.
    pub(crate) fn validate(&self, index: usize, instance: &Target, trust: Trust) -> Result<Check, Invalid> {
        let invalid = |(field, message): (&str, String)| {
            Invalid::new(format!("checks[{index}]{}{field}", if field.is_empty() { "" } else { "." }), message)
        };
        let kind = self.kind(instance, trust).map_err(invalid)?;
        let is_ttl = matches!(kind, Kind::Ttl(_));
        let threshold = |field, value: Option<u32>| match value.unwrap_or(if is_ttl { 1 } else { 2 }) {
            _ if self.consul.is_some() => Ok(value.unwrap_or(1).max(1)),
            value if THRESHOLD.contains(&value) => Ok(value),
            value => Err(invalid((field, format!("expected a number from 1 to {}, not {value}", THRESHOLD.end())))),
        };
        let default_ms = (is_ttl && self.consul.is_none()).then_some(REMOVE_AFTER_DEFAULT_MS);
        let remove_after_ms = self.remove_after_ms.or(default_ms).filter(|ms| *ms != 0);
        if remove_after_ms.is_some() && trust == Trust::File {
            return Err(invalid((
                "remove_after_ms",
                "a file stays registered until it is deleted; remove this field".into(),
            )));
        }
        // A caller that registers its own address from elsewhere is usually a pod, whose address will be reused.
        let is_remote_self = matches!(trust, Trust::Caller(caller)
            if !caller.to_canonical().is_loopback() && instance.host.parse() == Ok(caller.to_canonical()));
        let (absent_ms, range) = match self.consul {
            // Consul's clients expect no removal, so it must not happen during any ordinary outage.
            Some(_) => (DAY_MS, CONSUL_REMOVE_AFTER_MS),
            None => (REMOVE_AFTER_DEFAULT_MS, REMOVE_AFTER_MS),
        };
        Ok(Check {
            id: self.id.clone(),
            kind,
            fall: threshold("fall", self.fall)?,
            rise: threshold("rise", self.rise)?,
            remove_after: remove_after_ms.map(|ms| clamp(ms, range)),
            remove_absent_after: (is_remote_self && self.remove_after_ms.is_none())
                .then(|| Duration::from_millis(absent_ms)),
            consul: self.consul.clone(),
        })
    }

    /// The durations that [`CheckDefinition::validate`] clamps in Quorate's format, each with the value that applies.
    pub(crate) fn clamped(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let durations = [
            ("ttl_ms", self.ttl_ms, INTERVAL_MS),
            ("interval_ms", self.interval_ms, INTERVAL_MS),
            ("timeout_ms", self.timeout_ms, TIMEOUT_MS),
            ("remove_after_ms", self.remove_after_ms.filter(|ms| *ms != 0), REMOVE_AFTER_MS),
        ];
        durations.into_iter().filter_map(|(field, ms, range)| {
            Some((field, clamp(ms.filter(|ms| !range.contains(ms))?, range).as_millis() as u64))
        })
    }

    fn kind(&self, instance: &Target, trust: Trust) -> Result<Kind, (&'static str, String)> {
        let protocol = match (&self.http, self.tcp, &self.grpc, self.ttl_ms) {
            (Some(path), None, None, None) => Protocol::Http(self.request(path, trust)?),
            (None, Some(true), None, None) if self.headers.is_some() => {
                return Err(("headers", "a TCP check sends no request; remove this field".into()));
            }
            (None, Some(true), None, None) => Protocol::Tcp,
            (None, None, Some(service), None) if service.len() > NAME_BYTES_MAX => {
                return Err((
                    "grpc",
                    format!(
                        "the name has {} bytes, over the limit of {NAME_BYTES_MAX} bytes; use a shorter one",
                        service.len()
                    ),
                ));
            }
            (None, None, Some(service), None) => {
                Protocol::Grpc { service: service.clone(), headers: self.headers(trust)? }
            }
            (None, None, None, Some(ttl_ms)) => return self.ttl(ttl_ms, trust),
            (None, Some(false), None, None) => {
                return Err(("", "`tcp` is false; set it to true, or replace it with `http` or `grpc`".into()));
            }
            (http, tcp, grpc, ttl_ms) => {
                let fields = [http.is_some(), tcp.is_some(), grpc.is_some(), ttl_ms.is_some()];
                let count = fields.into_iter().filter(|is_set| *is_set).count();
                return Err(("", format!("expected exactly one of `http`, `tcp`, `grpc` and `ttl_ms`, not {count}")));
            }
        };
        if self.passing.is_some() {
            return Err(("passing", "only a check with `ttl_ms` reports its own result; remove this field".into()));
        }
        if self.port == Some(0) {
            return Err(("port", "expected a number from 1 to 65535, not 0".into()));
        }
        let target = Target {
            host: self.host.as_deref().map_or_else(|| Ok(instance.host.clone()), parse_host)?,
            port: self.port.unwrap_or(instance.port),
            // A TCP check of a TLS service performs the handshake only on request.
            tls: self.tls.unwrap_or(instance.tls && protocol != Protocol::Tcp),
        };
        let interval = clamp(self.interval_ms.unwrap_or(3_000), INTERVAL_MS);
        let timeout = match self.consul {
            Some(_) => clamp(self.timeout_ms.unwrap_or(10_000), CONSUL_TIMEOUT_MS),
            None => clamp(self.timeout_ms.unwrap_or(2_000), TIMEOUT_MS),
        };
        let server_name = self.consul.as_ref().and_then(|consul| consul.server_name.clone());
        Ok(Kind::Probe(Box::new(Probe { protocol, target, server_name, interval, timeout })))
    }

    fn request(&self, path: &str, trust: Trust) -> Result<HttpRequest, (&'static str, String)> {
        let method = self.consul.as_ref().and_then(|consul| consul.method.as_deref()).unwrap_or("GET");
        Ok(HttpRequest {
            method: method.parse().map_err(|_| ("method", format!("expected a method such as GET, not {method:?}")))?,
            path: parse_path(path)?,
            headers: self.headers(trust)?,
            body: self.consul.as_ref().map(|consul| consul.body.clone()).unwrap_or_default().into(),
        })
    }

    fn ttl(&self, ttl_ms: u64, trust: Trust) -> Result<Kind, (&'static str, String)> {
        if self.consul.is_some() {
            return Ok(Kind::Ttl(clamp(ttl_ms, CONSUL_TTL_MS)));
        }
        if trust == Trust::File {
            return Err(("ttl_ms", "no caller renews a service file; use an `http`, `tcp` or `grpc` check".into()));
        }
        let probe_options = [
            ("host", self.host.is_some()),
            ("port", self.port.is_some()),
            ("tls", self.tls.is_some()),
            ("interval_ms", self.interval_ms.is_some()),
            ("timeout_ms", self.timeout_ms.is_some()),
            ("headers", self.headers.is_some()),
        ];
        match probe_options.into_iter().find(|(_, is_set)| *is_set) {
            Some((field, _)) => Err((field, "a check with `ttl_ms` sends no probes; remove this field".into())),
            None => Ok(Kind::Ttl(clamp(ttl_ms, INTERVAL_MS))),
        }
    }

    fn headers(&self, trust: Trust) -> Result<HeaderMap, (&'static str, String)> {
        if self.headers.is_some() && trust != Trust::File {
            return Err(("headers", "only a file in --services-dir may set headers; remove this field".into()));
        }
        // Values may be secrets, so the error does not show them.
        let parse = |(name, value): (&String, &String)| match (
            HeaderName::try_from(name),
            HeaderValue::from_bytes(value.as_bytes()),
        ) {
            (Ok(name), Ok(value)) => Ok((name, value)),
            (Err(_), _) => {
                Err(("headers", format!("{name:?} is not an HTTP header name; use letters, digits and `-`")))
            }
            (_, Err(_)) => Err(("headers", format!("the value of {name:?} contains a control character; remove it"))),
        };
        let listed = self.consul.iter().flat_map(|consul| &consul.headers);
        let listed = listed.flat_map(|(name, values)| values.iter().map(move |value| (name, value)));
        let mut headers: HeaderMap =
            self.headers.iter().flatten().chain(listed).map(parse).collect::<Result<_, _>>()?;
        // A wrong length would turn the body into a second request.
        headers.remove(CONTENT_LENGTH);
        headers.remove(TRANSFER_ENCODING);
        Ok(headers)
    }
}

impl Check {
    /// The probe of this check, unless it is a TTL check.
    pub(crate) fn probe(&self) -> Option<&Probe> {
        match &self.kind {
            Kind::Probe(probe) => Some(probe),
            Kind::Ttl(_) => None,
        }
    }

    /// The type of the check, by Consul's name.
    pub(crate) fn type_name(&self) -> &'static str {
        self.probe().map_or("ttl", |probe| probe.protocol.name())
    }
}

impl Target {
    /// The target of an `http` or `https` URL.
    pub(crate) fn of_url(url: &Uri) -> Option<Self> {
        let (tls, default_port) = match url.scheme_str()? {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        let host = url.host()?;
        let port = url.port_u16().or(url.authority()?.as_str().ends_with(host).then_some(default_port))?;
        Some(Self { host: host.trim_matches(['[', ']']).to_owned(), port, tls })
    }
}

impl Protocol {
    fn name(&self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Http(_) => "http",
            Self::Grpc { .. } => "grpc",
        }
    }
}

/// Percent-encodes the bytes that Consul accepts in a URL, but that a request cannot contain.
pub(crate) fn escape_url(url: &[u8]) -> String {
    // Control characters stay, so that the URL is rejected. Bytes outside of ASCII are always encoded.
    const ESCAPED: &AsciiSet = &AsciiSet::EMPTY.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
    percent_encode(url, ESCAPED).to_string()
}

fn clamp(ms: u64, range: RangeInclusive<u64>) -> Duration {
    Duration::from_millis(ms.clamp(*range.start(), *range.end()))
}

fn parse_path(path: &str) -> Result<PathAndQuery, (&'static str, String)> {
    if path.len() > NAME_BYTES_MAX {
        return Err(("http", format!("expected a path of at most {NAME_BYTES_MAX} bytes, not {}", path.len())));
    }
    path.parse().ok().filter(|_| path.starts_with('/')).ok_or_else(|| {
        let shown = if path.contains('@') {
            "this value, which may contain a password".to_owned()
        } else {
            format!("{path:?}")
        };
        let step = match path.starts_with('/') {
            true => "percent-encode its special characters",
            false => "specify only the path, and set any `host`, `port` or `tls` separately",
        };
        ("http", format!("expected a path such as \"/health\", not {shown}; {step}"))
    })
}

fn parse_host(host: &str) -> Result<String, (&'static str, String)> {
    let unbracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if unbracketed.parse::<IpAddr>().is_ok() || (1..=253).contains(&host.len()) && host.bytes().all(is_in_name) {
        return Ok(unbracketed.to_owned());
    }
    Err(("host", format!("expected a host name or an IP address without a port, not {host:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_a_url_keeps_its_escapes_and_control_characters() {
        assert_eq!(escape_url(b"/%41 \"<>`\xe9?a={b}\n"), "/%41%20%22%3C%3E%60%E9?a={b}\n");
    }

    #[test]
    fn header_value_may_be_any_text_without_control_characters() {
        let parse = |value: &str| {
            let headers = Some([("x-site".to_owned(), value.to_owned())].into());
            CheckDefinition { headers, ..Default::default() }.headers(Trust::File)
        };

        assert_eq!(parse("Zürich").unwrap()["x-site"].as_bytes(), "Zürich".as_bytes());
        assert_eq!(parse("a\nb").unwrap_err().0, "headers");
    }
}
