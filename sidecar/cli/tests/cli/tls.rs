//! Certificates, key stores, subjects and tokens, as an operator configures them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime},
};

use tempfile::TempDir;

use crate::{
    init::{initialize, initialize_with, initialize_with_tls},
    process::{Finished, Process, eventually_blocking, free_port, http_get, run, start},
    timeouts,
};

/// The digest of `super:secret`.
const SUPER_DIGEST: &str = "super:lK75jTNcA+U9vtVEw5vB51mj/w4=";

/// The stores that keytool wrote for the tests of `quorate-tls`.
fn stores() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tls/tests/stores")
}

/// Runs in the directory of the stores. Arguments are separated by `|`. Only `serve` reads the tick.
fn command(line: &str) -> Command {
    let mut command = timeouts::server(line.split('|'));
    command.current_dir(stores());
    command
}

struct Member {
    process: Process,
    port: u16,
    secure_port: u16,
    /// Dropped after the process is killed.
    _dir: TempDir,
}

/// Starts members from zoo.cfg files that have a `clientPort`, a `secureClientPort`, a superuser, and these lines.
fn from_zoo_cfg(members: u8, lines: &str) -> Vec<Member> {
    let server = |id| format!("server.{id}=localhost:{}:{}:participant\n", free_port(), free_port());
    let servers: String = (1..=members).map(server).collect();
    let start_one = |id: u8| {
        let dir = tempfile::tempdir().unwrap();
        let port = free_port();
        let secure_port = free_port();
        let data = dir.path().display();
        let file = dir.path().join("zoo.cfg");
        let ports = format!("clientPort={port}\nsecureClientPort={secure_port}\nsecureClientPortAddress=127.0.0.1");
        let init = format!("quorate.client_addr=127.0.0.1:0\nDigestAuthenticationProvider.superDigest={SUPER_DIGEST}");
        fs::write(&file, format!("dataDir={data}\n{ports}\n{init}\n{servers}{lines}")).unwrap();
        fs::write(dir.path().join("myid"), id.to_string()).unwrap();
        Member { process: start(command("serve|--zoo-cfg").arg(file)), port, secure_port, _dir: dir }
    };
    (1..=members).map(start_one).collect()
}

/// Creates the ensemble as the superuser, as a migration without an operator's certificate does.
fn initialize_as_superuser(member: &mut Member) {
    let door = member.process.printed("client door: ");
    initialize_with(door.split(' ').next().unwrap(), &["--auth", "super:secret"]);
}

fn store(key: &str, file: &str) -> String {
    format!("ssl.{key}.location={file}\nssl.{key}.password=changeit\n")
}

/// The configuration of kazoo's test harness: the server certificate is of version 1 and has no alternative names.
#[test]
fn without_ssl_quorum_a_key_store_need_not_be_usable_between_members() {
    let mut members = from_zoo_cfg(3, &(store("keyStore", "version1.jks") + &store("trustStore", "trust.jks")));

    for member in &mut members {
        member.process.err("zoo.cfg: traffic between members is not encrypted");
        assert!(member.process.err("peer door: ").ends_with("(no TLS)"));
    }
    initialize_as_superuser(&mut members[0]);
    for member in &mut members {
        member.process.err("ready");
    }

    let shown = run(&mut command(&format!("tls|show|https://127.0.0.1:{}", members[0].secure_port)));
    assert!(shown.out.contains("CN=localhost,O=Acme"), "{shown:?}");
}

#[test]
fn clients_and_members_use_their_own_stores() {
    let password = tempfile::NamedTempFile::new().unwrap();
    fs::write(&password, "pässword\n").unwrap();
    let lines = [
        format!("sslQuorum=true\nssl.keyStore.type=JKS\nssl.keyStore.passwordPath={}\n", password.path().display()),
        store("keyStore", "server.jks"),
        store("trustStore", "trust.p12"),
        store("quorum.keyStore", "quorum.jks"),
        store("quorum.trustStore", "quorum-trust.jks"),
        // The import fails during an election.
        format!("quorate.election_timeout_ms={}\n", timeouts::ELECTION.as_millis()),
    ];
    let mut members = from_zoo_cfg(2, &lines.concat());
    initialize_as_superuser(&mut members[0]);

    for member in &mut members {
        assert!(member.process.err("peer door: ").ends_with("(TLS)"));
        member.process.err("ready");
    }

    let client = "--tls-ca=ca.pem|--tls-cert=version1.pem|--tls-key=version1.pem";
    let dry_run = format!("import|zookeepers://127.0.0.1:{}/|--dry-run|{client}", members[0].secure_port);
    let target = Standalone::start("");
    let read = run(command(&dry_run).args(["--endpoint", &target.endpoint("http")]));
    assert_eq!(read.code, Some(0), "{read:?}");
}

#[test]
fn unusable_stores_close_only_the_secure_client_port() {
    let wrong_password = store("keyStore", "server.jks") + &store("trustStore", "trust.jks");
    for (lines, reason) in [("ssl.keyStore.location=", "is not set"), (&wrong_password, "the password is wrong")] {
        let mut member = from_zoo_cfg(1, lines).remove(0);

        let warning = member.process.err("zoo.cfg: warning: secureClientPort is ignored and TLS is disabled: ");
        assert!(warning.contains(reason), "{warning}");
        assert!(member.process.err("zookeeper door: ").starts_with(&format!("127.0.0.1:{}", member.port)));
        initialize_as_superuser(&mut member);
        member.process.err("ready");
    }

    let required = from_zoo_cfg(1, &format!("sslQuorum=true\n{wrong_password}")).remove(0).process.end();
    assert!(required.code != Some(0) && required.err.contains("the password is wrong"), "{required:?}");
}

#[test]
fn a_trust_store_is_optional_without_client_authentication() {
    let mut member = from_zoo_cfg(1, &(store("keyStore", "legacy.p12") + "ssl.clientAuth=none")).remove(0);

    initialize_as_superuser(&mut member);
    member.process.err("ready");

    let shown = run(&mut command(&format!("tls|show|https://127.0.0.1:{}", member.secure_port)));
    assert!(shown.out.contains("CN=server,O=Acme"), "{shown:?}");
}

/// A single-member ensemble. Its directory has a CA from `quorate tls init`.
struct Standalone {
    process: Process,
    port: u16,
    dir: TempDir,
}

impl Standalone {
    fn flags(dir: &Path, port: u16) -> String {
        let peer = format!("127.0.0.1:{}", free_port());
        let data = dir.join("data");
        let addresses = format!("--peer-addr={peer}|--client-addr=127.0.0.1:{port}|--admin-addr=127.0.0.1:0");
        format!("--id=1|--ensemble=1={peer}|--data-dir={}|{addresses}", data.display())
    }

    /// `more` starts with `|`, and `DIR` in it stands for the directory.
    fn start(more: &str) -> Self {
        let mut member = Self::empty(more);
        if more.contains("--tls-authority") {
            initialize_with_tls(&mut member.process, member.dir.path());
        } else {
            initialize(&mut member.process);
        }
        member
    }

    /// Like [`Self::start`], but does not create the ensemble.
    fn empty(more: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = free_port();
        run(command("tls|init|--dir").arg(dir.path()));
        let more = more.replace("DIR", dir.path().to_str().unwrap());
        let process = start(&mut command(&format!("serve|{}{more}", Self::flags(dir.path(), port))));
        Self { process, port, dir }
    }

    fn endpoint(&self, scheme: &str) -> String {
        format!("{scheme}://127.0.0.1:{}", self.port)
    }

    fn run(&self, scheme: &str, line: &str) -> Finished {
        run(command(line).args(["--endpoint", &self.endpoint(scheme)]))
    }
}

#[test]
fn a_chain_that_the_ca_file_cannot_verify_fails_the_start_and_the_check() {
    let dir = tempfile::tempdir().unwrap();
    for line in ["tls|init", "tls|issue|q1|--host=127.0.0.1"] {
        assert_eq!(run(command(line).current_dir(&dir)).code, Some(0));
    }
    let flags = Standalone::flags(dir.path(), free_port());
    let flags =
        format!("{flags}|--tls-cert=q1.pem|--tls-key=q1-key.pem|--tls-ca={}", stores().join("ca.pem").display());

    for verb in ["serve", "check|serve"] {
        let said = run(command(&format!("{verb}|{flags}")).current_dir(&dir));
        assert!(said.code != Some(0) && said.err.contains("q1.pem cannot be verified with"), "{said:?}");
    }

    let separate = run(command(&format!("check|serve|{flags}|--tls-peer-ca=ca.pem")).current_dir(&dir));
    assert_eq!(separate.code, Some(0), "{separate:?}");
}

#[test]
fn subjects_as_openssl_prints_them_match() {
    let tls = "|--tls-authority=DIR/authority.pem|--tls-ca=ca.pem";
    let member = Standalone::empty(&format!("{tls}|--operators=x509:O = Acme, CN = localhost"));
    let ca = member.dir.path().join("ca.pem");
    let operator = |line: &str| {
        member.run("https", &format!("{line}|--tls-ca={}|--tls-cert=version1.pem|--tls-key=version1.pem", ca.display()))
    };
    let apply = |who: &str| {
        let file = member.dir.path().join("policy.toml");
        fs::write(&file, format!("mode = 'on'\n[a]\nwho = ['x509:{who}']\nread = ['/']")).unwrap();
        operator(&format!("access|apply|{}", file.display()))
    };
    for line in ["init", "upgrade|finish"] {
        let finished = operator(line);
        assert_eq!(finished.code, Some(0), "{finished:?}");
    }

    assert_eq!(apply("/O=Acme/CN=ann").code, Some(0));

    for who in ["CN=ann,O=Acme", "O = Acme, CN = ann"] {
        let said = operator(&format!("access|can|x509:{who}|read|/"));
        assert!(said.out.starts_with("yes"), "{said:?}");
    }
    let ambiguous = apply("CN=ann, O=Acme");
    assert!(ambiguous.code != Some(0) && ambiguous.err.contains("write x509:CN=ann,O=Acme if"), "{ambiguous:?}");
}

#[test]
fn a_rejected_jwt_is_logged_once_with_the_reason() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    fs::write(&keys, format!(r#"{{"keys": [{{"kty": "OKP", "crv": "Ed25519", "x": "{}"}}]}}"#, "B".repeat(42) + "A"))
        .unwrap();
    let member =
        Standalone::start(&format!("|--jwt-keys={}|--jwt-issuer=acme|--jwt-audience=quorate", keys.path().display()));
    // The header is {"alg":"EdDSA"}.
    let token = "eyJhbGciOiJFZERTQSJ9.e30.c2lnbmF0dXJl";

    for _ in 0..3 {
        let said = run(command("get|/|--endpoint").arg(member.endpoint("http")).env("QUORATE_TOKEN", token));
        assert_ne!(said.code, Some(0), "{said:?}");
    }

    member.process.signal(rustix::process::Signal::TERM);
    let log = member.process.end().err;
    assert_eq!(log.matches("if the issuer has rotated its keys").count(), 1, "{log}");
    assert!(!log.contains(token), "{log}");
}

#[test]
fn a_key_set_without_a_usable_key_is_logged_and_reported() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    fs::write(&keys, format!(r#"{{"keys": [{{"kty": "OKP", "crv": "Ed25519", "x": "{}"}}]}}"#, "B".repeat(42) + "A"))
        .unwrap();
    let mut member =
        Standalone::start(&format!("|--jwt-keys={}|--jwt-issuer=acme|--jwt-audience=quorate", keys.path().display()));
    let endpoint = member.endpoint("http");
    let is_reported = || run(command("check|--endpoint").arg(&endpoint)).out.contains("all tokens for --jwt-keys");
    assert!(!is_reported());

    fs::write(&keys, r#"{"keys": [{"kty": "EC", "crv": "P-521", "kid": "next"}]}"#).unwrap();

    member.process.logged("next (EC P-521)");
    eventually_blocking("the warning", is_reported);
}

#[test]
fn a_server_starts_with_a_short_rsa_key_and_reports_it() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    fs::write(&keys, format!(r#"{{"keys": [{{"kty": "RSA", "e": "AQAB", "n": "{}"}}]}}"#, "_".repeat(172))).unwrap();
    let member =
        Standalone::start(&format!("|--jwt-keys={}|--jwt-issuer=acme|--jwt-audience=quorate", keys.path().display()));

    let report = run(command("check|--endpoint").arg(member.endpoint("http")));

    assert!(report.out.contains("all tokens for --jwt-keys") && report.out.contains("2048"), "{report:?}");
}

#[test]
fn check_serve_warns_about_crls_and_keys_without_effect() {
    let dir = tempfile::tempdir().unwrap();
    run(command("tls|init").current_dir(&dir));
    fs::write(dir.path().join("crl"), foreign_crl("other")).unwrap();
    let flags = Standalone::flags(dir.path(), free_port());
    let files = "--tls-authority=authority.pem|--tls-crl=crl|--jwt-keys=keys|--jwt-issuer=acme|--jwt-audience=quorate";
    let check = |key: &str| {
        fs::write(dir.path().join("keys"), format!(r#"{{"keys": [{key}]}}"#)).unwrap();
        run(command(&format!("check|serve|{flags}|{files}")).current_dir(&dir))
    };

    let said = check(r#"{"kty": "RSA", "e": "AQAB", "n": "AQAB"}"#);
    assert_eq!(said.code, Some(0), "{said:?}");
    assert!(said.err.contains("CN=other") && said.err.contains("all tokens for --jwt-keys"), "{said:?}");

    let said = check(r#"{"kty": "EC", "crv": "P-521"}"#);
    assert!(said.code != Some(0) && said.err.contains("no usable JWT signing key"), "{said:?}");
}

#[test]
fn a_member_without_a_quorum_does_not_advise_a_rule_that_it_may_lack() {
    let dir = tempfile::tempdir().unwrap();
    run(command("tls|init").current_dir(&dir));
    let port = free_port();
    let absent = format!("--ensemble=2=127.0.0.1:{},", free_port());
    let flags = Standalone::flags(dir.path(), port).replace("--ensemble=", &absent);
    let mut member = start(command(&format!("serve|{flags}|--tls-authority=authority.pem")).current_dir(&dir));
    let admin = member.err("admin door: https://");

    let (code, body) = http_get(&admin, "/metrics").unwrap();
    let said = run(&mut command(&format!("status|--endpoint=http://127.0.0.1:{port}")));

    assert_eq!(code, 503, "{body}");
    for text in [body, said.err] {
        assert!(text.contains("is not ready") && !text.contains("access edit"), "{text}");
    }
}

/// An empty CRL in DER, from a new CA.
fn foreign_crl(name: &str) -> Vec<u8> {
    let mut ca = rcgen::CertificateParams::default();
    ca.distinguished_name.push(rcgen::DnType::CommonName, name);
    let issuer = rcgen::Issuer::new(ca, rcgen::KeyPair::generate().unwrap());
    let now = SystemTime::now();
    let crl = rcgen::CertificateRevocationListParams {
        this_update: now.into(),
        next_update: (now + Duration::from_secs(3_600)).into(),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    crl.signed_by(&issuer).unwrap().der().to_vec()
}

#[test]
fn a_crl_of_an_unknown_ca_is_logged_and_reported_at_startup_and_after_a_reload() {
    let crl = tempfile::NamedTempFile::new().unwrap();
    fs::write(&crl, foreign_crl("first")).unwrap();
    let mut member =
        Standalone::start(&format!("|--tls-authority=DIR/authority.pem|--tls-crl={}", crl.path().display()));
    assert_eq!(run(command("tls|issue|operator").current_dir(&member.dir)).code, Some(0));
    let mut check = command("check|--tls-ca=ca.pem|--tls-cert=operator.pem|--tls-key=operator-key.pem|--endpoint");
    check.arg(member.endpoint("https")).current_dir(&member.dir);
    let warning = |name: &str| format!(r#"from "CN={name}", is not signed by a trusted CA"#);

    let report = run(&mut check);
    assert!(report.out.contains(&warning("first")), "{report:?}");

    fs::write(&crl, foreign_crl("second")).unwrap();

    member.process.logged("CN=second");
    let report = run(&mut check);
    assert!(report.out.contains(&warning("second")) && !report.out.contains("CN=first"), "{report:?}");
    member.process.signal(rustix::process::Signal::TERM);
    let log = member.process.end().err;
    assert_eq!(log.matches("CN=first").count(), 1, "{log}");
}

#[test]
fn a_backup_client_takes_backups_under_any_policy_and_is_not_an_operator() {
    let member = Standalone::start("|--tls-authority=DIR/authority.pem|--backup-clients=x509:CN=backup");
    let succeeds = |line: &str| run(command(line).current_dir(&member.dir)).code == Some(0);
    let endpoint = member.endpoint("https");
    let may = |name: &str, line: &str| {
        succeeds(&format!(
            "{line}|--endpoint={endpoint}|--tls-ca=ca.pem|--tls-cert={name}.pem|--tls-key={name}-key.pem"
        ))
    };
    for name in ["operator", "backup", "web"] {
        assert!(succeeds(&format!("tls|issue|{name}")));
    }

    assert!(may("backup", "snapshot|save|first"));
    assert!(!may("web", "snapshot|save|denied"));
    assert!(!may("backup", "session|list"));

    fs::write(member.dir.path().join("policy.toml"), "mode = 'on'\n[web]\nwho = ['x509:CN=web']\nread = ['/']")
        .unwrap();
    assert!(may("operator", "access|apply|policy.toml"));
    assert!(may("backup", "snapshot|save|second"));
    assert!(!may("backup", "create|/node"));
}

#[test]
fn the_suggested_start_command_of_a_new_member_has_the_tls_flags() {
    let member = Standalone::start("|--tls-authority=DIR/authority.pem");
    let operator = |line: &str| run(command(line).current_dir(&member.dir));
    assert_eq!(operator("tls|issue|operator").code, Some(0));
    let connection = format!(
        "--endpoint={}|--tls-ca=ca.pem|--tls-cert=operator.pem|--tls-key=operator-key.pem",
        member.endpoint("https")
    );
    assert_eq!(operator(&format!("upgrade|finish|{connection}")).code, Some(0));

    let added = operator(&format!("member|add|2=127.0.0.1:{}|--no-wait|{connection}", free_port()));

    assert!(added.code == Some(0) && added.err.contains("--data-dir DIR --tls-authority FILE\n"), "{added:?}");
}

#[test]
fn a_gauge_shows_that_the_certificate_files_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    run(command("tls|init").current_dir(&dir));
    let flags = Standalone::flags(dir.path(), free_port());
    let mut member = start(
        command(&format!("serve|{flags}|--tls-authority=authority.pem|--client-auth=optional")).current_dir(&dir),
    );
    let admin = member.err("admin door: https://");
    let is = |value: u8| {
        let (_, metrics) = http_get(&admin, "/metrics").unwrap();
        metrics.contains(&format!("\nquorate_tls_reload_failing {value}\n")).then_some(())
    };
    eventually_blocking("the gauge is 0", || is(0));

    fs::write(dir.path().join("authority.pem"), "").unwrap();

    member.logged("failed to reload TLS certificates");
    eventually_blocking("the gauge is 1", || is(1));
}
