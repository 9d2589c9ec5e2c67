//! The fields of a Consul service that an instance cannot express. They travel in one metadata entry.

use std::collections::BTreeMap;

use quorate_recipes::discovery::Instance;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::registrar::CONSUL_KEY;

/// Sidecars of other versions read this, so fields can only be added.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Extras {
    /// The id, if the instance's own is escaped.
    pub(super) id: Option<String>,
    /// The tags as they were sent, if the instance's own differ.
    pub(super) tags: Option<Vec<String>>,
    /// Entries whose keys the instance reserves. `None` hides an entry of the instance.
    pub(super) meta: BTreeMap<String, Option<String>>,
    pub(super) tagged_addresses: BTreeMap<String, TaggedAddress>,
    pub(super) enable_tag_override: bool,
    pub(super) warning_weight: Option<u32>,
    /// Every instance needs a port, so this one has the default port of its scheme.
    pub(super) has_no_port: bool,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TaggedAddress {
    pub(super) address: String,
    pub(super) port: u16,
}

impl Extras {
    pub(crate) fn of(instance: &Instance) -> Self {
        instance.metadata(CONSUL_KEY).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }

    /// The fields that are set as JSON, or an empty string if there are none.
    pub(super) fn encode(&self) -> String {
        let mut fields = json!(self);
        let defaults = json!(Self::default());
        let set = fields.as_object_mut().expect("a struct is an object");
        set.retain(|name, value| defaults[name] != *value);
        if set.is_empty() { String::new() } else { fields.to_string() }
    }

    pub(crate) fn port(&self, instance: &Instance) -> Option<u16> {
        if self.has_no_port { Some(0) } else { instance.tls_port().or(instance.port()) }
    }

    /// The weight of an SRV record.
    pub(crate) fn weight(&self, instance: &Instance) -> u32 {
        if instance.failed_checks().is_some() { self.warning_weight.unwrap_or(1) } else { instance.weight() }
    }
}
