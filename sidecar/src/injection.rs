//! Test hooks: injected bugs, pause points, and callbacks for log entries.
//!
//! They are active only with the `failpoints` feature of this crate, which release builds do not enable. The feature of
//! the `fail` crate must not decide, because an application that embeds a member may enable it for its own tests.

use std::{
    collections::BTreeSet,
    io,
    path::Path,
    sync::{LazyLock, OnceLock},
};

use quorate_tree::{Command, Op, Tree};

const IS_ENABLED: bool = cfg!(feature = "failpoints");

/// A log entry that a member is about to apply because it considers the entry committed.
#[derive(Clone, Copy, Debug)]
pub struct CommittedEntry<'a> {
    /// The term of the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
    /// The voters at this position in the log: two sets during a membership change, otherwise one.
    pub voters: &'a [BTreeSet<u64>],
    /// The encoded commands, exactly as they are written to the log.
    pub payload: &'a [u8],
}

/// Called for every entry with commands, by every member in this process, before the member applies it.
pub static ON_COMMIT: OnceLock<fn(CommittedEntry<'_>)> = OnceLock::new();

/// Receives the index and the voters of a membership entry.
type MembershipCallback = fn(u64, &[BTreeSet<u64>]);

/// Called for every membership entry that a member in this process appends to its log.
pub static ON_MEMBERSHIP: OnceLock<MembershipCallback> = OnceLock::new();

/// Called with the encoded vote whenever a member in this process grants one, before it responds.
pub static ON_VOTE: OnceLock<fn(&[u8])> = OnceLock::new();

/// Called for every command that a server in this process has not ignored as a duplicate, with the resulting tree.
pub static ON_APPLY: OnceLock<fn(&Command, &Tree)> = OnceLock::new();

/// Called whenever a leader in this process receives a frame. The leader proposes the returned commands.
pub static ON_FRAME: OnceLock<fn(&Tree) -> Vec<Op>> = OnceLock::new();

/// The callback of a hook, if a test has set it.
pub(crate) fn hook<F>(hook: &OnceLock<F>) -> Option<&F> {
    if IS_ENABLED { hook.get() } else { None }
}

/// Whether a test, or the variable `INJECTED_BUG`, has injected the bug with this name.
pub fn is_injected(bug: &str) -> bool {
    static NAMED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("INJECTED_BUG").ok());
    #[cfg(feature = "failpoints")]
    fail::fail_point!(bug, |_| true);
    IS_ENABLED && NAMED.as_deref() == Some(bug)
}

/// Evaluates the fail point `POINT@DIRECTORY`, with which a test delays or fails the disk of one of several members.
pub(crate) fn disk_fault(point: &str, directory: &Path) -> io::Result<()> {
    if IS_ENABLED && is_injected(&format!("{point}@{}", directory.display())) {
        return Err(io::Error::other("fail point"));
    }
    Ok(())
}

/// Waits while a test has set the fail point `OWNER:MOMENT`, and evaluates `OWNER:held` while it waits.
pub(crate) async fn held_at(owner: u64, moment: &str) {
    while IS_ENABLED && is_injected(&format!("{owner}:{moment}")) {
        is_injected(&format!("{owner}:held"));
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
}
