//! The [`Tree`] type, and the dispatch of commands.
//!
//! Each command is evaluated once, in log order, and a rejection is an outcome like any other. Every command consumes
//! one zxid, and only [`Op::AdvanceZxid`] skips any.
//!
//! SDK clients number the writes of a session across connections. The tree applies the next number, answers an earlier
//! one from its stored outcomes, and rejects a later one. Write numbers make retries safe between a client and the
//! ensemble, as proposal streams (`state/members.rs`) do between members. The ZooKeeper protocol has no write numbers,
//! so its writes are ordered and deduplicated only while the client's server is running.
//!
//! Opening or resuming a session increments its attachment number. Writes from an older attachment are rejected as
//! moved.

use std::fmt;

use crate::{
    Access, Author, Change, Command, DesiredMembership, Limits, Op, Outcome, Refusal, Reply, SessionEnd, SessionId,
    Zxid,
    levels::{ACCESS_LEVEL, CLOCK_LEVEL, MEMBERSHIP_LEVEL, OBSERVER_LEVEL},
    not_a_write,
    reaping::Reaping,
    state::{
        digest::{Digest, access_item},
        members::{Members, Sequence},
        nodes::Nodes,
        quotas::Quotas,
        sessions::{SessionRecord, Sessions, Settled, is_same, password_hash},
        snapshot::Walk,
    },
    work::Work,
};

/// The replicated state of an ensemble.
pub struct Tree {
    pub(crate) limits: Limits,
    pub(crate) zxid: Zxid,
    pub(crate) members: Members,
    pub(crate) sessions: Sessions,
    pub(crate) nodes: Nodes,
    pub(crate) reaping: Reaping,
    pub(crate) quotas: Quotas,
    pub(crate) access: Access,
    pub(crate) digest: Digest,
    pub(crate) walk: Option<Walk>,
}

/// The result of [`Tree::apply`].
#[derive(Clone, Debug, PartialEq)]
pub enum Applied {
    /// The command was the next in its proposal stream, and was evaluated.
    Fresh {
        /// The zxid to report to the client: this command's, or for a retried write that of its first execution.
        zxid: Zxid,
        /// The response for the command's author.
        outcome: Outcome,
        /// The changes that the command made, in order.
        changes: Vec<Change>,
        /// Set if the command concerns an ending session. The outcome must then be withheld until
        /// [`Change::SessionEnded`], so that no client learns of the end before the session's nodes are deleted.
        told_after: Option<SessionId>,
    },
    /// The proposal is a duplicate or belongs to a replaced stream. It was ignored.
    Repeat,
    /// An earlier proposal of the stream is missing. This one was ignored, and the member must resend both.
    Gap,
}

impl Tree {
    /// Creates the tree of a new ensemble, which has only the reserved nodes.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let mut tree = Self::without_nodes(limits);
        tree.create_reserved();
        tree
    }

    pub(crate) fn without_nodes(limits: Limits) -> Self {
        Self {
            limits,
            zxid: Zxid(0),
            members: Members::default(),
            sessions: Sessions::default(),
            nodes: Nodes::new(),
            reaping: Reaping::default(),
            quotas: Quotas::default(),
            access: Access::default(),
            digest: Digest::default(),
            walk: None,
        }
    }

    /// Applies one command. It consumes the next zxid, even if it is rejected or ignored.
    pub fn apply(&mut self, command: &Command) -> Applied {
        self.zxid = self.zxid.next();
        match self.members.advance_stream(&command.lane, &mut self.digest) {
            Sequence::Past => return Applied::Repeat,
            Sequence::AfterGap => return Applied::Gap,
            Sequence::Next => {}
        }
        let mut work = Work::new(self.zxid, command.stamp_ms, &command.author);
        let (zxid, outcome) = match &command.op {
            not_a_write!() => (self.zxid, self.administer(command, &mut work)),
            write => self.write(write, &mut work),
        };
        let told_after = Some(session_of(command)).filter(|session| self.sessions.is_ending(*session));
        Applied::Fresh { zxid, outcome, changes: work.changes, told_after }
    }

    /// Applies a client's write, at most once and in order if it is numbered. Returns the outcome and its zxid.
    ///
    /// Acknowledged outcomes are discarded first, even if the write is then rejected. A retried write gets its stored
    /// outcome, or `Gap` if the client has already acknowledged that outcome.
    ///
    /// If the stored outcomes are too large, the write fails with `LimitExceeded`, which is stored like any outcome. If
    /// they are too many, it fails without consuming its number. That happens only to a client with far more writes in
    /// flight than a server allows.
    fn write(&mut self, op: &Op, work: &mut Work<'_>) -> (Zxid, Outcome) {
        let session = work.author.session;
        if let Err(refusal) = self.check_author(work.author) {
            return (self.zxid, Err(refusal.into()));
        }
        let Some(write) = work.author.write else {
            return (self.zxid, self.perform(op, work));
        };
        self.sessions.forget_answered(session, write.answered, &mut self.digest);
        let live = self.sessions.get(session).expect("the author was checked");
        if write.number < live.record.next_write {
            return match live.settled(write.number) {
                Some(settled) => (settled.zxid, settled.outcome.clone()),
                None => (self.zxid, Err(Refusal::Gap.into())),
            };
        }
        if write.number > live.record.next_write {
            return (self.zxid, Err(Refusal::Gap.into()));
        }
        if !live.has_room(&self.limits) {
            return (self.zxid, Err(Refusal::LimitExceeded.into()));
        }
        let outcome = if live.has_room_for_replies(&self.limits) {
            self.perform(op, work)
        } else {
            Err(Refusal::LimitExceeded.into())
        };
        self.sessions.settle(session, Settled::new(self.zxid, outcome.clone()), &mut self.digest);
        (self.zxid, outcome)
    }

    /// Applies any command other than a client's write.
    fn administer(&mut self, command: &Command, work: &mut Work<'_>) -> Outcome {
        match &command.op {
            Op::OpenSession { timeout_ms, password, client_name } => {
                self.open_session(command, *timeout_ms, password, client_name)
            }
            Op::AttachSession { session, password, timeout_ms } => {
                self.attach_session(command, *session, password, *timeout_ms, work)
            }
            Op::CloseSession { nodes_max } => {
                self.check_author(work.author)?;
                self.end_session(work.author.session, SessionEnd::Closed, *nodes_max, work);
                Ok(Reply::Done)
            }
            Op::ExpireSession { session, attachment, nodes_max } => {
                if self.sessions.get(*session).is_some_and(|live| live.record.attachment <= *attachment) {
                    self.end_session(*session, SessionEnd::Expired, *nodes_max, work);
                }
                Ok(Reply::Done)
            }
            Op::Reap(reap) => Ok(self.reap(reap, work)?),
            Op::PublishConfig { servers } => {
                self.publish_config(servers, work);
                Ok(Reply::Done)
            }
            Op::RegisterMember { member, disk_id, ensemble_id } => {
                self.members.register(*member, *disk_id, &mut self.digest);
                self.members.name_ensemble(*ensemble_id, &mut self.digest);
                Ok(Reply::Done)
            }
            Op::RaiseLevel { level } => {
                if self.level() < ACCESS_LEVEL && *level >= ACCESS_LEVEL {
                    self.sessions.hash_passwords(&mut self.digest);
                }
                self.members.raise_level(*level, &mut self.digest);
                self.access.level = self.level();
                Ok(Reply::Done)
            }
            Op::ChangeMembers { members, replaces } => {
                if self.level() < MEMBERSHIP_LEVEL || !DesiredMembership::is_possible(members) {
                    return Err(Refusal::BadArguments.into());
                }
                if *replaces != self.roster().map_or(Zxid(0), |desired| desired.zxid) {
                    return Err(Refusal::BadVersion.into());
                }
                self.members
                    .set_desired(DesiredMembership { members: members.clone(), zxid: self.zxid }, &mut self.digest);
                Ok(Reply::Done)
            }
            Op::EnrolObserver => {
                if self.level() < OBSERVER_LEVEL {
                    return Err(Refusal::BadArguments.into());
                }
                self.members.enrol(self.zxid.0, &mut self.digest);
                Ok(Reply::Done)
            }
            Op::AdvanceZxid { clock_ms } => {
                if self.level() < CLOCK_LEVEL {
                    return Err(Refusal::BadArguments.into());
                }
                let skipped = self.zxid..Zxid::at(*clock_ms);
                if !skipped.is_empty() {
                    self.zxid = skipped.end;
                    self.members.skip(skipped, &mut self.digest);
                }
                Ok(Reply::Done)
            }
            Op::SetAccess { rules, replaces } => {
                if self.level() < ACCESS_LEVEL {
                    return Err(Refusal::BadArguments.into());
                }
                if *replaces != self.access.zxid() {
                    return Err(Refusal::BadVersion.into());
                }
                self.set_access(Access::new(rules.clone(), self.zxid));
                Ok(Reply::Done)
            }
            Op::Create(_)
            | Op::SetData(_)
            | Op::SetAcl(_)
            | Op::Delete(_)
            | Op::Multi(_)
            | Op::Join(_)
            | Op::Leave { .. }
            | Op::Conditional(_) => {
                unreachable!("these are writes")
            }
        }
    }

    pub(crate) fn set_access(&mut self, access: Access) {
        if self.access.zxid() > Zxid(0) {
            self.digest.remove(access_item(&self.access));
        }
        self.digest.add(access_item(&access));
        self.access = access;
        self.access.level = self.level();
    }

    /// Fails with `BadArguments` for a password of the wrong length, and with `LimitExceeded` at the session limit.
    fn open_session(&mut self, command: &Command, timeout_ms: u32, password: &[u8], client_name: &str) -> Outcome {
        let password = self.kept_password(password).ok_or(Refusal::BadArguments)?;
        if self.sessions.count() >= self.limits.sessions_max {
            return Err(Refusal::LimitExceeded.into());
        }
        let session = SessionId::opened_by(command.lane.member, self.zxid);
        let record = SessionRecord {
            timeout_ms,
            password,
            client_name: cut(client_name, self.limits.client_name_bytes_max).into(),
            member: command.lane.member,
            attachment: 1,
            next_write: 1,
            ending: None,
        };
        self.sessions.open(session, record, &mut self.digest);
        Ok(Reply::Opened { session, timeout_ms, attachment: 1 })
    }

    fn attach_session(
        &mut self,
        command: &Command,
        session: SessionId,
        password: &[u8],
        timeout_ms: u32,
        work: &mut Work<'_>,
    ) -> Outcome {
        let live = self.sessions.get(session).ok_or(Refusal::SessionExpired)?;
        // Check the password first, so that knowing a session id is not enough to disturb its owner.
        if !self.kept_password(password).is_some_and(|given| is_same(&live.record.password, &given)) {
            return Err(Refusal::WrongPassword.into());
        }
        if live.record.ending.is_some() {
            return Err(Refusal::SessionExpired.into());
        }
        let (attachment, next_write) = self.sessions.change(session, &mut self.digest, |record| {
            record.timeout_ms = timeout_ms;
            record.member = command.lane.member;
            record.attachment += 1;
            (record.attachment, record.next_write)
        });
        work.changes.push(Change::SessionAttached { session, attachment });
        Ok(Reply::Attached { timeout_ms, attachment, next_write })
    }

    /// Converts a command's password to its stored form, or returns `None` if its length is invalid.
    fn kept_password(&self, given: &[u8]) -> Option<[u8; 16]> {
        let hashes = self.level() >= ACCESS_LEVEL;
        match given.len() {
            16 if hashes => Some(password_hash(given)),
            16 => given.try_into().ok(),
            32 if hashes => given[..16].try_into().ok(),
            _ => None,
        }
    }

    /// Whether `password` belongs to this session, compared in constant time.
    #[must_use]
    pub fn password_matches(&self, session: SessionId, password: &[u8]) -> bool {
        let kept = self.kept_password(password).filter(|_| password.len() == 16);
        let live = self.sessions.get(session);
        live.zip(kept).is_some_and(|(live, given)| is_same(&live.record.password, &given))
    }

    /// Returns the access policy and the tokens.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    fn check_author(&self, author: &Author) -> Result<(), Refusal> {
        let live = self.sessions.get(author.session).filter(|live| live.record.ending.is_none());
        let live = live.ok_or(Refusal::SessionExpired)?;
        if author.attachment == live.record.attachment { Ok(()) } else { Err(Refusal::SessionMoved) }
    }

    /// Returns the ensemble's feature level.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.members.level()
    }

    /// Returns the zxid of the last applied command.
    #[must_use]
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Whether a recent [`Op::AdvanceZxid`] has skipped `zxid`. A client that has seen it knows changes that this tree
    /// lacks, for example because the members' disks were returned to an earlier state.
    #[must_use]
    pub fn has_skipped(&self, zxid: Zxid) -> bool {
        self.members.skipped().any(|skipped| skipped.contains(&zxid))
    }

    /// Returns the limits that the tree enforces.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns the hash of the whole replicated state, which is maintained incrementally.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest.at(self.zxid)
    }

    /// Recomputes the digest by scanning the whole state. A difference from [`Tree::digest`] indicates a bug or memory
    /// corruption.
    #[must_use]
    pub fn digest_recomputed(&self) -> u64 {
        self.digest_of_all().at(self.zxid)
    }

    pub(crate) fn digest_of_all(&self) -> Digest {
        let mut digest = Digest::default();
        self.members.add_to(&mut digest);
        self.sessions.add_to(&mut digest);
        self.nodes.add_to(&mut digest);
        if self.access.zxid() > Zxid(0) {
            digest.add(access_item(&self.access));
        }
        digest
    }

    /// Returns the total size of the paths and data of all nodes.
    #[must_use]
    pub fn node_bytes(&self) -> u64 {
        self.digest.node_bytes()
    }

    /// Returns the number of nodes, including reserved ones. Like ZooKeeper, it counts the root twice, so a new tree
    /// has five.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.count() + 1
    }
}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tree")
            .field("zxid", &self.zxid)
            .field("nodes", &self.nodes.count())
            .field("sessions", &self.sessions.count())
            .finish_non_exhaustive()
    }
}

/// The session that a command resumes or expires, or else its author's session.
fn session_of(command: &Command) -> SessionId {
    match &command.op {
        Op::AttachSession { session, .. } | Op::ExpireSession { session, .. } => *session,
        _ => command.author.session,
    }
}

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
fn cut(text: &str, bytes_max: usize) -> &str {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}
