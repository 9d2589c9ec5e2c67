//! Tests of the test kit, and of the rules that make every test in the workspace run.

mod released;
#[cfg(all(target_os = "linux", target_env = "gnu", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod runner;
mod tiers;
mod wait;
