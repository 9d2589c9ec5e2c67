//! System calls as the kernel takes them, past the functions of the C library that the simulation answers itself.

use std::{arch::asm, ffi::c_int};

/// What a system call takes: numbers and addresses.
pub(super) type Arguments = [usize; 6];

/// Asks the kernel. A negative answer is an error's number.
///
/// # Safety
/// As the call that `number` stands for.
#[cfg(target_arch = "x86_64")]
pub(super) unsafe fn system_call(number: i64, arguments: Arguments) -> isize {
    let answer: isize;
    // SAFETY: the registers are those of the kernel's convention; the rest is up to the caller.
    unsafe {
        asm!(
            "syscall",
            inlateout("rax") number as isize => answer,
            in("rdi") arguments[0],
            in("rsi") arguments[1],
            in("rdx") arguments[2],
            in("r10") arguments[3],
            in("r8") arguments[4],
            in("r9") arguments[5],
            lateout("rcx") _,
            lateout("r11") _,
            options(nostack),
        );
    }
    answer
}

/// Asks the kernel. A negative answer is an error's number.
///
/// # Safety
/// As the call that `number` stands for.
#[cfg(target_arch = "aarch64")]
pub(super) unsafe fn system_call(number: i64, arguments: Arguments) -> isize {
    let answer: isize;
    // SAFETY: the registers are those of the kernel's convention; the rest is up to the caller.
    unsafe {
        asm!(
            "svc #0",
            in("x8") number,
            inlateout("x0") arguments[0] as isize => answer,
            in("x1") arguments[1],
            in("x2") arguments[2],
            in("x3") arguments[3],
            in("x4") arguments[4],
            in("x5") arguments[5],
            options(nostack),
        );
    }
    answer
}

/// Asks the kernel, and answers as the C library does: -1 and the error's number in `errno`.
///
/// # Safety
/// As [`system_call`].
pub(super) unsafe fn call(number: i64, arguments: Arguments) -> isize {
    // SAFETY: up to the caller.
    let answer = unsafe { system_call(number, arguments) };
    if answer >= 0 { answer } else { fail((-answer) as c_int) as isize }
}

/// The answer of a call that failed.
pub(super) fn fail(error: c_int) -> c_int {
    // SAFETY: the address is that of this thread's own number.
    unsafe { *libc::__errno_location() = error };
    -1
}

/// The real function of the C library.
///
/// # Safety
/// `F` must be its type.
pub(super) unsafe fn real<F: Copy>(name: &core::ffi::CStr) -> F {
    // SAFETY: the name ends, and the caller knows the type.
    unsafe {
        let found = libc::dlsym(libc::RTLD_NEXT, name.as_ptr());
        assert!(!found.is_null(), "{name:?} is not in the C library");
        std::mem::transmute_copy(&found)
    }
}
