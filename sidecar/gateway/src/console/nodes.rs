//! `GET nodes` and `GET nodes/children`. They read the local replica directly, so browsing leaves no watches behind.

use std::{collections::BTreeSet, sync::Arc};

use axum::extract::State;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate::{Acl, Client, Error, Permissions, Stat, internal::path::join};
use quorate_recipes::inspect;
use quorate_reports::settings::masked_data;
use serde::{Deserialize, Serialize};

use crate::{
    buffers::Charge,
    error::ApiError,
    extract::{Caller, Page, Query},
    gateway::Gateway,
};

const DATA_BYTES_MAX: usize = 64 * 1024;
/// The estimated memory of a name in a listing.
const NAME_BYTES: usize = 128;
const READS_IN_FLIGHT_MAX: usize = 128;
const PERMISSIONS: [(Permissions, &str); 5] = [
    (Permissions::READ, "read"),
    (Permissions::WRITE, "write"),
    (Permissions::CREATE, "create"),
    (Permissions::DELETE, "delete"),
    (Permissions::ADMIN, "admin"),
];

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct NodeQuery {
    /// The absolute path of the node.
    at: String,
    reveal: Option<bool>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
pub(super) struct NodeDetails {
    /// The first 64 KiB of the data in Base64, or null if the caller may not read it.
    data: Option<String>,
    /// Whether a likely secret is masked.
    masked: bool,
    stat: StatJson,
    /// Null if the caller may not read it.
    acl: Option<Vec<AclJson>>,
    /// The lock or election in which this node is a contender.
    lock: Option<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct StatJson {
    czxid: u64,
    mzxid: u64,
    pzxid: u64,
    ctime_ms: i64,
    mtime_ms: i64,
    version: i32,
    cversion: i32,
    aversion: i32,
    /// The id of the owning session, or null if the node is not ephemeral.
    ephemeral_owner: Option<String>,
    data_length: u32,
    num_children: u32,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct AclJson {
    scheme: String,
    id: String,
    permissions: Vec<&'static str>,
}

pub(super) async fn node(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(NodeQuery { at, reveal }): Query<NodeQuery>,
) -> Result<axum::Json<NodeDetails>, ApiError> {
    let reader = gateway.pool().reader(&principal)?;
    let (data, stat) = match reader.get(&at).await {
        Ok(node) => (Some(node.data), node.stat),
        // A caller with a grant below the node may still see its metadata.
        Err(denied @ Error::NoAuth { .. }) => (None, reader.exists(&at).await?.ok_or(denied)?),
        Err(error) => return Err(error.into()),
    };
    let acl = if_permitted(reader.get_acl(&at).await)?.map(|list| list.acl.into_iter().map(acl_json).collect());
    let lock = stat.ephemeral_owner.and_then(|_| inspect::lock_path(&at)).map(Into::into);
    let masked = data.as_ref().filter(|_| reveal == Some(false)).and_then(|data| masked_data(&at, data));
    let data = masked.as_ref().map(String::as_bytes).or(data.as_deref());
    let data = data.map(|data| STANDARD.encode(&data[..data.len().min(DATA_BYTES_MAX)]));
    Ok(axum::Json(NodeDetails { data, masked: masked.is_some(), stat: stat_json(stat), acl, lock }))
}

fn if_permitted<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::NoAuth { .. }) => Ok(None),
        result => result.map(Some),
    }
}

fn acl_json(acl: Acl) -> AclJson {
    let granted = PERMISSIONS.iter().filter(|(permission, _)| acl.permissions.contains(*permission));
    let permissions = granted.map(|(_, name)| *name).collect();
    AclJson { scheme: acl.scheme, id: acl.id, permissions }
}

fn stat_json(stat: Stat) -> StatJson {
    let Stat {
        czxid, mzxid, pzxid, ctime_ms, mtime_ms, version, cversion, aversion, data_length, num_children, ..
    } = stat;
    let ephemeral_owner = stat.ephemeral_owner.map(|session| session.to_string());
    StatJson {
        czxid,
        mzxid,
        pzxid,
        ctime_ms,
        mtime_ms,
        version,
        cversion,
        aversion,
        ephemeral_owner,
        data_length,
        num_children,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct ChildrenQuery {
    /// The absolute path of the node.
    at: String,
    /// Only names that start with this text.
    #[serde(default)]
    prefix: String,
    after: Option<String>,
    limit: Option<usize>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
pub(super) struct ChildPage {
    children: Vec<Child>,
    /// The number of matching children on all pages.
    total: usize,
    next: Option<String>,
    /// Whether the caller may not list the node, so that only the children that lead to its grants are included.
    partial: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct Child {
    name: String,
    /// The number of its own children, or null if that is unknown.
    children: Option<u32>,
}

pub(super) async fn children(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(ChildrenQuery { at, prefix, after, limit }): Query<ChildrenQuery>,
) -> Result<axum::Json<ChildPage>, ApiError> {
    let page = Page::new(after, limit)?;
    let reader = gateway.pool().reader(&principal)?;
    let Listing { names, granted, _charge } = list(&gateway, &reader, &at, &prefix).await?;
    let total = names.len();
    let (names, next) = page.of(names, |name| name.as_str());
    let children =
        stream::iter(names).map(|name| child(&reader, &at, name, granted.as_deref())).buffered(READS_IN_FLIGHT_MAX);
    Ok(axum::Json(ChildPage { children: children.try_collect().await?, total, next, partial: granted.is_some() }))
}

async fn child(client: &Client, parent: &str, name: String, granted: Option<&[String]>) -> Result<Child, Error> {
    let path = join(parent, &name);
    // The metadata of a node that only leads to a granted path always shows zero children.
    if granted.is_some_and(|granted| !granted.contains(&path)) {
        return Ok(Child { name, children: None });
    }
    let stat = if_permitted(client.exists(&path).await)?.flatten();
    Ok(Child { name, children: stat.map(|stat| stat.num_children) })
}

/// The children of a node that the caller may see.
pub(super) struct Listing {
    /// In byte order.
    pub(super) names: Vec<String>,
    /// The readable paths below the node, if the caller may not list it. `names` then has only the children that lead to them.
    granted: Option<Vec<String>>,
    _charge: Option<Arc<Charge>>,
}

/// Lists the children of `parent` whose names start with `prefix`.
pub(super) async fn list(gateway: &Gateway, client: &Client, parent: &str, prefix: &str) -> Result<Listing, Error> {
    let subtrees = client.readable(parent).await?.subtrees;
    let above = join(parent, "");
    if subtrees.is_empty() || subtrees[0] == parent {
        let count = client.exists(parent).await?.map_or(0, |stat| stat.num_children as usize);
        let charge = gateway.buffers().charge(count * NAME_BYTES);
        let charge = charge.map_err(|error| Error::Busy { message: format!("cannot list {parent}: {error}") })?;
        let mut names = client.children(parent).await?.names;
        names.retain(|name| name.starts_with(prefix));
        return Ok(Listing { names, granted: None, _charge: Some(charge) });
    }
    let leading: BTreeSet<_> =
        subtrees.iter().filter_map(|path| path.strip_prefix(&above)?.split('/').next()).collect();
    let mut names = Vec::new();
    for name in leading.into_iter().filter(|name| name.starts_with(prefix)) {
        // An ACL can hide the metadata of a node, which then exists.
        if if_permitted(client.exists(&join(parent, name)).await)?.is_none_or(|stat| stat.is_some()) {
            names.push(name.to_owned());
        }
    }
    Ok(Listing { names, granted: Some(subtrees), _charge: None })
}

#[cfg(test)]
pub(crate) mod contract {
    use serde_json::json;

    use super::*;
    use crate::openapi::tests::api::{Api, one_of};

    pub(crate) fn describe(api: &mut Api) {
        api.get::<NodeQuery>("/api/v1/nodes", "readNode", "Read a node")
            .parameter("at", json!({ "example": "/" }))
            .errors(&[404])
            .returns::<NodeDetails>("The node, from this sidecar's replica.");
        api.constrain::<AclJson>(json!({
            "permissions": { "items": one_of(&PERMISSIONS.map(|(_, name)| name)) },
        }));
        api.get::<ChildrenQuery>("/api/v1/nodes/children", "listChildren", "List the children of a node")
            .parameter("at", json!({ "example": "/" }))
            .errors(&[404])
            .returns::<ChildPage>("The children, sorted by name.");
    }
}
