//! All sessions watch one node. Latency is the time from sending a change until one session is notified.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate::{TreeEvent, WatchStream};
use tokio::{
    sync::{Barrier, mpsc},
    task::JoinSet,
    time::timeout,
};

use crate::commands::bench::{
    Plan,
    grpc::GrpcSession,
    measure::Measured,
    op::{Op, broken},
    target::{Session, Target},
    zookeeper::ZookeeperSession,
};
use crate::exit::{Exit, Failure};

/// The pause between setting the last watch and changing the node.
const QUIET: Duration = Duration::from_millis(100);
/// How long a session waits for a notification.
const WITHIN: Duration = Duration::from_secs(60);

pub(in crate::commands::bench) async fn run(
    target: &Arc<Target>,
    plan: &Plan,
    rounds: usize,
    setter: &mut Session,
) -> Result<Measured, Failure> {
    let path = format!("{}/watched", plan.folder);
    setter.create(&path).await?;
    let sessions = target.connect_all(plan.sessions, &path).await?;

    // Watches are set again only after all sessions were notified, so that this does not distort the latencies.
    let armed = Arc::new(Barrier::new(plan.sessions + 1));
    let over = Arc::new(Barrier::new(plan.sessions + 1));
    // Each session sends one message per round, so the channel holds a whole round.
    let (told, mut tellings) = mpsc::channel(plan.sessions);
    let mut tasks = JoinSet::new();
    for session in sessions {
        let mut watcher = Watcher::new(session, &path);
        let path = path.clone();
        let armed = armed.clone();
        let told = told.clone();
        let over = over.clone();
        tasks.spawn(async move {
            for _ in 0..rounds {
                watcher.arm(&path).await?;
                armed.wait().await;
                watcher.notified(&path).await?;
                if told.send(Instant::now()).await.is_err() {
                    break;
                }
                over.wait().await;
            }
            watcher.close().await;
            Ok::<_, Failure>(())
        });
    }
    // The first round warms up, unless it is the only one.
    let counts = |round: usize| round > 0 || rounds == 1;
    let mut measured = Measured::new();
    let watched = plan.servers.watch()?;
    for round in 0..rounds {
        tokio::select! {
            _ = armed.wait() => {}
            Some(ended) = tasks.join_next() => return Err(early(&path, ended)),
        }
        tokio::time::sleep(QUIET).await;
        let since = Instant::now();
        setter.call(Op::Set { path: path.as_str().into(), data: Bytes::from(round.to_string()) }).await?;
        let mut last = since;
        for _ in 0..plan.sessions {
            let at = tokio::select! {
                biased;
                Some(at) = tellings.recv() => at,
                Some(Ok(Err(failure))) = tasks.join_next() => return Err(failure),
            };
            last = last.max(at);
            if counts(round) {
                measured.latency(at.saturating_duration_since(since));
            }
        }
        if counts(round) {
            measured.round(last - since);
        }
        over.wait().await;
    }
    measured.used(watched.usage()?, None);
    // The CPU time per notification includes setting the watch again.
    measured.used_for = Some((rounds * plan.sessions) as u64);
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(measured)
}

fn early(path: &str, ended: Result<Result<(), Failure>, tokio::task::JoinError>) -> Failure {
    match ended {
        Ok(Err(failure)) => failure,
        Ok(Ok(())) => Failure::new(
            Exit::Refused,
            format_args!("a session stopped watching {path} before the last round; report this as a bug"),
        ),
        Err(panicked) => panicked.into(),
    }
}

/// A session that watches a node. Over gRPC the watch is persistent and carries no data, so nothing is read again; over
/// the ZooKeeper protocol it is set again for each round.
enum Watcher {
    Grpc { session: GrpcSession, events: Box<WatchStream<TreeEvent>>, armed: bool },
    Zookeeper(Box<ZookeeperSession>),
}

impl Watcher {
    fn new(session: Session, path: &str) -> Self {
        match session {
            Session::Grpc(session) => {
                let events = Box::new(session.client.watch(path).recursive());
                Self::Grpc { session, events, armed: false }
            }
            Session::Zookeeper(session) => Self::Zookeeper(session),
        }
    }

    async fn arm(&mut self, path: &str) -> Result<(), Failure> {
        match self {
            Self::Grpc { armed: true, .. } => Ok(()),
            Self::Grpc { events, armed, .. } => {
                *armed = true;
                next(events, path, |event| matches!(event, TreeEvent::Resync)).await
            }
            Self::Zookeeper(session) => session.watch(path).await.map(drop).map_err(broken),
        }
    }

    /// Waits for the notification.
    async fn notified(&mut self, path: &str) -> Result<(), Failure> {
        match self {
            Self::Grpc { events, .. } => next(events, path, |event| matches!(event, TreeEvent::Changed(_))).await,
            Self::Zookeeper(session) => session.event().await.map_err(broken),
        }
    }

    async fn close(self) {
        match self {
            Self::Grpc { session, events, .. } => {
                drop(events);
                session.close().await;
            }
            Self::Zookeeper(session) => session.close().await,
        }
    }
}

/// Waits for the next event, and fails unless `is_due` accepts it.
async fn next(
    events: &mut WatchStream<TreeEvent>,
    path: &str,
    is_due: impl Fn(&TreeEvent) -> bool,
) -> Result<(), Failure> {
    let late = |_| broken(format_args!("no watch event for {path} arrived within {WITHIN:?}"));
    let told = timeout(WITHIN, events.next()).await.map_err(late)?;
    match told {
        Some(Ok(event)) if is_due(&event) => Ok(()),
        Some(Ok(event)) => Err(broken(format_args!(
            "unexpected watch event {event:?} on {path}; check that no other client changes the benchmark nodes"
        ))),
        Some(Err(error)) => Err(error.into()),
        None => Err(broken(format_args!("the watch on {path} closed"))),
    }
}
