//! Removes the node of an instance after its owner has dropped the registration.

use quorate::{Error, LostReason, Node, RetryPolicy, SessionId};
use tokio::time::sleep;

use super::Task;
use crate::{
    discovery::{DiscoveryError, deletion::delete_instance},
    error_class::{is_denied, is_invalid},
    paths,
};

impl Task {
    /// Removes the node if it may exist. Returns no later than when its session is lost.
    pub(super) async fn remove(&mut self) -> Result<(), DiscoveryError> {
        let session = match (&self.pending_create, &self.own) {
            // It was sent in this session, or never will be.
            (Some(_), _) => self.session(),
            (None, Some(own)) => own.session,
            (None, None) => None,
        };
        let Some(session) = session else { return Ok(()) };
        let mut delays = RetryPolicy::forever().delays();
        let shutdown = self.client.shutdown_token();
        loop {
            let error = match self.try_remove(session).await {
                None => return self.removal_after_session_loss(session),
                Some(Ok(true)) => return Ok(()),
                Some(Ok(false)) => continue,
                Some(Err(error)) => error,
            };
            if matches!(error, Error::Closed) {
                return Err(DiscoveryError::Ended);
            }
            let is_denied = is_denied(&error);
            if is_invalid(&error) || is_denied && shutdown.is_cancelled() {
                return Err(error.into());
            }
            if is_denied && self.report.borrow().removal.is_none() {
                // The caller does not wait for a permission that may never return.
                tracing::warn!(path = %self.path, %error, "deregistration was denied; retrying");
                self.report.send_modify(|report| report.removal = Some(Err(error.into())));
            } else {
                tracing::debug!(path = %self.path, %error, "failed to deregister the instance; retrying");
            }
            let delay = delays.next_delay().expect("the policy has no limit");
            let pause = async {
                if is_denied {
                    shutdown.run_until_cancelled(sleep(delay)).await;
                } else {
                    sleep(delay).await;
                }
                Ok(())
            };
            let _ = self.within_session(Some(session), pause).await;
        }
    }

    /// Whether our node is gone, or `None` if the session was lost.
    async fn try_remove(&self, session: SessionId) -> Option<quorate::Result<bool>> {
        let read = self.within_session(Some(session), self.client.get(&self.path).opt()).await?;
        let stat = match read {
            // Another owner may have replaced the node, and versions do not distinguish the two.
            Ok(Some(node)) if self.is_ours(&node, session) => Some(node.stat),
            Ok(_) => return Some(Ok(true)),
            Err(Error::NoAuth { .. }) if self.is_denied_by_policy().await => None,
            Err(error) => return Some(Err(error)),
        };
        let delete = delete_instance(&self.client, &self.path, stat);
        Some(match self.within_session(Some(session), delete).await? {
            Ok(()) | Err(Error::NoNode { .. }) => Ok(true),
            Err(Error::BadVersion { .. }) => Ok(false),
            Err(error) if error.is_unknown_outcome() => Ok(false),
            Err(error) => Err(error),
        })
    }

    /// Whether the access policy denies the path, rather than the ACL of a node that may belong to another owner. The
    /// policy then lets the session delete the node only if it is its own.
    async fn is_denied_by_policy(&self) -> bool {
        // An instance has no children, so no ACL applies below it.
        let below = paths::join(&self.path, "absent");
        matches!(self.client.get(&below).await, Err(Error::NoAuth { .. }))
    }

    pub(super) fn is_ours(&self, node: &Node, session: SessionId) -> bool {
        match (&self.pending_create, &self.own) {
            (Some(pending_create), _) => node.stat.ephemeral_owner == Some(session) && node.data == pending_create.sent,
            (None, Some(own)) => node.stat.czxid == own.czxid,
            (None, None) => false,
        }
    }

    /// The result of the removal after the session was lost.
    fn removal_after_session_loss(&self, session: SessionId) -> Result<(), DiscoveryError> {
        let lost = self.client.session().filter(|view| view.id() == session).and_then(|view| view.lost_reason());
        match lost {
            // The ensemble has confirmed the expiry, directly or by opening the next session.
            None | Some(LostReason::SessionExpired) => Ok(()),
            Some(LostReason::ClientClosed) => Err(DiscoveryError::Ended),
            Some(_) => Err(DiscoveryError::LeftToSession { path: self.path.to_string() }),
        }
    }
}
