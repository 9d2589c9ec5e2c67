//! Monitors free disk space. A warning is logged long before the reserve is reached.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quorate_tree::MemberId;
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::{
    clock::sleep_with_others,
    ensemble::{config::Timing, leadership::Leadership, store::free_space::FreeSpace},
    storage::{DiskSpace, Space},
};

/// The task that measures a member's free space, and logs changes.
pub(crate) struct FreeSpaceMonitor {
    pub(crate) member: MemberId,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) timing: Timing,
}

/// The interval between measurements while the disk has plenty of free space.
const PLENTY_PAUSE: Duration = Duration::from_secs(1);

/// The interval between measurements on an observer.
const OBSERVER_PAUSE: Duration = Duration::from_secs(5);

/// The free space level that was last logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SpaceLevel {
    Plenty,
    Scarce,
    Low,
}

impl SpaceLevel {
    /// Returns the level to log now, if any. Each worse level is logged once, until there is plenty of space again.
    fn transition(&mut self, space: Space) -> Option<Self> {
        let now = match space {
            Space { low: true, .. } => Self::Low,
            Space { scarce: true, .. } => Self::Scarce,
            Space { plenty: true, .. } => Self::Plenty,
            _ => return None,
        };
        (now > *self || now == Self::Plenty && now < *self).then(|| *self = now).map(|()| now)
    }
}

/// Logs changes of an observer's free space, which does not affect other servers. Never resolves.
pub(crate) async fn monitor_observer_disk(disk: &DiskSpace) {
    let mut logged = SpaceLevel::Plenty;
    loop {
        if let Some(space @ Space { free_bytes, .. }) = disk.refresh().await {
            match logged.transition(space) {
                Some(SpaceLevel::Low) => {
                    error!(
                        dir = %disk.dir().display(), free_bytes,
                        "disk is nearly full; this observer will exit when it is full, so free up space now"
                    )
                }
                Some(SpaceLevel::Scarce) => {
                    warn!(
                        dir = %disk.dir().display(), free_bytes,
                        "disk space is running low on this observer; free up space"
                    )
                }
                Some(SpaceLevel::Plenty) => info!(free_bytes, "disk space has recovered on this observer"),
                None => {}
            }
        }
        sleep_with_others(OBSERVER_PAUSE).await;
    }
}

impl FreeSpaceMonitor {
    /// Runs until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let keep = async {
            let mut logged = SpaceLevel::Plenty;
            let mut logged_low = Vec::new();
            loop {
                let space = self.free_space.space.refresh().await;
                self.free_space.exhausted.store(space.is_some_and(|space| space.exhausted), Ordering::Relaxed);
                let is_low = space.is_some_and(|space| space.low);
                self.free_space.is_low.send_if_modified(|known| std::mem::replace(known, is_low) != is_low);
                if let Some(space) = space {
                    self.log_level(&mut logged, space);
                }
                if self.leadership.borrow().leads {
                    self.log_low_members(&mut logged_low);
                }
                if space.is_none_or(|space| space.plenty) {
                    sleep_with_others(PLENTY_PAUSE).await;
                } else {
                    sleep(self.timing.reconcile_every()).await;
                }
            }
        };
        stop.run_until_cancelled(keep).await;
    }

    fn log_level(&self, logged: &mut SpaceLevel, space: Space) {
        let member = self.member;
        let dir = self.free_space.dir().display();
        let free_bytes = space.free_bytes;
        match logged.transition(space) {
            Some(SpaceLevel::Low) => {
                error!(
                    %member, %dir, free_bytes,
                    "disk is nearly full; this member avoids leadership and will exit when the disk is full, so free \
                     up space now"
                );
            }
            Some(SpaceLevel::Scarce) => {
                warn!(%member, %dir, free_bytes, "disk space is running low on this member; free up space")
            }
            Some(SpaceLevel::Plenty) => info!(%member, free_bytes, "disk space has recovered on this member"),
            None => {}
        }
    }

    /// Logs which members are low on space, because an operator who reads only one log reads the leader's.
    fn log_low_members(&self, logged: &mut Vec<MemberId>) {
        let low = self.free_space.low_members();
        if low != *logged {
            if !low.is_empty() {
                let names: Vec<String> = low.iter().map(ToString::to_string).collect();
                error!(
                    members = names.join(", "),
                    "some members are nearly out of disk space; free up space on the disks of their data directories"
                );
            }
            *logged = low;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_space_warning_is_logged_once_until_space_recovers() {
        // Free space is given in multiples of the reserve.
        let space = |free: u64| Space {
            free_bytes: free,
            low: free < 1,
            exhausted: false,
            scarce: free < 4,
            plenty: free >= 5,
        };
        let mut logged = SpaceLevel::Plenty;

        let transition = [9, 3, 2, 4, 3, 0, 2, 0, 5, 9, 3].map(|free| logged.transition(space(free)));

        let [plenty, scarce, low] = [SpaceLevel::Plenty, SpaceLevel::Scarce, SpaceLevel::Low].map(Some);
        assert_eq!(transition, [None, scarce, None, None, None, low, None, None, plenty, None, scarce]);
    }
}
