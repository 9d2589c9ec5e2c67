//! `quorate init`, and what members do until it has run.

use std::{fs, path::Path, process::Command};

use quorate_testkit::certificates::DAY;
use quorate_tls::authority::{Authority, Request};
use serde_json::{Value, json};

use crate::{
    members::Members,
    process::{Process, eventually_blocking, free_port, http_get, quorate, run, start},
    serve::serve_alone,
};

/// Creates the ensemble through a member without TLS, and waits until that member is ready.
#[track_caller]
pub(crate) fn initialize(member: &mut Process) {
    initialize_at(&client_address(member));
    member.err("ready");
}

/// Like [`initialize`], for a member whose CA is `authority.pem` in `dir`. It presents a certificate of member 1.
#[track_caller]
pub(crate) fn initialize_with_tls(member: &mut Process, dir: &Path) {
    let files = tempfile::tempdir().unwrap();
    issue_for_member(dir, 1, files.path());
    let said = run(init(&format!("https://{}", client_address(member))).args(tls("member-1")).current_dir(&files));
    assert_eq!(said.code, Some(0), "{said:?}");
    member.err("ready");
}

/// Creates the ensemble through an endpoint without TLS.
#[track_caller]
pub(crate) fn initialize_at(endpoint: &str) {
    initialize_with(endpoint, &[]);
}

/// Like [`initialize_at`], with more flags.
#[track_caller]
pub(crate) fn initialize_with(endpoint: &str, flags: &[&str]) {
    let said = run(init(endpoint).args(flags));
    assert_eq!(said.code, Some(0), "{said:?}");
}

fn init(endpoint: &str) -> Command {
    quorate(["init", "--endpoint", endpoint])
}

#[track_caller]
fn client_address(member: &mut Process) -> String {
    member.printed("client door: ").split(' ').next().unwrap().to_owned()
}

/// Writes `ca.pem`, `member-ID.pem` and `member-ID-key.pem` to `to`, from `authority.pem` in `dir`.
fn issue_for_member(dir: &Path, id: u8, to: &Path) {
    let file = dir.join("authority.pem");
    let authority = Authority::parse(&file, &fs::read(&file).unwrap()).unwrap();
    let name = format!("member-{id}");
    let request = Request { name: name.clone(), hosts: vec!["127.0.0.1".into()], member: Some(id), lasts: DAY * 100 };
    let issued = authority.issue(&request).unwrap();
    fs::write(to.join("ca.pem"), authority.certificate_pem()).unwrap();
    fs::write(to.join(format!("{name}.pem")), issued.certificate_pem()).unwrap();
    fs::write(to.join(format!("{name}-key.pem")), issued.key_pem()).unwrap();
}

fn tls(name: &str) -> [String; 3] {
    ["--tls-ca=ca.pem".into(), format!("--tls-cert={name}.pem"), format!("--tls-key={name}-key.pem")]
}

/// Waits until a member has logged that it waits, and asserts that its readiness names the same commands.
#[track_caller]
fn assert_waits(members: &mut Members, id: u16) {
    let admin = members.admin(id);
    let member = members.running[usize::from(id) - 1].as_mut().unwrap();
    member.logged("waiting with an empty data directory: for a first installation, run `quorate init`");
    let (code, body) = http_get(&admin, "/readyz").unwrap();
    assert_eq!(code, 503, "{body}");
    for command in ["`quorate init`", "`quorate recover`", "`quorate snapshot restore`"] {
        assert!(body.contains(command), "{body}");
    }
}

/// Waits until a member serves, and returns its status.
fn status(members: &Members, id: u16) -> Value {
    eventually_blocking("the member is ready", || {
        let (_, body) = http_get(&members.admin(id), "/api/v1/status").ok()?;
        Some(serde_json::from_str::<Value>(&body).unwrap()).filter(|status| status["ready"] == true)
    })
}

#[test]
fn members_wait_for_init_which_needs_all_of_them_and_succeeds_once() {
    let mut members = Members::empty();
    for id in 1..=3 {
        assert_waits(&mut members, id);
    }

    members.kill(3);
    run(init(&members.endpoint(1)).args(["--wait", "300ms"])).refused(4, "member 3");

    // The failed attempt has left no data, or this one would exit with code 16.
    let waiting = start(&mut init(&members.endpoint(2)));
    members.start(3);
    let created = waiting.end();
    assert_eq!((created.code, created.out.as_str()), (Some(0), "created the ensemble\n"), "{created:?}");
    let voters = status(&members, 2)["members"].as_array().unwrap().iter().filter(|one| one["voter"] == true).count();
    assert_eq!(voters, 3);
    assert_eq!(run(&mut quorate(["create", "/kept", "--endpoint", &members.endpoint(2)])).code, Some(0));

    // The member that creates ensembles has lost its disk.
    members.kill(1);
    fs::remove_dir_all(members.data(1)).unwrap();
    members.start(1);
    for id in 1..=3 {
        run(&mut init(&members.endpoint(id))).refused(16, "a member already has data");
    }
    status(&members, 1);
    assert_eq!(run(&mut quorate(["get", "/kept", "--endpoint", &members.endpoint(1)])).code, Some(0));
}

#[test]
fn concurrent_commands_create_one_ensemble() {
    let members = Members::empty();

    let commands = [1, 2, 3].map(|id| start(&mut init(&members.endpoint(id))));

    let mut finished = commands.map(Process::end);
    finished.sort_by_key(|said| said.code);
    assert_eq!(finished.each_ref().map(|said| said.code), [Some(0), Some(16), Some(16)], "{finished:#?}");
    let ensembles = [1, 2, 3].map(|id| status(&members, id)["ensemble_id"].clone());
    assert!(!ensembles[0].is_null() && ensembles.iter().all(|id| *id == ensembles[0]), "{ensembles:?}");
}

#[test]
fn members_with_different_lists_are_not_initialized() {
    let dir = tempfile::tempdir().unwrap();
    let peers = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let list = format!("1={},2={}", peers[0], peers[1]);
    let serve = |id: usize, list: &str| {
        let mut serve = quorate(["serve", "--id", &id.to_string(), "--ensemble", list, "--peer-addr", &peers[id - 1]]);
        serve.args(["--client-addr=127.0.0.1:0", "--admin-addr=127.0.0.1:0", "--data-dir"]);
        start(serve.arg(dir.path().join(id.to_string())))
    };
    let mut first = serve(1, &list);
    let _second = serve(2, &format!("{list},3={}", peers[2]));

    // A command that retried would take an hour.
    let said = run(init(&client_address(&mut first)).args(["--wait", "1h"]));

    said.refused(1, "--ensemble");
}

/// The member waits 5 s for the `--join` address, which is more than a third of the command's timeout.
#[cfg(target_os = "linux")]
#[quorate_testkit::test(real_time = "runs the binary")]
#[ignore = "second tier: long"]
async fn each_endpoint_gets_the_whole_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let absent = quorate_testkit::silent::Silent::dropping("127.0.0.1:0");
    let [endpoint, down, also_down] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let _member =
        start(serve_alone(dir.path()).args(["--client-addr", &endpoint, "--join", &absent.address().to_string()]));

    initialize_at(&[endpoint, down, also_down].join(","));
}

#[test]
fn marker_keeps_a_repeated_command_from_replacing_a_lost_ensemble() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let endpoint = format!("127.0.0.1:{}", free_port());
    let mut serve = serve_alone(&data);
    serve.args(["--client-addr", &endpoint]);
    let with_marker = |name: &str| {
        let said = run(init(&endpoint).args(["-o", "json", "--marker", name]).current_dir(&dir));
        assert!(said.code == Some(0) && dir.path().join(name).exists(), "{said:?}");
        serde_json::from_str::<Value>(&said.out).unwrap()
    };
    for unusable in ["missing/marker", "."] {
        run(init(&endpoint).args(["--marker", unusable]).current_dir(&dir)).refused(1, "cannot use the marker");
    }
    let unreachable = run(init(&endpoint).args(["--wait", "100ms", "--marker", "first"]).current_dir(&dir));
    assert!(unreachable.code == Some(4) && !dir.path().join("first").exists(), "{unreachable:?}");

    let member = start(&mut serve);
    assert_eq!(with_marker("first"), json!({ "created": true }));
    // An ensemble that is older than the automation also gets a marker.
    assert_eq!(with_marker("second"), json!({ "created": false }));

    member.kill();
    fs::remove_dir_all(&data).unwrap();
    let mut member = start(&mut serve);
    for name in ["first", "second"] {
        assert_eq!(with_marker(name), json!({ "created": false }));
    }
    // This succeeds only if the member is still empty.
    initialize(&mut member);
}

#[test]
fn with_tls_only_an_operator_or_a_listed_member_may_initialize() {
    let dir = tempfile::tempdir().unwrap();
    for line in ["tls init", "tls issue operator", "tls issue web"] {
        assert_eq!(run(quorate(line.split(' ')).current_dir(&dir)).code, Some(0), "{line}");
    }
    for id in [1, 2] {
        issue_for_member(dir.path(), id, dir.path());
    }

    for permitted in ["operator", "member-1"] {
        let mut serve = serve_alone(&dir.path().join(permitted));
        let mut member = start(serve.args(["--tls-authority", "authority.pem"]).current_dir(&dir));
        let address = client_address(&mut member);
        let run_as = |name| run(init(&format!("https://{address}")).args(tls(name)).current_dir(&dir));

        for denied in [run_as("web"), run_as("member-2")] {
            assert_eq!(denied.code, Some(9), "{denied:?}");
        }
        let plaintext = run(init(&format!("http://{address}")).args(["--wait", "100ms"]));
        assert!(plaintext.code != Some(0) && plaintext.err.contains("TLS"), "{plaintext:?}");
        let created = run_as(permitted);
        assert_eq!(created.code, Some(0), "{permitted}: {created:?}");
    }
}
