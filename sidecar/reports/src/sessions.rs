//! Sessions, with the locks and service instances that they own.

use std::collections::HashMap;

use quorate::{Admin, EphemeralFilter, SessionId, SessionInfo};
use quorate_recipes::{
    Result,
    internal::{instance_name, queues},
};
use serde::Serialize;

use super::{locks::kind_of, problem::any_contains};

const NODES_MAX: usize = 1_000;

/// A live session.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
pub struct Session {
    /// The session id, as `0x` and 16 digits.
    pub id: String,
    /// The name that the client gave itself.
    pub client_name: String,
    /// The client's name in the audit log. Known only if it is connected to the server that responded.
    pub identity: Option<String>,
    /// The client's IP address. Known only if it is connected to the server that responded.
    pub address: Option<String>,
    /// Whether the session expires as soon as the client's process exits. Known only if the client is connected to the
    /// server that responded.
    pub crash_detection: Option<bool>,
    /// With crash detection, how long the session outlives the process.
    pub crash_delay_ms: Option<u128>,
    /// The member that the session was last attached to.
    pub member: u32,
    /// Whether the client is connected to the server that responded.
    pub connected_here: bool,
    /// The session timeout.
    pub timeout_ms: u128,
    /// The number of times that the client has connected with this session.
    pub attachment: u64,
    /// The number of its ephemeral nodes.
    pub ephemerals: u64,
    /// The number of locks and leaderships that it holds.
    pub held: usize,
    /// The number of locks and leaderships that it waits for.
    pub awaited: usize,
    /// The number of service instances that it has registered.
    pub instances: usize,
    /// What it owns, as far as the caller may read that.
    #[serde(skip)]
    pub owned: Owned,
}

/// What a session owns.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
pub struct Owned {
    /// Its entries in wait queues, by path.
    pub locks: Vec<OwnedLock>,
    /// Its service instances.
    pub instances: Vec<OwnedInstance>,
    /// The paths of its oldest 1,000 ephemeral nodes.
    pub nodes: Vec<String>,
}

/// A session's entry in a wait queue.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
pub struct OwnedLock {
    /// The path of the lock or election.
    pub path: String,
    /// The kind of the lock.
    pub kind: &'static str,
    /// Whether the session holds rather than waits.
    pub holds: bool,
    /// 0 for a holder, and 1 for the first waiter.
    pub position: usize,
    /// The fencing token.
    pub token: u64,
    /// When the session joined the queue.
    pub since_ms: i64,
}

/// A session's service instance.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
pub struct OwnedInstance {
    /// The name of the service.
    pub service: String,
    /// The id of the instance.
    pub id: String,
}

/// One session with what it owns.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(JsonSchema))]
pub struct Details<'a> {
    session: Option<&'a Session>,
    #[serde(flatten)]
    owned: &'a Owned,
}

/// Parses a session id in the hexadecimal form that reports and logs show.
#[must_use]
pub fn parse_id(text: &str) -> Option<SessionId> {
    let digits = text.strip_prefix("0x").filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
    u64::from_str_radix(digits, 16).ok().map(SessionId)
}

/// Whether a session has crash detection, or `None` unless the server that it is connected to has described it.
#[must_use]
pub fn has_crash_detection(session: &SessionInfo) -> Option<bool> {
    (session.connected_here || session.identity.is_some()).then_some(session.crash_delay.is_some())
}

/// Adds what they own to sessions that [`Admin::sessions`] has listed.
///
/// # Errors
/// See [`Admin::ephemerals`].
pub async fn describe(admin: &Admin, sessions: Vec<SessionInfo>) -> Result<Vec<Session>> {
    // Only the data distinguishes the lock of a job from other locks.
    let (nodes, contenders) = tokio::try_join!(
        admin.ephemerals(EphemeralFilter::default()),
        admin.ephemerals(EphemeralFilter::default().sequential().data(u32::MAX)),
    )?;
    let mut owned: HashMap<SessionId, Owned> = HashMap::new();
    for queue in queues(&contenders) {
        let kind = kind_of(&queue);
        let mut waiters = 0;
        for entry in &queue.entries {
            waiters += usize::from(!entry.is_holder);
            let Some(session) = entry.participant.session else { continue };
            owned.entry(session).or_default().locks.push(OwnedLock {
                path: queue.path.clone(),
                kind,
                holds: entry.is_holder,
                position: waiters,
                token: entry.participant.token.get(),
                since_ms: entry.participant.since_ms,
            });
        }
    }
    for node in nodes {
        let Some(session) = node.owner else { continue };
        let owned = owned.entry(session).or_default();
        if let Some((service, id)) = instance_name(&node.path) {
            owned.instances.push(OwnedInstance { service: service.into(), id: id.into() });
        }
        if owned.nodes.len() < NODES_MAX {
            owned.nodes.push(node.path);
        }
    }
    let describe = |info: SessionInfo| {
        let owned = owned.remove(&info.id).unwrap_or_default();
        let held = owned.locks.iter().filter(|lock| lock.holds).count();
        Session {
            crash_detection: has_crash_detection(&info),
            crash_delay_ms: info.crash_delay.map(|delay| delay.as_millis()),
            id: info.id.to_string(),
            client_name: info.client_name,
            identity: info.identity,
            address: info.address.map(|address| address.to_string()),
            member: info.member,
            connected_here: info.connected_here,
            timeout_ms: info.timeout.as_millis(),
            attachment: info.attachment,
            ephemerals: info.ephemerals,
            held,
            awaited: owned.locks.len() - held,
            instances: owned.instances.len(),
            owned,
        }
    };
    Ok(sessions.into_iter().map(describe).collect())
}

impl Session {
    /// Whether the id, client name, identity or address contains `query`, which is in lower case.
    #[must_use]
    pub fn matches(&self, query: &str) -> bool {
        any_contains(
            [Some(&*self.id), Some(&*self.client_name), self.identity.as_deref(), self.address.as_deref()],
            query,
        )
    }
}

impl<'a> Details<'a> {
    /// `None` stands for a session that has expired or closed.
    #[must_use]
    pub fn new(session: Option<&'a Session>) -> Self {
        static NOTHING: Owned = Owned { locks: Vec::new(), instances: Vec::new(), nodes: Vec::new() };
        Self { session, owned: session.map_or(&NOTHING, |session| &session.owned) }
    }
}
