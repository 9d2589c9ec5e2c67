//! Asks which parts of a subtree the client may read.

use quorate_proto::v1::{self, reply, request::Op};

use crate::{
    client::Client,
    error::{Error, Result},
    op::mismatch,
};

/// What a client may read at and below a path. Returned by [`Client::readable`].
///
/// If any ACL in the tree denies the client read access, the server examines up to 50,000 nodes, and counts further
/// ones as denied.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Readable {
    /// The path itself if the client may read it. Otherwise, the topmost paths below it that the access policy lets the
    /// client read, sorted. They need not exist, and ACLs can protect nodes below them.
    pub subtrees: Vec<String>,
    /// Whether the client may read every node.
    pub all_nodes: bool,
    /// Whether the client may read every ephemeral sequential node and its parent, and thus sees every lock and election.
    pub all_sequential_ephemerals: bool,
}

impl Client {
    /// Returns what this client may read at and below `path`. This requires no permission.
    ///
    /// A tool can use it to list what its caller may see, and to report that the list is incomplete. A server before
    /// version 0.4.0 checks only `path` itself, and its result applies to the whole subtree.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let readable = client.readable("/services").await?;
    /// if !readable.all_nodes {
    ///     println!("showing only {}", readable.subtrees.join(", "));
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`Error`] for failures common to all requests.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn readable(&self, path: &str) -> Result<Readable> {
        let request = v1::GetAclRequest { path: self.ns.full(path)?, readable: true, ..Default::default() };
        let is_permitted = match self.core.request(Op::GetAcl(request)).await {
            Ok(v1::Reply {
                result: Some(reply::Result::GetAcl(v1::GetAclReply { readable: Some(reply), .. })),
                ..
            }) => {
                let v1::ReadableReply { subtrees, all_nodes, all_sequential_ephemerals, .. } = reply;
                let subtrees = subtrees.into_iter().map(|path| self.ns.strip_owned(path)).collect();
                return Ok(Readable { subtrees, all_nodes, all_sequential_ephemerals });
            }
            // An older server has tried to read the ACL.
            Ok(v1::Reply { result: Some(reply::Result::GetAcl(_)), .. }) | Err(Error::NoNode { .. }) => true,
            Err(Error::NoAuth { .. }) => false,
            Ok(reply) => return mismatch("readable", &reply),
            Err(error) => return Err(error.map_path(&|path| self.ns.strip(path).to_owned())),
        };
        let subtrees = is_permitted.then(|| path.to_owned()).into_iter().collect();
        Ok(Readable { subtrees, all_nodes: is_permitted, all_sequential_ephemerals: is_permitted })
    }
}

/// Returns the error for a read of `path` if that is denied, or would be outside trial mode. Unlike the read, this is not
/// audited as a denial. A server before version 0.6.0 reports none. Cancel safe.
pub async fn read_denial(client: &Client, path: &str) -> Option<Error> {
    let request = v1::GetAclRequest { path: client.ns.full(path).ok()?, readable: true, ..Default::default() };
    let reply::Result::GetAcl(reply) = client.core.request(Op::GetAcl(request)).await.ok()?.result? else {
        return None;
    };
    let denial = reply.readable?.denial;
    let shown = if client.core.explain_denials { &*denial } else { "" };
    (!denial.is_empty()).then(|| Error::denied(path.to_owned(), shown))
}
