//! Formats `/zookeeper/config`, the node from which ZooKeeper clients read the member list.

use std::collections::BTreeMap;

use quorate_tree::MemberId;

/// Formats one line per member, with its peer and client addresses, or nothing for a single member. The second port is
/// unused, but ZooKeeper's clients require two different ports. A member without a `reported` client address keeps the
/// one in the `published` text, so that its failure triggers no watches.
pub(super) fn member_lines(
    peers: &BTreeMap<MemberId, String>,
    reported: &BTreeMap<MemberId, String>,
    published: &str,
) -> String {
    if peers.len() == 1 {
        return String::new();
    }
    let line = |(member, peer): (&MemberId, &String)| {
        let port = peer.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default();
        let server = format!("server.{member}={peer}:{}:participant", other_port(port));
        let known = published.lines().find_map(|line| line.strip_prefix(&server)?.strip_prefix(';'));
        let clients = reported.get(member).map(String::as_str).or(known).unwrap_or_default();
        if clients.is_empty() { server } else { format!("{server};{clients}") }
    };
    peers.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Returns a port that differs from `port`.
fn other_port(port: u16) -> u16 {
    port.checked_add(1).unwrap_or(port - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_line_has_two_different_ports() {
        let line = |port: u16| {
            let peers = BTreeMap::from([(MemberId(1), format!("host:{port}")), (MemberId(2), "other:1".to_owned())]);
            member_lines(&peers, &BTreeMap::new(), "").lines().next().map(str::to_owned)
        };

        assert_eq!(line(2888).unwrap(), "server.1=host:2888:2889:participant");
        assert_eq!(line(65535).unwrap(), "server.1=host:65535:65534:participant");
    }

    #[test]
    fn unreachable_member_keeps_its_published_client_address() {
        let peers = BTreeMap::from([1, 2, 3].map(|id| (MemberId(id), format!("host{id}:720{id}"))));
        let reported = |addresses: &[(u8, &str)]| {
            addresses.iter().map(|(member, address)| (MemberId(*member), (*address).to_owned())).collect()
        };

        let first = member_lines(&peers, &reported(&[(1, "zk1:2181"), (2, "")]), "");
        assert_eq!(
            first,
            "server.1=host1:7201:7202:participant;zk1:2181\n\
             server.2=host2:7202:7203:participant\n\
             server.3=host3:7203:7204:participant"
        );
        let then = member_lines(&peers, &reported(&[(2, "zk2:2181"), (3, "[::1]:2181")]), &first);
        assert_eq!(
            then,
            "server.1=host1:7201:7202:participant;zk1:2181\n\
             server.2=host2:7202:7203:participant;zk2:2181\n\
             server.3=host3:7203:7204:participant;[::1]:2181"
        );
        assert_eq!(member_lines(&peers, &reported(&[]), &then), then);
        assert_eq!(member_lines(&peers, &reported(&[(1, "")]), &then), then.replace(";zk1:2181", ""));
    }

    #[test]
    fn single_member_has_an_empty_config() {
        let peers = BTreeMap::from([(MemberId(1), "a:1".to_owned())]);

        assert_eq!(member_lines(&peers, &BTreeMap::from([(MemberId(1), "a:2181".to_owned())]), ""), "");
    }
}
