//! Tests the guarantees of an ensemble under crashes, partitions, pauses and disk loss.
//!
//! All scenarios share one binary, because linking dominates the build time. Where possible, a scenario runs both in
//! this process and on real processes; those that need signals, file limits or proxies run only on processes.
//! `QUORATE_LONG=1` repeats the randomized scenarios many times.

mod access;
mod backups;
mod bad_input;
mod certificates;
mod cold_starts;
mod conditional_writes;
#[cfg(target_os = "linux")]
mod crashes;
mod cuts;
mod disks;
mod failover;
mod linearizability;
mod local_clients;
mod locks;
mod members;
mod memory;
mod observer_processes;
mod observers;
mod one_way;
mod overload;
mod pauses;
mod queue_commands;
mod released;
mod restart;
mod rolling_restart;
mod secrets;
mod sessions;
mod snapshots;
mod successors;
mod tls;
mod tls_callers;
mod tls_crowds;
mod upgrade;
mod wiped_disk;

/// How many times a randomized scenario is repeated.
fn rounds() -> u64 {
    if std::env::var_os("QUORATE_LONG").is_some() { 20 } else { 1 }
}
