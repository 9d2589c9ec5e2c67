//! Runs a service from one function and one settings file, in the style of Spring Boot.
//!
//! ```no_run
//! use std::process::ExitCode;
//!
//! use quorate_starter::{Boot, Result, Run, Service, Starter, axum::routing::get};
//!
//! async fn report(_: (), run: Run) -> Result<()> {
//!     println!("the report due at {:?} runs on one replica", run.due());
//!     Ok(())
//! }
//!
//! async fn orders(boot: Boot) -> Result<Service<()>> {
//!     Ok(boot.service(()).job("report", report).route("/orders", get(async || "[]")))
//! }
//!
//! fn main() -> ExitCode {
//!     Starter::new().telemetry().main(orders)
//! }
//! ```
//!
//! ```yaml
//! # application.yml
//! spring.application.name: orders
//! quorate.jobs.report.cron: "0 0 3 * * *"
//! ```
//!
//! [`Starter`] reads the settings and connects to the ensemble. It passes a [`Boot`] to your *wiring* function, which
//! returns the [`Service`] to run. This crate only composes the [`recipes`], which remain available through
//! [`Boot::client`].
//!
//! # Crate features
//!
//! - `otlp` (default): adds `Boot::meter`, and exports traces and metrics with [`Starter::telemetry`].
//! - `https`: calls HTTPS URLs with [`Boot::http`].
//! - `grpc`: serves and calls tonic services.
//! - `testing`: adds the `testing` module, which runs the wiring against an external server.
//! - `embedded`: compiles the server, to run a member inside the service (`quorate.member.*`) or its tests. It includes
//!   `testing`.

#![deny(missing_docs)]
#![warn(unnameable_types)]

mod boot;
mod calls;
mod certificates;
mod development;
mod error;
mod forwarding;
mod idle_body;
mod locked;
mod management;
#[cfg_attr(not(feature = "embedded"), path = "member/absent.rs")]
mod member;
mod middleware;
mod problem;
mod refusal;
mod server;
mod service;
mod settings;
mod shutdown;
mod signals;
mod starter;
mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;

pub use async_trait::async_trait;
pub use axum;
#[cfg(feature = "otlp")]
pub use opentelemetry;
pub use quorate;
pub use quorate_recipes as recipes;
pub use quorate_recipes::{
    CancellationToken, Config, Hold, Keys, Leadership, Live, LockError, Locks, Partition, SharedGuard, Target,
    calls::ToTarget,
    election::{RoleError, Roles},
    job::Run,
};
pub use reqwest;
pub use reqwest_middleware;
pub use tokio;
#[cfg(feature = "grpc")]
pub use tonic;
pub use tracing;

pub use crate::{
    boot::{Boot, BootError},
    calls::{CalledService, HttpClient},
    error::{Error, Result},
    forwarding::{CallerAddress, Forwarding},
    locked::locked,
    problem::Problem,
    service::Service,
    shutdown::Shutdown,
    starter::Starter,
};
