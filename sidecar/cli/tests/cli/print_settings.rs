//! `quorate serve --print-settings`, and settings that `quorate check serve` must reject.

use std::fs;

use serde_json::Value;

use crate::process::{quorate, run};

#[test]
fn every_setting_is_printed_with_its_source_and_without_secrets() {
    const DIGEST: &str = "lK75jTNcA+U9vtVEw5vB51mj/w4=";
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("zoo.cfg"), "dataDir=data\ntickTime=1000\nmaxClientCnxns=7\nclientPort=2181\n").unwrap();
    fs::write(
        dir.path().join("q.toml"),
        format!("tick_ms = 500\nreap_period_ms = 900\nsuper_digest = 'super:{DIGEST}'"),
    )
    .unwrap();
    let print = |flag| {
        let mut command =
            quorate(["serve", flag, "--config", "q.toml", "--zoo-cfg", "zoo.cfg", "--reap-period-ms", "800"]);
        command.current_dir(dir.path()).env("QUORATE_REAP_PERIOD_MS", "800").env("QUORATE_ELECTION_TIMEOUT_MS", "300");
        let printed = run(command.env("QUORATE_OTLP_ENDPOINT", "https://user:hunter2@127.0.0.1:4317/?key=hunter2"));
        assert!(
            printed.code == Some(0) && !printed.out.contains(DIGEST) && !printed.out.contains("hunter2"),
            "{printed:?}"
        );
        printed.out
    };

    let table = print("--print-settings");
    let json = print("--print-settings=json");

    let rows: Vec<String> = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for row in [
        "reap_period_ms 800 flag",
        "election_timeout_ms 300 environment QUORATE_ELECTION_TIMEOUT_MS",
        "tick_ms 500 file q.toml",
        "connections_per_address 7 zoo.cfg zoo.cfg",
        "session_timeout_max_ms 10000 default",
        "client_addr - default",
        "audit - default",
        "super_digest (hidden) file q.toml",
        "otlp_endpoint https://(hidden)@127.0.0.1:4317/?(hidden) environment QUORATE_OTLP_ENDPOINT",
    ] {
        assert!(rows.iter().any(|printed| printed == row), "{row}\n{table}");
    }
    let json: Vec<Value> = serde_json::from_str(&json).unwrap();
    assert_eq!(json.len(), rows.len() - 1);
    assert!(json.contains(&serde_json::json!({"key": "tick_ms", "value": "500", "source": "file q.toml"})));
    assert!(!dir.path().join("data").exists(), "the server must not start");
}

#[test]
fn check_rejects_the_paths_that_serve_rejects() {
    let dir = tempfile::tempdir().unwrap();
    for (paths, code, error) in [
        ("data_dir = ''", 2, "`data_dir` is empty"),
        ("data_dir = 'data'\naudit_file = 'missing/audit'", 1, "failed to open the audit log missing/audit"),
    ] {
        let ports = ["client", "peer", "admin"].map(|name| format!("{name}_addr = '127.0.0.1:0'")).join("\n");
        fs::write(dir.path().join("q.toml"), format!("id = 9\n{paths}\n{ports}")).unwrap();

        for command in [&["check", "serve"][..], &["serve"]] {
            let mut command = quorate(command);
            command.args(["--config", "q.toml", "--ensemble", "9=127.0.0.1:7201"]).current_dir(dir.path());
            run(&mut command).refused(code, error);
        }
    }
}
