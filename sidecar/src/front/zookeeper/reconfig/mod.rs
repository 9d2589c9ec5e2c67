//! ZooKeeper's `reconfig` request, which changes the membership.
//!
//! It does not pass through the session's queue, so the connection orders it: it starts after all earlier requests have
//! completed, and later ones are held back until it finishes. Pings bypass it, because a new member can take longer
//! than the session timeout to catch up. It has no task: if the connection closes, a proposed change still proceeds.
//!
//! The permission is checked before the arguments, whereas ZooKeeper checks it last. The response has the new contents
//! of `/zookeeper/config`. A member that removes itself responds as soon as the change is committed, with the future
//! server lines. The version in that response is valid for `fromConfig`, although the node later gets a higher one.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use quorate_tree::{DesiredMembership, Identity, Permissions, Stat, Zxid, allows};
use quorate_wire::{ErrorCode, OpCode, Reconfig};
use tracing::warn;

use super::{ZookeeperService, request::request_of, tag::Tag};
use crate::{
    config::Address,
    ensemble::{MemberList, MembersError},
    front::access::Requester,
    replica::RequestResult,
    session::{Attachment, Request, RequestKind, Right},
    telemetry::audit::AuditedOperation,
};

mod change;

use change::{Change, Members, Published};

const CONFIG: &str = "/zookeeper/config";
/// The operation's name in the audit log, which is the same as for gRPC.
const AUDITED_AS: &str = "change_members";
/// How long the request waits for the change to complete. After a timeout, the change still proceeds.
const DONE_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A parsed request. Parse errors are reported only after the client has been authorized, unlike in ZooKeeper.
pub(super) struct ReconfigRequest {
    xid: i32,
    change: Result<Change, String>,
    /// The configuration version that the request is conditional on.
    from: Option<i64>,
}

/// A committed membership change, with the previous contents and stat of the config node.
struct Committed {
    change: Change,
    members: Members,
    version: Zxid,
    published: Published,
    stat: Stat,
}

/// The error code for the client, and a reason for the log, because the protocol has no field for it.
struct Failed(ErrorCode, String);

impl From<MembersError> for Failed {
    fn from(error: MembersError) -> Self {
        let code = match error {
            MembersError::Impossible(_) => ErrorCode::BAD_ARGUMENTS,
            MembersError::Outdated { .. } | MembersError::PendingRemoval(_) => ErrorCode::RECONFIG_IN_PROGRESS,
            MembersError::Unfinished | MembersError::Upgrade(_) => ErrorCode::NEW_CONFIG_NO_QUORUM,
            MembersError::Stopped(_) => ErrorCode::OPERATION_TIMEOUT,
        };
        Self(code, error.to_string())
    }
}

impl ReconfigRequest {
    pub(super) fn new(xid: i32, request: &Reconfig<'_>) -> Self {
        Self { xid, change: Change::parse(request), from: Some(request.current_config_id).filter(|from| *from != -1) }
    }

    /// Returns a lazy future that performs the change, and yields its response as a request for the session's queue.
    pub(super) fn execute<'a>(self, service: &'a ZookeeperService, by: &Attachment) -> BoxFuture<'a, Request> {
        let xid = self.xid;
        let requester = by.requester();
        let is_read_only = by.is_read_only();
        let answer = async move {
            if is_read_only {
                return Err(ErrorCode::NOT_READ_ONLY);
            }
            let audited = begin(service, &requester).ok_or(ErrorCode::NO_AUTH)?;
            let late = || {
                Failed(
                    ErrorCode::OPERATION_TIMEOUT,
                    "the membership change is still in progress; see `quorate member list`".into(),
                )
            };
            let changed = tokio::time::timeout(DONE_WITHIN, self.change_members(service, audited)).await;
            changed.unwrap_or_else(|_| Err(late())).map_err(|Failed(code, reason)| {
                warn!(code = code.0, reason, "reconfig request failed");
                code
            })
        };
        Box::pin(answer.map(move |answer| match answer {
            Ok(answer) => request_of(Tag::of(xid, OpCode::Reconfig), RequestKind::Answered(answer)),
            Err(code) => {
                request_of(Tag::refused(xid, Some(OpCode::Reconfig), code), RequestKind::Answered(RequestResult::Done))
            }
        }))
    }

    async fn change_members(
        self,
        service: &ZookeeperService,
        mut audited: AuditedOperation,
    ) -> Result<RequestResult, Failed> {
        let committed = self.commit(service, &mut audited).await;
        let Committed { change, published, members, version, stat } = audited.end(committed)?;
        if members.contains_key(&service.member.replica().member()) {
            return done(service, &members, version).await;
        }
        // A removed member receives no more log entries, so it would never see the updated node. Predict the result.
        let text = change.preview(&published, &members, version);
        Ok(RequestResult::Get {
            stat: Stat { mzxid: version, data_length: text.len() as u32, ..stat },
            data: Some(text.into()),
        })
    }

    async fn commit(self, service: &ZookeeperService, audited: &mut AuditedOperation) -> Result<Committed, Failed> {
        let change = self.change.map_err(|reason| Failed(ErrorCode::BAD_ARGUMENTS, reason))?;
        let list = newest_members(service).await?;
        let (data, stat) = config(service);
        let published = Published::parse(&data);
        // Also accept the member list's version, which a member returns after it has removed itself.
        let is_current = |from| from == published.version || from != 0 && from == list.version.0 as i64;
        if !self.from.is_none_or(is_current) {
            return Err(Failed(
                ErrorCode::BAD_VERSION,
                format!(
                    "the configuration version has changed to {:x}; read the configuration again and retry",
                    published.version
                ),
            ));
        }
        let members = change.applied_to(wanted(&list, &published));
        let text: Vec<String> = members.iter().map(|(member, address)| format!("{member}={address}")).collect();
        audited.about(text.join(","));
        check(service, &list, &members)?;
        let version = service.member.ensemble().change_members(members.clone(), list.version).await?;
        Ok(Committed { change, members, version, published, stat })
    }
}

/// Authorizes the change. It needs write permission on the config node, as in ZooKeeper, and the `members` permission.
fn begin(service: &ZookeeperService, requester: &Requester) -> Option<AuditedOperation> {
    let list = service.member.replica().read(|tree| tree.acl(CONFIG, &[Identity::superuser()]));
    if !list.is_ok_and(|(list, _)| allows(&list, Permissions::WRITE, &requester.1.identities)) {
        service.access.refused(requester, AUDITED_AS);
        return None;
    }
    service.access.begin(requester, Right::Members, AUDITED_AS).ok().map(AuditedOperation::changes_rules)
}

fn config(service: &ZookeeperService) -> (Bytes, Stat) {
    let node = service.member.replica().read(|tree| tree.get(CONFIG, &[Identity::superuser()]));
    let (data, stat) = node.expect("the config node cannot be deleted");
    (data.unwrap_or_default(), stat)
}

/// Reads the member list linearizably, so that it includes every acknowledged change.
async fn newest_members(service: &ZookeeperService) -> Result<MemberList, MembersError> {
    service.member.ensemble().catch_up().await?;
    let applied = service.member.replica().read(|tree| tree.roster().map(|roster| roster.zxid)).unwrap_or_default();
    loop {
        let list = service.member.ensemble().member_list();
        if list.version >= applied {
            return Ok(list);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The desired voters. A zoo.cfg may list its own server as 0.0.0.0, which is replaced by the published address.
fn wanted(list: &MemberList, published: &Published) -> Members {
    let wanted = list.entries.iter().filter(|entry| entry.wanted).map(|entry| {
        let found = published.peer(entry.member).filter(|_| !is_connectable(&entry.address));
        (entry.member, found.unwrap_or(&entry.address).clone())
    });
    wanted.collect()
}

fn is_connectable(address: &str) -> bool {
    address.parse::<Address>().is_ok_and(|address| !address.is_unspecified() && address.port() != 0)
}

/// Rejects changes that the leader could not complete now, because the protocol cannot report what they wait for.
fn check(service: &ZookeeperService, MemberList { entries, .. }: &MemberList, members: &Members) -> Result<(), Failed> {
    if !DesiredMembership::is_possible(members) {
        return Err(MembersError::impossible(members).into());
    }
    if let Some(address) = members.values().find(|address| !is_connectable(address)) {
        return Err(Failed(
            ErrorCode::BAD_ARGUMENTS,
            format!(
                "{address} is not an address that other members can connect to; \
                 use the member's host name or IP address and its peer port"
            ),
        ));
    }
    // While a change is pending, only a request that reverts it is allowed.
    let mut unfinished = entries.iter().filter(|entry| entry.wanted != entry.voter);
    if let Some(entry) = unfinished.find(|entry| entry.wanted == members.contains_key(&entry.member)) {
        let reason = format!(
            "an earlier change of member {} is pending ({}); wait for it, or run `quorate member cancel`",
            entry.member,
            entry.waits_for.as_deref().unwrap_or_default()
        );
        return Err(Failed(ErrorCode::RECONFIG_IN_PROGRESS, reason));
    }
    let is_known =
        |member| entries.iter().any(|entry| entry.member == member) || service.member.ensemble().is_leaving(member);
    if let Some(member) = members.keys().find(|member| !is_known(**member)) {
        let reason = format!("member {member} has not contacted the ensemble; start it with --join first");
        return Err(Failed(ErrorCode::NEW_CONFIG_NO_QUORUM, reason));
    }
    let status = service.member.ensemble().status();
    let down = status.members.iter().filter(|member| member.up == Some(false) && members.contains_key(&member.id));
    if 2 * down.count() >= members.len() {
        return Err(Failed(
            ErrorCode::NEW_CONFIG_NO_QUORUM,
            "a majority of the new members is unreachable; start them and retry".into(),
        ));
    }
    Ok(())
}

/// Waits until `members` are the voters and the config node lists them, then returns the node.
async fn done(service: &ZookeeperService, members: &Members, version: Zxid) -> Result<RequestResult, Failed> {
    loop {
        let list = service.member.ensemble().member_list();
        let (data, stat) = config(service);
        let voters = list.entries.iter().filter(|entry| entry.voter).map(|entry| &entry.member);
        if voters.eq(members.keys()) && Published::parse(&data).shows(members) {
            return Ok(RequestResult::Get { data: Some(data), stat });
        }
        if list.version > version {
            return Err(Failed(
                ErrorCode::BAD_VERSION,
                "a later membership change superseded this one; \
                 see `quorate member list`"
                    .into(),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
