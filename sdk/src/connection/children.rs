//! Reads the children of a node page by page, for listings, watches and the cleanup task.

use std::sync::Arc;

use quorate_proto::v1::{self, reply, request::Op};

use super::core::Core;
use crate::{
    error::Result,
    model::stat::{Stat, stat_of},
    op::mismatch,
};

/// The names of a node's children.
///
/// A list of up to 8 MiB is a consistent snapshot. A longer one is read in pages: it includes every child that existed
/// throughout, and may or may not include children that were created or deleted in the meantime.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChildList {
    /// The child names, without the parent path, in byte order.
    pub names: Vec<String>,
    /// The metadata of the parent when the listing began.
    pub stat: Stat,
}

/// The options of a listing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ListOptions {
    /// Sets a watch that fires on any change after the listing began.
    pub(crate) watch: bool,
    pub(crate) linearizable: bool,
}

/// Lists the children of the node at an absolute path.
pub(crate) async fn list_children(core: &Arc<Core>, path: String, options: ListOptions) -> Result<ChildList> {
    list_prefixed(core, path, "", options).await
}

/// Like [`list_children`], but the server may omit the names that do not start with `prefix`.
pub(crate) async fn list_prefixed(
    core: &Arc<Core>,
    path: String,
    prefix: &str,
    options: ListOptions,
) -> Result<ChildList> {
    let mut names = Vec::new();
    let mut stat = None;
    let mut from = 0;
    loop {
        // Later pages are at least as recent as the first, so they need neither option.
        let ListOptions { watch, linearizable } = if from == 0 { options } else { ListOptions::default() };
        let path = path.clone();
        let prefix = prefix.to_owned();
        let page = v1::ChildrenRequest { path, watch, linearizable, from: Some(from), prefix, turn: None };
        let reply = core.request(Op::Children(page)).await?;
        let page = match reply.result {
            Some(reply::Result::Children(page)) => page,
            _ => return mismatch("children", &reply),
        };
        let is_first = page.from == 0;
        if is_first {
            // The first page. The listing restarts here if the client has moved to another member.
            names = page.names;
            stat = Some(stat_of("children", page.stat)?);
        } else {
            names.extend(page.names);
        }
        from = page.next;
        if let (0, Some(stat)) = (from, stat) {
            if !is_first {
                names.sort_unstable();
                // A child that was deleted and recreated can appear twice.
                names.dedup();
            }
            return Ok(ChildList { names, stat });
        }
    }
}
