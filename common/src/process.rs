//! The resource usage of the process, under the standard Prometheus metric names.

use std::{fs, sync::LazyLock, time::UNIX_EPOCH};

use opentelemetry::metrics::Meter;
use rustix::{
    param::page_size,
    time::{ClockId, clock_gettime},
};

/// Approximates the start time of the process: it is initialized when the first instruments are registered.
static STARTED_AT: LazyLock<f64> = LazyLock::new(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64());

/// Registers the instruments, which are sampled on each scrape.
pub fn observe(meter: &Meter) {
    let started_at = *STARTED_AT;
    let start = meter
        .f64_observable_gauge("process_start_time_seconds")
        .with_description("Start time of the process, in seconds since the Unix epoch.");
    start.with_callback(move |observer| observer.observe(started_at, &[])).build();

    let cpu = meter
        .f64_observable_counter("process_cpu")
        .with_unit("s")
        .with_description("Total user and system CPU time, in seconds.");
    cpu.with_callback(|observer| observer.observe(cpu_seconds(), &[])).build();

    let resident = meter
        .u64_observable_gauge("process_resident_memory")
        .with_unit("By")
        .with_description("Resident memory size, in bytes.");
    let resident = resident.with_callback(|observer| {
        if let Some(bytes) = resident_bytes() {
            observer.observe(bytes, &[]);
        }
    });
    resident.build();

    let files = meter.u64_observable_gauge("process_open_fds").with_description("Open file descriptors.");
    let files = files.with_callback(|observer| {
        if let Some(count) = open_files() {
            observer.observe(count, &[]);
        }
    });
    files.build();
}

fn cpu_seconds() -> f64 {
    let spent = clock_gettime(ClockId::ProcessCPUTime);
    spent.tv_sec as f64 + spent.tv_nsec as f64 / 1e9
}

/// The second field of /proc/self/statm counts resident pages. Returns `None` on systems without /proc.
fn resident_bytes() -> Option<u64> {
    let pages: u64 = fs::read_to_string("/proc/self/statm").ok()?.split_ascii_whitespace().nth(1)?.parse().ok()?;
    Some(pages * page_size() as u64)
}

/// Counts the open file descriptors. Returns `None` on systems without /proc.
pub fn open_files() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}
