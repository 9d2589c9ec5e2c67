//! An ensemble of three processes.

use std::{path::PathBuf, process::Command};

use tempfile::TempDir;

use crate::{
    init::initialize_at,
    process::{Process, free_ports, http_get, is_free, quorate, start},
};

/// Three member processes, each with its own ports.
///
/// They have the default timeouts, because most tests wait until they detect a failure. A pause of the host can
/// therefore cause an election.
pub(crate) struct Members {
    pub(crate) running: [Option<Process>; 3],
    first_port: u16,
    data: TempDir,
}

impl Members {
    /// Starts all members, creates the ensemble, and waits until they are ready.
    pub(crate) fn started() -> Self {
        let mut members = Self::empty();
        initialize_at(&members.endpoint(1));
        members.running.iter_mut().flatten().for_each(|member| _ = member.err("ready"));
        members
    }

    /// Starts all members with empty data directories, and does not create the ensemble.
    pub(crate) fn empty() -> Self {
        let data = tempfile::tempdir().unwrap();
        let first_port = free_ports(12, |first| (first..first + 12).all(is_free));
        let mut members = Self { running: [None, None, None], first_port, data };
        (1..=3).for_each(|id| members.start(id));
        members
    }

    /// Starts a member without waiting until it is ready.
    pub(crate) fn start(&mut self, id: u16) {
        let address = |door: u16, id: u16| format!("127.0.0.1:{}", self.first_port + door * 3 + id - 1);
        let ensemble = [1, 2, 3].map(|id| format!("{id}={}", address(0, id))).join(",");
        let mut serve = quorate(["serve", "--ensemble", &ensemble, "--id", &id.to_string()]);
        serve.args(["--peer-addr", &address(0, id), "--client-addr", &address(1, id)]);
        serve.args(["--zookeeper-addr", &address(3, id), "--four-letter-words", "*"]);
        serve.args(["--admin-addr", &address(2, id), "--data-dir"]).arg(self.data(id));
        self.running[usize::from(id) - 1] = Some(start(&mut serve));
    }

    pub(crate) fn data(&self, id: u16) -> PathBuf {
        self.data.path().join(id.to_string())
    }

    pub(crate) fn endpoint(&self, id: u16) -> String {
        format!("http://127.0.0.1:{}", self.first_port + 3 + id - 1)
    }

    pub(crate) fn admin(&self, id: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + 6 + id - 1)
    }

    pub(crate) fn zookeeper(&self, id: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + 9 + id - 1)
    }

    pub(crate) fn status(&self, id: u16) -> Command {
        quorate(["status", "--endpoint", &self.endpoint(id)])
    }

    pub(crate) fn check(&self, id: u16) -> Command {
        quorate(["check", "--endpoint", &self.endpoint(id)])
    }

    pub(crate) fn metric(&self, id: u16, series: &str) -> Option<String> {
        let (_, text) = http_get(&self.admin(id), "/metrics").ok()?;
        text.lines().find_map(|line| Some(line.strip_prefix(series)?.strip_prefix(' ')?.to_owned()))
    }

    pub(crate) fn kill(&mut self, id: u16) {
        drop(self.running[usize::from(id) - 1].take());
    }
}
