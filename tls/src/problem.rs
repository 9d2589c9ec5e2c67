//! Translates handshake failures into messages that name the cause and the fix.

use std::{
    io,
    net::IpAddr,
    time::{Duration, UNIX_EPOCH},
};

use rustls::{AlertDescription, CertificateError, Error, OtherError};
use rustls_pki_types::UnixTime;

use crate::{certificate::Certificate, times};

const VERSION_1: &str = "it is an X.509 version 1 certificate, which only a client with an issuer in the CA file may use; \
                         reissue it as version 3 (with `openssl x509 -req`, pass -extfile)";
const CA_AS_LEAF: &str = "it is marked as a certificate authority; reissue it with basicConstraints=CA:FALSE";

/// The kind of TLS failure between a client and a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Problem {
    /// The server's certificate has expired.
    Expired,
    /// The server's certificate is not yet valid, or the local clock is wrong.
    NotYetValid,
    /// The server's certificate is not valid for the host name.
    WrongName,
    /// The server's certificate is not signed by a trusted CA.
    UnknownIssuer,
    /// The server does not use TLS.
    PlainThere,
    /// The server requires TLS, but the client connected in plaintext.
    TlsThere,
    /// The server requires a client certificate, and the client has none.
    Wanted,
    /// The server rejected the client certificate.
    Refused,
    /// Any other failure.
    Other,
}

/// A failed TLS connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct TlsError {
    /// The kind of failure.
    pub problem: Problem,
    /// The cause and the next step.
    pub message: String,
}

impl TlsError {
    /// Describes a failed handshake with the server at `address` (`host:port`). `own` is the client's certificate.
    pub fn with_server(error: &io::Error, address: &str, own: Option<&Certificate>) -> Self {
        match error.get_ref().and_then(|error| error.downcast_ref::<Error>()) {
            Some(error) => Self::of_server(error, address, own),
            None if error.kind() == io::ErrorKind::UnexpectedEof => Self::new(
                Problem::PlainThere,
                format!("{address} closed the connection during the TLS handshake; if it has no TLS, use http://"),
            ),
            None => Self::new(
                Problem::Other,
                format!("TLS handshake with {address} failed: {error}; check the network and the server's log"),
            ),
        }
    }

    /// Like [`TlsError::with_server`], for a rustls error.
    pub fn of_server(error: &Error, address: &str, own: Option<&Certificate>) -> Self {
        match error {
            Error::InvalidCertificate(error) => {
                let problem = match error {
                    CertificateError::Expired | CertificateError::ExpiredContext { .. } => Problem::Expired,
                    CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => Problem::NotYetValid,
                    CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                        Problem::WrongName
                    }
                    CertificateError::UnknownIssuer | CertificateError::BadSignature => Problem::UnknownIssuer,
                    _ => Problem::Other,
                };
                let mut message = format!("the certificate of {address} {}", describe(error));
                if problem == Problem::UnknownIssuer {
                    message += &format!(" (`quorate tls show https://{address}` prints the chain)");
                }
                Self::new(problem, message)
            }
            Error::InvalidMessage(_) => {
                Self::new(Problem::PlainThere, format!("{address} responded in plaintext; use http://"))
            }
            Error::AlertReceived(alert) => Self::of_alert(*alert, address, own),
            other => {
                Self::new(Problem::Other, format!("TLS handshake with {address} failed: {}", describe_other(other)))
            }
        }
    }

    fn of_alert(alert: AlertDescription, address: &str, own: Option<&Certificate>) -> Self {
        let reason = match alert {
            AlertDescription::CertificateRequired => None,
            AlertDescription::CertificateExpired => {
                Some("it has expired or is not yet valid; renew it, or check the clocks")
            }
            AlertDescription::CertificateRevoked => Some("it was revoked, or its CA was; request a new certificate"),
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                Some("the server does not trust its CA; use a certificate from a trusted CA, with its intermediates")
            }
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::AccessDenied => Some(match own {
                // The alert has no details, but the certificate itself shows the usual causes.
                Some(own) if own.is_version_1() => VERSION_1,
                Some(own) if own.is_authority => CA_AS_LEAF,
                Some(own) if !own.is_for_clients => {
                    "its extended key usage lacks clientAuth; reissue it with clientAuth"
                }
                _ => "see the server's log for the reason",
            }),
            other => {
                let message = format!("{address} aborted the TLS handshake with alert {other:?}; see the server's log");
                return Self::new(Problem::Other, message);
            }
        };
        match own.zip(reason) {
            Some((own, reason)) => Self::new(
                Problem::Refused,
                format!("{address} rejected the client certificate ({}): {reason}", own.names()),
            ),
            None => Self::new(
                Problem::Wanted,
                format!("{address} requires a client certificate; configure a certificate and its private key"),
            ),
        }
    }

    /// The error for a plaintext connection to a server that requires TLS.
    pub fn tls_there(address: &str) -> Self {
        Self::new(Problem::TlsThere, format!("{address} requires TLS: use https://"))
    }

    fn new(problem: Problem, message: String) -> Self {
        Self { problem, message }
    }
}

/// Describes a failed handshake with a client, for the server's log.
pub fn refused_caller(error: &io::Error) -> String {
    let Some(error) = error.get_ref().and_then(|error| error.downcast_ref::<Error>()) else {
        return format!("the connection failed during the handshake: {error}; check the network and the client's log");
    };
    match error {
        Error::NoCertificatesPresented => {
            "the client presented no certificate; configure a certificate and its private key on the client".into()
        }
        Error::InvalidCertificate(error) => format!("the client certificate {}", describe(error)),
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the client does not trust this member's CA; add it to the client's CA file".into()
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the client considers this member's certificate expired or not yet valid; renew it, or check the clocks"
                .into()
        }
        Error::AlertReceived(alert) => format!(
            "the client rejected this member's certificate with alert {alert:?}; check the client's CA file and the host \
             name it connects to"
        ),
        other => describe_other(other),
    }
}

/// Completes the sentence "the certificate ..." with the cause and the fix.
pub(crate) fn describe(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired => "has expired; renew it".into(),
        CertificateError::ExpiredContext { time, not_after } => {
            format!("expired {} ago; renew it", times::length(between(*not_after, *time)))
        }
        CertificateError::NotValidYet => "is not yet valid; check the system clock".into(),
        CertificateError::NotValidYetContext { time, not_before } => {
            format!("is not valid for another {}; check the system clock", times::length(between(*time, *not_before)))
        }
        CertificateError::NotValidForName => "belongs to another host or member; check the address".into(),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let presented: Vec<&str> = presented.iter().map(|name| bare(name)).collect();
            wrong_name(&expected.to_str(), &presented)
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA; add its CA to the CA file, or the missing intermediate to its chain".into()
        }
        CertificateError::Revoked => "was revoked, or its CA was; issue a new certificate".into(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "or its CA has the wrong extended key usage; servers need serverAuth, clients clientAuth, members both"
                .into()
        }
        CertificateError::BadEncoding => "is malformed; reissue it".into(),
        CertificateError::Other(OtherError(other)) => {
            let reason = match other.downcast_ref::<webpki::Error>() {
                Some(webpki::Error::UnsupportedCertVersion) => VERSION_1,
                Some(webpki::Error::CaUsedAsEndEntity) => CA_AS_LEAF,
                Some(webpki::Error::EndEntityUsedAsCa) => {
                    "its issuer is not marked as a CA; reissue the issuer with basicConstraints=CA:TRUE"
                }
                Some(webpki::Error::PathLenConstraintViolated) => {
                    "its chain is longer than a CA's pathlen allows; have it issued by a CA closer to the root"
                }
                Some(webpki::Error::NameConstraintViolation) => {
                    "it has a name outside its CA's name constraints; reissue it with permitted names"
                }
                Some(webpki::Error::UnsupportedCriticalExtension) => {
                    "its chain has an unsupported critical extension; reissue it without that extension"
                }
                Some(
                    webpki::Error::UnsupportedSignatureAlgorithmContext(_)
                    | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_),
                ) => {
                    "it is signed with an unsupported algorithm such as SHA-1, or by another CA of the same name; check \
                      the CA file, or reissue it with SHA-256"
                }
                _ => return format!("failed verification ({other}); inspect it with `openssl verify`"),
            };
            format!("cannot be used: {reason}")
        }
        other => format!("failed verification ({other}); inspect it with `openssl verify`"),
    }
}

/// Completes the sentence "the certificate ..." for a certificate whose names do not match `host`.
pub(crate) fn wrong_name(host: &str, names: &[&str]) -> String {
    let entry = if host.parse::<IpAddr>().is_ok() { format!("IP:{host}") } else { format!("DNS:{host}") };
    if names.is_empty() {
        format!("has no subject alternative name, and the common name is not used; reissue it with {entry}")
    } else if names.contains(&host) {
        format!("lists the address {host} as a DNS name; reissue it with the subject alternative name {entry}")
    } else {
        format!(
            "is valid for {}, not for {host}; use one of those names, or reissue it with {entry} (on a Quorate server \
             with --tls-authority, pass --tls-names)",
            names.join(", ")
        )
    }
}

fn describe_other(error: &Error) -> String {
    match error {
        Error::InvalidCertRevocationList(_) => {
            "no CRL in the CRL file is signed by the certificate's CA, although one has its name; add that CA's CRL"
                .into()
        }
        Error::PeerIncompatible(detail) => {
            format!(
                "no common TLS version or cipher suite ({detail:?}); use TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM"
            )
        }
        Error::NoApplicationProtocol => "no common application protocol (ALPN); check the port number".into(),
        other => format!("{other}; check that the other side uses TLS 1.2 or 1.3, and see its log"),
    }
}

fn between(begin: UnixTime, end: UnixTime) -> Duration {
    let at = |time: UnixTime| UNIX_EPOCH + Duration::from_secs(time.as_secs());
    at(end).duration_since(at(begin)).unwrap_or_default()
}

/// Extracts `a` from `DnsName("a")`.
fn bare(name: &str) -> &str {
    let inside = name.split_once('(').and_then(|(_, inside)| inside.strip_suffix(')')).unwrap_or(name);
    inside.trim_matches('"')
}
