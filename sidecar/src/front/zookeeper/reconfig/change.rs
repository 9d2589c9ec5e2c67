//! Parses `reconfig` requests and the contents of `/zookeeper/config`.
//!
//! In a request, the election port and the part after `;` are validated but unused, because each member publishes its
//! own client address. The node's `version=` is the zxid of its update, in hexadecimal.

use std::collections::{BTreeMap, BTreeSet};

use quorate_tree::{MemberId, Zxid};
use quorate_wire::Reconfig;

use crate::config::server_line;

/// The size limit of a request's server lists, which also limits how much of them can appear in log messages.
const TEXT_BYTES_MAX: usize = 16 * 1024;

/// The peer address of each member.
pub(super) type Members = BTreeMap<MemberId, String>;

/// One `server.N=...` entry.
#[derive(Debug)]
struct Server {
    peer: String,
    /// The text after the `=`.
    text: String,
}

/// A requested membership change.
#[derive(Debug)]
pub(super) struct Change {
    named: BTreeMap<MemberId, Server>,
    /// The ids to remove. `None` replaces the whole membership with `named`.
    leaving: Option<BTreeSet<i64>>,
}

impl Change {
    /// Parses a request. The error text is only logged, because the protocol has no field for it.
    pub(super) fn parse(Reconfig { joining, leaving, new_members, .. }: &Reconfig<'_>) -> Result<Self, String> {
        let lists = [joining, leaving, new_members].map(|list| list.as_deref().unwrap_or_default().trim());
        if lists.iter().map(|list| list.len()).sum::<usize>() > TEXT_BYTES_MAX {
            return Err(format!("the server lists exceed {TEXT_BYTES_MAX} bytes; list fewer servers"));
        }
        match lists {
            ["", "", ""] => {
                Err("the request lists no servers; list joining servers, leaving servers or the new members".into())
            }
            [joining, leaving, ""] => {
                let ids = entries(leaving).map(|id| {
                    id.parse().map_err(|_| format!("invalid server id `{id}`: expected a number from 1 to 254"))
                });
                Ok(Self { named: servers(joining)?, leaving: Some(ids.collect::<Result<_, _>>()?) })
            }
            [_, _, all] => Ok(Self { named: servers(all)?, leaving: None }),
        }
    }

    /// Applies the change. As in ZooKeeper, a member that both leaves and joins stays, and unknown ids are ignored.
    pub(super) fn applied_to(&self, mut members: Members) -> Members {
        members.retain(|member, _| self.leaving.as_ref().is_some_and(|leaving| !leaving.contains(&member.0.into())));
        members.extend(self.named.iter().map(|(member, server)| (*member, server.peer.clone())));
        members
    }

    /// Predicts the text of `/zookeeper/config` for `members`, before the leader has written it.
    pub(super) fn preview(&self, published: &Published, members: &Members, version: Zxid) -> String {
        let line = |(member, peer): (&MemberId, &String)| {
            let unchanged = published.servers.get(member).filter(|server| server.peer == *peer);
            Some(format!("server.{member}={}\n", unchanged.or(self.named.get(member))?.text))
        };
        members.iter().filter_map(line).chain([format!("version={:x}", version.0)]).collect()
    }
}

/// The parsed contents of `/zookeeper/config`.
#[derive(Debug)]
pub(super) struct Published {
    servers: BTreeMap<MemberId, Server>,
    /// The configuration version, or 0 if `/zookeeper/config` is empty.
    pub(super) version: i64,
}

impl Published {
    pub(super) fn parse(data: &[u8]) -> Self {
        let text = String::from_utf8_lossy(data);
        let version = text.lines().find_map(|line| i64::from_str_radix(line.strip_prefix("version=")?, 16).ok());
        Self { servers: text.lines().filter_map(|line| server(line).ok()).collect(), version: version.unwrap_or(0) }
    }

    pub(super) fn peer(&self, member: MemberId) -> Option<&String> {
        self.servers.get(&member).map(|server| &server.peer)
    }

    /// Whether the node lists exactly these members. For a single member, the node is empty.
    pub(super) fn shows(&self, members: &Members) -> bool {
        match members.len() {
            1 => self.servers.is_empty(),
            _ => self.servers.iter().map(|(member, server)| (member, &server.peer)).eq(members),
        }
    }
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', '\n']).map(str::trim).filter(|entry| !entry.is_empty())
}

fn servers(list: &str) -> Result<BTreeMap<MemberId, Server>, String> {
    let mut servers = BTreeMap::new();
    // Skip the version line, because operators often edit the node's text and submit all of it.
    for entry in entries(list).filter(|entry| !entry.starts_with("version=")) {
        let (member, server) = server(entry)?;
        if servers.insert(member, server).is_some() {
            return Err(format!("server {member} is listed twice; list each server once"));
        }
    }
    Ok(servers)
}

fn server(entry: &str) -> Result<(MemberId, Server), String> {
    let refused = || format!("invalid entry `{entry}`: expected server.ID=HOST:PORT:PORT with an id from 1 to 254");
    let (key, text) = entry.split_once('=').ok_or_else(refused)?;
    let id = key.strip_prefix("server.").unwrap_or(key).trim().parse().map_err(|_| refused())?;
    let line = server_line::parse(text).map_err(|error| format!("server {id}: {error}"))?;
    if line.observer {
        return Err(format!(
            "server {id} is an observer, but reconfig accepts only voters; start observers with --join instead"
        ));
    }
    if line.further_addresses > 0 {
        return Err(format!("server {id} has several addresses, but only one is supported; list one address"));
    }
    Ok((MemberId(id), Server { peer: line.peer.to_string(), text: text.trim().into() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(joining: &str, leaving: &str, all: &str) -> String {
        let [joining, leaving, new_members] = [joining, leaving, all].map(|list| Some(list.into()));
        let change = Change::parse(&Reconfig { joining, leaving, new_members, current_config_id: -1 }).unwrap();
        let members = change.applied_to([(MemberId(1), "a:1".into()), (MemberId(2), "b:1".into())].into());
        members.iter().map(|(member, peer)| format!("{member}={peer}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn server_lists_are_parsed_like_zookeeper() {
        assert_eq!(after("server.3=c:1:2;2181, 4=[::1]:1:2:participant", "", ""), "1=a:1 2=b:1 3=c:1 4=[::1]:1");
        assert_eq!(after("", "2, 999", ""), "1=a:1");
        assert_eq!(after("2=moved:1:2", "2", ""), "1=a:1 2=moved:1");
        assert_eq!(after("ignored", "2", "server.2=b:1:2\r\nserver.3=c:1:2\nversion=1f"), "2=b:1 3=c:1");
    }
}
