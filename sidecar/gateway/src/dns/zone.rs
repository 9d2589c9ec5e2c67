//! The names of the zone and their records.

use std::{
    collections::HashSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
    sync::Arc,
};

use axum::http::StatusCode;
use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{
        Name, RData, Record, RecordType,
        rdata::{NS, SOA, SRV},
    },
};
use quorate_common::LogThrottle;
use quorate_recipes::{Instance, internal::find_ignoring_case};
use rand::seq::SliceRandom;

use super::resolver::{LOOKUP_WAIT, Resolver, literal};
use crate::{ApiError, Blocking, Gateway, Instances, Services};

/// The TTL of records and of negative responses, in seconds.
const TTL: u32 = 1;

pub(super) struct Zone {
    gateway: Gateway,
    domain: Name,
    /// The address of the listeners, which may be a wildcard.
    address: IpAddr,
    resolver: Resolver,
    /// Denied queries are logged at most once a minute.
    denial_log: LogThrottle,
}

impl Zone {
    pub(super) fn new(gateway: &Gateway, domain: Name, address: IpAddr) -> Self {
        Self {
            gateway: gateway.clone(),
            domain,
            address,
            resolver: Resolver::system(),
            denial_log: LogThrottle::default(),
        }
    }

    /// Whether the zone has Consul's domain, so that the server takes the place of a Consul agent.
    pub(super) fn is_consul(&self) -> bool {
        self.domain.iter().len() == 1 && self.domain.iter().all(|label| label.eq_ignore_ascii_case(b"consul"))
    }

    /// Adds the records for `question` to `response`: all of them, or more than `records_max` if there are that many.
    pub(super) async fn answer(
        &self,
        question: &Query,
        source: IpAddr,
        records_max: usize,
        response: &mut Message,
    ) -> ResponseCode {
        let Some(below) = self.labels_below(&question.name) else { return ResponseCode::Refused };
        let below: Vec<&str> = below.iter().map(String::as_str).collect();
        let labels = without_datacenter(&below);
        let exists = match (labels, question.query_type) {
            (_, RecordType::SOA) if below.is_empty() => {
                response.add_answer(self.soa());
                Ok(true)
            }
            (_, RecordType::NS) if below.is_empty() => {
                response.add_answer(record(self.domain.clone(), RData::NS(NS(self.name("ns")))));
                response.add_additionals(self.own_address(source).map(|own| record(self.name("ns"), own.into())));
                Ok(true)
            }
            (["ns"], _) => {
                add_addresses(question, self.own_address(source), response);
                Ok(true)
            }
            ([hex, "addr"], _) => {
                Ok(from_hex(hex).map(|address| add_addresses(question, [address], response)).is_some())
            }
            _ => match parse_service(labels) {
                Some((service, tag)) => {
                    self.add_instances(question, service, tag.as_deref(), records_max, response).await
                }
                None => Ok(false),
            },
        };
        // An empty answer would make proxies drop all their servers.
        let Ok(exists) = exists.inspect_err(|error| self.log_failure(&question.name, error)) else {
            return ResponseCode::ServFail;
        };
        response.metadata.authoritative = true;
        if response.answers.is_empty() {
            response.add_authority(self.soa());
        }
        // NXDOMAIN would deny all names below these (RFC 8020).
        let has_names_below = match labels {
            [] | ["service" | "addr" | "dc"] => true,
            [tag] | [tag, "service"] => tag.starts_with('_'),
            _ => false,
        };
        if exists || has_names_below { ResponseCode::NoError } else { ResponseCode::NXDomain }
    }

    /// SERVFAIL carries no reason, so the log is the only place to report it.
    fn log_failure(&self, name: &Name, error: &ApiError) {
        tracing::debug!(%name, %error, "failed to answer a DNS query");
        if error.status() == StatusCode::FORBIDDEN && self.denial_log.is_due() {
            tracing::warn!(
                %error,
                "DNS query was denied; grant read access to `local`, or to the token in --gateway-token-file"
            );
        }
    }

    /// Returns whether the service exists.
    async fn add_instances(
        &self,
        question: &Query,
        service: &str,
        tag: Option<&str>,
        records_max: usize,
        response: &mut Message,
    ) -> Result<bool, ApiError> {
        let Some(mut instances) = self.instances(service, tag).await? else { return Ok(false) };
        match question.query_type {
            RecordType::SRV => {
                instances.shuffle(&mut rand::rng());
                let mut endpoints = HashSet::new();
                let records = instances.iter().filter_map(|instance| self.srv(instance));
                let distinct = records.filter(|(srv, _)| endpoints.insert((srv.target.clone(), srv.port)));
                for (srv, address) in distinct.take(records_max + 1) {
                    response.add_additionals(address.map(|address| record(srv.target.clone(), address.into())));
                    response.add_answer(record(question.name.clone(), RData::SRV(srv)));
                }
                response.additionals.sort_unstable_by_key(|record| record.data.ip_addr());
                response.additionals.dedup_by_key(|record| record.data.ip_addr());
            }
            RecordType::A | RecordType::AAAA | RecordType::ANY => {
                let mut addresses = self.addresses(instances).await?;
                addresses.retain(|address| has_type(*address, question.query_type));
                addresses.sort_unstable();
                addresses.dedup();
                addresses.shuffle(&mut rand::rng());
                add_addresses(question, addresses.into_iter().take(records_max + 1), response);
            }
            _ => {}
        }
        Ok(true)
    }

    /// Returns the instances that are up and have the tag, or `None` if the service does not exist.
    async fn instances(&self, service: &str, tag: Option<&str>) -> Result<Option<Vec<Arc<Instance>>>, ApiError> {
        let principal = self.gateway.local_principal().await?;
        let views = self.gateway.views();
        // The catalog comes first, so that unknown names open no views.
        let listed = match views.read::<Services>(&principal, "", Blocking::NONE).await {
            Ok(catalog) => find_ignoring_case(&catalog.value.list, service),
            // One oversized service makes the catalog too large, which must not affect the others.
            Err(error) if error.status() == StatusCode::TOO_MANY_REQUESTS => {
                let reader = self.gateway.pool().reader(&principal)?;
                let name = service.to_ascii_lowercase();
                reader.exists(&format!("/services/{name}")).await?.ok_or(error)?;
                Some(name)
            }
            Err(error) => return Err(error),
        };
        // A view keeps instances that vanish together for a few seconds, but the catalog does not.
        let is_retained =
            || views.peek::<Instances>(&principal, service).is_some_and(|view| view.value.listed.usable_count() > 0);
        let found = listed.or_else(|| is_retained().then(|| service.to_owned()));
        let Some(service) = found else {
            // The catalog omits the services that the sidecar may not read, and NXDOMAIN would deny that they exist.
            let reader = self.gateway.pool().reader(&principal)?;
            return match reader.exists(&format!("/services/{service}")).await {
                Ok(_) | Err(quorate::Error::InvalidPath { .. }) => self.gateway.check_instances(false).map(|()| None),
                Err(error) => Err(error.into()),
            };
        };
        let instances = views.read::<Instances>(&principal, &service, Blocking::NONE).await?;
        self.gateway.check_instances(!instances.value.is_empty())?;
        let has_tag =
            |instance: &&Arc<Instance>| tag.is_none_or(|tag| instance.tags().any(|own| own.eq_ignore_ascii_case(tag)));
        Ok(Some(instances.value.listed.instances().filter(has_tag).cloned().collect()))
    }

    /// Returns the known addresses of instances. Fails if they have host names, but no known address.
    ///
    /// A host name can lead to a service of this zone, directly or through an alias. It then stands for the current
    /// instances of that service. The system's resolver would ask this server, so in a cycle, each cached result would
    /// be refreshed from itself and keep a removed address for good.
    async fn addresses(&self, mut instances: Vec<Arc<Instance>>) -> Result<Vec<IpAddr>, ApiError> {
        let mut addresses = Vec::new();
        let mut seen = HashSet::new();
        while !instances.is_empty() {
            let mut elsewhere = Vec::new();
            for instance in std::mem::take(&mut instances) {
                let Some(host) = instance.address() else { continue };
                if let Some(address) = literal(host) {
                    addresses.push(address);
                } else if seen.insert(host.to_owned()) {
                    match self.instances_named(host).await {
                        Some(named) => instances.extend(named),
                        None => elsewhere.push(host.to_owned()),
                    }
                }
            }
            for resolved in self.resolver.resolve(&elsewhere).await {
                match self.instances_named(&resolved.canonical_name.unwrap_or_default()).await {
                    Some(named) => instances.extend(named),
                    None => addresses.extend(resolved.addresses),
                }
            }
        }
        match seen.iter().next() {
            Some(name) if addresses.is_empty() => Err(ApiError::unavailable(format!(
                "cannot resolve {name:?} or any other host name of the service within {LOOKUP_WAIT:?}; check the name and \
                 this host's DNS resolver"
            ))),
            _ => Ok(addresses),
        }
    }

    /// Returns `None` unless `host` is the name of a service that this zone has. During a migration, Consul may still
    /// serve the other names of the same domain.
    async fn instances_named(&self, host: &str) -> Option<Vec<Arc<Instance>>> {
        let name = host_name(host)?;
        let below = self.labels_below(&name)?;
        let below: Vec<&str> = below.iter().map(String::as_str).collect();
        let (service, tag) = parse_service(without_datacenter(&below))?;
        self.instances(service, tag.as_deref()).await.unwrap_or_else(|error| {
            // Like any name that cannot be resolved, it must not hide the other instances.
            self.log_failure(&name, &error);
            Some(Vec::new())
        })
    }

    /// Returns the labels below the domain in lower case, or `None` for a name outside the zone.
    fn labels_below(&self, name: &Name) -> Option<Vec<String>> {
        self.domain.zone_of(name).then(|| {
            let below = name.iter().take(name.iter().len() - self.domain.iter().len());
            below.map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect()
        })
    }

    /// Returns the SRV data, and the address of its target if the target is in this zone.
    fn srv(&self, instance: &Instance) -> Option<(SRV, Option<IpAddr>)> {
        let extras = crate::consul::Extras::of(instance);
        let host = instance.address()?;
        let port = extras.port(instance)?;
        let address = literal(host);
        let target = match address {
            Some(address) => {
                Name::from_labels([to_hex(address).as_bytes(), b"addr"]).ok()?.append_domain(&self.domain).ok()?
            }
            None => host_name(host)?,
        };
        Some((SRV::new(1, extras.weight(instance).try_into().unwrap_or(u16::MAX), port, target), address))
    }

    fn soa(&self) -> Record {
        let soa = SOA::new(self.name("ns"), self.name("hostmaster"), 1, 3600, 600, 86_400, TTL);
        record(self.domain.clone(), RData::SOA(soa))
    }

    fn name(&self, label: &str) -> Name {
        self.domain.prepend_label(label).expect("the domain is short enough")
    }

    /// Returns the address of this server, as `source` can reach it.
    fn own_address(&self, source: IpAddr) -> Option<IpAddr> {
        // Connecting sends nothing, but resolves a wildcard address by the routing table.
        let socket = UdpSocket::bind((self.address, 0)).ok()?;
        socket.connect((source, 53)).ok()?;
        Some(socket.local_addr().ok()?.ip().to_canonical())
    }
}

/// Consul's names may include the datacenter.
fn without_datacenter<'a, 'b>(labels: &'a [&'b str]) -> &'a [&'b str] {
    labels.strip_suffix(&["dc1"]).or(labels.strip_suffix(&["dc1", "dc"])).unwrap_or(labels)
}

/// Returns the service and the tag that the labels below the domain and the datacenter name.
fn parse_service<'a>(labels: &[&'a str]) -> Option<(&'a str, Option<String>)> {
    match *labels {
        // In the form of RFC 2782, the protocol is a tag, except for `_tcp`.
        [service, tag, "service"] | [service, tag] if service.starts_with('_') && tag.starts_with('_') => {
            Some((&service[1..], (tag != "_tcp").then(|| tag[1..].to_owned())))
        }
        [ref tag @ .., service, "service"] => Some((service, (!tag.is_empty()).then(|| tag.join(".")))),
        _ => None,
    }
}

/// Parses a fully qualified name whose labels have only letters, digits, hyphens and underscores.
pub(super) fn host_name(text: &str) -> Option<Name> {
    let labels = text.strip_suffix('.').unwrap_or(text).split('.').map(str::as_bytes);
    let is_valid = labels.clone().flatten().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));
    Name::from_labels(labels).ok().filter(|_| is_valid)
}

fn add_addresses(question: &Query, addresses: impl IntoIterator<Item = IpAddr>, response: &mut Message) {
    let wanted = addresses.into_iter().filter(|address| has_type(*address, question.query_type));
    response.add_answers(wanted.map(|address| record(question.name.clone(), address.into())));
}

fn has_type(address: IpAddr, record_type: RecordType) -> bool {
    matches!(
        (address, record_type),
        (IpAddr::V4(_), RecordType::A) | (IpAddr::V6(_), RecordType::AAAA) | (_, RecordType::ANY)
    )
}

fn record(name: Name, data: RData) -> Record {
    Record::from_rdata(name, TTL, data)
}

fn to_hex(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

fn from_hex(label: &str) -> Option<IpAddr> {
    let bits = u128::from_str_radix(label, 16).ok()?;
    let addresses = [Ipv4Addr::from_bits(bits as u32).into(), Ipv6Addr::from_bits(bits).into()];
    addresses.into_iter().find(|address| to_hex(*address) == label)
}
