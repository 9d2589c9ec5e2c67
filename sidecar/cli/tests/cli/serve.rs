//! Startup, output and shutdown of `quorate serve` and `quorate dev`.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    process::{Command, Stdio},
};

use rustix::process::Signal;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::transport::{Identity, Server, ServerTlsConfig};

use crate::{
    init::{initialize, initialize_at},
    process::{
        Finished, Process, eventually_blocking, free_port, free_ports, http_get, is_free, quorate, run, start,
        start_uncaptured,
    },
    timeouts,
    traces::export_trace,
};

/// Builds the command for a single-member ensemble on free ports.
pub(crate) fn serve_alone(data_dir: &Path) -> Command {
    let peer = format!("127.0.0.1:{}", free_port());
    serve(data_dir, &format!("1={peer}"), &peer)
}

/// Builds the command for member 1. Other settings are in the environment, so that a test's flags override them.
fn serve(data_dir: &Path, ensemble: &str, peer: &str) -> Command {
    let mut command = timeouts::server(["serve", "--ensemble", ensemble, "--data-dir"]);
    command.arg(data_dir).env("QUORATE_ID", "1").env("QUORATE_PEER_ADDR", peer);
    command.env("QUORATE_CLIENT_ADDR", "127.0.0.1:0").env("QUORATE_ADMIN_ADDR", "127.0.0.1:0");
    command
}

fn started(data_dir: &TempDir) -> Process {
    start(&mut serve_alone(data_dir.path()))
}

#[test]
fn member_prints_its_listeners_and_readiness_only_to_stderr() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = started(&dir);

    let client = member.err("client door: ");
    let peer = member.err("peer door: ");
    let admin = member.err("admin door: http://");
    assert!(client.starts_with("127.0.0.1:") && client.ends_with(" (gRPC, no TLS)"), "{client}");
    assert!(peer.ends_with(" (no TLS)"), "{peer}");
    initialize(&mut member);

    assert_eq!(http_get(&admin, "/livez").unwrap().0, 200);
    assert_eq!(http_get(&admin, "/readyz").unwrap().0, 200);
    member.signal(Signal::TERM);
    let said = member.end();
    assert_eq!((said.code, said.out.as_str()), (Some(0), ""), "{said:?}");
}

/// A container's name may appear in DNS only after it has started.
#[test]
fn member_waits_for_its_name_to_resolve_and_can_be_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let own = "q-0.invalid:7201";
    let mut serve = serve(dir.path(), &format!("1={own},2=q-1.invalid:7201,3=q-2.invalid:7201"), own);
    let mut member = start(serve.arg("--insecure"));

    member.logged("waiting for the listen address to resolve");
    member.signal(Signal::TERM);
    let said = member.end();

    assert_eq!(said.code, Some(0), "{said:?}");
    assert!(said.err.contains("q-0.invalid:7201"), "{said:?}");
}

#[test]
fn startup_fails_on_an_address_of_another_host() {
    let dir = tempfile::tempdir().unwrap();
    let said = run(serve(dir.path(), "1=192.0.2.1:7201", "192.0.2.1:7201").arg("--insecure"));

    assert_eq!(said.code, Some(1), "{said:?}");
    assert!(said.err.contains("192.0.2.1:7201 (peer port): the address does not belong to this host"), "{said:?}");
}

/// Wraps a command so that it runs with this file descriptor limit.
fn with_open_files(files: u32, command: &Command) -> Command {
    let mut limited = Command::new("sh");
    limited.arg("-c").arg(format!(r#"ulimit -n {files}; exec "$0" "$@""#));
    limited.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => limited.env(name, value),
            None => limited.env_remove(name),
        };
    }
    limited
}

/// Opens a ZooKeeper session with a requested timeout of 40 seconds.
fn zookeeper_session(address: &str) -> TcpStream {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(crate::process::PATIENCE)).unwrap();
    let mut handshake = 44_i32.to_be_bytes().to_vec();
    // Version, zxid, timeout, session, password.
    handshake.extend([[0; 4], [0; 4], [0; 4], 40_000_i32.to_be_bytes(), [0; 4], [0; 4]].concat());
    handshake.extend([&16_i32.to_be_bytes()[..], &[0; 16]].concat());
    socket.write_all(&handshake).unwrap();
    socket.read_exact(&mut [0; 40]).expect("a session");
    socket
}

#[test]
#[ignore = "second tier: long"]
fn clients_over_the_connection_limit_are_rejected_immediately() {
    let dir = tempfile::tempdir().unwrap();
    let mut serve = serve_alone(dir.path());
    serve.args(["--zookeeper-addr", "127.0.0.1:0"]);
    let mut member = start(&mut with_open_files(256, &serve));
    let client = member.err("client door: ").replace(" (gRPC, no TLS)", "");
    let door = member.err("zookeeper door: ");
    let address = door.split(' ').next().unwrap();
    initialize(&mut member);

    // The two client listeners share a quarter of the file descriptors.
    let mut sessions: Vec<_> = (0..32).map(|_| zookeeper_session(address)).collect();
    let closed = |mut caller: TcpStream| {
        caller.set_read_timeout(Some(crate::process::PATIENCE)).unwrap();
        // The close appears as a reset or as the end of the stream.
        caller.read(&mut [0; 4]).map_or_else(|error| error.kind() != std::io::ErrorKind::WouldBlock, |read| read == 0)
    };
    assert!(closed(TcpStream::connect(address).unwrap()), "as ZooKeeper does it");
    member.logged("connection limit reached; rejecting new connections");
    sessions.pop();
    eventually_blocking("a free connection slot", || {
        let mut caller = TcpStream::connect(address).ok()?;
        caller.write_all(b"ruok").ok()?;
        let mut answer = String::new();
        caller.read_to_string(&mut answer).ok()?;
        (answer == "imok").then_some(())
    });

    let runtime = Runtime::new().unwrap();
    let endpoint = format!("http://{client}");
    let mut clients: Vec<_> =
        (0..32).map(|_| runtime.block_on(async { timeouts::client(endpoint.as_str()).await.unwrap() })).collect();
    let said = run(&mut quorate(["get", "/", "--timeout", "1h", "--endpoint", &endpoint]));
    said.refused(4, "the client port is at its connection limit");
    let said = run(&mut quorate(["status", "--endpoint", &endpoint]));
    assert_eq!(said.code, Some(0), "operators are answered: {said:?}");
    assert!(said.err.contains("warning: the client port is at its limit of 32 connections"), "{said:?}");
    // A plain gRPC client gets the reason from the member.
    let refused = runtime.block_on(async {
        let channel = tonic::transport::Endpoint::from_shared(endpoint.clone()).unwrap().connect().await.unwrap();
        let mut sessions = quorate_proto::v1::session_client::SessionClient::new(channel);
        sessions.attach(tokio_stream::pending::<quorate_proto::v1::ClientFrame>()).await.unwrap_err()
    });
    assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused}");
    assert!(refused.message().contains("has reached the connection limit"), "{refused}");

    // One free slot is enough for a command, although it first probes for a slot.
    drop(clients.pop());
    let get = || run(&mut quorate(["get", "/", "--endpoint", &endpoint]));
    eventually_blocking("a free connection slot", || (get().code == Some(0)).then_some(()));
}

/// Peer connections must not exhaust the file descriptors, or clients would get no response.
#[test]
fn flooding_the_peer_listener_leaves_file_descriptors_for_other_listeners() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = start(&mut with_open_files(200, &serve_alone(dir.path())));
    let client = member.err("client door: ").replace(" (gRPC, no TLS)", "");
    let peer = member.err("peer door: ").replace(" (no TLS)", "");
    let admin = member.err("admin door: http://");
    initialize(&mut member);

    let runtime = Runtime::new().unwrap();
    // These connections answer HTTP/2 pings, so they stay open until the server closes them.
    let _callers: Vec<_> = runtime.block_on(async {
        let connect =
            async || tonic::transport::Endpoint::from_shared(format!("http://{peer}")).unwrap().connect().await;
        let mut callers = Vec::new();
        for _ in 0..300 {
            callers.push(connect().await);
        }
        callers
    });
    member.logged("connection limit reached; rejecting new connections");

    let said = run(&mut quorate(["get", "/", "--endpoint", &format!("http://{client}")]));
    assert_eq!(said.code, Some(0), "{said:?}");
    assert_eq!(http_get(&admin, "/livez").unwrap().0, 200);
}

#[test]
fn sigterm_and_sigint_shut_a_member_down_gracefully() {
    for signal in [Signal::TERM, Signal::INT] {
        let dir = tempfile::tempdir().unwrap();
        let mut member = started(&dir);
        initialize(&mut member);

        member.signal(signal);

        let said = member.end();
        assert_eq!(said.code, Some(0), "{said:?}");
    }
}

#[test]
fn a_member_that_waits_for_the_others_can_be_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let peer = format!("127.0.0.1:{}", free_port());
    let mut member = start(&mut serve(dir.path(), &format!("1={peer},2=127.0.0.1:1,3=127.0.0.1:2"), &peer));
    let admin = member.err("admin door: http://");

    assert_eq!(http_get(&admin, "/livez").unwrap().0, 200);
    member.signal(Signal::TERM);

    let said = member.end();
    assert_eq!(said.code, Some(0), "{said:?}");
}

#[test]
fn port_in_use_fails_startup_with_the_address_and_a_hint() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    for door in ["client", "admin"] {
        let dir = tempfile::tempdir().unwrap();
        let mut command = serve_alone(dir.path());

        let said = run(command.arg(format!("--{door}-addr")).arg(address.to_string()));

        said.refused(
            1,
            &format!("error: failed to listen on {address} ({door} port): the address is already in use\n"),
        );
        assert!(said.err.contains(&format!("set another --{door}-addr")), "{}", said.err);
    }
}

#[test]
fn a_directory_of_another_member_is_refused_and_left_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let peer = format!("127.0.0.1:{}", free_port());
    let mut member = start(&mut serve(dir.path(), &format!("1={peer}"), &peer));
    initialize(&mut member);
    let in_use = run(&mut serve(dir.path(), &format!("1={peer}"), &format!("127.0.0.1:{}", free_port())));
    in_use.refused(1, "is in use by ");
    member.signal(Signal::TERM);
    assert_eq!(member.end().code, Some(0));

    let mut other_id = serve(dir.path(), &format!("2={peer}"), &peer);
    let other_id = other_id.args(["--id", "2"]);
    run(other_id).refused(1, "member 1");

    let mut again = start(&mut serve(dir.path(), &format!("1={peer}"), &peer));
    again.err("ready");
}

#[test]
fn path_that_is_not_a_data_directory_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("thesis.txt"), "all of it").unwrap();
    run(&mut serve_alone(dir.path())).refused(1, "thesis.txt");
    assert_eq!(std::fs::read_to_string(dir.path().join("thesis.txt")).unwrap(), "all of it");

    let file = tempfile::NamedTempFile::new().unwrap();
    let said = run(&mut serve_alone(file.path()));
    said.refused(1, &file.path().display().to_string());
}

#[cfg(target_os = "linux")]
#[test]
fn member_accepts_connections_again_after_running_out_of_file_descriptors() {
    use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

    let dir = tempfile::tempdir().unwrap();
    let mut member = started(&dir);
    let peer = member.err("peer door: ");
    let peer = peer.split(' ').next().unwrap();
    let admin = member.err("admin door: http://");
    initialize(&mut member);

    // The member already has more than three files open, so a limit of three makes `accept` fail.
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let id = member.pid();
    let allow = |current| _ = prlimit(Some(id), Resource::Nofile, Rlimit { current, maximum }).unwrap();
    allow(Some(3));
    let caller = TcpStream::connect(peer).unwrap();
    member.logged("failed to accept a connection; retrying");
    allow(maximum);
    drop(caller);

    assert_eq!(http_get(&admin, "/readyz").unwrap().0, 200);
    let (_, metrics) = http_get(&admin, "/metrics").unwrap();
    let failures = metrics.lines().find(|line| line.starts_with("quorate_accept_failures_total{door=\"peer\"}"));
    assert!(failures.is_some_and(|line| !line.ends_with(" 0")), "{metrics}");
    member.signal(Signal::TERM);
    assert_eq!(member.end().code, Some(0));
}

#[test]
fn logs_are_json_without_a_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = started(&dir);
    initialize(&mut member);
    member.signal(Signal::TERM);

    let said = member.end();

    let logs: Vec<_> = said.err.lines().filter(|line| line.starts_with('{')).collect();
    assert!(!logs.is_empty(), "{}", said.err);
    for line in logs {
        let event: serde_json::Value = serde_json::from_str(line).expect(line);
        assert!(event["timestamp"].is_string() && event["level"].is_string(), "{line}");
    }
}

#[test]
#[ignore = "second tier: long"]
fn member_keeps_serving_when_its_log_pipe_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = serve_alone(dir.path()).arg("--log-level=trace").stderr(Stdio::piped()).spawn().unwrap();
    let mut logs = BufReader::new(member.stderr.take().unwrap()).lines().map(Result::unwrap);
    let door = logs.find_map(|line| Some(line.strip_prefix("client door: ")?.split(' ').next()?.to_owned())).unwrap();
    initialize_at(&door);
    assert!(logs.any(|line| line == "ready"));

    // Each command causes hundreds of log lines, and a pipe holds only 64 KiB.
    for at in 0..20 {
        let made = run(&mut quorate(["create", &format!("/{at}"), "--endpoint", &format!("http://{door}")]));
        assert_eq!(made.code, Some(0), "{made:?}");
    }

    member.kill().unwrap();
    member.wait().unwrap();
}

/// Returns two outputs: one whose reader has closed, and one whose reader has stalled with a full buffer.
fn broken_outputs() -> [(&'static str, OwnedFd, Option<UnixStream>); 2] {
    let (_, unread) = UnixStream::pair().unwrap();
    let (stalled, mut full) = UnixStream::pair().unwrap();
    full.set_nonblocking(true).unwrap();
    while full.write(b"\n").is_ok() {}
    full.set_nonblocking(false).unwrap();
    [("gone", unread.into(), None), ("stalled", full.into(), Some(stalled))]
}

#[test]
fn member_serves_and_shuts_down_with_closed_or_stalled_output() {
    for (reader, output, _stalled) in broken_outputs() {
        let dir = tempfile::tempdir().unwrap();
        let [client, admin] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let mut command = serve_alone(dir.path());
        command.args(["--client-addr", &client, "--admin-addr", &admin]);
        let member = start_uncaptured(command.stdout(output.try_clone().unwrap()).stderr(output));
        initialize_at(&client);

        eventually_blocking(reader, || http_get(&admin, "/readyz").ok().filter(|(status, _)| *status == 200));
        member.signal(Signal::TERM);

        assert_eq!(member.end().code, Some(0), "{reader}");
    }
}

#[test]
fn failed_startup_exits_with_closed_or_stalled_stderr() {
    for (reader, output, _stalled) in broken_outputs() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("thesis.txt"), "all of it").unwrap();

        let refused = start_uncaptured(serve_alone(dir.path()).stderr(output)).end();

        assert_eq!(refused.code, Some(1), "{reader}");
    }
}

/// The collector's self-signed certificate for 127.0.0.1, and its key.
const COLLECTOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/collector.pem");

#[test]
fn traces_are_exported_over_tls_and_the_environment_overrides_the_file() {
    let pem = std::fs::read(COLLECTOR).unwrap();
    let tls = ServerTlsConfig::new().identity(Identity::from_pem(&pem, &pem));
    let server = Server::builder().tls_config(tls).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut config = tempfile::NamedTempFile::new().unwrap();
    writeln!(config, "otlp_endpoint = 'not an address'").unwrap();

    let mut command = serve_alone(dir.path());
    command.arg("--config").arg(config.path()).env("SSL_CERT_FILE", COLLECTOR);
    export_trace(&mut command, server, "https");
}

#[test]
fn missing_system_certificates_disable_trace_export_but_not_the_member() {
    let dir = tempfile::tempdir().unwrap();

    let mut command = serve_alone(dir.path());
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", "https://127.0.0.1:4317").env("RUST_LOG", "warn");
    let mut member = start(command.env("SSL_CERT_FILE", "/nowhere").env("SSL_CERT_DIR", "/nowhere"));

    member.logged("trace export is disabled");
    initialize(&mut member);
}

#[test]
fn corrupt_data_directory_exits_with_code_10() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = started(&dir);
    initialize(&mut member);
    member.signal(Signal::TERM);
    assert_eq!(member.end().code, Some(0));
    std::fs::write(dir.path().join("identity"), "quorate identity 2\n").unwrap();

    let said = run(&mut serve_alone(dir.path()));

    assert_eq!(said.code, Some(10), "{said:?}");
    assert!(said.err.contains("is damaged"), "{said:?}");
}

#[test]
fn dev_prints_its_table_then_that_it_is_ready_and_leaves_nothing_behind() {
    let temporary = tempfile::tempdir().unwrap();
    let mut dev = start(&mut dev(temporary.path(), free_block()));

    let head = dev.out("MEMBER");
    let ready = dev.out("ready in ");

    assert_eq!(
        head.split_whitespace().collect::<Vec<_>>(),
        ["CLIENT", "(gRPC)", "PEER", "ADMIN", "(HTTP)", "ZOOKEEPER"]
    );
    assert!(ready.ends_with(" ms"), "{ready}");
    assert_eq!(dev.err("  TCP:      ").split(',').count(), 3);

    dev.signal(Signal::INT);
    let said = dev.end();
    assert_eq!(said.code, Some(0), "{said:?}");
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0, "temporary data is gone");
}

#[test]
#[ignore = "second tier: a pause of the host exceeds the election timeout of `quorate dev`, which is fixed"]
fn dev_serves_as_soon_as_it_is_ready_and_keeps_its_leader_until_it_exits() {
    let temporary = tempfile::tempdir().unwrap();
    let mut dev = start(dev(temporary.path(), free_block()).env("QUORATE_LOG_LEVEL", "info"));
    dev.out("ready in ");

    let endpoints = dev.err("  TCP:      ");
    let http = dev.err("  HTTP API: http://");
    assert_eq!(http_get(http.trim_end_matches("/api/v1/services"), "/api/v1/services").unwrap().0, 200);
    std::net::TcpStream::connect(dev.err("  DNS:      ")).unwrap();
    let status = run(quorate(["status", "-o", "json"]).env("QUORATE_ENDPOINT", &endpoints));
    let members: serde_json::Value = serde_json::from_str(&status.out).expect("status answers with JSON");
    assert_eq!(status.code, Some(0), "{status:?}");
    let ids: Vec<_> = members.as_array().unwrap().iter().map(|member| member["id"].as_u64().unwrap()).collect();
    assert_eq!(ids, [1, 2, 3]);

    dev.signal(Signal::INT);
    let said = dev.end();
    assert_eq!(said.code, Some(0), "{said:?}");
    assert!(!said.err.contains("failed to transfer leadership"), "{said:?}");
    assert_eq!(members_that_logged(&said, "became leader").len(), 1, "{}", said.err);
}

#[test]
#[cfg(target_os = "linux")]
fn dev_suggests_a_private_socket_that_keeps_its_path_after_a_crash() {
    use std::os::unix::fs::MetadataExt;
    let temporary = tempfile::tempdir().unwrap();
    let base = free_block();

    let [first, second] = [&["--members=1"][..], &["--members=1", "--data-dir=data"]].map(|flags| {
        let mut dev = start(dev(temporary.path(), base).args(flags).current_dir(temporary.path()));
        let endpoint = dev.err("  export QUORATE_ENDPOINT=");
        let socket = Path::new(endpoint.strip_prefix("unix:").unwrap());
        assert!(socket.ancestors().take(2).all(|path| path.metadata().unwrap().mode().is_multiple_of(0o100)));
        assert_eq!(run(&mut quorate(["ls", "/", "--endpoint", &endpoint])).code, Some(0));
        dev.kill();
        endpoint
    });

    assert_eq!(first, second);
}

#[test]
fn dev_log_lines_identify_their_member() {
    let temporary = tempfile::tempdir().unwrap();
    let mut dev = start(dev(temporary.path(), free_block()).env("QUORATE_LOG_LEVEL", "info"));
    dev.out("ready in ");
    dev.signal(Signal::INT);
    let said = dev.end();

    for message in ["readiness", "shutting down"] {
        assert_eq!(members_that_logged(&said, message), ["\"1\"", "\"2\"", "\"3\""], "{message}: {}", said.err);
    }
    let leaders = members_that_logged(&said, "became leader");
    assert!(!leaders.is_empty() && !leaders.contains(&"null".into()), "{}", said.err);
}

/// Returns the distinct members in the log lines with this message, as JSON values.
fn members_that_logged(dev: &Finished, message: &str) -> Vec<String> {
    let lines = dev.err.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let lines = lines.filter(|line| line["message"] == message);
    let mut members: Vec<_> = lines.map(|line| line["span"]["member"].to_string()).collect();
    members.sort();
    members.dedup();
    members
}

#[test]
fn second_dev_on_the_same_ports_suggests_port_base() {
    let temporary = tempfile::tempdir().unwrap();
    let base = free_block();
    let mut first = start(&mut dev(temporary.path(), base));
    first.out("ready in ");

    let said = run(&mut dev(temporary.path(), base));

    said.refused(1, "\n  another ensemble may be running; pass --port-base to use other ports");
}

#[test]
#[ignore = "second tier: long"]
fn fencing_tokens_of_dev_do_not_go_back_with_temporary_data() {
    let temporary = tempfile::tempdir().unwrap();
    let tokens = ["3", "2", "1"].map(|members| {
        let mut dev = start(dev(temporary.path(), free_block()).args(["--members", members]));
        let mut lock = quorate(["lock", "build", "--", "sh", "-c", "echo $QUORATE_LOCK_TOKEN"]);
        let said = run(lock.env("QUORATE_ENDPOINT", dev.err("  export QUORATE_ENDPOINT=")));
        said.out.trim().parse::<u64>().unwrap()
    });

    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn dev_data_dir_has_one_directory_per_member() {
    let temporary = tempfile::tempdir().unwrap();
    let kept = tempfile::tempdir().unwrap();
    let mut command = dev(temporary.path(), free_block());
    let mut dev = start(command.args(["--members", "1", "--data-dir"]).arg(kept.path()));
    dev.out("ready in ");

    dev.signal(Signal::TERM);

    assert_eq!(dev.end().code, Some(0));
    assert!(kept.path().join("member-1").is_dir());
}

#[test]
fn dev_with_tls_keeps_its_ca_and_renews_an_expired_operator_certificate() {
    use quorate_tls::authority::{Authority, Request};

    let kept = tempfile::tempdir().unwrap();
    let authority = Authority::new("last year").unwrap();
    let request =
        Request { name: "operator".into(), hosts: Vec::new(), member: None, lasts: std::time::Duration::ZERO };
    let expired = authority.issue(&request).unwrap();
    let tls = kept.path().join("tls");
    std::fs::create_dir(&tls).unwrap();
    for (name, pem) in [
        ("authority.pem", authority.to_pem()),
        ("ca.pem", authority.certificate_pem()),
        ("operator.pem", expired.certificate_pem()),
        ("operator-key.pem", expired.key_pem()),
    ] {
        std::fs::write(tls.join(name), pem).unwrap();
    }

    let mut dev =
        start(dev(kept.path(), free_block()).args(["--tls", "--members", "1", "--data-dir"]).arg(kept.path()));

    let exported = ["QUORATE_ENDPOINT", "QUORATE_TLS_CA", "QUORATE_TLS_CERT", "QUORATE_TLS_KEY"];
    let said =
        run(quorate(["session", "list"]).envs(exported.map(|name| (name, dev.err(&format!("  export {name}="))))));
    assert_eq!(said.code, Some(0), "{}", said.err);
    assert_eq!(std::fs::read_to_string(tls.join("ca.pem")).unwrap(), authority.certificate_pem());
}

fn dev(temporary: &Path, port_base: u16) -> Command {
    let mut command = quorate(["dev", "--port-base", &port_base.to_string()]);
    command.env("TMPDIR", temporary);
    command
}

/// Reserves a `--port-base` for three members. Their seven kinds of listener are 100 ports apart.
fn free_block() -> u16 {
    free_ports(700, |base| (0..7).all(|kind| (1..=3).all(|member| is_free(base + 100 * kind + member))))
}

#[test]
fn check_reports_whether_a_member_would_start_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let check = |change: &dyn Fn(&mut Command)| {
        let mut serve = serve_alone(&data);
        change(&mut serve);
        let mut check = quorate(["check"]);
        check.args(serve.get_args());
        check.envs(serve.get_envs().filter_map(|(name, value)| Some((name, value?))));
        run(&mut check)
    };

    let well = check(&|_| {});
    assert_eq!(
        (well.code, well.out.as_str()),
        (Some(0), "the configuration is valid: the server would start\n"),
        "{well:?}"
    );
    assert!(!data.exists());
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let busy = check(&|serve| _ = serve.args(["--client-addr", &address]));
    assert!(busy.code == Some(1) && busy.err.contains(&address), "{busy:?}");
    let keyless = check(&|serve| _ = serve.args(["--tls-cert", "nowhere.pem"]));
    assert!(keyless.code != Some(0) && keyless.err.contains("--tls-key"), "{keyless:?}");

    let running = started_in(&data);
    let in_use = check(&|_| {});
    assert!(in_use.code == Some(1) && in_use.err.contains("in use by process"), "{in_use:?}");
    drop(running);
    let mut other = quorate(["check", "serve", "--id", "2", "--ensemble", "2=127.0.0.1:1", "--data-dir"]);
    other.arg(&data);
    for door in ["client", "peer", "admin"] {
        other.args([format!("--{door}-addr"), "127.0.0.1:0".into()]);
    }
    let other = run(&mut other);
    assert!(other.code == Some(1) && other.err.contains("belongs to member 1"), "{other:?}");
}

/// Starts a member, and waits until it is ready.
fn started_in(data_dir: &Path) -> Process {
    let mut member = start(&mut serve_alone(data_dir));
    initialize(&mut member);
    member
}
