//! What went wrong in a handshake, as a sentence with its next step.

use std::{
    io,
    time::{Duration, UNIX_EPOCH},
};

use rustls::{AlertDescription, CertificateError, Error};
use rustls_pki_types::UnixTime;

use crate::{certificate::Certificate, times};

/// What is wrong between a client and a server that should speak TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Problem {
    /// The server's certificate has expired.
    Expired,
    /// The server's certificate does not hold yet, or the clock here is wrong.
    NotYetValid,
    /// The server's certificate is for other hosts.
    WrongName,
    /// The server's certificate comes from an authority that is not trusted here.
    UnknownIssuer,
    /// The server speaks plain text.
    PlainThere,
    /// The server wants TLS, and was spoken to in plain text.
    TlsThere,
    /// The server wants a certificate, and was shown none.
    Wanted,
    /// The server does not accept the certificate that it was shown.
    Refused,
    /// Something else.
    Other,
}

/// Why two programs do not speak TLS with each other.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct TlsError {
    /// What kind of problem it is.
    pub problem: Problem,
    /// A sentence for people: what it is, and what to do.
    pub message: String,
}

impl TlsError {
    /// Why a handshake with the server at `place` (`host:port`) failed. `own` is what it was shown.
    pub fn with_server(error: &io::Error, place: &str, own: Option<&Certificate>) -> Self {
        match error.get_ref().and_then(|error| error.downcast_ref::<Error>()) {
            Some(error) => Self::of_server(error, place, own),
            None if error.kind() == io::ErrorKind::UnexpectedEof => Self::new(
                Problem::PlainThere,
                format!("{place} ended the handshake: does it speak TLS? If not, use http://"),
            ),
            None => Self::new(Problem::Other, format!("{place}: {error}")),
        }
    }

    /// The same for an error that is known to be one of TLS.
    pub fn of_server(error: &Error, place: &str, own: Option<&Certificate>) -> Self {
        let new = |problem, message: String| Self::new(problem, message);
        match error {
            Error::InvalidCertificate(error) => match error {
                CertificateError::Expired => new(Problem::Expired, format!("the certificate of {place} has expired")),
                CertificateError::ExpiredContext { time, not_after } => {
                    let since = times::length(between(*not_after, *time));
                    new(Problem::Expired, format!("the certificate of {place} expired {since} ago"))
                }
                CertificateError::NotValidYet => new(
                    Problem::NotYetValid,
                    format!("the certificate of {place} does not hold yet: is the clock here right?"),
                ),
                CertificateError::NotValidYetContext { time, not_before } => {
                    let ahead = times::length(between(*time, *not_before));
                    let message = format!("the certificate of {place} holds in {ahead} only: is the clock here right?");
                    new(Problem::NotYetValid, message)
                }
                CertificateError::NotValidForName => {
                    new(Problem::WrongName, format!("the certificate of {place} is for another name"))
                }
                CertificateError::NotValidForNameContext { presented, .. } => {
                    let presented: Vec<&str> = presented.iter().map(|name| bare(name)).collect();
                    let presented = if presented.is_empty() { "no host".into() } else { presented.join(", ") };
                    let message = format!(
                        "{place} has a certificate for {presented}: use such a name, or give the server a certificate for this \
                         one (a member with an authority: --tls-names)"
                    );
                    new(Problem::WrongName, message)
                }
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    let message = format!(
                        "the certificate of {place} comes from an authority that is not trusted here; `quorate tls show \
                         https://{place}` tells which"
                    );
                    new(Problem::UnknownIssuer, message)
                }
                other => new(Problem::Other, format!("the certificate of {place} is not accepted: {other:?}")),
            },
            Error::InvalidMessage(_) => new(Problem::PlainThere, format!("{place} speaks plain text: use http://")),
            Error::AlertReceived(alert) => {
                let reason = match alert {
                    AlertDescription::CertificateRequired => "",
                    AlertDescription::CertificateExpired => "by the clock there it has expired, or does not hold yet",
                    AlertDescription::CertificateRevoked => "it was revoked",
                    AlertDescription::UnknownCA => "its authority is not known there",
                    AlertDescription::BadCertificate
                    | AlertDescription::UnsupportedCertificate
                    | AlertDescription::CertificateUnknown
                    | AlertDescription::DecryptError
                    | AlertDescription::AccessDenied => "it cannot be used there",
                    other => return new(Problem::Other, format!("{place} ended the handshake: {other:?}")),
                };
                match own {
                    Some(own) if !reason.is_empty() => {
                        let message = format!("{place} did not accept our certificate ({}): {reason}", own.names());
                        new(Problem::Refused, message)
                    }
                    _ => new(Problem::Wanted, format!("{place} wants a certificate, and was shown none")),
                }
            }
            other => new(Problem::Other, format!("{place}: {other}")),
        }
    }

    /// The server at `place` wants TLS, and was spoken to in plain text.
    pub fn tls_there(place: &str) -> Self {
        Self::new(Problem::TlsThere, format!("{place} wants TLS: use https://"))
    }

    fn new(problem: Problem, message: String) -> Self {
        Self { problem, message }
    }
}

/// Why a handshake with a caller failed, as the server tells its operator.
pub fn refused_caller(error: &io::Error) -> String {
    let Some(error) = error.get_ref().and_then(|error| error.downcast_ref::<Error>()) else { return error.to_string() };
    match error {
        Error::NoCertificatesPresented => "it has no certificate".into(),
        Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            format!("its certificate expired {} ago", times::length(between(*not_after, *time)))
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "its certificate comes from an authority that is not known here".into()
        }
        Error::InvalidCertificate(CertificateError::Revoked) => "its certificate was revoked".into(),
        Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            let ahead = times::length(between(*time, *not_before));
            format!("its certificate holds in {ahead} only: is the clock here right?")
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "it does not trust the authority of the certificate here".into()
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "by its clock the certificate here has expired, or does not hold yet".into()
        }
        Error::AlertReceived(alert) => format!("it does not accept the certificate here: {alert:?}"),
        other => other.to_string(),
    }
}

fn between(begin: UnixTime, end: UnixTime) -> Duration {
    let at = |time: UnixTime| UNIX_EPOCH + Duration::from_secs(time.as_secs());
    at(end).duration_since(at(begin)).unwrap_or_default()
}

/// `a` out of `DnsName("a")`.
fn bare(name: &str) -> &str {
    let inside = name.split_once('(').and_then(|(_, inside)| inside.strip_suffix(')')).unwrap_or(name);
    inside.trim_matches('"')
}
