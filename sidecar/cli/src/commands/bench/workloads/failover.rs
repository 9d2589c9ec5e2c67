//! Kills the leader while one writer per member keeps a write in flight. Latency is the time from the kill until the
//! first write that started after it completes.
//!
//! The members are not child processes, so two user-supplied commands kill and restart the leader.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{process::Command, task::JoinSet, time::timeout};

use crate::commands::bench::{
    Plan,
    measure::Measured,
    op::Op,
    target::{Protocol, Session, Target},
};
use crate::exit::{Exit, Failure};

/// The workload fails if no write succeeds within this time.
const WITHIN: Duration = Duration::from_secs(60);
/// The delay before a writer reconnects to a member that failed.
const PAUSE: Duration = Duration::from_millis(3);
/// The timeout of one attempt over the ZooKeeper protocol, whose client does not reconnect automatically.
const ATTEMPT: Duration = Duration::from_millis(250);
const POLL: Duration = Duration::from_millis(5);

/// The shell commands that kill and restart the leader.
#[derive(Debug)]
pub(in crate::commands::bench) struct Commands {
    /// Must print the time of the kill, in nanoseconds since the Unix epoch.
    pub(in crate::commands::bench) kill: String,
    /// Must return once all members are running again.
    pub(in crate::commands::bench) restart: String,
}

/// A write that was acknowledged.
struct Written {
    begun: Instant,
    done: Instant,
}

pub(in crate::commands::bench) async fn run(
    target: &Arc<Target>,
    plan: &Plan,
    rounds: usize,
    commands: &Commands,
    setter: &mut Session,
) -> Result<Measured, Failure> {
    let log: Arc<Mutex<Vec<Written>>> = Arc::default();
    // Dropping the set aborts the writers.
    let mut writers = JoinSet::new();
    for at in 0..target.servers.len() {
        let path = format!("{}/w{at}", plan.folder);
        setter.create(&path).await?;
        writers.spawn(write(target.clone(), at, path.into(), log.clone()));
    }
    let mut measured = Measured::new();
    for _ in 0..rounds {
        tokio::time::sleep(plan.warm_up).await;
        log.lock().clear();
        let without = kill(commands, &log).await;
        // Restart the killed member even if the measurement failed.
        said_by("--restart-cmd", &commands.restart).await?;
        let without = without?;
        measured.latency(without);
        measured.round(without);
    }
    Ok(measured)
}

/// How long writes were unavailable after the leader was killed.
async fn kill(commands: &Commands, log: &Mutex<Vec<Written>>) -> Result<Duration, Failure> {
    let killed = instant_of(&said_by("--kill-cmd", &commands.kill).await?)?;
    let late = |_late| {
        let how = format_args!(
            "no write succeeded within {WITHIN:?} after the leader was killed; \
             check that --kill-cmd leaves a majority of the servers running"
        );
        Failure::new(Exit::TimedOut, how)
    };
    Ok(timeout(WITHIN, first_after(killed, log)).await.map_err(late)? - killed)
}

/// Writes through one member in an endless loop, one write at a time.
async fn write(target: Arc<Target>, at: usize, path: Arc<str>, log: Arc<Mutex<Vec<Written>>>) {
    let mut session = None;
    loop {
        let begun = Instant::now();
        match attempt(&target, at, &mut session, &path).await {
            Ok(()) => log.lock().push(Written { begun, done: Instant::now() }),
            Err(_gone) => {
                session = None;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn attempt(target: &Target, at: usize, session: &mut Option<Session>, path: &Arc<str>) -> Result<(), Failure> {
    let work = async {
        let session = match session {
            Some(session) => session,
            None => session.insert(target.connect(at).await?),
        };
        session.call(Op::Set { path: path.clone(), data: Bytes::from_static(b"1") }).await
    };
    match target.protocol {
        // The client reconnects and retries automatically.
        Protocol::Grpc => work.await,
        Protocol::Zookeeper => timeout(ATTEMPT, work).await.map_err(|late| Failure::new(Exit::TimedOut, late))?,
    }
}

async fn first_after(killed: Instant, log: &Mutex<Vec<Written>>) -> Instant {
    loop {
        let first = log.lock().iter().filter(|written| written.begun >= killed).map(|written| written.done).min();
        if let Some(first) = first {
            return first;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Runs a shell command and returns its output. Fails unless it exits successfully.
async fn said_by(flag: &str, command: &str) -> Result<String, Failure> {
    let failed = |how: &dyn std::fmt::Display| {
        Failure::new(
            Exit::Refused,
            format_args!("{flag} `{command}` failed: {how}; run the command in a shell and correct it"),
        )
    };
    let output = Command::new("sh").arg("-c").arg(command).kill_on_drop(true).output().await;
    let output = output.map_err(|error| failed(&error))?;
    if !output.status.success() {
        return Err(failed(&format_args!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Parses the first word of `text` as nanoseconds since the Unix epoch.
fn instant_of(text: &str) -> Result<Instant, Failure> {
    let now = Instant::now();
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let said = text.split_ascii_whitespace().next().and_then(|word| word.parse().ok()).map(Duration::from_nanos);
    let ago = said.and_then(|said| since_1970.checked_sub(said));
    ago.and_then(|ago| now.checked_sub(ago)).ok_or_else(|| {
        let said = format_args!(
            "invalid output {text:?} from --kill-cmd: expected the time of the kill in nanoseconds since the Unix \
             epoch, as from `date +%s%N`, and not ahead of this host's clock"
        );
        Failure::new(Exit::Refused, said)
    })
}
