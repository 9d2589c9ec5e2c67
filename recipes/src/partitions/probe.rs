//! Keeps a starting replica out of the group while a member does not respond.
//!
//! A crashed process remains a member until its session expires, so a replica in a crash loop would otherwise take
//! another share with each start. Each member has an empty probe node. A starting replica writes to it, and the member
//! responds by emptying it again.

use futures_util::{StreamExt, future::join_all};
use quorate::{
    Client,
    Error::{Closed, NoNode},
};

use super::nodes::{create, retry};
use crate::{Result, session::session_timeout};

/// Waits until each member has responded or left, for at most two session timeouts.
pub(super) async fn wait_for_members(client: &Client, parent: &str) -> Result<()> {
    let listed = retry(client, parent, || async { Ok(client.children(parent).opt().await?) }).await?;
    let probes = listed.into_iter().flat_map(|list| list.names).map(|name| async move {
        let path = format!("{parent}/{name}");
        write(client, &path, "?").await?;
        wait_for(client, &path, |length| length == 0).await
    });
    let waited = session_timeout(client) * 2;
    // A failed probe is no reason to stay out. If the error also affects joining, it is reported there.
    if client.within(waited, join_all(probes)).await.is_none() {
        tracing::warn!(
            path = parent,
            ?waited,
            "joining the partitions although a replica does not respond; check whether it is blocked"
        );
    }
    Ok(())
}

/// Responds to probes until a permanent error.
pub(super) async fn respond(client: &Client, parent: &str) -> Result<()> {
    loop {
        let (node, _delete) = create(client, parent, Vec::new()).await?;
        while wait_for(client, &node.path, |length| length > 0).await? {
            write(client, &node.path, "").await?;
        }
    }
}

async fn write(client: &Client, path: &str, data: &str) -> Result<()> {
    retry(client, path, || async {
        match client.set(path, data.as_bytes().to_vec()).await {
            Ok(_) | Err(NoNode { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    })
    .await
}

/// Waits until the length of the node's data is as expected. Returns `false` if the node is deleted first.
async fn wait_for(client: &Client, path: &str, is_expected: fn(u32) -> bool) -> Result<bool> {
    let mut changes = client.watch(path).data();
    // A watch retries its own errors. If one is permanent, the read reports it.
    while changes.next().await.is_some() {
        match retry(client, path, || async { Ok(client.exists(path).await?) }).await? {
            Some(stat) if !is_expected(stat.data_length) => {}
            stat => return Ok(stat.is_some()),
        }
    }
    Err(Closed.into())
}
