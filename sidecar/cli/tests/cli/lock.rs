//! `quorate lock` runs its command only while it holds the lock.

use std::{fs, path::PathBuf, process::Command, time::UNIX_EPOCH};

use quorate_sidecar::testing::{TestEnsemble, TestEnsembleBuilder};
use rustix::process::{Pid, Signal};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::{
    process::{Process, eventually_blocking, quorate, run, start},
    timeouts,
};

/// An ensemble, and a working directory for the commands.
struct Setup {
    runtime: Runtime,
    ensemble: TestEnsemble,
    dir: TempDir,
}

impl Setup {
    fn start(members: u8) -> Self {
        Self::with(timeouts::ensemble(members))
    }

    /// Starts a member that grants a session as short as `--ttl 3s`.
    fn with_short_sessions() -> Self {
        Self::with(timeouts::ensemble(1).tick(timeouts::SHORT_TICK))
    }

    fn with(builder: TestEnsembleBuilder) -> Self {
        let runtime = Runtime::new().unwrap();
        let ensemble = runtime.block_on(builder.start()).unwrap();
        Self { runtime, ensemble, dir: tempfile::tempdir().unwrap() }
    }

    /// Builds a `quorate lock` command that runs a shell script.
    fn lock(&self, options: &[&str], script: &str) -> Command {
        let mut command = quorate(["lock", "job"]);
        command.args(options).args(["--", "sh", "-c", script]).current_dir(self.dir.path());
        command.env("QUORATE_ENDPOINT", self.ensemble.endpoints().join(","));
        command
    }

    #[cfg(target_os = "linux")]
    fn lock_under_nohup(&self, script: &str) -> Command {
        let lock = self.lock(&[], script);
        let mut command = Command::new("nohup");
        command.arg(lock.get_program()).args(lock.get_args()).current_dir(self.dir.path());
        command.envs(lock.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
    }

    fn quorate(&self, args: &[&str]) -> crate::process::Finished {
        run(quorate(args).env("QUORATE_ENDPOINT", self.ensemble.endpoints().join(",")))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn written(&self, name: &str) -> String {
        let whole = || fs::read_to_string(self.file(name)).ok().filter(|text| text.ends_with('\n'));
        eventually_blocking("the script writes", whole)
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        for member in self.ensemble.members().collect::<Vec<_>>() {
            self.runtime.block_on(async { self.ensemble.kill(member) });
        }
    }
}

fn is_gone(pid: &str) -> bool {
    crate::process::is_gone(Pid::from_raw(pid.trim().parse().unwrap()).unwrap())
}

const FOREVER: &str = "echo $$ > pid; while :; do sleep 0.05; done";

fn held(setup: &Setup, options: &[&str], script: &str) -> (Process, String) {
    let holder = start(&mut setup.lock(options, script));
    let pid = setup.written("pid");
    (holder, pid)
}

#[test]
fn command_gets_lock_details_in_its_environment_and_sets_the_exit_code() {
    let setup = Setup::start(1);
    let script = "echo $QUORATE_LOCK_NAME $QUORATE_LOCK_PATH $QUORATE_LOCK_TOKEN $QUORATE_SESSION_ID \
                  $QUORATE_LOCK_DEADLINE_UNIX_MS; exit 42";
    let started = UNIX_EPOCH.elapsed().unwrap();

    let first = run(&mut setup.lock(&[], script));
    let second = run(&mut setup.lock(&[], script));

    assert_eq!((first.code, second.code), (Some(42), Some(42)), "{first:?}");
    let words: Vec<_> = first.out.split_whitespace().collect();
    assert_eq!(words[..2], ["job", "/locks/job"]);
    assert!(words[3].starts_with("0x"), "{words:?}");
    assert!(words[4].parse::<u128>().unwrap() > started.as_millis());
    let token = |said: &crate::process::Finished| said.out.split_whitespace().nth(2).unwrap().parse::<u64>().unwrap();
    assert!(token(&second) > token(&first), "tokens grow");
    assert_eq!(setup.quorate(&["ls", "/locks/job"]).out, "", "the lock is free again");
}

#[test]
fn second_contender_waits_unless_try_or_wait_limits_it() {
    let setup = Setup::start(1);
    let (holder, _) = held(&setup, &[], "echo $$ > pid; while [ ! -e stop ]; do sleep 0.05; done");

    let tried = run(&mut setup.lock(&["--try"], "echo > wrong"));
    tried.refused(7, "error: lock job was not acquired: held by sh");
    let waited = run(&mut setup.lock(&["--wait", "300ms"], "echo > wrong"));
    waited.refused(7, "job was not acquired");
    assert!(!setup.file("wrong").exists());

    let mut next = start(&mut setup.lock(&[], "echo mine"));
    let told = next.err("waiting for job: 1 ahead in the queue, held by sh");
    assert!(told.contains("(token "), "{told}");
    fs::write(setup.file("stop"), "").unwrap();
    assert_eq!(holder.end().code, Some(0));
    assert_eq!(next.out("mine"), "");
    assert_eq!(next.end().code, Some(0));
}

#[test]
fn holder_cannot_control_the_terminal_of_a_waiter_or_forge_a_line() {
    let setup = Setup::start(1);
    let holder = r#"{"v": 1, "task": "a\u001b[2J\nforged"}"#;
    let client = setup.runtime.block_on(timeouts::client(setup.ensemble.endpoints()).connect()).unwrap();
    let entry = client.create("/locks/job/x-lock-0000000000").data(holder).ephemeral().parents();
    setup.runtime.block_on(entry.into_future()).unwrap();

    let tried = run(&mut setup.lock(&["--try"], "true"));
    let mut waiter = start(&mut setup.lock(&[], "true"));

    tried.refused(7, r"held by a\u{1b}[2J\nforged");
    waiter.err(r"waiting for job: 1 ahead in the queue, held by a\u{1b}[2J\nforged");
}

#[test]
fn interrupted_waiter_leaves_the_queue() {
    let setup = Setup::start(1);
    let (holder, _) = held(&setup, &[], FOREVER);
    let mut waiting = start(&mut setup.lock(&[], "echo > wrong"));
    waiting.err("waiting for job: ");

    waiting.signal(Signal::INT);

    assert_eq!(waiting.end().code, Some(128 + 2));
    eventually_blocking("the waiter left", || {
        (setup.quorate(&["ls", "/locks/job"]).out.lines().count() == 1).then_some(())
    });
    assert!(!setup.file("wrong").exists());
    drop(holder);
}

#[test]
fn signals_are_forwarded_and_the_lock_is_released_on_exit() {
    let setup = Setup::start(1);
    let script = "trap 'echo hup > got' HUP; trap 'exit 3' TERM; echo $$ > pid; while :; do sleep 0.05; done";
    let holder = start(&mut setup.lock(&[], script));
    setup.written("pid");

    holder.signal(Signal::HUP);
    assert_eq!(setup.written("got"), "hup\n");
    holder.signal(Signal::TERM);

    assert_eq!(holder.end().code, Some(3));
    assert_eq!(run(&mut setup.lock(&["--try"], "exit 0")).code, Some(0));
}

/// The command reads its ignored signals from /proc.
#[test]
#[cfg(target_os = "linux")]
fn sighup_is_ignored_under_nohup() {
    let setup = Setup::start(1);
    let script = "trap 'echo usr1 > got' USR1; echo > ready; while [ ! -e go ]; do sleep 0.05; done; exit 4";
    let holder = start(&mut setup.lock_under_nohup(script));
    setup.written("ready");

    holder.signal(Signal::HUP);
    // Signals are forwarded in order, so a forwarded SIGHUP would arrive before this one.
    holder.signal(Signal::USR1);
    setup.written("got");
    fs::write(setup.file("go"), "").unwrap();

    assert_eq!(holder.end().code, Some(4));
}

#[test]
fn a_command_that_cannot_be_run_leaves_the_lock_free() {
    let setup = Setup::start(1);
    let mut command = quorate(["lock", "job", "--", "/nowhere/command"]);
    command.env("QUORATE_ENDPOINT", setup.ensemble.endpoint(1));

    let said = run(&mut command);

    said.refused(127, "error: failed to run /nowhere/command: ");
    assert_eq!(setup.quorate(&["ls", "/locks/job"]).out, "");
}

#[test]
fn lost_session_stops_the_command_and_exits_with_code_8() {
    let setup = Setup::start(1);
    let (mut holder, pid) = held(&setup, &[], FOREVER);
    let sessions: Value = serde_json::from_str(&setup.quorate(&["session", "list", "-o", "json"]).out).unwrap();
    let row = sessions.as_array().unwrap().iter().find(|row| row["client_name"] == "quorate lock job");
    let id = row.expect("the session is listed")["id"].as_str().unwrap();
    let id = u64::from_str_radix(id.trim_start_matches("0x"), 16).unwrap();

    setup.runtime.block_on(setup.ensemble.expire_session(id)).unwrap();

    holder.err("lost lock job: ");
    holder.err("lock job is no longer guaranteed; sent SIGTERM to the command");
    let said = holder.end();
    assert_eq!(said.code, Some(8), "{said:?}");
    assert!(said.err.contains("error: lock job was lost while the command was running: "), "{}", said.err);
    assert!(is_gone(&pid));
}

#[test]
fn evicted_holder_stops_its_command() {
    let setup = Setup::start(1);
    let (holder, pid) = held(&setup, &["--on-loss", "kill"], FOREVER);
    let nodes = setup.quorate(&["ls", "/locks/job"]).out;
    let node = nodes.lines().find(|node| node.contains("__lock__")).unwrap();

    assert_eq!(setup.quorate(&["rm", &format!("/locks/job/{node}")]).code, Some(0));

    let said = holder.end();
    assert_eq!(said.code, Some(8), "{said:?}");
    assert!(is_gone(&pid));
}

#[test]
#[ignore = "second tier: waits for a lease of 3 s, which a pause of the host ends early"]
fn command_is_killed_while_the_ensemble_is_unresponsive() {
    let mut setup = Setup::with_short_sessions();
    let script = "trap '' TERM; echo $$ > pid; while :; do sleep 0.05; done";
    let (holder, pid) = held(&setup, &["--ttl", "3s", "--grace", "500ms"], script);

    setup.runtime.block_on(setup.ensemble.pause(1)).unwrap();

    eventually_blocking("the command is gone", || is_gone(&pid).then_some(()));
    // The ensemble has been paused all along, so no other client can have acquired the lock.
    setup.ensemble.resume(1).unwrap();
    let said = holder.end();
    assert_eq!(said.code, Some(8), "{said:?}");
    assert!(said.err.contains("sent SIGKILL to the command"), "{}", said.err);
}

#[test]
#[ignore = "second tier: waits for a lease of 3 s, which a pause of the host ends early"]
fn command_of_a_killed_holder_exits_before_the_next_holder_starts() {
    let setup = Setup::with_short_sessions();
    let script = "trap '' TERM; echo $$ > pid; while :; do sleep 0.05; done";
    let (holder, pid) = held(&setup, &["--ttl", "3s", "--grace", "200ms"], script);
    let pid = pid.trim().to_owned();
    let mut next = start(&mut setup.lock(&[], &format!("kill -0 {pid} 2> /dev/null && echo both || echo alone")));
    next.err("waiting for job: ");

    holder.signal(Signal::KILL);

    assert_eq!(next.out(""), "alone");
}

#[test]
#[ignore = "second tier: waits for a lease of 3 s, which a pause of the host ends early"]
fn command_of_a_suspended_holder_exits_before_the_next_holder_starts() {
    let setup = Setup::with_short_sessions();
    let script = "trap '' TERM; echo $$ > pid; while :; do sleep 0.05; done";
    let (holder, pid) = held(&setup, &["--ttl", "3s", "--grace", "200ms"], script);
    let pid = pid.trim().to_owned();
    let mut next = start(&mut setup.lock(&[], &format!("kill -0 {pid} 2> /dev/null && echo both || echo alone")));
    next.err("waiting for job: ");

    holder.signal(Signal::STOP);

    assert_eq!(next.out(""), "alone");
    holder.signal(Signal::CONT);
    let said = holder.end();
    assert_eq!(said.code, Some(8), "{said:?}");
}

#[test]
fn holder_keeps_the_lock_when_the_leader_crashes() {
    let mut setup = Setup::start(3);
    let ttl = format!("{}s", timeouts::SESSION.as_secs());
    let (holder, _) = held(&setup, &["--ttl", &ttl], "echo $$ > pid; while [ ! -e stop ]; do sleep 0.05; done");
    let leader = setup.runtime.block_on(setup.ensemble.leader()).unwrap();

    setup.ensemble.kill(leader);
    eventually_blocking("another one leads", || {
        let known = setup.runtime.block_on(setup.ensemble.leader()).unwrap();
        (known != leader).then_some(())
    });

    let tried = run(&mut setup.lock(&["--try"], "echo > wrong"));
    tried.refused(7, "job was not acquired");
    fs::write(setup.file("stop"), "").unwrap();
    assert_eq!(holder.end().code, Some(0));
}

#[test]
fn readers_run_together_and_exclude_writers() {
    let setup = Setup::start(1);
    let _reader = held(&setup, &["--read"], FOREVER);
    let code = |options: &[&str]| run(&mut setup.lock(options, "true")).code;

    assert_eq!(code(&["--read", "--try"]), Some(0));
    assert_eq!(code(&["--write", "--try"]), Some(7));
    assert_eq!(code(&["--try"]), Some(7));
    assert_eq!(code(&["--read", "--write"]), Some(2));
}

#[test]
fn permits_limit_the_commands_that_run_at_the_same_time() {
    let setup = Setup::start(1);
    let _first = held(&setup, &["--permits", "2"], FOREVER);
    assert_eq!(run(&mut setup.lock(&["--permits", "2", "--try"], "true")).code, Some(0));
    let _second = start(&mut setup.lock(&["--permits", "2"], "echo $$ > second; while :; do sleep 0.05; done"));
    setup.written("second");

    let third = run(&mut setup.lock(&["--permits", "2", "--wait", "200ms"], "true"));

    assert!(third.code == Some(7) && third.err.contains("held by sh"), "{third:?}");
    assert_eq!(run(&mut setup.lock(&["--permits", "0"], "true")).code, Some(2));
}

/// Runs `quorate lock` as the first process of a container. It is also the only one that could reap orphans.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "second tier: needs unprivileged PID namespaces"]
fn lock_ends_as_pid_1_after_all_processes_of_the_command() {
    let setup = Setup::start(1);
    let script = "(trap 'sleep 0.5; echo > cleaned; exit' TERM; kill 1; while :; do sleep 0.05; done) & wait";
    let lock = setup.lock(&[], script);
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--pid", "--fork", "--kill-child"]).arg(lock.get_program()).args(lock.get_args());
    command.env("QUORATE_ENDPOINT", setup.ensemble.endpoint(1)).current_dir(setup.dir.path());

    let output = run(&mut command);

    assert_eq!(output.code, Some(143), "{output:?}");
    assert!(setup.file("cleaned").exists());
}

#[cfg(target_os = "linux")]
#[test]
fn lock_ends_although_sigchld_is_blocked() {
    let setup = Setup::start(1);
    let lock = setup.lock(&[], "exit 3");
    let mut command = Command::new("env");
    command.arg("--block-signal=CHLD").arg(lock.get_program()).args(lock.get_args());

    assert_eq!(run(command.env("QUORATE_ENDPOINT", setup.ensemble.endpoint(1))).code, Some(3));
}

#[cfg(target_os = "linux")]
#[test]
fn orphans_of_a_running_command_are_adopted_and_reaped() {
    let setup = Setup::start(1);
    let script = "(sleep 60 & echo $! > orphan); orphan=$(cat orphan); \
                  parent=$(cut -d ' ' -f 4 /proc/$orphan/stat); kill $orphan; \
                  while [ -e /proc/$orphan ]; do sleep 0.05; done; [ $parent = $PPID ]";

    assert_eq!(run(&mut setup.lock(&[], script)).code, Some(0));
}

#[cfg(target_os = "linux")]
#[test]
fn command_that_a_prompt_has_stopped_is_reported_and_can_be_interrupted() {
    let setup = Setup::start(1);
    // Like ssh, the child uses the terminal again while it handles the signal.
    let script = "(trap 'while kill -0 $$; do sleep 0.05; done; stty echo < /dev/tty; echo > cleaned; exit' TERM; \
                  cut -d ' ' -f 4 /proc/$PPID/stat > holder; head -n 1 /dev/tty) & wait";
    let mut command = Command::new("script");
    command.args(["-qec", r#""$Q" lock job -- sh -c "$SCRIPT""#, "/dev/null"]).stdin(std::process::Stdio::piped());
    command.env("Q", quorate([""]).get_program()).env("SCRIPT", script).env("SHELL", "/bin/sh");
    let mut terminal = start(command.env("QUORATE_ENDPOINT", setup.ensemble.endpoint(1)).current_dir(setup.dir.path()));

    terminal.out("the command is stopped because it used the terminal");
    let holder = Pid::from_raw(setup.written("holder").trim().parse().unwrap()).unwrap();
    rustix::process::kill_process(holder, Signal::TERM).unwrap();

    assert_eq!(terminal.end().code, Some(143));
    assert!(setup.file("cleaned").exists());
}

#[cfg(target_os = "linux")]
#[test]
fn exit_code_is_reported_although_sigchld_is_ignored() {
    let setup = Setup::start(1);
    let lock = setup.lock(&[], "exit 3");
    let mut command = Command::new("env");
    command.arg("--ignore-signal=CHLD").arg(lock.get_program()).args(lock.get_args());

    assert_eq!(run(command.env("QUORATE_ENDPOINT", setup.ensemble.endpoint(1))).code, Some(3));
}

#[cfg(target_os = "linux")]
#[test]
fn editor_succeeds_although_sigchld_is_ignored() {
    let setup = Setup::start(1);
    let mut command = Command::new("env");
    command.arg("--ignore-signal=CHLD").arg(quorate([""]).get_program()).args(["access", "edit"]);

    let output = run(command.env("VISUAL", "true").env("QUORATE_ENDPOINT", setup.ensemble.endpoint(1)));

    assert_eq!(output.code, Some(0), "{output:?}");
}

/// A step in a process group of its own, and an orphan in another. Both time out if a test fails.
#[cfg(target_os = "linux")]
const STEPS: &str = "(timeout 100 sh -c 'echo $$ > orphan; exec sleep 100' &); echo $PPID > watchdog; \
                     timeout 100 sh -c 'echo $$ > pid; exec sleep 100'; echo finished";

#[cfg(target_os = "linux")]
#[test]
fn steps_in_other_process_groups_exit_before_the_release() {
    let setup = Setup::start(1);
    let (holder, step) = held(&setup, &[], STEPS);
    let orphan = setup.written("orphan");

    holder.signal(Signal::TERM);

    assert_eq!(run(&mut setup.lock(&[], "true")).code, Some(0));
    assert!(is_gone(&step) && is_gone(&orphan));
    assert_eq!(holder.end().code, Some(143));
}

#[cfg(target_os = "linux")]
#[test]
fn steps_in_other_process_groups_are_killed_with_the_watchdog() {
    let setup = Setup::start(1);
    let (holder, step) = held(&setup, &[], STEPS);
    let orphan = setup.written("orphan");

    let watchdog = Pid::from_raw(setup.written("watchdog").trim().parse().unwrap()).unwrap();
    rustix::process::kill_process(watchdog, Signal::KILL).unwrap();

    assert_eq!(run(&mut setup.lock(&[], "true")).code, Some(0));
    assert!(is_gone(&step) && is_gone(&orphan));
    assert_eq!(holder.end().code, Some(137));
}

#[cfg(target_os = "linux")]
#[test]
fn processes_that_outlive_the_command_are_stopped_unless_they_have_left_its_session() {
    let setup = Setup::start(1);
    let script = "exec > /dev/null 2>&1; sleep 100 & echo $! > background; \
                  timeout 100 sh -c 'trap \"\" TERM; echo $$ > stubborn; exec sleep 100' & \
                  setsid sh -c 'echo $$ > daemon; exec sleep 100' & \
                  until [ -s stubborn ] && [ -s daemon ]; do sleep 0.05; done; exit 3";

    let output = run(&mut setup.lock(&["--grace", "100ms"], script));

    let daemon = setup.written("daemon");
    assert!(!is_gone(&daemon));
    rustix::process::kill_process(Pid::from_raw(daemon.trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    assert!(is_gone(&setup.written("background")) && is_gone(&setup.written("stubborn")));
    assert!(output.code == Some(3) && output.err.contains("`setsid`"), "{output:?}");
}

#[test]
fn process_that_outlives_the_command_can_finish_within_the_grace_period() {
    let setup = Setup::start(1);
    let script = "(while kill -0 $$; do sleep 0.05; done; echo > flushed) > /dev/null 2>&1 &";

    let output = run(&mut setup.lock(&["--ttl", "60s", "--grace", "5s"], script));

    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(setup.file("flushed").exists());
}

#[test]
fn session_timeout_does_not_limit_the_grace_period_of_leftovers() {
    let setup = Setup::start(1);

    let output = run(&mut setup.lock(&["--ttl", "15s", "--grace", "60s"], "(sleep 3; echo > flushed) &"));

    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.err.contains("reduced the grace period to 2.5s"), "{output:?}");
    assert!(setup.file("flushed").exists());
}

#[test]
fn success_becomes_a_failure_if_leftovers_are_stopped() {
    let setup = Setup::start(1);

    let output = run(&mut setup.lock(&["--grace", "100ms"], "sleep 100 &"));

    assert_eq!(output.code, Some(15), "{output:?}");
    assert!(["`wait`", "--grace", "`setsid`"].iter().all(|remedy| output.err.contains(remedy)), "{output:?}");
}

#[test]
fn nested_command_receives_a_signal_once_although_it_outlasts_the_grace_period() {
    let setup = Setup::start(1);
    let program = "trap 'echo TERM >> signals' TERM; echo $$ > pid; until [ -e signals ]; do sleep 0.05; done; \
                   for step in 1 2 3 4 5 6 7 8 9 10; do sleep 0.1; done";
    let mut command = setup.lock(&["--grace", "100ms"], r#"exec "$Q" lock inner -- sh -c "$PROGRAM""#);
    let holder = start(command.env("Q", quorate([""]).get_program()).env("PROGRAM", program));
    setup.written("pid");

    holder.signal(Signal::TERM);

    assert_eq!(holder.end().code, Some(0));
    assert_eq!(setup.written("signals"), "TERM\n");
}

/// A shell leaves such a child to the program that it executes, as for `quorate lock ... > >(tee log)`.
#[cfg(target_os = "linux")]
#[test]
fn inherited_child_is_not_signalled() {
    for (victim, signal) in [("$(cut -d ' ' -f 4 /proc/$PPID/stat)", "TERM"), ("$PPID", "KILL")] {
        let setup = Setup::start(1);
        let lock = setup.lock(&[], &format!("sleep 0.2; kill -{signal} {victim}; exec sleep 100"));
        let mut command = Command::new("sh");
        command.args(["-c", r#"sleep 100 > /dev/null 2>&1 & echo $! > inherited; exec "$@""#, "sh"]);
        command.arg(lock.get_program()).args(lock.get_args()).current_dir(setup.dir.path());

        let output = run(command.env("QUORATE_ENDPOINT", setup.ensemble.endpoint(1)));

        let inherited = setup.written("inherited");
        assert!(output.code > Some(128) && !is_gone(&inherited), "{output:?}");
        rustix::process::kill_process(Pid::from_raw(inherited.trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    }
}
