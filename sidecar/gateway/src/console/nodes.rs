//! `GET nodes` and `GET nodes/children`. They read the local replica directly, so browsing leaves no watches behind.

use std::{collections::BTreeSet, sync::Arc};

use axum::extract::State;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate::{Acl, Client, Error, Permissions, Stat};
use quorate_recipes::inspect;
use quorate_reports::settings::masked_data;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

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
#[serde(deny_unknown_fields)]
pub(super) struct NodeQuery {
    at: String,
    reveal: Option<bool>,
}

pub(super) async fn node(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(NodeQuery { at, reveal }): Query<NodeQuery>,
) -> Result<axum::Json<Value>, ApiError> {
    let reader = gateway.pool().reader(&principal)?;
    let (data, stat) = match reader.get(&at).await {
        Ok(node) => (Some(node.data), node.stat),
        // A caller with a grant below the node may still see its metadata.
        Err(denied @ Error::NoAuth { .. }) => (None, reader.exists(&at).await?.ok_or(denied)?),
        Err(error) => return Err(error.into()),
    };
    let acl = if_permitted(reader.get_acl(&at).await)?.map(|list| list.acl.iter().map(acl_json).collect::<Vec<_>>());
    let lock = stat.ephemeral_owner.and_then(|_| inspect::lock_path(&at));
    let masked = data.as_ref().filter(|_| reveal == Some(false)).and_then(|data| masked_data(&at, data));
    let data = masked.as_ref().map(String::as_bytes).or(data.as_deref());
    let data = data.map(|data| STANDARD.encode(&data[..data.len().min(DATA_BYTES_MAX)]));
    Ok(axum::Json(
        json!({ "data": data, "masked": masked.is_some(), "stat": stat_json(&stat), "acl": acl, "lock": lock }),
    ))
}

fn if_permitted<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::NoAuth { .. }) => Ok(None),
        result => result.map(Some),
    }
}

fn acl_json(acl: &Acl) -> Value {
    let granted = PERMISSIONS.iter().filter(|(permission, _)| acl.permissions.contains(*permission));
    json!({ "scheme": acl.scheme, "id": acl.id, "permissions": granted.map(|(_, name)| name).collect::<Vec<_>>() })
}

fn stat_json(stat: &Stat) -> Value {
    json!({
        "czxid": stat.czxid,
        "mzxid": stat.mzxid,
        "pzxid": stat.pzxid,
        "ctime_ms": stat.ctime_ms,
        "mtime_ms": stat.mtime_ms,
        "version": stat.version,
        "cversion": stat.cversion,
        "aversion": stat.aversion,
        "ephemeral_owner": stat.ephemeral_owner.map(|session| session.to_string()),
        "data_length": stat.data_length,
        "num_children": stat.num_children,
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChildrenQuery {
    at: String,
    #[serde(default)]
    prefix: String,
    after: Option<String>,
    limit: Option<usize>,
}

#[derive(Serialize)]
pub(super) struct ChildPage {
    children: Vec<Child>,
    total: usize,
    next: Option<String>,
    partial: bool,
}

#[derive(Serialize)]
struct Child {
    name: String,
    /// `None` if the caller may not see the child's metadata, or if it has just been deleted.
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

pub(super) fn join(parent: &str, name: &str) -> String {
    format!("{}/{name}", parent.trim_end_matches('/'))
}
