//! The description that a contender stores in its node. Curator ignores it.

use std::{
    cell::RefCell,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use quorate::internal::process_id;
use serde::{Deserialize, Serialize};

use crate::process::{host, program};

/// A description of a lock's holder or waiter, for operators who inspect the lock.
///
/// Each contender writes its own description, and it is not verified. It is stored as JSON, omitting unknown fields:
/// `{"v":1,"host":..,"pid":..,"svc":..,"inst":..,"task":..,"addr":..,"since_ms":..,"trace":..}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HolderInfo {
    /// The format version, currently 1.
    pub v: u32,
    /// The host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The process ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// The service name. Defaults to the program name.
    #[serde(default, rename = "svc", skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The ID of the service instance.
    #[serde(default, rename = "inst", skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The purpose for which the lock was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Where other programs can reach the holder, such as a URL or `host:port`.
    #[serde(default, rename = "addr", skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// When the lock was requested, by the contender's wall clock, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// The ID of the trace that requested the lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
}

impl HolderInfo {
    /// Returns a description of the current process, with the current time.
    pub fn current() -> Self {
        Self {
            v: 1,
            host: host().map(str::to_owned),
            pid: Some(process_id()),
            service: program().map(str::to_owned),
            instance: None,
            task: None,
            address: None,
            since_ms: now_ms(),
            trace: None,
        }
    }

    /// Returns [`Self::current`] as JSON. A thread's contenders within one millisecond share the encoding.
    pub(crate) fn current_json() -> Bytes {
        thread_local! {
            static LAST: RefCell<((u32, Option<u64>), Bytes)> = RefCell::default();
        }
        let cached = LAST.try_with(|last| {
            let (made_for, json) = &mut *last.borrow_mut();
            let now = (process_id(), now_ms());
            if *made_for != now {
                *made_for = now;
                *json = Self::current().into();
            }
            json.clone()
        });
        // The cache is unavailable while the thread exits.
        cached.unwrap_or_else(|_| Self::current().into())
    }

    /// Sets the service name.
    #[must_use]
    pub fn service(mut self, service: impl Into<String>) -> Self {
        self.service = Some(service.into());
        self
    }

    /// Sets the ID of the service instance.
    #[must_use]
    pub fn instance(mut self, instance: impl Into<String>) -> Self {
        self.instance = Some(instance.into());
        self
    }

    /// Sets the purpose for which the lock is requested.
    #[must_use]
    pub fn task(mut self, task: impl Into<String>) -> Self {
        self.task = Some(task.into());
        self
    }

    /// Sets where other programs can reach the holder.
    #[must_use]
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.address = Some(address.into());
        self
    }

    /// Sets the ID of the trace that requests the lock.
    #[must_use]
    pub fn trace(mut self, trace: impl Into<String>) -> Self {
        self.trace = Some(trace.into());
        self
    }

    /// Parses the data of a contender's node. Returns `None` if it has another format.
    pub fn from_json(data: &[u8]) -> Option<Self> {
        serde_json::from_slice(data).ok()
    }
}

fn now_ms() -> Option<u64> {
    SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

impl From<HolderInfo> for Bytes {
    fn from(info: HolderInfo) -> Self {
        serde_json::to_vec(&info).expect("text and numbers can be written as JSON").into()
    }
}

impl From<&HolderInfo> for Bytes {
    fn from(info: &HolderInfo) -> Self {
        info.clone().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_json_uses_short_keys_and_omits_unset_fields() {
        let info = HolderInfo {
            v: 1,
            host: Some("h1".into()),
            pid: Some(7),
            service: Some("orders".into()),
            instance: None,
            task: Some("sweep".into()),
            address: None,
            since_ms: Some(5),
            trace: None,
        };

        let json = Bytes::from(&info);

        assert_eq!(json, r#"{"v":1,"host":"h1","pid":7,"svc":"orders","task":"sweep","since_ms":5}"#);
        assert_eq!(HolderInfo::from_json(&json), Some(info));
    }

    #[test]
    fn node_data_written_by_curator_is_not_parsed_as_holder_info() {
        assert_eq!(HolderInfo::from_json(b"10.0.0.7"), None);
        assert_eq!(HolderInfo::from_json(b""), None);
        assert!(HolderInfo::from_json(br#"{"v":1,"more":true}"#).is_some());
    }
}
