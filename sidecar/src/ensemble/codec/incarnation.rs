//! The layout of an incarnation, which names a disk and one of its starts.

/// Returns the incarnation that identifies one start of a member. An emptied disk counts its starts from zero again,
/// so the upper half is the disk id: the member must not mistake the old disk's proposals in the log for its own.
pub(crate) fn incarnation(disk_id: u64, start: u64) -> u64 {
    disk_id << u32::BITS | start & u64::from(u32::MAX)
}

/// Whether an incarnation belongs to the disk with this id.
pub(crate) fn is_start_of(disk_id: u64, incarnation: u64) -> bool {
    incarnation >> u32::BITS == disk_id & u64::from(u32::MAX)
}
