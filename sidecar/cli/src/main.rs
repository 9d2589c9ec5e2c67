//! The `quorate` binary. Its code is in a library, which Cargo can compile while the server is still being optimized.

use std::process::ExitCode;

/// A member allocates and frees nodes of all sizes for as long as it runs, and the C library's allocator took up to a
/// third of the CPU time of creates. Huge pages are off because they use a sixth more memory.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate_cli::run()
}
