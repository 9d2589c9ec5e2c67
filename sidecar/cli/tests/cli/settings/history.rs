//! `quorate config history` and `rollback`, as processes against a real ensemble.

use serde_json::json;

use super::Fixture;

fn revision(fixture: &Fixture, args: &[&str]) -> String {
    fixture.json(args)["revision"].to_string()
}

#[test]
fn history_shows_authors_messages_and_direct_changes_without_secrets() {
    let fixture = Fixture::start();
    let message = "first\nrevision 1 \x1b[2J";
    let first =
        revision(&fixture, &["set", "orders", "db.password=hunter2", "max=1", "-m", message, "--auth", "ann:pw"]);
    fixture.out(&["set", "orders", "--profile", "prod", "max", "2"]);
    fixture.runtime.block_on(fixture.client.set("/config/orders/max", "3").into_future()).unwrap();

    let text = fixture.out(&["history", "orders"]);

    let sections: Vec<_> = text.trim_end().split("\n\n").collect();
    assert!(sections[0].ends_with("Z  direct change\n/config/orders\n- max=1\n+ max=3"), "{text}");
    assert!(sections[1].ends_with("Z  anonymous\n/config/orders,prod\n+ max=2"), "{text}");
    assert!(sections[2].starts_with(&format!("revision {first}  20")), "{text}");
    let expected = "digest:ann\n    first\n    revision 1 \\u{1b}[2J\n/config/orders\n+ db.password=******\n+ max=1";
    assert!(sections[2].ends_with(expected), "{text}");
    let password = |flags: &[&str]| {
        let found = fixture.json(&[&["history", "orders", "--key", "DB"], flags].concat());
        assert_eq!(found["entries"][0]["message"], message);
        found["entries"][0]["changes"][0]["after"].clone()
    };
    assert_eq!((password(&[]), password(&["--show-secrets"])), (json!("******"), json!("hunter2")));
    assert_eq!(fixture.json(&["history", "orders", "--limit", "1"])["omitted"], 2);
    assert_eq!(fixture.out(&["history", "orders", "--profile", "prod"]).trim_end(), sections[1]);

    assert_eq!(fixture.json(&["history", "orders", "--purge"]), json!({ "deleted_records": 2 }));
    assert_eq!(fixture.out(&["history", "orders"]), "no changes\n");
    fixture.run(&["history", "orders", "--profile", "a,b"]).refused(2, "invalid profile");
}

#[test]
#[ignore = "second tier: long"]
fn rollback_detects_conflicts_and_is_safe_to_repeat() {
    let fixture = Fixture::start();
    let max = || fixture.out(&["get", "orders", "max"]);
    fixture.run(&["rollback", "orders"]).refused(3, "have no history");
    let [first, second, third] = ["1", "2", "3"].map(|max| revision(&fixture, &["set", "orders", "max", max]));

    fixture.run(&["rollback", "orders", &second]).refused(1, "would overwrite a later change to max");
    fixture.run(&["rollback", "orders", "999999"]).refused(3, "revision 999999 is not in the history");
    assert_eq!(fixture.out(&["rollback", "orders", "--to", &first, "--dry-run"]), "/config/orders\n- max=3\n+ max=1\n");
    assert_eq!(max(), "3\n");

    let undone = fixture.run(&["rollback", "orders", "-m", "too high"]);
    assert!(undone.out.starts_with("/config/orders\n- max=3\n+ max=2\n"), "{undone:?}");
    assert!(undone.err.starts_with(&format!("the latest change is revision {third} ")), "{undone:?}");
    fixture.run(&["rollback", "orders"]).refused(1, "is a rollback");
    assert_eq!(fixture.json(&["rollback", "orders", &third])["changes"], json!([]));
    assert!(fixture.out(&["history", "orders"]).contains(&format!("(undoes revision {third})\n    too high\n")));
    assert_eq!(max(), "2\n");

    fixture.runtime.block_on(fixture.client.set("/config/orders/max", "4").into_future()).unwrap();
    fixture.run(&["rollback", "orders", "--to", &first]).refused(1, "--force");
    fixture.out(&["rollback", "orders", "--to", &first, "--force"]);
    assert_eq!(max(), "1\n");

    fixture.runtime.block_on(fixture.client.delete("/config/orders/max").into_future()).unwrap();
    fixture.run(&["rollback", "orders"]).refused(1, "is a direct deletion");
}

#[test]
fn rollback_without_a_revision_does_not_empty_a_context() {
    let fixture = Fixture::start();
    fixture.out(&["set", "orders", "max=1"]);
    let import = revision(&fixture, &["set", "orders", "--profile", "prod", "db.host=one", "db.port=5432"]);
    let shared = revision(&fixture, &["set", "application", "timeout=0"]);

    let refused = fixture.run(&["rollback", "orders"]);

    assert_eq!(refused.code, Some(1));
    let hint = format!("`quorate config rollback application {shared}`");
    for expected in ["would delete all settings in /config/orders,prod", "- db.host=one", &hint] {
        assert!(refused.err.contains(expected), "{refused:?}");
    }
    assert_eq!(fixture.out(&["get", "orders", "--profile", "prod", "db.host"]), "one\n");
    fixture.out(&["rollback", "orders", &import]);
}
