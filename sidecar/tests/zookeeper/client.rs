//! The members and the client of these tests.

use std::time::Duration;

use quorate_sidecar::testing::TestEnsemble;
pub(crate) use quorate_testkit::{
    wait::{PATIENCE, eventually},
    zookeeper::*,
};

/// Starts a single member whose session timeouts are long enough for a slow test machine.
pub(crate) async fn member() -> TestEnsemble {
    ensemble(1).await
}

/// Like [`member`], with several members.
pub(crate) async fn ensemble(members: u8) -> TestEnsemble {
    let builder = TestEnsemble::builder().members(members).tick(Duration::from_secs(2));
    builder.start().await.expect("an ensemble starts")
}
