//! Builds and validates an instance.

use std::{collections::BTreeMap, net::SocketAddr};

use futures_util::FutureExt;
use uuid::Uuid;

use super::{
    AddressHints, Instance, InstanceError, Listener, Payload, PayloadProfile, ServiceType, Status, UriSpec, address,
    advertise, key,
};
use crate::process;

/// Builds an [`Instance`].
#[derive(Debug, Clone)]
#[must_use]
pub struct InstanceBuilder {
    name: String,
    id: Option<String>,
    listening: Option<SocketAddr>,
    address: Option<String>,
    port: Option<u16>,
    tls_port: Option<u16>,
    metadata: BTreeMap<String, String>,
    registered_at_ms: Option<i64>,
    uri_spec: Option<UriSpec>,
    enabled: bool,
    error: Option<InstanceError>,
}

impl Instance {
    /// Returns a builder for an instance of the named service. Names are case-sensitive. Prefer lower case and hyphens,
    /// because Spring uses the name as a host name. A slash creates a level in the tree.
    pub fn builder(service: impl Into<String>) -> InstanceBuilder {
        let service = service.into();
        InstanceBuilder {
            name: service.trim_start_matches('/').to_owned(),
            id: None,
            listening: None,
            address: None,
            port: None,
            tls_port: None,
            metadata: BTreeMap::new(),
            registered_at_ms: None,
            uri_spec: None,
            enabled: true,
            error: None,
        }
    }
}

impl InstanceBuilder {
    /// Sets the id within the service. Default: a random UUID. If you choose a fixed id and the process dies, its old
    /// node may block the next run until the old session has expired.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Defaults the id to the host name and port, which stay the same when the process restarts.
    pub(crate) fn with_host_port_id(mut self) -> Self {
        let port = self.port.or(self.tls_port).or(self.listening.map(|at| at.port()));
        if let (None, Some(host), Some(port)) = (&self.id, process::host(), port) {
            let is_plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_' | '.');
            let host = host.replace(|letter| !is_plain(letter), "-");
            self.id = Some(format!("{host}-{port}"));
        }
        self
    }

    /// Makes an instance valid that is never registered.
    pub(crate) fn with_placeholder_address(self) -> Self {
        self.address("localhost").port(1)
    }

    /// Makes the id unique with a random suffix.
    pub(crate) fn with_unique_id(mut self) -> Self {
        let own = Uuid::new_v4();
        self.id = Some(self.id.map_or_else(|| own.to_string(), |id| format!("{id}-{own}")));
        self
    }

    /// Derives the address and the port from a listening socket. The first of these that exists is used: the
    /// environment variable `QUORATE_ADVERTISE` (`host` or `host:port`), the environment variable `POD_IP`, the address
    /// of the listener unless it is a wildcard, and an address of the machine. The port is that of the
    /// listener, unless `QUORATE_ADVERTISE` includes one. [`InstanceBuilder::port`] overrides the port, and with
    /// [`InstanceBuilder::address`] both variables are ignored.
    ///
    /// Among several addresses, a registration uses that of the route to the ensemble, or else of the default route.
    /// Without either, it uses loopback if the ensemble is for development.
    ///
    /// ```
    /// # use quorate_recipes::discovery::Instance;
    /// # fn main() -> anyhow::Result<()> {
    /// let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    /// let instance = Instance::builder("orders").listener(&listener).protocol("http").build()?;
    /// assert_eq!(instance.port(), Some(listener.local_addr()?.port()));
    /// # Ok(()) }
    /// ```
    pub fn listener(mut self, listener: &impl Listener) -> Self {
        match listener.local_addr() {
            Ok(at) => self.listening = Some(at),
            Err(error) => {
                self.error.get_or_insert(InstanceError::Listener { message: error.to_string() });
            }
        }
        self
    }

    /// Sets the address and port of an HTTP service. If it listens on `0.0.0.0`, use [`InstanceBuilder::listener`].
    pub fn http(self, at: impl Into<SocketAddr>) -> Self {
        self.socket(at).protocol("http")
    }

    /// Sets the address and port of a gRPC service.
    pub fn grpc(self, at: impl Into<SocketAddr>) -> Self {
        self.socket(at).protocol("grpc")
    }

    fn socket(self, at: impl Into<SocketAddr>) -> Self {
        let at = at.into();
        let address = match at {
            // Keep the zone, so that validation rejects it.
            SocketAddr::V6(at) if at.scope_id() != 0 => format!("{}%{}", at.ip(), at.scope_id()),
            at => at.ip().to_string(),
        };
        self.address(address).port(at.port())
    }

    /// Sets the host name or IP address that callers connect to, without a port.
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.address = Some(address.into());
        self
    }

    /// Sets the port.
    pub fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// Sets the TLS port, which is `sslPort` in the registration. Callers prefer it to the plaintext port.
    pub fn tls_port(mut self, port: u16) -> Self {
        self.tls_port = Some(port);
        self
    }

    /// Sets the template of the URI. Default: `{scheme}://{address}:{port}`, with `ssl-port` if there is a TLS port.
    pub fn uri_spec(mut self, spec: UriSpec) -> Self {
        self.uri_spec = Some(spec);
        self
    }

    /// Sets the `protocol` metadata, such as `http` or `grpc`.
    pub fn protocol(self, protocol: impl Into<String>) -> Self {
        self.meta(key::PROTOCOL, protocol)
    }

    /// Sets the zone.
    pub fn zone(self, zone: impl Into<String>) -> Self {
        self.meta(key::ZONE, zone)
    }

    /// Sets the region.
    pub fn region(self, region: impl Into<String>) -> Self {
        self.meta(key::REGION, region)
    }

    /// Sets the share of requests relative to other instances. With weight 0, the instance receives no requests,
    /// including from Spring.
    pub fn weight(self, weight: u32) -> Self {
        self.meta(key::WEIGHT, weight.to_string())
    }

    /// Sets the version.
    pub fn version(self, version: impl Into<String>) -> Self {
        self.meta(key::VERSION, version)
    }

    /// Adds a tag. Tags are stored as a comma-separated list in the metadata key `tags`, and each tag that itself contains
    /// a comma in a key `tag.<n>`.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        let tag = tag.into();
        if tag.trim().is_empty() {
            self.error.get_or_insert(InstanceError::Tag { tag });
            return self;
        }
        if tag.contains(',') {
            let mut keys = (0..).map(|n: usize| format!("{}{n}", key::TAG_PREFIX));
            let free = keys.find(|key| !self.metadata.contains_key(key)).expect("the range is unbounded");
            return self.meta(free, tag.trim());
        }
        let tags = self.metadata.entry(key::TAGS.to_owned()).or_default();
        if !tags.is_empty() {
            tags.push(',');
        }
        tags.push_str(tag.trim());
        self
    }

    /// Sets the initial status. Default: up.
    pub fn status(self, status: Status) -> Self {
        self.meta(key::STATUS, status.as_str())
    }

    /// Sets one metadata key.
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.insert(key.into(), value.into());
        self
    }

    /// Removes one metadata key.
    pub fn without_meta(mut self, key: &str) -> Self {
        self.metadata.remove(key);
        self
    }

    /// Sets whether the instance is enabled. Default: yes. A disabled instance gets no requests, whatever its status.
    pub fn enabled(mut self, enabled: bool) -> Self {
        self.enabled = enabled;
        self
    }

    /// Sets when the instance was first registered, in milliseconds since 1970. Default: now.
    pub fn registered_at_ms(mut self, at_ms: i64) -> Self {
        self.registered_at_ms = Some(at_ms);
        self
    }

    /// Builds the instance with Spring's payload.
    pub fn build(self) -> Result<Instance, InstanceError> {
        self.build_for(&PayloadProfile::Spring)
    }

    /// Builds the instance with the payload of this profile.
    pub fn build_for(self, profile: &PayloadProfile) -> Result<Instance, InstanceError> {
        self.build_keeping(profile, None)
    }

    pub(crate) fn build_keeping(
        self,
        profile: &PayloadProfile,
        address: Option<String>,
    ) -> Result<Instance, InstanceError> {
        let hints = AddressHints { registered: Vec::from_iter(address), ..AddressHints::default() };
        self.build_with(profile, &hints).now_or_never().expect("there is no host name to resolve")
    }

    /// Builds the instance for a known ensemble. This method is cancel safe.
    pub(crate) async fn build_with(
        self,
        profile: &PayloadProfile,
        hints: &AddressHints,
    ) -> Result<Instance, InstanceError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        let id = self.id.unwrap_or_else(|| Uuid::new_v4().to_string());
        super::check_names(&self.name, &id)?;
        let (address, published) = match (self.address.filter(|address| !address.is_empty()), self.listening) {
            (Some(address), _) => (address, None),
            (None, Some(at)) => advertise::address(at.ip(), hints).await?,
            (None, None) => return Err(InstanceError::NoAddress),
        };
        let address = address::check(&address)?.to_owned();
        let named = |port: Option<u16>| port.filter(|port| *port != 0);
        let listening = self.listening.map(|at| at.port());
        let port = named(self.port.or(published).or(listening));
        // If the listener is the TLS port, the published port replaces that as well.
        let tls_port = named(published.filter(|_| self.tls_port == listening).or(self.tls_port));
        // Spring fails on an instance without a plaintext port.
        let port = port.or(tls_port).ok_or(InstanceError::NoPort)?;
        let mut metadata = self.metadata;
        if profile.has_metadata() {
            metadata.entry(key::STATUS.to_owned()).or_insert_with(|| Status::Up.as_str().to_owned());
        } else if let Some(key) = metadata.into_keys().find(|key| key != key::PROTOCOL) {
            return Err(InstanceError::NoMetadata { key });
        } else {
            metadata = BTreeMap::new();
        }
        let uri_spec = self.uri_spec.unwrap_or_else(|| match tls_port {
            Some(_) => UriSpec::tls(),
            None => UriSpec::plain(),
        });
        Ok(Instance {
            payload: profile.payload(&id, &self.name, metadata).into(),
            name: self.name,
            id,
            address: Some(address),
            port: Some(port),
            tls_port,
            registered_at_ms: self.registered_at_ms.unwrap_or_else(now_ms),
            service_type: ServiceType::Dynamic,
            uri_spec: Some(uri_spec),
            enabled: self.enabled,
        })
    }
}

/// Allows an existing instance to be changed.
impl From<Instance> for InstanceBuilder {
    fn from(instance: Instance) -> Self {
        // The port of an instance with nothing but TLS is filled in, so that it follows a change.
        let port = instance.port.filter(|port| instance.tls_port != Some(*port));
        let metadata = match instance.payload.unpack().into_owned() {
            Payload::Spring { metadata, .. } => metadata,
            _ => BTreeMap::new(),
        };
        Self {
            name: instance.name,
            id: Some(instance.id),
            listening: None,
            address: instance.address,
            port,
            tls_port: instance.tls_port,
            metadata,
            registered_at_ms: Some(instance.registered_at_ms),
            // The defaults follow the ports.
            uri_spec: instance.uri_spec.filter(|spec| *spec != UriSpec::plain() && *spec != UriSpec::tls()),
            enabled: instance.enabled,
            error: None,
        }
    }
}

fn now_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
