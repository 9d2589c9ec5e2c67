//! Help, usage errors, invalid settings and unreachable endpoints.

use std::io::Write;

use crate::process::{quorate, run, start_unread};

/// Nothing listens on port 1.
const NOBODY: &str = "http://127.0.0.1:1";

#[test]
fn no_arguments_prints_first_steps() {
    let said = run(&mut quorate::<&str>([]));

    said.refused(2, "quorate dev");
    assert!(said.err.lines().count() < 15, "{}", said.err);
}

#[test]
fn help_and_version_go_to_stdout() {
    for args in [&["--help"][..], &["help", "serve"], &["serve", "-h"], &["session", "list", "--help"]] {
        let said = run(&mut quorate(args));

        assert_eq!((said.code, said.err.as_str()), (Some(0), ""), "{args:?}");
        assert!(said.out.contains("Usage: quorate"), "{args:?}: {}", said.out);
    }
    let version = run(&mut quorate(["--version"]));
    assert_eq!(version.out, format!("quorate {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn completions_include_commands_and_flags() {
    for shell in ["bash", "zsh", "fish"] {
        let said = run(&mut quorate(["completions", shell]));

        assert_eq!(said.code, Some(0), "{said:?}");
        assert!(said.out.contains("serve") && said.out.contains("election-timeout-ms"), "{shell}");
    }
}

#[test]
fn unknown_config_key_is_reported_with_a_suggestion() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "id = 1\nclient_adress = '127.0.0.1:0'").unwrap();

    let said = run(quorate(["serve", "--config"]).arg(file.path()));

    said.refused(2, "line 2: unknown key `client_adress`; did you mean `client_addr`?");
}

#[test]
fn settings_that_are_missing_or_contradict_each_other_are_explained() {
    let three = "1=127.0.0.1:7201,2=127.0.0.1:7202,3=127.0.0.1:7203";
    for (args, told) in [
        (&[][..], "the member ID is not set; pass --id N, set QUORATE_ID"),
        (&["--id", "1", "--data-dir", "d"], "the member list is not set; pass --ensemble 1=HOST:PORT"),
        (&["--id", "4", "--data-dir", "d", "--ensemble", three], "member 4 is not in the member list"),
        (
            &["--id", "1", "--data-dir", "d", "--ensemble", three, "--client-addr", "0.0.0.0:0"],
            "--client-addr 0.0.0.0:0 is reachable from other machines without TLS",
        ),
        (
            &["--id", "1", "--data-dir", "d", "--ensemble", three, "--zookeeper-addr", "0.0.0.0:2181"],
            "--zookeeper-addr 0.0.0.0:2181 is reachable from other machines without TLS",
        ),
        (&["--four-letter-words", "ruok,nope"], "unknown four-letter word `nope`: expected one of ruok,srvr,"),
        (&["--id", "1", "--data-dir", "d", "--ensemble", three, "--log-level", "a=b=c"], "--log-level `a=b=c`"),
        (&["--id", "0"], "expected a whole number from 1 to 254"),
        (&["--ensemble", "1=a"], "member 1: invalid address `a`"),
        (&["--config", "/nowhere/q.toml"], "cannot read the configuration file /nowhere/q.toml"),
    ] {
        let said = run(quorate(["serve"]).args(args));

        said.refused(2, told);
    }
}

#[test]
fn the_environment_wins_over_the_file_and_a_flag_over_both() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "id = 11\ndata_dir = 'd'\n[ensemble]\n1 = '127.0.0.1:1'").unwrap();
    let serve = || {
        let mut command = quorate(["serve", "--config"]);
        command.arg(file.path());
        command
    };

    run(&mut serve()).refused(2, "member 11 is not in the member list");
    run(serve().env("QUORATE_ID", "12")).refused(2, "member 12 is not in the member list");
    run(serve().env("QUORATE_ID", "12").args(["--id", "13"])).refused(2, "member 13 is not in the member list");
    run(serve().env("QUORATE_ID", "twelve")).refused(2, "invalid value 'twelve' for '--id <N>'");
}

#[test]
fn serve_ignores_the_client_tls_environment_variables() {
    let dir = tempfile::tempdir().unwrap();
    let authority = dir.path().join("nowhere.pem");
    let mut command = quorate(["serve", "--id", "1", "--ensemble", "1=127.0.0.1:1", "--tls-authority"]);
    command.arg(&authority).arg("--data-dir").arg(dir.path().join("data"));
    for flag in ["--client-addr", "--peer-addr", "--admin-addr"] {
        command.args([flag, "127.0.0.1:0"]);
    }
    for name in ["CA", "CERT", "KEY"] {
        command.env(format!("QUORATE_TLS_{name}"), dir.path().join("client.pem"));
    }

    run(&mut command).refused(2, &format!("cannot load the TLS file {}", authority.display()));
    run(command.env("QUORATE_SERVE_TLS_CERT", "member.pem")).refused(2, "--tls-authority");
}

/// `docker run --env-file` passes values verbatim, including quotes and carriage returns.
#[test]
fn quotes_and_line_endings_are_stripped_from_environment_values() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = quorate(["serve"]);
    for (name, value) in [
        ("QUORATE_ID", "\"4\"\r".to_owned()),
        ("QUORATE_DATA_DIR", format!("\"{}\"", dir.path().join("data").display())),
        ("QUORATE_ENSEMBLE", " '1=127.0.0.1:1,2=127.0.0.1:2'\r\n".to_owned()),
        ("QUORATE_INSECURE", "\"true\"".to_owned()),
        ("QUORATE_LOG_FORMAT", "json\r".to_owned()),
    ] {
        command.env(name, value);
    }

    run(&mut command).refused(2, "member 4 is not in the member list 1=127.0.0.1:1,2=127.0.0.1:2");
}

#[test]
fn quotes_around_a_list_are_stripped_before_splitting() {
    let mut command = quorate(["serve"]);
    command.env("QUORATE_JOIN", "\"127.0.0.1:1,127.0.0.1:2\"\r");

    // The list is accepted, so the command fails only on the next missing setting.
    run(&mut command).refused(2, "--data-dir");
}

#[test]
fn unreachable_endpoint_error_has_a_hint() {
    for command in [&["status"][..], &["session", "list"], &["get", "/a"], &["watch", "/a"], &["rm", "/a"]] {
        let said = run(quorate(command).args(["--endpoint", NOBODY]));

        said.refused(4, " request failed: ");
        assert!(said.err.contains(NOBODY), "{}", said.err);
        assert!(said.err.contains("`quorate dev` starts a local ensemble"), "{}", said.err);
    }
}

#[test]
fn json_output_also_applies_to_errors() {
    let said = run(quorate(["status", "-o", "json"]).env("QUORATE_ENDPOINT", NOBODY));

    assert_eq!((said.code, said.out.as_str()), (Some(4), ""));
    let error: serde_json::Value = serde_json::from_str(&said.err).unwrap();
    assert_eq!((&error["code"], &error["name"]), (&4.into(), &"unreachable".into()));
}

#[test]
fn invalid_arguments_are_usage_errors() {
    for (args, told) in [
        (&["status", "--endpoint", "127.0.0.1"][..], "invalid endpoint \"127.0.0.1\""),
        (&["status", "--tls-cert", "a.pem"], "--tls-cert and --tls-key must be passed together"),
        (&["rm", "-r", "/"], "refusing to delete / recursively"),
        (
            &["get", "/a", "--timeout", "soon"],
            "invalid value 'soon' for '--timeout <DURATION>': expected a number with",
        ),
        (&["rm", "/a", "--version", "2s"], "expected a whole number"),
        (&["serve", "--insecure=maybe"], "expected true or false"),
        (&["create", "/a", "--ephemeral", "--container"], "cannot be used with"),
    ] {
        run(&mut quorate(args)).refused(2, told);
    }
}

#[test]
fn certificate_without_a_token_on_a_socket_causes_one_warning() {
    let warnings = |endpoint, more: &[&str]| {
        let mut command = quorate(["ls", "/", "--timeout", "50ms", "--tls-cert", "a.pem", "--tls-key", "a-key.pem"]);
        run(command.args(["--endpoint", endpoint]).args(more)).err.matches("certificate is not used").count()
    };

    assert_eq!(warnings("unix:missing.sock", &[]), 1);
    assert_eq!(warnings("unix:missing.sock", &["--token-file", "a.token"]), 0);
    assert_eq!(warnings(NOBODY, &[]), 0);
}

#[test]
fn closed_stdout_exits_silently_with_code_141() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);

    let said = start_unread(quorate(["completions", "bash"]).stdout(writer)).end();

    assert_eq!((said.code, said.err.as_str()), (Some(141), ""));
}
