//! Many callers compete for one recipe, and release it immediately. Latency is the time to acquire and release.

use std::{sync::Arc, time::Instant};

use quorate::Client;
use quorate_recipes::{Counter, Mutex, RwLock, Semaphore};
use tokio::task::JoinSet;

use super::keyed::client;
use crate::commands::bench::{
    Plan,
    measure::{Live, Measured, Window},
    op::broken,
    target::Target,
};
use crate::exit::Failure;

const PERMITS: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(in crate::commands::bench) enum Recipe {
    Mutex,
    Read,
    Semaphore,
    Counter,
}

pub(in crate::commands::bench) async fn run(
    target: &Arc<Target>,
    plan: &Plan,
    recipe: Recipe,
    live: &Arc<Live>,
) -> Result<Measured, Failure> {
    let sessions = target.connect_all(plan.sessions, &plan.folder).await?;
    let window = Window::of(plan);
    // Shared, because a histogram for each of thousands of callers would dominate the memory.
    let measured = Arc::new(std::sync::Mutex::new(Measured::new()));
    let mut callers = JoinSet::<quorate_recipes::Result<()>>::new();
    for session in &sessions {
        let client = client(session)?;
        let counter = Counter::new(client, &plan.folder).map_err(broken)?;
        for _ in 0..plan.in_flight {
            let client = client.clone();
            let counter = counter.clone();
            let live = live.clone();
            let measured = measured.clone();
            callers.spawn(async move {
                loop {
                    let since = Instant::now();
                    compete(recipe, &client, &counter).await?;
                    let now = Instant::now();
                    live.answered(now - since);
                    measured.lock().expect("recording does not panic").answered(since, now, window);
                }
            });
        }
    }
    let failed = tokio::time::timeout_at(window.to.into(), callers.join_next()).await;
    callers.shutdown().await;
    for session in sessions {
        session.close().await;
    }
    if let Ok(Some(result)) = failed {
        result.map_err(broken)?.map_err(broken)?;
    }
    Ok(std::mem::replace(&mut *measured.lock().expect("recording does not panic"), Measured::new()))
}

async fn compete(recipe: Recipe, client: &Client, counter: &Counter) -> quorate_recipes::Result<()> {
    let lock = match recipe {
        Recipe::Mutex => Mutex::new(client, counter.path())?.lock(),
        Recipe::Read => RwLock::new(client, counter.path())?.read(),
        Recipe::Semaphore => Semaphore::new(client, counter.path(), PERMITS)?.acquire(1),
        Recipe::Counter => return counter.increment().await.map(drop),
    };
    lock.await?.release().await
}
