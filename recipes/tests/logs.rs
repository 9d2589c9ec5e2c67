//! Captures the log messages of this crate, and some of the SDK.

use std::{
    io,
    sync::{Mutex, Once},
};

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Writer;

impl io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts capturing. All tests of the process share the log, so each must look for its own paths.
pub(crate) fn capture() {
    static START: Once = Once::new();
    START.call_once(|| {
        tracing_subscriber::fmt()
            .with_env_filter(
                "quorate::builder=warn,quorate::connection::closing=warn,quorate::connection::probe=warn,\
                 quorate::connection::link=warn,quorate::transport=warn,\
                 quorate_recipes=warn,quorate_recipes::config::updater=info,quorate_recipes::task=info",
            )
            .with_ansi(false)
            .with_writer(|| Writer)
            .init();
    });
}

/// The number of captured messages that contain all of `parts`.
pub(crate) fn count(parts: &[&str]) -> usize {
    let log = String::from_utf8_lossy(&LOG.lock().unwrap()).into_owned();
    log.lines().filter(|line| parts.iter().all(|part| line.contains(part))).count()
}
