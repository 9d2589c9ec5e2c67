//! What a certificate says.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::SystemTime,
};

use rustls::{client::verify_server_name, server::ParsedCertificate};
use rustls_pki_types::{CertificateDer, ServerName};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer as _};

use crate::{subject, times};

/// How a certificate names a member of an ensemble, before its id.
pub(crate) const MEMBER_URI: &str = "quorate://member/";

/// What a certificate says.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificate {
    /// Whom it is for, as Java writes it: `CN=web,O=Acme`. May be empty.
    pub subject: String,
    /// Who issued it.
    pub issuer: String,
    /// The names and addresses of hosts it is for.
    pub hosts: Vec<String>,
    /// Other names: of a workload, or of a member.
    pub uris: Vec<String>,
    /// When it begins to hold.
    pub valid_from: SystemTime,
    /// When it ends to hold.
    pub valid_until: SystemTime,
    /// Whether it may issue others.
    pub is_authority: bool,
    /// Whether a server may show it.
    pub is_for_servers: bool,
    /// Whether a client may show it.
    pub is_for_clients: bool,
    der: CertificateDer<'static>,
}

impl Certificate {
    /// Reads a certificate; `None` if it is none.
    pub fn read(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let names = parsed.subject_alternative_name().ok()?.map(|names| &names.value.general_names[..]);
        let (mut hosts, mut uris) = (Vec::new(), Vec::new());
        for name in names.unwrap_or_default() {
            match name {
                GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
                GeneralName::IPAddress(bytes) => hosts.extend(address(bytes).map(|address| address.to_string())),
                GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                _ => {}
            }
        }
        let purposes = parsed.extended_key_usage().ok()?.map(|purposes| purposes.value);
        Some(Self {
            subject: subject::text(parsed.subject()),
            issuer: subject::text(parsed.issuer()),
            hosts,
            uris,
            valid_from: times::moment(parsed.validity().not_before.timestamp()),
            valid_until: times::moment(parsed.validity().not_after.timestamp()),
            is_authority: parsed.is_ca(),
            is_for_servers: purposes.is_none_or(|purposes| purposes.any || purposes.server_auth),
            is_for_clients: purposes.is_none_or(|purposes| purposes.any || purposes.client_auth),
            der: der.clone().into_owned(),
        })
    }

    /// Whether a host of this name or address may show it.
    pub fn is_for_host(&self, host: &str) -> bool {
        let Ok(name) = ServerName::try_from(host) else { return false };
        ParsedCertificate::try_from(&self.der).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
    }

    /// Whether it is that of a member which others find at this host. The authority of an ensemble writes the id into it;
    /// otherwise it is the host that counts. `other` is the certificate of another member: if it has an id, the same authority
    /// issues none without one to a member, but may have issued one to a server on the same host.
    pub fn is_of_member(&self, id: u8, host: &str, other: Option<&Self>) -> bool {
        let mut ids = self.member_ids();
        match (ids.next(), ids.next()) {
            (None, _) => {
                let needs_id = other.is_some_and(|other| other.has_member_id() && other.issuer == self.issuer);
                !needs_id && self.is_for_host(host)
            }
            (Some(one), None) => one.parse() == Ok(id),
            (Some(_), Some(_)) => false,
        }
    }

    /// Whether an authority has written the id of a member into it, or the one that stands for observers.
    pub fn has_member_id(&self) -> bool {
        self.member_ids().next().is_some()
    }

    /// The id that an authority has written into it.
    pub(crate) fn member_id(&self) -> Option<u8> {
        self.member_ids().next()?.parse().ok()
    }

    fn member_ids(&self) -> impl Iterator<Item = &str> {
        self.uris.iter().filter_map(|uri| uri.strip_prefix(MEMBER_URI))
    }

    /// All it may be called by, for a sentence.
    pub fn names(&self) -> String {
        let names: Vec<&str> = self.hosts.iter().chain(&self.uris).map(String::as_str).collect();
        if names.is_empty() { self.subject.clone() } else { names.join(", ") }
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(|bytes| Ipv4Addr::from(bytes).into());
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(|bytes| Ipv6Addr::from(bytes).into())).ok()
}
