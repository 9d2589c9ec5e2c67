//! The description of a service instance, and its encoding in a node.

mod address;
pub(crate) mod advertise;
mod builder;
mod error;
pub(super) mod json;
mod packed;
mod payload;
mod uri;

use std::{borrow::Cow, collections::BTreeMap};

pub(super) use advertise::AddressHints;
pub use advertise::Listener;
pub use builder::InstanceBuilder;
pub use error::InstanceError;
use packed::PackedPayload;
pub use payload::{Payload, PayloadProfile};
pub use uri::{UriSpec, UriSpecError};

/// Known metadata keys. Spring's load balancer reads `zone` and `weight`.
pub(crate) mod key {
    pub(crate) const STATUS: &str = "instance_status";
    pub(crate) const ZONE: &str = "zone";
    pub(crate) const REGION: &str = "region";
    pub(crate) const WEIGHT: &str = "weight";
    pub(crate) const VERSION: &str = "version";
    pub(crate) const TAGS: &str = "tags";
    /// Followed by a number. Each such key holds one tag that contains a comma.
    pub(crate) const TAG_PREFIX: &str = "tag.";
    pub(crate) const PROTOCOL: &str = "protocol";
    pub(crate) const FAILED_CHECKS: &str = "failed_checks";
    pub(crate) const NONCE: &str = "nonce";
    /// Identifies the caller for which a sidecar has registered the instance.
    pub(crate) const REGISTRANT: &str = "quorate.registrant";
    /// The fields of a registration that only Consul has.
    pub(crate) const CONSUL: &str = "quorate.consul";
    /// The full path of the service, if the instance wants callers to name it in their calls.
    #[cfg_attr(not(feature = "http"), allow(unreachable_pub, reason = "only that feature exports it"))]
    pub const SERVICE: &str = "quorate.service";

    /// The roles whose leader task the instance runs, separated by commas.
    pub(crate) const LEADS: &str = "quorate.leads";
    /// Followed by the role of a partition group. Each such key lists the partitions that the instance owns.
    pub(crate) const OWNS_PREFIX: &str = "quorate.owns.";
    /// Present if the instance publishes its roles, even if it has none at the moment. The stub of a test has
    /// the value `*`, which stands for all roles.
    pub(crate) const ROLES: &str = "quorate.roles";
    /// The leaders and partition groups that the instance competes for, separated by commas.
    pub(crate) const CANDIDACIES: &str = "quorate.candidacies";

    pub(crate) fn is_role(key: &str) -> bool {
        key == LEADS || key.starts_with(OWNS_PREFIX)
    }

    pub(super) fn is_tag(key: &str) -> bool {
        key.strip_prefix(TAG_PREFIX).is_some_and(|n| !n.is_empty() && n.bytes().all(|digit| digit.is_ascii_digit()))
    }
}

/// One instance of a service.
///
/// Created with [`Instance::builder`] in order to register it, or read by a [`ServiceView`](super::ServiceView).
#[derive(Debug, Clone, PartialEq)]
pub struct Instance {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) address: Option<String>,
    pub(crate) port: Option<u16>,
    pub(crate) tls_port: Option<u16>,
    pub(crate) payload: PackedPayload,
    pub(crate) registered_at_ms: i64,
    pub(crate) service_type: ServiceType,
    pub(crate) uri_spec: Option<UriSpec>,
    pub(crate) enabled: bool,
}

/// How long the node of an instance lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum ServiceType {
    /// The node exists for as long as the session that registered it. This crate registers only this type.
    #[default]
    Dynamic,
    /// The node exists until a cleanup task considers it too old.
    Static,
    /// The node exists until it is deleted explicitly.
    Permanent,
    /// Like [`ServiceType::Dynamic`], with a sequence number appended to the node's name.
    DynamicSequential,
}

impl ServiceType {
    /// The name of the type as it is stored.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Dynamic => "DYNAMIC",
            Self::Static => "STATIC",
            Self::Permanent => "PERMANENT",
            Self::DynamicSequential => "DYNAMIC_SEQUENTIAL",
        }
    }

    pub(crate) fn read(text: &str) -> Option<Self> {
        [Self::Dynamic, Self::Static, Self::Permanent, Self::DynamicSequential].into_iter().find(|t| t.as_str() == text)
    }
}

/// Whether an instance accepts requests. Balancers, including Spring's, skip instances that are not up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Status {
    /// The instance accepts requests.
    #[default]
    Up,
    /// The instance is shutting down, or an operator has taken it out of service.
    OutOfService,
    /// The instance is still starting or warming up.
    Starting,
    /// The instance is unhealthy.
    Down,
}

impl Status {
    /// The name of the status as it is stored.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Up => "UP",
            Self::OutOfService => "OUT_OF_SERVICE",
            Self::Starting => "STARTING",
            Self::Down => "DOWN",
        }
    }

    /// Parses a stored status. Balancers skip an instance with an unknown status, so that counts as out of service.
    pub(crate) fn parse(text: &str) -> Self {
        let known = [Self::Up, Self::Starting, Self::Down];
        known.into_iter().find(|status| text.eq_ignore_ascii_case(status.as_str())).unwrap_or(Self::OutOfService)
    }
}

impl Instance {
    /// The name of the service.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The id of this instance within the service.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The host name or IP address.
    pub fn address(&self) -> Option<&str> {
        self.address.as_deref()
    }

    /// The port. If the instance has only a TLS port, this is the TLS port.
    pub fn port(&self) -> Option<u16> {
        self.port
    }

    /// The TLS port.
    pub fn tls_port(&self) -> Option<u16> {
        self.tls_port
    }

    /// The data that the instance carries besides its address. The first call unpacks it, which about doubles the memory
    /// of the instance; [`Instance::metadata`] and [`Instance::metadata_entries`] do not.
    pub fn payload(&self) -> &Payload {
        self.payload.get()
    }

    /// When the instance was first registered, by its own clock, in milliseconds since 1970.
    pub fn registered_at_ms(&self) -> i64 {
        self.registered_at_ms
    }

    /// The lifetime of the instance's node.
    pub fn service_type(&self) -> ServiceType {
        self.service_type
    }

    /// The URI template of the instance, if it has one.
    pub fn uri_spec(&self) -> Option<&UriSpec> {
        self.uri_spec.as_ref()
    }

    /// Whether the instance is enabled, as stored in Curator's `enabled` field.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// The value of one metadata key.
    pub fn metadata(&self, key: &str) -> Option<&str> {
        self.payload.metadata(key)
    }

    /// All metadata keys and their values.
    pub fn metadata_entries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.payload.entries()
    }

    /// The metadata without the keys that store the status, the zone, the weight, the tags and internal state.
    pub fn custom_metadata(&self) -> impl Iterator<Item = (&str, &str)> {
        let reserved = [
            key::STATUS,
            key::FAILED_CHECKS,
            key::NONCE,
            key::TAGS,
            key::ZONE,
            key::WEIGHT,
            key::REGISTRANT,
            key::CONSUL,
            key::SERVICE,
            key::ROLES,
            key::CANDIDACIES,
        ];
        self.metadata_entries().filter(move |(key, value)| !reserved.contains(key) && !is_comma_tag(key, value))
    }

    /// The status as callers treat it. It is [`Status::Up`] exactly if the instance [is up](Instance::is_up). A disabled
    /// instance, one with weight 0 and one with an unknown status are out of service.
    pub fn effective_status(&self) -> Status {
        match self.parsed_status() {
            Status::Up if self.is_switched_off() => Status::OutOfService,
            status => status,
        }
    }

    /// The health checks that the instance reports as failing.
    pub fn failed_checks(&self) -> Option<&str> {
        self.metadata(key::FAILED_CHECKS)
    }

    /// The stored status. A missing status counts as `UP`.
    pub fn status(&self) -> Option<&str> {
        self.metadata(key::STATUS).filter(|status| !status.is_empty())
    }

    /// Whether the instance accepts requests: it is enabled, its weight is not 0, and its status is `UP` or missing.
    pub fn is_up(&self) -> bool {
        !self.is_switched_off() && self.has_status_up()
    }

    /// The stored status. A payload without metadata stores it in `enabled`.
    pub(crate) fn parsed_status(&self) -> Status {
        match self.status() {
            Some(status) => Status::parse(status),
            None if self.enabled => Status::Up,
            None => Status::OutOfService,
        }
    }

    /// Whether failing health checks are the only reason why the instance is not up.
    pub(crate) fn is_failing_checks(&self) -> bool {
        self.parsed_status() == Status::Down && self.failed_checks().is_some() && !self.is_switched_off()
    }

    pub(crate) fn set_failed_checks(&mut self, checks: Option<&str>) {
        self.set_metadata(key::FAILED_CHECKS, checks);
    }

    /// Whether it is disabled or has weight 0. Spring's load balancer ignores both.
    pub(crate) fn is_switched_off(&self) -> bool {
        !self.enabled || self.weight() == 0
    }

    /// The instance as it is written to its node. Spring's load balancer reads only the status, so a disabled instance
    /// is also marked out of service.
    pub(crate) fn as_stored(&self) -> Cow<'_, Self> {
        if !self.is_switched_off() || !self.has_status_up() {
            return Cow::Borrowed(self);
        }
        let mut off = self.clone();
        off.set_metadata(key::STATUS, Some(Status::OutOfService.as_str()));
        Cow::Owned(off)
    }

    fn has_status_up(&self) -> bool {
        self.status().is_none_or(|status| status.eq_ignore_ascii_case(Status::Up.as_str()))
    }

    /// The zone of the instance.
    pub fn zone(&self) -> Option<&str> {
        self.metadata(key::ZONE)
    }

    /// The instance's share of requests relative to other instances. Weight 0 takes it out of service.
    ///
    /// A weight is a whole number, such as `5`, `5.0` or `1e3`. A missing weight counts as 1. So does any other value, with
    /// a warning in the logs of the instance and of its callers.
    pub fn weight(&self) -> u32 {
        self.metadata(key::WEIGHT).and_then(parse_weight).unwrap_or(1)
    }

    /// Warns of an invalid weight, unless the previous version of the instance had it too.
    pub(super) fn check_weight(&self, previous: Option<&Self>) {
        if let Some(weight) = self.metadata(key::WEIGHT)
            && parse_weight(weight).is_none()
            && previous.and_then(|previous| previous.metadata(key::WEIGHT)) != Some(weight)
        {
            tracing::warn!(
                service = self.name(),
                id = self.id(),
                weight,
                "invalid weight counts as 1; use a whole number, and give the other instances larger ones for a small share"
            );
        }
    }

    /// The version of the instance.
    pub fn version(&self) -> Option<&str> {
        self.metadata(key::VERSION)
    }

    /// Replaces the lists of roles. Each leader's role also becomes a tag, next to those of `original`.
    pub(crate) fn set_roles(&mut self, lists: &BTreeMap<String, String>, original: &Self) {
        let mut payload = self.payload.unpack().into_owned();
        let Payload::Spring { metadata, .. } = &mut payload else { return };
        metadata.retain(|key, _| !key::is_role(key) && key != key::TAGS);
        metadata.extend(lists.clone());
        metadata.insert(key::ROLES.to_owned(), "1".to_owned());
        let tags: Vec<_> =
            original.metadata(key::TAGS).into_iter().chain(lists.get(key::LEADS).map(String::as_str)).collect();
        metadata.extend((!tags.is_empty()).then(|| (key::TAGS.to_owned(), tags.join(","))));
        self.payload = payload.into();
    }

    /// The tags of the instance.
    pub fn tags(&self) -> impl Iterator<Item = &str> {
        let tags = self.metadata(key::TAGS).unwrap_or_default();
        let with_commas = self.metadata_entries().filter(|(key, value)| is_comma_tag(key, value)).map(|(_, tag)| tag);
        tags.split(',').map(str::trim).filter(|tag| !tag.is_empty()).chain(with_commas)
    }

    /// Whether the instance has this tag.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags().any(|has| has == tag)
    }

    /// Why the instance cannot be called, if so. Other clients can register arbitrary addresses.
    pub(crate) fn address_error(&self) -> Option<InstanceError> {
        let is_needed = self.uri_spec.as_ref().is_none_or(|spec| spec.has_variable("address"));
        is_needed.then(|| address::check(self.address.as_deref().unwrap_or_default()).err()).flatten()
    }

    /// The base URI of the instance, rendered from its template or from Spring's default template.
    ///
    /// If the instance has a TLS port, an `https` URI uses that port, as Spring's load balancer does, even if the
    /// template names the plaintext port. Other clients may register an address that is not valid in a URI;
    /// [`ServiceView::instances`](super::ServiceView::instances) excludes such instances.
    pub fn uri(&self) -> String {
        let uri = self.render_uri(self.port);
        let is_tls_only = self.port.is_none_or(|port| Some(port) == self.tls_port);
        let uses_tls = uri.starts_with("https://") || is_tls_only && uri.starts_with("http://");
        if self.tls_port.is_some() && uses_tls { self.tls_uri() } else { uri }
    }

    /// The base URI for a caller that requires TLS. Without a TLS port, it uses `https` on the only port, as Spring does.
    pub(crate) fn tls_uri(&self) -> String {
        let uri = self.render_uri(self.tls_port.or(self.port));
        match uri.split_once("://") {
            Some((_, rest)) => format!("https://{rest}"),
            None => format!("https://{uri}"),
        }
    }

    fn render_uri(&self, port: Option<u16>) -> String {
        let port = |variable: &str| port.filter(|_| variable == "port").map(|port| port.to_string().into());
        match &self.uri_spec {
            Some(spec) => spec.render_with(self, port),
            None => UriSpec::plain().render_with(self, port),
        }
    }

    /// The port that grpc-spring publishes, with its current key or its legacy one.
    pub(crate) fn grpc_port(&self) -> Option<u16> {
        self.metadata("gRPC_port").or_else(|| self.metadata("gRPC.port"))?.parse().ok().filter(|port| *port != 0)
    }

    /// The instance as gRPC calls reach it, if they have a port of their own.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn at_grpc_port(&self) -> Option<Self> {
        let port = Some(self.grpc_port()?);
        Some(Self { port, tls_port: self.tls_port.and(port), ..self.clone() })
    }

    /// Host and port of its URI.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn destination(&self) -> Option<(String, u16)> {
        let uri: http::Uri = self.uri().parse().ok()?;
        let port = uri.port_u16().or_else(|| match uri.scheme_str() {
            Some("https") => Some(443),
            Some("http") => Some(80),
            _ => None,
        });
        // An IPv6 address has brackets there.
        Some((uri.host()?.trim_matches(['[', ']']).to_owned(), port?))
    }

    pub(crate) fn set_metadata(&mut self, key: &str, value: Option<&str>) {
        if self.metadata(key) == value {
            return;
        }
        let mut payload = self.payload.unpack().into_owned();
        if let Payload::Spring { metadata, .. } = &mut payload {
            match value {
                Some(value) => metadata.insert(key.to_owned(), value.to_owned()),
                None => metadata.remove(key),
            };
            self.payload = payload.into();
        }
    }

    /// Stores the status in the metadata, or in `enabled` if the payload has no metadata.
    pub(crate) fn set_status(&mut self, status: Status) {
        if self.payload.is_spring() {
            self.set_metadata(key::STATUS, Some(status.as_str()));
        } else {
            self.enabled = status == Status::Up;
        }
    }
}

/// Parses a whole number, which may be written with a fraction, such as `2.0`.
pub fn parse_weight(text: &str) -> Option<u32> {
    let number: f64 = text.trim().parse().ok()?;
    Some(number as u32).filter(|weight| f64::from(*weight) == number)
}

/// Other clients may use keys such as `tag.1` for something else, so only a value with a comma counts.
fn is_comma_tag(key: &str, value: &str) -> bool {
    key::is_tag(key) && value.contains(',')
}

/// Checks that a service name and an instance id can form the path of a node.
pub(super) fn check_names(service: &str, id: &str) -> Result<(), InstanceError> {
    if service.split('/').any(str::is_empty) {
        return Err(InstanceError::Name { what: "service", value: service.to_owned() });
    }
    if id.is_empty() || id.contains('/') {
        return Err(InstanceError::Name { what: "id", value: id.to_owned() });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
