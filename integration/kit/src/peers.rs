//! Locates the third-party servers and clients that `.ci/peers` fetches. A test whose program is missing fails.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::cargo;

/// The jars of ZooKeeper 3.9.
pub const ZOOKEEPER: &str = "zookeeper";
/// The jars of Curator and its ZooKeeper client.
pub const CURATOR: &str = "curator";
/// A Python environment with kazoo.
pub const KAZOO: &str = "kazoo";
/// A Python environment with gRPC.
pub const GRPC: &str = "grpc";
/// A Python environment with Schemathesis.
pub const SCHEMATHESIS: &str = "schemathesis";
/// Consul 1.7.3, in `bin/consul`.
pub const CONSUL: &str = "consul";
/// The jars of Spring Boot with Spring Cloud Zookeeper Config.
pub const SPRING: &str = "spring";
/// The Spring Boot application of `examples/spring`, packaged.
pub const ORDERS: &str = "orders";
/// An empty marker, which shows that this machine has OpenSSL and curl.
pub const OPENSSL: &str = "openssl";
/// The Go example, compiled. It also shows that this machine has Python and Node.js.
pub const EXAMPLES: &str = "examples";
/// A TLS client in Go, compiled.
pub const GO_TLS: &str = "go_tls";
/// A program with the lock of go-zookeeper, compiled.
pub const GO_ZOOKEEPER: &str = "go_zookeeper";
/// libfaketime, which overrides a program's clock.
pub const FAKETIME: &str = "faketime";
/// A conda environment with nginx.
pub const NGINX: &str = "nginx";
/// Helm, kubectl and promtool, in `bin`.
pub const DEPLOY: &str = "deploy";
/// The Prometheus server.
pub const PROMETHEUS: &str = "prometheus";

/// Returns the directory of a third-party program, and panics if it has not been fetched.
#[track_caller]
pub fn find(peer: &str) -> PathBuf {
    let directory = directory().join(peer);
    assert!(directory.join(".complete").is_file(), "{} is missing: run `.ci/peers {peer}`", directory.display());
    directory
}

/// Builds a `java` command whose class path has the jars in `peer`, and optionally a directory of classes.
#[must_use]
pub fn java(peer: &Path, classes: Option<&Path>) -> Command {
    let mut path = format!("{}/*", peer.join("lib").display());
    if let Some(classes) = classes {
        path = format!("{}:{path}", classes.display());
    }
    let mut command = Command::new("java");
    // Optimize for startup time and memory, because several of these short programs run concurrently.
    command.args(["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Djava.net.preferIPv4Stack=true"]);
    command.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]);
    command.args(["-cp", &path]).stdin(Stdio::null());
    command
}

fn directory() -> PathBuf {
    match env::var_os("QUORATE_PEERS") {
        Some(directory) => directory.into(),
        None => cargo::profile_directory().expect("Cargo has built this test").with_file_name("peers"),
    }
}
