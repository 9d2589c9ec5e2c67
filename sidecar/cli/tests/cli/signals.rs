//! Commands that handle signals must exit on them even if the ensemble has no quorum.

use quorate_sidecar::testing::TestEnsemble;
use rustix::process::Signal;
use tokio::runtime::Runtime;

use crate::{
    process::{Process, quorate, start},
    timeouts,
};

/// A timeout that outlasts any test, so that only the signal can stop the command.
const FOREVER: &str = "1h";

struct Setup {
    runtime: Runtime,
    ensemble: TestEnsemble,
}

impl Setup {
    fn start() -> Self {
        let runtime = Runtime::new().unwrap();
        // `bench` exits only after the remaining member has noticed the loss. The commands wait through any election.
        let builder = timeouts::ensemble(3).election_timeout(timeouts::SHORT_ELECTION);
        let ensemble = runtime.block_on(builder.start()).unwrap();
        Self { runtime, ensemble }
    }

    /// Kills all members but the first.
    fn lose_the_majority(&mut self) {
        self.runtime.block_on(async { [2, 3].map(|member| self.ensemble.kill(member)) });
    }

    fn run(&self, args: &[&str]) -> Process {
        start(quorate(args).env("QUORATE_ENDPOINT", self.ensemble.endpoint(1)))
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        self.runtime.block_on(async { self.ensemble.kill(1) });
    }
}

/// Waits until the command has installed a handler for this signal.
#[cfg(target_os = "linux")]
fn takes(command: &Process, signal: Signal) {
    use crate::process::eventually_blocking;

    let field = |name| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", command.pid().as_raw_nonzero())).ok()?;
        Some(status.lines().find_map(|line| line.strip_prefix(name))?.trim().to_owned())
    };
    eventually_blocking("the signal is caught", || {
        let caught = u64::from_str_radix(&field("SigCgt:")?, 16).ok()?;
        (caught & 1 << (signal.as_raw() - 1) != 0).then_some(())
    });
    // Tokio's handler discards the signal until its registration, which never sleeps, has finished.
    eventually_blocking("the command waits", || field("State:").filter(|state| state.starts_with('S')));
}

#[test]
#[cfg(target_os = "linux")]
fn command_waiting_for_quorum_exits_on_a_signal() {
    let mut setup = Setup::start();
    setup.lose_the_majority();

    for command in [
        &["lock", "--timeout", FOREVER, "job", "--", "true"][..],
        &["watch", "--timeout", FOREVER, "/"],
        &["create", "--ephemeral", "--timeout", FOREVER, "/a"],
        &["bench", "set", "--timeout", FOREVER],
    ] {
        for signal in [Signal::TERM, Signal::INT] {
            let running = setup.run(command);
            takes(&running, signal);

            running.signal(signal);

            let said = running.end();
            assert_eq!(said.code, Some(128 + signal.as_raw()), "{command:?}: {said:?}");
        }
    }
}

#[test]
fn running_command_exits_on_a_signal_after_quorum_loss() {
    let mut setup = Setup::start();
    let mut holder = setup.run(&["lock", "--timeout", FOREVER, "job", "--", "sh", "-c", "echo holds; exec sleep 3600"]);
    holder.out("holds");
    let mut waiting = setup.run(&["lock", "--timeout", FOREVER, "job", "--", "true"]);
    waiting.err("waiting for job: ");
    let mut watching = setup.run(&["watch", "--timeout", FOREVER, "/"]);
    watching.out("");
    let mut keeping = setup.run(&["create", "--ephemeral", "--timeout", FOREVER, "/mine"]);
    keeping.err("held by session ");

    setup.lose_the_majority();
    for running in [&waiting, &watching, &keeping] {
        running.signal(Signal::TERM);
    }

    assert_eq!(waiting.end().code, Some(143));
    // These commands run until they are stopped, so a signal is a successful exit.
    assert_eq!(watching.end().code, Some(0));
    assert_eq!(keeping.end().code, Some(0));
    drop(holder);
}
