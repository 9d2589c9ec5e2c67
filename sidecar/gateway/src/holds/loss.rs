//! Why a caller holds no lock, and the responses that report it.

use axum::http::StatusCode;
use quorate_recipes::LostReason;

use crate::ApiError;

/// Why an id holds no lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LossReason {
    Expired,
    Evicted,
    SessionLost,
    PermissionDenied,
    Released {
        held: bool,
    },
    /// The hold has ended, but the caller may not delete its node.
    Stranded,
    Unknown,
}

impl From<LostReason> for LossReason {
    fn from(reason: LostReason) -> Self {
        match reason {
            LostReason::NodeDeleted | LostReason::Revoked | LostReason::Disregarded => Self::Evicted,
            LostReason::PermissionDenied => Self::PermissionDenied,
            _ => Self::SessionLost,
        }
    }
}

impl LossReason {
    /// The response to the release of a hold that has finished for this reason: whether it was held until then.
    pub(super) fn release_result(self) -> Result<bool, ApiError> {
        if self == Self::Stranded {
            return Err(ApiError::forbidden(
                "cannot release the lock: the caller may not delete its node; the sidecar frees the lock by closing the \
                 session once that has no other locks; to free it sooner, restore the permission or evict the holder",
            ));
        }
        Ok(self == Self::Released { held: true })
    }

    /// The name in responses, logs and metrics, and the explanation.
    pub(super) fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Expired => ("expired", "it was not renewed within its TTL"),
            Self::Evicted => ("evicted", "another client has evicted its holder"),
            Self::SessionLost => ("session_lost", "this sidecar has lost its session with the ensemble"),
            Self::PermissionDenied | Self::Stranded => {
                ("permission_denied", "the caller has lost its permission for it")
            }
            Self::Released { .. } => ("released", "it was released"),
            Self::Unknown => (
                "unknown",
                "this sidecar does not know that id for this caller, for example because it expired during a restart",
            ),
        }
    }

    /// `operation` is the verb, and the lock by its path or by the id of the request.
    pub(super) fn error(self, operation: &str) -> ApiError {
        let (reason, cause) = self.describe();
        let message = format!("cannot {operation}: {cause}; stop the work that it protects, and acquire with a new id");
        ApiError::new(StatusCode::GONE, "lock_lost", message).with("reason", reason)
    }
}
