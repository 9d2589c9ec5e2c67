//! Errors as a cause and a hint, and the hints that several errors share.
//!
//! A gRPC status has the two parts in the metadata keys `cause` and `hint` of a `google.rpc.ErrorInfo`, unless its
//! message exceeds 1 KiB. Advice from a nested storage or TLS error remains part of the cause.

use std::fmt::{self, Display};

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// The hint for a data directory that cannot be used. Without a quorum, it may hold the only copy of the data.
pub(crate) const REJOIN: &str = "if the other members have a quorum, move the data directory away and restart with an \
                                 empty one, otherwise keep it and see docs/operations/backup-and-recovery.md";

/// The hint for a member with an empty data directory.
pub(crate) const EMPTY_DISK: &str = "for a first installation, run `quorate init`; otherwise start the members that have \
                                     data, and if too many disks are lost, run `quorate recover` on a surviving one or \
                                     `quorate snapshot restore`";

/// The hint for a failed file operation.
pub(crate) const CHECK_DISK: &str = "check the path, its permissions, and the disk's free space and health";

/// The hint for a damaged snapshot, which is a backup or a file in a data directory.
pub(crate) const REPLACE_SNAPSHOT: &str =
    "for a backup, use another copy or take a new one, and for a file in a data directory, check the disk";

/// The longest message that gets gRPC error details. They nearly quadruple the size of the trailers, which many
/// clients limit to 8 KiB.
const DETAILED_BYTES_MAX: usize = 1024;

/// What failed and why, and optionally what to do about it. Displayed as `cause; hint`.
///
/// A caller that handles the failure itself, or has a better hint, uses only the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Diagnostic {
    pub(crate) cause: String,
    hint: Option<String>,
}

impl Diagnostic {
    pub(crate) fn new(cause: impl Display) -> Self {
        Self { cause: cause.to_string(), hint: None }
    }

    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Prefixes the cause with `cannot OPERATION`.
    pub(crate) fn during(self, operation: impl Display) -> Self {
        Self { cause: format!("cannot {operation}: {}", self.cause), ..self }
    }

    /// Returns a status with the whole text as its message, and the fields in a `google.rpc.ErrorInfo`.
    pub(crate) fn into_status(self, code: Code) -> Status {
        let message = self.to_string();
        if message.len() > DETAILED_BYTES_MAX {
            return Status::new(code, message);
        }
        let mut fields = std::collections::HashMap::from([("cause".to_owned(), self.cause)]);
        fields.extend(self.hint.map(|hint| ("hint".to_owned(), hint)));
        Status::with_error_details(code, message, ErrorDetails::with_error_info("REQUEST_FAILED", "quorate", fields))
    }
}

impl From<&Status> for Diagnostic {
    fn from(status: &Status) -> Self {
        let mut fields = status.get_details_error_info().map(|info| info.metadata).unwrap_or_default();
        Self { cause: fields.remove("cause").unwrap_or_else(|| status.message().into()), hint: fields.remove("hint") }
    }
}

impl Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        self.hint.iter().try_for_each(|hint| write!(f, "; {hint}"))
    }
}

impl serde::Serialize for Diagnostic {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_keeps_cause_and_hint_apart_when_they_contain_semicolons() {
        let diagnostic = Diagnostic::new("/a; b is full").with_hint("empty /a; b").during("write");

        let status = diagnostic.clone().into_status(Code::Internal);

        assert_eq!(status.message(), "cannot write: /a; b is full; empty /a; b");
        assert_eq!(Diagnostic::from(&status), diagnostic);
    }

    #[test]
    fn long_message_is_sent_without_details() {
        let diagnostic = Diagnostic::new("x".repeat(DETAILED_BYTES_MAX + 1));

        let status = diagnostic.clone().into_status(Code::Internal);

        assert!(status.details().is_empty());
        assert_eq!(Diagnostic::from(&status), diagnostic);
    }
}
