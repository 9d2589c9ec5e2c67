//! Records in an [`Error::Timeout`](crate::Error::Timeout) that its cause was an outage, for released programs.
//!
//! They match `Timeout { path, after }` in an outage too, can compare both fields, and ask `is_busy` for the cause. There
//! is no room for another field or variant, so the spare capacity of the path is the mark, which a clone loses. New code
//! gets the cause as a type, from `try_for`.

const OUTAGE_SPARE_BYTES: usize = 1024;

pub(crate) fn mark_as_outage(path: &str) -> String {
    let mut path = path.to_owned();
    path.reserve(OUTAGE_SPARE_BYTES);
    path
}

pub(crate) fn is_outage(path: &String) -> bool {
    path.capacity() - path.len() >= OUTAGE_SPARE_BYTES
}
