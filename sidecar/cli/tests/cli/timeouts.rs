//! Applies the timeouts of [`quorate_testkit::timeouts`] to servers and clients, so that they outlast a pause of the host.

use std::{ffi::OsStr, process::Command, time::Duration};

use quorate::{Client, ClientBuilder, IntoSeeds};
use quorate_testkit::timeouts::TICK;
pub(crate) use quorate_testkit::timeouts::{ELECTION, SESSION, ensemble};

use crate::process::quorate;

/// The tick for a test that waits until a session times out. It allows sessions of 1 to 10 seconds.
pub(crate) const SHORT_TICK: Duration = Duration::from_millis(500);

/// The election timeout for a test that waits until a server notices that it has no quorum.
pub(crate) const SHORT_ELECTION: Duration = Duration::from_millis(600);

/// Builds a command that starts a server. The tick is in its environment, so that a test's flags override it.
pub(crate) fn server<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Command {
    let mut command = quorate(args);
    command.env("QUORATE_TICK_MS", TICK.as_millis().to_string());
    command
}

/// Returns a builder for a client with a long session.
pub(crate) fn client(endpoints: impl IntoSeeds) -> ClientBuilder {
    Client::builder(endpoints).session_timeout(SESSION)
}
