//! An in-process ensemble: the sidecar's test kit, behind the same interface as real processes.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use quorate_sidecar::testing::{TestEnsemble, TestEnsembleBuilder};
use tokio::{runtime, time::timeout};

use crate::{cluster::SCENARIO_MAX, ensemble::Ensemble};

/// An ensemble of the test kit, and the ids of its running members.
#[derive(Debug)]
pub struct Local {
    kit: TestEnsemble,
    running: Vec<u8>,
    /// The pause that each workload client makes after a request.
    pub rest: Duration,
    tick: Duration,
    election_timeout: Duration,
}

/// Starts three members in this process, waits until all are ready, and runs a scenario on them.
///
/// # Panics
/// Panics if the scenario fails or times out.
pub fn in_process(scenario: impl AsyncFnOnce(&mut Local) -> Result<()>) {
    in_process_with(|as_it_is| as_it_is, scenario);
}

/// Like [`in_process`], but `change` customizes the ensemble.
///
/// # Panics
/// Panics if the scenario fails or times out.
pub fn in_process_with(
    change: impl FnOnce(TestEnsembleBuilder) -> TestEnsembleBuilder,
    scenario: impl AsyncFnOnce(&mut Local) -> Result<()>,
) {
    let runtime = runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let outcome = runtime.block_on(async {
        let mut local = Local::with(change).await?;
        let scenario = timeout(SCENARIO_MAX, scenario(&mut local));
        scenario.await.unwrap_or_else(|_| Err(anyhow!("the scenario timed out after {SCENARIO_MAX:?}")))
    });
    if let Err(error) = outcome {
        panic!("{error:#}");
    }
}

impl Local {
    /// Starts an ensemble, and waits until all members are ready.
    pub async fn new(members: u8) -> Result<Self> {
        Self::with(|builder| builder.members(members)).await
    }

    /// Like [`Self::new`], but `change` customizes the ensemble.
    pub async fn with(change: impl FnOnce(TestEnsembleBuilder) -> TestEnsembleBuilder) -> Result<Self> {
        let tick = Duration::from_millis(500);
        let election_timeout = Duration::from_millis(600);
        let builder = TestEnsemble::builder().members(3).tick(tick).election_timeout(election_timeout);
        let kit = change(builder).start().await?;
        let running = kit.members().chain(kit.observers()).collect();
        Ok(Self { kit, running, rest: Duration::ZERO, tick, election_timeout })
    }

    /// The underlying test kit.
    pub fn kit(&mut self) -> &mut TestEnsemble {
        &mut self.kit
    }

    fn forget(&mut self, id: u8) -> Result<()> {
        let place = self.running.iter().position(|running| *running == id);
        self.running.remove(place.with_context(|| format!("member {id} is not running"))?);
        Ok(())
    }
}

impl Ensemble for Local {
    fn ids(&self) -> Vec<u8> {
        self.kit.members().chain(self.kit.observers()).collect()
    }

    /// The endpoints of the observers if there are any, and otherwise those of the members.
    fn endpoints(&self) -> Vec<String> {
        let observers: Vec<_> = self.kit.observers().map(|id| self.endpoint(id)).collect();
        if observers.is_empty() { self.kit.endpoints() } else { observers }
    }

    fn rest(&self) -> Duration {
        self.rest
    }

    fn running(&self) -> Vec<u8> {
        self.running.clone()
    }

    fn endpoint(&self, id: u8) -> String {
        self.kit.endpoint(id)
    }

    fn admin_address(&self, id: u8) -> SocketAddr {
        let address = self.kit.settings(id).listeners.admin_addr.as_ref().expect("the kit opens this port");
        address.to_string().parse().expect("the kit gives addresses, not names")
    }

    fn tick(&self) -> Duration {
        self.tick
    }

    fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    async fn start(&mut self, id: u8) -> Result<()> {
        ensure!(!self.running.contains(&id), "member {id} is already running");
        self.kit.restart(id).await?;
        self.running.push(id);
        self.running.sort_unstable();
        Ok(())
    }

    async fn kill(&mut self, id: u8) -> Result<()> {
        self.forget(id)?;
        self.kit.kill(id);
        Ok(())
    }

    async fn stop(&mut self, id: u8) -> Result<()> {
        self.forget(id)?;
        Ok(self.kit.stop(id).await?)
    }

    async fn wipe(&mut self, id: u8) -> Result<()> {
        Ok(self.kit.wipe(id)?)
    }

    async fn pause(&mut self, id: u8) -> Result<()> {
        Ok(self.kit.pause(id).await?)
    }

    async fn resume(&mut self, id: u8) -> Result<()> {
        Ok(self.kit.resume(id)?)
    }

    async fn cut_off(&mut self, id: u8) -> Result<()> {
        Ok(self.kit.cut_off(id)?)
    }

    async fn heal(&mut self, id: u8) -> Result<()> {
        Ok(self.kit.reconnect(id)?)
    }

    fn check_alive(&mut self, id: u8) -> Result<()> {
        // The test kit itself reports a member that fails, when its thread exits.
        ensure!(self.running.contains(&id), "member {id} is not running");
        Ok(())
    }
}
