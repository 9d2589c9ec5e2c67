//! Simulates a whole program into which the shared library of this crate is preloaded.
//!
//! The test kit runs tests in this way (`integration/kit/src/runner`). The program is the only process of host 0.

use std::env;

use super::begin;

/// The loader calls this function before `main`.
#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = begin_if_requested;

extern "C" fn begin_if_requested() {
    let Ok(seed) = env::var("QUORATE_SIMULATE") else { return };
    let seed = seed.parse().expect("the test kit passes a number");
    // SAFETY: there is no other thread yet.
    unsafe { env::set_var("QUORATE_SIMULATED", "1") };
    // The test harness may be killed, and a test that waits without a deadline would then keep a processor busy.
    // SAFETY: the arguments are integers.
    unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong) };
    begin(seed, 0.0, 1, None);
}
