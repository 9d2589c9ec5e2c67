//! The load generator of scripts/locks for `Locks::run`. main.go describes its arguments and its output.
//!
//! Its times are those of a whole call. Sessions connect to the endpoints in turn, one endpoint each.
//! It must also build against the SDK and the recipes of earlier releases.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use quorate::Client;
use quorate_recipes::Locks;
use tokio::{
    task::{JoinSet, yield_now},
    time::{sleep, sleep_until},
};

/// Longer than any run, so that no caller finds the lock busy.
const WAIT: Duration = Duration::from_secs(3600);
const CLOSE_WITHIN: Duration = Duration::from_secs(10);
/// The unit of CPU times in /proc.
const TICK: Duration = Duration::from_millis(10);

/// What all callers share.
struct Load {
    from: Instant,
    to: Instant,
    is_hot: bool,
    mean_pause: Duration,
    is_held: AtomicBool,
    last_token: AtomicU64,
}

#[derive(Default)]
struct Times {
    /// The calls that finished in the measured period.
    measured: Vec<Duration>,
    /// Includes the calls that finished after it.
    slowest: Duration,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, endpoints, pids, warm_up, duration, keys, sessions, callers, pause] = &args[..] else {
        bail!("usage: load ENDPOINTS PIDS WARM_UP_MS DURATION_MS new|hot SESSIONS CALLERS PAUSE_MS")
    };
    let mut clients = Vec::new();
    let mut locks = Vec::new();
    for endpoint in endpoints.split(',').cycle().take(sessions.parse()?) {
        let client = Client::builder(endpoint).connect().await?;
        locks.push(Locks::new(&client, format!("/locks/run{}", std::process::id()))?.wait(WAIT));
        clients.push(client);
    }
    let duration = Duration::from_millis(duration.parse()?);
    let from = Instant::now() + Duration::from_millis(warm_up.parse()?);
    let load = Arc::new(Load {
        from,
        to: from + duration,
        is_hot: keys == "hot",
        mean_pause: Duration::from_millis(pause.parse()?),
        is_held: AtomicBool::new(false),
        last_token: AtomicU64::new(0),
    });
    let mut tasks = JoinSet::new();
    for (caller, locks) in locks.iter().cycle().take(callers.parse()?).enumerate() {
        tasks.spawn(call_repeatedly(load.clone(), locks.clone(), caller));
    }
    let (mut times, cpu) = tokio::try_join!(gather(tasks), cpu_during(&load, pids))?;
    for client in clients {
        // All calls have returned, so the figures do not depend on what was drained.
        let _drained = client.close(CLOSE_WITHIN).await?;
    }

    times.measured.sort_unstable();
    let calls = times.measured.len();
    let median = times.measured.get(calls / 2).context("no call finished in the measured period")?;
    println!(
        "{} {} {} {}",
        calls as f64 / duration.as_secs_f64(),
        median.as_micros(),
        times.slowest.as_micros(),
        cpu.as_micros() as f64 / calls as f64
    );
    Ok(())
}

async fn call_repeatedly(load: Arc<Load>, locks: Locks, caller: usize) -> Result<Times> {
    let mut times = Times::default();
    for key in 0_u64.. {
        if !load.mean_pause.is_zero() {
            sleep(load.mean_pause.mul_f64(-(1.0 - fastrand::f64()).ln())).await;
        }
        let start = Instant::now();
        if start >= load.to {
            break;
        }
        if load.is_hot {
            locks.run("hot", |lock| check_exclusion(load.clone(), lock.token().0)).await?;
        } else {
            locks.run(format!("{caller}-{key}"), |_| async { anyhow::Ok(()) }).await?;
        }
        let end = Instant::now();
        if end >= load.from {
            times.slowest = times.slowest.max(end - start);
        }
        if (load.from..load.to).contains(&end) {
            times.measured.push(end - start);
        }
    }
    Ok(times)
}

/// The work under the hot key. It yields, so that a second holder has a chance to run.
async fn check_exclusion(load: Arc<Load>, token: u64) -> Result<()> {
    ensure!(!load.is_held.swap(true, SeqCst), "two callers hold the lock");
    let last = load.last_token.swap(token, SeqCst);
    ensure!(token > last, "token {token} follows token {last}");
    yield_now().await;
    load.is_held.store(false, SeqCst);
    Ok(())
}

async fn gather(mut tasks: JoinSet<Result<Times>>) -> Result<Times> {
    let mut all = Times::default();
    while let Some(times) = tasks.join_next().await {
        let times = times??;
        all.measured.extend(times.measured);
        all.slowest = all.slowest.max(times.slowest);
    }
    Ok(all)
}

async fn cpu_during(load: &Load, pids: &str) -> Result<Duration> {
    sleep_until(load.from.into()).await;
    let before = cpu_time(pids)?;
    sleep_until(load.to.into()).await;
    Ok(cpu_time(pids)? - before)
}

/// Returns the user and system time of these processes and this one.
fn cpu_time(pids: &str) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for pid in pids.split(',').chain(["self"]) {
        let path = format!("/proc/{pid}/stat");
        let stat = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        let (_, fields) = stat.rsplit_once(')').with_context(|| format!("no process name in {path}"))?;
        for ticks in fields.split_whitespace().skip(11).take(2) {
            total += TICK * ticks.parse()?;
        }
    }
    Ok(total)
}
