//! `--namespace`, and what a command does if only `QUORATE_NAMESPACE` is set.

use std::process::Command;

use quorate::Client;
use quorate_recipes::{Instance, Mutex, Registry};
use quorate_sidecar::testing::TestEnsemble;
use serde_json::{Value, json};

use crate::{
    process::{eventually_blocking, quorate, run},
    timeouts,
};

struct Setup {
    ensemble: TestEnsemble,
    production: Client,
    staging: Client,
}

impl Setup {
    async fn start() -> Self {
        let ensemble = timeouts::ensemble(1).start().await.unwrap();
        let production = timeouts::client(ensemble.endpoints()).connect().await.unwrap();
        production.create("/staging").await.unwrap();
        Self { staging: production.namespace("staging").unwrap(), production, ensemble }
    }

    /// Builds a command for a shell in which the variable is set.
    fn command(&self, line: &str) -> Command {
        let mut command = quorate(line.split(' '));
        command.env("QUORATE_ENDPOINT", self.ensemble.endpoint(1)).env("QUORATE_NAMESPACE", "/staging");
        command
    }

    #[track_caller]
    fn in_staging(&self, line: &str) -> String {
        let output = run(&mut self.command(&format!("--namespace staging {line}")));
        assert!(output.code == Some(0) && !output.err.contains("QUORATE_NAMESPACE"), "{line}: {output:?}");
        output.out
    }

    /// Runs a line of a shell on a new terminal, at which `typed` is entered.
    #[cfg(target_os = "linux")]
    fn at_terminal(&self, line: &str, typed: &str) -> crate::process::Finished {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo "$0" | script -qec "$1" /dev/null"#, typed, line]);
        command.envs(self.command("").get_envs().filter_map(|(name, value)| Some((name, value?))));
        run(command.env("Q", self.command("").get_program()).env("SHELL", "/bin/sh"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_change_only_their_namespace() {
    let setup = Setup::start().await;
    let instance = Instance::builder("shop").id("one").address("127.0.0.1").port(1);
    let _registration = Registry::spring(&setup.staging).register(instance).await.unwrap();
    let job = json!({"v": 1, "due": "2020-01-01T00:00:00Z", "schedule": {"every_ms": 1000}});
    setup.staging.set("/jobs/report", job.to_string()).or_create().await.unwrap();

    for line in [
        "create /a/b --parents",
        "set /a data",
        "config set shop database first",
        "config set shop database second",
        "config rollback shop",
        "job pause report",
        "service disable shop one",
    ] {
        setup.in_staging(line);
    }

    assert_eq!(setup.staging.get("/config/shop/database").await.unwrap().data, "first");
    assert_eq!(setup.in_staging("get /a"), "data");
    setup.in_staging("rm -r /a");
    let environment = setup.in_staging("lock deploy -- printenv QUORATE_NAMESPACE QUORATE_LOCK_PATH");
    assert_eq!(environment, "/staging\n/locks/deploy\n");
    let mut top = setup.production.children("/").await.unwrap().names;
    top.retain(|name| name != "zookeeper" && name != "quorate");
    assert_eq!(top, ["staging"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_their_suggestions_stay_in_the_namespace() {
    let setup = Setup::start().await;
    let mut guards = Vec::new();
    for path in ["/locks/billing", "/staging-2/locks/other", "/staging/locks/stuck"] {
        let mutex = Mutex::new(&setup.production, path).unwrap();
        guards.push(mutex.lock().await.unwrap());
        tokio::spawn(async move { mutex.lock().await.map(drop) });
    }
    setup.production.set("/services/billing", "").or_create().await.unwrap();
    setup.staging.set("/services/retired", "").or_create().await.unwrap();

    let check = || Some(setup.in_staging("check --stuck-after 1ms")).filter(|report| report.contains("evict"));
    let report = eventually_blocking("a stuck lock", check);
    let locks: Value = serde_json::from_str(&setup.in_staging("locks list -o json")).unwrap();

    assert!(report.contains("retired") && !report.contains("billing") && !report.contains("other"), "{report}");
    assert_eq!(report.matches("--namespace staging`").count(), 2, "{report}");
    assert_eq!(locks.as_array().unwrap().len(), 1);
    assert_eq!(locks[0]["path"], "/locks/stuck");
    let misspelled = run(&mut setup.command("check --namespace stagign"));
    assert!(misspelled.out.contains("namespace /stagign does not exist"), "{misspelled:?}");
}

#[test]
fn commands_that_cannot_stay_in_a_namespace_reject_the_option() {
    for line in
        ["status", "du", "top", "session list", "access show", "check ready", "bench set", "import", "snapshot save"]
    {
        run(quorate(["--namespace", "/staging"]).args(line.split(' '))).refused(2, "--namespace");
    }
    run(&mut quorate(["check", "--namespace", "/staging", "ready"])).refused(2, "ready");
    run(&mut quorate(["ls", "--namespace", "/a//b"])).refused(2, "--namespace");
}

#[tokio::test(flavor = "multi_thread")]
async fn variable_alone_is_reported_and_moves_nothing() {
    let setup = Setup::start().await;

    let edit = run(&mut setup.command("config set shop database live"));
    let failure = run(&mut setup.command("get /missing -o json"));
    let without = run(&mut setup.command("lock --namespace / deploy -- printenv QUORATE_NAMESPACE"));

    assert!(edit.code == Some(0) && edit.err.contains("ignores QUORATE_NAMESPACE=/staging"), "{edit:?}");
    assert_eq!(setup.production.get("/config/shop/database").await.unwrap().data, "live");
    assert_eq!(serde_json::from_str::<Value>(&failure.err).unwrap()["name"], "not_found");
    assert_eq!((&*without.out, &*without.err), ("/staging\n", ""));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn change_outside_the_namespace_needs_confirmation_at_a_terminal() {
    let setup = Setup::start().await;

    for line in [
        "create /a",
        "create /staging-2",
        "rm -r /b",
        "config set shop a b",
        "job run report",
        "config history shop --purge",
    ] {
        let declined = setup.at_terminal(&format!("$Q {line}"), "");
        assert!(declined.code == Some(2) && declined.out.contains("[y/N]"), "{line}: {declined:?}");
    }
    assert!(setup.production.exists("/a").await.unwrap().is_none());

    assert_eq!(setup.at_terminal("$Q create /a", "y").code, Some(0));
    assert!(setup.production.exists("/a").await.unwrap().is_some());
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn scripts_reads_and_changes_inside_the_namespace_need_no_confirmation() {
    let setup = Setup::start().await;

    for line in [
        "echo n | $Q create /piped",
        "path=$($Q create /captured)",
        "timeout 600 $Q create /background; exit $?",
        "$Q lock deploy -- $Q create /locked",
        "$Q ls /",
        "$Q service prune --dry-run",
        "$Q create /staging/a",
        "$Q config set shop a b --root /staging/config",
    ] {
        let output = setup.at_terminal(line, "n");

        assert!(output.code == Some(0) && output.out.contains("ignores QUORATE_NAMESPACE"), "{line}: {output:?}");
    }
}
