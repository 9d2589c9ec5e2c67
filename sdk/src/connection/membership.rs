//! Keeps a client's endpoints in step with the ensemble's members.
//!
//! The member list comes from the status of the server that holds the session, over the session's connection. Unlike
//! `GetMembers` or a watch on `/zookeeper/config`, that needs no permission, and a client of an observer puts no load on
//! the voters. There is no task: the link polls the tracker.

use std::{convert::Infallible, time::Duration};

use tokio::time::{sleep, timeout};

use crate::transport::{
    endpoints::{Address, Endpoints},
    grpc::Connection,
};

/// Fetches the member list from one server.
pub(super) struct MemberTracker<'a> {
    endpoints: &'a Endpoints,
    connection: Connection,
    address: Address,
    session_timeout: Duration,
}

impl<'a> MemberTracker<'a> {
    pub(super) fn new(
        endpoints: &'a Endpoints,
        connection: &Connection,
        address: Address,
        session_timeout: Duration,
    ) -> Self {
        Self { endpoints, connection: connection.clone(), address, session_timeout }
    }

    /// Refreshes the endpoints now and then periodically, until dropped.
    pub(super) async fn run(&self) -> Infallible {
        loop {
            self.refresh(self.session_timeout).await;
            sleep(self.session_timeout / 2).await;
        }
    }

    /// Refreshes the endpoints from a member that has asked the client to leave.
    ///
    /// All members can be replaced between two periodic refreshes, and a removed member keeps responding for a moment.
    /// The timeout leaves most of the lease for reconnecting.
    pub(super) async fn refresh_before_leaving(&self) {
        self.refresh((self.session_timeout / 10).min(Duration::from_secs(1))).await;
    }

    /// On failure, the known endpoints stay in use.
    async fn refresh(&self, within: Duration) {
        let address = &self.address;
        match timeout(within, self.connection.status()).await {
            Ok(Ok(status)) => {
                if let Some(endpoints) = self.endpoints.discover(&status.members, address) {
                    tracing::info!(?endpoints, "discovered the ensemble's members");
                    self.endpoints.refresh();
                }
            }
            Ok(Err(failure)) => tracing::debug!(%address, %failure, "failed to fetch the member list"),
            Err(_) => tracing::debug!(%address, ?within, "timed out fetching the member list"),
        }
    }
}
