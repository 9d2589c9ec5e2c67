//! The node that holds the records of one context, such as `/config.quorate-history/orders`.
//!
//! A record is named `EDIT-KIB-SEQUENCE`. `EDIT` is a random id that the records of one edit share. It keeps clients
//! that may not list the directory from guessing a name. The size in the name lets an edit prune without reading.

use futures_util::{StreamExt, TryStreamExt, stream};
use quorate::{
    Acl, Client, Error, Permissions, Txn,
    internal::{Action, audited},
};

use super::REQUESTS_MAX;
use crate::{
    config::contexts::HISTORY_SUFFIX,
    paths::{join, name, or_exists, parent},
};

/// The number of edits that a context keeps.
const EDITS_MAX: usize = 100;
/// The total size of the records that a context keeps in addition to those of the latest edit.
const OLDER_KIB_MAX: u64 = 1024;
const PURGED_AT_ONCE: usize = 2048;

/// The records of a context, as listed at one time.
#[derive(Debug, PartialEq)]
pub(super) struct Directory {
    pub(super) path: String,
    /// Oldest first.
    records: Vec<Listed>,
    /// The zxid at which a record was last created or deleted, if there ever was one.
    pub(super) changed: Option<u64>,
}

#[derive(Debug, PartialEq)]
struct Listed {
    name: String,
    edit: String,
    kib: u64,
    sequence: u64,
}

/// The parent of the directories of a context and its siblings.
pub(super) fn root(context: &str) -> String {
    format!("{}{HISTORY_SUFFIX}", parent(context))
}

pub(super) fn path(context: &str) -> String {
    join(&root(context), name(context))
}

/// The path of a new record, to which the server appends the sequence number.
pub(super) fn record_prefix(context: &str, edit: &str, bytes: usize) -> String {
    format!("{}/{edit}-{}-", path(context), bytes.div_ceil(1024))
}

/// Creates the directory of a context, unless it exists.
pub(super) async fn create(client: &Client, context: &str, acl: Vec<Acl>) -> quorate::Result<()> {
    // All applications share the root, so it must not get this client's default ACL.
    for (path, acl) in [(root(context), vec![Acl::world(Permissions::ALL)]), (path(context), acl)] {
        if client.exists(&path).await?.is_none() {
            or_exists(client.create(&path).acl(acl).await)?;
        }
    }
    Ok(())
}

impl Directory {
    pub(super) async fn list(client: &Client, context: &str) -> quorate::Result<Self> {
        let path = path(context);
        let list = client.children(&path).opt().await?;
        let changed = list.as_ref().filter(|list| list.stat.cversion != 0).map(|list| list.stat.pzxid);
        let mut records: Vec<_> = list.into_iter().flat_map(|list| list.names).filter_map(Listed::parse).collect();
        records.sort_by_key(|record| record.sequence);
        Ok(Self { path, records, changed })
    }

    /// The paths of the records, oldest first.
    pub(super) fn records(&self) -> Vec<String> {
        self.records.iter().map(|record| join(&self.path, &record.name)).collect()
    }

    /// Whether the first record of the context has been deleted.
    pub(super) fn is_pruned(&self) -> bool {
        self.records.first().map_or(self.changed.is_some(), |first| first.sequence > 0)
    }

    /// Deletes the oldest edits, to make space for one more. This is not part of the edit's transaction, in which
    /// concurrent edits would conflict over the same record.
    pub(super) async fn prune(&self, client: &Client) -> quorate::Result<()> {
        let mut kib = 0_u64;
        let mut kept = 0;
        for edit in self.records.chunk_by(|a, b| a.edit == b.edit).rev().take(EDITS_MAX - 1) {
            kib = edit.iter().fold(kib, |sum, record| sum.saturating_add(record.kib));
            if kib > OLDER_KIB_MAX {
                break;
            }
            kept += edit.len();
        }
        let deletions = stream::iter(self.records()).take(self.records.len() - kept).map(|path| async move {
            match client.delete(&path).await {
                Ok(()) | Err(Error::NoNode { .. }) => Ok(()),
                Err(error) => Err(error),
            }
        });
        deletions.buffered(REQUESTS_MAX).try_collect().await
    }
}

/// Deletes all records of a context and returns their number. The directory remains, because its sequence number shows
/// that the current values are not direct changes.
pub(super) async fn purge(client: &Client, context: &str) -> quorate::Result<usize> {
    let about = format!("{} (history purged)", name(context));
    let mut deleted = 0;
    loop {
        // This includes nodes that are not named like records, because they use up the directory's space.
        let directory = path(context);
        let names = client.children(&directory).opt().await?.into_iter().flat_map(|list| list.names);
        let records: Vec<_> = names.map(|name| join(&directory, &name)).collect();
        let txn = records.iter().take(PURGED_AT_ONCE).fold(client.txn(), Txn::delete);
        if txn.is_empty() {
            return Ok(deleted);
        }
        match audited(Action::EditSettings, &about, txn).await {
            Ok(results) if results.len() == records.len() => return Ok(deleted + results.len()),
            Ok(results) => deleted += results.len(),
            // A concurrent edit has pruned a record.
            Err(Error::Txn { source, .. }) if matches!(*source, Error::NoNode { .. }) => {}
            Err(error) => return Err(error),
        }
    }
}

impl Listed {
    fn parse(name: String) -> Option<Self> {
        let (edit, rest) = name.split_once('-')?;
        let (kib, sequence) = rest.split_once('-')?;
        Some(Self { edit: edit.to_owned(), kib: kib.parse().ok()?, sequence: sequence.parse().ok()?, name })
    }
}
