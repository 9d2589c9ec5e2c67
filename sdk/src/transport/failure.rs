//! Classifies transport failures and gRPC statuses, and converts them into public errors.

use std::time::Duration;

use quorate_tls::TlsError;
use tonic::{Code, Status};

use crate::error::Error;

/// Why communication with a member failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The connection could not be established, or was lost.
    #[error("{0}")]
    Unreachable(String),
    /// The member accepted the connection, but did not respond or cannot serve the request now.
    #[error("{0}")]
    Unavailable(String),
    /// The TLS handshake failed.
    #[error("{0}")]
    Tls(TlsError),
    /// The session to resume does not exist, or its password is wrong.
    #[error("{0}")]
    NoSession(String),
    /// The client is not authorized.
    #[error("{0}")]
    NotPermitted(String),
    /// The member lacks a feature that the session needs.
    #[error(
        "the server at {0} is too old: this client needs version 0.9.0 or later, at feature level 9; run \
         `quorate upgrade finish` once all servers have at least that version"
    )]
    TooOld(String),
    /// The member rejected the request for another reason.
    #[error("{1} (gRPC status {0:?})")]
    Refused(Code, String),
    /// The member violated the protocol.
    #[error("{0}")]
    Protocol(String),
}

impl Failure {
    /// Whether the member belongs to another ensemble than the one this client has seen.
    pub(crate) fn is_other_ensemble(&self) -> bool {
        matches!(self, Self::Refused(Code::FailedPrecondition, _))
    }

    /// Whether retrying is unlikely to help until an operator has changed a credential or a server.
    pub(crate) fn needs_operator(&self) -> bool {
        matches!(self, Self::Tls(_) | Self::NotPermitted(_) | Self::TooOld(_))
    }

    /// Whether every other member would return the same error.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::Refused(code, _) => {
                matches!(code, Code::InvalidArgument | Code::Unimplemented)
            }
            Self::NoSession(_) | Self::NotPermitted(_) => true,
            Self::Unreachable(_) | Self::Unavailable(_) | Self::Tls(_) | Self::TooOld(_) | Self::Protocol(_) => false,
        }
    }
}

/// Applies a timeout to a request.
pub(crate) async fn respond_within<T>(
    within: Duration,
    request: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let response = tokio::time::timeout(within, request).await;
    response.map_err(|_| Failure::Unreachable(format!("no response within {within:?}")))?
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            Code::NotFound | Code::Unauthenticated => Self::NoSession(message),
            Code::PermissionDenied => Self::NotPermitted(message),
            Code::Unavailable if !status.details().is_empty() => Self::Unavailable(message),
            // tonic reports a broken connection with one of these codes, and without details.
            Code::Unavailable | Code::Cancelled | Code::Unknown => Self::Unreachable(message),
            // A server without this service sends no useful message.
            Code::Unimplemented => Self::Refused(
                Code::Unimplemented,
                "the server does not implement this request, so it is outdated or the endpoint is not a Quorate \
                 client port (7101 by default)"
                    .into(),
            ),
            Code::Internal if status.details().is_empty() => {
                Self::Refused(Code::Internal, format!("the gRPC call failed: {message}"))
            }
            code => Self::Refused(code, message),
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(Code::Unimplemented, message) => Self::Config { message },
            Failure::NotPermitted(message) => Self::NotPermitted { message },
            Failure::TooOld(_) => Self::Refused { message: format!("cannot open a session: {failure}") },
            Failure::Refused(_, message) | Failure::NoSession(message) => Self::BadArguments { message },
            Failure::Unreachable(message) | Failure::Unavailable(message) => Self::Unreachable { message },
            Failure::Tls(TlsError { problem, message, .. }) => {
                Self::Tls { problem, message: format!("cannot connect: {message}") }
            }
            Failure::Protocol(message) => Self::Protocol(message),
        }
    }
}
