//! The free disk space of this member, and what the other members report about theirs while it is the leader.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use quorate_tree::MemberId;
use tokio::sync::watch;

use crate::storage::DiskSpace;

/// The free space on this member's disk and, on the leader, on the disks of its followers.
#[derive(Debug)]
pub(crate) struct FreeSpace {
    pub(crate) space: DiskSpace,
    /// Whether this member's disk is below its reserve.
    pub(crate) is_low: watch::Sender<bool>,
    /// On the leader: whether the disk of each connected member is below its reserve.
    pub(crate) low: Mutex<BTreeMap<MemberId, bool>>,
    /// Whether half of this member's reserve is also used, so it cannot accept writes until another member leads.
    pub(crate) exhausted: AtomicBool,
}

impl FreeSpace {
    pub(crate) fn new(space: DiskSpace) -> Self {
        Self { space, is_low: watch::Sender::new(false), low: Mutex::default(), exhausted: AtomicBool::new(false) }
    }

    pub(crate) fn dir(&self) -> &Path {
        self.space.dir()
    }

    /// Subscribes to whether this member's disk was below its reserve at the last measurement.
    pub(crate) fn is_low(&self) -> watch::Receiver<bool> {
        self.is_low.subscribe()
    }

    /// Records which members are low on space, including the leader, and returns whether it must reject writes.
    pub(crate) fn refuses_writes(&self, leader: MemberId, low: BTreeMap<MemberId, bool>, voters: usize) -> bool {
        let too_few_have_room = low.values().filter(|low| **low).count() > (voters - 1) / 2;
        let must_not_wait = low.get(&leader) == Some(&true) && self.exhausted.load(Ordering::Relaxed);
        *self.low.lock() = low;
        too_few_have_room || must_not_wait
    }

    /// The members that have reported to this leader that their disks are below the reserve.
    pub(crate) fn low_members(&self) -> Vec<MemberId> {
        self.low.lock().iter().filter_map(|(member, low)| low.then_some(*member)).collect()
    }
}
