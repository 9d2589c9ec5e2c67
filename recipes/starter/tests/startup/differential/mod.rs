//! Gives the same files, variables and nodes to Spring Boot and to a starter service, and compares the resolved values,
//! the active profiles and the registration.
//!
//! `QUORATE_SPRING_SEEDS=7..9` selects other seeds.

mod differences;
mod java;
mod scenario;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ops::Range,
};

use futures_util::{StreamExt, stream};
use quorate::Client;
use quorate_testkit::wait::eventually;
use serde_json::{Value, json};

use self::{java::Spring, scenario::Scenario};
use super::{ensemble, process::Process};

const SEEDS: Range<u64> = 0..120;

/// The `profiles`, the `registration` and each value, or only `failed`.
type Outcome = BTreeMap<String, String>;

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
#[ignore = "slow: .ci/slow spring"]
async fn starter_resolves_and_registers_as_spring_boot_does() {
    let (ensemble, client) = ensemble().await;
    let store = async |(path, value): (String, String)| client.set(&path, value).or_create().await.unwrap();
    stream::iter(scenario::nodes()).map(store).buffer_unordered(32).count().await;
    let spring = Spring::launch(&ensemble.zookeeper_endpoint(1).to_string());
    let mut pair = Pair { spring, client, endpoint: ensemble.endpoint(1) };
    let mut failures = Vec::new();

    let (mut values, mut registered) = (0, 0);
    for scenario in seeds().map(Scenario::generate).chain(differences::agreed()) {
        let (theirs, ours) = pair.run(&scenario, true).await;
        values += theirs.keys().filter(|key| key.starts_with("v.")).count();
        registered += usize::from(theirs.get("registration").is_some_and(|found| found != "null"));
        if theirs != ours || (scenario.name.starts_with("seed") && theirs.contains_key("failed")) {
            failures.push(describe(&scenario, &theirs, &ours));
        }
    }
    for scenario in differences::optional() {
        let (theirs, ours) = pair.run(&scenario, true).await;
        if theirs != ours || theirs.contains_key("failed") {
            failures.push(describe(&scenario, &theirs, &ours));
        }
    }
    let page = include_str!("../../../../../docs/reference/spring-migration.md");
    for (scenario, key, expected) in differences::known() {
        assert!(page.contains(&format!("| {} |", scenario.name)), "the migration page lacks {}", scenario.name);
        let (theirs, ours) = pair.run(&scenario, false).await;
        let found = [&theirs, &ours].map(|one| one.get(key).or(one.get("failed")).map_or("unset", String::as_str));
        if found != expected {
            failures.push(format!("{}: {key} is {found:?}, expected {expected:?}", scenario.name));
        }
    }

    println!("compared {values} values and {registered} registered instances for the seeds {:?}", seeds());
    assert!(failures.is_empty(), "{} scenarios differ:\n{}", failures.len(), failures.join("\n"));
    assert!(values > 0 && registered > 0, "Spring has read or registered nothing");
}

/// The comparison with Spring checks that it starts with each of these too, and with the same values.
#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn optional_import_does_not_fail_the_start() {
    let (ensemble, _client) = ensemble().await;
    let address = "spring.config.import: optional:zookeeper:zk:2181\nquorate.endpoint: ''";
    let mut scenarios = differences::optional();
    // The start then fails for the other mistake, before it would use the default endpoint.
    scenarios.push(Scenario::of("address", &[("application.yml", address)], &[("QUORATE_TLS_CERT", "a.pem")]));

    for scenario in scenarios {
        let mut orders =
            Process::with_files(&ensemble.endpoint(1), &borrowed(&scenario.files), &borrowed(&scenario.variables));
        orders.hide_log();

        let has_started = orders.has_started().await;

        assert!(has_started || orders.log().contains("set both"), "{}", scenario.name);
    }
}

fn seeds() -> Range<u64> {
    let Ok(range) = env::var("QUORATE_SPRING_SEEDS") else { return SEEDS };
    let (start, end) = range.split_once("..").expect("a range such as 7..9");
    start.parse().unwrap()..end.parse().unwrap()
}

struct Pair {
    spring: Spring,
    client: Client,
    endpoint: String,
}

impl Pair {
    /// Returns the outcomes of Spring and of the starter. With `requires_import`, the starter's contexts are disabled if
    /// Spring has found no import, which hides the known difference that the starter needs no `zookeeper:` import.
    async fn run(&mut self, scenario: &Scenario, requires_import: bool) -> (Outcome, Outcome) {
        let resolved = self.spring.start(scenario).await;
        let theirs = match resolved.get("error") {
            Some(error) => failed(scenario, "Spring", &error.to_string()),
            None => outcome(&resolved["profiles"], &resolved["values"], &self.registration(scenario).await),
        };
        self.spring.stop().await;
        assert_eq!(self.registration(scenario).await, Value::Null, "Spring is still registered");
        let mut scenario = scenario.clone();
        if requires_import && resolved["lacksImport"] == true {
            scenario.variables.insert("SPRING_CLOUD_ZOOKEEPER_CONFIG_ENABLED".into(), "false".into());
        }
        (theirs, self.run_starter(&scenario).await)
    }

    async fn run_starter(&self, scenario: &Scenario) -> Outcome {
        let mut orders =
            Process::with_files(&self.endpoint, &borrowed(&scenario.files), &borrowed(&scenario.variables));
        orders.hide_log();
        if !orders.has_started().await {
            return failed(scenario, "the starter", orders.log().trim());
        }
        let values = serde_json::from_str(&orders.post("/settings", "v").await).unwrap();
        let line = orders.logged("service is starting").await;
        let profiles = serde_json::from_str(line.split_once("profiles=").unwrap().1).unwrap();
        let registration = eventually("readiness, or a status that prevents it", async || {
            let is_ready = !scenario.is_web() || orders.probe("/readyz").await == 200;
            let registration = self.registration(scenario).await;
            let status = &registration["status"];
            (is_ready || status == "OUT_OF_SERVICE" || status == "DOWN").then_some(registration)
        });
        outcome(&profiles, &values, &registration.await)
    }

    async fn registration(&self, scenario: &Scenario) -> Value {
        for root in ["services", "apps"] {
            let path = format!("/{root}/orders/{}", scenario.name);
            if scenario.is_web() && self.client.exists(&path).await.unwrap().is_some() {
                let node: Value = serde_json::from_slice(&self.client.get(&path).await.unwrap().data).unwrap();
                let metadata = &node["payload"]["metadata"];
                return json!({
                    "path": path, "address": node["address"], "port": node["port"],
                    "status": metadata["instance_status"], "zone": metadata["zone"],
                });
            }
        }
        Value::Null
    }
}

fn borrowed(map: &BTreeMap<String, String>) -> Vec<(&str, &str)> {
    map.iter().map(|(key, value)| (&**key, &**value)).collect()
}

fn outcome(profiles: &Value, values: &Value, registration: &Value) -> Outcome {
    let values = values.as_object().unwrap().iter();
    let values = values.map(|(key, value)| (format!("v.{key}"), value.as_str().unwrap().to_owned()));
    values
        .chain([("profiles".into(), profiles.to_string()), ("registration".into(), registration.to_string())])
        .collect()
}

fn failed(scenario: &Scenario, side: &str, reason: &str) -> Outcome {
    println!("{}: {side} did not start: {reason}", scenario.name);
    Outcome::from([("failed".into(), "fails".into())])
}

/// The first differences, and the settings that select the sources.
fn describe(scenario: &Scenario, theirs: &Outcome, ours: &Outcome) -> String {
    let keys: BTreeSet<_> = theirs.keys().chain(ours.keys()).filter(|key| theirs.get(*key) != ours.get(*key)).collect();
    let mut lines = vec![format!("{} with the profiles {:?}", scenario.name, theirs.get("profiles"))];
    let difference = |key: &&String| format!("  {key}: {:?} in Spring, {:?} here", theirs.get(*key), ours.get(*key));
    lines.extend(keys.iter().take(4).map(difference));
    for (source, text) in scenario.files.iter().chain(&scenario.variables) {
        let is_selecting =
            |line: &&str| line.contains("spring.") || line.ends_with("---") || source.starts_with("SPRING_");
        let selecting: Vec<_> = text.lines().filter(is_selecting).collect();
        if selecting.iter().any(|line| !line.contains("on-profile") && !line.ends_with("---")) {
            lines.push(format!("    {source}: {}", selecting.join(" ")));
        }
    }
    lines.join("\n")
}
