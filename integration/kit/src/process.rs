//! Starts and controls child processes, such as the `quorate` binary.
//!
//! `QUORATE_BINARY` selects another binary, such as a release build.

use std::{
    env,
    ffi::OsStr,
    fs::OpenOptions,
    io::{BufRead, BufReader, Read},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{LazyLock, OnceLock, mpsc},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::signal::unix::{SignalKind, signal};

pub use crate::cargo::example;
use crate::{
    cargo,
    wait::{PATIENCE, soon},
};

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

static BINARY: OnceLock<Result<PathBuf>> = OnceLock::new();

/// A process ignores SIGINT if a script starts it in the background, and SIGHUP under `nohup`. Its children inherit that.
/// Installing a handler here restores the default disposition in child processes.
static HEEDS_SIGNALS: LazyLock<()> = LazyLock::new(|| {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    for kind in [SignalKind::interrupt(), SignalKind::hangup()] {
        if ignored.is_some_and(|ignored| ignored & 1 << (kind.as_raw_value() - 1) != 0) {
            // Use a separate thread, because the test may be inside a runtime. The handler outlives thread and runtime.
            let listen = move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                let listening = async { signal(kind) };
                drop(runtime.block_on(listening).unwrap());
            };
            std::thread::spawn(listen).join().unwrap();
        }
    }
});

/// The binary under test. The first call builds it.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = env::var_os("QUORATE_BINARY") {
        return Ok(path.into());
    }
    BINARY.get_or_init(cargo::binary).as_ref().cloned().map_err(|error| anyhow!("{error:#}"))
}

/// Makes [`binary`] return `path` without a build. Cargo has already built the binary for the tests of its own package.
pub fn use_binary(path: &str) {
    BINARY.get_or_init(|| Ok(path.into()));
}

/// Builds a command for the binary under test, without the settings in this process's environment.
pub fn command() -> Result<Command> {
    Ok(unconfigured(binary()?))
}

/// Like [`command`], but the process ignores SIGXFSZ, so a write beyond its file size limit fails with an error.
pub fn ignoring_sigxfsz(arguments: Vec<String>) -> Result<Command> {
    let mut command = unconfigured("sh");
    command.args(["-c", r#"trap "" XFSZ; exec "$0" "$@""#]).arg(binary()?).args(arguments);
    Ok(command)
}

/// Builds a command that runs one ignored test of a test binary, with an empty environment and a pipe as stdin.
pub fn ignored_test(program: impl AsRef<OsStr>, name: &str) -> Command {
    let mut command = Command::new(program);
    command.args(["--exact", "--ignored", "--nocapture", name]).env_clear();
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    command
}

fn unconfigured(program: impl AsRef<OsStr>) -> Command {
    LazyLock::force(&HEEDS_SIGNALS);
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("QUORATE_") || text.starts_with("OTEL_") || text == "RUST_LOG" {
            command.env_remove(&name);
        }
    }
    command.stdin(Stdio::null());
    command
}

/// Runs a command to completion.
#[track_caller]
pub fn run(command: &mut Command) -> Finished {
    start(command).end()
}

/// Starts a command, and captures stdout and stderr.
pub fn start(command: &mut Command) -> Process {
    command.stdout(Stdio::piped());
    start_unread(command)
}

/// Starts a command, and captures only stderr.
pub fn start_unread(command: &mut Command) -> Process {
    start_uncaptured(command.stderr(Stdio::piped()))
}

/// Starts a command without redirecting its output.
pub fn start_uncaptured(command: &mut Command) -> Process {
    Process::spawn(command).unwrap()
}

/// A child process. It is killed with SIGKILL on drop, and its captured output can be read line by line.
#[derive(Debug)]
pub struct Process {
    child: Child,
    out: Lines,
    err: Lines,
}

impl Process {
    /// Starts a command, and appends its output to the file `log`.
    pub fn start(mut command: Command, log: &Path) -> Result<Self> {
        let open = || {
            let file = OpenOptions::new().create(true).append(true).open(log);
            file.with_context(|| format!("opening {}", log.display()))
        };
        command.stdout(open()?).stderr(open()?);
        Self::spawn(&mut command)
    }

    fn spawn(command: &mut Command) -> Result<Self> {
        let mut child = command.spawn().with_context(|| format!("starting {command:?}"))?;
        let out = Lines::of(child.stdout.take());
        let err = Lines::of(child.stderr.take());
        Ok(Self { child, out, err })
    }

    /// Waits for a line on stdout with this prefix, and returns the text after it.
    #[track_caller]
    pub fn out(&mut self, beginning: &str) -> String {
        let found = self.out.until(|line| line.strip_prefix(beginning));
        found.unwrap_or_else(|| panic!("no `{beginning}` on stdout: {:#?}, {:#?}", self.out.seen, self.err.now()))
    }

    /// Waits for a line on stderr with this prefix, and returns the text after it.
    #[track_caller]
    pub fn err(&mut self, beginning: &str) -> String {
        let found = self.err.until(|line| line.strip_prefix(beginning));
        found.unwrap_or_else(|| panic!("no `{beginning}` on stderr: {:#?}, {:#?}", self.err.seen, self.out.now()))
    }

    /// Like [`Self::err`], but also finds a line that an earlier wait has passed.
    #[track_caller]
    pub fn printed(&mut self, beginning: &str) -> String {
        let earlier = self.err.seen.iter().find_map(|line| line.trim_end_matches('\n').strip_prefix(beginning));
        match earlier {
            Some(found) => found.to_owned(),
            None => self.err(beginning),
        }
    }

    /// Waits for a log line that contains `event`.
    #[track_caller]
    pub fn logged(&mut self, event: &str) {
        let found = self.err.until(|line| line.contains(event).then_some(line));
        assert!(found.is_some(), "no `{event}` in the log: {:#?}", self.err.seen);
    }

    /// Makes writes beyond the first `bytes` bytes of any file fail, which simulates a failing disk.
    #[cfg(target_os = "linux")]
    pub fn limit_files(&self, bytes: u64) -> Result<()> {
        use rustix::process::{Resource, Rlimit, prlimit};

        let limit = Rlimit { current: Some(bytes), maximum: None };
        prlimit(Some(self.pid()), Resource::Fsize, limit).context("limiting the size of files")?;
        Ok(())
    }

    /// Always fails, because only Linux can change the limits of a running process.
    #[cfg(not(target_os = "linux"))]
    pub fn limit_files(&self, _bytes: u64) -> Result<()> {
        anyhow::bail!("the size of files can be limited on Linux only")
    }

    /// The process id, which stays available after the process has exited.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Like [`Self::id`], for system calls.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        self.child.try_wait().context("polling a process")
    }

    /// Whether the process has exited.
    pub fn has_ended(&mut self) -> bool {
        self.ended().unwrap().is_some()
    }

    /// Waits for the process to exit.
    #[track_caller]
    pub fn end(mut self) -> Finished {
        let deadline = Instant::now() + PATIENCE;
        while !self.has_ended() {
            let late = Instant::now() >= deadline;
            assert!(!late, "the process did not exit: {:#?}, {:#?}", self.out.now(), self.err.now());
            std::thread::park_timeout(EXIT_POLL_INTERVAL);
        }
        let status = self.child.wait().expect("the process is our child");
        Finished { code: status.code(), out: self.out.all(), err: self.err.all() }
    }

    /// Waits for the process to exit, without blocking the runtime. Its stdin stays open.
    pub async fn exited(&mut self) -> ExitStatus {
        let polling = async {
            while !self.has_ended() {
                tokio::time::sleep(EXIT_POLL_INTERVAL).await;
            }
        };
        soon("the exit", polling).await;
        self.child.wait().expect("the process is our child")
    }

    /// Closes the pipe to the process's stdin.
    pub fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub fn kill(self) {
        drop(self);
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) -> Result<()> {
        self.try_signal(Signal::TERM)
    }

    /// Sends SIGSTOP, and waits until all threads of the process have stopped.
    pub fn pause(&self) -> Result<()> {
        self.try_signal(Signal::STOP)?;
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.pid()), options).context("waiting for a process to stop")?;
        Ok(())
    }

    /// Sends SIGCONT.
    pub fn resume(&self) -> Result<()> {
        self.try_signal(Signal::CONT)
    }

    /// Sends a signal, and panics if that fails.
    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        self.try_signal(signal).unwrap();
    }

    fn try_signal(&self, signal: Signal) -> Result<()> {
        kill_process(self.pid(), signal).with_context(|| format!("sending {signal:?} to process {}", self.id()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // These calls fail only if the child has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The exit code and output of a command.
#[derive(Debug)]
pub struct Finished {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Finished {
    /// Asserts that the exit code is `code`, stdout is empty, and stderr contains `told`.
    #[track_caller]
    pub fn refused(&self, code: i32, told: &str) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert_eq!(self.out, "", "{self:?}");
        assert!(self.err.contains(told), "{self:?}");
    }
}

/// The lines of stdout or stderr, as they arrive.
#[derive(Debug)]
struct Lines {
    coming: mpsc::Receiver<String>,
    seen: Vec<String>,
}

impl Lines {
    fn of(output: Option<impl Read + Send + 'static>) -> Self {
        // The channel is unbounded, which is safe because a child runs for only about a minute.
        let (said, coming) = mpsc::channel();
        let Some(output) = output else { return Self { coming, seen: Vec::new() } };
        std::thread::spawn(move || {
            let mut output = BufReader::new(output);
            let mut line = String::new();
            // The last line may lack a newline.
            while output.read_line(&mut line).is_ok_and(|read| read > 0) && said.send(line.clone()).is_ok() {
                line.clear();
            }
        });
        Self { coming, seen: Vec::new() }
    }

    /// Reads lines until `find` returns a match. Returns `None` on timeout or at the end of the output.
    fn until(&mut self, find: impl Fn(&str) -> Option<&str>) -> Option<String> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.coming.recv_timeout(left).ok()?;
            self.seen.push(line.clone());
            if let Some(found) = find(line.trim_end_matches('\n')) {
                return Some(found.to_owned());
            }
        }
    }

    /// Returns the lines received so far.
    fn now(&mut self) -> &[String] {
        self.seen.extend(self.coming.try_iter());
        &self.seen
    }

    /// Returns all output. Blocks until the command has exited.
    fn all(&mut self) -> String {
        self.seen.extend(self.coming.iter());
        self.seen.concat()
    }
}
