//! The keys of a zoo.cfg that describe the members: server lines, `myid` and the client port.

use std::{collections::BTreeMap, path::Path};

use quorate_common::text;
use quorate_sidecar::{
    Address, Voters,
    internal::server_line::{self, ServerLine},
};
use quorate_tree::MemberId;

use super::{File, Layer, Problem, Property, ZooCfgError, at, is_server, text_of};

/// The peer port of a standalone server, for which zoo.cfg has no key.
const ALONE_PEER_PORT: u16 = 7201;

/// A port, and its host if the file names one.
type ClientPort = (Option<String>, u16);
type Servers = BTreeMap<u8, ServerLine>;

impl File {
    /// The server lines, of this file or of the dynamic one.
    pub(super) fn servers(&mut self, notes: &mut Vec<String>) -> Result<Servers, ZooCfgError> {
        let (path, keys) = match &mut self.dynamic {
            Some((path, keys)) => (path.clone(), keys),
            None => (self.path.clone(), &mut self.left),
        };
        let lines: Vec<Property> = keys.values().filter(|property| is_server(&property.key)).cloned().collect();
        keys.retain(|key, _| !is_server(key));

        let mut servers = Servers::new();
        for Property { key, value, line } in lines {
            let refuse = |problem| ZooCfgError::new(&path, line, problem);
            let number = key["server.".len()..].parse().ok().filter(|id| (1..=254).contains(id));
            let id: u8 = number.ok_or_else(|| refuse(Problem::ServerId { key: key.clone() }))?;
            let server =
                server_line::parse(&value).map_err(|source| refuse(Problem::Server { key: key.clone(), source }))?;
            if server.further_addresses > 0 {
                notes.push(format!("{key}: only the first address is used, because a member has one peer address"));
            }
            let address = server.peer.clone();
            if let Some((one, _)) = servers.iter().find(|(_, other): &(_, &ServerLine)| other.peer == address) {
                return Err(refuse(Problem::SharedAddress { one: *one, other: id, address }));
            }
            // Two keys can name the same id, such as `server.1` and `server.01`.
            if servers.insert(id, server).is_some() {
                return Err(refuse(Problem::ServerId { key }));
            }
        }
        if servers.is_empty() {
            // These keys ask for a replicated ensemble. Without server lines, each server would bootstrap its own.
            let is_false = |property: &Property| property.value.eq_ignore_ascii_case("false");
            if self.dynamic.is_some() || self.left.get("standaloneEnabled").is_some_and(is_false) {
                let key = if self.dynamic.is_some() { "dynamicConfigFile" } else { "standaloneEnabled=false" };
                return Err(ZooCfgError::new(&path, None, Problem::NoServers { key }));
            }
        }
        if !servers.is_empty() && servers.values().all(|server| server.observer) {
            return Err(ZooCfgError::new(&path, None, Problem::OnlyObservers));
        }
        Ok(servers)
    }

    /// Determines this member's id.
    pub(super) fn id(&self, above: &Layer, servers: &Servers, myid: Option<&Path>) -> Result<u8, ZooCfgError> {
        let id = match (above.id, myid) {
            (Some(id), _) => id,
            (None, _) if servers.is_empty() && above.ensemble.is_none() => return Ok(1),
            (None, None) => return Err(self.refuse(None, Problem::NoDataDir)),
            (None, Some(myid)) => {
                let unreadable = |source| Problem::NoMyId { myid: myid.into(), servers: list(servers), source };
                let text = text::read(myid).map_err(|source| self.refuse(None, unreadable(source)))?;
                let text = text.trim();
                let id = text.parse().ok().filter(|id| (1..=254).contains(id));
                id.ok_or_else(|| self.refuse(None, Problem::BadMyId { myid: myid.into(), text: text.into() }))?
            }
        };
        if above.ensemble.is_none() && !servers.is_empty() {
            match servers.get(&id) {
                None => return Err(self.refuse(None, Problem::NotInList { id, servers: list(servers) })),
                Some(server) if server.observer => return Err(self.refuse(None, Problem::Observer { id })),
                Some(_) => {}
            }
        }
        Ok(id)
    }

    /// The ZooKeeper client port, from `clientPort` or from this server's line.
    pub(super) fn client_port(&mut self, id: u8, servers: &Servers) -> Result<Option<ClientPort>, ZooCfgError> {
        let port_line = self.left.get("clientPort").map(|property| property.line);
        // In ZooKeeper, 0 means unset.
        let port = self.port("clientPort")?;
        let host = self.left.remove("clientPortAddress").map(|mut host| {
            // Java resolves an empty host name to loopback.
            if host.value.is_empty() {
                host.value = Address::loopback(0).host().into();
            }
            host
        });
        if let (Some(Property { line, .. }), None) = (&host, port) {
            return Err(self.refuse(*line, Problem::ClientPortMissing));
        }
        let of_key = match (port, &host) {
            (None, _) => None,
            (Some(port), None) => Some((None, port)),
            (Some(port), Some(Property { key, value, line })) => {
                let bare = value.trim_start_matches('[').trim_end_matches(']');
                let wanted = "a host name or an IP address";
                let bad = || Problem::Value { key: key.clone(), value: value.clone(), wanted };
                let address = text_of(bare, port).parse::<Address>().map_err(|_| self.refuse(*line, bad()))?;
                Some((Some(address.host().to_owned()), port))
            }
        };
        let of_line =
            servers.get(&id).and_then(|server| server.client.clone()).map(|client| (client.host, client.port));
        let (host, port) = match (of_key, of_line) {
            (None, None) => return Ok(None),
            (Some(client), None) | (None, Some(client)) => client,
            (Some(key), Some(line)) => {
                let hosts_agree = is_everywhere(&key.0) || key.0 == line.0;
                if key.1 != line.1 || !hosts_agree {
                    let text = |(host, port): &ClientPort| match host {
                        None => port.to_string(),
                        Some(host) => text_of(host, *port),
                    };
                    let problem = Problem::ClientPort { port: text(&key), id, line: text(&line) };
                    return Err(self.refuse(port_line, problem));
                }
                line
            }
        };
        Ok(Some((host, port)))
    }
}

/// A client port without a host listens on all interfaces only if it `may_be_exposed`.
pub(super) fn client_addr((host, port): ClientPort, may_be_exposed: bool, notes: &mut Vec<String>) -> Address {
    match host {
        Some(host) => at(&host, port),
        None if may_be_exposed => at("0.0.0.0", port),
        None => {
            notes.push(format!(
                "client port {port} listens on loopback only; enable TLS or pass --insecure to accept other hosts"
            ));
            Address::loopback(port)
        }
    }
}

/// Returns the voters and this member's peer listen address.
pub(super) fn ensemble(
    id: u8,
    servers: &Servers,
    everywhere: bool,
    above: &Layer,
    notes: &mut Vec<String>,
) -> (Option<Voters>, Option<Address>) {
    let Some(this) = servers.get(&id) else {
        let alone = above.peer_addr.clone().unwrap_or(Address::loopback(ALONE_PEER_PORT));
        notes.push(format!("no server lines: running as a single-member ensemble with peer address {alone}"));
        return (Some([(MemberId(id), alone)].into_iter().collect()), None);
    };
    let (observers, voters): (Vec<_>, Vec<_>) = servers.iter().partition(|(_, server)| server.observer);
    if !observers.is_empty() {
        let keys: Vec<_> = observers.iter().map(|(id, _)| format!("server.{id}")).collect();
        notes.push(format!("ignored {}: observers are not listed as members; start them with --join", keys.join(", ")));
    }
    let voters = voters.into_iter().map(|(id, server)| (MemberId(*id), server.peer.clone())).collect();
    let listens = if everywhere { at("0.0.0.0", this.peer.port()) } else { this.peer.clone() };
    (Some(voters), Some(listens))
}

fn is_everywhere(host: &Option<String>) -> bool {
    host.as_ref().is_none_or(|host| at(host, 1).is_unspecified())
}

fn list(servers: &Servers) -> String {
    let lines: Vec<_> = servers.iter().map(|(id, server)| format!("{id}={}", server.peer)).collect();
    lines.join(",")
}
