//! Exports the problems of applications that `quorate check` finds, so that they can raise alerts.
//!
//! Only the leader checks, and only while its metrics are scraped.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use opentelemetry::KeyValue;
use parking_lot::Mutex;
use quorate_reports::{Area, Findings, Problem, STUCK_AFTER, Severity, check_applications};
use quorate_sidecar::internal::{
    gateway::{Plugin, StartError, Started},
    status::Role,
};
use tokio::{sync::Notify, time::Instant};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::{ApiError, Host, Principal, inputs::Inputs, pool::Pool};

const INTERVAL: Duration = Duration::from_secs(30);
/// The interval is at least this multiple of a check's duration.
const PAUSE_PER_WORK: u32 = 20;
const AREAS: [Area; 5] = [Area::Settings, Area::Jobs, Area::Services, Area::Locks, Area::Tasks];

/// The plugin of a sidecar that needs nothing else of the gateway.
#[derive(Debug)]
pub(crate) struct OnlyProblemGauge;

impl Plugin for OnlyProblemGauge {
    fn start(&self, host: Host) -> BoxFuture<'_, Result<Started, StartError>> {
        let task = AbortOnDropHandle::new(tokio::spawn(export(host)));
        let stop = async { drop(task) }.boxed();
        async { Ok(Started { routes: axum::Router::new(), leave: async {}.boxed(), stop }) }.boxed()
    }
}

/// Runs until it is dropped.
pub(crate) async fn export(host: Host) {
    let problems = Arc::new(Mutex::new(None::<Vec<Problem>>));
    let scraped = Arc::new(Notify::new());
    let (found, notify) = (problems.clone(), scraped.clone());
    let gauge = host.meter().u64_observable_gauge("quorate_check_problems");
    let gauge = gauge.with_description("Problems of applications that `quorate check` finds, on the leader.");
    let gauge = gauge.with_callback(move |gauge| {
        notify.notify_one();
        let Some(found) = &*found.lock() else { return };
        for (severity, name) in [(Severity::Warning, "warning"), (Severity::Fault, "fault")] {
            for area in AREAS {
                let count = found.iter().filter(|problem| problem.area == area && problem.kind == severity).count();
                gauge.observe(count as u64, &[KeyValue::new("area", area.name()), KeyValue::new("severity", name)]);
            }
        }
    });
    gauge.build();
    let mut pause = INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        scraped.notified().await;
        let started = Instant::now();
        let found =
            if host.is_ready() && host.status().status.role == Role::Leader { check(&host).await } else { None };
        *problems.lock() = found;
        pause = INTERVAL.max(started.elapsed() * PAUSE_PER_WORK);
    }
}

/// Returns `None` if the check fails. An area that was checked only in part counts as one problem.
async fn check(host: &Host) -> Option<Vec<Problem>> {
    let pool = Pool::new(host.clone(), TaskTracker::new(), None);
    let _stop = StopOnDrop(&pool);
    let checking = async {
        Inputs::of_applications(host).check()?;
        let (client, admin) = (pool.reader(&Principal::sidecar())?, pool.admin(&Principal::sidecar()));
        let findings = tokio::time::timeout(INTERVAL, check_applications(&client, &admin, STUCK_AFTER).boxed()).await;
        findings.map_err(|_| ApiError::unavailable("the check timed out"))
    };
    let failed =
        |error: &ApiError| tracing::warn!(%error, "failed to check the applications for `quorate_check_problems`");
    let Findings { problems, unchecked } = checking.await.inspect_err(failed).ok()?;
    Some(problems.into_iter().chain(unchecked.into_iter().map(Problem::from)).collect())
}

struct StopOnDrop<'a>(&'a Pool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}
