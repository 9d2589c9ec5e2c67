//! Creates a new ensemble, for an operator or for the program that hosts this member.

use quorate_tls::Certificate;

use super::Ensemble;
use crate::ensemble::{membership::init::InitError, peers::socket::host_of};

impl Ensemble {
    /// Creates the ensemble `id`, which must not be 0. Returns `false` if a member belongs to another one.
    ///
    /// # Cancel safety
    /// Cancel safe: the ensemble may still be created.
    pub(crate) async fn initialize(&self, id: u64) -> Result<bool, InitError> {
        Ok(self.voter()?.initializer.run(id).await? == id)
    }

    /// Like [`Self::initialize`] with a random id, and waits for the members that do not respond yet.
    pub(crate) async fn initialize_when_possible(&self) -> Result<bool, InitError> {
        let id = rand::random_range(1..=u64::MAX);
        loop {
            match self.initialize(id).await {
                Err(error) if error.is_temporary() => tokio::time::sleep(self.parts.timing.retry()).await,
                result => return result,
            }
        }
    }

    /// Whether `certificate` is valid for a listed member. `own` is the certificate of this one.
    pub(crate) fn lists_member_with(&self, certificate: &Certificate, own: Option<&Certificate>) -> bool {
        let Ok(voter) = self.voter() else { return false };
        let known = voter.view.identity.known().now();
        known.members.iter().any(|(member, address)| certificate.is_of_member(member.0, host_of(address), own))
    }
}
