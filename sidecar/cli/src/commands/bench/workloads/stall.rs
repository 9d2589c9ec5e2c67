//! Measures how long a very large operation on one member stalls its other clients. Latency is that of two probe
//! sessions, which get and set a node a thousand times per second. Each large operation is one round.
//!
//! The probes run on their own thread, so that the load generator cannot delay them.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_sidecar::internal::{BlockingTask, spawn_blocking};
use tokio::{runtime, sync::oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::commands::bench::{
    Plan,
    measure::Measured,
    op::{Op, key, rejected},
    target::{Session, Target},
};
use crate::exit::{Exit, Failure};

/// The kind of large operation.
#[derive(Clone, Copy, Debug)]
pub(in crate::commands::bench) enum Large {
    /// Repeatedly listing a node with very many children.
    Children,
    /// Closing a session with very many ephemeral nodes, and letting another one expire.
    Ephemerals,
    /// Setting very many watches, closing their connection, and restoring them. ZooKeeper protocol only.
    Watches,
}

/// The interval between the requests of a probe.
const EVERY: Duration = Duration::from_millis(1);
/// How long the probes continue after the large operation, to measure its delayed effects.
const AFTERWARDS: Duration = Duration::from_secs(1);
/// The timeout of the session that is left to expire.
const SHORT_TIMEOUT: Duration = Duration::from_secs(4);
const EXPIRES_WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);
const CREATING: usize = 256;

pub(in crate::commands::bench) async fn run(
    target: &Target,
    plan: &Plan,
    large: Large,
    setter: &mut Session,
) -> Result<Vec<Measured>, Failure> {
    let folder = plan.folder.as_str();
    let mut stall = Stall { target, plan, probed: format!("{folder}-probed"), measured: Vec::new() };
    setter.create(&stall.probed).await?;
    let quiet = stall.begin("quiet").await?;
    setter.rest_until(Instant::now() + plan.duration).await?;
    stall.end(quiet, None).await?;
    match large {
        Large::Children => stall.children(setter, folder).await?,
        Large::Ephemerals => stall.ephemerals(folder).await?,
        Large::Watches => stall.watches(folder).await?,
    }
    Ok(stall.measured)
}

struct Stall<'a> {
    target: &'a Target,
    plan: &'a Plan,
    /// The node that the probes get and set.
    probed: String,
    measured: Vec<Measured>,
}

/// The running probes of one phase.
struct Others {
    part: &'static str,
    since: Instant,
    task: BlockingTask<Result<[Measured; 2], Failure>>,
    end: DropGuard,
}

impl Stall<'_> {
    async fn children(&mut self, setter: &mut Session, folder: &str) -> Result<(), Failure> {
        setter.fill(folder, self.plan.keys, 0, crate::commands::bench::FILLING, |_, _| {}).await?;
        let mut lister = self.target.connect(0).await?;
        let others = self.begin("list").await?;
        let mut lists = 0;
        while lists == 0 || others.since.elapsed() < self.plan.duration {
            let names = lister.children(folder).await?;
            if names.len() != self.plan.keys {
                let found = format_args!("found {} children instead of {}", names.len(), self.plan.keys);
                return Err(rejected(&format!("list {folder}"), found));
            }
            lists += 1;
            setter.keep_alive().await?;
        }
        let took = others.since.elapsed() / lists;
        self.end(others, Some(took)).await?;
        lister.close().await;
        Ok(())
    }

    async fn ephemerals(&mut self, folder: &str) -> Result<(), Failure> {
        let owner = self.owner(folder).await?;
        let others = self.begin("close").await?;
        owner.close().await;
        let took = others.since.elapsed();
        tokio::time::sleep(AFTERWARDS).await;
        self.end(others, Some(took)).await?;

        let owner = self.owner(folder).await?;
        let mut looker = self.target.connect(0).await?;
        let others = self.begin("expire").await?;
        drop(owner);
        // The measured time includes both the session timeout and the deletion of the nodes.
        let last = key(folder, self.plan.keys - 1);
        let get = Op::Get { path: last.as_str().into(), linearizable: true, bytes: 0 };
        while match looker.call(get.clone()).await {
            Ok(()) => true,
            Err(failure) if failure.is(Exit::Refused) => false,
            Err(lost) => return Err(lost),
        } {
            if others.since.elapsed() > EXPIRES_WITHIN {
                let message =
                    format_args!("the abandoned session that owns {last} did not expire within {EXPIRES_WITHIN:?}");
                return Err(Failure::new(Exit::TimedOut, message).next("check that the servers have a quorum"));
            }
            tokio::time::sleep(POLL).await;
        }
        let took = others.since.elapsed();
        looker.close().await;
        tokio::time::sleep(AFTERWARDS).await;
        self.end(others, Some(took)).await
    }

    /// Opens a session and creates the ephemeral nodes in it.
    async fn owner(&self, folder: &str) -> Result<Session, Failure> {
        let mut owner = self.target.connect_for(0, SHORT_TIMEOUT).await?;
        let mut begun = 0;
        let mut under_way = 0;
        let mut done = Vec::new();
        while begun < self.plan.keys || under_way > 0 {
            while begun < self.plan.keys && under_way < CREATING {
                let path = key(folder, begun);
                let op = Op::Create { path, data: Bytes::new(), ephemeral: true, sequential: false };
                owner.start(op, 0, Instant::now());
                begun += 1;
                under_way += 1;
            }
            owner.next(&mut done).await?;
            under_way -= done.len();
            let refused = |error| rejected(&format!("create the children of {folder}"), error);
            done.drain(..).try_for_each(|answer| answer.outcome).map_err(refused)?;
        }
        Ok(owner)
    }

    async fn watches(&mut self, folder: &str) -> Result<(), Failure> {
        let mut watcher = self.target.connect(0).await?;
        let others = self.begin("set").await?;
        for keys in self.portions() {
            watcher.zookeeper()?.watch_absent(folder, keys).await?;
        }
        let took = others.since.elapsed();
        self.end(others, Some(took)).await?;

        let others = self.begin("drop").await?;
        drop(watcher);
        tokio::time::sleep(self.plan.duration).await;
        self.end(others, None).await?;

        let mut watcher = self.target.connect(0).await?;
        let others = self.begin("set again").await?;
        for keys in self.portions() {
            watcher.zookeeper()?.watch_again(folder, keys).await?;
        }
        let took = others.since.elapsed();
        self.end(others, Some(took)).await?;
        watcher.close().await;
        Ok(())
    }

    /// Splits the key numbers into batches.
    fn portions(&self) -> impl Iterator<Item = Range<usize>> + use<> {
        const TOGETHER: usize = 1000;
        let keys = self.plan.keys;
        (0..keys).step_by(TOGETHER).map(move |first| first..keys.min(first + TOGETHER))
    }

    /// Starts the probes, and returns once they are connected.
    async fn begin(&self, part: &'static str) -> Result<Others, Failure> {
        let end = CancellationToken::new();
        let (ready, begun) = oneshot::channel();
        let target = self.target.clone();
        let probed = self.probed.clone();
        let ended = end.clone();
        let task = spawn_blocking(move || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|error| {
                Failure::new(Exit::Refused, format_args!("cannot start the sessions that probe {probed}: {error}"))
                    .next("check the limit on open files (`ulimit -n`)")
            })?;
            runtime.block_on(probe(&target, &probed, ready, ended))
        });
        if begun.await.is_err() {
            return Err(match task.await {
                Ok(Err(failure)) => failure,
                Err(panicked) => panicked.into(),
                Ok(Ok(_)) => {
                    Failure::new(Exit::Refused, format_args!("the sessions that probe {} stopped early", self.probed))
                        .next("report this as a bug")
                }
            });
        }
        Ok(Others { part, since: Instant::now(), task, end: end.drop_guard() })
    }

    async fn end(&mut self, others: Others, took: Option<Duration>) -> Result<(), Failure> {
        let Others { part, since, task, end } = others;
        let memory = self.plan.servers.memory()?;
        drop(end);
        let window = since.elapsed();
        let both = task.await??;
        for (mut measured, op) in both.into_iter().zip(["get", "set"]) {
            measured.part = Some((part.into(), op));
            measured.memory_bytes = Some(memory.clone());
            if let Some(took) = took {
                measured.round(took);
            }
            measured.seconds = window.as_secs_f64();
            self.measured.push(measured);
        }
        Ok(())
    }
}

/// Gets and sets the node repeatedly until `end` is cancelled.
async fn probe(
    target: &Target,
    path: &str,
    ready: oneshot::Sender<()>,
    end: CancellationToken,
) -> Result<[Measured; 2], Failure> {
    let getter = target.connect(0).await?;
    let setter = target.connect(0).await?;
    // The send fails only if the caller has gone, which also cancels `end`.
    let _ = ready.send(());
    let get = Op::Get { path: path.into(), linearizable: false, bytes: 0 };
    let set = Op::Set { path: path.into(), data: Bytes::new() };
    let (gets, sets) = tokio::try_join!(repeat(getter, get, &end), repeat(setter, set, &end))?;
    Ok([gets, sets])
}

/// Repeats `op` at a fixed interval, one at a time, and corrects the latencies for coordinated omission.
async fn repeat(mut session: Session, op: Op, end: &CancellationToken) -> Result<Measured, Failure> {
    let mut measured = Measured::new();
    let mut due = tokio::time::interval(EVERY);
    due.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !end.is_cancelled() {
        due.tick().await;
        let since = Instant::now();
        session.call(op.clone()).await?;
        measured.latency_of_one_due_every(EVERY, since.elapsed());
    }
    session.close().await;
    Ok(measured)
}
