//! Times a workload, and reports it to scripts/width.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use rustix::time::{ClockId, clock_gettime};

/// Calls `step` from concurrent callers, with a new number each time. Each call counts as `items` items.
pub async fn repeat(callers: usize, items: usize, step: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
    let calls = AtomicUsize::new(0);
    let run_for = async |duration| {
        let started = Instant::now();
        let caller = async |_| {
            while started.elapsed() < duration {
                step(calls.fetch_add(1, Ordering::Relaxed)).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..callers).map(caller)).await?;
        anyhow::Ok(started.elapsed())
    };
    let duration = Duration::from_millis(variable("DURATION_MS")?.parse()?);
    run_for(duration / 2).await?;
    let warm_up_calls = calls.load(Ordering::Relaxed);

    let measurement = Measurement::start()?;
    let elapsed = run_for(duration).await?;
    measurement.stop((calls.load(Ordering::Relaxed) - warm_up_calls) * items, elapsed)
}

/// Requests single changes. `shown` waits until the view has the change with the given number.
pub async fn changes(mut shown: impl AsyncFnMut(usize) -> Result<()>) -> Result<()> {
    let count = variable("WIDTH_CHANGES")?.parse()?;
    let pause = Duration::from_millis(variable("WIDTH_PAUSE_MS")?.parse()?);
    let mut elapsed = Duration::ZERO;
    tokio::time::sleep(pause).await;
    let measurement = Measurement::start()?;
    for number in 1..=count {
        let started = Instant::now();
        println!("change {number}");
        shown(number).await?;
        elapsed += started.elapsed();
        tokio::time::sleep(pause).await;
    }
    measurement.stop(count, elapsed)
}

pub fn variable(name: &str) -> Result<String> {
    std::env::var(name).with_context(|| format!("cannot read {name}"))
}

struct Measurement {
    cpu_at_start: Duration,
}

impl Measurement {
    fn start() -> Result<Self> {
        report("start")?;
        Ok(Self { cpu_at_start: cpu_time()? })
    }

    fn stop(self, items: usize, elapsed: Duration) -> Result<()> {
        let cpu = cpu_time()? - self.cpu_at_start;
        report(&format!("stop {items} {} {}", elapsed.as_secs_f64(), cpu.as_secs_f64()))
    }
}

fn report(line: &str) -> Result<()> {
    println!("{line}");
    ensure!(std::io::stdin().read_line(&mut String::new())? > 0, "scripts/width has exited");
    Ok(())
}

fn cpu_time() -> Result<Duration> {
    Ok(clock_gettime(ClockId::ProcessCPUTime).try_into()?)
}
