//! Errors that a test plants, to see that it would notice them, and moments at which it holds a task.
//! Releases are built without them.

use fail::fail_point;

/// Whether this error is planted.
pub(crate) fn planted(error: &str) -> bool {
    fail_point!(error, |_| true);
    // What the macro leaves of it in a release.
    _ = error;
    false
}

/// Waits while a test has set the fail point `OWNER:MOMENT`, and passes `OWNER:held` meanwhile.
pub(crate) async fn held_at(owner: u64, moment: &str) {
    while fail::has_failpoints() && planted(&format!("{owner}:{moment}")) {
        planted(&format!("{owner}:held"));
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
}
