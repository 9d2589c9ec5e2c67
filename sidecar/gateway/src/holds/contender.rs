//! How a hold gets its guard: with a new queue entry, or with one from before a restart.

use std::time::Duration;

use quorate::Client;
use quorate_recipes::{
    HolderInfo, LockGuard, Result,
    internal::tagged::{self, Found, Tag},
    lock::WaitEvent,
};

use super::hold::{Kind, Target};

pub(super) enum Contender {
    New {
        tag: Tag,
        holder: Description,
        wait: Duration,
    },
    /// A recovered entry that has never been granted.
    Waiter(Box<Found>),
    /// A recovered entry for which the previous process may have promised a deadline.
    Holder(LockGuard, HolderInfo),
}

/// What a caller says about itself.
pub(super) struct Description {
    pub(super) info: HolderInfo,
    /// Whether it gave more than a name, which a candidate's id already stores.
    pub(super) has_details: bool,
}

impl Contender {
    pub(super) fn recovered(entry: Found) -> Self {
        let holder = entry.holder.clone();
        if entry.is_waiting() { Self::Waiter(Box::new(entry)) } else { Self::Holder(entry.hold(), holder) }
    }

    pub(super) fn holder(&self) -> &HolderInfo {
        match self {
            Self::New { holder, .. } => &holder.info,
            Self::Waiter(entry) => &entry.holder,
            Self::Holder(_, holder) => holder,
        }
    }

    /// Waits until the entry is granted. Returns `None` if the lock is busy and the wait is zero. Dropping the
    /// future leaves the queue.
    pub(super) async fn acquire(
        self,
        client: &Client,
        target: &Target,
        on_event: impl FnMut(WaitEvent) + Send + 'static,
    ) -> Result<Option<LockGuard>> {
        match self {
            Self::New { tag, holder: Description { info, has_details }, wait } => {
                let id = info.service.clone().or_else(|| info.host.clone()).unwrap_or_default();
                let request = match target.kind {
                    Kind::Lock => tagged::lock(client, &target.path, tag, info)?,
                    Kind::Election => tagged::lead(client, &target.path, tag, &id, has_details.then_some(&info))?,
                };
                // The hold enforces all other waits, because a repeated request can extend them.
                let request = request.on_event(on_event);
                if wait.is_zero() { request.try_for(wait).await } else { request.await.map(Some) }
            }
            Self::Waiter(entry) => entry.wait(on_event).await.map(Some),
            Self::Holder(guard, _) => Ok(Some(guard)),
        }
    }
}
