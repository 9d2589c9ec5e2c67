//! The request builders that list the children of a node.

use std::future::IntoFuture;

use super::call::Call;
use crate::{
    client::Client,
    connection::children::{ChildList, ListOptions, list_children},
    error::Result,
    op::optional,
};

/// A request to list the children of a node, returned by [`Client::children`]. Await it to send it.
///
/// A very long list takes several requests, each with its own [timeout](crate::ClientBuilder::request_timeout).
///
/// # Errors
///
/// Fails with [`Error::NoNode`](crate::Error::NoNode) if the node does not exist, unless you use [`Children::opt`].
///
/// # Cancel safety
///
/// This request is cancel safe.
#[derive(Debug, Clone)]
#[must_use = "requests do nothing unless you `.await` them"]
pub struct Children<'a> {
    client: &'a Client,
    path: &'a str,
    linearizable: bool,
}

/// A request to list the children of a node that may not exist, returned by [`Children::opt`].
///
/// # Cancel safety
///
/// This request is cancel safe.
#[derive(Debug, Clone)]
#[must_use = "requests do nothing unless you `.await` them"]
pub struct ChildrenOpt<'a> {
    children: Children<'a>,
}

impl<'a> Children<'a> {
    pub(crate) fn new(client: &'a Client, path: &'a str) -> Self {
        Self { client, path, linearizable: false }
    }

    /// Makes the read linearizable. See [`Get::linearizable`](crate::Get::linearizable).
    pub fn linearizable(mut self) -> Self {
        self.linearizable = true;
        self
    }

    /// Returns `None` instead of an error if the node does not exist.
    pub fn opt(self) -> ChildrenOpt<'a> {
        ChildrenOpt { children: self }
    }

    async fn list(self) -> Result<ChildList> {
        let Self { client, path, linearizable } = self;
        let listed =
            list_children(&client.core, client.ns.full(path)?, ListOptions { watch: false, linearizable }).await;
        listed.map_err(|error| error.map_path(&|path| client.ns.strip(path).to_owned()))
    }
}

impl<'a> IntoFuture for Children<'a> {
    type Output = Result<ChildList>;
    type IntoFuture = Call<'a, ChildList>;

    fn into_future(self) -> Call<'a, ChildList> {
        Call::composed(self.list())
    }
}

impl<'a> IntoFuture for ChildrenOpt<'a> {
    type Output = Result<Option<ChildList>>;
    type IntoFuture = Call<'a, Option<ChildList>>;

    fn into_future(self) -> Call<'a, Option<ChildList>> {
        Call::composed(async { optional(self.children.list().await) })
    }
}
