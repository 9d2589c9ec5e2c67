//! The tasks that act on the membership: bootstrapping, finding the ensemble, changing the voters, and stopping a
//! removed member.

pub(super) mod bootstrap;
mod config_lines;
pub(super) mod finder;
mod next_step;
pub(super) mod preflight;
pub(super) mod reconciler;
pub(super) mod removal;
pub(super) mod tracker;
