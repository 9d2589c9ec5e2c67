//! Membership changes that stay pending: interrupting, cancelling and confirming them.

use std::process::Command;

use quorate::{Admin, Error};
use rustix::process::Signal;
use serde_json::Value;

use crate::{
    members::Members,
    process::{Process, eventually_blocking, free_port, quorate, run, start},
};

/// Three members, of which member 3 is down. Removing member 2 then stays pending, because 1 and 3 have no quorum.
fn with_member_3_down() -> Members {
    let mut members = Members::started();
    eventually_blocking("all members vote", || (voters(&members) == [1, 2, 3]).then_some(()));
    members.kill(3);
    for id in [1, 2] {
        eventually_blocking("member 3 is reported down", || {
            let status = run(&mut members.status(id));
            (status.code == Some(0) && status.out.contains(" down ")).then_some(())
        });
    }
    members
}

fn at(members: &Members, line: &str) -> Command {
    let mut command = quorate(line.split(' '));
    command.args(["--timeout", "60s", "--endpoint", &members.endpoint(1)]);
    command
}

#[track_caller]
fn succeeds(members: &Members, line: &str) -> String {
    let said = run(&mut at(members, line));
    assert_eq!(said.code, Some(0), "{said:?}");
    said.err
}

fn list(members: &Members) -> Vec<Value> {
    let list: Value = serde_json::from_str(&run(&mut at(members, "member list -o json")).out).unwrap();
    list["members"].as_array().unwrap().clone()
}

fn voters(members: &Members) -> Vec<u64> {
    list(members).iter().filter(|member| member["voter"] == true).map(|member| member["id"].as_u64().unwrap()).collect()
}

#[test]
#[ignore = "second tier: long"]
fn an_interrupted_removal_blocks_other_changes_until_it_is_cancelled() {
    let members = with_member_3_down();
    let mut removing = start(&mut at(&members, "member remove 2"));
    removing.err("waiting: member 2: removal pending");

    removing.signal(Signal::INT);

    let said = removing.end();
    said.refused(130, "interrupted: the membership change continues");
    assert!(said.err.contains("`quorate member cancel"), "{said:?}");
    for change in ["remove 3", "add 4=127.0.0.1:1", "replace 3 4=127.0.0.1:1", "remove 3 --confirm-removal 1"] {
        run(&mut at(&members, &format!("member {change}"))).refused(1, "the removal of member 2 is still pending");
    }
    assert!(succeeds(&members, "member remove 2 --no-wait").contains("continues"), "the command can be repeated");
    assert_eq!(voters(&members), [1, 2, 3]);

    assert_eq!(succeeds(&members, "member cancel"), "cancelled the removal of member 2\n");
    assert_eq!(succeeds(&members, "member cancel"), "no membership change is pending\n");
    succeeds(&members, "member remove 3");
    assert_eq!(voters(&members), [1, 2]);
    let checked = run(&mut members.check(1));
    assert!(checked.code == Some(0) && checked.out.contains("cannot tolerate a failure"), "{checked:?}");
}

#[test]
#[ignore = "second tier: long"]
fn the_server_completes_two_removals_only_if_the_first_is_confirmed() {
    let members = with_member_3_down();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let admin = Admin::new([members.endpoint(1)]).unwrap();
    let before = runtime.block_on(admin.members()).unwrap();
    succeeds(&members, "member remove 2 --no-wait");
    let seats = runtime.block_on(admin.members()).unwrap();
    let only_1 = || seats.current_voters().take(1);

    let unconfirmed = runtime.block_on(admin.change_members(only_1(), seats.version));
    let outdated = runtime.block_on(admin.change_members_confirming(only_1(), before.version, &[2]));

    let is_refused = |result: &Result<u64, Error>, why| result.as_ref().is_err_and(|e| e.to_string().contains(why));
    assert!(is_refused(&unconfirmed, "the removal of member 2 is pending"), "{unconfirmed:?}");
    assert!(is_refused(&outdated, "changed concurrently"), "{outdated:?}");
    let said = succeeds(&members, "member remove 3 --confirm-removal 2");
    assert!(said.contains("also completes the pending removal of member 2"), "{said}");
    eventually_blocking("member 1 is the only voter", || (voters(&members) == [1]).then_some(()));
    eventually_blocking("`check` warns", || {
        run(&mut members.check(1)).out.contains("cannot tolerate a failure").then_some(())
    });
}

#[test]
#[ignore = "second tier: long"]
fn cancel_reverts_a_pending_replacement_and_a_pending_move() {
    let members = with_member_3_down();
    let before = list(&members);
    succeeds(&members, &format!("member move 2 127.0.0.1:{} --no-wait", free_port()));
    succeeds(&members, &format!("member replace 3 4=127.0.0.1:{} --no-wait", free_port()));

    let said = succeeds(&members, "member cancel");

    for what in ["move of member 2", "removal of member 3", "addition of member 4"] {
        assert!(said.contains(&format!("cancelled the {what}")), "{said}");
    }
    assert_eq!(list(&members), before);
    assert!(!run(&mut members.check(1)).out.contains("cannot tolerate a failure"), "it still has three voters");
}

/// Starts a server with `id` that waits to be added, and returns it with its peer address.
fn joiner(members: &Members, id: &str, dir: &std::path::Path) -> (Process, String) {
    let peer = format!("127.0.0.1:{}", free_port());
    let join = list(members)[0]["peer_address"].clone();
    let mut serve = quorate(["serve", "--id", id, "--join", join.as_str().unwrap(), "--peer-addr", &peer]);
    serve.args(["--client-addr", "127.0.0.1:0", "--admin-addr", "127.0.0.1:0", "--data-dir"]).arg(dir);
    (start(&mut serve), peer)
}

#[test]
#[ignore = "second tier: long"]
fn a_joining_member_does_not_report_a_lost_quorum_when_one_member_is_down() {
    let members = with_member_3_down();
    let dir = tempfile::tempdir().unwrap();
    let (mut running, _) = joiner(&members, "4", dir.path());

    running.logged("peer is unreachable while this member waits to join");
}

#[test]
#[ignore = "second tier: long"]
fn two_servers_that_wait_with_one_id_are_both_listed_and_neither_is_promoted() {
    let members = Members::started();
    let dir = tempfile::tempdir().unwrap();
    let joiners = ["a", "b"].map(|name| joiner(&members, "7", &dir.path().join(name)));

    eventually_blocking("both are listed", || {
        let list = list(&members);
        let is_listed = |peer: &String| list.iter().any(|member| member["id"] == 7 && member["peer_address"] == **peer);
        joiners.iter().all(|(_, peer)| is_listed(peer)).then_some(())
    });

    run(&mut at(&members, "member promote 7")).refused(1, "several servers are waiting with this ID");
    assert!(list(&members).iter().all(|member| member["id"] != 7 || member["wanted"] == false));

    // Only a server that is not running yet needs a start command.
    let said = succeeds(&members, &format!("member add 7={} 8=127.0.0.1:{} --no-wait", joiners[0].1, free_port()));
    assert!(said.contains("quorate serve --id 8") && !said.contains("quorate serve --id 7"), "{said}");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "second tier: long"]
fn a_terminal_shows_how_far_a_new_member_has_caught_up() {
    let members = Members::started();
    let dir = tempfile::tempdir().unwrap();
    let (_running, peer) = joiner(&members, "4", dir.path());
    let mut terminal = crate::terminal::Terminal::open();

    // Member 4 gets no vote while the members that are added with it are missing.
    let mut add =
        at(&members, &format!("member replace 1,2,3 4={peer},5=127.0.0.1:{},6=127.0.0.1:{}", free_port(), free_port()));
    let _adding = crate::process::start_uncaptured(add.stderr(terminal.stdio()));

    terminal.wait_for("if the other members use TLS, add --tls-authority");
    terminal.wait_for("catching up [");
}
