//! The access policy and the superuser.

use std::fs;

use anyhow::{Context, ensure};
use quorate::{Admin, Client};
use quorate_integration::{
    cluster::{Options, on_processes, run_until_exit},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::close,
    local::in_process,
    raw::{RawSession, create, heartbeat},
};
use quorate_proto::v1::{CreateMode, Refusal, reply};

/// Sends a denied write between two allowed ones, and breaks the connection after each in turn. Each allowed write must
/// be applied exactly once.
#[test]
fn denied_write_keeps_its_write_number_across_a_reconnect() {
    in_process(async |local| {
        let endpoints = local.endpoints();
        let admin = Admin::new(&endpoints)?;
        let rules =
            "mode = \"on\"\n[here]\nwho = [\"local\"]\nread = [\"/\"]\nwrite = [\"/mine\"]\nensemble = [\"access\"]\n";
        admin.set_access(rules, None).await?;
        RawSession::open(&endpoints[0], 30_000).await?.write(create("/mine", CreateMode::Persistent)).await?;
        let writes = |cut| {
            let node = |name: &str| create(&format!("/mine/{name}{cut}-"), CreateMode::PersistentSequential);
            [node("a"), create(&format!("/refused-{cut}"), CreateMode::Persistent), node("b")]
        };

        for cut in 0..=3 {
            let mut session = RawSession::open(&endpoints[0], 30_000).await?;
            for write in writes(cut).into_iter().take(cut) {
                session.send_write(write).await?;
            }
            // After the heartbeat, the writes have been applied, and only their replies can be lost.
            session.ask(heartbeat()).await?;
            let mut again = RawSession::resume(&endpoints[1], &session.attached).await?;
            drop(session);

            for (number, write) in (1..).zip(writes(cut)) {
                let seq = again.send_numbered(write, number).await?;
                let result = again.reply_to(seq).await?.result.context("a reply has a result")?;
                let is_refused =
                    matches!(&result, reply::Result::Refused(refused) if refused.reason() == Refusal::NoAuth);
                ensure!(is_refused == (number == 2), "disconnected after {cut}, write {number}: {result:?}");
            }
        }

        let client = Client::builder(&endpoints).connect().await?;
        let names = client.children("/mine").linearizable().await?.names;
        ensure!(names.len() == 2 * 4, "a write was lost or duplicated: {names:?}");
        close(client).await
    });
}

#[test]
fn wrong_superuser_passwords_are_logged_and_cause_no_lockout() {
    let arguments = vec!["--super-digest=super:lK75jTNcA+U9vtVEw5vB51mj/w4=".into()];
    on_processes(Options { members: 1, arguments, ..Options::default() }, async |cluster| {
        let dir = tempfile::tempdir()?;
        let endpoint = cluster.endpoint(1);
        let file = |name: &str| dir.path().join(name).display().to_string();
        let save = async |content: &str| {
            fs::write(file("user"), content)?;
            let save = ["snapshot", "save", &file("backup"), "--auth-file", &file("user"), "--endpoint", &endpoint];
            run_until_exit(save.map(str::to_owned).to_vec()).await
        };

        for guess in 0..20 {
            Admin::new(&endpoint)?.user(format!("super:{guess}").as_bytes()).status().await?;
        }

        let warned = async || cluster.log(1).find("wrong password for the superuser").context("not yet");
        eventually("the member warns", SOON, warned).await?;
        for wrong in ["", "secret", "# user:password\nsuper:secret", "super:other"] {
            let output = save(wrong).await?;
            ensure!(
                !output.status.success() && !String::from_utf8_lossy(&output.stderr).contains("secret"),
                "{output:?}"
            );
        }
        let saved = save("\u{feff}super:secret \r\n").await?;
        ensure!(saved.status.success(), "{saved:?}");
        Ok(())
    });
}
