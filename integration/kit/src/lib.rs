//! What the tests of all crates share. This crate does not depend on the SDK or the recipes.

pub mod cargo;
pub mod certificates;
pub mod explore;
#[cfg(feature = "runner")]
pub mod failpoint;
#[cfg(feature = "otlp")]
pub mod otlp;
pub mod peers;
pub mod process;
pub mod proxy;
pub mod released;
#[cfg(feature = "runner")]
pub mod runner;
pub mod silent;
pub mod timeouts;
pub mod wait;
#[cfg(feature = "zookeeper")]
pub mod zookeeper;

#[cfg(feature = "runner")]
pub use quorate_testkit_macros::test;
