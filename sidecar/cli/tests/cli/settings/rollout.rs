//! `--wait --rollback-on-failure`, and the warning about keys that no replica binds.

use std::time::Duration;

use quorate::{Acl, Client, Permissions};
use quorate_recipes::{
    Config, Instance, Registry,
    config::{ConfigBuilder, Env, History},
    discovery::{Registration, Status},
};
use rustix::process::Signal;
use serde_json::json;

use super::Fixture;
use crate::{
    process::{Finished, Process, eventually_blocking, quorate, start},
    timeouts,
};

/// Longer than any test, for those that must end before the window does.
const LONG: &str = "--health-window 1h";

impl Fixture {
    fn block_on<T>(&self, future: impl IntoFuture<Output = T>) -> T {
        self.runtime.block_on(future.into_future())
    }

    fn run_line(&self, line: &str) -> Finished {
        self.run(&line.split(' ').collect::<Vec<_>>())
    }

    /// Starts `config LINE --wait --rollback-on-failure`, and waits for its commit.
    fn roll_out(&self, line: &str) -> Process {
        let mut command = quorate(format!("config {line} --wait --rollback-on-failure").split(' '));
        command.current_dir(self.directory.path());
        let mut running = start(command.env("QUORATE_ENDPOINT", self.ensemble.endpoint(1)));
        running.out("committed as revision");
        running
    }

    /// Registers an instance of `orders` in a session of its own.
    fn instance(&self, id: &str) -> (Registration, Client) {
        let client = self.block_on(timeouts::client(self.ensemble.endpoints()).connect()).unwrap();
        let instance = Instance::builder("orders").id(id).address("127.0.0.1").port(1);
        (self.block_on(Registry::spring(&client).register(instance)).unwrap(), client)
    }

    /// Creates the node of an instance as Curator does. Deleting it looks like a crash.
    fn spring_instance(&self, id: &str) -> String {
        let path = format!("/services/orders/{id}");
        let data = json!({"name": "orders", "id": id, "address": "a", "port": 1});
        self.block_on(self.client.create(&path).data(data.to_string()).ephemeral().parents()).unwrap();
        path
    }

    fn value(&self) -> String {
        self.out(&["get", "orders", "pool.max"]).trim().to_owned()
    }
}

#[track_caller]
fn assert_exit(finished: &Finished, code: i32, error: &str) {
    assert!(finished.code == Some(code) && finished.err.contains(error), "{finished:?}");
}

#[test]
#[ignore = "second tier: without --wait, the command waits only 3 s for the replica"]
fn a_forced_rejection_is_printed_without_wait_together_with_the_command_that_undoes_it() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _pool = fixture.replica("prod", Duration::ZERO, 1);
    let before = fixture.out(&["export", "orders"]);

    for edit in ["set orders pool.max=4.50", "set orders --profile prod pool.max=4.50 -o json"] {
        let stored = fixture.run_line(&format!("{edit} --force"));
        assert_exit(&stored, 0, "warning: 1 of 1 replicas rejected");
        assert!(format!("{stored:?}").contains("expected a number"), "{stored:?}");

        let (_, undo) = stored.err.split_once("undo it with `quorate config ").unwrap();
        let undone = fixture.run_line(undo.trim_end_matches(['`', '\n']));
        assert!(undone.code == Some(0) && !undone.err.contains("rejected"), "{undone:?}");
        assert_eq!(fixture.out(&["export", "orders"]), before);
    }
}

#[test]
#[ignore = "second tier: without --wait, the command waits only 3 s for the replica"]
fn a_rejected_edit_is_undone_without_any_flag() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _pool = fixture.replica("prod", Duration::ZERO, 1);
    fixture.write("application.yml", "pool.max: 2O");

    for edit in ["set orders pool.max=2O", "unset orders pool.max --wait", "import orders application.yml -o json"] {
        assert_exit(&fixture.run_line(edit), 11, "pass --force");
        assert_eq!(fixture.value(), "1");
    }
}

#[test]
fn an_earlier_rejection_does_not_undo_an_edit() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _pool = fixture.replica("prod", Duration::ZERO, 1);
    assert_exit(&fixture.run_line("set orders pool.max=bad --wait --force"), 1, "the change is stored");

    for (value, flags) in [("worse", "--wait"), ("worst", "--wait --rollback-on-failure")] {
        assert_exit(&fixture.run_line(&format!("set orders pool.max={value} {flags}")), 1, "the settings before it");
        assert_eq!(fixture.value(), value);
    }
    fixture.write("application.yml", "other: 1");
    assert_exit(&fixture.run_line("import orders application.yml --wait"), 0, "");
}

#[test]
#[ignore = "second tier: long"]
fn an_edit_is_not_undone_if_a_concurrent_edit_may_be_the_cause() {
    let fixture = Fixture::start();
    let path = "/config-status/orders/slow";
    let report = |revision: u64, rejected: serde_json::Value| {
        let report = json!({
            "application": "orders", "profiles": [], "contexts": ["/config/orders"], "host": "slow", "pid": 1,
            "revision": revision, "rejected": rejected,
        });
        fixture.block_on(fixture.client.set(path, report.to_string())).unwrap();
    };
    let config = fixture.block_on(Config::spring(&fixture.client).application("orders").report(false)).unwrap();
    let set = |key: &str, value: &str| {
        fixture.block_on(config.refresh()).unwrap();
        fixture.block_on(config.edit().set(key, value).apply()).unwrap().revision
    };
    fixture.block_on(fixture.client.create(path).ephemeral().parents()).unwrap();

    for (other, rejected_key, code, remaining) in [
        ("pool.max", "pool.max", 1, "other"),
        ("pool.min", "pool.min", 1, "2"),
        ("placeholder", "pool.min", 1, "2"),
        ("unrelated", "pool.max", 11, "1"),
    ] {
        let applied = set("pool.max", "1");
        report(applied, json!([]));
        let mut command = quorate("config set orders pool.max=2 --wait".split(' '));
        let mut running = start(command.env("QUORATE_ENDPOINT", fixture.ensemble.endpoint(1)));
        running.out("committed as revision");

        let revision = set(other, "other");
        let rejection = json!({
            "prefix": "pool", "revision": revision, "applied_revision": applied, "reason": "bad", "keys": [rejected_key],
        });
        report(revision, json!([rejection]));

        assert_exit(&running.end(), code, "replicas rejected");
        assert_eq!([fixture.value().as_str(), fixture.out(&["get", "orders", other]).trim()], [remaining, "other"]);
    }
}

#[test]
fn waiting_fails_if_no_replica_reads_the_change() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _pool = fixture.replica("prod", Duration::ZERO, 1);

    for edit in ["set ordres pool.max=2", "set orders --profile prdo pool.max=2", "unset ordres pool.max"] {
        assert_exit(&fixture.run_line(&format!("{edit} --wait")), 3, "nothing was changed");
    }
    assert_exit(&fixture.run_line("get ordres pool.max"), 3, "it is not set");
    // A retry changes nothing, and must fail too.
    for _ in 0..2 {
        assert_exit(&fixture.run_line("set orders pool.maks=2 --wait"), 3, "no running replica uses pool.maks");
    }
}

#[test]
fn a_rejection_does_not_print_the_secret_of_an_earlier_edit() {
    let fixture = Fixture::start();
    let revision = fixture.json(&["set", "orders", "db.password=hunter2"])["revision"].clone();
    let report = json!({
        "application": "orders", "profiles": [], "contexts": ["/config/orders"], "host": "a", "pid": 1, "revision": revision,
        "rejected": [{"prefix": "db", "revision": revision, "applied_revision": 0, "reason": "bad value hunter2"}],
    });
    let create = fixture.client.create("/config-status/orders/a").data(report.to_string());
    fixture.block_on(create.ephemeral().parents()).unwrap();

    for line in ["set orders db.password=hunter2", "set orders db.password=hunter2 --wait", "show orders"] {
        let json = format!("{:?}", fixture.run_line(&format!("{line} -o json")));
        assert!(json.contains("bad value ***") && !json.contains("hunter2"), "{json}");
        let printed = format!("{:?}", fixture.run_line(line));
        assert!(printed.contains("bad value ***") && !printed.contains("value hunter2"), "{printed}");
    }
}

#[test]
fn a_rejection_by_a_replica_in_a_namespace_is_reported() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1", "--root=/team/config"]);
    let client = fixture.client.namespace("team").unwrap();
    let config = fixture.block_on(Config::spring(&client).application("orders")).unwrap();
    let _pool = fixture.block_on(config.live::<u32>("pool.max")).unwrap();
    let shown = || fixture.json(&["show", "orders", "--root=/team/config"]);
    eventually_blocking("the replica reports", || shown()["replicas"].get(0).cloned());

    let failed = fixture.run_line("set orders pool.max=4.50 --root /team/config --wait --force");

    assert_exit(&failed, 1, "--root /team/config`");
}

#[test]
fn an_edit_without_wait_does_not_wait_for_a_slow_replica() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _pool = fixture.replica("prod", Duration::from_secs(3_600), 1);

    assert_exit(&fixture.run_line("set orders pool.max=2"), 0, "not all replicas have reported");
}

#[test]
fn a_rejected_edit_is_rolled_back_with_its_reason() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1", "old=1", "-m", "first"]);
    let _pool = fixture.replica("prod", Duration::ZERO, 1);
    fixture.write("application.yml", "pool.max: 2O\nnew: 1");
    let before = fixture.out(&["export", "orders"]);

    for edit in
        ["set orders --profile prod pool.max=2O", "unset orders pool.max", "import orders application.yml --prune"]
    {
        let failed = fixture.run_line(&format!("{edit} --wait --rollback-on-failure"));
        assert_exit(&failed, 11, "the change was rolled back in revision");
        assert_eq!(fixture.out(&["export", "orders"]), before);
    }

    let entries = fixture.block_on(History::new(&fixture.client, "/config", "orders").entries()).unwrap();
    let message = entries[0].message.as_deref().unwrap();
    assert!(message.contains("1 of 1 replicas rejected") && message.contains("expected a number"), "{message}");
    assert_eq!((entries[0].undoes, entries[6].message.as_deref()), (Some(entries[1].revision), Some("first")));
}

#[test]
#[ignore = "second tier: long"]
fn a_rejection_is_attributed_to_the_edit_that_caused_it() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    // This replica reads each edit together with the next one, and reports when the test does.
    let report = |revision: u64, rejected: serde_json::Value| {
        let report = json!({
            "application": "orders", "profiles": [], "contexts": ["/config/orders"], "host": "slow", "pid": 1,
            "revision": revision, "rejected": rejected,
        });
        report.to_string()
    };
    let path = "/config-status/orders/slow";
    let set = |setting| fixture.json(&["set", "orders", setting])["revision"].as_u64().unwrap();
    fixture.block_on(fixture.client.create(path).ephemeral().parents()).unwrap();

    for (edit, other, code) in [("timeout=5", "pool.max=2O", 0), ("size=2O", "timeout=6", 11)] {
        let applied = set("pool.max=${size:1}");
        fixture.block_on(fixture.client.set(path, report(applied, json!([])))).unwrap();
        let running = fixture.roll_out(&format!("set orders {edit} --health-window 0s"));
        let revision = set(other);
        let rejected = json!([{"prefix": "pool", "revision": revision, "applied_revision": applied, "reason": "bad"}]);
        fixture.block_on(fixture.client.set(path, report(revision, rejected))).unwrap();

        let warning = format!("revision {revision} has also changed the settings");
        assert_exit(&running.end(), code, if code == 0 { "" } else { &warning });
    }
}

#[test]
#[ignore = "second tier: long"]
fn an_edit_without_a_history_record_is_rolled_back() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _pool = fixture.replica("prod", Duration::ZERO, 1);
    let before = fixture.out(&["export", "orders"]);
    fixture
        .block_on(fixture.client.set_acl("/config.quorate-history/orders", [Acl::world(Permissions::READ)]))
        .unwrap();

    let failed = fixture.run_line("set orders pool.max=2O new=1 --wait --rollback-on-failure");

    assert_exit(&failed, 11, "warning: the history omits this edit");
    assert_eq!(fixture.out(&["export", "orders"]), before);
}

#[test]
#[ignore = "second tier: long"]
fn instances_that_fail_or_crash_cause_a_rollback() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let (instance, _client) = fixture.instance("a");

    let running = fixture.roll_out(&format!("set application shared=1 {LONG}"));
    fixture.block_on(instance.set_status(Status::Down)).unwrap();
    assert_exit(&running.end(), 11, "instance a of orders is down");

    let crashing = fixture.spring_instance("b");
    let running = fixture.roll_out(&format!("set orders pool.max=2 {LONG}"));
    fixture.block_on(fixture.client.delete(&crashing)).unwrap();
    assert_exit(&running.end(), 11, "instance b of orders has vanished");
    assert_eq!(fixture.value(), "1");

    fixture.block_on(instance.set_status(Status::Up)).unwrap();
    let running = fixture.roll_out(&format!("set orders pool.max=2 {LONG}"));
    fixture.out(&["set", "orders", "pool.max=3"]);
    fixture.block_on(instance.set_status(Status::Down)).unwrap();
    assert_exit(
        &running.end(),
        12,
        "not rolled back: cannot roll back: that would overwrite a later change to pool.max",
    );
    assert_eq!(fixture.value(), "3");
}

#[test]
#[ignore = "second tier: long"]
fn deploys_earlier_failures_and_other_profiles_do_not_cause_a_rollback() {
    let fixture = Fixture::start();
    let [leaving, failing, other] = ["leaving", "failing", "other"].map(|id| fixture.instance(id));
    let replaced = fixture.spring_instance("replaced");
    let _staying = fixture.spring_instance("staying");
    fixture.block_on(failing.0.set_status(Status::Down)).unwrap();
    let _config = fixture.block_on(Config::spring(&other.1).application("orders").profiles(["test"])).unwrap();
    eventually_blocking("the replica reports", || fixture.json(&["show", "orders"])["replicas"].get(0).cloned());

    let running = fixture.roll_out("set orders --profile prod pool.max=2 --health-window 2s");
    // In this order, the instances are healthy wherever the window ends.
    fixture.spring_instance("replacement");
    fixture.block_on(fixture.client.delete(&replaced)).unwrap();
    fixture.block_on(leaving.0.deregister()).unwrap();
    fixture.block_on(other.0.set_status(Status::Down)).unwrap();

    assert_exit(&running.end(), 0, "");
}

#[test]
#[ignore = "second tier: long"]
fn an_edit_stays_if_its_outcome_is_not_known() {
    let mut fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _instance = fixture.instance("a");

    assert_exit(
        &fixture.run_line("set orders pool.max=2 --wait --rollback-on-failure --service x"),
        3,
        "nothing was changed",
    );
    assert_eq!(fixture.value(), "1");

    let running = fixture.roll_out(&format!("set orders pool.max=3 {LONG}"));
    running.signal(Signal::INT);
    assert_exit(&running.end(), 130, "is stored, and will not be rolled back");
    assert_eq!(fixture.value(), "3");

    let _slow = fixture.replica("prod", Duration::from_secs(3_600), 1);
    let late = fixture.roll_out("set orders pool.max=4 --wait-timeout 100ms --health-window 0s");
    assert_exit(&late.end(), 6, "the change is stored");
    assert_eq!(fixture.value(), "4");

    let running = fixture.roll_out(&format!("set orders pool.max=5 --wait-timeout 100ms --timeout 3s {LONG}"));
    fixture.ensemble.kill(1);
    let unobserved = running.end();
    assert!(unobserved.code != Some(0) && unobserved.err.contains("cannot observe the effect"), "{unobserved:?}");
}

#[test]
#[ignore = "second tier: long"]
fn waiting_warns_of_keys_that_no_replica_binds() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=${size:1}"]);
    let pool = fixture.replica("prod", Duration::ZERO, 1);

    let warned = fixture.run_line("set orders size=2 pool.maks=3 --wait");
    assert_eq!(warned.err, "warning: no replica binds the key \"pool.maks\"; did you mean pool.max?\n");
    let json = fixture.json(&["set", "orders", "size=3", "pool.maks=4", "--wait"]);
    assert_eq!(json["unbound"], json!(["pool.maks"]));
    fixture.out(&["unset", "orders", "pool.maks", "--wait"]);

    let old = json!({
        "application": "orders", "profiles": [], "contexts": ["/config/orders"], "host": "old", "pid": 1,
        "revision": 1_u64 << 60, "rejected": [],
    });
    fixture.block_on(fixture.client.create("/config-status/orders/old").data(old.to_string()).ephemeral()).unwrap();
    assert_exit(&fixture.run_line("set orders typo=1 --wait"), 0, "except perhaps 1 that did not report");
    drop(pool);
    eventually_blocking("one replica is left", || {
        fixture.json(&["show", "orders"])["replicas"].get(1).is_none().then_some(())
    });
    fixture.out(&["set", "orders", "typo=2", "--wait"]);
}

#[test]
#[ignore = "second tier: long"]
fn waiting_says_whether_a_value_is_in_use_needs_a_restart_or_is_overridden() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1", "db.url=${db.host}/orders", "db.host=one", "color=red"]);
    let env = Env::of("", [("LIMIT".to_owned(), "7".to_owned())]);
    let config = fixture.block_on(Config::spring(&fixture.client).application("orders").override_with(env)).unwrap();
    let _pool = fixture.block_on(config.live::<u32>("pool.max")).unwrap();
    for key in ["db.url", "color", "limit"] {
        config.get::<String>(key).unwrap();
    }
    eventually_blocking("the replica reports", || fixture.json(&["show", "orders"])["replicas"].get(0).map(drop));

    assert!(fixture.out(&["set", "orders", "pool.max=2", "--wait"]).contains("1 applied"));

    let restart = fixture.run_line("set orders db.host=tow --wait --rollback-on-failure --health-window 0s");
    assert_exit(&restart, 13, "1 of 1 replicas have not read db.host");
    assert!(restart.out.contains("1 needs restart") && restart.err.contains("has tested db.host"), "{restart:?}");
    // The replica still uses this value.
    fixture.out(&["set", "orders", "db.host=one", "--wait"]);

    let overridden = fixture.run_line("set orders limit=9 pool.max=3 --wait -o json");
    assert_exit(&overridden, 14, "a local source overrides limit");
    assert!(overridden.out.contains(r#""effect": "overridden""#), "{overridden:?}");

    // A replica that reads a key on demand needs no restart.
    let running = fixture.roll_out("set orders color=blue --health-window 0s");
    eventually_blocking("the new value", || (config.get::<String>("color").unwrap() == "blue").then_some(()));
    assert_exit(&running.end(), 0, "");
}

impl Fixture {
    /// Starts a replica that has read `keys` once, and waits for its report.
    fn reader(&self, builder: ConfigBuilder, keys: &[String]) -> Config {
        let config = self.block_on(builder.application("orders")).unwrap();
        for key in keys {
            config.get::<Option<String>>(key).unwrap();
        }
        eventually_blocking("the replica reports", || self.json(&["show", "orders"])["replicas"].get(0).map(drop));
        config
    }

    fn import(&self, keys: &[String]) -> Finished {
        self.write("application.properties", keys.iter().flat_map(|key| [key, "=1\n"]).collect::<String>());
        self.run_line("import orders application.properties --wait")
    }
}

fn long_keys(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("flags.{}{n}", "x".repeat(200))).collect()
}

#[test]
#[ignore = "second tier: long"]
fn unused_keys_do_not_hide_one_that_needs_a_restart() {
    let fixture = Fixture::start();
    let _config = fixture.reader(Config::spring(&fixture.client), &["url".into()]);

    let imported = fixture.import(&[long_keys(20), vec!["url".into()]].concat());

    assert_exit(&imported, 13, "have not read url since");
}

#[test]
#[ignore = "second tier: long"]
fn a_key_that_does_not_fit_into_a_report_is_not_applied() {
    let fixture = Fixture::start();
    let keys = long_keys(200);
    let variables =
        keys.iter().chain([&"price".into()]).map(|key| (key.replace('.', "_"), "2".to_owned())).collect::<Vec<_>>();
    let _config = fixture.reader(Config::spring(&fixture.client).override_with(Env::of("", variables)), &[]);
    assert_exit(&fixture.import(&keys[..20]), 14, "");
    assert_exit(&fixture.run_line("set orders price=1 --wait"), 14, "price");

    assert_exit(&fixture.import(&keys), 14, "");
    let unknown = fixture.run_line("set orders price=3 --wait");

    assert_exit(&unknown, 6, "cannot determine whether 1 of 1 replicas use price");
    assert!(unknown.out.contains("1 unknown"), "{unknown:?}");
}

#[test]
#[ignore = "second tier: long"]
fn replicas_of_other_applications_count_if_they_are_named() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    fixture.out(&["set", "orders", "pool.max=2"]);
    let builder = Config::spring(&fixture.client).default_context("common").profile_separator("-").profiles(["eu"]);
    let config = fixture.reader(builder, &[]);
    let _limit = fixture.block_on(config.live::<Option<u32>>("limit")).unwrap();

    for (context, readers) in [("common", "orders"), ("orders-eu", "web,orders"), ("common", "application")] {
        let failed = fixture.roll_out(&format!("set {context} limit=2O --health-window 0s --read-by {readers}")).end();
        assert_exit(&failed, 11, "1 of 1 replicas rejected");
        assert_eq!(failed.err.contains("no replica of web reports"), readers.contains("web"), "{failed:?}");
    }

    assert_exit(&fixture.run_line("set common other=1 --wait --read-by ordres"), 3, "no replica of ordres reports");
    assert_exit(&fixture.run_line("set orders --profile eu limit=1 --wait"), 3, "other contexts: /config/orders-eu");
    assert_exit(&fixture.run_line("set orders pool.max=3"), 0, "");
    fixture.out(&["set", "common", "limit=1"]);
    assert_exit(&fixture.run_line("rollback orders --dry-run"), 0, "run `quorate config rollback common ");
}

impl Fixture {
    /// Publishes a report that claims to read `context`.
    fn report(&self, application: &str, context: &str, revision: u64, rejected: &serde_json::Value) {
        let report = json!({
            "application": "orders", "profiles": [], "contexts": [context], "host": "h", "pid": 1,
            "revision": revision, "rejected": rejected,
        });
        let path = format!("/config-status/{application}/report-");
        self.block_on(self.client.create(&path).data(report.to_string()).ephemeral().sequential().parents()).unwrap();
    }
}

#[test]
#[ignore = "second tier: long"]
fn reports_and_instances_of_another_application_do_not_decide_about_an_edit() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _pool = fixture.replica("prod", Duration::ZERO, 1);
    let future = 1 << 60;
    let rejected = json!([{"prefix": "", "revision": future, "applied_revision": 0, "reason": "no"}]);
    fixture.report("rejecting", "/config/orders", future, &rejected);
    fixture.report("silent", "/config/orders", 0, &json!([]));
    fixture.report("orders-eu", "/config/orders", future, &rejected);
    let instance = Instance::builder("silent").id("a").address("127.0.0.1").port(1);
    let _instance = fixture.block_on(Registry::spring(&fixture.client).register(instance)).unwrap();
    fixture.write("application.yml", "pool.max: 3");

    for edit in ["set orders pool.max=2", "import orders application.yml", "rollback orders"] {
        let finished = fixture.roll_out(edit).end();
        assert_exit(&finished, 0, "no instance of orders that uses these settings is registered");
        assert!(finished.out.contains("1 applied\n"), "{finished:?}");
    }

    assert_eq!(fixture.value(), "2");
    fixture.report("rejecting", "/config/application", future, &rejected);
    assert_exit(&fixture.roll_out("set application shared=1").end(), 11, "replicas rejected");
}

#[test]
#[ignore = "second tier: long"]
fn waiting_needs_the_reports_of_the_named_applications() {
    let fixture = Fixture::start();
    let policy = "mode = 'on'
        team = { who = ['local'], write = ['/config', '/config-status/orders'], ensemble = ['access'] }";
    fixture.block_on(fixture.client.admin().set_access(policy, None)).unwrap();
    let _config = fixture.reader(Config::spring(&fixture.client).default_context("common"), &[]);

    for line in ["set common limit=1 --wait", "set orders limit=1 --wait --read-by web"] {
        assert_exit(&fixture.run_line(line), 9, "/config-status/");
    }
    assert_exit(&fixture.run_line("get orders limit"), 3, "limit");
    assert_exit(&fixture.run_line("get common limit"), 3, "limit");

    let finished = fixture.run_line("set common limit=1 --wait --read-by orders");
    assert_exit(&finished, 3, "replicas may be missing");
    assert!(finished.out.contains("1 unused"), "{finished:?}");
}

#[test]
fn a_context_from_a_report_is_quoted_in_a_suggested_command() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    fixture.out(&["set", "orders", "pool.max=2"]);
    fixture.out(&["set", "$(id)", "key=1"]);
    fixture.report("orders", "/config/$(id)", 0, &json!([]));

    assert_exit(&fixture.run_line("rollback orders --dry-run"), 0, "`quorate config rollback '$(id)' ");
}

#[test]
#[ignore = "second tier: long"]
fn a_value_that_another_context_overrides_is_not_tested() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _pool = fixture.replica("prod", Duration::ZERO, 1);

    let shadowed = fixture.run_line("set application pool.max=2O --wait --rollback-on-failure --health-window 0s");

    assert_exit(&shadowed, 0, "has tested pool.max");
    assert!(shadowed.out.contains("1 shadowed"), "{shadowed:?}");
    for edit in
        ["set orders pool.max=2", "set orders --profile prod pool.max=3", "unset orders --profile prod pool.max"]
    {
        assert!(fixture.run_line(&format!("{edit} --wait")).out.contains("1 applied"), "{edit}");
    }
}

#[test]
#[ignore = "second tier: long"]
fn a_profile_that_overrides_many_keys_does_not_fill_the_report() {
    let fixture = Fixture::start();
    let settings: Vec<_> = long_keys(100).iter().map(|key| format!("{key}=1")).collect();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let _pool = fixture.replica("prod", Duration::ZERO, 1);
    for context in ["orders", "orders --profile prod"] {
        assert_exit(&fixture.run_line(&format!("set {context} {} --wait", settings.join(" "))), 0, "");
    }

    assert!(fixture.out(&["set", "orders", "pool.max=2", "--wait"]).contains("1 applied"));
}

#[test]
#[ignore = "second tier: long"]
fn a_replica_that_leaves_during_the_wait_has_not_applied_the_edit() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "pool.max=1"]);
    let never = Duration::from_secs(3600);

    for (others, code, message) in [(0, 6, "error: 1 of 1 replicas left"), (1, 0, "warning: 1 of 2 replicas left")] {
        let _other = (others > 0).then(|| fixture.replica("prod", Duration::ZERO, 1));
        let client = fixture.block_on(timeouts::client(fixture.ensemble.endpoints()).connect()).unwrap();
        let _stalled = fixture.block_on(Config::spring(&client).application("orders").debounce(never)).unwrap();
        eventually_blocking("its report", || fixture.json(&["show", "orders"])["replicas"].get(others).map(drop));
        let running = fixture.roll_out(&format!("set orders pool.max={} --health-window 0s", others + 2));

        _ = fixture.block_on(client.close(Duration::from_secs(30))).unwrap();

        assert_exit(&running.end(), code, message);
    }
}

#[test]
#[ignore = "second tier: long"]
fn a_replica_that_returns_within_the_health_window_can_reject_the_edit() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "limit=1"]);
    let _instance = fixture.instance("a");
    let client = fixture.block_on(timeouts::client(fixture.ensemble.endpoints()).connect()).unwrap();
    let _stalled = fixture.reader(Config::spring(&client).debounce(Duration::from_secs(3600)), &[]);
    let running = fixture.roll_out(&format!("set orders limit=2O {LONG}"));
    let mut report = fixture.json(&["show", "orders"])["replicas"][0].take();
    _ = fixture.block_on(client.close(Duration::from_secs(30))).unwrap();
    #[expect(clippy::disallowed_methods, reason = "the command prints nothing when it sees that the replica has left")]
    std::thread::sleep(Duration::from_secs(1));

    let revision = fixture.json(&["show", "orders"])["revision"].take();
    report["rejected"] = json!([{"prefix": "limit", "revision": revision, "applied_revision": 1, "reason": "invalid"}]);
    report["revision"] = revision;
    report["session"] = json!(0);
    fixture.block_on(fixture.client.create("/config-status/orders/a").data(report.to_string()).ephemeral()).unwrap();

    assert_exit(&running.end(), 11, "1 of 1 replicas rejected");
}

#[test]
fn a_rollback_does_not_call_the_own_settings_shared() {
    let fixture = Fixture::start();
    for edit in ["--profile prod pool.max=1", "--profile prod pool.max=2", "other=1"] {
        assert_exit(&fixture.run_line(&format!("set orders {edit}")), 0, "");
    }
    let _pool = fixture.replica("prod", Duration::ZERO, 1);

    let shown = fixture.run_line("rollback orders --profile prod --dry-run");

    assert!(shown.code == Some(0) && !shown.err.contains("shared"), "{shown:?}");
}
