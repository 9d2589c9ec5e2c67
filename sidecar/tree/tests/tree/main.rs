//! What the tree promises, through its public API alone.

mod access;
mod beginnings;
mod config_node;
mod driver;
mod lifecycle;
mod listing;
mod model;
mod multis;
mod observers;
mod properties;
mod quotas;
mod roster;
mod rules;
mod rules_of_access;
mod sessions;
mod snapshots;
mod writes;
