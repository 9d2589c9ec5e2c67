//! The errors that can be planted, to see that the simulation finds them.

/// In the product, where it asks `planted`. Each breaks a promise.
pub const IN_THE_PRODUCT: [&str; 11] = [
    "acknowledge-before-sync",
    "answer-before-events",
    "forget-the-vote",
    "apply-twice",
    "read-without-the-leader",
    "vouch-without-the-leader",
    "forget-watches",
    "let-an-empty-disk-vote",
    "drop-the-lane",
    "trust-an-expired-lease",
    "skip-an-entry-in-an-observer",
];

/// In a member's process as a whole.
pub const IN_THE_PROCESS: [&str; 2] = ["panic-in-a-task", "end-without-a-fault"];
