//! Checks, before a certificate is used, whether peers would accept it.
//!
//! Each error completes the sentence "the certificate in FILE ...".

use std::{path::Path, time::SystemTime};

use rustls::{CertificateError, Error};
use rustls_pki_types::UnixTime;

use crate::{
    certificate::Certificate,
    problem, times,
    trust::{Purpose, Trust},
};

/// Checks the validity period and, for the member at `host`, the key usage and the name.
pub(crate) fn check(certificate: &Certificate, host: Option<&str>) -> Result<(), String> {
    let now = SystemTime::now();
    if certificate.valid_until <= now {
        return Err(format!("expired {}; renew it", times::from_now(certificate.valid_until)));
    }
    if certificate.valid_from > now {
        return Err(format!("becomes valid {}; check the system clock", times::from_now(certificate.valid_from)));
    }
    let Some(host) = host else { return Ok(()) };
    if !certificate.is_for_servers || !certificate.is_for_clients {
        let missing = if certificate.is_for_servers { "clientAuth" } else { "serverAuth" };
        return Err(format!("lacks the extended key usage {missing}; reissue it with both serverAuth and clientAuth"));
    }
    if !certificate.has_member_id() && !certificate.names_member_host(host) {
        let names: Vec<&str> = certificate.hosts.iter().map(String::as_str).collect();
        return Err(problem::wrong_name(host, &names));
    }
    if certificate.is_version_1() {
        return Err("is an X.509 version 1 certificate, which members cannot use; reissue it as version 3".into());
    }
    Ok(())
}

/// Verifies a chain, leaf first, against the CAs from the file `ca`. A member's chain must be valid in both roles.
pub(crate) fn verify_chain(chain: &[Certificate], trust: &Trust, ca: &Path, is_member: bool) -> Result<(), String> {
    let [leaf, rest @ ..] = chain else { return Ok(()) };
    let intermediates: Vec<_> = rest.iter().map(|certificate| certificate.der.clone()).collect();
    let verify = |purpose| trust.verify(&leaf.der, &intermediates, purpose, UnixTime::now());
    let as_server = verify(Purpose::Server);
    let verified = if is_member {
        as_server.and_then(|()| verify(Purpose::Client))
    } else {
        as_server.or_else(|error| verify(Purpose::Client).map_err(|_| error))
    };
    let reason = match verified {
        Ok(()) => return Ok(()),
        Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => format!(
            "its chain ends at the issuer {:?}, whose certificate is not in that file; append the missing intermediate \
             to the certificate file, or add the CA to the CA file{}",
            rest.last().unwrap_or(leaf).issuer,
            if is_member { " (or to --tls-peer-ca, if only members should trust it)" } else { "" }
        ),
        Err(Error::InvalidCertificate(error)) => format!("a certificate in its chain {}", problem::describe(&error)),
        Err(other) => format!("{other}; inspect the chain with `openssl verify`"),
    };
    Err(format!("cannot be verified with {}: {reason}", ca.display()))
}
