//! The way of this member's proposals, touches and read barriers to the leader, whoever leads.

pub(super) mod barriers;
pub(super) mod carried;
pub(super) mod lane;
pub(super) mod lane_restart;
pub(super) mod stream;
pub(super) mod touches;
