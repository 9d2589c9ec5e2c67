//! Formats, parses and compares member lists, without resolving host names.
//!
//! A member's entry for itself may be unusable from other hosts, because ZooKeeper configurations often have `0.0.0.0`
//! or `localhost` there. In that case the address in the other members' lists counts.

use std::{collections::BTreeMap, net::IpAddr};

use quorate_tree::MemberId;

/// Members and their addresses, `HOST:PORT`.
pub(crate) type Addresses = BTreeMap<MemberId, String>;

/// Formats a member list canonically, so that equal lists have equal text.
pub(crate) fn text(members: &Addresses) -> String {
    let members: Vec<String> = members.iter().map(|(member, address)| format!("{member}={address}")).collect();
    members.join(",")
}

/// Parses the output of [`text`]. Returns `None` if it is malformed.
pub(crate) fn parse(text: &str) -> Option<Addresses> {
    let member = |item: &str| {
        let (member, address) = item.split_once('=')?;
        Some((MemberId(member.parse().ok()?), address.to_owned()))
    };
    text.split(',').map(member).collect()
}

/// Whether two members' lists name the same members. Each may list itself with a wildcard or loopback address.
pub(crate) fn agree((one, ones): (MemberId, &Addresses), (other, others): (MemberId, &Addresses)) -> bool {
    let same = |(member, address): (&MemberId, &String)| {
        let Some(theirs) = others.get(member) else { return false };
        is_same(address, theirs)
            || *member == one && is_placeholder_for(address, theirs)
            || *member == other && is_placeholder_for(theirs, address)
    };
    ones.len() == others.len() && ones.iter().all(same)
}

/// Whether the list with which a disk joined may name the same members as the currently configured list.
pub(crate) fn still_matches(accepted: &Addresses, today: &Addresses) -> bool {
    let same = |(member, address): (&MemberId, &String)| today.get(member).is_some_and(|now| may_match(address, now));
    accepted.len() == today.len() && accepted.iter().all(same)
}

/// Whether two addresses may denote the same member. A wildcard or loopback address matches any host with its port.
pub(crate) fn may_match(one: &str, other: &str) -> bool {
    is_same(one, other) || is_placeholder_for(one, other) || is_placeholder_for(other, one)
}

/// Compares addresses case-insensitively, as DNS does.
fn is_same(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other)
}

/// Whether `address` is a wildcard or loopback address with the same port as `found`.
fn is_placeholder_for(address: &str, found: &str) -> bool {
    let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
    is_unroutable(address) && port(address) == port(found)
}

/// Whether an address is a wildcard, such as `0.0.0.0`.
pub(crate) fn is_wildcard(address: &str) -> bool {
    address.parse::<std::net::SocketAddr>().is_ok_and(|address| address.ip().to_canonical().is_unspecified())
}

/// Whether an address is a wildcard or loopback address, which does not identify a host.
pub(crate) fn is_unroutable(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_unspecified() || ip.to_canonical().is_loopback(),
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Addresses {
        parse(text).unwrap()
    }

    #[track_caller]
    fn check(of_one: &str, of_two: &str, expected: bool) {
        let of_one = list(of_one);
        let of_two = list(of_two);

        assert_eq!(agree((MemberId(1), &of_one), (MemberId(2), &of_two)), expected);
        assert_eq!(agree((MemberId(2), &of_two), (MemberId(1), &of_one)), expected);
    }

    #[test]
    fn member_may_list_only_itself_with_an_unroutable_address() {
        let named = "1=zk1:1,2=zk2:1,3=zk3:1";
        check(named, named, true);
        for own in ["0.0.0.0", "[::]", "localhost", "127.0.0.1", "ZK1"] {
            check(&format!("1={own}:1,2=zk2:1,3=zk3:1"), named, true);
        }
        check("1=0.0.0.0:1,2=zk2:1,3=zk3:1", "1=zk1:1,2=0.0.0.0:1,3=zk3:1", true);
        // Mismatches: another port, a wildcard for another member, another host, and other members.
        check("1=0.0.0.0:2,2=zk2:1,3=zk3:1", named, false);
        check("1=zk1:1,2=0.0.0.0:1,3=zk3:1", named, false);
        check("1=zk1:1,2=zk2:1,3=0.0.0.0:1", named, false);
        check("1=zk4:1,2=zk2:1,3=zk3:1", named, false);
        check("1=zk1:1,2=zk2:1", named, false);
        check("1=zk1:1,2=zk2:1,4=zk3:1", named, false);
    }

    #[test]
    fn saved_list_matches_after_a_wildcard_is_replaced_by_a_host() {
        let written = list("1=0.0.0.0:1,2=ZK2:1");

        assert!(still_matches(&written, &written) && still_matches(&written, &list("1=zk1:1,2=zk2:1")));
        for other in ["1=zk1:2,2=zk2:1", "1=zk1:1,2=zk3:1", "1=zk1:1", "1=zk1:1,2=zk2:1,3=zk3:1"] {
            assert!(!still_matches(&written, &list(other)), "{other}");
        }
    }

    #[test]
    fn member_list_round_trips_and_malformed_text_is_rejected() {
        let members = list("1=[::1]:7201,2=b:7201");

        assert_eq!(text(&members), "1=[::1]:7201,2=b:7201");
        for no_list in ["", "1", "x=a:1", "300=a:1"] {
            assert_eq!(parse(no_list), None, "{no_list}");
        }
    }
}
