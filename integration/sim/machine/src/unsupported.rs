//! Stops a run that uses what the machine cannot simulate, because its result would depend on the real machine.

use std::ffi::{c_char, c_int, c_void};

use super::{raw::real, try_state};

/// Exits if a simulation has begun.
pub(super) fn reject(what: &str) {
    if try_state().is_some() {
        eprintln!("the simulated machine cannot {what}; add `real_time = \"REASON\"` to the attribute of the test");
        std::process::exit(4);
    }
}

/// Simulated time would race ahead of a real process.
#[unsafe(no_mangle)]
unsafe extern "C" fn fork() -> libc::pid_t {
    reject("start a child process");
    // SAFETY: this is the type of `fork`.
    unsafe { real::<unsafe extern "C" fn() -> libc::pid_t>(c"fork")() }
}

type Spawn = unsafe extern "C" fn(
    *mut libc::pid_t,
    *const c_char,
    *const c_void,
    *const c_void,
    *const *mut c_char,
    *const *mut c_char,
) -> c_int;

#[unsafe(no_mangle)]
unsafe extern "C" fn posix_spawnp(
    process: *mut libc::pid_t,
    program: *const c_char,
    actions: *const c_void,
    attributes: *const c_void,
    arguments: *const *mut c_char,
    environment: *const *mut c_char,
) -> c_int {
    reject("start a child process");
    // SAFETY: `Spawn` is the type of the function, and the arguments are the caller's.
    unsafe { real::<Spawn>(c"posix_spawnp")(process, program, actions, attributes, arguments, environment) }
}
