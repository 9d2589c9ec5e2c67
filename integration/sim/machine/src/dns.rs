//! Host name lookups, which can be slow or fail. All hosts share one IP address, so every name resolves to it, except
//! those in the reserved domain `invalid`.

use std::{
    ffi::{CStr, c_char, c_int},
    net::Ipv4Addr,
    ptr, thread,
    time::Duration,
};

use crate::try_state;

/// How the name server responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dns {
    /// The duration of a lookup.
    pub delay: Duration,
    /// Whether lookups fail after that time.
    pub fails: bool,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    name: *const c_char,
    _service: *const c_char,
    _hints: *const libc::addrinfo,
    result: *mut *mut libc::addrinfo,
) -> c_int {
    let dns = try_state().map(|state| state.dns).unwrap_or_default();
    #[expect(clippy::disallowed_methods, reason = "a lookup blocks its thread")]
    thread::sleep(dns.delay);
    if dns.fails {
        return libc::EAI_AGAIN;
    }
    // SAFETY: the caller guarantees a valid string, unless it passes none.
    if !name.is_null() && unsafe { CStr::from_ptr(name) }.to_bytes().ends_with(b".invalid") {
        return libc::EAI_NONAME;
    }
    let address = libc::sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: 0,
        sin_addr: libc::in_addr { s_addr: u32::from(Ipv4Addr::LOCALHOST).to_be() },
        sin_zero: [0; 8],
    };
    let found = libc::addrinfo {
        ai_flags: 0,
        ai_family: libc::AF_INET,
        ai_socktype: libc::SOCK_STREAM,
        ai_protocol: 0,
        ai_addrlen: size_of::<libc::sockaddr_in>() as libc::socklen_t,
        ai_addr: Box::into_raw(Box::new(address)).cast(),
        ai_canonname: ptr::null_mut(),
        ai_next: ptr::null_mut(),
    };
    // SAFETY: the caller provides the space for a pointer.
    unsafe { result.write(Box::into_raw(Box::new(found))) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn freeaddrinfo(found: *mut libc::addrinfo) {
    // SAFETY: `getaddrinfo` has allocated both boxes.
    unsafe {
        let found = Box::from_raw(found);
        drop(Box::from_raw(found.ai_addr.cast::<libc::sockaddr_in>()));
    }
}
