//! The ids with which a caller may acquire a lock.
//!
//! Requests with the same id are one holder, so two runs of a script with a fixed id would both get the lock. A new hold
//! therefore needs an id in a form that generators of random ids produce.

use uuid::Uuid;

use crate::ApiError;

pub(super) const BYTES_MAX: usize = 64;
/// The length of the base32 text that Go's `crypto/rand.Text` returns.
const BASE32_LENGTH: usize = 26;

pub(super) fn generate() -> String {
    Uuid::new_v4().to_string()
}

/// Fails unless `id` has the form of a random id.
pub(super) fn check_random(id: &str) -> Result<(), ApiError> {
    // The parser also accepts braces and URNs, which are longer.
    let is_uuid = id.len() <= uuid::fmt::Hyphenated::LENGTH && Uuid::try_parse(id).is_ok();
    let is_base32 = id.len() == BASE32_LENGTH && id.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'2'..=b'7'));
    if is_uuid || is_base32 {
        return Ok(());
    }
    let message = format!(
        "{id:?} is not a UUID, and two callers with the same id would both hold the lock; omit the field and use the \
         id in the response, or send a new UUID for each acquisition"
    );
    Err(ApiError::invalid("id", message))
}

/// The ids that [`check_random`] accepts.
#[cfg(test)]
pub(super) const PATTERN: &str = "^([0-9a-fA-F]{32}|[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}|[A-Z2-7]{26})$";
