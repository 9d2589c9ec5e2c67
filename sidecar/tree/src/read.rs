//! The read-only queries of the tree.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;

use crate::{
    AccessRequest, Acl, DesiredMembership, Identity, MemberId, Names, Reap, Refusal, Refused, SessionId, Stat,
    StreamPosition, Tree, Zxid,
    acl::{self, Permissions},
    state::node::Kind,
    state::node::NodeId,
};

/// A copy of a session's public state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// The session id.
    pub session: SessionId,
    /// The granted timeout.
    pub timeout_ms: u32,
    /// The current attachment number.
    pub attachment: u64,
    /// The member that the session is attached to.
    pub member: MemberId,
    /// The write number expected next.
    pub next_write: u64,
    /// The number of ephemeral nodes that the session owns.
    pub ephemerals: usize,
    /// Whether the session is ending: it can no longer write or be resumed, and its nodes are being deleted.
    pub is_ending: bool,
    /// The name that the client gave itself.
    pub client_name: String,
}

impl Tree {
    /// Returns a node's data, which may be null, and its stat.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read it.
    pub fn get(&self, path: &str, identities: &[Identity]) -> Result<(Option<Bytes>, Stat), Refused> {
        let id = self.readable(path, identities)?;
        Ok((self.nodes.get(id).data.shared(), self.nodes.stat(id)))
    }

    /// Returns a node's stat.
    ///
    /// # Errors
    /// `NoNode`, `NoAuth` if none of `identities` may read it, or `BadArguments` for a path with a NUL.
    pub fn stat(&self, path: &str, identities: &[Identity]) -> Result<Stat, Refused> {
        if path.contains('\0') {
            return Err(Refusal::BadArguments.into());
        }
        Ok(self.nodes.stat(self.readable(path, identities)?))
    }

    /// Like [`Tree::stat`], but for an `exists` without a watch, which the access policy also allows on the ancestors
    /// of granted paths. Without read access, only the creation zxid and time are filled in.
    ///
    /// # Errors
    /// The same as for [`Tree::stat`].
    pub fn look(&self, path: &str, identities: &[Identity]) -> Result<Stat, Refused> {
        if path.contains('\0') {
            return Err(Refusal::BadArguments.into());
        }
        self.check_rules(AccessRequest::See(path), identities)?;
        let id = self.nodes.find(path).ok_or(Refusal::NoNode)?;
        acl::check(self.nodes.acl(id), Permissions::READ, identities)?;
        let stat = self.nodes.stat(id);
        if self.access.refuses(identities, AccessRequest::Read(path)) {
            // Reveal only that the node exists.
            return Ok(Stat { czxid: stat.czxid, ctime_ms: stat.ctime_ms, ..Stat::default() });
        }
        Ok(stat)
    }

    /// Returns whether a node exists, without any permission check.
    pub fn contains(&self, path: &str) -> bool {
        self.nodes.find(path).is_some()
    }

    /// Returns the names of a node's children in byte order, and its stat.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read it.
    pub fn children(&self, path: &str, identities: &[Identity]) -> Result<(Vec<String>, Stat), Refused> {
        let (names, stat) = self.child_names(path, identities)?;
        Ok((names.into_sorted(), stat))
    }

    /// Like [`Tree::children`], but unsorted, so that the caller can sort a long list without holding the tree's lock.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read it.
    pub fn child_names(&self, path: &str, identities: &[Identity]) -> Result<(Names, Stat), Refused> {
        let id = self.readable(path, identities)?;
        let mut names = Names::default();
        if let Some(directory) = &self.nodes.get(id).directory {
            names = Names::with_capacity(directory.children.len(), directory.name_bytes);
            let mut children: Vec<NodeId> = directory.children.iter().collect();
            // Visit the nodes in memory order, which avoids a cache miss per child.
            children.sort_unstable();
            for child in children {
                names.push(self.nodes.get(child).name.as_str());
            }
        }
        Ok((names, self.nodes.stat(id)))
    }

    /// Returns the names of a node's ephemeral children, unsorted and without an access check.
    pub fn ephemeral_children(&self, path: &str) -> impl Iterator<Item = &str> {
        let directory = self.nodes.find(path).and_then(|id| self.nodes.get(id).directory.as_ref());
        let children = directory.into_iter().flat_map(|directory| directory.children.iter());
        let children = children.map(|child| self.nodes.get(child));
        children.filter(|child| matches!(child.life.kind(), Kind::Ephemeral(_))).map(|child| child.name.as_str())
    }

    /// Returns the number of a node's children and the total size of their names, without listing them.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read it.
    pub fn children_extent(&self, path: &str, identities: &[Identity]) -> Result<(usize, usize), Refused> {
        let id = self.readable(path, identities)?;
        Ok(self
            .nodes
            .get(id)
            .directory
            .as_ref()
            .map_or((0, 0), |directory| (directory.children.len(), directory.name_bytes)))
    }

    /// Returns a node's ACL and stat. Without the ADMIN permission, digest ids are masked as `user:x`.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read or administer it.
    pub fn acl(&self, path: &str, identities: &[Identity]) -> Result<(Vec<Acl>, Stat), Refused> {
        if self.access.refuses(identities, AccessRequest::Read(path)) {
            self.check_rules(AccessRequest::SetAcl(path), identities)?;
        }
        let id = self.nodes.find(path).ok_or(Refusal::NoNode)?;
        let list = self.nodes.acl(id);
        acl::check(list, Permissions::READ.or(Permissions::ADMIN), identities)?;
        let mut shown = list.to_vec();
        if !acl::allows(list, Permissions::ADMIN, identities) {
            shown.iter_mut().for_each(hide_secret);
        }
        Ok((shown, self.nodes.stat(id)))
    }

    /// Returns whether a client with these identities may give a node this ACL.
    #[must_use]
    pub fn accepts_acl(&self, list: &[Acl], identities: &[Identity]) -> bool {
        acl::normalize(list, identities, &self.limits, self.level()).is_ok()
    }

    /// Returns the number of a node's descendants.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read it.
    pub fn count_below(&self, path: &str, identities: &[Identity]) -> Result<u32, Refused> {
        let top = self.readable(path, identities)?;
        Ok(self.nodes.get(top).below().nodes as u32)
    }

    /// Returns a session, if it is open or still ending.
    #[must_use]
    pub fn session(&self, session: SessionId) -> Option<SessionView> {
        self.sessions.get(session).map(|live| view(session, live))
    }

    /// Returns all sessions that are open or still ending, ordered by id.
    pub fn sessions(&self) -> impl Iterator<Item = SessionView> + '_ {
        self.sessions.iter().map(|(id, live)| view(id, live))
    }

    /// Returns whether a session is ending, which means that its ephemeral nodes are still being deleted.
    #[must_use]
    pub fn is_ending(&self, session: SessionId) -> bool {
        self.sessions.is_ending(session)
    }

    /// Returns the ending sessions in id order, starting after `after` and wrapping around. The leader must continue
    /// each with [`Op::ExpireSession`](crate::Op::ExpireSession).
    pub fn ending_sessions(&self, after: SessionId) -> impl Iterator<Item = SessionView> + '_ {
        self.sessions.ending(after).map(|(id, live)| view(id, live))
    }

    /// Returns the number of sessions that are open or still ending.
    #[must_use]
    pub fn session_count(&self) -> usize {
        self.sessions.count()
    }

    /// Returns the paths of a session's ephemeral nodes, in byte order.
    #[must_use]
    pub fn ephemerals(&self, session: SessionId) -> Vec<String> {
        self.ephemeral_paths(session, "").into_sorted()
    }

    /// How many ephemeral nodes a session owns.
    #[must_use]
    pub fn ephemeral_count(&self, session: SessionId) -> usize {
        self.sessions.get(session).map_or(0, |live| live.ephemerals.len())
    }

    /// Returns the paths of a session's ephemeral nodes that start with `prefix`, unsorted.
    #[must_use]
    pub fn ephemeral_paths(&self, session: SessionId, prefix: &str) -> Names {
        let mut paths = Names::default();
        if let Some(live) = self.sessions.get(session) {
            let all = live.ephemerals.iter().map(|(_, id)| self.nodes.path(*id));
            all.filter(|path| path.starts_with(prefix)).for_each(|path| paths.push(&path));
        }
        paths
    }

    /// The owner and `czxid` of each ephemeral node for which this pair is greater than `after`, in that order, with
    /// the node's path.
    pub fn ephemerals_after(&self, after: (SessionId, Zxid)) -> impl Iterator<Item = ((SessionId, Zxid), String)> + '_ {
        self.sessions.iter_from(after.0).flat_map(move |(session, live)| {
            let first = if session == after.0 { Zxid(after.1.0.saturating_add(1)) } else { Zxid(0) };
            let nodes = live.ephemerals.range((first, NodeId(0))..);
            nodes.map(move |(czxid, id)| ((session, *czxid), self.nodes.path(*id)))
        })
    }

    /// A hash of the sessions, their attachments and the set of their ephemeral nodes. It is not stable across
    /// versions.
    #[must_use]
    pub fn ephemerals_digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (session, live) in self.sessions.iter() {
            // These values detect any change: a creation raises the newest czxid, and a deletion alone lowers the
            // count.
            let newest = live.ephemerals.last().map_or(0, |(czxid, _)| czxid.0);
            [session.0, live.record.attachment, live.ephemerals.len() as u64, newest].hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns the id of the disk that is registered for a member.
    #[must_use]
    pub fn disk_of(&self, member: MemberId) -> Option<u64> {
        self.members.disk_of(member)
    }

    /// Returns each member with its registered disk id.
    pub fn disks(&self) -> impl Iterator<Item = (MemberId, u64)> + '_ {
        self.members.disks()
    }

    /// Returns the desired membership, or `None` if no operator has changed it yet.
    #[must_use]
    pub fn roster(&self) -> Option<&DesiredMembership> {
        self.members.desired()
    }

    /// Returns the ensemble id, once the first disk is registered.
    #[must_use]
    pub fn ensemble_id(&self) -> Option<u64> {
        self.members.ensemble_id()
    }

    /// Returns the next expected sequence number of a proposal stream, which is 1 for a new stream. Returns `None` if a
    /// later incarnation has replaced the stream, or if it is an observer's stream that was closed.
    #[must_use]
    pub fn next_in_lane(&self, member: MemberId, incarnation: u64) -> Option<u64> {
        if member == MemberId::OBSERVER && incarnation > self.zxid.0 {
            // This replica has not yet applied the command that opens the stream.
            return Some(1);
        }
        self.members.next_seq(member, incarnation)
    }

    /// Returns a member's newest proposal stream, with the next expected sequence number.
    #[must_use]
    pub fn newest_lane(&self, member: MemberId) -> Option<StreamPosition> {
        self.members.newest_stream(member)
    }

    /// Returns up to `limit` container and TTL nodes that are due for deletion at `now_ms`, the most overdue first.
    #[must_use]
    pub fn due_for_reaping(&self, now_ms: i64, limit: usize) -> Vec<Reap> {
        let due = self.reaping.due(now_ms).take(limit);
        due.map(|id| Reap { path: self.nodes.path(id), czxid: self.nodes.get(id).czxid }).collect()
    }

    /// Checks the access policy. This precedes the lookup, so that a denial does not reveal whether the node exists.
    fn check_rules(&self, action: AccessRequest<'_>, identities: &[Identity]) -> Result<(), Refusal> {
        if self.access.refuses(identities, action) { Err(Refusal::NoAuth) } else { Ok(()) }
    }

    pub(crate) fn readable(&self, path: &str, identities: &[Identity]) -> Result<NodeId, Refusal> {
        self.check_rules(AccessRequest::Read(path), identities)?;
        let id = self.nodes.find(path).ok_or(Refusal::NoNode)?;
        acl::check(self.nodes.acl(id), Permissions::READ, identities)?;
        Ok(id)
    }
}

fn view(session: SessionId, live: &crate::state::sessions::Session) -> SessionView {
    let record = &live.record;
    SessionView {
        session,
        timeout_ms: record.timeout_ms,
        attachment: record.attachment,
        member: record.member,
        next_write: record.next_write,
        ephemerals: live.ephemerals.len(),
        is_ending: record.ending.is_some(),
        client_name: record.client_name.to_string(),
    }
}

fn hide_secret(entry: &mut Acl) {
    if entry.identity.scheme == "digest"
        && let Some((user, _)) = entry.identity.id.split_once(':')
    {
        entry.identity.id = format!("{user}:x");
    }
}
