//! One heavily contended lock that is released immediately. Latency is the time from a release to the next acquisition
//! or, with a fixed rate, from the scheduled time to the acquisition.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use quorate_recipes::lock::{LockGuard, Mutex};
use tokio::task::JoinSet;

use crate::commands::bench::{
    Plan, gather,
    measure::{Live, Measured, Window, counts_from},
    op::{Op, broken},
    target::{Session, Target},
    zookeeper::ZookeeperSession,
};
use crate::exit::{Exit, Failure};

/// How long to wait for the lock before the workload fails.
const WITHIN: Duration = Duration::from_secs(60);

/// What the contenders share.
struct Scene {
    begun: Instant,
    /// The time of the last release in nanoseconds since `begun`, or 0 before the first.
    released: AtomicU64,
    held: AtomicBool,
    window: Window,
    live: Arc<Live>,
}

impl Scene {
    /// Records an acquisition, scheduled for `due` if the rate is fixed. Two concurrent holders are a server bug.
    fn acquired(&self, folder: &str, due: Option<Instant>, measured: &mut Measured) -> Result<(), Failure> {
        if self.held.swap(true, Ordering::SeqCst) {
            return Err(Failure::new(
                Exit::Refused,
                format_args!(
                    "two sessions held the lock {folder} at the same time; \
                     keep the servers' logs and report this as a bug"
                ),
            ));
        }
        let now = Instant::now();
        let released = self.released.load(Ordering::SeqCst);
        let since = match due {
            Some(due) => due,
            None if released == 0 => return Ok(()),
            None => self.begun + Duration::from_nanos(released),
        };
        self.live.answered(now - since);
        if due.is_some() {
            measured.answered_one_due(since, now, self.window);
        } else {
            measured.answered(since, now, self.window);
        }
        Ok(())
    }

    fn releasing(&self) {
        self.released.store(u64::try_from(self.begun.elapsed().as_nanos()).unwrap_or(u64::MAX), Ordering::SeqCst);
        self.held.store(false, Ordering::SeqCst);
    }

    fn goes_on(&self) -> bool {
        Instant::now() < self.window.to
    }
}

pub(in crate::commands::bench) async fn run(
    target: &Arc<Target>,
    plan: &Plan,
    live: &Arc<Live>,
) -> Result<Measured, Failure> {
    let folder = plan.folder.as_str();
    let sessions = target.connect_all(plan.sessions, folder).await?;
    let window = Window::of(plan);
    let scene = Arc::new(Scene {
        begun: Instant::now(),
        released: AtomicU64::new(0),
        held: AtomicBool::new(false),
        window,
        live: live.clone(),
    });
    let mut tasks = JoinSet::new();
    for (at, mut session) in sessions.into_iter().enumerate() {
        let scene = scene.clone();
        let folder = folder.to_owned();
        let pace = plan.pace;
        let offset = at as f64 / plan.sessions as f64;
        tasks.spawn(async move {
            let mut measured = Measured::new();
            match pace {
                None => {
                    while scene.goes_on() {
                        take_once(&mut session, &folder, &scene, None, &mut measured).await?;
                    }
                }
                Some(pace) => {
                    let first = Instant::now() + pace.mul_f64(offset);
                    at_fixed_times(&mut session, &folder, &scene, first, pace, &mut measured).await?;
                }
            }
            session.close().await;
            Ok(measured)
        });
    }
    gather(tasks, plan, window).await
}

/// Requests the lock once per `pace`, or as soon as possible when behind schedule.
async fn at_fixed_times(
    session: &mut Session,
    folder: &str,
    scene: &Scene,
    first: Instant,
    pace: Duration,
    measured: &mut Measured,
) -> Result<(), Failure> {
    let mut due = first;
    while due < scene.window.to && scene.goes_on() {
        session.rest_until(due).await?;
        let since = counts_from(due, Instant::now());
        take_once(session, folder, scene, Some(since), measured).await?;
        due += pace;
    }
    while due < scene.window.to {
        measured.never_begun(due, scene.window);
        due += pace;
    }
    Ok(())
}

/// Acquires and releases the lock once. `due` is the scheduled time, if the rate is fixed.
async fn take_once(
    session: &mut Session,
    folder: &str,
    scene: &Scene,
    due: Option<Instant>,
    measured: &mut Measured,
) -> Result<(), Failure> {
    let held = Held::acquire(session, folder).await?;
    scene.acquired(folder, due, measured)?;
    scene.releasing();
    held.release(session).await
}

/// A lock that a session holds.
enum Held {
    Guard(LockGuard),
    /// The first node in the wait queue.
    Node(String),
}

impl Held {
    async fn acquire(session: &mut Session, folder: &str) -> Result<Self, Failure> {
        match session {
            Session::Grpc(session) => {
                let mutex = Mutex::new(&session.client, folder).map_err(broken)?;
                mutex.lock().timeout(WITHIN).await.map(Self::Guard).map_err(broken)
            }
            Session::Zookeeper(session) => wait_in_queue(session, folder).await.map(Self::Node).map_err(broken),
        }
    }

    async fn release(self, session: &mut Session) -> Result<(), Failure> {
        match self {
            Self::Guard(guard) => guard.release().await.map_err(broken),
            Self::Node(path) => session.call(Op::Delete { path }).await,
        }
    }
}

/// The standard ZooKeeper lock recipe: creates a sequential node and waits for its predecessor.
async fn wait_in_queue(session: &mut ZookeeperSession, folder: &str) -> std::io::Result<String> {
    let mine = session.create_sequential(&format!("{folder}/lock-")).await?;
    let name = &mine[folder.len() + 1..];
    loop {
        let mut line = session.children(folder).await?;
        line.sort_unstable();
        match line.iter().position(|other| other == name) {
            Some(0) => return Ok(mine),
            Some(at) => {
                if session.watch(&format!("{folder}/{}", line[at - 1])).await? {
                    session.event().await?;
                }
            }
            None => {
                return Err(std::io::Error::other(format!(
                    "cannot acquire the lock: {mine} was deleted from its wait queue; \
                     check that no other client changes the benchmark nodes"
                )));
            }
        }
    }
}
