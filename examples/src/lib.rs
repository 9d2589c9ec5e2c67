//! Runnable examples of Quorate; see the files in this directory.
//!
//! The Rust code blocks of the README and the manual are compiled as doctests of this crate.

#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../../README.md")]
    mod readme {}

    #[doc = include_str!("../../docs/concepts/fencing.md")]
    mod fencing {}
    #[doc = include_str!("../../docs/concepts/guarantees.md")]
    mod guarantees {}
    #[doc = include_str!("../../docs/concepts/nodes-and-watches.md")]
    mod nodes_and_watches {}

    #[doc = include_str!("../../docs/guides/caches-and-counters.md")]
    mod caches_and_counters {}
    #[doc = include_str!("../../docs/guides/calling-services.md")]
    mod calling_services {}
    #[doc = include_str!("../../docs/guides/failing-tasks.md")]
    mod failing_tasks {}
    #[doc = include_str!("../../docs/guides/first-programs.md")]
    mod first_programs {}
    #[doc = include_str!("../../docs/guides/calling-a-leader.md")]
    mod calling_a_leader {}
    #[doc = include_str!("../../docs/guides/jobs.md")]
    mod jobs {}
    #[doc = include_str!("../../docs/guides/leader-election.md")]
    mod leader_election {}
    #[doc = include_str!("../../docs/guides/locks.md")]
    mod locks {}
    #[doc = include_str!("../../docs/guides/shared-locks.md")]
    mod shared_locks {}
    #[doc = include_str!("../../docs/guides/observing-a-service.md")]
    mod observing_a_service {}
    #[doc = include_str!("../../docs/guides/partitions.md")]
    mod partitions {}
    // Its blocks need the `postgres` feature, so the test `postgres_patterns` compiles them instead.
    #[doc = include_str!("../../docs/guides/postgresql.md")]
    mod postgresql {}
    #[doc = include_str!("../../docs/guides/registration-and-health.md")]
    mod registration_and_health {}
    #[doc = include_str!("../../docs/guides/settings.md")]
    mod settings {}
    #[doc = include_str!("../../docs/guides/starter.md")]
    mod starter {}
    #[doc = include_str!("../../docs/guides/testing.md")]
    mod testing {}
    #[doc = include_str!("../../docs/guides/without-the-starter.md")]
    mod without_the_starter {}

    #[doc = include_str!("../../docs/reference/starter-settings.md")]
    mod starter_settings {}
}
