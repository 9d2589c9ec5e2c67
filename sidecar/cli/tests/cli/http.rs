//! The HTTP port of `quorate serve`.

use std::{fs, path::Path, process::Command, time::Duration};

use quorate_integration::peers;
use quorate_tls::authority::{Authority, Request};

use crate::process::{free_port, http_get, quorate, run, start};

fn serve(dir: &Path, flags: &[&str]) -> Command {
    let peer = format!("127.0.0.1:{}", free_port());
    let mut command = quorate(["serve", "--id=1", "--data-dir=data", "--peer-addr", &peer]);
    command.args(["--client-addr=127.0.0.1:0", "--admin-addr=127.0.0.1:0", &format!("--ensemble=1={peer}")]);
    command.args(flags).current_dir(dir);
    command
}

#[test]
fn the_http_port_authenticates_by_certificate_or_token() {
    let Some(_curl) = peers::find(peers::OPENSSL).unwrap() else { return };
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new("Acme").unwrap());
    let request = Request { name: "ops".into(), hosts: Vec::new(), member: None, lasts: Duration::from_secs(3_600) };
    let issued = authority.issue(&request).unwrap();
    fs::write(dir.path().join("authority.pem"), authority.to_pem()).unwrap();
    fs::write(dir.path().join("ca.pem"), authority.certificate_pem()).unwrap();
    fs::write(dir.path().join("ops.pem"), issued.certificate_pem() + &issued.key_pem()).unwrap();
    let flags = ["--http-addr=127.0.0.1:0", "--tls-authority=authority.pem", "--operators=x509:CN=ops"];
    let mut member = start(&mut serve(dir.path(), &flags));
    let (client, admin) = (member.err("client door: "), member.err("admin door: https://"));
    let address = member.err("http door: https://");
    member.err("ready");
    let endpoint = format!("http://{}", client.split(' ').next().unwrap());
    run(&mut quorate(["upgrade", "finish", "--endpoint", &endpoint]));
    let token = run(&mut quorate(["access", "token", "web", "--endpoint", &endpoint]));
    assert_eq!(token.code, Some(0), "{token:?}");

    let status = |path: &str, credential: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-q", "-sS", "--noproxy", "*", "--cacert", "ca.pem", "-o", "response", "-w", "%{http_code}"]);
        run(curl.args(credential).arg(format!("https://{address}/api/v1/{path}")).current_dir(&dir)).out
    };
    for (credential, expected) in [
        (&[][..], ["401", "401"]),
        (&["--oauth2-bearer", "qrt_unknown"], ["401", "401"]),
        (&["--oauth2-bearer", token.out.trim()], ["200", "403"]),
        (&["--cert", "ops.pem"], ["200", "200"]),
    ] {
        assert_eq!(["services", "sessions"].map(|path| status(path, credential)), expected, "{credential:?}");
    }
    let metrics = http_get(&admin, "/metrics").unwrap().1;
    for line in ["quorate_http_responses_total{status=\"401\"} 4", "quorate_gateway_clients 2"] {
        assert!(metrics.contains(line), "{metrics}");
    }
}

#[test]
fn unsafe_or_unreadable_gateway_settings_stop_the_start() {
    let dir = tempfile::tempdir().unwrap();

    run(&mut serve(dir.path(), &["--http-addr=0.0.0.0:0"])).refused(2, "--http-addr 0.0.0.0:0 is reachable");
    let flags = ["--http-addr=127.0.0.1:0", "--gateway-token-file=missing"];
    run(&mut serve(dir.path(), &flags)).refused(2, "failed to read --gateway-token-file missing");
}
