//! The logs that members write to standard error.

use std::process::Command;

use rustix::process::Signal;
use serde_json::{Map, Value};

use crate::{
    init::initialize_at,
    members::Members,
    process::{Finished, Process, free_port, quorate, run, start},
};

fn serve(data_dir: &std::path::Path) -> Command {
    let peer = format!("127.0.0.1:{}", free_port());
    let mut command =
        quorate(["serve", "--log-format", "json", "--ensemble", &format!("1={peer}"), "--peer-addr", &peer]);
    command.args(["--id", "1", "--admin-addr", "127.0.0.1:0", "--data-dir"]).arg(data_dir);
    command
}

/// Starts a member, creates the ensemble, and waits until the member is ready.
fn started(serve: &mut Command) -> Process {
    let client = format!("127.0.0.1:{}", free_port());
    let mut member = start(serve.args(["--client-addr", &client]));
    initialize_at(&client);
    member.logged(r#""message":"ready""#);
    member
}

/// Parses each line of standard error as a JSON object.
#[track_caller]
fn objects(said: &Finished) -> Vec<Map<String, Value>> {
    let object = |line: &str| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
    said.err.lines().map(object).collect()
}

#[test]
fn json_log_format_applies_to_every_line() {
    let dir = tempfile::tempdir().unwrap();
    let member = started(&mut serve(dir.path()));
    member.signal(Signal::TERM);
    let lines = objects(&member.end());
    assert!(lines.iter().any(|line| line["message"].as_str().is_some_and(|said| said.starts_with("client door: "))));

    // Startup errors: a missing setting, an unknown flag, and an address that is in use.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    for (arguments, code) in [(&[][..], 2), (&["--nonsense"], 2), (&["--id", "1", "--admin-addr", &taken], 1)] {
        let mut command = quorate(["serve", "--log-format", "json", "--ensemble", "1=127.0.0.1:1", "--peer-addr"]);
        command.args(["127.0.0.1:0", "--client-addr", "127.0.0.1:0", "--data-dir"]).arg(dir.path()).args(arguments);
        let said = run(&mut command);
        assert_eq!(said.code, Some(code), "{said:?}");
        assert!(objects(&said).iter().any(|line| line["message"].is_string()), "{said:?}");
    }
}

#[test]
#[ignore = "second tier: long"]
fn graceful_restarts_log_no_errors() {
    let mut members = Members::started();

    // Repeat, because each shutdown finds the peer streams in a different state.
    for id in [1, 2, 3].repeat(4) {
        let member = members.running[usize::from(id) - 1].take().unwrap();
        member.signal(Signal::TERM);
        let said = member.end();
        assert_eq!(said.code, Some(0), "{said:?}");
        assert!(!said.err.contains(r#""level":"ERROR""#), "{}", said.err);
        members.start(id);
        members.running[usize::from(id) - 1].as_mut().unwrap().err("ready");
    }
}

#[test]
fn reaching_the_per_address_connection_limit_is_logged() {
    let mut members = Members::started();

    let _crowd: Vec<_> = (0..64).map(|_| std::net::TcpStream::connect(members.admin(1)).unwrap()).collect();

    members.running[0].as_mut().unwrap().logged("per-address connection limit reached; closing");
}

#[test]
fn memory_limit_is_logged_with_its_source_and_a_warning_if_it_is_not_available() {
    for limit in [None, Some("900TiB")] {
        let dir = tempfile::tempdir().unwrap();
        let variable = limit.map(|limit| ("QUORATE_MEMORY_LIMIT", limit));
        let member = started(serve(dir.path()).envs(variable));
        member.signal(Signal::TERM);
        let output = member.end();

        let line = objects(&output).into_iter().find(|line| line["message"] == "memory limit").unwrap();
        assert_eq!(line["source"] == "environment QUORATE_MEMORY_LIMIT", limit.is_some(), "{line:?}");
        assert_eq!(output.err.contains("available to this process"), limit.is_some(), "{output:?}");
    }
}

#[test]
fn dev_divides_the_memory_limit_between_its_servers() {
    run(&mut quorate(["dev", "--observers", "1", "--memory-limit", "100MiB"]))
        .refused(2, "25MiB for each of 4 servers");
}
