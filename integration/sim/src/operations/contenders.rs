//! One contender of each team for every recipe that grants a hold. It checks that:
//!
//! - holds do not overlap, unless the operator has evicted one;
//! - that includes the requests that require a role;
//! - an evicted holder is never confirmed, and notices its loss within a bound;
//! - a release that succeeds has deleted the node;
//! - a job's run is not stopped by a failed health check;
//! - a wait with a time limit keeps it;
//! - every contender that has access is granted again.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::{pending, ready},
    sync::{Arc, Mutex as StdMutex, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use futures_util::FutureExt;
use quorate::Client;
use quorate_integration::{checkers::holds::Holds, eventually::SOON};
use quorate_recipes::{
    App, CancellationToken, Election, Hold, Instance, Job, Leadership, Mutex, Partition, Partitions, RwLock, Semaphore,
    app::{Check, Health, Running},
    election::{RoleError, Roles},
    inspect, job,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::info;

use super::teams::{OTHER, Teams, WEB};
use crate::{machine, plan::Recipe, poll::poll, verdict};

/// The capacity of the read-write lock and of the semaphore. A writer takes all units.
const UNITS: usize = 3;
/// How much later than its time limit a wait may fail.
const LATE_MAX: Duration = Duration::from_secs(1);

/// The number of grants of each contender.
type Grants = BTreeMap<(Recipe, &'static str), u64>;

/// The running contenders. Dropping this cancels them, which releases their locks in the background.
pub(super) struct Contenders {
    grants: Arc<StdMutex<Grants>>,
    _tasks: JoinSet<()>,
}

#[derive(Clone)]
struct Contender {
    recipe: Recipe,
    team: &'static str,
    client: Client,
    teams: Teams,
    holds: Holds,
    grants: Arc<StdMutex<Grants>>,
    health: Option<Health>,
}

impl Contenders {
    pub(super) fn start(teams: &Teams, recipes: &[Recipe], holds: &Holds) -> Self {
        let grants = Arc::<StdMutex<Grants>>::default();
        let mut tasks = JoinSet::new();
        let contender = |recipe, team, client: &Client| {
            grants.lock().expect("a panic ends the run").insert((recipe, team), 0);
            let client = client.clone();
            let teams = teams.clone();
            let holds = holds.clone();
            let grants = grants.clone();
            Contender { recipe, team, client, teams, holds, grants, health: None }
        };
        for &recipe in recipes {
            tasks.spawn(contender(recipe, OTHER, &teams.other).run(CancellationToken::new()));
        }
        let web = recipes.iter().map(|recipe| contender(*recipe, WEB, &teams.web)).collect();
        tasks.spawn(run_in_app(teams.clone(), web));
        Self { grants, _tasks: tasks }
    }

    /// Waits until each contender of these teams has been granted again. Returns the number of all grants.
    pub(super) async fn wait_for_grants(&self, teams: &[&str]) -> Result<u64> {
        let grants = || self.grants.lock().expect("a panic ends the run").clone();
        let before = grants();
        poll("every contender is granted again", SOON, async || {
            let now = grants();
            for &(recipe, team) in now.keys().filter(|(_, team)| teams.contains(team)) {
                // One replica of a job may take every run.
                let mut keys = now.keys().filter(|key| key.0 == recipe && (key.1 == team || recipe == Recipe::Job));
                ensure!(keys.any(|key| now[key] > before[key]), "no grant for {recipe:?} of team {team}");
            }
            Ok(now.values().sum())
        })
        .await
    }
}

/// Runs the contenders of the web team as a service with a health check would.
async fn run_in_app(teams: Teams, contenders: Vec<Contender>) {
    let check = Check::new("disk", || async {
        ensure!(teams.failed_checks.load(Ordering::Relaxed) == 0, "injected failure");
        Ok(())
    });
    let app = App::new(&teams.web, Instance::builder(WEB).id(WEB).address("127.0.0.1").port(9999));
    let app = app.check_with(check.interval(teams.rest).failure_threshold(1)).handle_signals(false);
    let serve = async |app: Running| {
        for contender in contenders {
            let recipe = contender.recipe;
            let contender = Contender { health: Some(app.health()), ..contender };
            let work = async move |stop| {
                contender.run(stop).await;
                anyhow::Ok(())
            };
            match recipe {
                Recipe::Election | Recipe::Partitions => app.spawn_while_ready(work),
                _ => app.spawn(work),
            }
        }
        pending::<Result<()>>().await
    };
    verdict::require(app.run(serve).await.context("the web team's service failed"));
}

impl Contender {
    async fn run(self, stop: CancellationToken) {
        let recipe = self.recipe;
        let team = self.team;
        let grants = || self.grants.lock().expect("a panic ends the run")[&(recipe, team)];
        let earlier_grants = grants();
        while !stop.is_cancelled() {
            if let Err(error) = self.contend(stop.clone()).await {
                info!(?recipe, team, %error, "a contender failed");
                // These recipes retry everything except a permission that is denied from the start.
                let had_access = team == OTHER || grants() > earlier_grants;
                if had_access && matches!(recipe, Recipe::Election | Recipe::Job | Recipe::Partitions) {
                    verdict::fail(&anyhow!("the {recipe:?} of team {team} stopped: {error}"));
                }
            }
            sleep(self.teams.rest).await;
        }
    }

    /// The paths are nested, so that one recipe creates the parents of another.
    async fn contend(&self, stop: CancellationToken) -> quorate_recipes::Result<()> {
        let client = &self.client;
        let rest = self.teams.rest;
        match self.recipe {
            Recipe::Mutex => {
                let mutex = Mutex::new(client, "/shop/orders")?;
                let limit = rest * machine::random().u32(2..12);
                let guard = timeout(limit + LATE_MAX, mutex.lock().timeout(limit)).await;
                let guard = verdict::require(guard.with_context(|| format!("a wait exceeded its limit of {limit:?}")))?;
                self.hold(&guard, 1, 1).await;
                self.release(guard.path().to_owned(), guard.release()).await
            }
            Recipe::RwLock if machine::random().bool() => {
                let guard = RwLock::new(client, "/shop/catalog/lock")?.write().await?;
                self.hold(&guard, UNITS, UNITS).await;
                self.release(guard.path().to_owned(), guard.release()).await
            }
            Recipe::RwLock => {
                let guard = RwLock::new(client, "/shop/catalog/lock")?.read().await?;
                self.hold(&guard, UNITS, 1).await;
                self.release(guard.path().to_owned(), guard.release()).await
            }
            Recipe::Semaphore => {
                let units = machine::random().usize(1..=UNITS);
                let guard = Semaphore::new(client, "/shop/catalog/exports", UNITS)?.acquire(units).await?;
                self.hold(&guard, UNITS, units).await;
                self.release(guard.path().to_owned(), guard.release()).await
            }
            Recipe::Election => {
                let election = Election::builder(client, super::views::ELECTION).role("leader").build()?;
                let lead = |leadership: Leadership| {
                    let work = if machine::random().bool() {
                        self.work(leadership).boxed()
                    } else {
                        // The caller disconnects and the task finishes, so only the request keeps the term.
                        _ = Roles::of(client).as_leader("leader", |leadership| self.request(leadership)).now_or_never();
                        ready(Ok(())).boxed()
                    };
                    async move {
                        work.await?;
                        ensure!(machine::random().bool(), "injected task failure");
                        anyhow::Ok(())
                    }
                };
                election.try_run(stop, lead).await
            }
            Recipe::Job => {
                let mut job = Job::builder(client, "/shop/jobs/report").every(rest * 8).build()?;
                if let Some(health) = &self.health {
                    job = job.while_ready(health.clone());
                }
                let work = |run: job::Run| {
                    let contender = self.clone();
                    async move {
                        contender.hold(&run, 1, 1).await;
                        if run.cancellation().is_cancelled() && run.is_held() {
                            verdict::fail(&anyhow!("a run of team {} was stopped under its lock", contender.team));
                        }
                        anyhow::Ok(())
                    }
                };
                job.run(stop, work).await
            }
            Recipe::Partitions => {
                let partitions = Partitions::new(client, "/shop/partitions", ["a", "b"])?;
                let roles = Roles::of(client);
                let own = |partition: Partition| {
                    if machine::random().bool() {
                        return self.work(partition).boxed();
                    }
                    _ = roles.as_owner("shards", partition.name(), |partition| self.request(partition)).now_or_never();
                    ready(Ok(())).boxed()
                };
                partitions.role("shards").try_run(stop, own).await
            }
        }
    }

    /// The task of a leader or the owner of a partition.
    fn work<H>(&self, hold: H) -> impl Future<Output = Result<(), Infallible>> + use<H>
    where
        H: std::ops::Deref<Target = Hold> + Send,
    {
        let contender = self.clone();
        async move {
            contender.hold(&hold, 1, 1).await;
            Ok(())
        }
    }

    /// The work of a request that requires a role.
    fn request<H>(&self, hold: H) -> impl Future<Output = Result<(), RoleError>> + use<H>
    where
        H: std::ops::Deref<Target = Hold> + Send,
    {
        self.work(hold).map(|_| Ok(()))
    }

    /// Holds for a while. An evicted holder continues until it notices the loss, as one with long work would.
    async fn hold(&self, hold: &Hold, capacity: usize, units: usize) {
        let path = verdict::require(inspect::lock_path(hold.path()).context("a holder's node belongs to no lock"));
        verdict::require(self.holds.granted(hold, (path, capacity), units));
        *self.grants.lock().expect("a panic ends the run").entry((self.recipe, self.team)).or_default() += 1;
        hold.cancellation().run_until_cancelled(sleep(self.teams.rest * machine::random().u32(1..6))).await;
        if let Some(at) = self.holds.evicted_at(hold.token()) {
            verdict::require(self.check_evicted(hold, at).await);
        }
    }

    async fn check_evicted(&self, hold: &Hold, at: Instant) -> Result<()> {
        let path = hold.path();
        let bound = self.teams.notice_bound();
        // A failed confirmation also reveals the loss, so half of the holders rely on their watch alone.
        if machine::random().bool() {
            ensure!(hold.verify().await.is_err(), "the holder of {path} was confirmed after its eviction");
        }
        _ = timeout_at(at + bound, hold.lost()).await;
        ensure!(!hold.is_held(), "team {} still holds {path} {bound:?} after its eviction", self.team);
        Ok(())
    }

    /// Releases the hold of the node at `path`, either explicitly or by dropping it.
    async fn release(
        &self,
        path: String,
        release: impl Future<Output = quorate_recipes::Result<()>>,
    ) -> quorate_recipes::Result<()> {
        if machine::random().bool() {
            release.await?;
            if let Ok(Some(_)) = self.teams.operator.exists(&path).linearizable().await {
                verdict::fail(&anyhow!("{path} still exists after a successful release"));
            }
        }
        Ok(())
    }
}
