//! Contenders on the sidecars' Unix sockets, which are killed and disconnected while the sidecars fail.
//!
//! The lock is never granted while a previous holder is running and within its lease. Without faults, it passes from a
//! killed holder to the next one long before the session timeout.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use quorate::Client;
use quorate_integration::{ensemble::Ensemble, eventually::SOON};
use tokio::{
    runtime,
    time::{Instant, sleep},
};

use crate::{
    machine::{self, End, Process},
    members::{Members, socket},
    plan::Plan,
    poll::poll,
    trouble::Trouble,
    verdict::{self, Report},
};

/// Short, because a kill that is not detected stops the grants for this long.
const SESSION_TICKS: u32 = 4;

/// The last grant, and the number of grants.
#[derive(Default)]
struct Lock {
    /// The holder, and the end of the last lease that it has seen. Only a release withdraws that.
    holder: Option<(Process, Instant)>,
    grants: u64,
}

#[derive(Clone)]
struct Contenders {
    plan: Plan,
    fallback: Vec<String>,
    lock: Arc<Mutex<Lock>>,
}

pub(crate) async fn run(plan: &Plan, mut members: Members) -> Result<Report> {
    // The first client starts the SDK's shared threads, which must not be killed.
    let _first = Client::builder(members.endpoints()).await?;
    let contenders = Contenders { plan: plan.clone(), fallback: members.endpoints(), lock: Arc::default() };
    let sidecars = members.ids();
    let mut random = machine::random();
    let start = |random: &mut fastrand::Rng| {
        contenders.start(sidecars[random.usize(..sidecars.len())], random.bool(), random.u32(1..6))
    };
    let mut processes = [(); 3].map(|()| start(&mut random));
    let disturb = async {
        loop {
            sleep(plan.rest.mul_f64(0.1 + random.f64() * 2.0)).await;
            let process = &mut processes[random.usize(..3)];
            if random.bool() {
                machine::disconnect(*process);
            } else {
                machine::end(std::mem::replace(process, start(&mut random)), End::Killed);
            }
        }
    };
    tokio::select! {
        biased;
        causes = Trouble::new(plan).run(&mut members, None) => drop(causes?),
        () = disturb => {}
    }
    processes.into_iter().for_each(|process| machine::end(process, End::Killed));

    contenders.check_prompt_handover(*sidecars.last().expect("there is a sidecar")).await?;
    let grants = contenders.lock().grants;
    Ok(Report { requests: 0, grants, terms: members.converged().await?.term })
}

impl Contenders {
    fn lock(&self) -> MutexGuard<'_, Lock> {
        self.lock.lock().expect("a panic ends the run")
    }

    /// Starts a process that holds the lock for `rests` pauses at a time.
    fn start(&self, sidecar: u8, has_fallback: bool, rests: u32) -> Process {
        let this = self.clone();
        machine::start(self.plan.clients_host().into(), "contender", move || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be built");
            let client = Client::builder(format!("unix:{}", socket(sidecar)))
                .fallback(if has_fallback { &this.fallback[..] } else { &[] })
                .session_timeout(this.plan.tick * SESSION_TICKS)
                // A delay would hide a wrong expiry from a client that reconnects in time.
                .crash_delay(Duration::ZERO)
                .runtime(runtime.handle().clone());
            verdict::require(runtime.block_on(async { this.contend(client.build()?, rests).await }));
        })
    }

    async fn contend(&self, client: Client, rests: u32) -> Result<()> {
        let me = machine::this_process();
        let mutex = quorate_recipes::Mutex::new(&client, "/crashes")?;
        loop {
            let Ok(guard) = mutex.lock().await else {
                sleep(self.plan.rest).await;
                continue;
            };
            let mut held_for = 0;
            while held_for < rests && guard.is_held() {
                self.record_hold(me, guard.session().lease_remaining(), held_for == 0)?;
                sleep(self.plan.rest).await;
                held_for += 1;
            }
            if guard.is_held() {
                self.lock().holder = None;
            }
            _ = guard.release().await;
        }
    }

    fn record_hold(&self, me: Process, lease: Duration, is_new: bool) -> Result<()> {
        let mut lock = self.lock();
        let previous = lock.holder.replace((me, Instant::now() + lease)).filter(|_| is_new);
        if let Some((_, until)) = previous.filter(|(process, _)| machine::is_alive(*process)) {
            let left = until.saturating_duration_since(Instant::now());
            ensure!(left.is_zero(), "the lock was granted while a running holder had a lease for another {left:?}");
        }
        lock.grants += u64::from(is_new);
        Ok(())
    }

    async fn check_prompt_handover(&self, sidecar: u8) -> Result<()> {
        let timeout = self.plan.tick * SESSION_TICKS;
        let holds = async |process, within| {
            let probe = async || self.lock().holder.filter(|(holder, _)| *holder == process).context("another holder");
            poll("a contender holds the lock", within, probe).await
        };
        let first = self.start(sidecar, false, u32::MAX);
        holds(first, SOON * 5 + timeout * 2).await?;
        let second = self.start(sidecar, false, u32::MAX);
        machine::end(first, End::Killed);
        holds(second, timeout / 2).await.context("the exit of the holder was not detected")?;
        Ok(())
    }
}
