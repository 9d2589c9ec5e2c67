//! Locks and elections against in-process members, with and without failures.

mod apps;
mod cancel;
mod cost;
mod crashes;
mod election;
mod exclusion;
mod existing_services;
mod fallback;
mod fence;
mod foreign_contenders;
mod handover;
mod inspect;
mod lock;
mod long_queues;
mod loss;
mod multi;
mod partition_failures;
mod partitions;
mod queue_commands;
mod reaping;
mod replaced;
mod run;
mod rw;
mod semaphore;
mod support;
mod watch_limit;
