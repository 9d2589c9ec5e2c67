//! Recipes stay correct while a permission is withdrawn, and recover when it returns.

use std::{collections::BTreeSet, time::Duration};

use futures_util::StreamExt;
use quorate::{
    Acl, ChangeReason, Client, ClientBuilder, EphemeralFilter, Error::NoAuth, LostReason, Permissions, Release,
};
use quorate_recipes::{
    App, Cache, CancellationToken, Config, Discovery, Election, Error, Hold, Instance, Job, Mutex, Partition,
    Partitions, Registry, RwLock, Semaphore,
    app::Health,
    config::replica_reports,
    discovery::{HealthStatus, InstanceBuilder, PayloadProfile},
    election::LeaderEvent,
    task,
};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::wait::{PATIENCE, eventually, soon};
use tokio::sync::mpsc;

use crate::logs;

/// `web` is the client whose permissions change. It is connected to an observer if there is one.
struct Setup {
    ensemble: TestEnsemble,
    web: Client,
    other: Client,
}

impl Setup {
    async fn start(observers: u8) -> Self {
        let builder = TestEnsemble::builder().members(1).observers(observers).tick(Duration::from_secs(3));
        let ensemble = builder.start().await.unwrap();
        let other = Client::builder(ensemble.endpoint(1)).session_timeout(PATIENCE);
        let other = other.auth("digest", "other:secret");
        let admin = quorate::Admin::new(ensemble.endpoint(1)).unwrap();
        let other = other.token(admin.issue_token("other").await.unwrap()).connect().await.unwrap();
        let server = ensemble.observers().next().unwrap_or(1);
        let web = Client::builder(ensemble.endpoint(server)).session_timeout(PATIENCE);
        let web = web.token(admin.issue_token("web").await.unwrap()).connect().await.unwrap();
        let setup = Self { ensemble, web, other };
        setup.grant("/").await;
        setup
    }

    /// Lets `web` read and write only below `path`.
    async fn grant(&self, path: &str) {
        let policy = format!(
            "mode = 'on'\n[other]\nwho = ['token:other']\nwrite = ['/']\nacl = ['/']\n\
             [local]\nwho = ['local']\nensemble = ['access']\n[web]\nwho = ['token:web']\nwrite = ['{path}']\n"
        );
        self.other.admin().set_access(&policy, None).await.unwrap();
    }

    /// Replaces the ACL of a node, so that `web` has only these permissions.
    async fn allow(&self, path: &str, permissions: Permissions) {
        let acl = [Acl::digest(Permissions::ALL, "other", "secret"), Acl::world(permissions)];
        self.other.set_acl(path, acl).await.unwrap();
    }

    async fn is_free(&self, path: &str) -> bool {
        self.other.children(path).opt().await.unwrap().is_none_or(|list| list.names.is_empty())
    }
}

fn stock(id: &str) -> InstanceBuilder {
    Instance::builder("stock").id(id).address("127.0.0.1").port(9999)
}

async fn views_are_stale_while_denied_and_catch_up(observers: u8) {
    let setup = Setup::start(observers).await;
    let Setup { web, other, .. } = &setup;
    let old = Registry::spring(other).register(stock("old")).await.unwrap();
    for path in ["/prices/tea", "/config/web/old"] {
        other.set(path, "1").or_create().await.unwrap();
    }
    let cache = Cache::new(web, "/prices").json::<u32>().await.unwrap();
    let config = Config::spring(web).application("web").await.unwrap();
    let view = Discovery::spring(web).service("stock").watch().await.unwrap();
    let fresh = || [cache.freshness(), config.freshness(), view.freshness()].map(|one| one.is_fresh());

    setup.grant("/typo").await;
    eventually("stale views", async || fresh() == [false; 3]).await;
    for path in ["/prices/tea", "/config/web/new"] {
        other.set(path, "2").or_create().await.unwrap();
    }
    let _new = Registry::spring(other).register(stock("new")).await.unwrap();
    old.deregister().await.unwrap();
    setup.grant("/").await;

    eventually("fresh views", async || fresh() == [true; 3]).await;
    assert_eq!(cache.get("tea").as_deref(), Some(&2));
    assert_eq!(config.snapshot().keys().count(), 2);
    assert_eq!(view.instances().iter().map(|one| one.id().to_owned()).collect::<Vec<_>>(), ["new"]);
}

#[quorate_testkit::test]
async fn views_on_a_member_are_stale_while_denied_and_catch_up() {
    views_are_stale_while_denied_and_catch_up(0).await;
}

#[quorate_testkit::test]
async fn views_on_an_observer_are_stale_while_denied_and_catch_up() {
    views_are_stale_while_denied_and_catch_up(1).await;
}

#[quorate_testkit::test]
async fn a_registration_needs_no_permission_above_an_existing_service() {
    logs::capture();
    let setup = Setup::start(0).await;
    setup.other.create("/fleet/stock").parents().await.unwrap();
    setup.allow("/fleet", Permissions::READ).await;

    let registry = Registry::curator(&setup.web, "/fleet", PayloadProfile::Spring);
    registry.register(stock("a")).await.unwrap().deregister().await.unwrap();

    let denials = || logs::count(&["a request was denied", "/fleet"]);
    assert_eq!(denials(), 0);
    setup.web.create("/fleet/stock").await.unwrap_err();
    assert_eq!(denials(), 1, "a denial would have been logged");
}

#[quorate_testkit::test]
async fn a_view_follows_acl_changes() {
    let setup = Setup::start(0).await;
    setup.other.set("/prices/tea", "1").or_create().await.unwrap();
    let cache = Cache::new(&setup.web, "/prices").json::<u32>().await.unwrap();

    setup.allow("/prices/tea", Permissions::CREATE).await;
    eventually("the unreadable entry to be omitted", async || cache.get("tea").is_none()).await;
    setup.other.set("/prices/tea", "2").await.unwrap();
    setup.allow("/prices/tea", Permissions::READ).await;
    eventually("the new value", async || cache.get("tea").as_deref() == Some(&2)).await;

    setup.allow("/prices", Permissions::CREATE).await;
    eventually("a stale cache", async || !cache.freshness().is_fresh()).await;
    setup.allow("/prices", Permissions::READ).await;
    eventually("a fresh cache", async || cache.freshness().is_fresh()).await;
}

#[quorate_testkit::test]
async fn a_setting_that_an_acl_hides_is_stale_instead_of_falling_back() {
    let setup = Setup::start(0).await;
    setup.other.set("/config/application/db/host", "shared").or_create().await.unwrap();
    setup.other.set("/config/web/db/host", "own").or_create().await.unwrap();
    let config = Config::spring(&setup.web).application("web").await.unwrap();
    let host = || config.get::<String>("db.host").unwrap();

    for path in ["/config/web/db/host", "/config/web/db"] {
        setup.allow(path, Permissions::CREATE).await;
        eventually("the denial", async || !config.freshness().is_fresh() || host() != "own").await;
        assert_eq!(host(), "own");
        setup.allow(path, Permissions::READ).await;
        eventually("fresh settings", async || config.freshness().is_fresh()).await;
    }

    setup.allow("/config/web/db/host", Permissions::CREATE).await;
    setup.other.delete("/config/web/db/host").await.unwrap();
    eventually("the deletion", async || config.freshness().is_fresh() && host() == "shared").await;
}

#[quorate_testkit::test]
async fn a_settings_report_catches_up_soon_after_a_denial() {
    let setup = Setup::start(0).await;
    setup.other.set("/config/web/size", "1").or_create().await.unwrap();
    let config = Config::spring(&setup.web).application("web").await.unwrap();
    let live = config.live::<u32>("size").await.unwrap();
    let reports = async || replica_reports(&setup.other, "/config", Some("web")).await.unwrap();
    eventually("the first report", async || reports().await.len() == 1).await;

    setup.grant("/config").await;
    setup.other.set("/config/web/size", "many").await.unwrap();
    eventually("the rejection", async || live.rejected().is_some()).await;
    // The denied write has no visible effect. It follows the rejection within a second.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    setup.grant("/").await;

    let reported = eventually("the new report", async || reports().await[0].rejected.len() == 1);
    tokio::time::timeout(Duration::from_secs(30), reported).await.unwrap();
}

#[quorate_testkit::test]
async fn a_watch_reports_a_new_node_that_it_may_not_read() {
    let setup = Setup::start(0).await;
    let mut states = setup.web.watch("/node").data();
    states.next().await.unwrap().unwrap();

    setup.other.create("/node").acl([Acl::digest(Permissions::ALL, "other", "secret")]).await.unwrap();

    assert!(matches!(soon("the denial", states.next()).await, Some(Err(NoAuth { .. }))));
}

#[quorate_testkit::test]
async fn denied_holders_lose_and_free_their_locks_although_the_permission_never_returns() {
    let setup = Setup::start(0).await;
    let web = &setup.web;
    let mutex = Mutex::new(web, "/mutex").unwrap().lock().await.unwrap();
    let writer = RwLock::new(web, "/rw").unwrap().write().await.unwrap();
    let permit = Semaphore::new(web, "/semaphore", 2).unwrap().acquire(1).await.unwrap();
    let leader = Election::builder(web, "/election").build().unwrap().campaign().await.unwrap();

    setup.grant("/typo").await;

    let holds: [&Hold; 4] = [&mutex, &writer, &permit, &leader];
    for hold in holds {
        assert_eq!(soon("the loss", hold.lost()).await, LostReason::PermissionDenied);
        assert!(!hold.is_held());
        assert!(setup.other.exists(hold.path()).await.unwrap().is_some(), "the work has time to stop");
    }
    drop((mutex, writer, permit, leader));
    for path in ["/mutex", "/rw", "/semaphore/leases", "/election"] {
        eventually(path, async || setup.is_free(path).await).await;
    }
}

#[quorate_testkit::test]
async fn a_denied_waiter_fails_and_leaves_the_queue() {
    let setup = Setup::start(0).await;
    let holder = Mutex::new(&setup.other, "/lock").unwrap().lock().await.unwrap();
    let (queued, mut is_queued) = mpsc::channel(64);
    let lock = Mutex::new(&setup.web, "/lock").unwrap().lock().on_event(move |event| _ = queued.try_send(event));
    let waiter = tokio::spawn(lock.into_future());
    is_queued.recv().await;

    setup.grant("/typo").await;

    assert!(matches!(soon("the waiter", waiter).await.unwrap(), Err(Error::Client(NoAuth { .. }))));
    holder.release().await.unwrap();
    eventually("an empty queue", async || setup.is_free("/lock").await).await;
}

/// This is the cleanup of a caller that gives up before it has learned the names of its nodes.
#[quorate_testkit::test]
async fn denied_session_removes_its_entry_by_prefix_and_learns_of_no_other() {
    let setup = Setup::start(0).await;
    let Setup { web, other, .. } = &setup;
    web.create("/lock/own-").ephemeral().sequential().parents().await.unwrap();
    web.create("/lock/own-nested/node").ephemeral().parents().await.unwrap();
    let foreign = other.create("/lock/own-").ephemeral().sequential().await.unwrap();
    setup.grant("/elsewhere").await;

    web.janitor().reserve().await.unwrap().send(Release::protected("/lock", "own-"));

    soon("the cleanup", web.janitor().idle()).await;
    assert_eq!(other.children("/lock").await.unwrap().names, [foreign.name(), "own-nested"]);
    assert!(other.exists("/lock/own-nested/node").await.unwrap().is_some());
    assert!(matches!(web.children("/lock").await, Err(NoAuth { .. })));
}

#[quorate_testkit::test]
async fn a_holder_that_may_not_read_its_node_notices_an_eviction() {
    let setup = Setup::start(0).await;
    let guard = Mutex::new(&setup.web, "/lock").unwrap().lock().await.unwrap();

    setup.allow(guard.path(), Permissions::CREATE).await;
    assert!(guard.verify().await.is_err());
    setup.other.delete(guard.path()).await.unwrap();

    assert_eq!(soon("the loss", guard.lost()).await, LostReason::NodeDeleted);
}

#[quorate_testkit::test]
async fn denied_cleanup_finishes_when_the_permission_returns() {
    let setup = Setup::start(0).await;
    // No ACL can deny the deletion of a session's own ephemeral node.
    setup.web.create("/parent/persistent").parents().await.unwrap();
    setup.allow("/parent", Permissions::READ).await;

    setup.web.janitor().reserve().await.unwrap().send(quorate::Release::node("/parent/persistent"));

    // The cleanup task works in order, so the first deletion has been denied when this one is done.
    setup.web.create("/later/node").parents().await.unwrap();
    setup.web.janitor().reserve().await.unwrap().send(quorate::Release::node("/later/node"));
    eventually("the later release", async || setup.is_free("/later").await).await;
    assert!(!setup.is_free("/parent").await);

    setup.allow("/parent", Permissions::ALL).await;
    eventually("the denied release", async || setup.is_free("/parent").await).await;
}

#[quorate_testkit::test]
async fn a_registration_recovers_from_a_denial_and_can_deregister_during_one() {
    let setup = Setup::start(0).await;
    let registration = Registry::spring(&setup.web).register(stock("a")).await.unwrap();
    let path = registration.path().to_owned();

    setup.grant("/typo").await;
    registration.set_health(HealthStatus::Failing { reason: "no database".into() });
    eventually("the denial", async || registration.error().is_some()).await;
    setup.grant("/").await;
    let is_down = async || String::from_utf8_lossy(&setup.other.get(&path).await.unwrap().data).contains("DOWN");
    eventually("the new status", is_down).await;

    setup.grant("/typo").await;
    registration.deregister().await.unwrap();
    assert_eq!(setup.other.exists(&path).await.unwrap(), None);
}

#[quorate_testkit::test]
async fn elections_partitions_and_jobs_stop_while_denied_and_resume() {
    let setup = Setup::start(0).await;
    let web = &setup.web;
    let shutdown = CancellationToken::new();
    let election = Election::builder(web, "/election").build().unwrap();
    let partitions = Partitions::new(web, "/partitions", ["a"]).unwrap();
    let job = Job::builder(web, "/job").every(Duration::from_millis(200)).build().unwrap();
    let (started, mut starts) = mpsc::channel(64);
    let work = |stop: CancellationToken| {
        started.try_send(stop).unwrap();
        std::future::pending::<Result<(), String>>()
    };
    let recipes = || async {
        tokio::select! {
            result = election.try_run(shutdown.clone(), |term| work(term.cancellation())) => result,
            result = partitions.try_run(shutdown.clone(), |partition: Partition| work(partition.cancellation())) => result,
            result = job.run(shutdown.clone(), |run| work(run.cancellation())) => result,
        }
    };
    let operator = async {
        let mut running = Vec::new();
        for _ in 0..3 {
            running.push(starts.recv().await.unwrap());
        }
        setup.grant("/typo").await;
        for stop in running {
            stop.cancelled().await;
        }
        eventually("the replica to leave its group", async || setup.is_free("/partitions/members").await).await;
        eventually("a denied campaign", async || format!("{:?}", *election.watch_state().borrow()).contains("Failed"))
            .await;
        setup.grant("/").await;
        for _ in 0..3 {
            starts.recv().await.unwrap();
        }
    };

    tokio::select! {
        result = recipes() => panic!("a recipe gave up: {result:?}"),
        () = soon("the recovery", operator) => {}
    }

    // `spawn_while_ready` runs them again whenever the replica becomes ready, which can be during a denial.
    logs::capture();
    setup.grant("/typo").await;
    let denials = || logs::count(&["failed to read or create the job's node", "\"/job\""]);
    let before = denials();
    let operator = async {
        eventually("a denied start", async || denials() > before).await;
        setup.grant("/").await;
        for _ in 0..3 {
            starts.recv().await.unwrap();
        }
    };
    tokio::select! {
        result = recipes() => panic!("a restarted recipe gave up: {result:?}"),
        () = soon("the recovery", operator) => {}
    }
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn elections_partitions_and_jobs_outlast_a_revoked_token() {
    logs::capture();
    let setup = Setup::start(0).await;
    let admin = setup.other.admin();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("token");
    std::fs::write(&file, admin.issue_token("web").await.unwrap()).unwrap();
    let web = Client::builder(setup.ensemble.endpoint(1)).token_file(&file).request_timeout(Duration::from_secs(1));
    let web = web.retry(quorate::RetryPolicy::never()).session_timeout(Duration::from_secs(6)).connect().await.unwrap();
    let session = web.session().unwrap();
    let shutdown = CancellationToken::new();
    let election = Election::builder(&web, "/revoked/election").build().unwrap();
    let partitions = Partitions::new(&web, "/revoked/partitions", ["a"]).unwrap();
    let job = Job::builder(&web, "/revoked/job").every(Duration::from_millis(200)).build().unwrap();
    let (started, mut starts) = mpsc::channel(64);
    let work = |name: &'static str| {
        started.try_send(name).unwrap();
        std::future::pending::<Result<(), String>>()
    };
    let operator = async {
        for _ in 0..3 {
            starts.recv().await.unwrap();
        }
        admin.end_tokens("web", None).await.unwrap();
        // A token that is replaced before the recipes' own requests have failed would interrupt nothing.
        for path in ["/revoked/election", "/revoked/partitions", "/revoked/job"] {
            eventually(path, async || logs::count(&[path, "retrying", "cannot authenticate"]) > 0).await;
        }
        eventually("the loss of the session", async || !session.is_live()).await;
        std::fs::write(&file, admin.issue_token("web").await.unwrap()).unwrap();
        let mut resumed = BTreeSet::new();
        while resumed.len() < 3 {
            resumed.insert(starts.recv().await.unwrap());
        }
    };

    tokio::select! {
        result = election.try_run(shutdown.clone(), |_| work("election")) => panic!("the election gave up: {result:?}"),
        result = partitions.try_run(shutdown.clone(), |_| work("partition")) => panic!("partitions gave up: {result:?}"),
        result = job.run(shutdown.clone(), |_| work("job")) => panic!("the job gave up: {result:?}"),
        () = soon("the recovery", operator) => {}
    }
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn partition_restarts_only_as_a_member_of_the_group_after_a_replaced_token() {
    let setup = Setup::start(0).await;
    let admin = setup.other.admin();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, admin.issue_token("web").await.unwrap()).unwrap();
    let web = Client::builder(setup.ensemble.endpoint(1)).token_file(file.path());
    let web = web.connect().await.unwrap();
    let partitions = Partitions::new(&web, "/replaced", ["a"]).unwrap();
    let (started, mut starts) = mpsc::channel(64);
    let work = |partition: Partition| {
        started.try_send(partition.token().get()).unwrap();
        std::future::pending::<Result<(), String>>()
    };
    let operator = async {
        starts.recv().await.unwrap();
        admin.end_tokens("web", None).await.unwrap();
        eventually("the expiry of the session", async || setup.is_free("/replaced/members").await).await;
        std::fs::write(&file, admin.issue_token("web").await.unwrap()).unwrap();

        let token = starts.recv().await.unwrap();
        let members = setup.other.children("/replaced/members").await.unwrap().names;
        let member = format!("/replaced/members/{}", members.first().expect("the owner is a member"));
        assert!(setup.other.get(&member).await.unwrap().stat.czxid < token, "the term is older than the membership");
    };

    tokio::select! {
        result = partitions.try_run(CancellationToken::new(), work) => panic!("partitions gave up: {result:?}"),
        () = soon("the recovery", operator) => {}
    }
}

#[quorate_testkit::test]
async fn session_adopts_a_renewed_token_on_its_preferred_endpoint_without_a_warning() {
    logs::capture();
    let setup = Setup::start(1).await;
    let admin = setup.other.admin();
    let observer = setup.ensemble.endpoint(setup.ensemble.observers().next().unwrap());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, admin.issue_token("expiring").await.unwrap()).unwrap();
    setup.web.sync("/").await.unwrap();
    let web = Client::builder(&observer).fallback(setup.ensemble.endpoint(1)).token_file(file.path());
    let web = web.session_timeout(PATIENCE).connect().await.unwrap();
    let mut states = web.states();

    std::fs::write(&file, admin.issue_token("web").await.unwrap()).unwrap();

    assert_eq!(soon("the renewal", states.next()).await.unwrap().reason, ChangeReason::TokenRenewed);
    assert_eq!(soon("the new connection", states.next()).await.unwrap().reason, ChangeReason::Resumed);
    admin.end_tokens("expiring", None).await.unwrap();
    web.create("/renewed").await.unwrap();
    assert!(futures_util::poll!(states.next()).is_pending(), "the old token was still in use");
    admin.set_access("mode = 'off'", None).await.unwrap();
    let sessions = admin.sessions().await.unwrap();
    let server = |client: &Client| sessions.iter().find(|one| one.id == client.session().unwrap().id()).unwrap().member;
    assert_eq!(server(&web), server(&setup.web), "the session has left the observer");
    assert_eq!(logs::count(&["WARN", "the token file has changed"]), 0);
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn unusable_token_file_is_reported_and_interrupts_nothing() {
    logs::capture();
    let setup = Setup::start(0).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, setup.other.admin().issue_token("web").await.unwrap()).unwrap();
    let web = Client::builder(setup.ensemble.endpoint(1)).token_file(file.path()).session_timeout(PATIENCE);
    let web = web.connect().await.unwrap();
    let mut states = web.states();

    std::fs::write(&file, "").unwrap();

    let warning = ["WARN", "cannot use the changed token file", file.path().to_str().unwrap()];
    eventually("the warning", async || logs::count(&warning) == 1).await;
    web.create("/still-connected").await.unwrap();
    assert!(futures_util::poll!(states.next()).is_pending());
}

#[quorate_testkit::test]
async fn liveness_lists_a_stopped_job_once() {
    let setup = Setup::start(0).await;
    setup.grant("/elsewhere").await;
    let job = Job::builder(&setup.web, "/denied").every(Duration::from_secs(1)).build().unwrap();
    let stopped = || task::statuses(&setup.web).iter().filter(|task| task.state.needs_restart()).count();

    let service = App::new(&setup.web, stock("a")).register(false).handle_signals(false).run(async |app| {
        // The text of an error does not show which task ran the job.
        let (sender, receiver) = tokio::sync::oneshot::channel();
        app.spawn_named("wrapper", async move |leaving| {
            sender.send(job.run(leaving, async |_| Ok::<_, String>(())).await).unwrap();
            Err("the job has stopped")
        });
        app.spawn_named("unrelated", async |_| receiver.await.unwrap());
        eventually("the failures", async || stopped() == 3).await;

        let list = "job task /denied is stopped, background task unrelated is stopped";
        assert_eq!(app.health().liveness().1, format!("liveness check failed: {list}; see the instance's log"));
        Ok::<_, String>(())
    });
    service.await.unwrap();
}

/// With the default retry policy, the campaign itself fails only after more than a minute.
#[quorate_testkit::test]
async fn task_is_reported_as_denied_soon_after_its_token_is_revoked() {
    let setup = Setup::start(0).await;
    let election = Election::builder(&setup.web, "/election").build().unwrap();
    let has_state = async |state| task::statuses(&setup.web).iter().any(|task| task.state.name() == state);
    let operator = async {
        eventually("a leader", async || has_state("running").await).await;
        setup.other.admin().end_tokens("web", None).await.unwrap();
        eventually("the denial", async || has_state("denied").await).await;
    };

    tokio::select! {
        result = election.try_run(CancellationToken::new(), |_| std::future::pending::<Result<(), String>>()) => {
            panic!("the election gave up: {result:?}")
        }
        () = operator => {}
    }
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn denied_tasks_are_reported_without_failing_a_probe_and_recover() {
    let setup = Setup::start(0).await;
    let web = &setup.web;
    let election = Election::builder(web, "/work/leader").build().unwrap();
    let partitions = Partitions::new(web, "/work/partitions", ["a"]).unwrap();
    let frequent = Job::builder(web, "/work/frequent").every(Duration::from_millis(200)).build().unwrap();
    let rare = Job::builder(web, "/work/rare").cron("0 0 1 1 *", "UTC").build().unwrap();
    let lead = || std::future::pending::<Result<(), String>>();
    let succeed = |_| std::future::ready(Ok::<_, String>(()));
    let states = || {
        let tasks = task::statuses(web).into_iter().filter(|task| task.name.starts_with("/work"));
        tasks.map(|task| task.state.name()).collect::<Vec<_>>()
    };
    let is_healthy = async || matches!(states()[..], ["running", "running", "idle" | "running", "idle"]);
    let reports = async || {
        let filter = EphemeralFilter::default().sequential().data(4096);
        task::reports(&setup.other.admin().ephemerals(filter).await.unwrap())
    };
    let operator = async |health: Health| {
        eventually("healthy tasks", is_healthy).await;
        let is_started = async || setup.other.exists("/jobs-index/%2Fwork%2Frare").await.unwrap().is_some();
        eventually("the start of the rare job", is_started).await;

        setup.grant("/tasks-status").await;

        eventually("denied tasks", async || states() == ["denied"; 4]).await;
        let (status, text) = health.liveness();
        assert!(status.is_success() && text.contains("job task /work/rare is denied"), "{status}: {text}");
        assert_eq!(health.check(), Ok(()));
        eventually("the reports", async || reports().await.len() == 4).await;

        setup.grant("/").await;

        eventually("the recovery", is_healthy).await;
        eventually("no reports", async || reports().await.is_empty()).await;
        assert_eq!(health.liveness().1, "live");
    };

    let service = App::new(web, stock("a")).run(async |app| {
        app.health().ready().await;
        tokio::select! {
            result = election.try_run(app.leaving(), |_| lead()) => result,
            result = partitions.try_run(app.leaving(), |_| lead()) => result,
            result = frequent.run(app.leaving(), succeed) => result,
            result = rare.run(app.leaving(), succeed) => result,
            () = operator(app.health()) => Ok(()),
        }
    });
    Box::pin(service).await.unwrap();
}

#[quorate_testkit::test]
async fn a_partition_that_may_not_be_owned_is_reported() {
    let setup = Setup::start(0).await;
    setup.other.create("/partitions/owners/a").parents().await.unwrap();
    setup.allow("/partitions/owners/a", Permissions::READ).await;
    let partitions = Partitions::new(&setup.web, "/partitions", ["a", "b"]).unwrap();
    let state = || task::statuses(&setup.web).pop().map(|task| (task.state.name(), task.running));
    let operator = async {
        eventually("the denial", async || state() == Some(("denied", 1))).await;
        setup.allow("/partitions/owners/a", Permissions::ALL).await;
        eventually("the recovery", async || state() == Some(("running", 2))).await;
    };

    let work = |_| std::future::pending::<Result<(), String>>();
    tokio::select! {
        result = partitions.try_run(CancellationToken::new(), work) => panic!("the partitions gave up: {result:?}"),
        () = operator => {}
    }
}

#[quorate_testkit::test]
async fn an_election_observer_reports_a_denial_and_catches_up() {
    let setup = Setup::start(0).await;
    let candidate = |client, id| Election::builder(client, "/election").id(id).build().unwrap();
    let first = candidate(&setup.other, "first").campaign().await.unwrap();
    let mut leaders = candidate(&setup.web, "observer").observe();
    leaders.next().await.unwrap().unwrap();

    setup.grant("/typo").await;
    assert!(matches!(soon("the next item", leaders.next()).await, Some(Err(Error::Client(NoAuth { .. })))));
    first.resign().await.unwrap();
    let _second = candidate(&setup.other, "second").campaign().await.unwrap();
    setup.grant("/").await;

    assert!(
        matches!(soon("the next item", leaders.next()).await, Some(Ok(LeaderEvent::Leader { id, .. })) if id == "second")
    );
}

#[quorate_testkit::test]
async fn a_revoked_token_makes_views_stale_and_does_not_start_from_a_cache_file() {
    let Setup { ensemble, other, .. } = &Setup::start(0).await;
    let directory = tempfile::tempdir().unwrap();
    let token = other.admin().issue_token("web").await.unwrap();
    other.set("/prices/tea", "1").or_create().await.unwrap();
    // The second endpoint is a port of the ensemble that does not serve this protocol, like a member that is down.
    let endpoints = [ensemble.endpoint(1), format!("http://{}", ensemble.zookeeper_endpoint(1))];
    let builder = || -> ClientBuilder { Client::builder(endpoints.to_vec()).token(token.clone()) };
    let start = async |client: Client| {
        tokio::join!(
            Cache::new(&client, "/prices").json::<u32>().cache_in(directory.path()).into_future(),
            Config::spring(&client).application("web").cache_in(directory.path()).into_future(),
            Discovery::spring(&client).service("stock").cache_in(directory.path()).watch(),
        )
    };
    let (cache, config, view) = start(builder().connect().await.unwrap()).await;
    let cache = cache.unwrap();
    let _config = config.unwrap();
    let _view = view.unwrap();

    other.admin().end_tokens("web", None).await.unwrap();

    eventually("a stale cache", async || !cache.freshness().is_fresh()).await;
    let (cache, config, view) = start(builder().build().unwrap()).await;
    for error in [format!("{:?}", cache.err()), format!("{:?}", config.err()), format!("{:?}", view.err())] {
        assert!(error.contains("NotPermitted"), "{error}");
    }
}

#[quorate_testkit::test]
async fn optional_settings_and_views_fail_if_they_are_denied() {
    let setup = Setup::start(0).await;
    setup.grant("/elsewhere").await;
    let token = setup.other.admin().issue_token("revoked").await.unwrap();
    setup.other.admin().end_tokens("revoked", None).await.unwrap();
    let revoked = Client::builder(setup.ensemble.endpoint(1)).token(token).build().unwrap();
    let is_rejected = async || matches!(revoked.ready(Duration::ZERO).await, Err(quorate::Error::NotPermitted { .. }));
    eventually("the rejection", is_rejected).await;

    for (client, expected) in [(&setup.web, "NoAuth"), (&revoked, "NotPermitted")] {
        let (config, view) = tokio::join!(
            Config::spring(client).application("web").optional().build(),
            Discovery::spring(client).service("stock").optional().watch(),
        );

        for error in [format!("{:?}", config.err()), format!("{:?}", view.err())] {
            assert!(error.contains(expected), "{error}");
        }
    }
}
