//! Decides from `quorate.member.*` whether this replica runs a member, and with which settings.

use std::{fmt::Display, net::IpAddr, path::PathBuf, str::FromStr};

use quorate_sidecar::{
    Address, Settings, Voters,
    internal::{AvailableMemory, MemoryLimit},
};
use quorate_tree::MemberId;
use serde::de::DeserializeOwned;

use crate::{
    Result,
    settings::{Dev, LocalSettings, client::Endpoints},
};

const CLIENT_PORT: u16 = 7101;
/// By default, the member may use this fraction of the process's memory.
const MEMORY_DIVISOR: u64 = 4;

/// The member to run, if any, and where the client connects.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) settings: Option<Settings>,
    pub(super) endpoints: Endpoints,
}

/// `scratch` is a temporary directory, if one could be created.
pub(super) fn read(local: &LocalSettings, scratch: impl FnOnce() -> Option<PathBuf>) -> Result<Plan> {
    let keys = Keys(local);
    let voters = keys.get::<Vec<String>>("ensemble")?.map(|items| parse::<Voters>("ensemble", &items.join(",")));
    let mut plan = match (local.is_dev()?, voters.transpose()?) {
        (true, Some(_)) => return Err("quorate.member.dev and quorate.member.ensemble are both set; remove one".into()),
        (true, None) => keys.for_development(scratch)?,
        (false, Some(voters)) => keys.for_production(voters, scratch)?,
        (false, None) => Plan::default(),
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
    fn for_development(&self, scratch: impl FnOnce() -> Option<PathBuf>) -> Result<Plan> {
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
        let data_dir = self.get("data-dir")?.or_else(|| Some(scratch()?.join("data")));
        let data_dir = data_dir.ok_or("cannot create a temporary directory; set quorate.member.data-dir")?;
        let peer = self.parse("peer-addr")?.unwrap_or(Address::loopback(7201));
        let mut settings = Settings::new(MemberId(1), data_dir, [(MemberId(1), peer.clone())].into_iter().collect());
        settings.ensemble.peer_addr = peer;
        settings.listeners.client_addr = Some(client);
        tracing::warn!(
            "DEVELOPMENT MODE (quorate.member.dev): locks, leaders and jobs are coordinated only on this machine"
        );
        Ok(Plan { settings: Some(settings), endpoints: Endpoints { own: Some(endpoint), members: Vec::new() } })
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
        Ok(host.filter(|host| !is_loopback(host)).map(|host| format!("the service's address {host} is not loopback")))
    }

    fn for_production(&self, voters: Voters, scratch: impl FnOnce() -> Option<PathBuf>) -> Result<Plan> {
        let client: Option<Address> = self.parse("client-addr")?;
        let client_port = client.as_ref().map_or(CLIENT_PORT, Address::port);
        let has_tls = self.get::<PathBuf>("tls-authority")?.or(self.get("tls-cert")?).is_some();
        let scheme = if has_tls { "https" } else { "http" };
        let members = voters.iter().map(|(_, peer)| format!("{scheme}://{}", address(peer.host(), client_port)));
        let mut endpoints = Endpoints { own: None, members: members.collect() };
        let host = self.0.variable("HOSTNAME").map(str::to_owned).unwrap_or_else(kernel_host_name);
        let id = self.get("id")?.map(MemberId).or_else(|| id_of_host(&voters, &host));
        let Some((id, listed)) = id.and_then(|id| Some((id, voters.get(id)?.clone()))) else {
            tracing::info!(
                host,
                id = id.map(|id| id.0),
                "replica is not in quorate.member.ensemble; running as a client"
            );
            return Ok(Plan { settings: None, endpoints });
        };
        let data_dir: PathBuf =
            self.get("data-dir")?.ok_or("quorate.member.data-dir is not set; set it to a persistent disk")?;
        let interface = match self.0.variable("POD_IP").and_then(|ip| ip.parse().ok()) {
            _ if listed.is_loopback() => listed.host(),
            Some(IpAddr::V6(_)) => "::",
            _ if listed.host().contains(':') => "::",
            _ => "0.0.0.0",
        };
        // A bootstrap then needs all members, so that two that have lost their disks cannot start a new ensemble.
        let join = voters.iter().map(|(_, peer)| peer.clone()).collect();
        let mut settings = Settings::new(id, data_dir, voters);
        settings.ensemble.join = join;
        settings.ensemble.peer_addr = self.parse("peer-addr")?.unwrap_or(address(interface, listed.port()).parse()?);
        settings.listeners.client_addr = Some(client.unwrap_or(address(interface, client_port).parse()?));
        settings.listeners.admin_addr = None;
        let socket = scratch().map(|directory| directory.join("client.sock"));
        let socket = socket.filter(|path| std::os::unix::net::SocketAddr::from_pathname(path).is_ok());
        endpoints.own = socket.as_deref().map(quorate::internal::socket_endpoint);
        settings.listeners.client_socket = socket;
        settings.listeners.client_socket_mode = 0o600;
        Ok(Plan { settings: Some(settings), endpoints })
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
