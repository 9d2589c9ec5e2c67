//! The operations on nodes: the methods of [`Client`] that start them, and their request builders.

use bytes::Bytes;
use quorate_proto::v1::{self, request::Op};

use self::{
    call::Call,
    children::Children,
    create::Create,
    delete::Delete,
    nodes::{Exists, Get, GetAcl, Set, SetAcl, finish_done},
    txn::Txn,
    watch::WatchBuilder,
};
use crate::{client::Client, error::Result, model::acl::Acl, runtime::wake_batcher::defer_wakes};

pub(crate) mod call;
pub(crate) mod children;
pub(crate) mod create;
pub(crate) mod delete;
pub(crate) mod entry;
pub(crate) mod identity;
pub(crate) mod nodes;
pub(crate) mod readable;
pub(crate) mod turn;
pub(crate) mod txn;
pub(crate) mod watch;

impl Client {
    /// Creates a node. See [`Create`] for options and errors.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// use quorate::CreateMode;
    ///
    /// client.create("/plain").data("x").await?;
    /// client.create("/deep/down").parents().await?;
    /// let first = client.create("/deep/item-").mode(CreateMode::EphemeralSequential).protected().await?;
    /// assert_eq!(first.stat.ephemeral_owner, client.session().map(|session| session.id()));
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn create<'a>(&'a self, path: &'a str) -> Create<'a> {
        Create::new(self, path)
    }

    /// Reads the data and metadata of a node. See [`Get`] for options and errors.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// assert_eq!(client.get("/missing").opt().await?, None);
    /// client.create("/a").data("x").await?;
    /// assert_eq!(client.get("/a").linearizable().await?.data, "x");
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn get<'a>(&'a self, path: &'a str) -> Get<'a> {
        Get::new(self, path)
    }

    /// Replaces the data of a node. See [`Set`] for options and errors.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// let stat = client.set("/settings/color", "red").or_create().await?;
    /// client.set("/settings/color", "blue").mzxid(stat.mzxid).await?;
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn set<'a>(&'a self, path: &'a str, data: impl Into<Bytes>) -> Set<'a> {
        Set::new(self, path, data.into())
    }

    /// Deletes a node. See [`Delete`] for options and errors.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// client.create("/a/b/c").parents().await?;
    /// client.delete("/a").recursive().await?;
    /// assert_eq!(client.exists("/a").await?, None);
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn delete<'a>(&'a self, path: &'a str) -> Delete<'a> {
        Delete::new(self, path)
    }

    /// Returns the metadata of a node, or `None` if the node does not exist.
    pub fn exists<'a>(&'a self, path: &'a str) -> Exists<'a> {
        Exists::new(self, path)
    }

    /// Lists the children of a node.
    pub fn children<'a>(&'a self, path: &'a str) -> Children<'a> {
        Children::new(self, path)
    }

    /// Reads the ACL of a node.
    pub fn get_acl<'a>(&'a self, path: &'a str) -> GetAcl<'a> {
        GetAcl::new(self, path)
    }

    /// Replaces the ACL of a node.
    pub fn set_acl<'a>(&'a self, path: &'a str, acl: impl Into<Vec<Acl>>) -> SetAcl<'a> {
        SetAcl::new(self, path, acl.into())
    }

    /// Waits until the connected member has applied everything that was committed before this call.
    ///
    /// A read that follows reflects every write acknowledged before the call. `path` exists for parity with ZooKeeper
    /// and can be any valid path.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InvalidPath`](crate::Error::InvalidPath) for an invalid path, and [`Error::Timeout`](crate::Error::Timeout) if the request times out, for example
    /// because there is no quorum.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn sync(&self, path: &str) -> Result<()> {
        let op = self.ns.full(path).map(|_| Op::Sync(v1::SyncRequest {}));
        Call::single(&self.core, &self.ns, op, finish_done).await
    }

    /// Watches a node, its children or its whole subtree. See [`WatchBuilder`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
    /// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
    /// use futures_util::StreamExt;
    /// use quorate::DataEvent;
    ///
    /// let mut color = client.watch("/color").data();
    /// assert_eq!(color.next().await.expect("the stream is open")?, DataEvent::Absent);
    /// client.create("/color").data("red").await?;
    /// let Some(Ok(DataEvent::Value(node))) = color.next().await else { panic!("the node was created") };
    /// assert_eq!(node.data, "red");
    /// # ensemble.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn watch<'a>(&'a self, path: &'a str) -> WatchBuilder<'a> {
        WatchBuilder::new(self, path)
    }

    /// Starts building an atomic transaction. See [`Txn`].
    pub fn txn(&self) -> Txn {
        Txn::new(self.clone())
    }

    /// Runs a future that starts several requests concurrently, and sends them together.
    ///
    /// Otherwise the first request can leave while the others are still being queued. Writes that are sent together
    /// usually share one commit. They are not atomic; use [`Client::txn`] for that. `requests` must not block its thread.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let both = async { tokio::try_join!(client.set("/a", "1"), client.set("/b", "2")) };
    /// client.pipeline(both).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe if `requests` is.
    pub async fn pipeline<T>(&self, requests: impl Future<Output = T>) -> T {
        let mut requests = std::pin::pin!(requests);
        std::future::poll_fn(|cx| defer_wakes(|| requests.as_mut().poll(cx))).await
    }
}
