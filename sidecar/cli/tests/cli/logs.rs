//! What members write on standard error.

use std::process::Command;

use rustix::process::Signal;
use serde_json::{Map, Value};

use crate::{
    members::Members,
    process::{Finished, free_port, quorate, run, start},
};

fn serve(data_dir: &std::path::Path) -> Command {
    let peer = format!("127.0.0.1:{}", free_port());
    let mut command =
        quorate(["serve", "--log-format", "json", "--ensemble", &format!("1={peer}"), "--peer-addr", &peer]);
    command.args(["--client-addr", "127.0.0.1:0", "--admin-addr", "127.0.0.1:0", "--data-dir"]).arg(data_dir);
    command
}

/// Every line as an object.
#[track_caller]
fn objects(said: &Finished) -> Vec<Map<String, Value>> {
    let object = |line: &str| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
    said.err.lines().map(object).collect()
}

#[test]
fn who_asks_for_json_gets_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = start(serve(dir.path()).args(["--id", "1"]));
    member.logged(r#""message":"ready""#);
    member.signal(Signal::TERM);
    let lines = objects(&member.end());
    assert!(lines.iter().any(|line| line["message"].as_str().is_some_and(|said| said.starts_with("client door: "))));

    // A setting that is missing, one that is none, and an address that others have.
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
fn ordinary_restarts_are_no_errors() {
    let mut members = Members::started();

    // Each end meets the streams of the others in another state.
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
fn an_address_that_has_used_up_its_share_of_a_listener_is_warned_of() {
    let mut members = Members::started();

    let _crowd: Vec<_> = (0..64).map(|_| std::net::TcpStream::connect(members.admin(1)).unwrap()).collect();

    members.running[0].as_mut().unwrap().logged("per-address connection limit reached; closing");
}
