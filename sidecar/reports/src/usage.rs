//! The clients that cause load, and the subtrees that take space.

use std::cmp::Reverse;

use quorate::{LoadReport, SessionLoad, SpaceReport, SubtreeSize};
use serde::Serialize;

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

/// The JSON form of a [`LoadReport`].
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
pub struct Load {
    /// In descending order.
    sessions: Vec<LoadJson>,
    /// The number of sessions that were measured.
    total: u64,
    /// The servers that were not measured, each with the reason. An observer measures only itself.
    incomplete: Vec<String>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
struct LoadJson {
    id: String,
    /// 255 for an observer.
    member: u32,
    /// The host name and address of that observer, if it was measured through another server.
    observer: Option<String>,
    client_name: String,
    identity: String,
    address: Option<String>,
    requests_per_second: u64,
    /// From the client to the server.
    received_bytes_per_second: u64,
    /// From the server to the client.
    sent_bytes_per_second: u64,
    /// The number of watched paths.
    watches: u64,
    ephemerals: u64,
    /// The estimated memory of its ephemeral nodes.
    ephemeral_bytes: u64,
}

impl From<LoadReport> for Load {
    fn from(report: LoadReport) -> Self {
        let session = |load: SessionLoad| LoadJson {
            id: load.id.to_string(),
            member: load.member,
            observer: load.observer,
            client_name: load.client_name,
            identity: load.identity,
            address: load.address.map(|address| address.to_string()),
            requests_per_second: load.requests_per_second,
            received_bytes_per_second: load.received_bytes_per_second,
            sent_bytes_per_second: load.sent_bytes_per_second,
            watches: load.watches,
            ephemerals: load.ephemerals,
            ephemeral_bytes: load.ephemeral_bytes,
        };
        let sessions = report.sessions.into_iter().map(session).collect();
        Self { sessions, total: report.total, incomplete: report.incomplete }
    }
}

/// The JSON form of a [`SpaceReport`].
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
pub struct Space {
    subtree: SizeJson,
    /// The children that the caller may read, by descending memory.
    largest: Vec<SizeJson>,
    /// The estimated memory of the whole tree.
    tree_bytes: u64,
    /// The size that fits on all members and on this sidecar.
    tree_budget_bytes: Option<u64>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
struct SizeJson {
    path: String,
    /// The node and all its descendants.
    nodes: u64,
    data_bytes: u64,
    /// An estimate, without paths and ACLs.
    memory_bytes: u64,
    /// The number of direct children.
    children: u64,
}

impl From<SpaceReport> for Space {
    fn from(report: SpaceReport) -> Self {
        let size = |SubtreeSize { path, nodes, data_bytes, memory_bytes, children, .. }| SizeJson {
            path,
            nodes,
            data_bytes,
            memory_bytes,
            children,
        };
        Self {
            subtree: size(report.subtree),
            largest: report.largest.into_iter().map(size).collect(),
            tree_bytes: report.tree_bytes,
            tree_budget_bytes: report.tree_budget_bytes,
        }
    }
}
