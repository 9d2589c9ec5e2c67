//! The tasks that act on the membership: creating, finding and joining the ensemble, changing the voters, and stopping a
//! removed member.

mod config_lines;
pub(super) mod finder;
pub(super) mod init;
pub(super) mod joining;
mod next_step;
pub(super) mod preflight;
pub(super) mod reconciler;
pub(super) mod removal;
pub(super) mod tracker;
