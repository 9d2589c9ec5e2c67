//! Runs the `quorate` binary as a user does.

use std::{
    ffi::OsStr,
    io::{Read, Write},
    net::TcpStream,
    process::Command,
    sync::{
        LazyLock,
        atomic::{AtomicU16, Ordering},
    },
};

pub(crate) use quorate_sidecar::testing::{free_port, is_free};
use quorate_testkit::process;
pub(crate) use quorate_testkit::{
    process::{Finished, Process, run, start, start_uncaptured, start_unread},
    wait::{PATIENCE, eventually_blocking},
};
use rustix::process::{Pid, test_kill_process};

/// Builds a command for the binary.
pub(crate) fn quorate<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Command {
    process::use_binary(env!("CARGO_BIN_EXE_quorate"));
    let mut command = process::command().unwrap();
    command.args(args);
    command
}

/// Whether the process has exited. A zombie counts as exited.
pub(crate) fn is_gone(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    let state = stat.ok().and_then(|stat| Some(stat.rsplit(')').next()?.trim_start().chars().next()? == 'Z'));
    test_kill_process(pid).is_err() || state == Some(true)
}

/// Sends a GET request in plaintext, and returns the status and body.
pub(crate) fn http_get(address: &str, path: &str) -> std::io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
    let status = head.get(9..12).and_then(|status| status.parse().ok()).ok_or(std::io::ErrorKind::InvalidData)?;
    Ok((status, body.to_owned()))
}

/// Returns the first of `count` ports that `fits` accepts. They are unique in this process and below [`free_port`]'s.
pub(crate) fn free_ports(count: u16, fits: impl Fn(u16) -> bool) -> u16 {
    const FIRST: u16 = 2_000;
    const COUNT: u16 = 7_500;
    static NEXT: LazyLock<AtomicU16> = LazyLock::new(|| AtomicU16::new((std::process::id() % u32::from(COUNT)) as u16));
    loop {
        let port = FIRST + NEXT.fetch_add(count, Ordering::Relaxed) % COUNT;
        if fits(port) {
            return port;
        }
    }
}
