//! The results of an attempt, and which of them allow another attempt.

use std::time::Duration;

/// The result of an attempt, as it matters for retries and ejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The instance responded, possibly with a client error.
    Success,
    /// The instance responded with a server error.
    ServerError { retry_after: Duration },
    /// A proxy or the instance responded that something behind it has failed, where the work may still be running.
    GatewayError { retry_after: Duration },
    /// The instance responded with an error that must not be retried: its own call has failed, or its work was interrupted.
    FinalError,
    /// The connection failed before anything was sent, or another service has refused the call at this address.
    NotConnected,
    /// The instance is unreachable now, but may have processed the call before.
    #[cfg(feature = "http")]
    Disappeared,
    /// The instance certainly did not process the call.
    NotProcessed,
    /// The instance does not have the role that the handler requires, and has not processed the call.
    Misdirected,
    /// The connection failed, and the instance may have processed the call.
    Lost,
    /// The instance did not respond in time, and may have processed the call.
    TimedOut,
    /// The call failed for a reason other than the instance, such as the request body or a redirect target.
    Unrelated,
}

impl Outcome {
    /// The pause that the response asks for, or zero.
    pub(super) fn retry_after(self) -> Duration {
        match self {
            Self::ServerError { retry_after } | Self::GatewayError { retry_after } => retry_after,
            _ => Duration::ZERO,
        }
    }

    /// The `error.type` of the attempt's span, unless the status of a response supplies it.
    pub(super) fn error_type(self) -> Option<&'static str> {
        Some(match self {
            Self::Success | Self::Misdirected => return None,
            Self::ServerError { .. } | Self::GatewayError { .. } | Self::FinalError => return None,
            Self::NotConnected => "connect",
            #[cfg(feature = "http")]
            Self::Disappeared => "connect",
            Self::NotProcessed => "refused",
            Self::Lost => "connection_lost",
            Self::TimedOut => "timeout",
            Self::Unrelated => "request",
        })
    }
}

/// When a call may be sent again although an instance may have processed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryMode {
    Never,
    /// For `PUT` and `DELETE`. A slow or interrupted attempt can still take effect, and would then undo a later write.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "gRPC has no such methods"))]
    AfterFailure,
    /// For reads, and for calls that are marked as idempotent. Their attempts may overlap.
    Always,
}

impl RetryMode {
    #[cfg(feature = "http")]
    pub fn of_method(method: &http::Method) -> Self {
        if method.is_safe() {
            Self::Always
        } else if method.is_idempotent() {
            Self::AfterFailure
        } else {
            Self::Never
        }
    }

    pub(super) fn allows_retry(self, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Success | Outcome::FinalError | Outcome::Unrelated | Outcome::Misdirected => false,
            Outcome::NotConnected | Outcome::NotProcessed => true,
            Outcome::TimedOut | Outcome::GatewayError { .. } => self == Self::Always,
            Outcome::ServerError { .. } | Outcome::Lost => self != Self::Never,
            #[cfg(feature = "http")]
            Outcome::Disappeared => self != Self::Never,
        }
    }
}
