//! Stored data of the released versions.
//!
//! `integration/released/COMMIT.tar.gz` holds data directories of that commit, whose processes were killed with SIGKILL
//! while a session held a lock, a leadership and a registration. `COMMIT.json` lists the persistent nodes.
//!
//! Each later sample is that of 0.1.0 after an upgrade, so its list has only the nodes that were added. Member 4 has
//! replaced member 1, and it also has an observer, a token and an access policy (`COMMIT.access.json`). Since 0.3.0, the
//! observer has stored registrations, and `cache` has an application's cache files. Since 0.4.0, the observer has the
//! session of an HTTP lock, and the tree has a counter, a job and a history of settings. Since 0.6.0, the policy has a
//! rule that names an application.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use quorate::{Acl, Admin, Client, Error};
use quorate_integration::{
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::close,
    process,
    raw::RawSession,
};
use quorate_proto::v1::{AttachRequest, CloseRequest, SessionKey, request::Op};
use quorate_recipes::{Config, Counter, Discovery, config::History, discovery::Instance};
use serde::Deserialize;
use serde_json::Value;

use crate::backups::{DIGEST, ROOT, directory_and_members, done};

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
const V0_9: Sample =
    Sample { commit: "6c51dcef", backup: "snapshots/0000000000000003-00000000000001d6.snap", backup_zxid: 468 };
const SAMPLES: [Sample; 8] = [V0_2, V0_3, V0_4, V0_5, V0_6, V0_7, V0_8, V0_9];

/// The start of the warning that precedes a raise of the feature level of stored data.
const RAISING: &str = "raising the feature level of the stored data; this cannot be undone";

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

/// Starts the observer and the voters of a sample.
async fn start_sample(cluster: &mut Cluster, sample: Sample) -> Result<()> {
    start_observer(cluster, sample).await?;
    VOTERS.into_iter().try_for_each(|id| start_in_sample(cluster, id))?;
    cluster.all_ready().await
}

/// Restores a sample, and starts only its observer.
async fn start_observer(cluster: &mut Cluster, sample: Sample) -> Result<()> {
    restore(cluster, sample.commit).await?;
    // The observer has stored these feed addresses.
    let list = cluster.list(&VOTERS);
    let feeds = VOTERS.map(|id| format!("127.0.0.1:2450{id}"));
    cluster.peer_flags(OBSERVER, &["--join", &feeds.join(",")]);
    for (id, feed) in VOTERS.into_iter().zip(&feeds) {
        cluster.peer_flags(id, &["--ensemble", &list, "--feed-addr", feed]);
    }

    // The observer starts alone, because with an upstream it would silently replace data that it cannot read.
    start_in_sample(cluster, OBSERVER)?;
    let admin = cluster.admin_address(OBSERVER);
    let loaded = eventually("the observer has loaded its data", SOON, || async {
        let status = quorate_integration::admin::status(admin).await?;
        ensure!(status.zxid >= sample.backup_zxid, "{status:?}");
        anyhow::Ok(())
    });
    loaded.await?;
    Ok(())
}

/// Starts one machine of a sample.
fn start_in_sample(cluster: &mut Cluster, id: u8) -> Result<()> {
    let mut arguments = cluster.arguments(id);
    if id == OBSERVER {
        for flag in ["--id", "--peer-addr"] {
            let at = arguments.iter().position(|argument| argument == flag).context(flag)?;
            arguments.drain(at..at + 2);
        }
    }
    let mut command = process::command()?;
    command.args(arguments);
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
        let level = Admin::new([cluster.endpoint(id)])?.status().await?.level;
        ensure!(level == quorate_tree::LEVEL_MIN, "member {id} serves clients at feature level {level}");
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

/// How often the members have logged that they raise the feature level.
fn raises(cluster: &Cluster) -> usize {
    cluster.ids().into_iter().map(|id| cluster.log(id).matches(RAISING).count()).sum()
}

/// The raise from level 0 also rewrites the session passwords.
#[test]
fn data_opens_whole_after_a_crash_while_its_level_is_raised() {
    on_sample_ports(options(), async |cluster| {
        // The proposal is written, replicated and applied within milliseconds of the warning.
        for delay_ms in [0, 2, 10] {
            restore(cluster, V0_1).await?;
            let before = raises(cluster);
            cluster.start_all().await?;
            let raising = async {
                while raises(cluster) == before {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::time::timeout(SOON, raising).await.context("no member raises the feature level")?;
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;

            cluster.kill_all().await?;
            cluster.start_all().await?;
            cluster.all_ready().await?;

            session_resumes(cluster).await?;
            has_every_node(cluster, &stored_nodes(&[V0_1])?).await?;
        }
        Ok(())
    });
}

#[test]
fn observer_serves_no_data_below_the_lowest_feature_level() {
    for (sample, expected) in [(V0_8, 503), (V0_9, 200)] {
        on_sample_ports(Options { http: true, ..sample_options(4) }, async |cluster| {
            start_observer(cluster, sample).await?;

            let (status, body) =
                quorate_integration::admin::get(cluster.http_address(OBSERVER), "/api/v1/services").await?;

            ensure!(status == expected, "the observer of {} responds with {status}: {body}", sample.commit);
            ensure!(status == 200 || body.contains("the feature level is below 9"), "{body}");
            Ok(())
        });
    }
}

#[test]
fn voters_and_observer_open_their_data_whole() {
    for sample in SAMPLES {
        on_sample_ports(sample_options(4), async |cluster| {
            start_sample(cluster, sample).await?;

            ensure!((raises(cluster) == 0) == (sample.commit == V0_9.commit), "only older data must be raised");
            for id in cluster.ids() {
                ensure!(!cluster.log(id).contains("upgrade finish"), "machine {id} gives needless advice");
            }
            // This comes first, because on a slow machine the session expires during the other checks.
            session_resumes(cluster).await?;
            has_every_node(cluster, &stored_nodes(&[V0_1, sample.commit])?).await?;
            has_policy_and_token(cluster, sample).await
        });
    }
}

#[test]
fn zxids_of_level_9_follow_the_clock_only_after_the_upgrade_is_finished() {
    on_sample_ports(sample_options(4), async |cluster| {
        start_sample(cluster, V0_9).await?;
        let before = cluster.converged().await?.zxid;
        ensure!(before < V0_9.backup_zxid + 1_000, "the cold start at level 9 has advanced the zxid to {before}");
        let began = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();

        let finished = done(&["upgrade", "finish", "--endpoint", &cluster.endpoint(2), "--auth", ROOT]).await?;

        ensure!(finished["level_before"] == 9 && finished["level"] == 10, "{finished}");
        let seconds = cluster.converged().await?.zxid >> 20;
        let ended = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        ensure!((began..=ended).contains(&seconds), "the zxid is that of second {seconds}, not of {began}");
        // The session has seen only zxids from before the jump.
        session_resumes(cluster).await
    });
}

#[test]
fn cache_files_and_stored_registrations_open_whole() {
    on_sample_ports(Options { http: true, ..sample_options(4) }, async |cluster| {
        cache_files_open(cluster, V0_3).await?;

        start_sample(cluster, V0_3).await?;
        let client = Client::builder(cluster.endpoints()).connect().await?;
        instances_are_registered_again(&client).await?;
        close(client).await
    });
}

#[test]
fn stored_sessions_and_the_data_of_recipes_open_whole() {
    for (sample, job_runs) in [(V0_4, 3), (V0_6, 2), (V0_9, 2)] {
        sessions_and_recipes_open(sample, job_runs);
    }
}

fn sessions_and_recipes_open(sample: Sample, job_runs: usize) {
    /// The observer's session for the HTTP lock.
    const STORED_SESSION: &str = "0xfe000000000001b4";
    on_sample_ports(Options { http: true, ..sample_options(4) }, async |cluster| {
        cache_files_open(cluster, sample).await?;

        start_sample(cluster, sample).await?;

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
