//! `quorate lock`: runs a command while holding a lock.
//!
//! Three processes are involved. This one holds the lock and its session. The watchdog ([`watchdog`]) stops the command
//! before another client can acquire the lock, even if this process hangs or is killed. The third is the command
//! itself.

use std::{
    ffi::OsString,
    process::ExitCode,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use clap::Args;
use quorate::{Client, LostReason, SessionView};
use quorate_recipes::{Error, HolderInfo, LockGuard, Mutex, RwLock, Semaphore, inspect, lock::Lock as Request};
use rustix::process::Signal;
use tokio::{
    select,
    sync::watch,
    time::{MissedTickBehavior, interval},
};

use self::{
    command::{Guarded, Happening, Launch},
    moment::Moment,
    watchdog::OnLoss,
    wire::{Event, Instruction},
};
use crate::{
    commands::{inspect::failure, lock_key::LockKey},
    ensemble::{Ensemble, duration},
    exit::{Exit, Failure},
    output,
    signals::{LEAVING_MAX, Signals},
};

mod command;
mod descendants;
mod moment;
mod processes;
mod watchdog;
mod wire;

pub(crate) use watchdog::Watchdog;

/// How often the lease deadline is sent to the watchdog.
const TELL_EVERY: Duration = Duration::from_millis(100);
/// How long to wait for the ensemble to confirm the release and the closing of the session.
const RELEASE_MAX: Duration = Duration::from_secs(5);
/// A grace period above this fraction of the session timeout would stop commands on any brief outage: the client fails
/// over from an unresponsive member after two thirds of the timeout, and the lease expires a tenth before it.
const GRACE_SHARE: u32 = 6;
/// Why no lock is granted directly after a restore or recovery.
const LEASE_WAIT: &str =
    "the ensemble was just restored or recovered, and grants no locks until the leases from before have run out";
/// Signals that are passed on to the command.
const PASSED_ON: [Signal; 6] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Run a command while holding a distributed lock
///
/// If the lock is about to be lost, the command is stopped before another client can acquire it: it receives SIGTERM,
/// then SIGKILL after the grace period. So do the processes that it has started, also if they outlive it, unless they have left
/// its session. The command runs without a shell, in its own process group.
///
/// Its environment contains QUORATE_LOCK_NAME, QUORATE_LOCK_PATH, QUORATE_SESSION_ID, QUORATE_LOCK_TOKEN (the fencing
/// token, which increases with every holder) and QUORATE_LOCK_DEADLINE_UNIX_MS (the time until which the lock was
/// guaranteed when the command started).
///
/// Exits with the command's exit code, 7 if the lock was not acquired, or 8 if it was lost. If processes that outlived
/// the command had to be stopped, 15 replaces an exit code of 0.
#[derive(Args, Debug)]
pub(crate) struct Lock {
    /// Path of the lock; a name without a leading slash means /locks/NAME
    name: String,

    #[command(flatten)]
    key: LockKey,

    /// Hold a read-write lock for reading, together with other readers
    #[arg(long, group = "kind")]
    read: bool,

    /// Hold a read-write lock for writing
    #[arg(long, group = "kind")]
    write: bool,

    /// Hold one permit of a semaphore, so that at most N commands run at the same time; all must pass the same N, and a
    /// command without this option does not count
    #[arg(long, group = "kind", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    permits: Option<u32>,

    /// Fail if the lock is not acquired within this time
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "try_once")]
    wait: Option<Duration>,

    /// Fail immediately instead of waiting for the lock; this prevents only overlaps, so one crontab line on three
    /// hosts can still run a short command three times
    #[arg(long = "try")]
    try_once: bool,

    /// Session timeout: how long the lock stays held if this process dies or loses its connection
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
    ttl: Duration,

    /// What to do with the command when the lock is lost
    #[arg(long, value_enum, value_name = "ACTION", default_value = "term")]
    on_loss: OnLoss,

    /// Grace period between SIGTERM and SIGKILL, and for processes that outlive the command; if the lock is lost, at
    /// most a sixth of the session timeout
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    grace: Duration,

    #[command(flatten)]
    ensemble: Ensemble,

    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// How the command exited.
struct Outcome {
    code: u8,
    /// Why it could not be started.
    not_started: Option<String>,
    /// Whether it was stopped because the lock was lost.
    stopped: bool,
    /// Whether processes that outlived it had to be stopped.
    has_stopped_leftovers: bool,
    /// Why the lock is lost, if that is known.
    lost: Option<LostReason>,
}

impl Lock {
    pub(crate) async fn run(mut self) -> Result<ExitCode, Failure> {
        self.name = self.key.resolve(&self.name);
        // Handle SIGTSTP too: a suspended holder would lose the lock, and the watchdog would stop the command.
        let mut signals = Signals::listen(PASSED_ON.into_iter().chain([Signal::TSTP]))?;
        let name = format!("quorate lock {}", self.name);
        // If this process is killed, the command may run until the lease deadline, so the session must last as long.
        let configure = |builder: quorate::ClientBuilder| {
            builder.session_timeout(self.ttl).client_name(&name).crash_detection(false)
        };
        let connected = self.ensemble.client(&configure);
        let client = unless_interrupted(&mut signals, connected).await?;
        let outcome = self.hold(&client, &mut signals).await;
        // If closing fails, the session expires.
        let within = if outcome.as_ref().is_err_and(Failure::is_interrupted) { LEAVING_MAX } else { RELEASE_MAX };
        unless_interrupted(&mut signals, async { Ok(client.close(within).await) }).await?.ok();
        outcome
    }

    async fn hold(&self, client: &Client, signals: &mut Signals) -> Result<ExitCode, Failure> {
        let guard = unless_interrupted(signals, self.acquire(client)).await?;
        let outcome = self.supervise(&guard, signals).await;
        let released = tokio::time::timeout(RELEASE_MAX, guard.release());
        let released = match unless_interrupted(signals, async { Ok(released.await) }).await? {
            Ok(released) => released,
            Err(_) => {
                Err(Error::Client(quorate::Error::Timeout { op: "release", after: RELEASE_MAX, ambiguous: false }))
            }
        };
        let outcome = outcome?;
        if let Some(message) = outcome.not_started {
            output::message(format_args!("error: {message}"));
        } else if outcome.stopped {
            let why = outcome.lost.map_or_else(
                || "the ensemble did not renew the session's lease in time".to_owned(),
                |why| why.to_string(),
            );
            return Err(Failure::new(
                Exit::Lost,
                format_args!(
                    "lock {} was lost while the command was running: {why}; \
                     check what the command completed before you run it again",
                    self.name
                ),
            ));
        }
        match released {
            Err(Error::Lost { reason, .. }) if self.on_loss != OnLoss::Ignore => {
                let lost = format_args!(
                    "lock {} was lost before the command exited: {reason}; \
                     another holder may have run at the same time, so check the command's results",
                    self.name
                )
                .to_string();
                return Err(Failure::new(Exit::Lost, lost));
            }
            Err(error) => {
                let cause = if let quorate_recipes::Error::Client(error) = &error {
                    error.summary()
                } else {
                    error.to_string()
                };
                output::message(format_args!(
                    "failed to release lock {}: {cause}; it will be released when the session closes or expires",
                    self.name
                ));
            }
            Ok(()) => {}
        }
        if outcome.has_stopped_leftovers {
            let unfinished = Failure::new(
                Exit::Unfinished,
                format_args!(
                    "stopped the processes that the command left running under lock {}, so their work may be incomplete",
                    self.name
                ),
            )
            .next("add `wait` to the script, pass a longer --grace, or start a daemon with `setsid`");
            if outcome.code == 0 {
                return Err(unfinished);
            }
            output::message(unfinished.line());
        }
        Ok(ExitCode::from(outcome.code))
    }

    fn path(&self) -> String {
        if self.name.starts_with('/') { self.name.clone() } else { format!("/locks/{}", self.name) }
    }

    async fn acquire(&self, client: &Client) -> Result<LockGuard, Failure> {
        let path = self.path();
        if let Some(limit) = self.permits {
            self.wait_for(client, Semaphore::new(client, path, limit as usize).map_err(failure)?.acquire(1)).await
        } else if self.read {
            self.wait_for(client, RwLock::new(client, path).map_err(failure)?.read()).await
        } else if self.write {
            self.wait_for(client, RwLock::new(client, path).map_err(failure)?.write()).await.map(LockGuard::from)
        } else {
            self.wait_for(client, Mutex::new(client, path).map_err(failure)?.lock()).await
        }
    }

    async fn wait_for<G: Send + 'static>(&self, client: &Client, request: Request<G>) -> Result<G, Failure> {
        let program = self.command[0].to_string_lossy().into_owned();
        let (position, ahead) = watch::channel(0);
        let lock = request.data(HolderInfo::current().task(program));
        let lock = lock.on_position(move |ahead| {
            position.send_replace(ahead);
        });
        let lock = async {
            match self.wait.or(self.try_once.then_some(Duration::ZERO)) {
                Some(wait) => lock.try_for(wait).await,
                None => lock.await.map(Some),
            }
        };
        if !self.try_once && client.session().is_some_and(|session| session.is_in_lease_wait()) {
            output::message(format_args!("waiting for {}: {LEASE_WAIT}", self.name));
        }
        let acquired = select! {
            biased;
            acquired = lock => acquired,
            never = self.tell_position(client, ahead) => match never {},
        };
        let cause = match acquired {
            Ok(Some(guard)) => return Ok(guard),
            Ok(None) => {
                self.holder(client).await.map_or_else(String::new, |holder| format!(": held by {}", describe(&holder)))
            }
            Err(Error::LeaseWait { .. }) => format!(": {LEASE_WAIT}"),
            Err(Error::Client(quorate::Error::Timeout { .. })) if self.wait.is_some_and(|wait| !wait.is_zero()) => {
                ": the ensemble is unavailable or too slow".to_owned()
            }
            Err(error) => return Err(failure(error)),
        };
        let (within, step) = match self.wait {
            Some(wait) => (format!(" within {wait:?}"), "pass a longer --wait"),
            None => (String::new(), "pass --wait instead of --try"),
        };
        Err(Failure::new(
            Exit::NotAcquired,
            format_args!("lock {} was not acquired{within}{cause}; retry later, or {step}", self.name),
        ))
    }

    /// The oldest holder, if there is one and it can be read.
    async fn holder(&self, client: &Client) -> Option<quorate_recipes::Participant> {
        if self.permits.is_some() {
            return Some(inspect::read(client, &self.path()).await.ok()??.entries.into_iter().next()?.participant);
        }
        // A mutex sees the contenders of a read-write lock too, and reads only the first.
        Mutex::new(client, self.path()).ok()?.holder().await.ok()?
    }

    /// Prints the position in the wait queue and the current holder whenever the position changes.
    async fn tell_position(&self, client: &Client, mut ahead: watch::Receiver<usize>) -> std::convert::Infallible {
        while ahead.changed().await.is_ok() {
            let position = *ahead.borrow_and_update();
            if position == 0 {
                continue;
            }
            let holder = self.holder(client).await;
            let held = holder.map_or_else(String::new, |holder| format!(", held by {}", describe(&holder)));
            output::message(format_args!("waiting for {}: {position} ahead in the queue{held}", self.name));
        }
        std::future::pending().await
    }

    async fn supervise(&self, guard: &LockGuard, signals: &mut Signals) -> Result<Outcome, Failure> {
        let program = &self.command[0];
        let not_started = |error: std::io::Error| {
            Failure::new(
                Exit::Refused,
                format_args!("cannot start the watchdog process for {}: {error}", program.display()),
            )
            .next(format!(
                "check that TMPDIR ({}) is writable and a short path, and check the process limit (`ulimit -u`)",
                std::env::temp_dir().display()
            ))
        };
        let failed = |error: std::io::Error| {
            Failure::new(
                Exit::Refused,
                format_args!("cannot wait for the watchdog process of {}: {error}", program.display()),
            )
            .next("check whether the command is still running before you run it again")
        };
        let session = guard.session();
        let mut until = held_until(session);
        let mut running = Guarded::start(self.launch(guard), until).await.map_err(not_started)?;
        let mut outcome =
            Outcome { code: 0, not_started: None, stopped: false, has_stopped_leftovers: false, lost: None };

        let lost = guard.lost();
        tokio::pin!(lost);
        let mut tell = interval(TELL_EVERY);
        tell.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            select! {
                biased;
                happening = running.next() => match happening.map_err(failed)? {
                    Happening::Ended(code) => return Ok(Outcome { code, ..outcome }),
                    Happening::Event(Event::Started(_)) => {}
                    Happening::Event(Event::NotStarted(message)) => outcome.not_started = Some(message),
                    Happening::Event(Event::Suspended) => output::message(format_args!(
                        "the command is stopped because it used the terminal, as a prompt does, and lock {} is still \
                         held; press Ctrl-C, and run it without prompts",
                        self.name
                    )),
                    Happening::Event(Event::LeftoversTerminated) => outcome.has_stopped_leftovers = true,
                    Happening::Event(event @ (Event::Terminated | Event::Killed)) => {
                        outcome.stopped = true;
                        let signal = if event == Event::Killed { "SIGKILL" } else { "SIGTERM" };
                        output::message(format_args!("lock {} is no longer guaranteed; sent {signal} to the command", self.name));
                    }
                },
                reason = &mut lost, if outcome.lost.is_none() => {
                    outcome.lost = Some(reason);
                    output::message(format_args!("lost lock {}: {reason}", self.name));
                    running.tell(Instruction::Lost).await;
                }
                signal = signals.next() => match signal {
                    Signal::TSTP => output::message("ignoring SIGTSTP: suspending this process would lose the lock"),
                    signal => running.tell(Instruction::Signal(signal.as_raw())).await,
                },
                _ = tell.tick(), if outcome.lost.is_none() => {
                    let now_until = held_until(session);
                    if now_until > until {
                        until = now_until;
                        running.tell(Instruction::HeldUntil(until)).await;
                    }
                }
            }
        }
    }

    fn launch(&self, guard: &LockGuard) -> Launch {
        let session = guard.session();
        let timeout = session.negotiated_timeout();
        let deadline = (SystemTime::now() + session.lease_remaining()).duration_since(UNIX_EPOCH).unwrap_or_default();
        let grace = self.grace.min(timeout / GRACE_SHARE);
        if grace < self.grace {
            output::message(format_args!(
                "reduced the grace period to {grace:?}, a sixth of the session timeout of {timeout:?}, for a lost lock"
            ));
        }
        Launch {
            command: self.command.clone(),
            env: [
                ("QUORATE_LOCK_NAME", self.name.clone().into()),
                ("QUORATE_LOCK_PATH", self.path().into()),
                ("QUORATE_LOCK_TOKEN", guard.token().to_string().into()),
                ("QUORATE_SESSION_ID", session.id().to_string().into()),
                ("QUORATE_LOCK_DEADLINE_UNIX_MS", deadline.as_millis().to_string().into()),
            ]
            .into_iter()
            .chain(self.ensemble.environment())
            .collect(),
            grace,
            held_grace: self.grace,
            on_loss: self.on_loss,
        }
    }
}

/// The lease deadline. The clock is read first, so a pause in between makes the result too early and never too late.
fn held_until(session: &SessionView) -> Moment {
    let now = Moment::now();
    now + session.lease_remaining()
}

/// Runs `work` while no command is running. A terminating signal interrupts it; other signals are ignored.
async fn unless_interrupted<T>(
    signals: &mut Signals,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let told = async {
        loop {
            match signals.next().await {
                Signal::USR1 | Signal::USR2 | Signal::TSTP => {}
                signal => return signal,
            }
        }
    };
    select! {
        biased;
        done = work => done,
        signal = told => Err(Failure::interrupted(signal)),
    }
}

/// Describes a holder from the metadata that it published.
fn describe(holder: &quorate_recipes::Participant) -> String {
    let token = holder.token;
    let Some(info) = holder.info() else { return format!("an unknown client (token {token})") };
    let task = info.task.or(info.service).unwrap_or_else(|| "an unknown client".into());
    let pid = info.pid.map_or_else(String::new, |pid| format!(", pid {pid}"));
    let host = info.host.map_or_else(String::new, |host| format!(" on {host}"));
    format!("{task}{pid}{host} (token {token})")
}
