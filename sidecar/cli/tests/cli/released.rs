//! Checks that the interfaces of the previous release, which scripts and dashboards rely on, still exist: commands, flags,
//! environment variables, defaults, JSON fields, metrics, four-letter words and exit codes.
//!
//! `integration/released_api/cli.txt` has a line for each item.

use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::TcpStream,
};

use serde_json::Value;

use crate::{
    members::Members,
    process::{Finished, Process, free_port, http_get, quorate, run, start},
};

#[test]
#[ignore = "second tier: long"]
fn interfaces_of_the_previous_release_still_exist() -> anyhow::Result<()> {
    let mut offered = BTreeSet::new();
    commands(&mut offered);
    members(&mut offered);

    quorate_testkit::released::check("cli", &offered)
}

/// Collects all commands and flags from `--help`.
fn commands(offered: &mut BTreeSet<String>) {
    let mut open = vec![Vec::<String>::new()];
    while let Some(words) = open.pop() {
        let help = run(quorate(&words).arg("--help"));
        assert_eq!(help.code, Some(0), "{help:?}");
        let command = ["quorate"].into_iter().chain(words.iter().map(String::as_str)).collect::<Vec<_>>().join(" ");
        let mut in_commands = false;
        // The current flag and its description, which may span several lines.
        let mut option: Option<(String, String)> = None;
        for line in help.out.lines() {
            let text = line.trim();
            let indent = line.len() - line.trim_start().len();
            // A line with deeper indentation continues a description.
            let begins = (indent == 0 && !text.is_empty()) || (indent <= 6 && text.starts_with('-'));
            if begins && let Some((option, description)) = option.take() {
                details(&option, &description, offered);
            }
            match text {
                _ if indent == 0 && !text.is_empty() => in_commands = text == "Commands:",
                _ if in_commands && indent == 2 => {
                    let name = text.split(' ').next().expect("a split is never empty");
                    if name != "help" {
                        offered.insert(format!("{command} {name}"));
                        open.push(words.iter().cloned().chain([name.to_owned()]).collect());
                    }
                }
                _ if begins => option = Some((flag(&command, text, offered), text.to_owned())),
                _ => {
                    if let Some((_, description)) = &mut option {
                        description.extend([" ", text]);
                    }
                }
            }
        }
        if let Some((option, description)) = option {
            details(&option, &description, offered);
        }
    }
}

/// Records the short and long forms of a flag, and whether it takes a value. Returns the long form.
fn flag(command: &str, text: &str, offered: &mut BTreeSet<String>) -> String {
    let (forms, value) = text.split_once(" <").map_or((text, ""), |(forms, _)| (forms, " VALUE"));
    // A flag without a value can be followed by its description on the same line.
    let forms = forms.split("  ").next().expect("a split is never empty");
    for form in forms.split(", ") {
        offered.insert(format!("{command} {form}{value}"));
    }
    format!("{command} {}", forms.split(", ").last().expect("a split is never empty"))
}

/// Records the environment variable, default and possible values of a flag.
fn details(option: &str, description: &str, offered: &mut BTreeSet<String>) {
    // Possible values can be listed as `- value: description`.
    for value in description.split(" - ").skip(1).filter_map(|text| text.split_once(':')) {
        if !value.0.contains(' ') {
            offered.insert(format!("{option} may be {}", value.0));
        }
    }
    for inside in description.split('[').skip(1).filter_map(|text| text.split(']').next()) {
        let Some((what, value)) = inside.split_once(": ") else { continue };
        match what {
            // The `=` is missing if the help hides the variable's value.
            "env" => _ = offered.insert(format!("{option} is {}", value.trim_end_matches('='))),
            "default" if !value.contains(' ') => _ = offered.insert(format!("{option} is {value} by default")),
            "possible values" => {
                value.split(", ").for_each(|value| _ = offered.insert(format!("{option} may be {value}")))
            }
            _ => {}
        }
    }
}

/// Collects the outputs of commands, HTTP routes and four-letter words from a running ensemble.
fn members(offered: &mut BTreeSet<String>) {
    let members = Members::started();
    let endpoint = members.endpoint(1);
    let ask = |words: &[&str]| {
        let said = run(quorate(words).args(["-o", "json", "--endpoint", &endpoint]));
        assert_eq!(said.code, Some(0), "{words:?}: {said:?}");
        said
    };
    let import = format!("zookeeper://{}/tree", members.zookeeper(1));
    let asked: [&[&str]; 10] = [
        &["create", "/tree", "data"],
        &["create", "--ttl", "1h", "/tree/child", "data"],
        &["set", "/tree", "other"],
        &["get", "/tree"],
        &["stat", "/tree"],
        &["ls", "/tree"],
        &["tree", "/tree"],
        &["import", "--dry-run", &import],
        &[
            "bench",
            "set",
            "lock1",
            "watch1000",
            "--sessions",
            "2",
            "--duration",
            "100ms",
            "--warm-up",
            "0s",
            "--rounds",
            "1",
        ],
        &["rm", "-r", "/tree"],
    ];
    for words in asked {
        fields(&format!("quorate {} -o json", words[0]), &ask(words), offered);
    }
    held_session(&members, offered);
    watched(&members, offered);
    exit_codes(&members, offered);

    // Query all members, because the leader reports additional fields.
    (1..=3).for_each(|id| member(&members, id, offered));
}

/// Collects the status fields, routes, metrics and four-letter words of one member.
fn member(members: &Members, id: u16, offered: &mut BTreeSet<String>) {
    fields("quorate status -o json", &run(members.status(id).args(["-o", "json"])), offered);
    for route in ["/api/v1/status", "/api/v1/sessions", "/version"] {
        let (code, body) = http_get(&members.admin(id), route).unwrap();
        offered.insert(format!("GET {route} is {code}"));
        value_fields(&format!("GET {route}"), "", &serde_json::from_str(&body).unwrap(), offered);
    }
    for route in ["/livez", "/readyz", "/missing"] {
        offered.insert(format!("GET {route} is {}", http_get(&members.admin(id), route).unwrap().0));
    }
    let (_, metrics) = http_get(&members.admin(id), "/metrics").unwrap();
    metrics.lines().for_each(|line| metric(line, offered));
    for word in ["mntr", "srvr", "conf"] {
        for line in four_letters(&members.zookeeper(id), word).lines() {
            let name = line.split(['\t', ':', '=']).next().expect("a split is never empty");
            if !name.contains(|digit: char| digit.is_ascii_digit()) {
                offered.insert(format!("{word} {name}"));
            }
        }
    }
}

/// Collects the fields of `session list` and the sessions route while a session is open.
fn held_session(members: &Members, offered: &mut BTreeSet<String>) {
    let mut holder = held(members, &["lock", "held", "--", "sh", "-c", "echo held; sleep 60"], "held");
    let list = run(&mut quorate(["session", "list", "-o", "json", "--endpoint", &members.endpoint(1)]));
    fields("quorate session list -o json", &list, offered);
    let (_, body) = http_get(&members.admin(1), "/api/v1/sessions").unwrap();
    value_fields("GET /api/v1/sessions", "", &serde_json::from_str(&body).unwrap(), offered);
    let second = run(&mut quorate(["lock", "--try", "--endpoint", &members.endpoint(1), "held", "--", "true"]));
    offered.insert(format!("a lock that is held: exit code {}", second.code.unwrap()));
    assert!(!holder.has_ended());
}

fn held(members: &Members, words: &[&str], sign: &str) -> Process {
    let mut running = start(quorate([words[0], "--endpoint", &members.endpoint(1)]).args(&words[1..]));
    running.out(sign);
    running
}

/// Collects the fields of the events that `watch` prints.
fn watched(members: &Members, offered: &mut BTreeSet<String>) {
    let endpoint = members.endpoint(1);
    let mut watching = start(&mut quorate(["watch", "/watched", "-o", "json", "--endpoint", &endpoint]));
    let mut event = |offered: &mut BTreeSet<String>| {
        let line = format!("{{{}", watching.out("{"));
        value_fields("quorate watch -o json", "", &serde_json::from_str(&line).unwrap(), offered);
    };
    event(offered);
    for words in [&["create", "/watched", "1"][..], &["set", "/watched", "2"], &["rm", "/watched"]] {
        assert_eq!(run(quorate(words).args(["--endpoint", &endpoint])).code, Some(0));
        event(offered);
    }
}

fn exit_codes(members: &Members, offered: &mut BTreeSet<String>) {
    let endpoint = members.endpoint(1);
    let nobody = &format!("http://127.0.0.1:{}", free_port());
    let cases: [(&str, &[&str]); 7] = [
        ("a node that is missing", &["get", "/missing", "--endpoint", &endpoint]),
        ("a node that is there", &["create", "/zookeeper", "--endpoint", &endpoint]),
        ("an unknown flag", &["get", "--unknown"]),
        ("an unknown command", &["unknown"]),
        ("nobody answers", &["get", "/", "--timeout", "300ms", "--endpoint", nobody]),
        ("no member answers status", &["status", "--timeout", "300ms", "--endpoint", nobody]),
        (
            "a command that ends with 9 under a lock",
            &["lock", "--endpoint", &endpoint, "code", "--", "sh", "-c", "exit 9"],
        ),
    ];
    for (case, words) in cases {
        offered.insert(format!("{case}: exit code {}", run(&mut quorate(words)).code.unwrap()));
    }
}

/// Collects the fields of a command's output, which is one JSON value or one per line.
fn fields(of: &str, said: &Finished, offered: &mut BTreeSet<String>) {
    for value in serde_json::Deserializer::from_str(&said.out).into_iter::<Value>() {
        value_fields(of, "", &value.unwrap_or_else(|error| panic!("{of}: {error}: {said:?}")), offered);
    }
}

fn value_fields(of: &str, path: &str, value: &Value, offered: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a text",
        Value::Array(values) => {
            values.iter().for_each(|value| value_fields(of, &format!("{path}[]"), value, offered));
            "a list"
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                // Normalize numeric keys such as member IDs.
                let name = if name.parse::<u64>().is_ok() { "N" } else { name };
                offered.insert(format!("{of}: {path}.{name}"));
                value_fields(of, &format!("{path}.{name}"), value, offered);
            }
            "an object"
        }
    };
    offered.insert(format!("{of}: {path} is {kind}"));
}

/// Records the name and type of a metric, or the labels of a series.
fn metric(line: &str, offered: &mut BTreeSet<String>) {
    if let Some(kind) = line.strip_prefix("# TYPE ") {
        offered.insert(format!("metric {kind}"));
    } else if let Some((name, labels)) = line.split_once('{') {
        for label in labels.split("\",").filter_map(|label| label.split_once("=\"")) {
            offered.insert(format!("metric {name} label {}", label.0.trim()));
        }
    }
}

fn four_letters(address: &str, word: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(word.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}
