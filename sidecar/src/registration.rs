//! Recognizes service registrations, which a restore or recovery treats differently from other ephemeral nodes.
//!
//! An ephemeral node may be a lock, so a new ensemble drops it and delays its creation. A registration is not exclusive,
//! and callers fail without it. It is therefore created immediately, and a retained copy represents it until then.
//!
//! Callers use the copies, and Rust views and `GET instances` report them as stale. A Rust view that was already
//! running keeps its own instances instead, until one grace period after the wait. During the wait, an HTTP or DNS
//! query for a service without instances gets 503 or `SERVFAIL` rather than an empty response. A stopped instance stays
//! in views for one grace period after its copy is deleted. Neither `quorate service disable` nor a deregistration
//! applies to a copy, so an operator removes one with `quorate rm`.

use serde::{Deserialize, de::IgnoredAny};

/// The copy has another name, because clients cannot take over an existing node: Curator would only update its data,
/// and the SDK would report a conflict.
const RETAINED_SUFFIX: &str = "~retained";

/// The fields of Curator's `ServiceInstance` that identify the format.
#[derive(Deserialize)]
struct ServiceInstance {
    id: String,
    #[serde(rename = "serviceType")]
    _service_type: IgnoredAny,
    #[serde(rename = "registrationTimeUTC")]
    _registration_time: IgnoredAny,
}

/// Whether an ephemeral node holds a service instance and is named after the id of that instance.
pub(crate) fn is_registration(path: &str, data: &[u8]) -> bool {
    let name = path.rsplit('/').next();
    serde_json::from_slice(data).is_ok_and(|instance: ServiceInstance| name == Some(&instance.id))
}

/// The path of the retained copy of the registration at `path`.
pub(crate) fn retained_path(path: &str) -> String {
    format!("{path}{RETAINED_SUFFIX}")
}

/// The path at which a new ensemble retains an ephemeral node, if it is a registration or already a retained copy.
pub(crate) fn retain_at(path: &str, data: &[u8]) -> Option<String> {
    let original = path.strip_suffix(RETAINED_SUFFIX).unwrap_or(path);
    is_registration(original, data).then(|| retained_path(original))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_that_describes_its_holder_as_an_instance_is_not_a_registration() {
        let instance = br#"{"name":"stock","id":"a","registrationTimeUTC":1,"serviceType":"DYNAMIC"}"#;

        assert!(is_registration("/services/stock/a", instance));
        assert!(!is_registration("/stock/leader", instance));
        assert!(!is_registration("/locks/a", br#"{"id":"a"}"#));
    }
}
