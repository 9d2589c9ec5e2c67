//! Requests of operators to members.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use quorate_proto::v1;

use crate::{
    authorization::Authorization,
    backup::Backup,
    connection::{runtime::within_shared, transport},
    endpoints::{Endpoints, IntoSeeds, Seed},
    error::{Error, Result},
    operations::stat::SessionId,
    tls::Tls,
};

/// How long one question may take, unless told otherwise.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long a member may take to say how it is when another one has said it.
const BEHIND_ANOTHER_MAX: Duration = Duration::from_secs(2);

/// Asks members about themselves and their ensemble. Needs no session.
///
/// Unless a method says otherwise, it asks one member after the other, in random order, until one answers. Each member
/// gets its share of the time, so that a silent one does not use up that of the others.
///
/// # Cancel safety
/// Methods that only read can be dropped at any time. If one that changes something is dropped, the change may or may
/// not take effect.
#[derive(Debug, Clone)]
pub struct Admin {
    endpoints: Endpoints,
    timeout: Duration,
    tls: Tls,
    authorization: Authorization,
}

/// The role of a member in its ensemble.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// The role is unknown.
    Unknown,
    /// It decides the order of changes.
    Leader,
    /// It follows the leader and votes.
    Follower,
    /// It is trying to become leader.
    Candidate,
    /// It follows the leader but has no vote.
    Observer,
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Observer => "observer",
        })
    }
}

/// The status of a member, as the member itself reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The id of the member.
    pub id: u32,
    /// The role of the member.
    pub role: Role,
    /// The id of the current leader, as far as this member knows.
    pub leader: Option<u32>,
    /// The term of that leader.
    pub term: u64,
    /// The zxid of the last change that this member has applied.
    pub zxid: u64,
    /// The digest of the tree at that zxid. It is the same on all members with the same tree.
    pub digest: u64,
    /// Number of sessions in the ensemble.
    pub sessions: u64,
    /// Number of nodes in the tree.
    pub znodes: u64,
    /// Number of watches on this member.
    pub watches: u64,
    /// Number of clients connected to this member.
    pub connections: u64,
    /// All members of the ensemble, as this member knows them.
    pub members: Vec<MemberInfo>,
    /// The version of the member's program.
    pub version: String,
    /// Why it does not serve clients at the moment. Empty if it does.
    pub not_ready: Vec<String>,
    /// Whether it serves clients at the moment.
    pub ready: bool,
    /// The index of the last log entry that it has applied.
    pub log_index: u64,
    /// The index of the last log entry in its newest snapshot.
    pub snapshot_index: u64,
    /// How many of the running voters may fail before the majority is lost. `None` if there is no majority already, or
    /// if the member runs an earlier version.
    pub may_fail: Option<u32>,
    /// Problems that do not stop it from serving clients, but that an operator may want to act on. One sentence each.
    pub warnings: Vec<String>,
    /// The addresses on which it listens. Empty if the member runs an earlier version.
    pub doors: Vec<DoorInfo>,
    /// The level of the rules that the ensemble follows; see [`Admin::finish_upgrade`].
    pub level: u32,
    /// Its wall clock when it answered. 1970 if the member runs an earlier version.
    pub clock: SystemTime,
    /// The longest time that it took to write to its log durably, of the last minute or two.
    pub slowest_flush: Duration,
    /// The feed address that it follows, if it is an observer and has found one.
    pub upstream: Option<String>,
    /// Number of connections between an observer and a voter; 0 on a voter, and while there is no way to one.
    pub hops: u32,
    /// Number of observers that follow it directly.
    pub fed: u32,
}

/// The rules of access of an ensemble, and its tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessInfo {
    /// Whether they refuse anything.
    pub mode: AccessMode,
    /// The rules as they were written, in TOML.
    pub rules: String,
    /// Changes with the rules and the tokens.
    pub version: u64,
    /// The valid tokens.
    pub tokens: Vec<TokenInfo>,
}

/// Whether rules of access refuse anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AccessMode {
    /// There are none.
    Off,
    /// What they do not grant is done and reported.
    Trial,
    /// What they do not grant is refused.
    On,
}

/// What is known of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenInfo {
    /// Who shows it is `token:` and this name.
    pub name: String,
    /// Tells it from other tokens with the same name.
    pub id: String,
    /// When it was made.
    pub since: SystemTime,
}

/// What finishing an upgrade has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinishedUpgrade {
    /// The level of the rules that the ensemble follows now.
    pub level: u32,
    /// The level before.
    pub level_before: u32,
}

/// An address on which a member listens, and how many connections it has.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DoorInfo {
    /// `client`, `peer`, `admin` or `zookeeper`.
    pub name: String,
    /// Number of open connections, without the one that this request uses.
    pub connections: u64,
    /// The maximum number of connections.
    pub connections_max: u64,
    /// Number of connections refused since the start of the member because the maximum was reached.
    pub turned_away: u64,
}

/// A member, as another member knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// The id of the member.
    pub id: u32,
    /// The address at which other members reach it.
    pub peer_address: String,
    /// Whether it has a vote.
    pub voter: bool,
    /// The index of the last log entry it is known to have. Only the leader knows this of other members.
    pub matched_index: Option<u64>,
    /// Whether it answers the member that was asked. `None` if that is not known yet, or if the member asked runs an
    /// earlier version.
    pub up: Option<bool>,
    /// Why it does not answer.
    pub trouble: Option<String>,
    /// Its role, as it reported a second ago. `Unknown` if it is down.
    pub role: Role,
    /// The zxid of the last change it has applied, as it reported a second ago.
    pub zxid: Option<u64>,
    /// Whether it serves clients, as it reported a second ago.
    pub ready: Option<bool>,
    /// The version of its program, as it reported a second ago.
    pub version: Option<String>,
    /// How many bytes it may still write to its disk, as it reported a second ago.
    pub disk_free_bytes: Option<u64>,
}

/// A session, as the member that was asked knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionInfo {
    /// The id of the session.
    pub id: SessionId,
    /// How long the ensemble keeps the session without a sign of life.
    pub timeout: Duration,
    /// The member that the session was last attached to.
    pub member: u32,
    /// How often the session was attached to a member.
    pub attachment: u64,
    /// Number of ephemeral nodes that belong to the session.
    pub ephemerals: u64,
    /// The name that the client gave itself.
    pub client_name: String,
    /// Whether the client is connected to the member that was asked.
    pub connected_here: bool,
}

/// A snapshot on the disk of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// The zxid of the last change in the snapshot.
    pub zxid: u64,
    /// Its size on disk.
    pub bytes: u64,
}

impl Admin {
    /// Sends requests to these addresses, given as for [`Client::builder`](crate::Client::builder).
    pub fn new(seeds: impl IntoSeeds) -> Result<Self> {
        Ok(Self::over(Endpoints::parse(&seeds.into_seeds())?, Tls::from_env(), Authorization::from_env()))
    }

    /// Sets how long one request may take. Default: 10 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the certificates for addresses that begin with `https://`. Default: what the environment says; see [`Tls`].
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = tls;
        self
    }

    /// Shows this token to members, as [`ClientBuilder::token`](crate::ClientBuilder::token) does.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.authorization = Authorization::Token(token.into().into());
        self
    }

    /// Shows the token in this file, as [`ClientBuilder::token_file`](crate::ClientBuilder::token_file) does.
    pub fn token_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.authorization = Authorization::TokenFile(Arc::new(file.into()));
        self
    }

    /// Asks as a user, given as `user:password`: the super user of the ensemble is one of its operators.
    pub fn user(mut self, user: impl Into<Vec<u8>>) -> Self {
        self.authorization = Authorization::User(user.into().into());
        self
    }

    pub(crate) fn over(endpoints: Endpoints, tls: Tls, authorization: Authorization) -> Self {
        Self { endpoints, timeout: TIMEOUT, tls, authorization }
    }

    /// The addresses, as given.
    pub fn endpoints(&self) -> Vec<String> {
        self.endpoints.seeds().iter().map(Seed::to_string).collect()
    }

    /// The status of the first member that answers. All members are asked at the same time.
    pub async fn status(&self) -> Result<MemberStatus> {
        let mut answers: FuturesUnordered<_> =
            self.endpoints.shuffled().into_iter().map(|seed| self.status_of(seed)).collect();
        let mut trouble = Error::Closed;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(status) => return Ok(status),
                Err(error) => trouble = error,
            }
        }
        Err(trouble)
    }

    async fn status_of(&self, seed: Seed) -> Result<MemberStatus> {
        let one = Self { endpoints: Endpoints::one(seed), ..self.clone() };
        one.ask(|mut admin| async move { admin.status(v1::StatusRequest {}).await }).await.map(MemberStatus::from)
    }

    /// The status of the member at each address, or why it is missing, in the order given. All members are asked at the
    /// same time. Once one has answered, the others have two more seconds: members answer this at once.
    pub async fn status_of_each(&self) -> Vec<(String, Result<MemberStatus>)> {
        within_shared(self.ask_each()).await
    }

    async fn ask_each(&self) -> Vec<(String, Result<MemberStatus>)> {
        let seeds = self.endpoints.seeds();
        let asked =
            seeds.iter().enumerate().map(|(place, seed)| async move { (place, self.status_of(seed.clone()).await) });
        let mut asked: FuturesUnordered<_> = asked.collect();
        let mut answers: Vec<Option<Result<MemberStatus>>> = seeds.iter().map(|_| None).collect();
        let mut late = None;
        loop {
            let next = match late {
                Some(late) => tokio::time::timeout_at(late, asked.next()).await,
                None => Ok(asked.next().await),
            };
            let Ok(Some((place, answer))) = next else { break };
            if answer.is_ok() && late.is_none() {
                late = Some(tokio::time::Instant::now() + BEHIND_ANOTHER_MAX);
            }
            answers[place] = Some(answer);
        }
        let silent = |seed: &Seed| {
            let message = format!("{seed}: no answer, {BEHIND_ANOTHER_MAX:?} after that of another member");
            Err(Error::Unreachable { message })
        };
        seeds
            .iter()
            .zip(answers)
            .map(|(seed, answer)| (seed.to_string(), answer.unwrap_or_else(|| silent(seed))))
            .collect()
    }

    /// The sessions of the ensemble, as the member that answers knows them.
    pub async fn sessions(&self) -> Result<Vec<SessionInfo>> {
        let mut sessions: Vec<SessionInfo> = Vec::new();
        loop {
            let request = v1::ListSessionsRequest { after: sessions.last().map_or(0, |last| last.id.0) };
            let page = self.ask(|mut admin| async move { admin.list_sessions(request).await }).await?;
            let more = page.more && !page.sessions.is_empty();
            sessions.extend(page.sessions.into_iter().map(SessionInfo::from));
            if !more {
                return Ok(sessions);
            }
        }
    }

    /// Ends a session as if its timeout had passed. Waits for a majority of members.
    pub async fn expire(&self, session: SessionId) -> Result<()> {
        let request = v1::ExpireSessionRequest { session_id: session.0 };
        self.ask(|mut admin| async move { admin.expire_session(request).await }).await.map(|_| ())
    }

    /// Lets a member write a snapshot of its tree now, and waits until it is on disk. Meant for an `Admin` with one
    /// address.
    pub async fn snapshot(&self) -> Result<SnapshotInfo> {
        let reply = self.ask(|mut admin| async move { admin.snapshot(v1::SnapshotRequest {}).await }).await?;
        Ok(SnapshotInfo { zxid: reply.zxid, bytes: reply.bytes })
    }

    /// Has a member write a snapshot with everything that was acknowledged before this call, and gets it as it is received: what
    /// `quorate snapshot restore` takes. Only for operators, also in plain text.
    pub async fn backup(&self) -> Result<Backup> {
        let parts = self.ask(|mut admin| async move { admin.backup(v1::BackupRequest {}).await }).await?;
        Backup::begin(parts).await
    }

    /// Lets the leader hand over to another member. The leader must be among the addresses.
    pub async fn transfer(&self, to: u32) -> Result<()> {
        let request = v1::TransferLeadershipRequest { to };
        self.ask(|mut admin| async move { admin.transfer_leadership(request).await }).await.map(|_| ())
    }

    /// Has the ensemble follow the newest rules that its version knows. All members must run it, and answer. Members of earlier
    /// versions cannot come back after that.
    pub async fn finish_upgrade(&self) -> Result<FinishedUpgrade> {
        let request = v1::FinishUpgradeRequest {};
        let reply = self.ask(|mut admin| async move { admin.finish_upgrade(request).await }).await?;
        Ok(FinishedUpgrade { level: reply.level, level_before: reply.level_before })
    }

    /// The rules of access and the tokens of the ensemble.
    pub async fn access(&self) -> Result<AccessInfo> {
        let request = v1::GetAccessRequest {};
        let reply = self.ask(|mut admin| async move { admin.get_access(request).await }).await?;
        Ok(AccessInfo {
            mode: reply.mode().into(),
            rules: reply.rules,
            version: reply.version,
            tokens: reply.tokens.into_iter().map(TokenInfo::from).collect(),
        })
    }

    /// Replaces the rules of access, given in TOML, and returns their version. With the version of [`Admin::access`] it fails if
    /// they were changed since. Waits for a majority of members.
    pub async fn set_access(&self, rules: &str, version: Option<u64>) -> Result<u64> {
        let request = v1::SetAccessRequest { rules: rules.into(), version };
        let reply = self.ask(|mut admin| {
            let request = request.clone();
            async move { admin.set_access(request).await }
        });
        Ok(reply.await?.version)
    }

    /// The name of the rule that lets somebody do something, whether the rules are on or not; `None` if there is none. `who` is
    /// an identity such as `x509:CN=web`, a group, or the name of a rule. `verb` is `read`, `write` or `acl` with a path, or
    /// `ensemble` with what is to be done.
    pub async fn can(&self, who: &str, verb: &str, path: &str) -> Result<Option<String>> {
        let request = v1::CheckAccessRequest { who: who.into(), verb: verb.into(), path: path.into() };
        let reply = self.ask(|mut admin| {
            let request = request.clone();
            async move { admin.check_access(request).await }
        });
        let reply = reply.await?;
        Ok(reply.allowed.then_some(reply.rule))
    }

    /// Makes a token with this name, which nobody can be told again. Waits for a majority of members.
    ///
    /// # Cancel safety
    /// If it is dropped, there may be a token that nobody has; [`Admin::end_tokens`] ends it.
    pub async fn issue_token(&self, name: &str) -> Result<String> {
        let request = v1::IssueTokenRequest { name: name.into() };
        let reply = self.ask(|mut admin| {
            let request = request.clone();
            async move { admin.issue_token(request).await }
        });
        Ok(reply.await?.token)
    }

    /// Ends the tokens with a name, or only the one with this id, and the connections that they proved. Returns how many there
    /// were. Waits for a majority of members.
    pub async fn end_tokens(&self, name: &str, id: Option<&str>) -> Result<u32> {
        let request = v1::EndTokensRequest { name: name.into(), id: id.unwrap_or_default().into() };
        let reply = self.ask(|mut admin| {
            let request = request.clone();
            async move { admin.end_tokens(request).await }
        });
        Ok(reply.await?.ended)
    }

    /// Gets the certificate that an invitation promises, for a public key (a `SubjectPublicKeyInfo` in DER): the new one and its
    /// chain, in DER. Needs no certificate, and addresses with `https://`.
    pub async fn enroll(&self, claims: Vec<u8>, public_key: Vec<u8>) -> Result<Vec<Vec<u8>>> {
        let request = v1::EnrollRequest { claims: claims.into(), public_key: public_key.into() };
        let reply = self.ask(|mut admin| {
            let request = request.clone();
            async move { admin.enroll(request).await }
        });
        Ok(reply.await?.chain.into_iter().map(Into::into).collect())
    }

    /// Asks one address after the other until one gives an answer that is its own to give.
    pub(crate) async fn ask<T, F, Fut>(&self, question: F) -> Result<T>
    where
        F: Fn(transport::AdminClient) -> Fut,
        Fut: Future<Output = Result<transport::Response<T>, transport::Status>>,
    {
        let mut trouble = Error::Closed;
        let unreachable = |message| Error::Unreachable { message };
        let tls = self.endpoints.connector(&self.tls)?;
        let seeds = self.endpoints.shuffled();
        let within = self.timeout / seeds.len().try_into().unwrap_or(u32::MAX).max(1);
        for seed in seeds {
            let asked = async {
                let (admin, connection) = transport::admin(&seed, tls.as_ref(), &self.authorization, within).await?;
                let answer = question(admin).await.map(transport::Response::into_inner);
                answer.map_err(|status| connection.failure(status))
            };
            match within_shared(async { tokio::time::timeout(within, asked).await }).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(failure)) if failure.is_final() => return Err(failure.into()),
                Ok(Err(failure @ transport::Failure::Tls(_))) => trouble = failure.into(),
                // Another member may have another answer; if none has, this one says more than that others are away.
                Ok(Err(transport::Failure::Refused(_, message))) => trouble = Error::Refused { message },
                Ok(Err(_)) | Err(_) if matches!(trouble, Error::Refused { .. }) => {}
                Ok(Err(failure)) => trouble = unreachable(format!("{seed}: {failure}")),
                Err(_) => trouble = unreachable(format!("{seed}: no answer within {within:?}")),
            }
        }
        Err(trouble)
    }
}

impl From<v1::AccessMode> for AccessMode {
    fn from(mode: v1::AccessMode) -> Self {
        match mode {
            v1::AccessMode::Off => Self::Off,
            v1::AccessMode::Trial => Self::Trial,
            v1::AccessMode::On => Self::On,
        }
    }
}

impl From<v1::Token> for TokenInfo {
    fn from(token: v1::Token) -> Self {
        let since = Duration::from_millis(token.since_ms.try_into().unwrap_or(0));
        Self { name: token.name, id: token.id, since: SystemTime::UNIX_EPOCH + since }
    }
}

impl From<v1::Role> for Role {
    fn from(role: v1::Role) -> Self {
        match role {
            v1::Role::Unspecified => Self::Unknown,
            v1::Role::Leader => Self::Leader,
            v1::Role::Follower => Self::Follower,
            v1::Role::Candidate => Self::Candidate,
            v1::Role::Observer => Self::Observer,
        }
    }
}

impl From<v1::StatusReply> for MemberStatus {
    fn from(reply: v1::StatusReply) -> Self {
        Self {
            id: reply.id,
            role: reply.role().into(),
            leader: (reply.leader != 0).then_some(reply.leader),
            term: reply.term,
            zxid: reply.zxid,
            digest: reply.digest,
            sessions: reply.sessions,
            znodes: reply.znodes,
            watches: reply.watches,
            connections: reply.connections,
            members: reply.members.into_iter().map(MemberInfo::from).collect(),
            version: reply.version,
            not_ready: reply.not_ready,
            ready: reply.ready,
            log_index: reply.log_index,
            snapshot_index: reply.snapshot_index,
            may_fail: reply.may_fail,
            warnings: reply.warnings,
            doors: reply.doors.into_iter().map(DoorInfo::from).collect(),
            level: reply.level,
            clock: SystemTime::UNIX_EPOCH + Duration::from_millis(reply.clock_ms.try_into().unwrap_or(0)),
            slowest_flush: Duration::from_micros(reply.slowest_flush_us),
            upstream: Some(reply.upstream).filter(|upstream| !upstream.is_empty()),
            hops: reply.hops,
            fed: reply.fed,
        }
    }
}

impl From<v1::Door> for DoorInfo {
    fn from(door: v1::Door) -> Self {
        let v1::Door { name, connections, connections_max, turned_away } = door;
        Self { name, connections, connections_max, turned_away }
    }
}

impl From<v1::Member> for MemberInfo {
    fn from(member: v1::Member) -> Self {
        Self {
            id: member.id,
            role: member.role().into(),
            peer_address: member.peer_address,
            voter: member.voter,
            matched_index: member.matched_index,
            up: member.up,
            trouble: Some(member.trouble).filter(|trouble| !trouble.is_empty()),
            zxid: member.zxid,
            ready: member.ready,
            version: Some(member.version).filter(|version| !version.is_empty()),
            disk_free_bytes: member.disk_free_bytes,
        }
    }
}

impl From<v1::SessionInfo> for SessionInfo {
    fn from(session: v1::SessionInfo) -> Self {
        Self {
            id: SessionId(session.session_id),
            timeout: Duration::from_millis(session.timeout_ms.into()),
            member: session.member_id,
            attachment: session.attachment,
            ephemerals: session.ephemerals,
            client_name: session.client_name,
            connected_here: session.connected_here,
        }
    }
}
