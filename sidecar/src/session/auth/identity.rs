//! Derives identities from addresses, certificates and passwords.

use std::{net::IpAddr, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_tls::{Certificate, Certificates};
use quorate_tree::Identity;
use sha1_smol::Sha1;

use crate::config::SuperDigest;

/// The identities that bypass ACLs and the access policy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Superusers {
    pub(crate) digest: Option<SuperDigest>,
    /// Each as `scheme:id`.
    pub(crate) operators: Vec<String>,
    /// If set, an operator's certificate must have the issuer of the member's own.
    pub(crate) issued_like: Option<Arc<Certificates>>,
}

impl Superusers {
    /// The identities of a client certificate.
    pub(super) fn of_certificate(&self, transport: &Certificate) -> Vec<Identity> {
        let is_alike =
            |own: &Arc<Certificates>| own.current().certificate().is_some_and(|own| own.issuer == transport.issuer);
        of_certificate(transport, if self.issued_like.as_ref().is_none_or(is_alike) { &self.operators } else { &[] })
    }

    /// The identities of a verified token.
    pub(super) fn of_token(&self, scheme: &str, id: &str) -> Vec<Identity> {
        named(scheme, id, &self.operators)
    }

    /// Whether the credential names the superuser with a wrong password.
    pub(super) fn is_wrong_super_password(&self, scheme: &str, credential: &[u8]) -> bool {
        let Some(wanted) = self.digest.as_ref().filter(|_| scheme == "digest") else { return false };
        let says = credential.split(|byte| *byte == b':').next();
        let is_user = wanted.as_str().split(':').next().map(str::as_bytes) == says;
        is_user && of_credential(scheme, credential, self.digest.as_ref()).is_some_and(|found| found.len() == 1)
    }
}

/// The size limit of a connection's identities, which are replicated with each write.
pub(crate) const IDENTITIES_BYTES_MAX: usize = 16 * 1024;

/// The size of `identities`, as counted against [`IDENTITIES_BYTES_MAX`].
pub(crate) fn bytes(identities: &[Identity]) -> usize {
    identities.iter().map(|identity| size_of::<Identity>() + identity.scheme.len() + identity.id.len()).sum()
}

/// The scheme of a client's IP address.
pub(crate) const ADDRESS_SCHEME: &str = "ip";

/// The identity of a client's IP address.
pub(super) fn of_address(address: IpAddr) -> Identity {
    Identity { scheme: ADDRESS_SCHEME.into(), id: address.to_canonical().to_string() }
}

/// The prefix of a SPIFFE id.
const SPIFFE: &str = "spiffe://";

/// The size limit of a certificate's name, which is replicated with each write.
const NAME_BYTES_MAX: usize = 1024;

/// A certificate with a SPIFFE id has only that identity, because SPIFFE issuers give all workloads the same subject. A
/// certificate with several SPIFFE ids, or without any name, has no identity.
fn of_certificate(certificate: &Certificate, operators: &[String]) -> Vec<Identity> {
    let mut workloads = certificate.uris.iter().filter_map(|uri| uri.strip_prefix(SPIFFE));
    let (scheme, id) = match (workloads.next(), workloads.next()) {
        (None, _) => ("x509", certificate.subject.as_str()),
        (Some(workload), None) => ("spiffe", workload),
        (Some(_), Some(_)) => return Vec::new(),
    };
    if id.is_empty() || id.len() > NAME_BYTES_MAX {
        return Vec::new();
    }
    named(scheme, id, operators)
}

fn named(scheme: &str, id: &str, operators: &[String]) -> Vec<Identity> {
    let is_operator = operators.iter().any(|operator| operator.split_once(':') == Some((scheme, id)));
    let named = Identity { scheme: scheme.into(), id: id.into() };
    is_operator.then(Identity::superuser).into_iter().chain([named]).collect()
}

/// Whether a certificate's identity is in a list of `scheme:id` entries.
pub(crate) fn is_one_of(certificate: &Certificate, names: &[String]) -> bool {
    of_certificate(certificate, &[])
        .iter()
        .any(|who| names.iter().any(|name| name.split_once(':') == Some((&who.scheme, &who.id))))
}

/// The identities of a `digest` credential, or `None` for any other scheme.
pub(crate) fn of_credential(scheme: &str, credential: &[u8], superuser: Option<&SuperDigest>) -> Option<Vec<Identity>> {
    if scheme != "digest" {
        return None;
    }
    let user = credential.split(|byte| *byte == b':').next()?;
    let user = std::str::from_utf8(user).ok()?;
    let id = format!("{user}:{}", STANDARD.encode(Sha1::from(credential).digest().bytes()));
    let mut identities = Vec::with_capacity(2);
    if superuser.is_some_and(|wanted| constant_time_eq(wanted.as_str().as_bytes(), id.as_bytes())) {
        identities.push(Identity { scheme: "super".into(), id: String::new() });
    }
    identities.push(Identity { scheme: "digest".into(), id });
    Some(identities)
}

fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |differ, (x, y)| differ | (x ^ y)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_identity_is_its_single_spiffe_id_or_its_subject() {
        use quorate_tls::authority::{Authority, Request};

        let request = Request { name: "any".into(), hosts: Vec::new(), member: None, lasts: std::time::Duration::ZERO };
        let issued = Authority::new("Acme").unwrap().issue(&request).unwrap();
        let who = |subject: &str, uris: &[&str]| {
            let mut certificate = Certificate::read(&issued.chain[0]).unwrap();
            certificate.subject = subject.into();
            certificate.uris = uris.iter().map(|uri| (*uri).into()).collect();
            of_certificate(&certificate, &["x509:CN=ann".into()])
        };
        let named = |scheme: &str, id: &str| Identity { scheme: scheme.into(), id: id.into() };

        assert_eq!(who("CN=ann", &[]), [Identity::superuser(), named("x509", "CN=ann")]);
        assert_eq!(who("CN=ann", &["spiffe://acme/web"]), [named("spiffe", "acme/web")]);
        assert_eq!(who("CN=ann", &["spiffe://acme/web", "spiffe://acme/db"]), []);
        assert_eq!(who("", &[]), []);
    }

    #[test]
    fn digest_identity_matches_zookeeper() {
        let identities = of_credential("digest", b"u:p", None).unwrap();

        assert_eq!(identities, [Identity { scheme: "digest".into(), id: "u:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ=".into() }]);
    }

    #[test]
    fn matching_super_digest_adds_the_superuser_identity() {
        let superuser: SuperDigest = "u:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ=".parse().unwrap();

        let identities = of_credential("digest", b"u:p", Some(&superuser)).unwrap();

        assert_eq!(identities[0].scheme, "super");
        assert_eq!(of_credential("digest", b"u:q", Some(&superuser)).unwrap().len(), 1);
    }

    #[test]
    fn unknown_schemes_are_not_accepted() {
        assert_eq!(of_credential("sasl", b"x", None), None);
        assert_eq!(of_credential("world", b"anyone", None), None);
    }
}
