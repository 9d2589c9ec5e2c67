//! Leaders, partitions and jobs pass their lock on after the release delay if their work did not return, and otherwise
//! immediately.

use std::{
    future::pending,
    ops::Range,
    pin::pin,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use quorate::Client;
use quorate_recipes::{
    App, CancellationToken, Election, Instance, Job, Partitions,
    app::Running,
    election::Roles,
    job::{JobBuilder, Outcome, Run},
};
use quorate_testkit::timeouts;
use tokio::{task::JoinHandle, time::sleep};

use super::support::{children, client, eventually, in_time};

const GRACE: Duration = Duration::from_secs(1);
const IMMEDIATELY: Range<Duration> = Duration::ZERO..Duration::from_millis(100);
const AFTER_THE_DELAY: Range<Duration> = Duration::from_millis(500)..Duration::from_millis(600);

#[derive(Debug, Clone, Copy)]
enum Recipe {
    Leader,
    Partition,
    Job,
}

/// What the work does when it is asked to stop.
#[derive(Debug, Clone, Copy)]
enum Reaction {
    Return,
    Fail,
    Panic,
    Ignore,
}

/// When the work of one replica started, and when it was dropped.
#[derive(Debug, Clone, Default)]
struct Times(Arc<Mutex<Vec<Instant>>>);

struct InFlight(Times);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.record();
    }
}

impl Times {
    fn record(&self) {
        self.0.lock().unwrap().push(Instant::now());
    }

    async fn work(self, stop: CancellationToken, reaction: Reaction) -> anyhow::Result<()> {
        self.record();
        let _request = InFlight(self);
        stop.cancelled().await;
        match reaction {
            Reaction::Return => Ok(()),
            Reaction::Fail => anyhow::bail!("declined"),
            Reaction::Panic => panic!("injected"),
            Reaction::Ignore => pending().await,
        }
    }

    async fn started(&self) -> Instant {
        eventually("the work starts", async || self.0.lock().unwrap().first().copied()).await
    }

    async fn dropped(&self) -> Instant {
        eventually("the work is dropped", async || self.0.lock().unwrap().get(1).copied()).await
    }
}

fn job(client: &Client) -> JobBuilder {
    Job::builder(client, "/job").every(Duration::from_secs(5)).until_done().grace(GRACE)
}

impl Recipe {
    const ALL: [Self; 3] = [Self::Leader, Self::Partition, Self::Job];

    fn queue(self) -> &'static str {
        match self {
            Self::Leader => "/leader",
            Self::Partition => "/partitions/owners/eu",
            Self::Job => "/job",
        }
    }

    fn start(self, client: &Client, reaction: Reaction) -> Replica {
        let client = client.clone();
        let stop = CancellationToken::new();
        let times = Times::default();
        let shutdown = stop.clone();
        let recorded = times.clone();
        let work = move |stop| recorded.clone().work(stop, reaction);
        let task = tokio::spawn(async move {
            match self {
                Self::Leader => {
                    let election = Election::builder(&client, "/leader").grace(GRACE);
                    election.build()?.try_run(shutdown, |term| work(term.cancellation())).await
                }
                Self::Partition => {
                    let partitions = Partitions::new(&client, "/partitions", ["eu"])?.grace(GRACE);
                    partitions.try_run(shutdown, |partition| work(partition.cancellation())).await
                }
                Self::Job => job(&client).build()?.run(shutdown, |run| work(run.cancellation())).await,
            }
        });
        Replica { stop, times, task }
    }
}

struct Replica {
    stop: CancellationToken,
    times: Times,
    task: JoinHandle<quorate_recipes::Result<()>>,
}

/// Stops a replica, and returns the time from dropping its work until its successor starts.
async fn gap(recipe: Recipe, reaction: Reaction, stop: impl AsyncFnOnce(&Replica, &Client)) -> Duration {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let own = client(&ensemble).await;
    let first = recipe.start(&own, reaction);
    first.times.started().await;
    let second = recipe.start(&client(&ensemble).await, Reaction::Return);
    sleep(GRACE).await;

    stop(&first, &own).await;

    let gap = second.times.started().await - first.times.dropped().await;
    second.stop.cancel();
    second.task.await.unwrap().unwrap();
    gap
}

#[quorate_testkit::test]
async fn work_that_is_aborted_or_panics_delays_its_successor() {
    for recipe in Recipe::ALL {
        for reaction in [Reaction::Ignore, Reaction::Panic] {
            let gap = gap(recipe, reaction, async |replica, _| replica.stop.cancel()).await;
            assert!(AFTER_THE_DELAY.contains(&gap), "{recipe:?}, {reaction:?}: {gap:?}");
        }
    }
}

#[quorate_testkit::test]
async fn work_that_is_dropped_with_its_recipe_delays_its_successor() {
    for recipe in Recipe::ALL {
        let gap = gap(recipe, Reaction::Ignore, async |replica, _| replica.task.abort()).await;
        assert!(gap >= AFTER_THE_DELAY.start, "{recipe:?}: {gap:?}");
    }
}

#[quorate_testkit::test]
async fn work_that_is_aborted_by_closing_the_client_delays_its_successor() {
    for recipe in Recipe::ALL {
        let close = async |_: &Replica, client: &Client| {
            let drained = client.clone().close(5 * GRACE).await.unwrap();
            assert!(drained.is_complete(), "{recipe:?}: {drained:?}");
        };
        let gap = gap(recipe, Reaction::Ignore, close).await;
        assert!(gap >= AFTER_THE_DELAY.start, "{recipe:?}: {gap:?}");
    }
}

#[quorate_testkit::test]
async fn work_that_returns_does_not_delay_its_successor() {
    for recipe in Recipe::ALL {
        for reaction in [Reaction::Return, Reaction::Fail] {
            let gap = gap(recipe, reaction, async |replica, _| replica.stop.cancel()).await;
            assert!(IMMEDIATELY.contains(&gap), "{recipe:?}, {reaction:?}: {gap:?}");
        }
    }
}

#[quorate_testkit::test]
async fn recipe_returns_only_after_it_has_left_the_queue() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = client(&ensemble).await;
    for recipe in Recipe::ALL {
        let replica = recipe.start(&client, Reaction::Ignore);
        replica.times.started().await;

        replica.stop.cancel();
        in_time(replica.task).await.unwrap().unwrap();

        assert_eq!(children(&client, recipe.queue()).await, Vec::<String>::new(), "{recipe:?}");
    }
}

#[quorate_testkit::test]
async fn aborted_work_under_a_role_delays_the_next_leader() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = client(&ensemble).await;
    let election = Election::builder(&client, "/relay").role("relay").grace(GRACE).build().unwrap();
    let stop = CancellationToken::new();
    let leader = Times::default();
    let request = Times::default();
    let lead = election.try_run(stop.clone(), |term| leader.clone().work(term.cancellation(), Reaction::Return));
    let call = async {
        leader.started().await;
        let work = |_| {
            stop.cancel();
            request.clone().work(stop.clone(), Reaction::Ignore)
        };
        Roles::of(&client).as_leader("relay", work).await.unwrap_err()
    };

    tokio::join!(lead, call).0.unwrap();

    assert_eq!(children(&client, "/relay").await, Vec::<String>::new());
    let gap = request.dropped().await.elapsed();
    assert!(AFTER_THE_DELAY.contains(&gap), "{gap:?}");
}

#[quorate_testkit::test]
async fn job_that_is_aborted_in_a_shutdown_records_its_run() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let own = client(&ensemble).await;
    let times = Times::default();
    let serve = async |app: Running| {
        let job = job(&own).build()?;
        let recorded = times.clone();
        let work = move |run: Run| recorded.clone().work(run.cancellation(), Reaction::Ignore);
        app.spawn(async move |leaving| job.run(leaving, work).await);
        times.started().await;
        anyhow::Ok(())
    };
    let app = App::new(&own, Instance::builder("orders")).register(false).handle_signals(false);

    // The deadline passes during the release delay.
    app.stop_within(GRACE + IMMEDIATELY.end).run(serve).await.unwrap();

    assert!(times.dropped().await.elapsed() >= AFTER_THE_DELAY.start);
    let history = job(&client(&ensemble).await).build().unwrap().history().await.unwrap();
    assert_eq!(Vec::from_iter(history.iter().map(|run| run.outcome)), [Outcome::Cancelled]);
}

#[quorate_testkit::test]
async fn release_delay_of_zero_passes_aborted_work_on_immediately() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = client(&ensemble).await;
    let election = Election::builder(&client, "/leader").release_delay(Duration::ZERO).build().unwrap();
    let partitions = Partitions::new(&client, "/partitions", ["eu"]).unwrap().release_delay(Duration::ZERO);
    let job = job(&client).release_delay(Duration::ZERO).build().unwrap();
    for recipe in Recipe::ALL {
        let stop = CancellationToken::new();
        let times = Times::default();
        let work = || {
            stop.cancel();
            times.clone().work(stop.clone(), Reaction::Ignore)
        };

        let result = match recipe {
            Recipe::Leader => election.try_run(stop.clone(), |_| work()).await,
            Recipe::Partition => partitions.try_run(stop.clone(), |_| work()).await,
            Recipe::Job => job.run(stop.clone(), |_| work()).await,
        };

        result.unwrap();
        assert_eq!(children(&client, recipe.queue()).await, Vec::<String>::new(), "{recipe:?}");
        assert!(IMMEDIATELY.contains(&times.dropped().await.elapsed()), "{recipe:?}");
    }
}

#[quorate_testkit::test]
async fn closing_the_client_waits_for_the_delay_of_a_job_that_is_not_polled() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = client(&ensemble).await;
    let job = job(&client).build().unwrap();
    let times = Times::default();
    let work = |run: Run| times.clone().work(run.cancellation(), Reaction::Ignore);
    let mut run = pin!(job.run(CancellationToken::new(), work));
    tokio::select! {
        result = &mut run => panic!("{result:?}"),
        _ = times.started() => {}
    }

    assert!(client.clone().close(GRACE / 4).await.unwrap().session_closed);

    assert!(times.dropped().await.elapsed() >= AFTER_THE_DELAY.start);
}

#[quorate_testkit::test]
async fn aborted_job_keeps_its_shedlock_for_the_delay() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = client(&ensemble).await;
    let job = job(&client).shedlock("/shedlock", 60 * GRACE, Duration::ZERO).build().unwrap();
    let stop = CancellationToken::new();
    let work = |_| {
        stop.cancel();
        pending::<anyhow::Result<()>>()
    };

    job.run(stop.clone(), work).await.unwrap();

    let node = client.get("/shedlock").await.unwrap();
    let until: jiff::Timestamp = std::str::from_utf8(&node.data).unwrap().parse().unwrap();
    let since_expiry = jiff::Timestamp::now().duration_since(until).unsigned_abs();
    assert!(IMMEDIATELY.contains(&since_expiry), "{since_expiry:?}");
}

#[quorate_testkit::test]
async fn session_timeout_may_be_shorter_than_the_default_crash_delay() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();

    Client::builder(ensemble.endpoints()).session_timeout(IMMEDIATELY.end).connect().await.unwrap();
}
