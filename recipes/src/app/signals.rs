//! Listens for shutdown signals.

use std::{future::pending, io};

/// The signals that shut a service down. After `listen`, they no longer terminate the process, even after a drop.
#[derive(Debug)]
pub struct Signals {
    #[cfg(unix)]
    streams: Option<[tokio::signal::unix::Signal; 2]>,
    #[cfg(windows)]
    streams: Option<(
        tokio::signal::windows::CtrlC,
        tokio::signal::windows::CtrlBreak,
        tokio::signal::windows::CtrlShutdown,
    )>,
}

impl Signals {
    /// Installs no handlers, and never receives a signal.
    pub(super) const NONE: Self = Self { streams: None };
}

#[cfg(unix)]
impl Signals {
    /// Installs the handlers. Must be called inside a Tokio runtime.
    pub fn listen() -> io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};

        Ok(Self { streams: Some([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]) })
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) {
        let Some([terminate, interrupt]) = &mut self.streams else { return pending().await };
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

#[cfg(windows)]
impl Signals {
    /// Installs the handlers. Must be called inside a Tokio runtime.
    pub fn listen() -> io::Result<Self> {
        use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_shutdown};

        Ok(Self { streams: Some((ctrl_c()?, ctrl_break()?, ctrl_shutdown()?)) })
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) {
        let Some((interrupt, stop, shutdown)) = &mut self.streams else { return pending().await };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = stop.recv() => {}
            _ = shutdown.recv() => {}
        }
    }
}
