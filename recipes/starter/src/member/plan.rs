//! Decides from `quorate.member.*` and the data directory whether this replica runs a member, and with which settings.

use std::{
    env,
    fmt::Display,
    fs::{self, DirBuilder},
    net::IpAddr,
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    str::FromStr,
};

use quorate_sidecar::{
    Address, MemberId, Settings, Voters,
    internal::{AvailableMemory, MemoryLimit, stored_member},
};
use serde::de::DeserializeOwned;

use crate::{
    Result,
    settings::{Dev, LocalSettings, client::Endpoints},
};

/// The only argument with which the service creates the ensemble instead of starting.
pub(super) const INIT_ARGUMENT: &str = "quorate-init";
const CLIENT_PORT: u16 = 7101;
/// By default, the member may use this fraction of the process's memory.
const MEMORY_DIVISOR: u64 = 4;

/// The member to run, if any, and where the client connects.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) settings: Option<Settings>,
    pub(super) endpoints: Endpoints,
    /// What the operator has to do if the service does not start.
    pub(super) next_step: String,
    /// Whether the data directory belongs to a member, but the settings do not list this replica.
    pub(super) is_unlisted: bool,
}

/// `scratch` is a temporary directory, if one could be created.
pub(super) fn read(local: &LocalSettings, scratch: impl FnOnce() -> Option<PathBuf>) -> Result<Plan> {
    let keys = Keys(local);
    let voters = keys.get::<Vec<String>>("ensemble")?.map(|items| parse::<Voters>("ensemble", &items.join(",")));
    let mut plan = match (local.is_dev()?, voters.transpose()?) {
        (true, Some(_)) => return Err("quorate.member.dev and quorate.member.ensemble are both set; remove one".into()),
        (true, None) => keys.for_development()?,
        (false, Some(voters)) => keys.for_production(voters, scratch)?,
        (false, None) => match keys.stored_member()? {
            Some((id, _)) => return Err(format!("{} and unset the directory", unlisted(id)).into()),
            None => Plan::default(),
        },
    };
    if let Some(settings) = &mut plan.settings {
        keys.apply_common(settings)?;
        // The keys have the names of the server's flags.
        let with_keys = |text: String| text.replace("--", "quorate.member.");
        let warnings = settings.check().map_err(|error| with_keys(format!("cannot start the member: {error}")))?;
        let warnings = warnings.iter().map(ToString::to_string).chain(settings.tls.warnings());
        for warning in warnings.filter(|_| !matches!(local.is_dev(), Ok(true))) {
            tracing::warn!("{}", with_keys(warning));
        }
    }
    Ok(plan)
}

/// Reads the keys below `quorate.member`.
struct Keys<'a>(&'a LocalSettings);

impl Keys<'_> {
    fn for_development(&self) -> Result<Plan> {
        let client = self.parse("client-addr")?.unwrap_or(Address::loopback(CLIENT_PORT));
        let endpoint = format!("http://{client}");
        if self.0.get::<Vec<String>>("quorate.endpoint")?.is_some_and(|endpoints| endpoints != [&*endpoint]) {
            return Err("quorate.member.dev and quorate.endpoint are both set; remove one".into());
        }
        if let Some(sign) = self.sign_of_production()?.filter(|_| !matches!(self.get("dev"), Ok(Some(Dev::Force)))) {
            return Err(format!(
                "quorate.member.dev coordinates only one machine, but {sign}; remove it, or set it to `force` if all \
                 replicas run on this machine"
            )
            .into());
        }
        let data_dir = self.get("data-dir")?.or_else(|| self.state_directory(client.port()));
        let data_dir = data_dir.ok_or("cannot create a data directory; set quorate.member.data-dir")?;
        let next_step = format!("to start clean, stop the services and delete {}", data_dir.display());
        let peer = self.parse("peer-addr")?.unwrap_or(Address::loopback(7201));
        let mut settings = Settings::new(MemberId(1), data_dir, [(MemberId(1), peer.clone())].into_iter().collect());
        settings.ensemble.peer_addr = peer;
        settings.listeners.client_addr = Some(client);
        settings.ensemble.is_development = true;
        tracing::warn!(
            "DEVELOPMENT MODE (quorate.member.dev): locks, leaders and jobs are coordinated only on this machine; \
             {next_step}"
        );
        let endpoints = Endpoints { own: Some(endpoint), members: Vec::new() };
        Ok(Plan { settings: Some(settings), endpoints, next_step, is_unlisted: false })
    }

    /// Creates the default data directory for development. It is outside the project, because the services of all
    /// projects take turns in running the member, and because its changes would trigger a file watcher.
    fn state_directory(&self, port: u16) -> Option<PathBuf> {
        let path = |name| self.0.variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let state = path("XDG_STATE_HOME").or_else(|| Some(path("HOME")?.join(".local/state")));
        let temporary = env::temp_dir().join(format!("quorate-{}", rustix::process::getuid().as_raw()));
        let roots = state.map(|state| state.join("quorate")).into_iter().chain([temporary]);
        let mut directories = roots.map(|root| root.join(format!("dev-{port}")));
        directories.find(|directory| DirBuilder::new().recursive(true).mode(0o700).create(directory).is_ok())
    }

    fn sign_of_production(&self) -> Result<Option<String>> {
        if self.0.has_variable("KUBERNETES_SERVICE_HOST") {
            return Ok(Some("this process runs in Kubernetes".into()));
        }
        let variable = |name| self.0.variable(name).map(str::to_owned);
        let host = variable("QUORATE_ADVERTISE").or(self.0.get("spring.cloud.zookeeper.discovery.instance-host")?);
        let host = host.or_else(|| variable("POD_IP")).or(self.0.get("server.address")?);
        let is_loopback = |host: &String| {
            let address = host.parse::<Address>().or_else(|_| address(host, 0).parse());
            address.is_ok_and(|address| address.is_loopback())
        };
        if let Some(host) = host.filter(|host| !is_loopback(host)) {
            return Ok(Some(format!("the service's address {host} is not loopback")));
        }
        // Cargo and nextest set this variable. A debugger does not, but runs the program where it was built.
        let is_deployed = !self.0.has_variable("CARGO_MANIFEST_DIR") && !is_in_target_directory();
        Ok(is_deployed.then(|| "the program runs outside of Cargo's target directory".into()))
    }

    fn for_production(&self, mut voters: Voters, scratch: impl FnOnce() -> Option<PathBuf>) -> Result<Plan> {
        let client: Option<Address> = self.parse("client-addr")?;
        let client_port = client.as_ref().map_or(CLIENT_PORT, Address::port);
        let has_tls = self.get::<PathBuf>("tls-authority")?.or(self.get("tls-cert")?).is_some();
        let scheme = if has_tls { "https" } else { "http" };
        let members = voters.iter().map(|(_, peer)| format!("{scheme}://{}", address(peer.host(), client_port)));
        let mut endpoints = Endpoints { own: None, members: members.collect() };
        let host = self.0.variable("HOSTNAME").map(str::to_owned).unwrap_or_else(kernel_host_name);
        let id = self.get("id")?.map(MemberId).or_else(|| id_of_host(&voters, &host));
        let selected = id.filter(|id| voters.get(*id).is_some());
        // If the directory of a listed replica is damaged, its member quarantines it.
        let stored = self.stored_member().or_else(|error| selected.map(|_| None).ok_or(error))?;
        let Some(id) = selected.or(stored.as_ref().map(|(id, _)| *id)) else {
            tracing::info!(
                host,
                id = id.map(|id| id.0),
                "replica is not in quorate.member.ensemble; running as a client"
            );
            return Ok(Plan { endpoints, ..Plan::default() });
        };
        let stored = stored.map(|(_, voters)| voters);
        if selected.is_none() {
            // The member still runs, to keep its vote and to learn of its removal.
            voters = stored.clone().unwrap_or_default();
        }
        let listed = voters.get(id).ok_or_else(|| unlisted(id))?.clone();
        let next_step = match stored.as_ref().map(|voters| voters.get(id)) {
            _ if selected.is_none() => unlisted(id),
            None => {
                format!(
                    "for a first installation, start all listed replicas and run this program once with the argument \
                     `{INIT_ARGUMENT}`; if the list has grown, run `quorate member add {id}={listed}`; after the loss of \
                     several disks, run `quorate check`"
                )
            }
            Some(Some(old)) if *old != listed => format!("run `quorate member move {id} {listed}`"),
            Some(_) => "start a majority of the members".into(),
        };
        let data_dir: PathBuf =
            self.get("data-dir")?.ok_or("quorate.member.data-dir is not set; set it to a persistent disk")?;
        let interface = match self.0.variable("POD_IP").and_then(|ip| ip.parse().ok()) {
            _ if listed.is_loopback() => listed.host(),
            Some(IpAddr::V6(_)) => "::",
            _ if listed.host().contains(':') => "::",
            _ => "0.0.0.0",
        };
        // A member replaces an unusable disk only if it has these addresses.
        let join = voters.iter().map(|(_, peer)| peer.clone()).collect();
        let mut settings = Settings::new(id, data_dir, voters);
        settings.ensemble.join = join;
        settings.ensemble.peer_addr = self.parse("peer-addr")?.unwrap_or(address(interface, listed.port()).parse()?);
        let client = client.unwrap_or(address(interface, client_port).parse()?);
        settings.listeners.admin_addr = None;
        if has_tls && (self.0.get::<PathBuf>("quorate.tls.cert")?.is_some() || self.get("tls-only")? == Some(true)) {
            // The socket has no TLS, so the member would not see the service's certificate.
            endpoints.own = Some(format!("https://{}", address(self.own_host(&client, &listed)?, client_port)));
        } else {
            let socket = scratch().map(|directory| directory.join("client.sock"));
            let socket = socket.filter(|path| std::os::unix::net::SocketAddr::from_pathname(path).is_ok());
            endpoints.own = socket.as_deref().map(quorate::internal::socket_endpoint);
            settings.listeners.client_socket = socket;
            settings.listeners.client_socket_mode = 0o600;
        }
        settings.listeners.client_addr = Some(client);
        Ok(Plan { settings: Some(settings), endpoints, next_step, is_unlisted: selected.is_none() })
    }

    /// A name of the member that is in its certificate. One from `tls-authority` also has names that need no DNS.
    fn own_host<'a>(&self, client: &'a Address, listed: &'a Address) -> Result<&'a str> {
        Ok(match self.get::<PathBuf>("tls-authority")? {
            None => listed.host(),
            Some(_) if client.is_unspecified() => "localhost",
            Some(_) => client.host(),
        })
    }

    fn stored_member(&self) -> Result<Option<(MemberId, Voters)>> {
        Ok(self.get::<PathBuf>("data-dir")?.map_or(Ok(None), |directory| stored_member(&directory))?)
    }

    fn apply_common(&self, settings: &mut Settings) -> Result<()> {
        let Settings { listeners, zookeeper, tls, .. } = settings;
        listeners.admin_addr = self.parse("admin-addr")?.or(listeners.admin_addr.take());
        listeners.insecure = self.get("insecure")?.unwrap_or(false);
        zookeeper.address = self.parse("zookeeper-addr")?;
        tls.authority = self.get("tls-authority")?;
        tls.certificate = self.get("tls-cert")?;
        tls.key = self.get("tls-key")?;
        tls.ca = self.get("tls-ca")?;
        tls.names = self.get("tls-names")?.unwrap_or_default();
        tls.only = self.get("tls-only")?.unwrap_or(false);
        // A subject contains commas.
        let operators: Option<String> = self.get("operators")?;
        tls.operators = operators.iter().flat_map(|list| list.split(';')).map(|one| one.trim().to_owned()).collect();
        let share =
            || AvailableMemory::detect().map(|all| MemoryLimit(all.limit.0 / MEMORY_DIVISOR).max(MemoryLimit::MIN));
        settings.memory_limit = self.parse("memory-limit")?.or_else(share).map(|limit| limit.0);
        Ok(())
    }

    fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        self.0.get(&format!("quorate.member.{key}"))
    }

    fn parse<T: FromStr<Err: Display>>(&self, key: &str) -> Result<Option<T>> {
        self.get::<String>(key)?.map(|text| parse(key, &text)).transpose()
    }
}

/// Cargo tags a target directory only if it has created it, but always has a lock file in that of the profile.
fn is_in_target_directory() -> bool {
    let Ok(program) = env::current_exe() else { return false };
    // macOS reports a symbolic link. On Linux, the path is resolved already, and a rebuild may have removed the file.
    let program = fs::canonicalize(&program).unwrap_or(program);
    program.ancestors().skip(1).any(|directory| {
        let is_tagged = fs::read_to_string(directory.join("CACHEDIR.TAG")).is_ok_and(|tag| tag.contains("by cargo"));
        is_tagged || directory.join(".cargo-lock").exists()
    })
}

fn unlisted(id: MemberId) -> String {
    format!(
        "cannot start the service: quorate.member.data-dir belongs to member {id}, but quorate.member.ensemble does not \
         list this replica; list it, and run `quorate member move {id} HOST:PORT` if its address has changed, or run \
         `quorate member remove {id}`"
    )
}

fn parse<T: FromStr<Err: Display>>(key: &str, text: &str) -> Result<T> {
    text.parse().map_err(|error| format!("invalid quorate.member.{key}: {error}").into())
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The member whose address starts with the host's name, as `orders-0.orders-members` does with `orders-0`.
fn id_of_host(voters: &Voters, host: &str) -> Option<MemberId> {
    let prefix = format!("{}.", host.to_lowercase());
    let mut matching =
        voters.iter().filter(|(_, peer)| format!("{}.", peer.host().to_lowercase()).starts_with(&prefix));
    matching.next().filter(|_| matching.next().is_none()).map(|(id, _)| id)
}

fn kernel_host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
