//! Quorate's HTTP API for services, locks and settings.
//!
//! The gateway runs inside the `quorate` server. It is a client of the SDK and the recipes over an in-process transport,
//! and acts under the identity of each caller, so node layouts, algorithms and access decisions exist only once.
//!
//! The HTTP API is stable. The Rust items of this crate serve the `quorate` binary and may change in any version.

mod api;
mod error;
mod extract;
mod gateway;
mod local_token;
mod openapi;
mod pool;
mod settings;
mod sources;
mod start;
mod strict;
mod views;

mod checks;
mod registrar;
pub use registrar::RegistrarSettings;

mod holds;

mod console;

mod dns;
pub use dns::{DnsSettings, Domain, InvalidDomain};

mod consul;

pub mod inspect;

pub use quorate_sidecar::internal::gateway::{Host, Principal, StartError, StoredPrincipal};

pub use self::{
    error::ApiError,
    extract::{Caller, Json, Page, Query, body},
    gateway::Gateway,
    pool::{Pool, Pooled, Purpose},
    settings::Settings,
    sources::{Catalog, ConfigValue, Configuration, Instances, ServiceInstances, Services},
    start::start,
    views::{Blocking, Snapshot, Source, Views},
};
