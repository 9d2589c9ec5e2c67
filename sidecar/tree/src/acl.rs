//! Access control lists: validation and permission checks.

use std::borrow::Cow;
use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::LazyLock;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use sha1_smol::Sha1;

use crate::{
    Limits, Refusal,
    levels::{ACCESS_LEVEL, CERTIFICATE_LEVEL},
};

/// One entry of an ACL, which grants permissions to an identity.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Acl {
    /// The granted permissions.
    pub permissions: Permissions,
    /// The identity that they are granted to.
    pub identity: Identity,
}

/// A client identity: an authentication scheme, and an id within that scheme.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Identity {
    /// One of `world`, `digest`, `ip`, `x509`, `spiffe`, `token`, `jwt` and `super`.
    pub scheme: String,
    /// `anyone` for world, `user:base64(sha1(user:password))` for digest.
    pub id: String,
}

/// The ACL of most nodes.
pub(crate) static OPEN: LazyLock<[Acl; 1]> = LazyLock::new(|| [Acl::open()]);

/// The scheme of IP addresses, which are matched by network prefix.
const IP: &str = "ip";

/// A set of permissions, with the same bit values as in ZooKeeper.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Permissions(pub u32);

impl Permissions {
    /// Read data, stat and children.
    pub const READ: Self = Self(1);
    /// Set the data.
    pub const WRITE: Self = Self(2);
    /// Create a child.
    pub const CREATE: Self = Self(4);
    /// Delete a child.
    pub const DELETE: Self = Self(8);
    /// Set the ACL.
    pub const ADMIN: Self = Self(16);
    /// All five permissions.
    pub const ALL: Self = Self(31);

    /// Whether any of `wanted` is in this set.
    #[must_use]
    pub fn any_of(self, wanted: Self) -> bool {
        self.0 & wanted.0 != 0
    }

    /// The permissions that are in either set.
    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl Identity {
    /// Returns the identity that bypasses all ACLs and the access policy.
    #[must_use]
    pub fn superuser() -> Self {
        Self { scheme: "super".into(), id: String::new() }
    }

    /// Returns `world:anyone`, which matches every client.
    #[must_use]
    pub fn anyone() -> Self {
        Self { scheme: "world".into(), id: "anyone".into() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.scheme.len() + self.id.len()
    }

    /// Whether the identity was verified. A `digest` identity is not, because anyone can invent a user and password.
    pub(crate) fn is_verified(&self) -> bool {
        is_authenticated(self) && self.scheme != "digest"
    }

    /// Whether the identity is a loopback address.
    pub(crate) fn is_local(&self) -> bool {
        self.scheme == IP && self.id.parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }
}

impl Acl {
    /// Returns the entry that grants all permissions to everyone.
    #[must_use]
    pub fn open() -> Self {
        Self { permissions: Permissions::ALL, identity: Identity::anyone() }
    }
}

/// Returns the most trustworthy identity; `digest` ranks last, because any client can invent a user. The password hash
/// is omitted. So is the user of a credential without a colon, which is the whole credential and may be a password.
///
/// The state machine compares the authors of history records with this name, so changing it needs a feature level.
#[must_use]
pub fn caller_name(identities: &[Identity]) -> Option<String> {
    let mut names = identities.iter().filter(|identity| !matches!(identity.scheme.as_str(), "ip" | "super"));
    let operator = identities.iter().skip_while(|identity| identity.scheme != "super").nth(1);
    let identity = operator.or_else(|| names.clone().find(|name| name.scheme != "digest")).or_else(|| names.next())?;
    let has_password = |(user, hash): &(&str, &str)| STANDARD.encode(Sha1::from(user).digest().bytes()) != *hash;
    let id = match identity.scheme.as_str() {
        "digest" => identity.id.split_once(':').filter(has_password).map_or("", |(user, _)| user),
        _ => &identity.id,
    };
    Some(format!("{}:{id}", identity.scheme))
}

/// Whether one of `identities` has any of the `wanted` permissions.
#[must_use]
pub fn allows(list: &[Acl], wanted: Permissions, identities: &[Identity]) -> bool {
    if identities.iter().any(|identity| identity.scheme == "super") {
        return true;
    }
    let mut granting = list.iter().filter(|entry| entry.permissions.any_of(wanted)).map(|entry| &entry.identity);
    if !is_costly(list, identities) {
        return granting.any(|named| names_one_of(named, identities));
    }
    // Clients choose both lists, so a quadratic comparison would let them stall every replica.
    let addresses: Vec<IpAddr> = addresses(identities).collect();
    let others: HashSet<&Identity> = identities.iter().filter(|identity| identity.scheme != IP).collect();
    granting.any(|named| match named.scheme.as_str() {
        IP => Network::parse(&named.id).is_some_and(|network| addresses.iter().any(|one| network.contains(*one))),
        _ => is_anyone(named) || others.contains(named),
    })
}

/// Whether checking this ACL against these identities is expensive enough to optimize or cache.
pub(crate) fn is_costly(list: &[Acl], identities: &[Identity]) -> bool {
    list.len() * identities.len().max(1) > 64
}

/// Like [`allows`], but returns `NoAuth` instead of `false`.
pub(crate) fn check(list: &[Acl], wanted: Permissions, identities: &[Identity]) -> Result<(), Refusal> {
    if allows(list, wanted, identities) { Ok(()) } else { Err(Refusal::NoAuth) }
}

fn names_one_of(named: &Identity, identities: &[Identity]) -> bool {
    match named.scheme.as_str() {
        IP => Network::parse(&named.id).is_some_and(|network| addresses(identities).any(|one| network.contains(one))),
        _ => is_anyone(named) || identities.contains(named),
    }
}

fn is_anyone(named: &Identity) -> bool {
    named.scheme == "world" && named.id == "anyone"
}

fn addresses(identities: &[Identity]) -> impl Iterator<Item = IpAddr> + '_ {
    identities.iter().filter(|identity| identity.scheme == IP).filter_map(|identity| identity.id.parse().ok())
}

/// Returns an ACL in its stored form: `auth` is expanded to the author's identities, and duplicates are removed.
///
/// # Errors
/// `InvalidAcl` if the list is empty, has an unknown scheme or a malformed id, or uses `auth` for an unauthenticated
/// author. `LimitExceeded` if the result is too large.
pub(crate) fn normalize<'a>(
    list: &'a [Acl],
    author: &[Identity],
    limits: &Limits,
    level: u32,
) -> Result<Cow<'a, [Acl]>, Refusal> {
    match list {
        [] => return Err(Refusal::InvalidAcl),
        // Fast path: a single entry is by far the most common case, and needs no deduplication.
        [only] if only.identity.scheme != "auth" => {
            if !is_valid(&only.identity, level) {
                return Err(Refusal::InvalidAcl);
            }
            return if only.identity.bytes() > limits.acl_bytes_max {
                Err(Refusal::LimitExceeded)
            } else {
                Ok(list.into())
            };
        }
        _ => {}
    }
    let mut normal = Vec::with_capacity(list.len().min(limits.acl_entries_max));
    let mut bytes = 0;
    let mut seen = HashSet::new();
    // Expand `auth` only once per permission set, so that repeating it is cheap.
    let mut seen_auth = HashSet::new();
    let mut push = |entry: Acl| {
        if !seen.insert(entry.clone()) {
            return Ok(());
        }
        bytes += entry.identity.bytes();
        if normal.len() == limits.acl_entries_max || bytes > limits.acl_bytes_max {
            return Err(Refusal::LimitExceeded);
        }
        normal.push(entry);
        Ok(())
    };
    for entry in list {
        if entry.identity.scheme != "auth" {
            if !is_valid(&entry.identity, level) {
                return Err(Refusal::InvalidAcl);
            }
            push(entry.clone())?;
            continue;
        }
        let mut authenticated = author.iter().filter(|identity| is_authenticated(identity)).peekable();
        if authenticated.peek().is_none() {
            return Err(Refusal::InvalidAcl);
        }
        if !seen_auth.insert(entry.permissions) {
            continue;
        }
        for identity in authenticated {
            push(Acl { permissions: entry.permissions, identity: identity.clone() })?;
        }
    }
    Ok(normal.into())
}

/// Whether the identity comes from a credential, unlike an IP address for example.
fn is_authenticated(identity: &Identity) -> bool {
    !matches!(identity.scheme.as_str(), "world" | "ip" | "super" | "auth")
}

fn is_valid(identity: &Identity, level: u32) -> bool {
    match identity.scheme.as_str() {
        "world" => identity.id == "anyone",
        // Require two parts. Like Java's `split`, ignore trailing empty parts.
        "digest" => identity.id.trim_end_matches(':').split(':').count() == 2,
        IP => Network::parse(&identity.id).is_some(),
        "x509" | "spiffe" => level >= CERTIFICATE_LEVEL && !identity.id.is_empty(),
        "token" | "jwt" => level >= ACCESS_LEVEL && !identity.id.is_empty(),
        _ => false,
    }
}

/// An IP network: an address and a prefix length.
#[derive(Clone, Copy)]
struct Network {
    address: IpAddr,
    bits: u32,
}

impl Network {
    fn parse(text: &str) -> Option<Self> {
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().ok()?;
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        let bits = match bits {
            Some(bits) => bits.parse().ok().filter(|bits| *bits <= bits_max)?,
            None => bits_max,
        };
        Some(Self { address, bits })
    }

    /// Whether `address` is in this network. IPv4 and IPv6 never match each other.
    fn contains(self, address: IpAddr) -> bool {
        match (self.address, address) {
            (IpAddr::V4(network), IpAddr::V4(address)) => {
                let differing = network.to_bits() ^ address.to_bits();
                differing.leading_zeros() >= self.bits
            }
            (IpAddr::V6(network), IpAddr::V6(address)) => {
                let differing = network.to_bits() ^ address.to_bits();
                differing.leading_zeros() >= self.bits
            }
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(acl_entries_max: usize) -> Limits {
        Limits { acl_entries_max, ..Limits::DEFAULT }
    }

    #[test]
    fn auth_expansion_respects_the_acl_size_limit() {
        let author = [Identity { scheme: "digest".into(), id: format!("{}:x", "a".repeat(20_000)) }];
        let list = |entries: u32| -> Vec<Acl> {
            let auth = Identity { scheme: "auth".into(), id: String::new() };
            (1..=entries).map(|at| Acl { permissions: Permissions(at), identity: auth.clone() }).collect()
        };

        assert_eq!(normalize(&list(3), &author, &Limits::DEFAULT, 0).unwrap().len(), 3);
        assert_eq!(normalize(&list(4), &author, &Limits::DEFAULT, 0), Err(Refusal::LimitExceeded));
    }

    fn identity(scheme: &str, id: &str) -> Identity {
        Identity { scheme: scheme.into(), id: id.into() }
    }

    fn entry(permissions: Permissions, scheme: &str, id: &str) -> Acl {
        Acl { permissions, identity: identity(scheme, id) }
    }

    #[test]
    fn entry_matches_only_its_own_identity() {
        #[track_caller]
        fn check(expected: bool, named: (&str, &str), somebody: &[Identity]) {
            let list = [entry(Permissions::WRITE, named.0, named.1)];
            assert_eq!(allows(&list, Permissions::WRITE, somebody), expected, "{named:?} {somebody:?}");
            assert_eq!(
                allows(&list, Permissions::READ, somebody),
                somebody.contains(&Identity::superuser()),
                "only the listed permission is granted"
            );
        }

        check(true, ("world", "anyone"), &[]);
        check(true, ("digest", "u:p"), &[identity("ip", "1.2.3.4"), identity("digest", "u:p")]);
        check(false, ("digest", "u:p"), &[identity("digest", "u:q")]);
        check(false, ("digest", "u:p"), &[identity("sasl", "u:p")]);
        check(false, ("digest", "u:p"), &[]);
        check(true, ("digest", "u:p"), &[Identity::superuser()]);
        check(true, ("ip", "10.1.2.3"), &[identity("ip", "10.1.2.3")]);
        check(false, ("ip", "10.1.2.3"), &[identity("ip", "10.1.2.4")]);
        check(true, ("ip", "10.1.0.0/16"), &[identity("ip", "10.1.255.4")]);
        check(false, ("ip", "10.1.0.0/16"), &[identity("ip", "10.2.0.4")]);
        check(true, ("ip", "0.0.0.0/0"), &[identity("ip", "10.2.0.4")]);
        check(false, ("ip", "0.0.0.0/0"), &[identity("ip", "::1")]);
        check(true, ("ip", "fe80::/10"), &[identity("ip", "fe80::1")]);
        check(false, ("ip", "::/0"), &[identity("ip", "127.0.0.1")]);
    }

    #[test]
    fn empty_permissions_deny_and_any_requested_permission_suffices() {
        let nothing = [entry(Permissions(0), "world", "anyone")];
        let admin = [entry(Permissions::ADMIN, "world", "anyone")];

        assert!(!allows(&nothing, Permissions::ALL, &[]));
        assert!(allows(&admin, Permissions::READ.or(Permissions::ADMIN), &[]));
    }

    #[test]
    fn large_acls_match_like_small_ones() {
        let mut list: Vec<Acl> = (0..100).map(|n| entry(Permissions::READ, "digest", &format!("u{n}:p"))).collect();
        list.extend((0..100).map(|n| entry(Permissions::READ, "ip", &format!("10.{n}.0.0/16"))));
        list.push(entry(Permissions::WRITE, "world", "anyone"));
        let others: Vec<Identity> = (0..50).map(|n| identity("digest", &format!("v{n}:p"))).collect();
        let with = |one: Identity| [&others[..], &[one]].concat();

        for (expected, who) in [
            (false, others.clone()),
            (true, with(identity("digest", "u99:p"))),
            (false, with(identity("sasl", "u99:p"))),
            (true, with(identity("ip", "10.99.1.2"))),
            (false, with(identity("ip", "10.100.1.2"))),
            (false, with(identity("digest", "10.99.0.0/16"))),
            (true, with(Identity::superuser())),
        ] {
            assert_eq!(allows(&list, Permissions::READ, &who), expected, "{:?}", who.last());
            assert!(allows(&list, Permissions::WRITE, &who));
        }
    }

    #[test]
    fn repeated_auth_entries_expand_once_per_permission_set() {
        let author = [identity("digest", "a:1"), identity("digest", "b:2")];
        let mut list = vec![entry(Permissions::READ, "auth", ""); 1000];
        list.extend(vec![entry(Permissions::ALL, "auth", "x"); 1000]);

        let normal = normalize(&list, &author, &entries(4), 0).unwrap();

        let of = |permissions| ["a:1", "b:2"].map(|id| entry(permissions, "digest", id));
        assert_eq!(normal, [of(Permissions::READ), of(Permissions::ALL)].concat());
    }

    #[test]
    fn ids_are_validated_per_scheme_and_feature_level() {
        #[track_caller]
        fn check(expected: bool, scheme: &str, id: &str) {
            assert_eq!(is_valid(&identity(scheme, id), 0), expected, "{scheme}:{id}");
        }

        for scheme in ["x509", "spiffe"] {
            assert!(!is_valid(&identity(scheme, "CN=web"), 0), "the scheme needs feature level 1");
            assert!(is_valid(&identity(scheme, "CN=web"), 1) && !is_valid(&identity(scheme, ""), 1));
        }

        for scheme in ["token", "jwt"] {
            assert!(!is_valid(&identity(scheme, "web"), 1) && is_valid(&identity(scheme, "web"), 2));
        }

        check(true, "world", "anyone");
        check(false, "world", "");
        check(false, "world", "someone");
        check(true, "digest", "u:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ=");
        check(true, "digest", ":p");
        check(false, "digest", "u:");
        check(false, "digest", "u");
        check(false, "digest", "");
        check(false, "digest", "u:p:q");
        check(true, "ip", "10.0.0.1");
        check(true, "ip", "10.0.0.1/32");
        check(true, "ip", "::/0");
        check(false, "ip", "10.0.0.1/33");
        check(false, "ip", "10.0.0.1/-1");
        check(false, "ip", "10.0.0");
        check(false, "ip", "");
        check(false, "super", "");
        check(false, "nosuch", "x");
    }

    #[test]
    fn normalize_expands_auth_and_removes_duplicates() {
        let author = [identity("ip", "10.0.0.1"), identity("digest", "a:1"), identity("digest", "b:2")];
        let list = [
            entry(Permissions::READ, "world", "anyone"),
            entry(Permissions::ALL, "digest", "b:2"),
            entry(Permissions::ALL, "auth", ""),
            entry(Permissions::READ, "world", "anyone"),
        ];

        let normal = normalize(&list, &author, &entries(10), 0).unwrap();

        assert_eq!(
            *normal,
            [
                entry(Permissions::READ, "world", "anyone"),
                entry(Permissions::ALL, "digest", "b:2"),
                entry(Permissions::ALL, "digest", "a:1"),
            ]
        );
        assert_eq!(normalize(&list, &author[..1], &entries(10), 0), Err(Refusal::InvalidAcl));
        assert_eq!(normalize(&list, &author, &entries(2), 0), Err(Refusal::LimitExceeded));
        assert_eq!(normalize(&[], &author, &entries(10), 0), Err(Refusal::InvalidAcl));
    }
}
