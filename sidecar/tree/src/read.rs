//! Reads: nothing here changes anything, and nothing depends on the order of a hash table.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;

use crate::{
    Acl, Identity, Lane, MemberId, Names, Reap, Refusal, Refused, Roster, SessionId, Stat, Tree, Wish, Zxid,
    acl::{self, Permissions},
    state::node::NodeId,
};

/// What is known of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// Its id.
    pub session: SessionId,
    /// The granted timeout.
    pub timeout_ms: u32,
    /// Its newest attachment.
    pub attachment: u64,
    /// The member it is attached to.
    pub member: MemberId,
    /// The write number expected next.
    pub next_write: u64,
    /// Ephemeral nodes it owns.
    pub ephemerals: usize,
    /// Whether its end has begun: nobody can attach it or write as it any more, and what it owns is going.
    pub is_ending: bool,
    /// Who the client said it is.
    pub client_name: String,
}

impl Tree {
    /// Data, which may be null, and stat of a node.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read it.
    pub fn get(&self, path: &str, identities: &[Identity]) -> Result<(Option<Bytes>, Stat), Refused> {
        let id = self.readable(path, identities)?;
        Ok((self.nodes.get(id).data.shared(), self.nodes.stat(id)))
    }

    /// The stat of a node, if it exists.
    ///
    /// # Errors
    /// `NoNode`, `NoAuth` if none of `identities` may read it, or `BadArguments` for a path with a NUL.
    pub fn stat(&self, path: &str, identities: &[Identity]) -> Result<Stat, Refused> {
        if path.contains('\0') {
            return Err(Refusal::BadArguments.into());
        }
        Ok(self.nodes.stat(self.readable(path, identities)?))
    }

    /// The same for those who do not watch it, whom the rules let look for what is on their way.
    ///
    /// # Errors
    /// As of [`Tree::stat`].
    pub fn look(&self, path: &str, identities: &[Identity]) -> Result<Stat, Refused> {
        if path.contains('\0') {
            return Err(Refusal::BadArguments.into());
        }
        self.check_rules(Wish::See(path), identities)?;
        let id = self.nodes.find(path).ok_or(Refusal::NoNode)?;
        acl::check(self.nodes.acl(id), Permissions::READ, identities)?;
        let stat = self.nodes.stat(id);
        if self.access.refuses(identities, Wish::Read(path)) {
            // That it is there, and nothing of what is in it.
            return Ok(Stat { czxid: stat.czxid, ctime_ms: stat.ctime_ms, ..Stat::default() });
        }
        Ok(stat)
    }

    /// Whether there is a node, whoever may read it.
    pub fn contains(&self, path: &str) -> bool {
        self.nodes.find(path).is_some()
    }

    /// The names of a node's children in byte order, and its stat.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read it.
    pub fn children(&self, path: &str, identities: &[Identity]) -> Result<(Vec<String>, Stat), Refused> {
        let (names, stat) = self.child_names(path, identities)?;
        Ok((names.into_sorted(), stat))
    }

    /// The same, not yet in order: that takes longest where there are many, and needs the tree no more.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read it.
    pub fn child_names(&self, path: &str, identities: &[Identity]) -> Result<(Names, Stat), Refused> {
        let id = self.readable(path, identities)?;
        let mut names = Names::default();
        if let Some(directory) = &self.nodes.get(id).directory {
            names = Names::with_capacity(directory.children.len(), directory.name_bytes);
            let mut children: Vec<NodeId> = directory.children.iter().collect();
            // As they lie in memory: looking at each where the table has it would wait for memory each time.
            children.sort_unstable();
            for child in children {
                names.push(self.nodes.get(child).name.as_str());
            }
        }
        Ok((names, self.nodes.stat(id)))
    }

    /// How many children a node has, and the bytes of their names: what [`Tree::children`] would take.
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

    /// The access control list of a node, and its stat. Without ADMIN, digests are shown as `user:x`.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read or administer it.
    pub fn acl(&self, path: &str, identities: &[Identity]) -> Result<(Vec<Acl>, Stat), Refused> {
        if self.access.refuses(identities, Wish::Read(path)) {
            self.check_rules(Wish::SetAcl(path), identities)?;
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

    /// How many nodes are below one, at any depth.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of `identities` may read it.
    pub fn count_below(&self, path: &str, identities: &[Identity]) -> Result<u32, Refused> {
        let top = self.readable(path, identities)?;
        Ok(self.nodes.get(top).below().nodes as u32)
    }

    /// A session that has not ended.
    #[must_use]
    pub fn session(&self, session: SessionId) -> Option<SessionView> {
        self.sessions.get(session).map(|live| view(session, live))
    }

    /// Every session that has not ended, by id.
    pub fn sessions(&self) -> impl Iterator<Item = SessionView> + '_ {
        self.sessions.iter().map(|(id, live)| view(id, live))
    }

    /// Whether the end of a session has begun and is not complete.
    #[must_use]
    pub fn is_ending(&self, session: SessionId) -> bool {
        self.sessions.is_ending(session)
    }

    /// The sessions that are ending, by id, from the one behind `after` round to that: somebody has to go on with
    /// [`Op::ExpireSession`](crate::Op::ExpireSession).
    pub fn ending_sessions(&self, after: SessionId) -> impl Iterator<Item = SessionView> + '_ {
        self.sessions.ending(after).map(|(id, live)| view(id, live))
    }

    /// How many sessions have not ended.
    #[must_use]
    pub fn session_count(&self) -> usize {
        self.sessions.count()
    }

    /// The ephemeral nodes of a session, in byte order.
    #[must_use]
    pub fn ephemerals(&self, session: SessionId) -> Vec<String> {
        self.ephemeral_paths(session, "").into_sorted()
    }

    /// How many ephemeral nodes a session owns.
    #[must_use]
    pub fn ephemeral_count(&self, session: SessionId) -> usize {
        self.sessions.get(session).map_or(0, |live| live.ephemerals.len())
    }

    /// The ephemeral nodes of a session whose paths begin with a text, not yet in order.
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

    /// A hash of the sessions, their attachments and the set of their ephemeral nodes. It is not stable across versions.
    #[must_use]
    pub fn ephemerals_digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (session, live) in self.sessions.iter() {
            // A new node is always the newest, and a deletion alone lowers the count.
            let newest = live.ephemerals.last().map_or(0, |(czxid, _)| czxid.0);
            [session.0, live.record.attachment, live.ephemerals.len() as u64, newest].hash(&mut hasher);
        }
        hasher.finish()
    }

    /// The disk that is registered for a member.
    #[must_use]
    pub fn disk_of(&self, member: MemberId) -> Option<u64> {
        self.members.disk_of(member)
    }

    /// Every registered disk, by member.
    pub fn disks(&self) -> impl Iterator<Item = (MemberId, u64)> + '_ {
        self.members.disks()
    }

    /// Who should have a vote, once an operator has changed that.
    #[must_use]
    pub fn roster(&self) -> Option<&Roster> {
        self.members.roster()
    }

    /// The name of the ensemble, once it has one.
    #[must_use]
    pub fn ensemble_id(&self) -> Option<u64> {
        self.members.ensemble_id()
    }

    /// The lane seq expected next of a start of a member: 1 if it has sent nothing yet, `None` if a later start of
    /// that member has been heard of, or the lane is an observer's and was closed.
    #[must_use]
    pub fn next_in_lane(&self, member: MemberId, incarnation: u64) -> Option<u64> {
        if member == MemberId::OBSERVER && incarnation > self.zxid.0 {
            // The command that opens it is still to come here.
            return Some(1);
        }
        self.members.next_seq(member, incarnation)
    }

    /// The lane of the newest start of a member that was heard of, with the seq expected next.
    #[must_use]
    pub fn newest_lane(&self, member: MemberId) -> Option<Lane> {
        self.members.newest_lane(member)
    }

    /// Up to `limit` container and ttl nodes that are due at `now_ms`, those that are due for longest first.
    #[must_use]
    pub fn due_for_reaping(&self, now_ms: i64, limit: usize) -> Vec<Reap> {
        let due = self.reaping.due(now_ms).take(limit);
        due.map(|id| Reap { path: self.nodes.path(id), czxid: self.nodes.get(id).czxid }).collect()
    }

    /// Whether the rules of access let somebody do what it wishes, before anything is said of the node.
    fn check_rules(&self, wish: Wish<'_>, identities: &[Identity]) -> Result<(), Refusal> {
        if self.access.refuses(identities, wish) { Err(Refusal::NoAuth) } else { Ok(()) }
    }

    pub(crate) fn readable(&self, path: &str, identities: &[Identity]) -> Result<NodeId, Refusal> {
        self.check_rules(Wish::Read(path), identities)?;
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

/// Takes as long for a password that is nearly right as for one that is all wrong.
pub(crate) fn is_same(password: &[u8], given: &[u8]) -> bool {
    if password.len() != given.len() {
        return false;
    }
    let difference = password.iter().zip(given).fold(0, |difference, (a, b)| difference | (a ^ b));
    std::hint::black_box(difference) == 0
}
