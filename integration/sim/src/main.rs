//! The entry point of the simulation.

#[cfg(target_os = "linux")]
fn main() -> anyhow::Result<()> {
    // All simulated hosts share the limit of one process.
    quorate_sidecar::raise_open_files();
    quorate_sim::main()
}

#[cfg(not(target_os = "linux"))]
fn main() {
    eprintln!("the simulation replaces functions of the Linux C library and runs only on Linux");
    std::process::exit(2)
}
