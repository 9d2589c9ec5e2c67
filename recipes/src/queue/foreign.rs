//! Detects incompatible contenders, such as an election at the path of a lock.
//!
//! This crate waits for all contenders that arrived earlier. Some that arrive later ignore its nodes and consider
//! themselves the holder. That cannot be prevented, so the holder gives up when it sees one.

use std::{future::pending, time::Duration};

use futures_util::StreamExt;
use quorate::ChildrenEvent;

use super::{Label, WaitQueue};

/// The delay before the first check, and the minimum interval between checks. Shorter holds cost no extra request.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl WaitQueue {
    /// The first of these contenders that ignores this queue's nodes.
    pub(super) fn disregarded_by<'a>(&self, names: &'a [String]) -> Option<&'a String> {
        names.iter().find(|name| self.label.is_disregarded_by(name))
    }

    /// Waits until a contender that ignores this queue's nodes appears, and returns its name. Cancel safe.
    pub(super) async fn disregarded(&self) -> String {
        if self.label == Label::LEASE {
            return pending().await;
        }
        self.client.sleep(CHECK_INTERVAL).await;
        let mut children = self.client.watch(self.path()).children();
        while let Some(event) = children.next().await {
            if let Ok(ChildrenEvent::Set(list)) = event
                && let Some(name) = self.disregarded_by(&list.names)
            {
                return name.clone();
            }
            self.client.sleep(CHECK_INTERVAL).await;
        }
        // The client has stopped. The caller learns that from the session.
        pending().await
    }
}
