//! Rolling upgrades from the previous release, 0.9.0, and their rollbacks.
//!
//! `scripts/released` builds that release, and passes its programs in `QUORATE_RELEASED_BINARY` and
//! `QUORATE_RELEASED_REPLICA`.

mod held_locks;
mod jobs;
mod replica;
mod replicas;

use std::{
    collections::BTreeMap,
    env,
    future::ready,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use quorate::{Admin, Client, CreateMode};
use quorate_integration::{
    cluster::{Cluster, Options, free_address, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually, never},
    load::{Creators, close},
    pki::Pki,
    process,
    work::{Jobs, PartitionOwners, Work},
};
use serde_json::Value;

use self::{held_locks::HeldLocks, replicas::Replicas};
use crate::{
    backups::{DIGEST, ROOT, done},
    observer_processes::words,
};

const VOTERS: [u8; 3] = [1, 2, 3];
/// The machine that runs an observer, in a cluster of four.
const OBSERVER: u8 = 4;

const POLICY: &str = r#"
mode = "on"

[here]
who = ["local"]
write = ["/"]

[web]
who = ["token:web"]
write = ["/locks/web"]
"#;

const ADMIT_LOCAL: &str = r#"
mode = "off"
local = { who = ["local"], write = ["/"] }
"#;

/// Every machine can roll back until the feature level is raised. The service of the release outlives that.
#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_and_rollback_lose_no_write_and_no_lock() {
    on_processes(Options { members: OBSERVER, http: true, ..options() }, async |cluster| {
        let released = released_binary()?;
        let current = process::binary()?;
        bootstrap(cluster, &released).await?;
        let policy = apply_policy(cluster, &released).await?;

        let work = Work::start(cluster, &cluster.zookeeper_addresses()).await?;
        let creators = Creators::start(cluster, "/upgrade", 2).await?;
        let partitions = PartitionOwners::start(cluster).await?;
        let jobs = Jobs::start(cluster).await?;
        let locks = HeldLocks::acquire(cluster).await?;
        let replicas = Replicas::start(cluster, &released_program("QUORATE_RELEASED_REPLICA")?).await?;

        for binary in [&current, &released, &current] {
            // The observer comes first, so that each version of it runs under voters of the other.
            for id in cluster.ids().into_iter().rev() {
                let step = format!("after machine {id} changed to {}", binary.display());
                replace(cluster, id, binary).await?;
                creators.more(100).await?;
                locks.check().await.with_context(|| step.clone())?;
                replicas.check().await.with_context(|| step.clone())?;
                ensure!(show_policy(cluster, id, &released).await? == policy, "the access policy differs {step}");
            }
        }

        let before = cluster.status(1).await?.zxid;
        let finished = done(&["upgrade", "finish", "--endpoint", &cluster.endpoint(1), "--auth", ROOT]).await?;
        ensure!(finished["level_before"] == 9 && finished["level"] == 10, "{finished}");
        let after = cluster.status(1).await?.zxid;
        ensure!(before < 1 << 32 && after > 1 << 50, "the zxid went from {before} to {after}");
        creators.more(100).await?;
        locks.check().await.context("after the upgrade was finished")?;
        replicas.check().await.context("after the upgrade was finished")?;

        replicas.finish().await?;
        locks.release().await?;
        jobs.finish().await?;
        partitions.finish().await?;
        let created = creators.finish().await?;
        work.finish(cluster).await?;
        created.check(cluster).await
    });
}

#[test]
#[ignore = "scripts/released runs it"]
fn mixed_versions_elect_and_transfer_to_each_other_under_load() {
    on_processes(Options { members: OBSERVER, ..options() }, async |cluster| {
        let released = released_binary()?;
        let current = process::binary()?;
        bootstrap(cluster, &released).await?;
        let admin = Admin::new(VOTERS.map(|id| cluster.endpoint(id)))?.user(ROOT);
        let creators = Creators::start(cluster, "/mixed", 2).await?;

        // Two steps of an upgrade, and one of a rollback.
        let mut binaries = BTreeMap::from(VOTERS.map(|id| (id, &released)));
        for (replaced, binary) in [(1, &current), (2, &current), (1, &released)] {
            replace(cluster, replaced, binary).await?;
            binaries.insert(replaced, binary);
            for id in VOTERS {
                let transferred = eventually("the transfer succeeds", SOON, || async {
                    admin.transfer(id.into()).await?;
                    ensure!(cluster.leader_of(&VOTERS).await? == id, "another member leads");
                    anyhow::Ok(())
                });
                transferred.await?;
                creators.more(20).await?;
                cluster.kill(id).await?;
                creators.more(20).await?;
                start(cluster, id, binaries[&id])?;
                cluster.all_ready().await?;
            }
        }
        creators.finish().await?.check(cluster).await
    });
}

/// The programs without credentials rely on the changelog's step, which the old release applies.
#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_with_tls_can_be_rolled_back() {
    on_processes(Options { http: true, ..options() }, async |cluster| {
        let released = released_binary()?;
        let pki = Pki::new().await?;
        let web = pki.issue("web").await?;
        add_arguments(cluster, pki.member_arguments());
        bootstrap(cluster, &released).await?;
        let endpoints = VOTERS.map(|id| format!("https://{}", cluster.client_address(id)));
        let client = Client::builder(endpoints.to_vec()).tls(web).session_timeout(SOON).connect().await?;
        client.create("/over-tls").mode(CreateMode::Ephemeral).await?;
        let policy = pki.path("policy.toml").display().to_string();
        std::fs::write(&policy, ADMIT_LOCAL)?;
        run(&released, &["access", "apply", &policy, "--endpoint", &cluster.endpoint(1)]).await?;
        let creators = Creators::start(cluster, "/upgrade", 4).await?;
        let work = Work::start(cluster, &cluster.zookeeper_addresses()).await?;
        let locks = HeldLocks::acquire(cluster).await?;

        for binary in [process::binary()?, released] {
            for id in VOTERS {
                replace(cluster, id, &binary).await?;
                creators.more(50).await?;
                client.set("/over-tls", "kept").await?;
                locks.check().await?;
                ensure!(!cluster.log(id).contains("TLS handshake failed"), "{}", cluster.log(id));
            }
        }

        close(client).await?;
        locks.release().await?;
        let created = creators.finish().await?;
        work.finish(cluster).await?;
        created.check(cluster).await
    });
}

#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_from_level_8_says_what_to_run_first() {
    on_processes(options(), async |cluster| {
        let released = released_binary()?;
        let current = process::binary()?;
        bootstrap_at_level_8(cluster, &released).await?;
        let old_members = format!("{},{}", cluster.endpoint(2), cluster.endpoint(3));
        run(&released, &["create", "/before", "kept", "--endpoint", &old_members]).await?;

        cluster.stop(1).await?;
        let earlier_output = cluster.log(1).len();
        start(cluster, 1, &current)?;
        let advice = || ready(cluster.log(1)[earlier_output..].find("quorate upgrade finish").ok_or("not logged"));
        eventually("the upgraded member logs what to run", SOON, advice).await?;
        run(&released, &["create", "/between", "kept", "--endpoint", &old_members]).await?;
        cluster.converged().await?;
        let is_ready = never("the upgraded member is ready at level 8", Duration::from_secs(3), || async {
            let (code, body) = quorate_integration::admin::get(cluster.admin_address(1), "/readyz").await?;
            ensure!(code == 200, "{body}");
            Ok(())
        });
        is_ready.await?;
        let refused = Admin::new([cluster.endpoint(1)])?.issue_token("web").await.map_err(|error| error.to_string());
        ensure!(refused.as_ref().is_err_and(|error| error.contains("`quorate upgrade finish`")), "{refused:?}");

        let finished = done(&["upgrade", "finish", "--endpoint", &old_members, "--auth", ROOT]).await?;
        ensure!(finished["level_before"] == 8 && finished["level"] == 9, "{finished}");
        cluster.ready(1).await?;
        let creators = Creators::start(cluster, "/upgrade", 2).await?;
        for id in [2, 3] {
            replace(cluster, id, &current).await?;
            creators.more(50).await?;
        }

        for id in VOTERS {
            let client = Client::builder([cluster.endpoint(id)]).connect().await?;
            for path in ["/before", "/between"] {
                ensure!(client.get(path).await?.data == "kept", "{path} differs on member {id}");
            }
            close(client).await?;
        }
        creators.finish().await?.check(cluster).await
    });
}

#[test]
#[ignore = "scripts/released runs it"]
fn client_at_level_8_names_the_version_that_it_needs() {
    on_processes(options(), async |cluster| {
        bootstrap_at_level_8(cluster, &released_binary()?).await?;

        let connected = Client::builder(cluster.endpoints()).connect().await;

        let error = connected.err().context("the client connected")?;
        ensure!(error.to_string().contains("0.9.0"), "{error}");
        Ok(())
    });
}

/// Sessions of up to 40 s outlast a restart on a busy machine.
fn options() -> Options {
    let arguments = words(&format!("--super-digest {DIGEST} --leave-within-ms 1000"));
    Options { tick_ms: 2000, arguments, ..Options::default() }
}

fn add_arguments(cluster: &mut Cluster, more: Vec<String>) {
    cluster.set_arguments([cluster.options().arguments.clone(), more].concat());
}

fn released_binary() -> Result<PathBuf> {
    released_program("QUORATE_RELEASED_BINARY")
}

fn released_program(variable: &str) -> Result<PathBuf> {
    env::var_os(variable).map(PathBuf::from).with_context(|| format!("{variable} is not set: run scripts/released"))
}

/// Replaces the cluster's ensemble with a new one that runs this binary.
async fn bootstrap(cluster: &mut Cluster, binary: &Path) -> Result<()> {
    cluster.kill_all().await?;
    let list = cluster.list(&VOTERS);
    // With `--join`, the members wait for each other. Otherwise, a late one would leave 0.9.0 at feature level 0.
    let peers = VOTERS.map(|id| cluster.peer_address(id).to_string()).join(",");
    let feeds = VOTERS.map(|_| free_address().to_string());
    for (id, feed) in VOTERS.into_iter().zip(&feeds) {
        cluster.peer_flags(id, &["--ensemble", &list, "--join", &peers, "--feed-addr", feed]);
    }
    for id in cluster.ids() {
        if id == OBSERVER {
            cluster.peer_flags(id, &["--join", &feeds.join(",")]);
        }
        cluster.wipe(id).await?;
        start(cluster, id, binary)?;
    }
    cluster.all_ready().await
}

/// The members keep the flag when they are upgraded.
async fn bootstrap_at_level_8(cluster: &mut Cluster, binary: &Path) -> Result<()> {
    add_arguments(cluster, words("--initial-feature-level 8"));
    bootstrap(cluster, binary).await?;
    let level = Admin::new(cluster.endpoints())?.status().await?.level;
    ensure!(level == 8, "the ensemble is at feature level {level}");
    Ok(())
}

/// Restarts a machine with this binary, and waits until all are ready.
async fn replace(cluster: &mut Cluster, id: u8, binary: &Path) -> Result<()> {
    cluster.stop(id).await?;
    start(cluster, id, binary)?;
    cluster.all_ready().await
}

fn start(cluster: &mut Cluster, id: u8, binary: &Path) -> Result<()> {
    let mut arguments = cluster.arguments(id);
    if id == OBSERVER {
        for flag in ["--id", "--peer-addr"] {
            let at = arguments.iter().position(|argument| argument == flag).context(flag)?;
            arguments.drain(at..at + 2);
        }
    }
    let mut command = Command::new(binary);
    command.args(arguments).stdin(Stdio::null());
    cluster.start_with(id, command)
}

/// Creates a token and an access policy, and returns how they are shown.
async fn apply_policy(cluster: &Cluster, binary: &Path) -> Result<Value> {
    let file = cluster.data(1).with_file_name("policy.toml").display().to_string();
    std::fs::write(&file, POLICY)?;
    let endpoint = cluster.endpoint(1);
    run(binary, &["access", "token", "web", "--endpoint", &endpoint, "--auth", ROOT]).await?;
    run(binary, &["access", "apply", &file, "--endpoint", &endpoint, "--auth", ROOT]).await?;
    show_policy(cluster, 1, binary).await
}

async fn show_policy(cluster: &Cluster, id: u8, binary: &Path) -> Result<Value> {
    run(binary, &["access", "show", "--endpoint", &cluster.endpoint(id), "--auth", ROOT]).await
}

/// Runs a command of this binary that must succeed, and returns its JSON output.
async fn run(binary: &Path, arguments: &[&str]) -> Result<Value> {
    let mut command = tokio::process::Command::new(binary);
    let output = command.args(arguments).args(["-o", "json"]).kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).with_context(|| format!("{arguments:?} printed {output:?}"))
}
