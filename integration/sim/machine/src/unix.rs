//! Unix sockets and pidfds. The sockets are real and have no latency, and any host can connect to them.

use std::{
    collections::BTreeMap,
    ffi::{c_int, c_long},
    mem::MaybeUninit,
};

use super::{
    End, Process, State,
    raw::{self, fail, system_call},
    state, try_state,
};

#[derive(Default)]
pub(super) struct Unix {
    /// The owner and the inode of each socket. The inode shows whether the descriptor has been closed and reused.
    sockets: BTreeMap<c_int, (Process, u64)>,
    /// For each process, an eventfd of which its pidfds are duplicates.
    exits: BTreeMap<usize, usize>,
}

impl Unix {
    /// Shuts down the sockets of a process. A listener then refuses connections, as a stale socket file does.
    pub(super) fn disconnect(&mut self, process: Process) {
        self.sockets.retain(|fd, (owner, inode)| {
            if *owner == process && inode_of(*fd) == Some(*inode) {
                // SAFETY: the arguments are integers.
                unsafe { system_call(libc::SYS_shutdown, [*fd as usize, libc::SHUT_RDWR as usize, 0, 0, 0, 0]) };
            }
            *owner != process
        });
    }

    pub(super) fn process_ended(&mut self, process: Process, how: End) {
        self.disconnect(process);
        if let Some(exit) = self.exits.remove(&process.0) {
            // SAFETY: the buffer has the given length, and the simulation owns the descriptor.
            unsafe {
                if how == End::Killed {
                    system_call(libc::SYS_write, [exit, [1_u64].as_ptr() as usize, 8, 0, 0, 0]);
                }
                system_call(libc::SYS_close, [exit, 0, 0, 0, 0, 0]);
            }
        }
    }
}

impl State {
    /// Records a socket that the kernel has created for the calling process.
    pub(super) fn own_real_socket(&mut self, fd: c_int) {
        self.network.forget(fd);
        let process = self.process();
        self.unix.sockets.extend(inode_of(fd).map(|inode| (fd, (process, inode))));
    }
}

fn inode_of(fd: c_int) -> Option<u64> {
    let mut found = MaybeUninit::<libc::stat>::uninit();
    // SAFETY: the kernel initializes the buffer if the call succeeds.
    unsafe {
        let result = system_call(libc::SYS_fstat, [fd as usize, found.as_mut_ptr() as usize, 0, 0, 0, 0]);
        (result == 0).then(|| found.assume_init().st_ino)
    }
}

/// A pidfd of the calling process.
pub(super) fn pidfd_open() -> c_long {
    let process = state().process();
    let flags = (libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) as usize;
    // SAFETY: the arguments are integers.
    unsafe {
        let create = || system_call(libc::SYS_eventfd2, [0, flags, 0, 0, 0, 0]).cast_unsigned();
        let exit = *state().unix.exits.entry(process.0).or_insert_with(create);
        raw::call(libc::SYS_fcntl, [exit, libc::F_DUPFD_CLOEXEC as usize, 0, 0, 0, 0]) as c_long
    }
}

/// Simulated processes have no children.
#[unsafe(no_mangle)]
unsafe extern "C" fn waitid(kind: libc::idtype_t, id: libc::id_t, info: *mut libc::siginfo_t, options: c_int) -> c_int {
    if try_state().is_some() {
        return fail(libc::ECHILD);
    }
    // SAFETY: the arguments are the caller's.
    unsafe { raw::call(libc::SYS_waitid, [kind as usize, id as usize, info as usize, options as usize, 0, 0]) as c_int }
}
