//! Starts ensembles and injects faults.

pub mod admin;
pub mod cluster;
pub mod ensemble;
pub mod local;
pub mod pki;
pub mod proxy;
pub mod raw;
