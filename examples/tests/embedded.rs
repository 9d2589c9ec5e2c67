//! A service with embedded members creates its ensemble with its own program.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
};

use quorate_sidecar::testing::free_port;
use quorate_testkit::{
    cargo::example,
    certificates::DAY,
    process::{run, start},
};
use quorate_tls::authority::{Authority, Request};

/// Writes a CA, and a certificate for each of two members.
fn write_certificates(dir: &Path) {
    let write = |name: &str, pem: String| {
        fs::write(dir.join(name), pem).unwrap();
        fs::set_permissions(dir.join(name), Permissions::from_mode(0o600)).unwrap();
    };
    let ca = Authority::new("Acme").unwrap();
    write("authority.pem", ca.to_pem());
    write("ca.pem", ca.certificate_pem());
    for id in [1, 2] {
        // As from a company's CA, a certificate names only the host.
        let request =
            Request { name: format!("orders-{id}"), hosts: vec!["localhost".into()], member: None, lasts: DAY * 100 };
        let issued = ca.issue(&request).unwrap();
        write(&format!("{id}.pem"), issued.certificate_pem());
        write(&format!("{id}-key.pem"), issued.key_pem());
    }
}

#[test]
#[ignore = "second tier: builds an example"]
fn argument_quorate_init_creates_the_ensemble_of_embedded_members_once() {
    let program = example("orders").unwrap();

    for tls in [
        &[][..],
        &[("TLS_AUTHORITY", "authority.pem")],
        &[("TLS_CERT", "ID.pem"), ("TLS_KEY", "ID-key.pem"), ("TLS_CA", "ca.pem")],
    ] {
        let dir = tempfile::tempdir().unwrap();
        write_certificates(dir.path());
        fs::write(dir.path().join("application.yml"), include_str!("../orders/application.yml")).unwrap();
        let list = format!("1=localhost:{},2=localhost:{}", free_port(), free_port());
        let [mut first, mut second] = ["1", "2"].map(|id| {
            let mut command = Command::new(&program);
            command.current_dir(&dir).env_clear().env("SERVER_PORT", "0").env("MANAGEMENT_SERVER_PORT", "0");
            let client = format!("127.0.0.1:{}", free_port());
            let member = [("ENSEMBLE", &*list), ("ID", id), ("DATA_DIR", "data-ID"), ("CLIENT_ADDR", &client)];
            for (key, value) in member.iter().chain(tls) {
                command.env(format!("QUORATE_MEMBER_{key}"), value.replace("ID", id));
            }
            command
        });
        let mut replicas = [start(&mut first), start(&mut second)];
        replicas[1].logged("waiting with an empty data directory");

        let created = run(second.arg("quorate-init"));

        assert_eq!((created.code, created.out.as_str()), (Some(0), "created the ensemble\n"), "{tls:?}: {created:?}");
        for replica in &mut replicas {
            replica.logged("instance is ready");
        }
        run(first.arg("quorate-init")).refused(1, "a member already has data");
    }
}
