//! The access policy: ensemble-wide rules that apply in addition to node ACLs. A request must be allowed by both.
//!
//! Rules only grant permissions. Without a policy, everything is allowed. With one, a client that has no grant receives
//! no data, names, counts or events. In trial mode nothing is denied, and members report what would have been.

use std::{collections::HashMap, sync::Arc};

use sha2::{Digest as _, Sha256};

use crate::{
    CreateMode, Identity, Join, MultiOp, Op, Refusal, Refused, Zxid, acl::OPEN, command::NewNode,
    history_path::HistoryPath, levels::HISTORY_LEVEL, not_a_write, path::parent_of,
};

/// The replicated access policy and tokens of an ensemble. This is a stored format, so fields can only be added.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AccessRules {
    /// The policy's source text, as the operator wrote it.
    #[prost(string, tag = "1")]
    pub text: String,
    /// The [`AccessMode`], as its protobuf number.
    #[prost(enumeration = "AccessMode", tag = "2")]
    pub mode: i32,
    /// The rules that were parsed from `text`.
    #[prost(message, repeated, tag = "3")]
    pub grants: Vec<Grant>,
    /// The tokens that have not been revoked. They authenticate clients in every mode.
    #[prost(message, repeated, tag = "4")]
    pub tokens: Vec<Token>,
}

/// Whether the access policy is enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum AccessMode {
    /// The policy is ignored.
    Off = 0,
    /// Requests that the policy would deny are allowed and reported.
    Trial = 1,
    /// Requests that the policy does not grant are denied.
    On = 2,
}

/// One rule of the policy, which grants permissions to identities. Each path covers its whole subtree.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Grant {
    /// The rule's name, for display.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The identities that the rule applies to: `scheme:id`, or one of the groups `anyone`, `known` and `local`.
    #[prost(string, repeated, tag = "2")]
    pub who: Vec<String>,
    /// The subtrees that they may read and watch.
    #[prost(string, repeated, tag = "3")]
    pub read: Vec<String>,
    /// The subtrees in which they may create, set and delete nodes. This implies read access.
    #[prost(string, repeated, tag = "4")]
    pub write: Vec<String>,
    /// The subtrees in which they may change ACLs.
    #[prost(string, repeated, tag = "5")]
    pub acl: Vec<String>,
    /// The administrative permissions that they have. The server defines the names.
    #[prost(string, repeated, tag = "6")]
    pub ensemble: Vec<String>,
}

/// The stored form of a token, from which the token can be verified but not recovered.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Token {
    /// The name that the token authenticates.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The [`secret_hash`] of the token.
    #[prost(bytes = "vec", tag = "2")]
    pub hash: Vec<u8>,
    /// When the token was issued, in milliseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub since_ms: i64,
}

/// An action to check against the access policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessRequest<'a> {
    /// Learn whether a node exists. Any grant on the node or on a descendant allows this, because clients check the
    /// ancestors of the paths that they use.
    See(&'a str),
    /// Read or watch a node.
    Read(&'a str),
    /// Create, set or delete a node.
    Write(&'a str),
    /// Create an empty node with the open ACL. Write access to a descendant allows this too, for creating parents.
    MakeWay(&'a str),
    /// Change a node's ACL.
    SetAcl(&'a str),
    /// Perform the administrative action with this name.
    Ensemble(&'a str),
}

impl<'a> AccessRequest<'a> {
    /// Returns the path of the node that the action concerns, or an empty string for [`AccessRequest::Ensemble`].
    #[must_use]
    pub fn path(self) -> &'a str {
        match self {
            Self::See(path) | Self::Read(path) | Self::Write(path) | Self::MakeWay(path) | Self::SetAcl(path) => path,
            Self::Ensemble(_) => "",
        }
    }
}

/// Returns the SHA-256 hash under which a randomly generated secret is stored.
#[must_use]
pub fn secret_hash(secret: &[u8]) -> [u8; 32] {
    Sha256::digest(secret).into()
}

/// The current access policy, indexed for permission checks.
#[derive(Clone, Debug, Default)]
pub struct Access {
    rules: Arc<AccessRules>,
    /// The zxid of the command that set the policy.
    zxid: Zxid,
    /// For each identity, the indexes of its rules in `rules.grants`.
    of_identity: HashMap<Identity, Vec<usize>>,
    of_anyone: Vec<usize>,
    of_known: Vec<usize>,
    of_local: Vec<usize>,
    /// The feature level of the ensemble.
    pub(crate) level: u32,
}

impl Access {
    /// Indexes `rules`, which were set by the command at `zxid`.
    #[must_use]
    pub fn new(rules: Arc<AccessRules>, zxid: Zxid) -> Self {
        let mut access = Self { rules: rules.clone(), zxid, ..Self::default() };
        for (index, grant) in rules.grants.iter().enumerate() {
            for who in &grant.who {
                let indexes = match (who.as_str(), who.split_once(':')) {
                    ("anyone", _) => &mut access.of_anyone,
                    ("known", _) => &mut access.of_known,
                    ("local", _) => &mut access.of_local,
                    (_, Some((scheme, id))) => {
                        access.of_identity.entry(Identity { scheme: scheme.into(), id: id.into() }).or_default()
                    }
                    (_, None) => continue,
                };
                indexes.push(index);
            }
        }
        access
    }

    /// Returns the policy and the tokens.
    #[must_use]
    pub fn rules(&self) -> &Arc<AccessRules> {
        &self.rules
    }

    /// Returns the zxid at which the policy or the tokens last changed, or 0 if they never have.
    #[must_use]
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Returns whether the policy is enforced.
    #[must_use]
    pub fn mode(&self) -> AccessMode {
        self.rules.mode()
    }

    /// Returns the unrevoked token with this [`secret_hash`].
    #[must_use]
    pub fn token(&self, hash: &[u8; 32]) -> Option<&Token> {
        self.rules.tokens.iter().find(|token| token.hash == hash)
    }

    /// Returns whether the policy is enforced and denies the action to a client with these identities.
    #[must_use]
    pub fn refuses(&self, identities: &[Identity], action: AccessRequest<'_>) -> bool {
        self.mode() == AccessMode::On && self.granted_by(identities, action).is_none()
    }

    /// Like [`Access::refuses`], but also in trial mode.
    #[doc(hidden)]
    #[must_use]
    pub fn would_refuse(&self, identities: &[Identity], action: AccessRequest<'_>) -> bool {
        self.mode() != AccessMode::Off && self.granted_by(identities, action).is_none()
    }

    /// Returns the rejection for the first part of a write that the policy does not grant, regardless of the mode.
    #[must_use]
    pub fn ungranted_part(&self, identities: &[Identity], op: &Op) -> Option<Refused> {
        let grants = |action| self.granted_by(identities, action).is_some();
        let single = |action| (!grants(action)).then(|| Refusal::NoAuth.into());
        match op {
            Op::Create(create) | Op::Join(Join { first: create, .. }) => single(to_create(create.node())),
            Op::SetData(set) => single(AccessRequest::Write(&set.path)),
            Op::SetAcl(set) => single(AccessRequest::SetAcl(&set.path)),
            Op::Delete(delete) => single(AccessRequest::Write(&delete.path)),
            Op::Multi(ops) => {
                let failed = ops.iter().position(|op| !grants(of_part(op)))?;
                Some(Refused { reason: Refusal::NoAuth, failed_op: Some(failed as u32) })
            }
            Op::Conditional(conditional) => self.ungranted_part(identities, conditional.write()),
            // These commands concern the author's own session, or are authorized by the proposing member.
            Op::Leave { .. } | not_a_write!() => None,
        }
    }

    /// Returns the name of a rule that grants the action, or an empty string for a superuser.
    #[must_use]
    pub fn granted_by(&self, identities: &[Identity], action: AccessRequest<'_>) -> Option<&str> {
        if identities.iter().any(|identity| identity.scheme == "super") {
            return Some("");
        }
        if let Some(history) = self.history(action) {
            let path = &*history.settings();
            let action = match action {
                // A client that may write only one key must be able to record that edit, and to prune older ones.
                AccessRequest::Write(_) if history.has_context() => AccessRequest::MakeWay(path),
                AccessRequest::See(_) => AccessRequest::See(path),
                AccessRequest::Read(_) => AccessRequest::Read(path),
                AccessRequest::Write(_) => AccessRequest::Write(path),
                AccessRequest::MakeWay(_) => AccessRequest::MakeWay(path),
                AccessRequest::SetAcl(_) => AccessRequest::SetAcl(path),
                AccessRequest::Ensemble(_) => action,
            };
            return self.rule_for(identities, action);
        }
        self.rule_for(identities, action)
    }

    /// Returns whether any rule applies to a client with these identities, regardless of the mode.
    #[doc(hidden)]
    #[must_use]
    pub fn has_rule_for(&self, identities: &[Identity]) -> bool {
        let is_named = |identity: &Identity| {
            self.of_identity.contains_key(identity)
                || identity.is_local() && !self.of_local.is_empty()
                || identity.is_verified() && !self.of_known.is_empty()
        };
        !self.of_anyone.is_empty() || identities.iter().any(is_named)
    }

    /// Parses the path of an action on the history of settings, if the grants of the settings apply to it.
    pub(crate) fn history<'a>(&self, action: AccessRequest<'a>) -> Option<HistoryPath<'a>> {
        HistoryPath::parse(action.path()).filter(|_| self.level >= HISTORY_LEVEL)
    }

    fn rule_for(&self, identities: &[Identity], action: AccessRequest<'_>) -> Option<&str> {
        let mut indexes = self.of_anyone.iter();
        let mut found = indexes.find(|index| self.rules.grants[**index].gives(action));
        if found.is_none() && identities.iter().any(Identity::is_verified) {
            found = self.of_known.iter().find(|index| self.rules.grants[**index].gives(action));
        }
        if found.is_none() && identities.iter().any(Identity::is_local) {
            found = self.of_local.iter().find(|index| self.rules.grants[**index].gives(action));
        }
        let mut named = identities.iter().filter_map(|identity| self.of_identity.get(identity)).flatten();
        let found = found.or_else(|| named.find(|index| self.rules.grants[**index].gives(action)));
        found.map(|index| self.rules.grants[*index].name.as_str())
    }
}

impl Grant {
    fn gives(&self, action: AccessRequest<'_>) -> bool {
        let covers = |tops: &[String], path: &str| tops.iter().any(|top| is_within(path, top));
        let leads_to = |tops: &[String], path: &str| tops.iter().any(|top| is_within(top, path));
        match action {
            // Write access implies read access, because a writer such as a lock must be able to list its own nodes.
            AccessRequest::Read(path) => covers(&self.read, path) || covers(&self.write, path),
            AccessRequest::Write(path) => covers(&self.write, path),
            AccessRequest::SetAcl(path) => covers(&self.acl, path),
            AccessRequest::MakeWay(path) => covers(&self.write, path) || leads_to(&self.write, path),
            AccessRequest::See(path) => {
                let all = [&self.read, &self.write, &self.acl];
                all.iter().any(|tops| covers(tops, path) || leads_to(tops, path))
            }
            AccessRequest::Ensemble(right) => self.ensemble.iter().any(|given| given == right),
        }
    }
}

/// Whether `path` is `top` or one of its descendants.
fn is_within(path: &str, top: &str) -> bool {
    match path.strip_prefix(top) {
        Some(rest) => rest.is_empty() || rest.starts_with('/') || top == "/",
        None => false,
    }
}

fn of_part(op: &MultiOp) -> AccessRequest<'_> {
    match op {
        MultiOp::Create(create) => to_create(create.node()),
        MultiOp::SetData(set) => AccessRequest::Write(&set.path),
        MultiOp::Delete(delete) => AccessRequest::Write(&delete.path),
        MultiOp::Check(check) => AccessRequest::Read(&check.path),
    }
}

pub(crate) fn to_create(create: NewNode<'_>) -> AccessRequest<'_> {
    let is_empty = create.data.is_none_or(<[u8]>::is_empty) && create.acl == *OPEN;
    match create.mode {
        CreateMode::Persistent | CreateMode::Container | CreateMode::Parent if is_empty => {
            AccessRequest::MakeWay(create.path)
        }
        CreateMode::Persistent
        | CreateMode::Ephemeral
        | CreateMode::Container
        | CreateMode::Parent
        | CreateMode::PersistentWithTtl { .. } => AccessRequest::Write(create.path),
        // The final name gets a suffix, so the node is a sibling of the requested path. Check the parent.
        CreateMode::PersistentSequential
        | CreateMode::EphemeralSequential
        | CreateMode::PersistentSequentialWithTtl { .. } => AccessRequest::Write(parent_of(create.path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Acl, Check, Create, Delete, SetAcl, SetData};

    fn identity(scheme: &str, id: &str) -> Identity {
        Identity { scheme: scheme.into(), id: id.into() }
    }

    fn access(grants: &[(&str, &str, &[&str])]) -> Access {
        let grants = grants.iter().map(|(who, verb, paths)| {
            let mut grant = Grant { name: format!("{who} {verb}"), who: vec![(*who).into()], ..Grant::default() };
            let given = match *verb {
                "read" => &mut grant.read,
                "write" => &mut grant.write,
                "acl" => &mut grant.acl,
                _ => &mut grant.ensemble,
            };
            *given = paths.iter().map(|path| (*path).into()).collect();
            grant
        });
        let rules = AccessRules { mode: AccessMode::On.into(), grants: grants.collect(), ..AccessRules::default() };
        Access::new(rules.into(), Zxid(1))
    }

    #[test]
    fn granted_path_covers_its_subtree() {
        let web = [identity("ip", "10.0.0.1"), identity("x509", "CN=web")];
        let access =
            access(&[("x509:CN=web", "read", &["/config/web"]), ("x509:CN=web", "write", &["/locks/web", "/a"])]);
        let gives = |action| !access.refuses(&web, action);

        assert!(gives(AccessRequest::Read("/config/web")) && gives(AccessRequest::Read("/config/web/a/b")));
        for path in ["/config/web2", "/config/we", "/config", "/", "/locks", ""] {
            assert!(!gives(AccessRequest::Read(path)), "{path}");
        }
        assert!(
            gives(AccessRequest::Write("/locks/web/x"))
                && !gives(AccessRequest::Write("/locks"))
                && !gives(AccessRequest::Write("/config/web"))
        );
        assert!(!gives(AccessRequest::SetAcl("/locks/web")) && !gives(AccessRequest::Ensemble("status")));
        // The ancestors of a granted path are visible.
        for path in ["/", "/config", "/locks", "/locks/web/x"] {
            assert!(gives(AccessRequest::See(path)), "{path}");
        }
        assert!(
            !gives(AccessRequest::See("/loc"))
                && !gives(AccessRequest::See("/config/other"))
                && !gives(AccessRequest::See("/other"))
        );
        assert!(gives(AccessRequest::MakeWay("/locks")) && gives(AccessRequest::MakeWay("/a/b")));
        assert!(!gives(AccessRequest::MakeWay("/config")), "no write grant is below this path");
        assert!(!gives(AccessRequest::MakeWay("/locks/other")));
    }

    #[test]
    fn grant_on_the_root_covers_every_path() {
        let access = access(&[("known", "read", &["/"])]);

        for path in ["/", "/a", "/a/b", "/zookeeper/config"] {
            assert!(!access.refuses(&[identity("token", "x")], AccessRequest::Read(path)), "{path}");
        }
    }

    #[test]
    fn groups_match_anyone_authenticated_clients_and_loopback_clients() {
        let access = access(&[("anyone", "read", &["/a"]), ("known", "read", &["/k"]), ("local", "read", &["/l"])]);
        let of = |identities: &[Identity]| {
            ["/a", "/k", "/l"].map(|path| !access.refuses(identities, AccessRequest::Read(path)))
        };

        assert_eq!(of(&[]), [true, false, false]);
        assert_eq!(of(&[identity("ip", "10.0.0.1")]), [true, false, false]);
        for ip in ["127.0.0.1", "127.3.2.1", "::1"] {
            assert_eq!(of(&[identity("ip", ip)]), [true, false, true], "{ip}");
        }
        for scheme in ["x509", "spiffe", "token", "jwt"] {
            assert_eq!(of(&[identity(scheme, "a")]), [true, true, false], "{scheme}");
        }
        assert_eq!(of(&[identity("digest", "a:b")]), [true, false, false], "anyone can invent a digest user");
        assert_eq!(of(&[Identity::superuser()]), [true, true, true]);
    }

    #[test]
    fn rule_applies_to_its_identities_whatever_it_grants() {
        let clients = [
            identity("ip", "127.0.0.1"),
            identity("ip", "10.0.0.1"),
            identity("digest", "a:b"),
            identity("token", "a"),
        ];
        for (who, expected) in [
            ("anyone", [true, true, true, true]),
            ("local", [true, false, false, false]),
            ("digest:a:b", [false, false, true, false]),
            ("known", [false, false, false, true]),
        ] {
            let access = access(&[(who, "read", &[])]);

            assert_eq!(clients.clone().map(|client| access.has_rule_for(&[client])), expected, "{who}");
        }
    }

    #[test]
    fn policy_denies_only_when_enforced() {
        for (mode, refuses) in [(AccessMode::Off, false), (AccessMode::Trial, false), (AccessMode::On, true)] {
            let rules = AccessRules { mode: mode.into(), ..AccessRules::default() };
            let access = Access::new(rules.into(), Zxid(1));
            assert_eq!(access.refuses(&[], AccessRequest::Read("/a")), refuses, "{mode:?}");
        }
    }

    #[test]
    fn policy_is_checked_for_every_operation_of_a_write() {
        let access = access(&[("token:a", "write", &["/a/b"]), ("token:a", "read", &["/r"])]);
        let a = [identity("token", "a")];
        let create = |path: &str, mode, data: &'static str| Create {
            path: path.into(),
            data: Some(data.into()),
            mode,
            acl: vec![Acl::open()],
        };
        let failed = |op: &Op| access.ungranted_part(&a, op).map(|refused| refused.failed_op);
        let check = |path: &str| MultiOp::Check(Check { path: path.into(), version: -1 });
        let set = |path: &str| SetData { path: path.into(), data: None, version: -1 };
        let delete = |path: &str| Delete { path: path.into(), version: -1 };
        let multi = |last| Op::Multi(vec![MultiOp::SetData(set("/a/b/c")), check("/r/x"), last]);

        // A grant on `/a/b` does not cover the sequential node `/a/b0000000000`.
        assert_eq!(failed(&Op::Create(create("/a/b", CreateMode::EphemeralSequential, ""))), Some(None));
        assert_eq!(failed(&Op::Create(create("/a/b/", CreateMode::EphemeralSequential, ""))), None);
        assert_eq!(failed(&Op::Create(create("/a", CreateMode::Container, ""))), None);
        assert_eq!(failed(&Op::Create(create("/a", CreateMode::Container, "x"))), Some(None));
        assert_eq!(failed(&Op::Create(create("/a", CreateMode::Ephemeral, ""))), Some(None));
        let closed = Create { acl: vec![], ..create("/a", CreateMode::Persistent, "") };
        assert_eq!(failed(&Op::Create(closed)), Some(None));
        assert_eq!(failed(&Op::SetAcl(SetAcl { path: "/a/b".into(), acl: vec![], version: -1 })), Some(None));
        assert_eq!(failed(&Op::SetData(set("/r"))), Some(None));
        let conditional = crate::Conditional::new(Op::SetData(set("/r")), vec![Some(Zxid(1))]).unwrap();
        assert_eq!(failed(&Op::Conditional(conditional)), Some(None));
        assert_eq!(failed(&Op::Delete(delete("/a/b"))), None);
        assert_eq!(failed(&multi(check("/r"))), None);
        assert_eq!(failed(&multi(check("/a"))), Some(Some(2)));
        assert_eq!(failed(&multi(MultiOp::Delete(delete("/r")))), Some(Some(2)));
        assert_eq!(failed(&Op::CloseSession { nodes_max: 1 }), None);
    }
}
