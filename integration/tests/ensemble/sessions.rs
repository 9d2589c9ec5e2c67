//! Sessions survive member failures, and expire when their clients fail.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures_util::StreamExt;
use quorate::{Client, DataEvent};
use quorate_integration::{
    admin,
    cluster::{Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect, connect_here},
    local::{in_process, in_process_with},
    raw::{RawSession, status_of},
};
use quorate_sidecar::Settings;
use tokio::{runtime, time::timeout};
use tonic::Code;

/// Returns the member that serves a client's session.
async fn serving(ensemble: &impl Ensemble, client: &Client) -> Result<u8> {
    let session = client.session().context("the client has no session")?.id().to_string();
    for id in ensemble.running() {
        let (_, body) = admin::get(ensemble.admin_address(id), "/api/v1/sessions").await?;
        let answer: serde_json::Value = serde_json::from_str(&body)?;
        let sessions = answer["sessions"].as_array().context("a list of sessions")?;
        if sessions.iter().any(|entry| entry["id"] == session && entry["connected_here"] == true) {
            return Ok(id);
        }
    }
    bail!("no member serves session {session}")
}

/// Kills the member that serves a session. The client must continue on another one with its nodes and watches.
async fn session_moves(ensemble: &mut impl Ensemble) -> Result<()> {
    let timeout_max = ensemble.tick() * 20;
    let client = connect(ensemble.endpoints(), timeout_max).await?;
    let session = client.session().context("the client has no session")?.id();
    let home = serving(ensemble, &client).await?;
    let elsewhere = ensemble.running().into_iter().find(|id| *id != home).context("no other member is running")?;
    let observer = connect(vec![ensemble.endpoint(elsewhere)], timeout_max).await?;
    observer.create("/news").data("0").await?;
    client.create("/mine").ephemeral().await?;
    let mut news = client.watch("/news").data();
    timeout(SOON, news.next()).await?.context("the watch was closed")??;
    observer.sync("/").await?;
    let mut gone = std::pin::pin!(observer.watch("/mine").once_deleted());

    // Write while the client is reconnecting. Its reads must never go back in time.
    ensemble.kill(home).await?;
    let written = observer.set("/news", "1").await?;
    let seen = async {
        let mut last = 0;
        while last < written.mzxid {
            let stat = client.exists("/news").await?.context("the node is missing")?;
            ensure!(stat.mzxid >= last, "{} was seen after {last}", stat.mzxid);
            last = stat.mzxid;
        }
        anyhow::Ok(())
    };
    timeout(SOON, seen).await.context("the client does not see what was written")??;
    let event = timeout(SOON, news.next()).await.context("the event is missing")?.context("the watch was closed")??;

    ensure!(matches!(&event, DataEvent::Value(node) if node.data == "1"), "{event:?}");
    ensure!(client.session().map(|session| session.id()) == Some(session), "the session was lost");
    let owner = client.exists("/mine").await?.and_then(|stat| stat.ephemeral_owner);
    ensure!(owner == Some(session), "the ephemeral node belongs to {owner:?}");
    ensure!(timeout(Duration::ZERO, &mut gone).await.is_err(), "the ephemeral node was deleted during the move");
    close(client).await?;
    timeout(SOON, gone).await.context("the end of the session was not seen")??;
    close(observer).await
}

#[test]
fn session_moves_with_its_ephemerals_and_watches_after_a_member_crash() {
    in_process(async |local| session_moves(local).await);
}

#[test]
fn session_moves_with_its_ephemerals_and_watches_after_sigkill() {
    on_processes(Options::default(), async |cluster| session_moves(cluster).await);
}

/// A client crashes without closing its session, right after creating its node.
async fn crashed_client_expires(ensemble: &mut impl Ensemble) -> Result<()> {
    let observer = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
    let session_timeout = ensemble.tick() * 4;
    let world = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let endpoints = ensemble.endpoints();
    let (asked_at, granted) = world
        .spawn(async move {
            let client = connect_here(endpoints, session_timeout).await?;
            let asked_at = Instant::now();
            client.create("/mine").ephemeral().await?;
            // Leak the client, because dropping it would close the session.
            let granted = client.session().context("the client has no session")?.negotiated_timeout();
            std::mem::forget(client);
            anyhow::Ok((asked_at, granted))
        })
        .await??;
    world.shutdown_background();

    observer.sync("/").await?;
    timeout(SOON, observer.watch("/mine").once_deleted()).await.context("the ephemeral node was never deleted")??;

    let lived = asked_at.elapsed();
    ensure!(lived >= granted, "the session was granted {granted:?} and lived {lived:?}");
    close(observer).await
}

#[test]
fn crashed_clients_ephemerals_are_deleted_after_its_timeout_and_not_before() {
    in_process(async |local| crashed_client_expires(local).await);
}

/// No session expires because the leader crashes: the new leader grants each a full timeout.
async fn sessions_survive_the_leader(ensemble: &mut impl Ensemble) -> Result<()> {
    // The client gives its session up after three quarters of the timeout, by its own clock. Use a long timeout,
    // because an election can be slow on a busy machine.
    let session_timeout = ensemble.tick() * 10;
    let mut clients = Vec::new();
    for index in 0..20 {
        let client = connect(ensemble.endpoints(), session_timeout).await?;
        client.create(&format!("/client-{index}")).ephemeral().await?;
        let session = client.session().context("the client has no session")?.id();
        clients.push((session, client.states(), client));
    }

    for _ in 0..2 {
        let leader = ensemble.leader().await?;
        ensemble.crash(leader).await?;
    }

    let observer = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
    for (index, (session, changes, client)) in clients.into_iter().enumerate() {
        let back = eventually(format!("client {index} is connected"), SOON, || async {
            let state = client.state();
            if state.is_connected() { Ok(()) } else { Err(format!("{state:?}")) }
        });
        back.await?;
        let now = client.session().map(|session| session.id());
        if now != Some(session) {
            let changes: Vec<_> = changes.take(4).collect().await;
            bail!("client {index} had session {session} and has {now:?}: {changes:#?}");
        }
        let node = observer.exists(&format!("/client-{index}")).linearizable().await?;
        ensure!(node.is_some(), "the node of client {index} is gone");
        close(client).await?;
    }
    close(observer).await
}

#[test]
fn sessions_survive_repeated_leader_crashes() {
    on_processes(Options::default(), async |cluster| sessions_survive_the_leader(cluster).await);
}

/// A member without a quorum rejects a new session immediately, and does not open it later either.
async fn unready_member_rejects_sessions(ensemble: &mut impl Ensemble) -> Result<()> {
    let left = ensemble.follower().await?;
    for id in ensemble.ids().into_iter().filter(|id| *id != left) {
        ensemble.kill(id).await?;
    }
    let door = ensemble.admin_address(left);
    let unready = eventually(format!("member {left} is not ready"), SOON, || async {
        match admin::get(door, "/readyz").await? {
            (503, _) => Ok(()),
            answer => bail!("{answer:?}"),
        }
    });
    unready.await?;

    let refused = RawSession::open(&ensemble.endpoint(left), 4000).await.err().context("a session was granted")?;

    let status = status_of(&refused).with_context(|| format!("no status: {refused:#}"))?;
    ensure!(status.code() == Code::Unavailable && status.message().contains("no leader is known"), "{status:?}");
    ensemble.start_all().await?;
    ensemble.all_ready().await?;
    ensemble.converged().await?;
    let (_, body) = admin::get(door, "/api/v1/sessions").await?;
    ensure!(!body.contains("\"raw\""), "a refused session was opened later: {body}");
    Ok(())
}

#[test]
fn unready_member_rejects_sessions_immediately_with_the_reason() {
    in_process(async |local| unready_member_rejects_sessions(local).await);
}

/// The client connects before the member has noticed that it lost the quorum.
async fn attach_fails_right_after_quorum_loss(ensemble: &mut impl Ensemble) -> Result<()> {
    let timeout_ms = 20 * ensemble.tick().as_millis() as u32;
    for leads in [false, true] {
        let left = if leads { ensemble.leader().await? } else { ensemble.follower().await? };
        let session = RawSession::open(&ensemble.endpoint(left), timeout_ms).await?;
        for id in ensemble.ids().into_iter().filter(|id| *id != left) {
            ensemble.kill(id).await?;
        }

        let refused = RawSession::resume(&ensemble.endpoint(left), &session.attached).await;

        let refused = refused.err().context("a session was granted")?;
        let status = status_of(&refused).with_context(|| format!("no status: {refused:#}"))?;
        // The error must name the missing leader, and not just report a timeout.
        ensure!(status.code() == Code::Unavailable && status.message().contains("no leader is known"), "{status:?}");
        ensemble.start_all().await?;
        ensemble.all_ready().await?;
    }
    Ok(())
}

#[test]
fn resume_right_after_quorum_loss_fails_as_unavailable() {
    in_process(async |local| attach_fails_right_after_quorum_loss(local).await);
}

/// The client computes its lease from the timeout that was first granted, and may never learn of a shorter one.
async fn session_keeps_its_timeout(ensemble: &mut impl Ensemble) -> Result<()> {
    let timeout_ms = 20 * ensemble.tick().as_millis() as u32;
    let session = RawSession::open(&ensemble.endpoint(1), timeout_ms).await?.attached;
    ensure!(session.timeout_ms == timeout_ms, "{session:?}");
    let other = RawSession::open(&ensemble.endpoint(2), timeout_ms).await?.attached;
    ensure!(other.timeout_ms < timeout_ms, "{other:?}");

    let resumed = RawSession::resume(&ensemble.endpoint(2), &session).await?.attached;

    ensure!(resumed.timeout_ms == timeout_ms, "{resumed:?}");
    Ok(())
}

#[test]
fn session_keeps_its_timeout_on_a_member_with_a_lower_maximum() {
    let short_at_two = |settings: &mut Settings| {
        if settings.id.0 == 2 {
            settings.sessions.timeout_max = Some(5 * settings.sessions.tick);
        }
    };
    in_process_with(|kit| kit.settings(short_at_two), async |local| session_keeps_its_timeout(local).await);
}
