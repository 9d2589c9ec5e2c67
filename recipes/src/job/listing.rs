//! Finds and reads jobs without knowing their schedules, for operators' tools.
//!
//! An idle job has no ephemeral node, and the tree is too large to search. So the jobs are the children of `/jobs`, and
//! those that replicas have added to `/jobs-index` because they are elsewhere.

use std::{
    collections::{BTreeSet, HashSet},
    time::SystemTime,
};

use futures_util::{StreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};
use quorate::Client;

use super::{
    history,
    record::{Record, RunRecord, system_time, timestamp},
    schedule::{Schedule, Spec},
};
use crate::{
    Error, Result,
    inspect::Queue,
    paths,
    queue::{Label, WaitQueue},
};

const ROOT: &str = "/jobs";
const INDEX: &str = "/jobs-index";
/// An application may use `/jobs` for something else, such as a long queue.
const CHILDREN_MAX: usize = 10_000;
const CONCURRENT_READS_MAX: usize = 64;

/// The stored state of a job.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct JobInfo {
    /// The path of the job.
    pub path: String,
    /// The last ten runs, newest first.
    pub runs: Vec<RunRecord>,
    spec: Option<Spec>,
    schedule: Option<Schedule>,
    taken: Timestamp,
}

/// Lists jobs. It remembers the nodes that it may not read, so that polling with one finder causes each denial once.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate_recipes::Result<()> {
/// for job in quorate_recipes::job::JobFinder::default().list(&client).await? {
///     println!("{}: {:?}", job.path, job.runs.first().map(|run| run.outcome));
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Default)]
pub struct JobFinder {
    denied: HashSet<String>,
}

impl JobInfo {
    /// Reads the job at `path`. Returns `None` if the node is missing or is not a job's.
    ///
    /// # Errors
    /// Returns an error if the path is invalid or the node cannot be read.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn read(client: &Client, path: &str) -> Result<Option<Self>> {
        client.sync(path).await?;
        Self::read_local(client, path).await
    }

    async fn read_local(client: &Client, path: &str) -> Result<Option<Self>> {
        let queue = WaitQueue::new(client, path, Label::LOCK, "lock")?;
        let Some(node) = client.get(path).opt().await?.filter(Record::is_in) else { return Ok(None) };
        let record = Record::parse(&node);
        let (runs, taken) = (history::runs(&queue, &record).await?, record.taken());
        let schedule = record.schedule.as_ref().and_then(Schedule::from_spec);
        Ok(Some(Self { path: path.to_owned(), runs, spec: record.schedule, schedule, taken }))
    }

    /// Returns the schedule as text, such as `0 3 * * * (Europe/Berlin)` or `every 5m`. Returns `None` if only replicas
    /// of version 0.2.0 have run the job, because they do not store it.
    pub fn schedule(&self) -> Option<String> {
        Some(match self.spec.as_ref()? {
            Spec::Cron { cron, zone } => format!("{cron} ({zone})"),
            Spec::Every { every_ms } => format!("every {:#}", SignedDuration::from_millis(*every_ms)),
        })
    }

    /// Returns the first due time after `after`, or `None` if there is none or the schedule is unknown.
    pub fn next_due(&self, after: SystemTime) -> Option<SystemTime> {
        self.schedule.as_ref()?.next(timestamp(after).max(self.taken)).map(system_time)
    }

    /// Returns the first due time that no replica has taken. It is in the past if no replica is running the job.
    pub fn first_pending(&self) -> Option<SystemTime> {
        self.schedule.as_ref()?.next(self.taken).map(system_time)
    }
}

impl JobFinder {
    /// Returns the jobs that the client may read, sorted by path.
    ///
    /// A job outside of `/jobs` is found if a replica of version 0.3.0 or later has started it, and was permitted to
    /// create a node below `/jobs-index`.
    ///
    /// # Errors
    /// Returns an error if the client may read neither `/jobs` nor `/jobs-index`, or if a request fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn list(&mut self, client: &Client) -> Result<Vec<JobInfo>> {
        client.sync(ROOT).await?;
        let direct = self.children(client, ROOT).await?.into_iter().map(|name| paths::join(ROOT, &name));
        let indexed = self.children(client, INDEX).await?.into_iter().map(|name| unescape(&name));
        if self.denied.contains(ROOT) && self.denied.contains(INDEX) {
            return Err(quorate::Error::NoAuth { path: ROOT.into() }.into());
        }
        let candidates: BTreeSet<_> = direct.chain(indexed).filter(|path| !self.denied.contains(path)).collect();
        let read = |path: String| async move { (JobInfo::read_local(client, &path).await, path) };
        let mut results = stream::iter(candidates).map(read).buffered(CONCURRENT_READS_MAX);
        let mut jobs = Vec::new();
        while let Some((result, path)) = results.next().await {
            match result {
                Ok(job) => jobs.extend(job),
                Err(Error::Client(quorate::Error::NoAuth { .. })) => _ = self.denied.insert(path),
                Err(Error::Client(quorate::Error::InvalidPath { .. })) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(jobs)
    }

    async fn children(&mut self, client: &Client, path: &str) -> Result<Vec<String>> {
        if self.denied.contains(path) {
            return Ok(Vec::new());
        }
        match client.children(path).opt().await {
            Ok(list) => Ok(list.into_iter().flat_map(|list| list.names).take(CHILDREN_MAX).collect()),
            Err(quorate::Error::NoAuth { .. }) => {
                self.denied.insert(path.to_owned());
                Ok(Vec::new())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Whether a queue is the lock of a job.
pub fn is_job_lock(queue: &Queue) -> bool {
    queue
        .entries
        .iter()
        .any(|entry| entry.participant.info().is_some_and(|info| info.task.as_ref() == Some(&queue.path)))
}

/// Makes a job findable. The job runs whether or not this succeeds.
pub(super) async fn add_to_index(client: &Client, path: &str) {
    if paths::parent(path) == ROOT {
        return;
    }
    let entry = paths::join(INDEX, &path.replace('%', "%25").replace('/', "%2F"));
    match client.retry(|| client.create(&entry).parents().into_future()).await {
        Ok(_) | Err(quorate::Error::NodeExists { .. }) => {}
        Err(error) => tracing::info!(path, %error, "cannot add the job to the index; `quorate job list` will omit it"),
    }
}

fn unescape(name: &str) -> String {
    name.replace("%2F", "/").replace("%25", "%")
}
