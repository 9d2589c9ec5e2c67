//! Third-party ZooKeeper clients on a real three-member ensemble, alone and together with the SDK.
//!
//! `.ci/peers` fetches the clients. If one is missing, its tests fail.

mod company;
mod counter;
mod differential;
mod import;
mod java;
mod kazoo;
mod languages;
mod nginx;
mod program;
mod race;
mod reconfig;
mod rust_client;
mod shared_locks;
mod spring;
mod spring_files;
mod spring_reference;
mod tls;
mod tls_problems;

use quorate_integration::cluster::Options;

/// Options that enable all four-letter words.
fn options() -> Options {
    Options { arguments: vec!["--four-letter-words".into(), "*".into()], ..Options::default() }
}
