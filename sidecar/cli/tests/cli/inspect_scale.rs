//! The inspection commands and routes at the scale that they are designed for. Run it with `--nocapture` to see how
//! long each takes, and how much ten open consoles slow `quorate bench set get`.

use std::{
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use quorate_integration::workloads::fleet::Fleet;
use serde_json::Value;

use crate::{
    init::initialize,
    process::{free_port, http_get, quorate, start},
};

const CONSOLES: usize = 10;
/// The console polls the overview and its current page at this interval.
const POLL_PERIOD: Duration = Duration::from_secs(2);
const ROUNDS: usize = 3;

/// Each page of the console, and how many rows it has.
const PAGES: [(&str, &str, usize); 6] = [
    ("locks?limit=200", "locks", 200),
    ("locks?at=/locks/fleet/7", "locks", 1),
    ("sessions/details?limit=200", "sessions", 200),
    ("sessions/details?q=app-999", "sessions", 11),
    ("services?limit=200", "services", 50),
    ("instances?at=service-7&all=true&limit=200", "instances", 100),
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: opens 10,000 sessions"]
async fn commands_and_routes_are_complete_for_a_large_fleet() {
    let data = tempfile::tempdir().unwrap();
    let [peer, client, http] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut serve = quorate(["serve", "--id", "1", "--ensemble", &format!("1={peer}"), "--tick-ms", "60000"]);
    serve.args(["--peer-addr", &peer, "--client-addr", &client, "--http-addr", &http, "--admin-addr", "127.0.0.1:0"]);
    let mut server = start(serve.arg("--data-dir").arg(data.path()));
    initialize(&mut server);
    let endpoint = format!("http://{client}");
    Fleet::LARGE.create(std::slice::from_ref(&endpoint)).await.unwrap();
    let command = |line: &str| {
        let mut command = quorate(line.split(' '));
        command.env("QUORATE_ENDPOINT", &endpoint);
        command
    };

    let commands = [
        ("locks list", 2_001),
        ("locks show /locks/fleet/7", 10),
        ("service list", 51),
        ("service show service-7", 101),
        ("session list", 10_001),
        ("job list", 1),
    ];
    for (line, lines) in commands {
        let out = timed(&format!("quorate {line}"), || output(command(line)));
        assert_eq!(out.lines().count(), lines, "{line}");
    }
    timed("quorate check", || output(command("check")));
    let problems: Vec<Value> = serde_json::from_str(&output(command("check --stuck-after 1ms -o json"))).unwrap();
    assert_eq!(problems.iter().filter(|problem| problem["area"] == "locks").count(), 500);
    let summary = output(command("check --stuck-after 1ms"));
    assert_eq!(summary.lines().filter(|line| line.starts_with("warning: lock ")).count(), 10);
    assert!(summary.contains("warning: 490 more about locks"), "{summary}");

    for state in ["first", "cached"] {
        let counts = &timed(&format!("GET overview ({state})"), || get(&http, "overview"))["counts"];
        assert_eq!(
            ["sessions", "instances", "locks"].map(|name| counts[name].as_u64()),
            [10_000, 5_000, 2_000].map(Some)
        );
        for (route, list, rows) in PAGES {
            let page = timed(&format!("GET {route} ({state})"), || get(&http, route));
            assert_eq!(page[list].as_array().unwrap().len(), rows, "{route}");
        }
    }

    for consoles in [0, CONSOLES].repeat(ROUNDS) {
        let bench = command("bench set get --duration 3s --warm-up 200ms -o json");
        let results: Vec<Value> = serde_json::from_str(&with_consoles(&http, consoles, || output(bench))).unwrap();
        let rates: Vec<_> =
            results.iter().map(|one| format!("{:>8.0}", one["ops_per_second"].as_f64().unwrap())).collect();
        println!("bench set get, {consoles:>2} consoles: {} operations per second", rates.concat());
    }
}

fn timed<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = work();
    println!("{what:<60}{:>8.1} ms", started.elapsed().as_secs_f64() * 1e3);
    result
}

fn output(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn get(address: &str, route: &str) -> Value {
    let (status, body) = http_get(address, &format!("/api/v1/{route}")).unwrap();
    assert_eq!(status, 200, "{route}: {body}");
    serde_json::from_str(&body).unwrap()
}

/// Runs `work` while this many consoles poll different pages.
fn with_consoles<T>(address: &str, consoles: usize, work: impl FnOnce() -> T) -> T {
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for (route, ..) in PAGES.iter().cycle().take(consoles) {
            scope.spawn(|| {
                while !is_done.load(Relaxed) {
                    get(address, "overview");
                    get(address, route);
                    thread::park_timeout(POLL_PERIOD);
                }
            });
        }
        let _stop = StopOnDrop(&is_done);
        work()
    })
}
