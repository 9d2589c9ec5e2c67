//! Repeatedly opens and closes sessions.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use tokio::task::JoinSet;

use crate::commands::bench::{
    Plan, gather,
    measure::{Live, Measured, Window},
    target::Target,
};
use crate::exit::Failure;

/// The delay after a failure to open a session.
const PAUSE: Duration = Duration::from_millis(5);

pub(in crate::commands::bench) async fn run(
    target: &Arc<Target>,
    plan: &Plan,
    live: &Arc<Live>,
) -> Result<Measured, Failure> {
    let window = Window::of(plan);
    let mut tasks = JoinSet::new();
    for at in 0..plan.sessions {
        let target = target.clone();
        let live = live.clone();
        tasks.spawn(async move {
            let mut measured = Measured::new();
            while Instant::now() < window.to {
                let since = Instant::now();
                match target.connect(at).await {
                    Ok(session) => {
                        session.close().await;
                        let now = Instant::now();
                        live.answered(now - since);
                        measured.answered(since, now, window);
                    }
                    Err(failure) => {
                        live.errors.fetch_add(1, Ordering::Relaxed);
                        measured.failed(failure.line());
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            }
            Ok(measured)
        });
    }
    gather(tasks, plan, window).await
}
