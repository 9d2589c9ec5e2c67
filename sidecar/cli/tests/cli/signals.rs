//! Commands that take signals end by them also where no majority answers.

use quorate_sidecar::testing::TestEnsemble;
use rustix::process::Signal;
use tokio::runtime::Runtime;

use crate::process::{Running, eventually, quorate, start};

/// Longer than any test waits: only the signal ends the command.
const FOREVER: &str = "1h";

struct Scene {
    runtime: Runtime,
    ensemble: TestEnsemble,
}

impl Scene {
    fn start() -> Self {
        let runtime = Runtime::new().unwrap();
        let ensemble = runtime.block_on(TestEnsemble::start(3)).unwrap();
        Self { runtime, ensemble }
    }

    /// The first member is left alone.
    fn lose_the_majority(&mut self) {
        self.runtime.block_on(async { [2, 3].map(|member| self.ensemble.kill(member)) });
    }

    fn run(&self, args: &[&str]) -> Running {
        start(quorate(args).env("QUORATE_ENDPOINT", self.ensemble.endpoint(1)))
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        self.runtime.block_on(async { self.ensemble.kill(1) });
    }
}

/// Waits until it takes this signal in place of being ended by it.
fn takes(command: &Running, signal: Signal) {
    eventually("it takes the signal", || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", command.id().as_raw_nonzero())).ok()?;
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
        let caught = u64::from_str_radix(caught.trim(), 16).ok()?;
        (caught & 1 << (signal.as_raw() - 1) != 0).then_some(())
    });
}

#[test]
fn who_waits_for_a_majority_is_ended_by_a_signal() {
    let mut scene = Scene::start();
    scene.lose_the_majority();

    for command in [
        &["lock", "--timeout", FOREVER, "job", "--", "true"][..],
        &["watch", "--timeout", FOREVER, "/"],
        &["create", "--ephemeral", "--timeout", FOREVER, "/a"],
        &["bench", "set", "--timeout", FOREVER],
    ] {
        for signal in [Signal::TERM, Signal::INT] {
            let running = scene.run(command);
            takes(&running, signal);

            running.signal(signal);

            let said = running.end();
            assert_eq!(said.code, Some(128 + signal.as_raw()), "{command:?}: {said:?}");
        }
    }
}

#[test]
fn who_loses_the_majority_is_ended_by_a_signal() {
    let mut scene = Scene::start();
    let mut holder = scene.run(&["lock", "--timeout", FOREVER, "job", "--", "sh", "-c", "echo holds; exec sleep 3600"]);
    holder.out("holds");
    let mut waiting = scene.run(&["lock", "--timeout", FOREVER, "job", "--", "true"]);
    waiting.err("waiting for job: ");
    let mut watching = scene.run(&["watch", "--timeout", FOREVER, "/"]);
    watching.out("");
    let mut keeping = scene.run(&["create", "--ephemeral", "--timeout", FOREVER, "/mine"]);
    keeping.err("held by session ");

    scene.lose_the_majority();
    for running in [&waiting, &watching, &keeping] {
        running.signal(Signal::TERM);
    }

    assert_eq!(waiting.end().code, Some(143));
    // What they were to do until they are told to stop is done.
    assert_eq!(watching.end().code, Some(0));
    assert_eq!(keeping.end().code, Some(0));
    drop(holder);
}
