//! `quorate dev`: runs a development ensemble in this process.

use std::{
    fs::{self, Permissions},
    os::unix::{
        fs::PermissionsExt,
        net::{SocketAddr, UnixStream},
    },
    path::{Path, PathBuf},
    process::ExitCode,
    time::Instant,
};

use clap::{Args, value_parser};
use futures_util::future;
use quorate_reports::shell_word;
use quorate_sidecar::{
    Address, BindError, Feed, Running, ServerError, Settings, Tls,
    internal::{AvailableMemory, MemoryLimit, limits},
    raise_open_files,
};
use quorate_tree::MemberId;
use tempfile::TempDir;
use tokio::select;
use tracing::{Instrument, Span};

use super::{demo, serve, tls};
use crate::{
    exit::{Exit, Failure},
    output::{self, Lines},
    server_settings::typed,
    signals::Stop,
    telemetry,
};

/// Offsets of a member's ports from the base port plus its id.
const PEER_OFFSET: u16 = 100;
const ADMIN_OFFSET: u16 = 200;
const ZOOKEEPER_OFFSET: u16 = 300;
const FEED_OFFSET: u16 = 400;
const HTTP_OFFSET: u16 = 500;
const DNS_OFFSET: u16 = 600;
/// The highest offset: the ZooKeeper port of the last member.
const BLOCK: u16 = 300 + limits::VOTERS_MAX as u16;
const SOCKET_NAME: &str = "client.sock";

/// Start a local development ensemble; it listens on loopback only, and keeps no data without --data-dir
#[derive(Args, Debug)]
pub(crate) struct Dev {
    /// Number of members
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u8).range(1..=limits::VOTERS_MAX as i64))]
    members: u8,

    /// Number of observers (non-voting replicas), numbered after the members. With observers, server i replicates to
    /// them on port base+400+i
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = value_parser!(u8).range(..=90))]
    observers: u8,

    /// Base port. Member i listens on base+i for gRPC clients, base+100+i for peers, base+200+i for the admin API,
    /// base+300+i for ZooKeeper clients and, if those ports are free, base+500+i for the HTTP API and base+600+i for DNS
    #[arg(long, value_name = "PORT", default_value_t = 7100, value_parser = value_parser!(u16).range(1..=i64::from(u16::MAX - BLOCK)))]
    port_base: u16,

    /// Unix socket of member 1, whose clients have crash detection [default: in a private temporary directory, or none
    /// with --tls]
    #[arg(long, value_name = "PATH", conflicts_with = "tls")]
    client_socket: Option<PathBuf>,

    /// Keep the data in this directory, with one subdirectory per member
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Memory for all servers together, in bytes or with a unit, as in 2GiB [default: the cgroup's limit, or the
    /// machine's memory]
    #[arg(long, env = "QUORATE_MEMORY_LIMIT", value_parser = typed::<MemoryLimit>(), value_name = "SIZE")]
    memory_limit: Option<MemoryLimit>,

    /// Generate certificates and accept only TLS connections
    #[arg(long)]
    tls: bool,

    /// Also run a few example services, locks, jobs and settings, to explore in the console
    #[arg(long, conflicts_with = "data_dir")]
    demo: bool,

    /// Log level, or filters such as `info,quorate_sidecar=debug`; RUST_LOG is also read
    #[arg(long, env = "QUORATE_LOG_LEVEL", value_parser = typed::<String>(), value_name = "FILTER")]
    log_level: Option<String>,
}

impl Dev {
    pub(crate) async fn run(self) -> Result<ExitCode, Failure> {
        // Keep logs, and the demo's deliberate failures, from scrolling the table of addresses away.
        let quiet = if self.demo { "warn,quorate_recipes=off" } else { "warn" };
        let options = telemetry::Options {
            log_level: self.log_level.clone().or_else(telemetry::log_level_of_env).unwrap_or_else(|| quiet.into()),
            log_format: telemetry::LogFormat::Auto,
            otlp_endpoint: telemetry::otlp_endpoint_of_env(),
        };
        let telemetry = telemetry::init(&options).map_err(|error| Failure::new(Exit::Usage, error))?;
        raise_open_files();
        let outcome = self.serve().await;
        telemetry.shutdown(outcome.is_ok()).await;
        outcome
    }

    async fn serve(self) -> Result<ExitCode, Failure> {
        let began = Instant::now();
        if self.observers > 0
            && self.port_base.checked_add(FEED_OFFSET + u16::from(self.members + self.observers)).is_none()
        {
            return Err(Failure::new(
                Exit::Usage,
                format_args!(
                    "cannot start the observers: with --port-base {}, their ports would exceed 65535; \
                     choose a lower value",
                    self.port_base
                ),
            ));
        }
        let memory_limit = self.memory_per_server()?;
        let mut stop = Stop::listen()?;
        let temporary = self.data_dir.is_none().then(temporary_dir).transpose()?;
        let root = self.data_dir.as_deref().or(temporary.as_ref().map(TempDir::path)).expect("one of them is set");
        let pki = self.tls.then(|| Pki::new(root)).transpose()?;
        let tls = pki.as_ref().map(Pki::of_members).unwrap_or_default();
        let mut configs: Vec<_> =
            (1..=self.members + self.observers).map(|number| self.settings(number, root, &tls, memory_limit)).collect();
        let socket_dir = if self.tls || self.client_socket.is_some() { None } else { self.socket_dir() };
        configs[0].listeners.client_socket = self.client_socket.clone();
        if let Some(dir) = &socket_dir {
            configs[0].listeners.client_socket = Some(dir.path().join(SOCKET_NAME));
            configs[0].listeners.client_socket_mode = 0o600;
        }

        let kept = if self.data_dir.is_some() { "data is kept" } else { "data is temporary" };
        output::message(format_args!(
            "quorate {} dev mode: {kept}, loopback only, {}",
            telemetry::VERSION,
            if self.tls { "TLS" } else { "no TLS" }
        ));
        let mut members = Vec::new();
        for (config, number) in configs.iter().zip(1..) {
            let number = MemberId(number);
            select! {
                biased;
                () = stop.requested() => return Ok(ExitCode::SUCCESS),
                built = quorate_gateway::start(config.clone(), self.gateway(number.0)).instrument(of_member(number)) => {
                    members.push((number, built.map_err(|error| not_started(&error))?));
                }
            }
        }
        // This changes nothing if the data was kept.
        stop.or(async { members[0].1.initialize().await.map_err(|error| not_started(&error)) }).await?;
        output::line(table(&configs, self.scheme()))?;
        select! {
            biased;
            () = stop.requested() => {}
            error = first_failure(&members) => return Err(serve::fatal(&error)),
            said = print_when_ready(&members, &configs, self.scheme(), pki.as_ref(), began) => said?,
            failure = self.run_demo(&members[0].1, &configs[0], pki.as_ref()), if self.demo => return Err(failure),
        }
        stop.end(async {
            // All members shut down together, so there is no leadership transfer.
            let ends = members.into_iter().map(|(id, member)| member.shutdown_with_all().instrument(of_member(id)));
            future::join_all(ends).await;
        })
        .await;
        Ok(ExitCode::SUCCESS)
    }

    async fn run_demo(&self, member: &Running, settings: &Settings, pki: Option<&Pki>) -> Failure {
        member.ready().await;
        let mut tls = quorate::Tls::new();
        if let Some(pki) = pki {
            tls = tls.ca(&pki.ca).certificate(&pki.certificate, &pki.key);
        }
        demo::run(url(self.scheme(), settings.listeners.client_addr.as_ref()), tls).await
    }

    /// A directory for the default socket that only this user can enter. The default must not prevent a start, so it
    /// avoids --data-dir, whose file system may not support sockets.
    fn socket_dir(&self) -> Option<TempDir> {
        // The name stays the same, so that clients find the ensemble again after a restart.
        let name = format!("quorate-dev-{}-{}", rustix::process::getuid().as_raw(), self.port_base);
        let previous = std::env::temp_dir().join(&name);
        if UnixStream::connect(previous.join(SOCKET_NAME)).is_err() {
            // A killed process leaves it behind. If it cannot be removed, creating it fails below.
            _ = fs::remove_dir_all(previous);
        }
        let private = Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new().prefix(&name).rand_bytes(0).permissions(private).tempdir().ok()?;
        SocketAddr::from_pathname(dir.path().join(SOCKET_NAME)).is_ok().then_some(dir)
    }

    fn scheme(&self) -> &'static str {
        if self.tls { "https" } else { "http" }
    }

    fn memory_per_server(&self) -> Result<Option<u64>, Failure> {
        let servers = u64::from(self.members + self.observers);
        match self.memory_limit.map(|total| MemoryLimit(total.0 / servers)) {
            Some(share) if share < MemoryLimit::MIN => {
                let cause = format!("--memory-limit leaves only {share} for each of {servers} servers");
                Err(Failure::new(Exit::Usage, cause).next(format!("allow at least {} per server", MemoryLimit::MIN)))
            }
            Some(share) => Ok(Some(share.0)),
            None => Ok(AvailableMemory::detect().map(|total| (total.limit.0 / servers).max(MemoryLimit::MIN.0))),
        }
    }

    /// The settings of member or observer `number`.
    fn settings(&self, number: u8, root: &Path, tls: &Tls, memory_limit: Option<u64>) -> Settings {
        let at = |offset, number: u8| Address::loopback(self.port_base + offset + u16::from(number));
        let mut settings = if number > self.members {
            let mut settings = Settings::observer(root.join(format!("observer-{number}")));
            settings.ensemble.join = (1..=self.members).map(|id| at(FEED_OFFSET, id)).collect();
            settings
        } else {
            let voters = (1..=self.members).map(|id| (MemberId(id), at(PEER_OFFSET, id))).collect();
            Settings::new(MemberId(number), root.join(format!("member-{number}")), voters)
        };
        settings.listeners.client_addr = Some(at(0, number));
        settings.listeners.admin_addr = Some(at(ADMIN_OFFSET, number));
        settings.listeners.http_addr = Some(Address::loopback(self.free_port(HTTP_OFFSET, number)));
        settings.zookeeper.address = Some(at(ZOOKEEPER_OFFSET, number));
        settings.ensemble.peer_addr = at(PEER_OFFSET, number);
        settings.ensemble.feed = (self.observers > 0).then(|| Feed::new(at(FEED_OFFSET, number)));
        settings.ensemble.is_development = true;
        settings.tls = tls.clone();
        settings.memory_limit = memory_limit;
        settings
    }

    /// The settings of the gateway of member or observer `number`.
    fn gateway(&self, number: u8) -> quorate_gateway::Settings {
        let mut settings = quorate_gateway::Settings::default();
        settings.dns.addr = Some(Address::loopback(self.free_port(DNS_OFFSET, number)));
        settings
    }

    /// The port at `offset`, or 0 for any port if it is taken: scripts that choose a --port-base may not know of it.
    fn free_port(&self, offset: u16, number: u8) -> u16 {
        let port = self.port_base.checked_add(offset + u16::from(number));
        let is_free =
            |address| std::net::TcpListener::bind(address).is_ok() && std::net::UdpSocket::bind(address).is_ok();
        port.filter(|port| is_free((std::net::Ipv4Addr::LOCALHOST, *port))).unwrap_or(0)
    }
}

/// The certificates of a TLS ensemble: a CA and an operator certificate.
struct Pki {
    authority: PathBuf,
    ca: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

impl Pki {
    /// Generates the certificates, unless an earlier run did.
    fn new(root: &Path) -> Result<Self, Failure> {
        // Another terminal may be in another directory.
        let root = &std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
        let file = |name| root.join("tls").join(name);
        let pki = Self {
            authority: file("authority.pem"),
            ca: file("ca.pem"),
            certificate: file("operator.pem"),
            key: file("operator-key.pem"),
        };
        let dir = root.join("tls");
        // The steps of `quorate tls` name flags that this command does not have.
        tls::make(&dir).map_err(|failure| {
            failure.next(format!("check the permissions of {}, or move it away to create a new CA", dir.display()))
        })?;
        Ok(pki)
    }

    fn of_members(&self) -> Tls {
        let mut tls = Tls::default();
        tls.authority = Some(self.authority.clone());
        tls.only = true;
        tls
    }

    fn exports(&self) -> Vec<String> {
        let files = [("CA", &self.ca), ("CERT", &self.certificate), ("KEY", &self.key)];
        files
            .map(|(what, path)| format!("  export QUORATE_TLS_{what}={}", tls::quoted(&path.display().to_string())))
            .into()
    }
}

fn temporary_dir() -> Result<TempDir, Failure> {
    tempfile::Builder::new().prefix("quorate-dev-").tempdir().map_err(|error| {
        Failure::new(
            Exit::Refused,
            format_args!("cannot create a temporary data directory in {}: {error}", std::env::temp_dir().display()),
        )
        .next("set TMPDIR to a writable directory, or pass --data-dir")
    })
}

/// A span that labels each log line with its member, because all members share one output. It passes every filter.
fn of_member(member: MemberId) -> Span {
    tracing::error_span!(target: telemetry::TARGET, "dev", %member)
}

fn table(configs: &[Settings], scheme: &str) -> Lines {
    let rows = configs.iter().map(|config| {
        let Settings { id, listeners, ensemble, zookeeper, .. } = config;
        [
            if config.is_observer() { "observer".into() } else { id.to_string() },
            url(scheme, listeners.client_addr.as_ref()),
            if config.is_observer() { "-".into() } else { ensemble.peer_addr.to_string() },
            url(scheme, listeners.admin_addr.as_ref()),
            zookeeper.address.as_ref().map(Address::to_string).unwrap_or_default(),
        ]
    });
    let titles = ["MEMBER", "CLIENT (gRPC)", "PEER", "ADMIN (HTTP)", "ZOOKEEPER"];
    output::table(titles, [true, false, false, false, false], rows.collect())
}

fn url(scheme: &str, address: Option<&Address>) -> String {
    address.map(|address| format!("{scheme}://{address}")).unwrap_or_default()
}

async fn print_when_ready(
    members: &[(MemberId, Running)],
    configs: &[Settings],
    scheme: &str,
    pki: Option<&Pki>,
    began: Instant,
) -> Result<(), Failure> {
    future::join_all(members.iter().map(|(_, member)| member.ready())).await;
    output::line(format!("ready in {} ms", began.elapsed().as_millis()))?;
    let endpoints: Vec<_> = configs.iter().map(|config| url(scheme, config.listeners.client_addr.as_ref())).collect();
    let tcp = endpoints.join(",");
    // Another terminal may be in another directory.
    let socket = configs[0].listeners.client_socket.as_ref().and_then(|path| std::path::absolute(path).ok());
    let socket = socket.map(|path| quorate::internal::socket_endpoint(&path));
    // Only Linux has crash detection.
    let suggested = socket.as_ref().filter(|_| cfg!(target_os = "linux")).unwrap_or(&tcp);
    output::message("");
    output::message(format_args!("  export QUORATE_ENDPOINT={}", shell_word(suggested)));
    if let Some(pki) = pki {
        pki.exports().iter().for_each(output::message);
    }
    output::message("  quorate status  |  quorate tree /  |  quorate lock build -- make");
    output::message("");
    if let Some(socket) = socket {
        output::message(format_args!("  Socket:   {socket} (with crash detection)"));
    }
    output::message(format_args!("  TCP:      {tcp}"));
    for (name, address) in members[0].1.gateway_listeners() {
        if name == "http" {
            output::message(format_args!("  Console:  {scheme}://{address}/"));
            output::message(format_args!("  HTTP API: {scheme}://{address}/api/v1/services"));
        } else if name == "dns" {
            output::message(format_args!("  DNS:      {address}"));
        }
    }
    output::message("");
    output::message("Press Ctrl-C to shut down all members, or twice to exit immediately.");
    future::pending().await
}

async fn first_failure(members: &[(MemberId, Running)]) -> ServerError {
    let failures = members.iter().map(|(_, member)| Box::pin(member.fatal_error()));
    future::select_all(failures).await.0
}

fn not_started(error: &ServerError) -> Failure {
    match error {
        ServerError::Bind(BindError::InUse { .. }) => Failure::new(Exit::Refused, error)
            .next("another ensemble may be running; pass --port-base to use other ports"),
        _ => serve::not_started(error),
    }
}
