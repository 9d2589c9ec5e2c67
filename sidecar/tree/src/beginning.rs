//! Turns an existing state into the initial state of a new ensemble, after a restore or a recovery from quorum loss.

use crate::{
    Author, Create, CreateMode, Identity, MemberId, SessionEnd, SessionId, Tree, Zxid,
    state::{digest::Digest, members::Members, node::NodeId, nodes::Nodes, sessions::SessionRecord},
    work::Work,
};

/// The parameters of a new ensemble that starts from an existing state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beginning {
    /// The first zxid. It must exceed every zxid that any replica of the old ensemble has reached.
    pub zxid: Zxid,
    /// The id of the new ensemble.
    pub ensemble_id: u64,
    /// The ensemble's initial member.
    pub member: MemberId,
    /// The disk id of that member.
    pub disk_id: u64,
}

impl Tree {
    /// Starts a new ensemble from this state. Expires all sessions, replaces the members with the initial one, and sets
    /// the zxids of every node to the new zxid, so that a client that saw later writes in the old ensemble detects a
    /// change. Data, ACLs, versions, timestamps, the access policy and the feature level are kept. So is the czxid of
    /// a record in the history of settings, which is the revision of its edit.
    pub fn begin(&mut self, beginning: &Beginning) {
        assert!(beginning.zxid > self.zxid, "zxids are never reused");
        self.thaw();
        self.zxid = beginning.zxid;
        let author = Author::default();
        let sessions: Vec<SessionId> = self.sessions.iter().map(|(session, _)| session).collect();
        for session in sessions {
            self.end_session(session, SessionEnd::Expired, u32::MAX, &mut Work::new(self.zxid, 0, &author));
        }
        let level = self.level();
        // The digest is recomputed below, so these incremental updates are discarded.
        let mut unused = Digest::default();
        self.members = Members::default();
        self.members.raise_level(level, &mut unused);
        self.members.register(beginning.member, beginning.disk_id, &mut unused);
        self.members.name_ensemble(beginning.ensemble_id, &mut unused);
        for id in (0..self.nodes.slot_count()).map(|slot| NodeId(slot as u32)) {
            if self.nodes.try_get(id).is_some() {
                let is_record = self.is_record(id);
                let node = self.nodes.get_mut(id);
                node.czxid = if is_record { node.czxid } else { self.zxid };
                node.mzxid = self.zxid;
                if let Some(directory) = &mut node.directory {
                    directory.pzxid = self.zxid;
                }
            }
        }
        self.digest = self.digest_of_all();
    }

    /// The zxid at which [`Tree::begin`] created this ensemble, or 0 if the ensemble started with an empty tree.
    #[must_use]
    pub fn first_zxid(&self) -> Zxid {
        self.nodes.get(Nodes::ROOT).czxid
    }

    /// Opens the placeholder session that stands for the sessions of the previous ensemble. Call it directly after
    /// [`Tree::begin`].
    ///
    /// Clients of the previous ensemble may believe that they hold locks until their leases run out. No client knows
    /// `password`, so the placeholder expires like any abandoned session, and that marks the end of those leases on
    /// every replica.
    pub fn open_lease_wait(&mut self, timeout_ms: u32, password: [u8; 16]) {
        let record = SessionRecord {
            timeout_ms,
            password,
            client_name: "(leases from before the restore)".into(),
            member: MemberId(0),
            attachment: 1,
            next_write: 1,
            ending: None,
        };
        self.sessions.open(SessionId::opened_by(MemberId(0), self.first_zxid()), record, &mut self.digest);
    }

    /// Describes the ephemeral nodes for which `path_of` returns a path, given their own path and data, as nodes at that path.
    /// Pass them to [`Tree::retain`] after [`Tree::begin`] has deleted the originals.
    pub fn copy_ephemerals(&self, path_of: impl Fn(&str, &[u8]) -> Option<String>) -> Vec<Create> {
        let ephemerals = self.sessions.iter().flat_map(|(_, session)| &session.ephemerals);
        let copies = ephemerals.filter_map(|(_, id)| {
            let data = self.nodes.get(*id).data.shared()?;
            let path = path_of(&self.nodes.path(*id), &data)?;
            let acl = self.nodes.acl(*id).to_vec();
            Some(Create { path, data: Some(data), mode: CreateMode::Ephemeral, acl })
        });
        copies.collect()
    }

    /// Creates nodes in the placeholder session, directly after [`Tree::open_lease_wait`]. Skips those that a quota or a limit
    /// does not allow.
    pub fn retain(&mut self, nodes: &[Create], now_ms: i64) {
        let Some(session) = self.lease_wait() else { return };
        let author = Author { session, identities: [Identity::superuser()].into(), ..Author::default() };
        for node in nodes {
            _ = self.create(node, &mut Work::new(self.zxid, now_ms, &author));
        }
    }

    /// Returns the session opened by [`Tree::open_lease_wait`], until it expires.
    #[must_use]
    pub fn lease_wait(&self) -> Option<SessionId> {
        Some(SessionId::opened_by(MemberId(0), self.first_zxid())).filter(|id| self.sessions.get(*id).is_some())
    }

    /// Returns whether an existing node was created or set after `zxid`. Scans all nodes.
    #[must_use]
    pub fn has_writes_after(&self, zxid: Zxid) -> bool {
        let slots = (0..self.nodes.slot_count()).map(|slot| NodeId(slot as u32));
        slots.filter_map(|id| self.nodes.try_get(id)).any(|node| node.mzxid > zxid)
    }

    /// Returns the time of the last write to an existing node, in milliseconds since the Unix epoch. Scans all nodes.
    #[must_use]
    pub fn last_written_ms(&self) -> i64 {
        let slots = (0..self.nodes.slot_count()).map(|slot| NodeId(slot as u32));
        // An earlier write has a later time if the clock was ahead.
        let last = slots.filter_map(|id| self.nodes.try_get(id)).max_by_key(|node| (node.mzxid, node.mtime_ms));
        last.map_or(0, |node| node.mtime_ms)
    }
}
