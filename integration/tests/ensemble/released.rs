//! Stored data of the released versions, and rolling upgrades from them.
//!
//! `integration/released/COMMIT.tar.gz` holds data directories of that commit, whose processes were killed with SIGKILL
//! while a session held a lock, a leadership and a registration. `COMMIT.json` lists the persistent nodes.
//!
//! Each later sample is that of 0.1.0 after an upgrade, so its list has only the nodes that were added. Member 4 has
//! replaced member 1, and it also has an observer, a token and an access policy (`COMMIT.access.json`). Since 0.3.0, the
//! observer has stored registrations, and `cache` has an application's cache files. Since 0.4.0, the observer has the
//! session of an HTTP lock, and the tree has a counter, a job and a history of settings. Since 0.6.0, the policy has a
//! rule that names an application.

#[cfg(target_os = "linux")]
mod disks;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ffi::{OsStr, OsString},
    fmt::Display,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use quorate::{Acl, Admin, Client, CreateMode, Error};
use quorate_integration::{
    cluster::{Cluster, Options, free_address, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{Creators, close, pause},
    pki::Pki,
    process,
    raw::RawSession,
};
use quorate_proto::v1::{AttachRequest, CloseRequest, SessionKey, request::Op};
use quorate_recipes::{Config, Counter, Discovery, Locks, config::History, discovery::Instance};
use quorate_tree::LEVEL_MAX;
use serde::Deserialize;
use serde_json::Value;

use crate::{
    backups::{DIGEST, ROOT, directory_and_members, done},
    conditional_writes::{conditional, delete, is_protocol_violation},
    members::{grow, try_member},
};

const V0_1: &str = "80cc9e1";
const V0_2: Sample =
    Sample { commit: "01deaf8", backup: "snapshots/0000000000000003-00000000000001b0.snap", backup_zxid: 430 };
const V0_3: Sample =
    Sample { commit: "ec4c2d4", backup: "snapshots/0000000000000002-00000000000001cd.snap", backup_zxid: 463 };
const V0_4: Sample =
    Sample { commit: "6f03a1b", backup: "snapshots/0000000000000002-00000000000001df.snap", backup_zxid: 481 };
const V0_5: Sample =
    Sample { commit: "655f3466", backup: "snapshots/0000000000000002-00000000000001d5.snap", backup_zxid: 468 };
const V0_6: Sample =
    Sample { commit: "c7323e47", backup: "snapshots/0000000000000003-00000000000001d6.snap", backup_zxid: 468 };
const V0_7: Sample =
    Sample { commit: "e825d3b3", backup: "snapshots/0000000000000002-00000000000001d3.snap", backup_zxid: 467 };
const V0_8: Sample =
    Sample { commit: "5c63c61c", backup: "snapshots/0000000000000003-00000000000001d5.snap", backup_zxid: 466 };
const SAMPLES: [Sample; 7] = [V0_2, V0_3, V0_4, V0_5, V0_6, V0_7, V0_8];

/// The sample of a version after 0.1.0.
#[derive(Clone, Copy)]
struct Sample {
    commit: &'static str,
    /// `quorate snapshot save` produced an exact copy of this file of member 2.
    backup: &'static str,
    /// The zxid of the last change in the backup.
    backup_zxid: u64,
}

/// The voters in a [`Sample`].
const VOTERS: [u8; 3] = [2, 3, 4];
/// The machine of the cluster that runs its observer.
const OBSERVER: u8 = 1;

/// The session that was open when the members were killed.
const SESSION_ID: u64 = 0x0100_0000_0000_0013;
const SESSION_PASSWORD: u128 = 0xef60_caa6_3bd8_2935_84d7_16b1_fd08_4d28;
const SESSION_TIMEOUT_MS: u32 = 40_000;

/// The expected contents and metadata of a node.
#[derive(Debug, Deserialize, PartialEq, Eq)]
struct Node {
    data: String,
    acl: Vec<(u32, String, String)>,
    version: i32,
    aversion: i32,
    czxid: u64,
    mzxid: u64,
    ctime: i64,
    mtime: i64,
}

fn options() -> Options {
    // Make the maximum session timeout equal to that of the stored session.
    Options { tick_ms: u64::from(SESSION_TIMEOUT_MS / 20), ..Options::default() }
}

/// Options with a super user, who may read the access policy. The empty containers of a sample are not reaped.
fn sample_options(members: u8) -> Options {
    let arguments = ["--super-digest", DIGEST, "--reap-period-ms", "3600000"].map(String::from).into();
    Options { members, arguments, ..options() }
}

fn sample_file(commit: &str, extension: &str) -> PathBuf {
    Path::new(quorate_integration::DIRECTORY).join(format!("released/{commit}.{extension}"))
}

/// The binary of a released commit.
fn released_binary(commit: &str) -> OsString {
    let variable = format!("QUORATE_RELEASED_BINARY_{commit}");
    env::var_os(&variable).unwrap_or_else(|| panic!("{variable} is not set: run scripts/released"))
}

/// Runs one scenario at a time, because the members in the samples listen on fixed ports.
pub(crate) fn on_sample_ports(options: Options, scenario: impl AsyncFnOnce(&mut Cluster) -> Result<()>) {
    static PORTS: Mutex<()> = Mutex::new(());
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    on_processes(options, scenario);
}

/// Extracts one directory of a sample.
fn unpack(commit: &str, directory: impl Display, into: &Path) -> Result<()> {
    fs::create_dir_all(into)?;
    let mut tar = Command::new("tar");
    tar.args(["--strip-components=2", "-xzf"]).arg(sample_file(commit, "tar.gz"));
    let status = tar.arg("-C").arg(into).arg(format!("d/{directory}")).status().context("running tar")?;
    ensure!(status.success(), "tar failed with {status}");
    Ok(())
}

/// Kills the cluster's members and replaces their data directories with those of a sample.
async fn restore(cluster: &mut Cluster, commit: &str) -> Result<()> {
    cluster.kill_all().await?;
    for id in cluster.ids() {
        cluster.wipe(id).await?;
        // The peer addresses are part of the stored data.
        cluster.move_peer_address(id, SocketAddr::from((Ipv4Addr::LOCALHOST, 24200 + u16::from(id))));
        let directory = if commit != V0_1 && id == OBSERVER { 5 } else { id };
        unpack(commit, directory, &cluster.data(id))?;
    }
    Ok(())
}

/// Starts the observer and the voters of a sample with this binary.
async fn start_sample(cluster: &mut Cluster, sample: Sample, binary: &OsStr) -> Result<()> {
    restore(cluster, sample.commit).await?;
    // The observer has stored these feed addresses.
    let list = cluster.list(&VOTERS);
    let feeds = VOTERS.map(|id| format!("127.0.0.1:2450{id}"));
    cluster.peer_flags(OBSERVER, &["--join", &feeds.join(",")]);
    for (id, feed) in VOTERS.into_iter().zip(&feeds) {
        cluster.peer_flags(id, &["--ensemble", &list, "--feed-addr", feed]);
    }

    // The observer starts alone, because with an upstream it would silently replace data that it cannot read.
    start_in_sample(cluster, OBSERVER, binary)?;
    let admin = cluster.admin_address(OBSERVER);
    let loaded = eventually("the observer has loaded its data", SOON, || async {
        let status = quorate_integration::admin::status(admin).await?;
        ensure!(status.zxid >= sample.backup_zxid, "{status:?}");
        anyhow::Ok(())
    });
    loaded.await?;

    VOTERS.into_iter().try_for_each(|id| start_in_sample(cluster, id, binary))?;
    cluster.all_ready().await
}

/// Starts one machine of a sample with this binary.
fn start_in_sample(cluster: &mut Cluster, id: u8, binary: &OsStr) -> Result<()> {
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

/// Reads all persistent nodes through one client.
async fn nodes(client: &Client) -> Result<BTreeMap<String, Node>> {
    let mut found = BTreeMap::new();
    let mut open = vec!["/".to_owned()];
    while let Some(path) = open.pop() {
        // The sample's ephemeral nodes can expire during the walk. The caller notices a missing persistent one.
        let Some(node) = client.get(&path).linearizable().opt().await.with_context(|| path.clone())? else { continue };
        let Some(children) = client.children(&path).opt().await? else { continue };
        open.extend(children.names.iter().map(|name| format!("{}/{name}", path.trim_end_matches('/'))));
        // Skip `/zookeeper/config`, which the leader rewrites because the members have new addresses.
        if node.stat.ephemeral_owner.is_some() || path == "/zookeeper/config" {
            continue;
        }
        let acl: Vec<Acl> = client.get_acl(&path).await?.acl;
        let stat = node.stat;
        let node = Node {
            data: base64(&node.data),
            acl: acl.into_iter().map(|entry| (entry.permissions.bits(), entry.scheme, entry.id)).collect(),
            version: stat.version,
            aversion: stat.aversion,
            czxid: stat.czxid,
            mzxid: stat.mzxid,
            ctime: stat.ctime_ms,
            mtime: stat.mtime_ms,
        };
        found.insert(path, node);
    }
    Ok(found)
}

fn base64(data: &[u8]) -> String {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.encode(data)
}

/// The persistent nodes in the lists of these commits.
fn stored_nodes(commits: &[&str]) -> Result<BTreeMap<String, Node>> {
    let mut stored = BTreeMap::new();
    for commit in commits {
        let mut listed: BTreeMap<String, Node> = serde_json::from_slice(&fs::read(sample_file(commit, "json"))?)?;
        stored.append(&mut listed);
    }
    Ok(stored)
}

async fn has_every_node(cluster: &Cluster, expected: &BTreeMap<String, Node>) -> Result<()> {
    for id in cluster.running() {
        let client = Client::builder([cluster.endpoint(id)]).auth("digest", "u:p").connect().await?;
        let mut found = nodes(&client).await?;
        for (path, node) in expected {
            let kept = found.remove(path).with_context(|| format!("member {id} has no {path}"))?;
            ensure!(kept == *node, "{path} differs on member {id}: {kept:?}");
        }
        ensure!(found.is_empty(), "member {id} has unexpected nodes: {:?}", found.keys());
        close(client).await?;
    }
    Ok(())
}

/// Checks the access policy and the tokens of a sample on every running machine.
async fn has_policy_and_token(cluster: &Cluster, sample: Sample) -> Result<()> {
    let expected: BTreeMap<String, Value> =
        serde_json::from_slice(&fs::read(sample_file(sample.commit, "access.json"))?)?;
    for id in cluster.running() {
        let shown = done(&["access", "show", "--endpoint", &cluster.endpoint(id), "--auth", ROOT]).await?;
        for (field, value) in &expected {
            ensure!(shown[field] == *value, "{field} differs on member {id}: {shown}");
        }
        let client = Client::builder([cluster.endpoint(id)]).connect().await?;
        let denied = client.create("/denied").await;
        ensure!(matches!(denied, Err(Error::NoAuth { .. })), "member {id} does not enforce the policy: {denied:?}");
        close(client).await?;
    }
    Ok(())
}

/// Resumes the sample's open session, checks that it still holds its lock, and closes it.
async fn session_resumes(cluster: &Cluster) -> Result<()> {
    let client = Client::builder(cluster.endpoints()).connect().await?;
    let holder = client.children("/locks/held").await?.names;
    ensure!(holder.len() == 1, "the lock is held by {holder:?}");

    let key = SessionKey { session_id: SESSION_ID, password: SESSION_PASSWORD.to_be_bytes().to_vec().into() };
    let resume = AttachRequest { resume: Some(key), timeout_ms: SESSION_TIMEOUT_MS, ..AttachRequest::default() };
    let mut session = RawSession::attach(&cluster.endpoint(2), resume).await?;
    ensure!(session.key().session_id == SESSION_ID, "another session was opened");
    session.write(Op::Close(CloseRequest {})).await?;

    let released = eventually("the lock is free", SOON, || async {
        let left = client.children("/locks/held").await?.names;
        ensure!(left.is_empty(), "{left:?}");
        anyhow::Ok(())
    });
    released.await?;
    close(client).await
}

#[test]
fn data_of_0_1_opens_completely() {
    on_sample_ports(options(), async |cluster| {
        restore(cluster, V0_1).await?;

        cluster.start_all().await?;
        cluster.all_ready().await?;

        has_every_node(cluster, &stored_nodes(&[V0_1])?).await?;
        session_resumes(cluster).await
    });
}

#[test]
fn voters_and_observer_open_their_data_whole() {
    for sample in SAMPLES {
        on_sample_ports(sample_options(4), async |cluster| {
            start_sample(cluster, sample, process::binary()?.as_os_str()).await?;

            // This comes first, because on a slow machine the session expires during the other checks.
            session_resumes(cluster).await?;
            has_every_node(cluster, &stored_nodes(&[V0_1, sample.commit])?).await?;
            has_policy_and_token(cluster, sample).await
        });
    }
}

#[test]
fn cache_files_and_stored_registrations_open_whole() {
    on_sample_ports(Options { http: true, ..sample_options(4) }, async |cluster| {
        cache_files_open(cluster, V0_3).await?;

        start_sample(cluster, V0_3, process::binary()?.as_os_str()).await?;
        let client = Client::builder(cluster.endpoints()).connect().await?;
        instances_are_registered_again(&client).await?;
        close(client).await
    });
}

#[test]
fn stored_sessions_and_the_data_of_recipes_open_whole() {
    for (sample, job_runs) in [(V0_4, 3), (V0_6, 2)] {
        sessions_and_recipes_open(sample, job_runs);
    }
}

fn sessions_and_recipes_open(sample: Sample, job_runs: usize) {
    /// The observer's session for the HTTP lock.
    const STORED_SESSION: &str = "0xfe000000000001b4";
    on_sample_ports(Options { http: true, ..sample_options(4) }, async |cluster| {
        cache_files_open(cluster, sample).await?;

        start_sample(cluster, sample, process::binary()?.as_os_str()).await?;

        let resumed = eventually("the observer resumes its stored session", SOON, || async {
            let listed = done(&["session", "list", "--endpoint", &cluster.endpoint(OBSERVER), "--auth", ROOT]).await?;
            let sessions = listed.as_array().context("no list of sessions")?;
            let stored = sessions.iter().find(|session| session["id"] == STORED_SESSION);
            ensure!(stored.is_some_and(|session| session["connected_here"] == true), "{listed}");
            anyhow::Ok(())
        });
        resumed.await?;
        let client = Client::builder(cluster.endpoints()).connect().await?;
        ensure!(!client.children("/locks/kept/a").await?.names.is_empty(), "the HTTP lock was lost");
        instances_are_registered_again(&client).await?;
        ensure!(Counter::new(&client, "/second/counter")?.get().await? == 41);
        let edits = History::new(&client, "/config", "kept").entries().await?;
        let values: Vec<_> = edits.iter().map(|edit| (edit.direct, edit.changes[0].after.as_deref())).collect();
        ensure!(values == [(false, Some("7")), (false, Some("6"))], "{values:?}");
        let job = done(&["job", "show", "/jobs/kept", "--endpoint", &cluster.endpoint(2)]).await?;
        ensure!(job["runs"].as_array().is_some_and(|runs| runs.len() == job_runs), "{job}");
        close(client).await
    });
}

async fn instances_are_registered_again(client: &Client) -> Result<()> {
    /// The session in which the observer had registered the instances.
    const OLD_SESSION: u64 = 0xfe00_0000_0000_01af;
    for id in ["http", "consul@127.0.0.1"] {
        let registered = eventually("the observer registers the instance again", SOON, || async {
            let owner = client.get(&format!("/services/kept/{id}")).await?.stat.ephemeral_owner;
            ensure!(owner.is_some_and(|owner| owner.0 != OLD_SESSION), "the owner of {id} is {owner:?}");
            anyhow::Ok(())
        });
        registered.await?;
    }
    // The TTL of the instance `http` runs out a day after the sample was made, so only the other one stays usable.
    let view = Discovery::spring(client).service("kept").watch().await?;
    ensure!(view.instances().iter().any(|instance| instance.port() == Some(24702)), "{:?}", view.all());
    has_both_instances(&view.all())
}

/// Kills the cluster's members, and starts an application from the cache files of a sample.
async fn cache_files_open(cluster: &mut Cluster, sample: Sample) -> Result<()> {
    cluster.kill_all().await?;
    let cache = cluster.data(1).with_file_name("cache");
    unpack(sample.commit, "cache", &cache)?;

    let offline = Client::builder(cluster.endpoints()).build()?;
    let config = Config::spring(&offline).application("kept").report(false).cache_in(&cache).await?;
    ensure!(config.get::<u32>("pool.size")? == 7);
    has_both_instances(&Discovery::spring(&offline).service("kept").cache_in(&cache).watch().await?.instances())
}

fn has_both_instances(instances: &[Arc<Instance>]) -> Result<()> {
    let ports = BTreeSet::from_iter(instances.iter().map(|instance| instance.port()));
    ensure!(ports == [Some(24701), Some(24702)].into(), "{ports:?}");
    Ok(())
}

#[test]
fn backups_verify_and_restore_whole() {
    for sample in SAMPLES {
        on_sample_ports(sample_options(1), async |cluster| {
            cluster.kill(1).await?;
            cluster.wipe(1).await?;
            let unpacked = cluster.data(1).with_file_name("sample");
            unpack(sample.commit, 2, &unpacked)?;
            let file = unpacked.join(sample.backup).display().to_string();

            let verified = done(&["snapshot", "verify", &file]).await?;
            ensure!(verified["zxid"].as_u64() == Some(sample.backup_zxid), "{verified}");
            let [dir, list] = directory_and_members(cluster, 1)?;
            let restored =
                done(&["snapshot", "restore", &file, "--data-dir", &dir, "--id", "1", "--ensemble", &list]).await?;
            cluster.start(1).await?;
            cluster.ready(1).await?;

            // A restore gives every node the first zxid of the new ensemble.
            let first = restored["zxid"].as_u64().context("the restore reports no zxid")?;
            let mut expected = stored_nodes(&[V0_1, sample.commit])?;
            for (path, node) in &mut expected {
                node.mzxid = first;
                // The records of a configuration history are ordered by their czxid, so they keep it.
                if !path.starts_with("/config.quorate-history/kept/") {
                    node.czxid = first;
                }
            }
            has_every_node(cluster, &expected).await?;
            has_policy_and_token(cluster, sample).await
        });
    }
}

/// The feature level is not raised, so every machine can also roll back.
#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_and_rollback_lose_nothing_under_load() {
    for sample in [V0_2, V0_3, V0_4, V0_5, V0_6] {
        upgrade_and_roll_back(sample);
    }
}

#[test]
#[ignore = "scripts/released runs it"]
fn upgrade_from_0_7_can_be_rolled_back_until_it_is_finished() {
    upgrade_and_roll_back(V0_7);

    let released = released_binary(V0_7.commit);
    on_sample_ports(options(), async |cluster| {
        restore(cluster, V0_1).await?;
        cluster.ids().into_iter().try_for_each(|id| start_released(cluster, id, &released))?;
        cluster.all_ready().await?;
        let admin = Admin::new([cluster.endpoint(1)])?;
        ensure!(eventually("the level of 0.7.0", SOON, || admin.finish_upgrade()).await?.level == 7);
        for id in [1, 2] {
            cluster.stop(id).await?;
            cluster.start(id).await?;
            cluster.all_ready().await?;
        }
        an_upgrade_is_finished_by_all(cluster, &released).await
    });
}

#[test]
#[ignore = "scripts/released runs it"]
fn upgrade_from_0_8_and_its_rollback_lose_nothing_under_load() {
    upgrade_and_roll_back(V0_8);
}

#[test]
#[ignore = "scripts/released runs it"]
fn upgrade_from_0_8_refuses_mzxid_conditions_until_it_is_finished() {
    let released = released_binary(V0_8.commit);
    on_sample_ports(options(), async |cluster| {
        restore(cluster, V0_1).await?;
        cluster.ids().into_iter().try_for_each(|id| start_released(cluster, id, &released))?;
        cluster.all_ready().await?;
        let admin = Admin::new([cluster.endpoint(1)])?;
        ensure!(eventually("the level of 0.8.0", SOON, || admin.finish_upgrade()).await?.level == 8);
        let client = Client::builder(cluster.endpoints()).connect().await?;
        client.create(COUNTED).await?;
        only_recipes_work_without_conditions(cluster).await?;

        for id in [1, 2] {
            cluster.stop(id).await?;
            cluster.start(id).await?;
            cluster.all_ready().await?;
            only_recipes_work_without_conditions(cluster).await?;
        }
        an_upgrade_is_finished_by_all(cluster, &released).await?;

        let read = client.get(COUNTED).linearizable().await?;
        client.delete(COUNTED).mzxid(read.stat.mzxid).await?;
        close(client).await
    });
}

const COUNTED: &str = "/counted";

/// Checks that each member serves a counter, and that none applies a write that requires an mzxid.
async fn only_recipes_work_without_conditions(cluster: &Cluster) -> Result<()> {
    for id in cluster.ids() {
        let client = Client::builder([cluster.endpoint(id)]).connect().await?;
        let count = Counter::new(&client, COUNTED)?.increment().await?;
        let mzxid = client.get(COUNTED).await?.stat.mzxid;

        let refused = client.delete(COUNTED).mzxid(mzxid).await;
        ensure!(matches!(refused, Err(Error::Refused { .. })), "member {id}: {refused:?}");
        is_protocol_violation(&cluster.endpoint(id), conditional(delete(COUNTED), &[mzxid])).await?;

        ensure!(Counter::new(&client, COUNTED)?.get().await? == count, "member {id} deleted the node");
        close(client).await?;
    }
    Ok(())
}

fn upgrade_and_roll_back(sample: Sample) {
    let released = released_binary(sample.commit);
    on_sample_ports(sample_options(4), async |cluster| {
        let current = process::binary()?.into_os_string();
        start_sample(cluster, sample, &released).await?;

        // The access policy allows local clients to write below /second.
        let creators = Creators::start(cluster, "/second/upgrade", 4).await?;
        // The observer runs the current version under released voters, and the released version under current ones.
        for binary in [&current, &released, &current] {
            for id in cluster.ids() {
                cluster.stop(id).await?;
                start_in_sample(cluster, id, binary)?;
                cluster.all_ready().await?;
                creators.more(100).await?;
            }
        }
        creators.finish().await?.check(cluster).await?;
        has_policy_and_token(cluster, sample).await
    });
}

/// 0.4.0 has a prerelease of the Raft library, which marks the votes of a leadership transfer differently.
#[test]
#[ignore = "scripts/released runs it"]
fn mixed_versions_elect_and_transfer_to_each_other_under_load() {
    elect_and_transfer(V0_4);
}

/// 0.6.0 has a shorter election timeout, and gives up on requests sooner.
#[test]
#[ignore = "scripts/released runs it"]
fn members_of_0_6_and_current_ones_elect_and_transfer_to_each_other_under_load() {
    elect_and_transfer(V0_6);
}

#[test]
#[ignore = "scripts/released runs it"]
fn members_of_0_8_and_current_ones_elect_and_transfer_to_each_other_under_load() {
    elect_and_transfer(V0_8);
}

fn elect_and_transfer(sample: Sample) {
    let released = released_binary(sample.commit);
    on_sample_ports(sample_options(4), async |cluster| {
        let current = process::binary()?.into_os_string();
        start_sample(cluster, sample, &released).await?;
        let admin = Admin::new(VOTERS.map(|id| cluster.endpoint(id)))?.user(ROOT);
        let creators = Creators::start(cluster, "/second/mixed", 2).await?;

        // Two steps of an upgrade, and one of a rollback.
        let mut binaries = BTreeMap::from(VOTERS.map(|id| (id, &released)));
        for (replaced, binary) in [(2, &current), (3, &current), (2, &released)] {
            cluster.stop(replaced).await?;
            binaries.insert(replaced, binary);
            start_in_sample(cluster, replaced, binary)?;
            cluster.all_ready().await?;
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
                start_in_sample(cluster, id, binaries[&id])?;
                cluster.all_ready().await?;
            }
        }
        creators.finish().await?.check(cluster).await
    });
}

/// `quorate lock` uses the SDK of its version. Each holder creates the same directory, which fails if another one holds.
#[test]
#[ignore = "scripts/released runs it"]
fn released_sdks_and_the_queue_commands_exclude_each_other() {
    on_processes(options(), async |cluster| {
        let client = Client::builder(cluster.endpoints()).connect().await?;
        ensure!(client.admin().status().await?.level == LEVEL_MAX);
        let locks = Locks::new(&client, "/locks")?.wait(SOON).run_within(SOON);
        let held = cluster.data(1).with_file_name("held");
        let released = async |commit: &str| {
            for _ in 0..10 {
                let mut command = tokio::process::Command::new(released_binary(commit));
                command.args(["lock", "--endpoint", &cluster.endpoint(1), "raced", "--"]);
                command.args(["sh", "-c", r#"mkdir "$0" && sleep 0.02 && rmdir "$0""#]).arg(&held);
                let output = command.kill_on_drop(true).output().await?;
                ensure!(output.status.success(), "{commit}: {output:?}");
            }
            anyhow::Ok(())
        };
        let current = async {
            for _ in 0..100 {
                let held = held.clone();
                let work = locks.run("raced", move |_| async move {
                    fs::create_dir(&held).context("two holders")?;
                    pause(Duration::from_millis(5)).await;
                    anyhow::Ok(fs::remove_dir(&held)?)
                });
                work.await?;
            }
            anyhow::Ok(())
        };

        let commits = SAMPLES.map(|sample| sample.commit).into_iter().chain([V0_1]);
        tokio::try_join!(futures_util::future::try_join_all(commits.map(&released)), current)?;
        Ok(())
    });
}

/// Upgrades the members from version 0.1.0 one at a time, and then rolls the last one back.
#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_from_0_1_loses_nothing_under_load() {
    let released = released_binary(V0_1);
    on_sample_ports(options(), async |cluster| {
        restore(cluster, V0_1).await?;
        for id in cluster.ids() {
            start_released(cluster, id, &released)?;
        }
        cluster.all_ready().await?;

        let creators = Creators::start(cluster, "/upgrade", 4).await?;
        for id in cluster.ids() {
            creators.more(200).await?;
            cluster.stop(id).await?;
            cluster.start(id).await?;
            cluster.ready(id).await?;
        }
        creators.more(200).await?;
        let back = 3;
        cluster.stop(back).await?;
        start_released(cluster, back, &released)?;
        cluster.ready(back).await?;
        creators.more(200).await?;
        creators.finish().await?.check(cluster).await?;

        cluster.converged().await?;
        session_resumes(cluster).await?;
        an_upgrade_is_finished_by_all(cluster, &released).await
    });
}

/// The first membership change raises the feature level, as `quorate upgrade finish` does.
#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_is_reversible_in_any_order_until_membership_changes() {
    let released = released_binary(V0_1);
    on_sample_ports(options(), async |cluster| {
        restore(cluster, V0_1).await?;
        cluster.ids().into_iter().try_for_each(|id| start_released(cluster, id, &released))?;
        cluster.all_ready().await?;
        let creators = Creators::start(cluster, "/upgrade", 1).await?;
        for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
            for (id, is_new) in [true, false].into_iter().flat_map(|is_new| order.map(|id| (id, is_new))) {
                cluster.stop(id).await?;
                if is_new {
                    cluster.start(id).await?
                } else {
                    start_released(cluster, id, &released)?
                }
                cluster.all_ready().await?;
                creators.more(10).await?;
            }
        }
        creators.finish().await?.check(cluster).await?;

        cluster.crash(1).await?;
        cluster.crash(2).await?;
        for change in [format!("add 4={}", free_address()), format!("move 3 {}", free_address())] {
            let (code, said) = try_member(cluster, &[1], &change).await?;
            ensure!(code == Some(1) && said.contains("member 3 runs version"), "{said}");
        }
        cluster.crash(3).await?;
        grow(cluster, &[4]).await?;

        cluster.stop(3).await?;
        start_released(cluster, 3, &released)?;
        ensure!(!cluster.ended(3).await?.success(), "the old version must fail to read its log");
        eprintln!("the released version says: {}", cluster.log(3).lines().last().unwrap_or_default());
        // With an empty disk, the old version starts, but the other members reject it.
        cluster.wipe(3).await?;
        start_released(cluster, 3, &released)?;
        let refusal = || std::future::ready(cluster.log(1).find("member 3 runs an older version").ok_or("not yet"));
        eventually("the released version is refused", SOON, refusal).await?;
        cluster.crash(3).await?;
        cluster.converged().await.map(drop)
    });
}

/// The upgrade doubles as the first of the two rolling restarts that enable TLS.
#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_can_enable_tls_and_be_rolled_back() {
    let released = released_binary(V0_1);
    on_sample_ports(options(), async |cluster| {
        restore(cluster, V0_1).await?;
        for id in cluster.ids() {
            start_released(cluster, id, &released)?;
        }
        cluster.all_ready().await?;
        let pki = Pki::new().await?;
        let creators = Creators::start(cluster, "/upgrade", 4).await?;

        cluster.set_arguments([pki.member_arguments(), vec!["--insecure".into()]].concat());
        for id in cluster.ids() {
            cluster.stop(id).await?;
            cluster.start(id).await?;
            cluster.ready(id).await?;
            creators.more(50).await?;
        }
        cluster.set_arguments(Vec::new());
        for id in cluster.ids() {
            cluster.stop(id).await?;
            start_released(cluster, id, &released)?;
            cluster.ready(id).await?;
            creators.more(50).await?;
        }

        creators.finish().await?.check(cluster).await?;
        cluster.converged().await.map(drop)
    });
}

/// Only the new members and the client have the post-quantum key exchange.
#[test]
#[ignore = "scripts/released runs it"]
fn rolling_upgrade_from_0_8_with_tls_can_be_rolled_back() {
    let released = released_binary(V0_8.commit);
    on_sample_ports(options(), async |cluster| {
        let pki = Pki::new().await?;
        let web = pki.issue("web").await?;
        cluster.kill_all().await?;
        cluster.set_arguments(pki.member_arguments());
        for id in cluster.ids() {
            cluster.wipe(id).await?;
            start_released(cluster, id, &released)?;
        }
        cluster.all_ready().await?;
        let endpoints = [1, 2, 3].map(|id| format!("https://{}", cluster.client_address(id)));
        let client = Client::builder(endpoints.to_vec()).tls(web).session_timeout(SOON).connect().await?;
        client.create("/over-tls").mode(CreateMode::Ephemeral).await?;
        let creators = Creators::start(cluster, "/upgrade", 4).await?;

        for binary in [process::binary()?.into(), released.clone()] {
            for id in cluster.ids() {
                cluster.stop(id).await?;
                start_released(cluster, id, &binary)?;
                cluster.ready(id).await?;
                creators.more(50).await?;
                client.set("/over-tls", "kept").await?;
                ensure!(!cluster.log(id).contains("TLS handshake failed"), "{}", cluster.log(id));
            }
        }

        close(client).await?;
        creators.finish().await?.check(cluster).await?;
        cluster.converged().await.map(drop)
    });
}

/// The feature level can be raised only after all members are upgraded, and then locks the released version out.
async fn an_upgrade_is_finished_by_all(cluster: &mut Cluster, released: &OsStr) -> Result<()> {
    let last = 3;
    let admin = Admin::new([cluster.endpoint(1)])?;
    let early = admin.finish_upgrade().await.map_err(|error| error.to_string());
    ensure!(early.as_ref().is_err_and(|error| error.contains("member 3 runs version")), "{early:?}");
    cluster.stop(last).await?;
    let alone = admin.finish_upgrade().await.map_err(|error| error.to_string());
    ensure!(alone.as_ref().is_err_and(|error| error.contains("member 3 does not answer")), "{alone:?}");
    cluster.start(last).await?;
    cluster.ready(last).await?;

    ensure!(admin.finish_upgrade().await?.level == LEVEL_MAX);
    ensure!(admin.finish_upgrade().await?.level_before == LEVEL_MAX, "a second call must change nothing");
    // A quorum commits the new level. If this member stopped before receiving it, the others would reject it instead.
    let client = Client::builder([cluster.endpoint(last)]).connect().await?;
    client.exists("/").linearizable().await?;
    close(client).await?;

    cluster.stop(last).await?;
    start_released(cluster, last, released)?;
    // The old version finds an unknown command in its log, and exits without changing anything.
    let ended = cluster.ended(last).await?;
    ensure!(!ended.success(), "the old version exited with {ended}");
    cluster.start(last).await?;
    cluster.ready(last).await?;
    cluster.converged().await.map(drop)
}

fn start_released(cluster: &mut Cluster, id: u8, binary: &OsStr) -> Result<()> {
    let mut command = Command::new(binary);
    command.args(cluster.arguments(id)).stdin(Stdio::null());
    cluster.start_with(id, command)
}
