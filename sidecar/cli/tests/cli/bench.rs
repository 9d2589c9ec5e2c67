//! `quorate bench` against a real ensemble, over gRPC and the ZooKeeper protocol.

use quorate_sidecar::testing::{TestEnsemble, TestEnsembleBuilder};
use rustix::process::Signal;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::{
    process::{eventually_blocking, quorate, run, start},
    timeouts,
};

const SHORT: [&str; 8] = ["--duration", "300ms", "--warm-up", "50ms", "--keys", "20", "--sessions", "3"];
const WORKLOADS: [&str; 11] =
    ["set", "create", "get", "lget", "mixed", "eph", "lock8", "churn", "watch1000", "memory", "idle"];

fn ensemble() -> (Runtime, TestEnsemble) {
    ensemble_with(timeouts::ensemble(1))
}

fn ensemble_with(builder: TestEnsembleBuilder) -> (Runtime, TestEnsemble) {
    let runtime = Runtime::new().unwrap();
    let ensemble = runtime.block_on(builder.start()).unwrap();
    (runtime, ensemble)
}

#[test]
#[ignore = "second tier: long"]
fn every_workload_runs_over_both_protocols_and_leaves_nothing_behind() {
    let (runtime, ensemble) = ensemble();
    // With `--keys`, the last workload supports only the ZooKeeper protocol.
    for (zookeeper, workloads) in [(false, &WORKLOADS[..10]), (true, &WORKLOADS)] {
        let mut command = quorate(["bench", "-o", "json", "--assert", "errors=0,ops>0"]);
        command.args(workloads).args(SHORT).env("QUORATE_ENDPOINT", ensemble.endpoint(1));
        // The members run in this process.
        command.args(["--server-pids", &std::process::id().to_string()]);
        if zookeeper {
            command.args(["--zookeeper", &ensemble.zookeeper_endpoint(1)]);
        }

        let said = run(&mut command);

        assert_eq!(said.code, Some(0), "{said:?}");
        let results: Vec<Value> = serde_json::from_str(&said.out).unwrap();
        let names: Vec<_> = results.iter().map(|result| result["workload"].as_str().unwrap()).collect();
        assert_eq!(names, workloads);
        for result in &results {
            assert!(result["p50_ms"].as_f64() <= result["p99_ms"].as_f64(), "{result}");
            assert!(result["usage"]["server_memory_bytes"][0].as_u64() > Some(0), "{result}");
        }
        let left = run(quorate(["ls", "/bench"]).env("QUORATE_ENDPOINT", ensemble.endpoint(1)));
        assert_eq!((left.code, left.out.as_str()), (Some(0), ""), "{left:?}");
    }
    runtime.block_on(ensemble.shutdown());
}

#[test]
#[ignore = "second tier: long"]
fn keyed_locks_report_their_nodes_over_time_and_leave_nothing_behind() {
    let (runtime, ensemble) = ensemble();
    let ask = |args: &[&str]| run(quorate(args).env("QUORATE_ENDPOINT", ensemble.endpoint(1)));

    let said = ask(&["bench", "keyed64", "-o", "json", "--duration", "500ms", "--warm-up", "0s", "--in-flight", "4"]);

    assert_eq!(said.code, Some(0), "{said:?}");
    let results: Value = serde_json::from_str(&said.out).unwrap();
    // A key disappears with its lock, so a single sample can find none.
    let samples = &results[0]["samples"].as_array().unwrap()[..10];
    assert!(samples.iter().any(|sample| sample["lock_nodes"].as_u64() > Some(0)), "{results}");
    assert_eq!(ask(&["ls", "/bench"]).out, "");
    let contended = ask(&[
        "bench",
        "mutex",
        "read-lock",
        "semaphore",
        "counter",
        "--duration=200ms",
        "--warm-up=0s",
        "--sessions=2",
    ]);
    assert_eq!((contended.code, contended.out.lines().count()), (Some(0), 5), "{contended:?}");
    assert_eq!(ask(&["bench", "keyed1", "--zookeeper", &ensemble.zookeeper_endpoint(1)]).code, Some(2));
    runtime.block_on(ensemble.shutdown());
}

#[test]
fn idle_workload_with_keys_requires_the_zookeeper_protocol() {
    let (runtime, ensemble) = ensemble();
    let idle = |arguments: &[&str]| {
        let mut command = quorate(["bench", "idle", "--sessions", "3", "--duration", "300ms", "--assert", "errors=0"]);
        run(command.args(arguments).env("QUORATE_ENDPOINT", ensemble.endpoint(1)))
    };

    let idled = idle(&[]);
    let refused = idle(&["--keys", "20"]);

    assert_eq!(idled.code, Some(0), "{idled:?}");
    assert_eq!(refused.code, Some(2), "{refused:?}");
    assert!(refused.err.contains("--zookeeper"), "{refused:?}");
    runtime.block_on(ensemble.shutdown());
}

#[test]
#[ignore = "second tier: long"]
fn latency_is_measured_next_to_many_children_ephemerals_and_watches() {
    // One phase waits until a session times out.
    let (runtime, ensemble) = ensemble_with(timeouts::ensemble(1).tick(timeouts::SHORT_TICK));
    let mut command =
        quorate(["bench", "children", "ephemerals", "watches", "-o", "json", "--assert", "errors=0,ops>0"]);
    command.args(["--keys", "1500", "--duration", "100ms", "--zookeeper", &ensemble.zookeeper_endpoint(1)]);
    command.args(["--server-pids", &std::process::id().to_string()]);
    command.env("QUORATE_ENDPOINT", ensemble.endpoint(1));

    let said = run(&mut command);

    assert_eq!(said.code, Some(0), "{said:?}");
    let results: Vec<Value> = serde_json::from_str(&said.out).unwrap();
    let text = |result: &Value, field: &str| result[field].as_str().unwrap().to_owned();
    let parts: Vec<_> =
        results.iter().map(|result| [text(result, "workload"), text(result, "part")].concat()).collect();
    let expected = ["childrenquiet", "childrenlist", "ephemeralsquiet", "ephemeralsclose", "ephemeralsexpire"];
    let expected = [&expected[..], &["watchesquiet", "watchesset", "watchesdrop", "watchesset again"]].concat();
    assert_eq!(parts, expected.into_iter().flat_map(|part| [part, part]).collect::<Vec<_>>());
    for result in &results {
        assert!(result["memory_bytes"][0].as_u64() > Some(0), "{result}");
        let timed = !["quiet", "drop"].contains(&result["part"].as_str().unwrap());
        assert_eq!(result["round_ms"].is_number(), timed, "{result}");
    }
    let left = run(quorate(["ls", "/bench"]).env("QUORATE_ENDPOINT", ensemble.endpoint(1)));
    assert_eq!((left.code, left.out.as_str()), (Some(0), ""), "{left:?}");
    runtime.block_on(ensemble.shutdown());
}

#[test]
#[ignore = "second tier: long"]
fn keep_leaves_the_nodes_in_the_reported_folder() {
    let (runtime, ensemble) = ensemble();
    let mut command = quorate(["bench", "memory", "-o", "json", "--keys", "1001", "--value-size", "7", "--keep"]);
    command.env("QUORATE_ENDPOINT", ensemble.endpoint(1));

    let said = run(&mut command);

    assert_eq!(said.code, Some(0), "{said:?}");
    let results: Vec<Value> = serde_json::from_str(&said.out).unwrap();
    let folder = results[0]["folder"].as_str().unwrap();
    let ask = |args: &[&str]| run(quorate(args).env("QUORATE_ENDPOINT", ensemble.endpoint(1))).out;
    assert_eq!(ask(&["ls", folder]).lines().count(), 501);
    assert_eq!(ask(&["ls", &format!("{folder}/d500")]).trim(), "k0000000");
    assert_eq!(ask(&["get", &format!("{folder}/d000/k0000001")]).trim(), "xxxxxxx");
    runtime.block_on(ensemble.shutdown());
}

#[test]
fn failover_time_is_measured_over_both_protocols() {
    let (runtime, ensemble) = ensemble();
    for zookeeper in [false, true] {
        // The kill command only prints the time, so the next write succeeds immediately.
        let mut command = quorate(["bench", "failover", "-o", "json", "--rounds", "2", "--warm-up", "100ms"]);
        command.args(["--kill-cmd", "date +%s%N", "--restart-cmd", "true"]);
        command.env("QUORATE_ENDPOINT", ensemble.endpoint(1));
        if zookeeper {
            command.args(["--zookeeper", &ensemble.zookeeper_endpoint(1)]);
        }

        let said = run(&mut command);

        assert_eq!(said.code, Some(0), "{said:?}");
        let results: Vec<Value> = serde_json::from_str(&said.out).unwrap();
        assert!(results[0]["round_ms"].as_f64() > Some(0.0), "{said:?}");
    }
    runtime.block_on(ensemble.shutdown());
}

#[test]
#[ignore = "second tier: long"]
fn open_loop_does_not_exceed_its_rate() {
    let (runtime, ensemble) = ensemble();
    for zookeeper in [false, true] {
        let mut command = quorate(["bench", "get", "lock8", "-o", "json", "--rate", "200", "--keys", "5"]);
        command.args(["--sessions", "2", "--duration", "1s", "--warm-up", "0s", "--assert", "errors=0,ops>0"]);
        command.env("QUORATE_ENDPOINT", ensemble.endpoint(1));
        if zookeeper {
            command.args(["--zookeeper", &ensemble.zookeeper_endpoint(1)]);
        }

        let said = run(&mut command);

        assert_eq!(said.code, Some(0), "{said:?}");
        let results: Vec<Value> = serde_json::from_str(&said.out).unwrap();
        for result in &results {
            assert!(result["ops_per_second"].as_f64().unwrap() <= 202.0, "{result}");
        }
    }
    runtime.block_on(ensemble.shutdown());
}

#[test]
fn interrupted_benchmark_deletes_its_nodes() {
    let (runtime, ensemble) = ensemble();
    let command = |args: &[&str]| {
        let mut command = quorate(args);
        command.env("QUORATE_ENDPOINT", ensemble.endpoint(1));
        command
    };
    let bench = start(&mut command(&["bench", "create", "--duration", "1h", "--sessions", "2"]));
    eventually_blocking("nodes", || {
        let tree = run(&mut command(&["tree", "/bench"]));
        tree.out.contains("n-0000000003").then_some(())
    });

    bench.signal(Signal::INT);
    let said = bench.end();

    said.refused(1, "interrupted before all workloads finished");
    assert_eq!(run(&mut command(&["ls", "/bench"])).out, "");
    runtime.block_on(ensemble.shutdown());
}

#[test]
fn benchmark_of_an_acl_protected_tree_needs_auth() {
    let (runtime, ensemble) = ensemble();
    runtime.block_on(async {
        let client = timeouts::client(ensemble.endpoint(1)).auth("digest", b"ann:secret").connect().await.unwrap();
        client.create("/bench").acl([quorate::Acl::creator(quorate::Permissions::ALL)]).await.unwrap();
    });
    for door in [&[][..], &["--zookeeper", &ensemble.zookeeper_endpoint(1)]] {
        let bench = |auth: &[&str]| {
            let mut command = quorate(["bench", "get"]);
            run(command.args(SHORT).args(door).args(auth).env("QUORATE_ENDPOINT", ensemble.endpoint(1)))
        };

        assert_eq!(bench(&[]).code, Some(1));
        let said = bench(&["--auth", "ann:secret"]);
        assert_eq!(said.code, Some(0), "{said:?}");
    }
    runtime.block_on(ensemble.shutdown());
}

#[test]
#[ignore = "second tier: measures for 300 ms, which a pause of the host uses up"]
fn benchmark_reads_large_values_without_errors() {
    let (runtime, ensemble) = ensemble();
    let mut command = quorate(["bench", "get", "--value-size", "100000", "--assert", "errors=0,ops>0"]);

    let said = run(command.args(SHORT).env("QUORATE_ENDPOINT", ensemble.endpoint(1)));

    assert_eq!(said.code, Some(0), "{said:?}");
    runtime.block_on(ensemble.shutdown());
}

#[test]
fn failed_assertions_bad_arguments_and_unreachable_servers_have_their_exit_codes() {
    let (runtime, ensemble) = ensemble();
    let endpoint = ensemble.endpoint(1);
    let bench = |args: &[&str]| run(quorate(["bench"]).args(args).args(SHORT).env("QUORATE_ENDPOINT", &endpoint));

    // This workload measures a number of operations, whereas others measure a time that a pause could use up.
    let said = bench(&["memory", "--assert", "p99<1ns"]);
    assert_eq!(said.code, Some(1), "{said:?}");
    assert!(said.err.contains("assertion failed: memory: p99 in ms is"), "{said:?}");

    bench(&["gets"]).refused(2, "expected one of set-lat, set, create");
    bench(&["get", "--assert", "p98<1ms"]).refused(2, "expected a metric");
    bench(&["churn", "--rate", "50"]).refused(2, "workload churn does not support --rate");
    bench(&["get", "--kill-cmd", "true"]).refused(2, "--restart-cmd");
    bench(&["get", "--server-pids", "4294967295"]).refused(1, "cannot measure process 4294967295");
    bench(&["get", "--zookeeper", "127.0.0.1:1"]).refused(4, "failed to open a session with 127.0.0.1:1");
    let nobody = run(quorate(["bench", "get"]).env("QUORATE_ENDPOINT", "http://127.0.0.1:1"));
    nobody.refused(4, "127.0.0.1:1");
    runtime.block_on(ensemble.shutdown());
}
