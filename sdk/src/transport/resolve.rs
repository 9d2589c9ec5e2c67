//! Resolves endpoints. An address from an earlier lookup may belong to another server by now, so it is used only if the
//! caller verifies the server, by its certificate or by its ensemble ID.

use std::net::SocketAddr;

use futures_util::TryFutureExt as _;
use quorate_common::Race;

use super::{
    endpoints::{Address, Route, Seed},
    failure::Failure,
};

impl Seed {
    /// Returns the addresses in random order. If the caller `verifies` the server, slow or failing DNS yields the last
    /// known addresses.
    pub(crate) async fn resolve(&self, verifies: bool) -> Result<Vec<Address>, Failure> {
        let Route::Tcp(name) = self.route() else { return Ok(self.local_address().into_iter().collect()) };
        let found = if verifies { name.resolve().await } else { name.look_up().await };
        found.map(shuffled).map_err(|error| Failure::Unreachable(error.to_string()))
    }

    /// Whether a new lookup returns `address`. Only then does another ensemble at that address count.
    pub(crate) async fn confirms(&self, address: &Address) -> bool {
        let (Route::Tcp(name), Address::Tcp(address)) = (self.route(), address) else { return true };
        name.refresh();
        name.confirms(*address).await
    }

    /// Waits for the running lookup, and returns the addresses that are not among `known`.
    pub(crate) async fn added_to(&self, known: &[Address]) -> Vec<Address> {
        let Route::Tcp(name) = self.route() else { return Vec::new() };
        let mut addresses = shuffled(name.refreshed().await.unwrap_or_default());
        addresses.retain(|address| !known.contains(address));
        addresses
    }

    /// Races `attempt` over the addresses, including those that a slow lookup adds.
    pub(crate) async fn connect<T, F>(&self, verifies: bool, attempt: impl Fn(Address) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let no_address = || Failure::Unreachable("the host name has no address in DNS".into());
        // Boxed, because each race would otherwise add the size of an attempt to every administrative future.
        let attempt = |address| Box::pin(attempt(address));
        let race = |addresses: Vec<Address>| Race::new(addresses.into_iter().map(&attempt)).first_ok(no_address());
        let known = self.resolve(verifies).await?;
        let mut failure = no_address();
        tokio::select! {
            biased;
            Ok(value) = race(known.clone()).map_err(|last| failure = last) => Ok(value),
            Ok(value) = async { race(self.added_to(&known).await).await } => Ok(value),
            else => Err(failure),
        }
    }
}

fn shuffled(mut addresses: Vec<SocketAddr>) -> Vec<Address> {
    fastrand::shuffle(&mut addresses);
    addresses.into_iter().map(Address::Tcp).collect()
}
