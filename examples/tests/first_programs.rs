//! The programs of docs/guides/first-programs.md print what the page shows.

use std::{fs, process::Command};

use quorate::Client;
use quorate_testkit::{
    cargo::example,
    process::{Process, start},
    timeouts,
};

const PAGE: &str = include_str!("../../docs/guides/first-programs.md");

/// Starts a program, and returns it with the lines that the page shows after its source.
fn launch(name: &str, endpoint: &str) -> (Process, Vec<&'static str>) {
    let source = fs::read_to_string(format!("{}/first/{name}.rs", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let (_comment, code) = source.split_once("\n\n").unwrap();
    let (_, rest) = PAGE.split_once(&format!("{code}```\n\n```text\n")).expect("the page has the same code");
    let output = rest.lines().take_while(|line| *line != "```").map(|line| line.trim_end_matches("..."));
    let program = example(&format!("first_{name}")).unwrap();
    (start(Command::new(program).env("QUORATE_ENDPOINT", endpoint)), output.collect())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: long"]
async fn programs_print_what_the_page_shows() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let endpoint = ensemble.endpoint(1);
    let run = |name| {
        let (mut program, output) = launch(name, &endpoint);
        for line in output {
            program.out(line);
        }
        program
    };

    let _running = ["leader", "register"].map(run);
    for name in ["lock", "lookup", "batch"] {
        assert_eq!(run(name).end().code, Some(0), "{name}");
    }

    let (mut watcher, output) = launch("settings", &endpoint);
    watcher.out(output[0]);
    let client = Client::builder(&endpoint).connect().await.unwrap();
    client.set("/config/orders/pool.size", "20").or_create().await.unwrap();
    watcher.out(output[1]);
}

#[test]
#[ignore = "second tier: long"]
fn program_without_a_server_mentions_quorate_dev() {
    let reserved = tokio::net::TcpSocket::new_v4().unwrap();
    reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();

    let (mut program, _) = launch("lock", &format!("http://{}", reserved.local_addr().unwrap()));

    program.logged("`quorate dev`");
}
