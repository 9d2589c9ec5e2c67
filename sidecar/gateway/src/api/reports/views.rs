//! The reports as cached views, so that all requests of one identity share one reader.
//!
//! A view reads its report again only when something may have changed, and then pauses in proportion to the time that
//! the reading took. This limits its share of the server's time at any size and rate of change.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::BoxStream};
use quorate::Client;
use quorate_recipes::{Error, Result, config::Config, inspect, internal::report_changes};
use quorate_reports::{
    STUCK_AFTER, client_error,
    jobs::{self, Job, JobFinder},
    locks::{self, Listing},
    sessions::{self, Session},
    settings::{self, Context, SettingsReport},
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    error::ApiError,
    inputs::Inputs,
    sources::Configuration,
    views::{Snapshot, Source, in_time},
};

const POLL_PERIOD: Duration = Duration::from_secs(1);
/// The pause after a reading is this many times its duration, within the limits of the report.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Some changes have no notification: a wait becomes too long, or a client authenticates.
const REFRESH_PERIOD: Duration = Duration::from_secs(15);
/// The estimated memory of a queue entry, a run, a session or a replica.
const ITEM_BYTES: usize = 400;

/// All locks, and the reports on tasks. The key is empty.
pub(crate) type LockList = Polled<AllLocks>;
/// One lock or none. The key is its path.
pub(crate) type LockAt = Polled<OneLock>;
/// All jobs, or the one whose path is the key.
pub(crate) type JobList = Polled<Jobs>;
/// All sessions. The key is empty.
pub(crate) type SessionList = Polled<Sessions>;
/// All applications and their replicas. The key is empty.
pub(crate) type Applications = Polled<Replicas>;

/// How to read a report, and when to read it again.
pub(crate) trait Reader: Default + Send + 'static {
    type Report: PartialEq + Send + Sync + 'static;
    /// Names the report in an error.
    const NAME: &'static str;
    const PAUSE_MIN: Duration = POLL_PERIOD;
    /// See [`Source::READS_EPHEMERALS`]. Such a report is read again when their digest changes.
    const READS_EPHEMERALS: bool = false;

    /// See [`Source::roots`].
    fn roots(_key: &str) -> Vec<String> {
        Vec::new()
    }

    /// Yields when the report may have changed. Without this or a digest, the report is read again after each pause.
    fn changes(_client: &Client, _key: &str) -> Option<BoxStream<'static, ()>> {
        None
    }

    fn read(&mut self, client: &Client, key: &str) -> impl Future<Output = Result<Self::Report>> + Send;

    fn items(report: &Self::Report) -> usize;
}

/// A report, or the denial of access to it. A denial is cached too, so that polling does not fill the audit log.
pub(crate) struct Reading<T>(Result<Arc<T>, ApiError>);

impl<T> Reading<T> {
    pub(crate) fn get(&self) -> Result<&T, ApiError> {
        self.0.as_deref().map_err(Clone::clone)
    }
}

impl<T> PartialEq for Reading<T> {
    fn eq(&self, other: &Self) -> bool {
        matches!((&self.0, &other.0), (Ok(one), Ok(other)) if Arc::ptr_eq(one, other))
    }
}

/// Returns the report that was read from a view, or why there is none.
pub(crate) fn report<T>(view: &Result<Arc<Snapshot<Reading<T>>>, ApiError>) -> Result<&T, ApiError> {
    view.as_ref().map_err(Clone::clone)?.value.get()
}

/// The view of a report.
pub(crate) struct Polled<R: Reader> {
    poller: Poller<R>,
    /// A denial is final, because a change of permissions discards the view.
    report: Result<Arc<R::Report>, ApiError>,
    revision: u64,
}

impl<R: Reader> Source for Polled<R> {
    type Value = Reading<R::Report>;
    const READS_EPHEMERALS: bool = R::READS_EPHEMERALS;

    fn roots(key: &str) -> Vec<String> {
        R::roots(key)
    }

    fn describe(key: &str) -> String {
        if key.is_empty() { R::NAME.to_owned() } else { format!("{} at {key:?}", R::NAME) }
    }

    async fn open(client: &Client, key: &str) -> Result<Self, ApiError> {
        let mut poller = Poller {
            reader: R::default(),
            client: client.clone(),
            key: key.to_owned(),
            changes: R::changes(client, key),
            digest: 0,
            pause: R::PAUSE_MIN,
        };
        let first_reading = async move {
            let report = match poller.read().await.map_err(api_error) {
                Err(error) if error.code() != "forbidden" => return Err(error),
                report => report.map(Arc::new),
            };
            Ok(Self { poller, report, revision: zxid(client).await? })
        };
        in_time::<Self, _>(key, first_reading).await
    }

    fn read(&mut self) -> (u64, Self::Value) {
        (self.revision, Reading(self.report.clone()))
    }

    async fn changed(&mut self, _: u64, inputs: &Inputs) -> Result<(), ApiError> {
        let Self { poller, report: Ok(current), revision } = self else { return std::future::pending().await };
        loop {
            sleep(poller.pause).await;
            let refresh = REFRESH_PERIOD.max(poller.pause * 10);
            timeout(refresh, poller.changed()).await.unwrap_or(Ok(())).map_err(api_error)?;
            inputs.check()?;
            let report = poller.read().await.map_err(api_error)?;
            if report != **current {
                *revision = zxid(&poller.client).await?;
                *current = Arc::new(report);
                return Ok(());
            }
        }
    }

    fn bytes(value: &Self::Value) -> usize {
        value.get().map_or(0, R::items) * ITEM_BYTES
    }
}

/// Reads a report, and detects that it may have changed.
struct Poller<R> {
    reader: R,
    client: Client,
    key: String,
    changes: Option<BoxStream<'static, ()>>,
    /// The digest of the sessions and ephemeral nodes before the last reading.
    digest: u64,
    pause: Duration,
}

impl<R: Reader> Poller<R> {
    async fn read(&mut self) -> Result<R::Report> {
        let started = Instant::now();
        if R::READS_EPHEMERALS {
            self.digest = self.client.admin().ephemerals_digest().await?;
        }
        let report = self.reader.read(&self.client, &self.key).await?;
        self.pause = (started.elapsed() * PAUSE_FACTOR).clamp(R::PAUSE_MIN, PAUSE_MAX);
        Ok(report)
    }

    async fn changed(&mut self) -> Result<()> {
        while R::READS_EPHEMERALS && self.client.admin().ephemerals_digest().await? == self.digest {
            sleep(POLL_PERIOD).await;
        }
        if let Some(changes) = &mut self.changes {
            changes.next().await.ok_or(quorate::Error::Closed)?;
            // The next reading covers the events that are already queued.
            while let Some(Some(())) = changes.next().now_or_never() {}
        }
        Ok(())
    }
}

/// The revision of a report, which has to keep growing when its view is opened again.
async fn zxid(client: &Client) -> Result<u64, ApiError> {
    Ok(client.admin().status().await?.zxid)
}

fn api_error(error: Error) -> ApiError {
    client_error(&error).map_or_else(|| ApiError::unavailable(&error), ApiError::from)
}

#[derive(Default)]
pub(crate) struct AllLocks;

impl Reader for AllLocks {
    type Report = Listing;
    const NAME: &'static str = "the locks";
    const READS_EPHEMERALS: bool = true;

    async fn read(&mut self, client: &Client, _: &str) -> Result<Listing> {
        locks::list(client, &client.admin(), STUCK_AFTER).await
    }

    fn items(listing: &Listing) -> usize {
        // A report on a task can have 4 KiB.
        listing.locks.iter().map(|lock| lock.queue.len()).sum::<usize>() + 10 * listing.tasks.len()
    }
}

#[derive(Default)]
pub(crate) struct OneLock;

impl Reader for OneLock {
    type Report = Listing;
    const NAME: &'static str = "the lock";
    /// Programs follow the leader of an election with this view.
    const PAUSE_MIN: Duration = Duration::from_millis(10);

    fn roots(key: &str) -> Vec<String> {
        vec![key.to_owned()]
    }

    fn changes(client: &Client, key: &str) -> Option<BoxStream<'static, ()>> {
        Some(inspect::changes(client, key).fuse().boxed())
    }

    async fn read(&mut self, client: &Client, key: &str) -> Result<Listing> {
        let locks = locks::read(client, key, STUCK_AFTER).await?.into_iter().collect();
        Ok(Listing { locks, tasks: Vec::new() })
    }

    fn items(listing: &Listing) -> usize {
        AllLocks::items(listing)
    }
}

/// It has no notifications, because the next run depends on the time.
#[derive(Default)]
pub(crate) struct Jobs(JobFinder);

#[derive(PartialEq)]
pub(crate) struct FoundJobs {
    pub(crate) jobs: Vec<Job>,
    /// See [`JobFinder::is_partial`].
    pub(crate) is_partial: bool,
}

impl Reader for Jobs {
    type Report = FoundJobs;
    const NAME: &'static str = "the jobs";

    fn roots(key: &str) -> Vec<String> {
        vec![if key.is_empty() { "/jobs".to_owned() } else { key.to_owned() }]
    }

    async fn read(&mut self, client: &Client, key: &str) -> Result<FoundJobs> {
        let jobs = match key {
            "" => jobs::list(client, &mut self.0, STUCK_AFTER).await?,
            path => jobs::read(client, path, STUCK_AFTER).await?.into_iter().collect(),
        };
        Ok(FoundJobs { jobs, is_partial: self.0.is_partial() })
    }

    fn items(found: &FoundJobs) -> usize {
        found.jobs.iter().map(|job| 1 + job.runs.len()).sum()
    }
}

#[derive(Default)]
pub(crate) struct Sessions;

impl Reader for Sessions {
    type Report = Vec<Session>;
    const NAME: &'static str = "the sessions";
    const READS_EPHEMERALS: bool = true;

    async fn read(&mut self, client: &Client, _: &str) -> Result<Vec<Session>> {
        let admin = client.admin();
        sessions::describe(&admin, admin.sessions().await?).await
    }

    fn items(sessions: &Vec<Session>) -> usize {
        sessions.iter().map(|session| 1 + session.owned.nodes.len() / 2).sum()
    }
}

#[derive(Default)]
pub(crate) struct Replicas;

impl Reader for Replicas {
    type Report = SettingsReport;
    const NAME: &'static str = "the applications";
    const PAUSE_MIN: Duration = Duration::from_millis(250);

    fn roots(_: &str) -> Vec<String> {
        vec![settings::ROOT.to_owned(), format!("{}-status", settings::ROOT)]
    }

    fn changes(client: &Client, _: &str) -> Option<BoxStream<'static, ()>> {
        Some(report_changes(client, settings::ROOT).fuse().boxed())
    }

    async fn read(&mut self, client: &Client, _: &str) -> Result<SettingsReport> {
        settings::report(client).await
    }

    fn items(report: &SettingsReport) -> usize {
        let lists = report.reports.iter().filter_map(|report| report.unbound.as_ref());
        let keys = lists
            .flat_map(|all| all.keys.iter().chain(&all.unread).chain(&all.overridden).chain(all.overriding.values()));
        let key_bytes: usize = keys.map(|key| size_of::<String>() + key.len()).sum();
        report.applications.len() + report.replicas.len() + report.reports.len() + key_bytes / ITEM_BYTES
    }
}

/// The view of the stored values in an application's contexts. See [`Configuration::key`].
pub(super) struct Contexts(Config);

impl Source for Contexts {
    /// The revision and the contexts.
    type Value = (u64, Vec<Context>);

    fn roots(key: &str) -> Vec<String> {
        Configuration::roots(key)
    }

    fn describe(key: &str) -> String {
        Configuration::describe(key)
    }

    async fn open(client: &Client, key: &str) -> Result<Self, ApiError> {
        Configuration::stored(client, key).await.map(Self)
    }

    fn read(&mut self) -> (u64, Self::Value) {
        let revision = self.0.revision();
        (revision, (revision, settings::contexts(&self.0)))
    }

    async fn changed(&mut self, revision: u64, _: &Inputs) -> Result<(), ApiError> {
        Ok(self.0.changed_since(revision).await.map(drop)?)
    }

    fn bytes((_, contexts): &Self::Value) -> usize {
        contexts.iter().flat_map(|context| &context.settings).map(|stored| ITEM_BYTES + 2 * stored.value.len()).sum()
    }
}
