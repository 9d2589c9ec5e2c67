//! The bugs that `--inject` can enable, to verify that the simulation finds them.

/// Bugs in the product code, each at a call of `is_injected`. Each one violates a guarantee.
pub const IN_THE_PRODUCT: [&str; 36] = [
    "acknowledge-before-sync",
    "answer-before-events",
    "apply-twice",
    "bootstrap-despite-data",
    "closed-connection-ends-the-session",
    "commit-early",
    "drop-denied-events",
    "drop-the-lane",
    "expire-recovered-locks-early",
    "forget-old-leases",
    "forget-the-vote",
    "forget-watches",
    "grant-a-reader-behind-a-writer",
    "grant-an-extra-permit",
    "heartbeat-from-stalled-replica",
    "heartbeat-waits-for-the-disk",
    "hide-a-stalled-disk",
    "hide-an-eviction",
    "ignore-the-session-lease",
    "join-during-the-lease-wait",
    "keep-unreachable-leader",
    "leave-only-the-first-node",
    "let-an-empty-disk-vote",
    "no-memory-reserve",
    "read-without-the-leader",
    "reap-written-parents",
    "recover-without-instances",
    "release-http-locks-on-shutdown",
    "return-to-predecessor",
    "skip-an-entry-in-an-observer",
    "skip-recovered-locks",
    "trust-an-expired-lease",
    "trust-foreign-members",
    "vote-before-sync",
    "vote-during-a-read-lease",
    "vouch-without-the-leader",
];

/// Bugs that the simulation itself adds to the process of a member.
pub const IN_THE_PROCESS: [&str; 2] = ["panic-in-a-task", "end-without-a-fault"];
