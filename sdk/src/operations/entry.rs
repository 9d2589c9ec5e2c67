//! Creates and deletes an entry of a wait queue, with one small write each from feature level 7.

use bytes::Bytes;
use quorate_proto::v1::{self, request::Op};

use super::{
    call::Call,
    create::{CreateMode, CreateOptions, Created, finish_create},
};
use crate::{client::Client, connection::cleanup::delete_entry, error::Error};

/// A request to create the ephemeral sequential nodes of an entry, and their missing ancestors.
#[derive(Debug)]
pub struct Join<'a> {
    /// The path of the first node, without its sequence number.
    pub path: String,
    /// The name of a second node, without its sequence number.
    pub second: Option<&'a str>,
    /// The data of both nodes.
    pub data: Bytes,
    /// Whether to fail with [`Error::NotEmpty`] if the queue's node has a child.
    pub if_empty: bool,
}

impl Join<'_> {
    /// Whether the ensemble of the client's session supports this request.
    pub fn is_supported(client: &Client) -> bool {
        client.core.outbox.has_queue_commands()
    }

    /// Returns the first node. Fails with [`Error::NoNode`] if the server cannot create the ancestors. Not cancel safe.
    pub fn send(self, client: &Client) -> Call<'_, Created> {
        let mode = CreateMode::EphemeralSequential;
        let options = CreateOptions { data: self.data, mode, acl: client.acl.clone(), ..CreateOptions::default() };
        let join = Some(v1::Join { second: self.second.unwrap_or_default().to_owned(), if_empty: self.if_empty });
        let op = options.request(&client.ns, self.path).map(|first| Op::Create(v1::CreateRequest { join, ..first }));
        Call::single(&client.core, &client.ns, op, finish_create)
    }
}

/// Deletes all nodes of one of the session's entries atomically. Fails with [`Error::NoNode`], and deletes nothing, if the
/// first is missing, and may do so if another is. Not cancel safe.
pub fn leave<'a>(client: &'a Client, paths: &[String]) -> Call<'a, ()> {
    let op = delete_entry(&client.core.outbox, &client.ns, paths);
    Call::single(&client.core, &client.ns, op, |reply, _| match reply {
        Ok(_) => Ok(()),
        Err(Error::Txn { source, .. }) => Err(*source),
        Err(error) => Err(error),
    })
}
