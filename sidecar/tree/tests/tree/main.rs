//! Tests of the tree's guarantees, through its public API.

mod access;
mod access_policy;
mod beginnings;
mod clock;
mod conditional;
mod config_node;
mod driver;
mod history;
mod lifecycle;
mod listing;
mod membership;
mod model;
mod multis;
mod observers;
mod properties;
mod queue;
mod quotas;
mod rules;
mod sessions;
mod snapshots;
mod space;
mod writes;
