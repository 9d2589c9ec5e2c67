//! Invalid input on any port, and invalid startup configurations, get a clear error and affect no other client.

use std::{fs, net::SocketAddr, process::Output};

use anyhow::{Context, Result, bail, ensure};
use quorate_integration::{
    admin,
    cluster::{Cluster, Options, on_processes, run_until_exit},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect},
    raw::{RawSession, create, heartbeat, status_of},
};
use quorate_proto::v1::{
    AttachRequest, Attached, AuthRequest, ClientFrame, CreateMode, CreateRequest, GetRequest, Refusal, Request,
    SessionKey, TransactionOp, TransactionRequest, goodbye::Reason, reply::Result as ReplyResult, request::Op,
    server_item::Item, transaction_op,
};
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tonic::{Code, Status};

/// Asserts that every member is running and accepts writes.
async fn serves(cluster: &mut Cluster, round: &str) -> Result<()> {
    for id in cluster.ids() {
        cluster.check_alive(id)?;
        let client = connect(vec![cluster.endpoint(id)], cluster.tick() * 20).await?;
        client.create(&format!("/{round}-{id}")).await?;
        close(client).await?;
    }
    cluster.converged().await?;
    Ok(())
}

/// Sends bytes and waits until the member closes the connection.
async fn send_invalid(door: SocketAddr, bytes: &[u8]) -> Result<()> {
    let send_invalid = async {
        let mut stream = TcpStream::connect(door).await?;
        // The write may fail, because the member can close the connection early.
        let _ = stream.write_all(bytes).await;
        let _ = stream.shutdown().await;
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        anyhow::Ok(())
    };
    timeout(SOON, send_invalid).await.with_context(|| format!("{door} kept a connection that sent garbage"))?
}

#[test]
fn garbage_on_any_port_closes_only_that_connection() {
    on_processes(Options::default(), async |cluster| {
        let mut random = StdRng::seed_from_u64(1);
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        for length in [0, 1, 9, 24, 1000, 100_000] {
            let mut noise = vec![0; length];
            random.fill_bytes(&mut noise);
            // Random bytes: alone, after the HTTP/2 preface and after the stream magic. Also half an HTTP/1 request.
            let http2 = [&preface[..], &noise].concat();
            let stream = [b"QUORATE\n", &noise[..]].concat();
            let inputs = [noise, http2, stream, b"GET /readyz HT".to_vec()];
            for input in inputs {
                for door in [cluster.client_address(1), cluster.peer_address(1), cluster.admin_address(1)] {
                    send_invalid(door, &input).await?;
                }
            }
        }
        serves(cluster, "after-garbage").await
    });
}

/// Waits for a stream to end after a protocol violation, and returns its goodbye reason or error status.
async fn close_reason(session: &mut RawSession) -> Result<Result<Reason, Option<Status>>> {
    let last = async {
        loop {
            match session.next().await {
                Ok(Some(Item::Goodbye(goodbye))) => return Ok(goodbye.reason()),
                Ok(Some(_)) => {}
                Ok(None) => return Err(None),
                Err(status) => return Err(Some(status)),
            }
        }
    };
    timeout(SOON, last).await.context("the stream was not closed")
}

#[test]
fn protocol_violation_closes_the_stream_but_keeps_the_session() {
    on_processes(Options::default(), async |cluster| {
        let endpoint = cluster.endpoint(1);
        let open = async || RawSession::open(&endpoint, 10_000).await;

        // A skipped sequence number, a second attach, too many requests in one frame, and an empty request.
        let request = |seq| Request { seq, op: Some(heartbeat()), ..Request::default() };
        let offences = [
            ClientFrame { attach: None, requests: vec![request(7)] },
            ClientFrame { attach: Some(AttachRequest::default()), requests: Vec::new() },
            ClientFrame { attach: None, requests: (1..=1025).map(request).collect() },
            ClientFrame { attach: None, requests: vec![Request { seq: 1, ..Request::default() }] },
        ];
        for offence in offences {
            let mut session = open().await?;
            session.write(create("/kept", CreateMode::Ephemeral)).await?;
            let mut again = RawSession::resume(&endpoint, &session.attached).await?;
            let told = offence.clone();
            again.send_frame(offence).await?;
            let reason = close_reason(&mut again).await?;
            ensure!(matches!(reason, Ok(Reason::Protocol)), "{reason:?} for {told:?}");
            let mut once_more = RawSession::resume(&endpoint, &session.attached).await?;
            once_more.ask(Op::Close(Default::default())).await?;
        }

        // An oversized node is rejected, and an oversized frame closes the stream.
        let mut session = open().await?;
        let large = |bytes| {
            let data = vec![0; bytes].into();
            Op::Create(CreateRequest { path: "/large".into(), data, ..CreateRequest::default() })
        };
        let reply = session.write(large(1024 * 1024 + 1)).await?;
        let Some(ReplyResult::Refused(refused)) = reply.result else { bail!("a node of more than 1 MiB was accepted") };
        ensure!(refused.reason() == Refusal::LimitExceeded, "{refused:?}");
        ensure!(!refused.message.is_empty(), "the rejection has no message");
        session.send_write(large(8 * 1024 * 1024)).await?;
        let _ = close_reason(&mut session).await?;
        serves(cluster, "after-offences").await
    });
}

/// A proposal that is too large for the log would crash the member, and then each member that the client moves to.
#[test]
fn oversized_credentials_and_transactions_crash_no_member() {
    on_processes(Options { tick_ms: 2_000, ..Options::default() }, async |cluster| {
        for id in cluster.ids() {
            let mut session = RawSession::open(&cluster.endpoint(id), 40_000).await?;
            // Send large identities, and then so many small ones that their total is large.
            for (length, times) in [(3_900_000, 20), (1_000, 40)] {
                let mut refusals = 0;
                for round in 0..times {
                    let credential = format!("{round}{}:secret", "u".repeat(length)).into_bytes().into();
                    let reply = session.ask(Op::Auth(AuthRequest { scheme: "digest".into(), credential })).await?;
                    if let Some(ReplyResult::Refused(refused)) = reply.result {
                        ensure!(refused.reason() == Refusal::AuthFailed, "{refused:?}");
                        refusals += 1;
                    }
                }
                ensure!(refusals >= 20, "{} of {times} names of {length} bytes were accepted", times - refusals);
            }
            let op = TransactionOp { op: Some(transaction_op::Op::Create(CreateRequest::default())) };
            let ops = vec![op; 100_000];
            let reply = session.write(Op::Transaction(TransactionRequest { ops })).await?;
            let Some(ReplyResult::Refused(refused)) = reply.result else { bail!("too many operations were accepted") };
            ensure!(refused.reason() == Refusal::LimitExceeded, "{refused:?}");
            session.ask(Op::Close(Default::default())).await?;
        }
        serves(cluster, "after-piles").await
    });
}

#[test]
fn resuming_a_session_requires_its_password() {
    on_processes(Options::default(), async |cluster| {
        let endpoint = cluster.endpoint(1);
        let mut session = RawSession::open(&endpoint, 10_000).await?;
        session.write(create("/mine", CreateMode::Ephemeral)).await?;
        let key = session.key();
        let attach = async |key: SessionKey| {
            let attached = Attached { key: Some(key), ..session.attached.clone() };
            let error = RawSession::resume(&endpoint, &attached).await.err().context("the key was accepted")?;
            let status = status_of(&error).with_context(|| format!("no status: {error:#}"))?.clone();
            ensure!(!status.message().is_empty(), "the rejection has no message: {status:?}");
            Ok(status.code())
        };

        let mut wrong = key.password.to_vec();
        wrong[0] ^= 1;
        for password in [wrong, Vec::new(), vec![0; 1000]] {
            let code = attach(SessionKey { password: password.into(), ..key.clone() }).await?;
            ensure!(code == Code::Unauthenticated, "{code:?}");
        }
        let code = attach(SessionKey { session_id: key.session_id ^ 1, ..key.clone() }).await?;
        ensure!(code == Code::NotFound, "{code:?}");

        // The failed attempts did not affect the session.
        session.ask(heartbeat()).await?;
        session.ask(Op::Close(Default::default())).await?;
        Ok(())
    });
}

/// Asserts that a start failed without a panic, and that its error message contains all of `names`.
fn refused(output: &Output, names: &[&str]) -> Result<()> {
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success(), "the start succeeded: {message}");
    for name in names {
        ensure!(message.to_lowercase().contains(name), "{name:?} is missing from: {message}");
    }
    ensure!(!message.contains("panicked"), "{message}");
    Ok(())
}

/// Returns a member's arguments with the value of one flag replaced.
fn with(cluster: &Cluster, id: u8, flag: &str, value: impl ToString) -> Result<Vec<String>> {
    let mut arguments = cluster.arguments(id);
    let place = arguments.iter().position(|argument| argument == flag).context("the flag is missing")?;
    arguments[place + 1] = value.to_string();
    Ok(arguments)
}

#[test]
fn misconfigured_start_fails_with_a_reason_and_the_others_keep_serving() {
    on_processes(Options::default(), async |cluster| {
        let client = connect(vec![cluster.endpoint(1)], cluster.tick() * 20).await?;
        client.create("/before").await?;
        cluster.kill(3).await?;

        // A port that another member is using.
        let taken = cluster.client_address(1);
        refused(&run_until_exit(with(cluster, 3, "--client-addr", taken)?).await?, &[&taken.to_string()])?;
        // An id that is not in the member list.
        refused(&run_until_exit(with(cluster, 3, "--id", 9)?).await?, &["9", "member list"])?;
        // The data directory of a running member, and that of a stopped one.
        refused(&run_until_exit(with(cluster, 3, "--data-dir", cluster.data(1).display())?).await?, &["member"])?;
        cluster.kill(2).await?;
        refused(&run_until_exit(with(cluster, 3, "--data-dir", cluster.data(2).display())?).await?, &["member 2"])?;
        cluster.start(2).await?;
        cluster.ready(2).await?;
        // A data directory path that is a regular file.
        let file = cluster.data(3).with_extension("file");
        fs::write(&file, "not a directory")?;
        refused(&run_until_exit(with(cluster, 3, "--data-dir", file.display())?).await?, &["directory"])?;
        // An unknown configuration key, and a missing configuration file.
        let config = cluster.data(3).with_extension("toml");
        fs::write(&config, "tick_mss = 100\n")?;
        let arguments = |path: &str| ["serve", "--config", path].map(str::to_owned).to_vec();
        refused(&run_until_exit(arguments(&config.display().to_string())).await?, &["tick_mss", "tick_ms"])?;
        refused(&run_until_exit(arguments("/no/such/file.toml")).await?, &["/no/such/file.toml"])?;

        cluster.start(3).await?;
        cluster.all_ready().await?;
        ensure!(client.exists("/before").await?.is_some(), "the node was lost");
        close(client).await?;
        serves(cluster, "after-refusals").await
    });
}

/// The disk of one ensemble's member 1 is started as member 1 of another ensemble.
#[test]
fn member_with_another_ensembles_disk_fails_to_start() {
    on_processes(Options::default(), async |cluster| {
        let mut foreign = Cluster::new(Options { members: 1, ..Options::default() }).await?;
        foreign.start_all().await?;
        foreign.ready(1).await?;
        foreign.kill(1).await?;
        let before = cluster.converged().await?;

        // Swap in the foreign disk.
        cluster.kill(1).await?;
        let mine = cluster.data(1).with_extension("mine");
        fs::rename(cluster.data(1), &mine)?;
        let copied = std::process::Command::new("cp").arg("-r").arg(foreign.data(1)).arg(cluster.data(1)).status()?;
        ensure!(copied.success(), "cp failed");
        refused(&run_until_exit(cluster.arguments(1)).await?, &["ensemble"])?;

        fs::remove_dir_all(cluster.data(1))?;
        fs::rename(&mine, cluster.data(1))?;
        cluster.start(1).await?;
        cluster.all_ready().await?;
        ensure!(cluster.converged().await?.zxid >= before.zxid, "the zxid went backwards");
        serves(cluster, "after-a-foreigner").await
    });
}

/// Flips a bit in each file of a stopped member in turn. The member must either exit or converge with the others.
#[test]
fn bit_flip_in_any_data_file_is_detected_or_harmless() {
    on_processes(Options::default(), async |cluster| {
        let client = connect(vec![cluster.endpoint(1), cluster.endpoint(2)], cluster.tick() * 20).await?;
        for index in 0..50 {
            client.create(&format!("/node-{index}")).data(vec![b'x'; 200]).await?;
        }
        cluster.stop(3).await?;
        ensure!(!walk(&cluster.data(3))?.is_empty(), "the data directory is empty");

        let mut next = 0;
        while let Some(file) = walk(&cluster.data(3))?.into_iter().nth(next) {
            next += 1;
            let path = cluster.data(3).join(&file);
            let mut bytes = fs::read(&path)?;
            let Some(middle) = bytes.len().checked_sub(1).map(|last| last / 2) else { continue };
            bytes[middle] ^= 0x10;
            fs::write(&path, bytes)?;

            cluster.start(3).await?;
            let outcome = eventually(format!("member 3 is ready or exits ({} damaged)", file.display()), SOON, || {
                let alive = cluster.check_alive(3);
                let admin = cluster.admin_address(3);
                async move {
                    match alive {
                        Err(_) => Ok(false),
                        Ok(()) => match quorate_integration::admin::get(admin, "/readyz").await? {
                            (200, _) => Ok(true),
                            (code, body) => bail!("{code} {body}"),
                        },
                    }
                }
            });
            if outcome.await? {
                cluster.converged().await?;
            } else {
                let log = cluster.log(3);
                let last = log.lines().last().unwrap_or_default();
                eprintln!("{}: {last}", file.display());
                cluster.kill(3).await?;
                cluster.wipe(3).await?;
                cluster.start(3).await?;
                cluster.all_ready().await?;
            }
            cluster.stop(3).await?;
            // Remove any quarantined files, which the member never reads.
            _ = fs::remove_dir_all(cluster.data(3).join("set-aside"));
        }

        cluster.start(3).await?;
        cluster.all_ready().await?;
        close(client).await?;
        serves(cluster, "after-damage").await
    });
}

/// Lists the files below a directory as sorted relative paths.
fn walk(directory: &std::path::Path) -> Result<Vec<std::path::PathBuf>> {
    let mut files = Vec::new();
    let mut open = vec![directory.to_owned()];
    while let Some(next) = open.pop() {
        for entry in fs::read_dir(&next)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                open.push(entry.path());
            } else {
                files.push(entry.path().strip_prefix(directory)?.to_owned());
            }
        }
    }
    files.sort();
    Ok(files)
}

/// The client's connection still answers HTTP/2 pings, so the transport alone would never detect it.
#[test]
fn client_that_stops_reading_is_dropped_after_its_session_timeout() {
    on_processes(Options::default(), async |cluster| {
        let timeout_ms = u32::try_from(cluster.tick().as_millis() * 4)?;
        let mut writer = RawSession::open(&cluster.endpoint(1), 20 * timeout_ms).await?;
        let big = CreateRequest { data: vec![7; 900_000].into(), ..CreateRequest::default() };
        let Op::Create(mut request) = create("/big", CreateMode::Persistent) else { bail!("a create") };
        request.data = big.data;
        writer.write(Op::Create(request)).await?;
        writer.ask(Op::Close(Default::default())).await?;

        let mut stuck = RawSession::open(&cluster.endpoint(1), timeout_ms).await?;
        for _ in 0..20 {
            stuck.send(Op::Get(GetRequest { path: "/big".into(), ..GetRequest::default() })).await?;
        }

        let admin = cluster.admin_address(1);
        eventually("the unread stream is closed", SOON, || async {
            let (_, status) = admin::get(admin, "/api/v1/status").await?;
            let status: serde_json::Value = serde_json::from_str(&status)?;
            ensure!(status["connections"] == 0 && status["sessions"] == 0, "{status}");
            anyhow::Ok(())
        })
        .await?;
        // The stream was kept open until here, so it was the member that closed it.
        drop(stuck);
        serves(cluster, "after-the-stuck").await
    });
}
