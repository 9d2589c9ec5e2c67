//! Health checks of the instances that this sidecar has registered.
//!
//! A [`Prober`] sends probes, and only to targets that the policy allows. [`Health`] turns their results and the reports
//! of TTL checks into one status. Neither knows about registrations.

mod definition;
mod health;
mod policy;
mod prober;
mod protocols;
mod redirect;

pub(crate) use self::{
    definition::{Check, CheckDefinition, CheckStatus, ConsulOptions, Invalid, Target, escape_url},
    health::{Absence, CheckSnapshot, Health, Outcome},
    policy::Trust,
    prober::{Prober, Probes},
};
