//! The clients that cause load, and the subtrees that take space.

use std::cmp::Reverse;

use quorate::{LoadReport, SessionLoad, SpaceReport, SubtreeSize};
use serde_json::{Value, json};

/// The default number of rows.
pub const LIMIT_DEFAULT: u32 = 20;
/// The most rows that a server returns.
pub const LIMIT_MAX: u32 = 1_000;
/// The measures by which sessions can be sorted. The first is the default.
pub const SORT_KEYS: [&str; 6] = ["requests", "in", "out", "watches", "ephemerals", "ephemeral-bytes"];

/// Keeps the `limit` highest sessions by one of the [`SORT_KEYS`], in descending order. The other measures break ties.
pub fn rank(report: &mut LoadReport, key: &str, limit: u32) {
    let first = SORT_KEYS.iter().position(|known| *known == key).unwrap_or_default();
    report.sessions.sort_by_key(|load| {
        let measures = [
            load.requests_per_second,
            load.received_bytes_per_second,
            load.sent_bytes_per_second,
            load.watches,
            load.ephemerals,
            load.ephemeral_bytes,
        ];
        (Reverse((measures[first], measures)), load.id.0)
    });
    report.sessions.truncate(limit as usize);
}

/// Returns the JSON form of a load report.
#[must_use]
pub fn load_json(report: &LoadReport) -> Value {
    let session = |load: &SessionLoad| {
        json!({
            "id": load.id.to_string(),
            "member": load.member,
            "client_name": load.client_name,
            "identity": load.identity,
            "address": load.address,
            "requests_per_second": load.requests_per_second,
            "received_bytes_per_second": load.received_bytes_per_second,
            "sent_bytes_per_second": load.sent_bytes_per_second,
            "watches": load.watches,
            "ephemerals": load.ephemerals,
            "ephemeral_bytes": load.ephemeral_bytes,
        })
    };
    let sessions: Vec<_> = report.sessions.iter().map(session).collect();
    json!({ "sessions": sessions, "total": report.total, "incomplete": report.incomplete })
}

/// Returns the JSON form of a space report.
#[must_use]
pub fn space_json(report: &SpaceReport) -> Value {
    let subtree = |size: &SubtreeSize| {
        json!({
            "path": size.path,
            "nodes": size.nodes,
            "data_bytes": size.data_bytes,
            "memory_bytes": size.memory_bytes,
            "children": size.children,
        })
    };
    let largest: Vec<_> = report.largest.iter().map(subtree).collect();
    json!({
        "subtree": subtree(&report.subtree),
        "largest": largest,
        "tree_bytes": report.tree_bytes,
        "tree_budget_bytes": report.tree_budget_bytes,
    })
}
