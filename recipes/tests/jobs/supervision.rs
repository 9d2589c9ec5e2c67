//! Time limits, overdue runs and the metrics of jobs.

use quorate::ChildrenEvent;
use quorate_recipes::{
    Config, Mutex,
    job::{JobControl, JobSettings},
    task::{TaskState, statuses},
};

use super::*;
use crate::metrics::Recorded;

async fn measured(ensemble: &TestEnsemble) -> (Client, Recorded) {
    let metrics = Recorded::default();
    let builder = Client::builder(ensemble.endpoints()).session_timeout(PATIENCE);
    (builder.recorder(metrics.clone()).connect().await.unwrap(), metrics)
}

#[quorate_testkit::test]
async fn a_hung_run_is_reported_once_while_it_skips_due_times() {
    logs::capture();
    let ensemble = patient_ensemble().await;
    let (client, metrics) = measured(&ensemble).await;
    let job = Job::builder(&client, "/overdue-job").name("export").every(Duration::from_millis(50));
    let mut replica = Replica::start(job, Code::Hangs);
    replica.next_run().await;
    // A slow start also skips due times.
    let before = metrics.get("quorate.job.skipped export");

    eventually("three skipped due times", async || metrics.get("quorate.job.skipped export") >= before + 3).await;

    assert_eq!(logs::count(&["job run is overdue", "/overdue-job"]), 1);
    assert_eq!(statuses(&client)[0].state, TaskState::Overdue);
}

#[quorate_testkit::test]
async fn a_timed_out_run_is_dropped_under_its_lock_and_recorded_as_failed() {
    struct ReportOnDrop(Run, mpsc::Sender<bool>);
    impl Drop for ReportOnDrop {
        fn drop(&mut self) {
            _ = self.1.try_send(self.0.is_held());
        }
    }
    let ensemble = patient_ensemble().await;
    let limit = Duration::from_millis(50);
    let job = Job::builder(&client(&ensemble).await, "/job").every(limit).run_within(limit).build().unwrap();
    let running = job.clone();
    let (report, mut was_held) = mpsc::channel(2);
    let work = move |run| {
        let guard = ReportOnDrop(run, report.clone());
        async move {
            let _guard = guard;
            std::future::pending::<Result<(), Error>>().await
        }
    };
    tokio::spawn(async move { running.run(CancellationToken::new(), work).await });

    for _ in 0..2 {
        assert_eq!(soon("a dropped run", was_held.recv()).await, Some(true));
    }

    let run = job.history().await.unwrap().pop().unwrap();
    assert_eq!((run.outcome, run.error.as_deref()), (Outcome::Failed, Some("timed out after 50ms")));
}

#[quorate_testkit::test]
async fn the_last_success_survives_a_restart_and_a_failure() {
    let ensemble = patient_ensemble().await;
    client(&ensemble).await.create("/job").data(OLD_RECORD).await.unwrap();
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let before = now();
    let mut gauges = Vec::new();

    for (hour, code) in [(3, Code::Succeeds), (24 + 3, Code::Fails)] {
        let (client, metrics) = measured(&ensemble).await;
        let mut replica = Replica::start(daily(&client, "/job", 3, hour), code);
        replica.next_run().await;
        replica.stop().await;
        gauges.push(metrics.get("quorate.job.last_success /job"));
    }

    assert!((before..=now()).contains(&gauges[0]) && gauges[1] == gauges[0], "{gauges:?}");
}

#[quorate_testkit::test]
async fn a_hung_run_becomes_overdue_after_a_resume_and_a_change_of_the_schedule() {
    let ensemble = patient_ensemble().await;
    let client = client(&ensemble).await;
    let config =
        Config::spring(&client).defaults(serde_json::json!({"job": {"cron": "-", "zone": "UTC"}})).await.unwrap();
    let settings = config.live::<JobSettings>("job").await.unwrap();
    let _replica = Replica::start(Job::builder(&client, "/job").live(&settings, JobSettings::clone), Code::Hangs);
    let control = JobControl::new(&client, "/job").unwrap();
    eventually("the pause", async || control.pause().await.is_ok()).await;
    control.start(client.sleep(PATIENCE)).await.unwrap();

    client.set("/config/application/job.cron", "* * * * * *").or_create().await.unwrap();
    control.resume().await.unwrap();

    eventually("an overdue run", async || statuses(&client)[0].state == TaskState::Overdue).await;
}

#[quorate_testkit::test]
async fn a_starting_replica_does_not_queue_behind_a_dead_holder_and_reports_the_missed_due_times() {
    // With a longer session, the wait for its expiry would alone cover the expected number of due times.
    let ensemble = timeouts::ensemble(1).tick(Duration::from_secs(2)).start().await.unwrap();
    let crashed = Client::builder(ensemble.endpoints()).session_timeout(Duration::from_secs(4)).await.unwrap();
    let (client, metrics) = measured(&ensemble).await;
    client.create("/job").data(OLD_RECORD).await.unwrap();
    let guard = Mutex::new(&crashed, "/job").unwrap().lock().await.unwrap();
    let mut children = client.watch("/job").children();
    crashed.abandon();

    let _replica = Replica::start(Job::builder(&client, "/job").every(Duration::from_millis(50)), Code::Succeeds);

    while let Some(Ok(ChildrenEvent::Set(list))) = soon("the expiry", children.next()).await
        && list.names.iter().any(|name| guard.path().ends_with(name))
    {
        assert_eq!(list.names.len(), 1, "only the holder is queued: {:?}", list.names);
    }
    eventually("the missed due times", async || metrics.get("quorate.job.skipped /job") >= 100).await;
}

#[quorate_testkit::test]
async fn due_times_that_are_too_late_to_run_count_as_skipped() {
    let ensemble = patient_ensemble().await;
    let (client, metrics) = measured(&ensemble).await;
    let record = r#"{"v":1,"due":"2020-01-01T03:00:00Z"}"#;
    client.create("/job").data(record).await.unwrap();

    let replica = Replica::start(daily(&client, "/job", 3, 24 + 10).missed(Missed::Skip), Code::Succeeds);

    eventually("two skipped due times", async || metrics.get("quorate.job.skipped /job") == 2).await;
    assert_eq!(replica.stop().await, 0);
}

#[quorate_testkit::test]
async fn a_replica_that_starts_after_a_lost_run_lets_the_others_go_first() {
    let ensemble = TestEnsemble::builder().members(1).tick(Duration::from_secs(2)).start().await.unwrap();
    let client = client(&ensemble).await;
    let job = || Job::builder(&client, "/job").every(Duration::from_secs(2));
    let mut crashed = Replica::start(job(), Code::Hangs);
    crashed.next_run().await;
    crashed.task.abort();

    let due = Replica::start(job(), Code::Succeeds).next_run().await;

    assert!(due.elapsed().unwrap() >= Duration::from_millis(500));
}
