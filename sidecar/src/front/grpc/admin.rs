//! The `quorate.v1.Admin` service, which serves administrative requests on the client listener.

use std::sync::Arc;

use quorate_proto::v1::{self as proto, admin_server::Admin};
use quorate_tree::{EPHEMERALS_AT_ONCE, MemberId, Op, Reply, SessionId};
use tonic::{Code, Request, Response, Status};
use tracing::info;

use super::{access_rules, backup, cannot, ephemerals, identify, members, observers, server_name};
use crate::{
    advice::Diagnostic,
    blocking::spawn_blocking,
    ensemble::Owned,
    front::{Access, Context, Member},
    net::{Caller, SocketListener},
    session::Right,
    status::{HIDDEN_WARNINGS, Role, Status as MemberStatus, StatusSource as _},
    telemetry::audit::AuditedOperation,
};

/// The maximum number of sessions in one response.
const SESSIONS_MAX: usize = 10_000;

/// The implementation of `quorate.v1.Admin`.
#[derive(Clone, Debug)]
pub(crate) struct AdminService {
    member: Arc<Member>,
    access: Access,
}

impl AdminService {
    pub(crate) fn new(context: &Context) -> Self {
        Self { member: context.member.clone(), access: context.access.clone() }
    }

    fn check<T>(&self, request: &Request<T>, right: Right, op: &'static str) -> Result<(), Status> {
        Ok(self.access.check(&identify(&self.access, request)?, right, op)?)
    }

    fn begin<T>(&self, request: &Request<T>, right: Right, op: &'static str) -> Result<AuditedOperation, Status> {
        Ok(self.access.begin(&identify(&self.access, request)?, right, op)?)
    }

    async fn expire(&self, session: SessionId) -> Result<(), Status> {
        let ensemble = self.member.ensemble();
        let stopped = |stopped| cannot(Code::Unavailable, format_args!("expire session {session}"), &stopped);
        let exists = || self.member.replica().read(|tree| tree.session(session).is_some());
        if !exists() {
            // Only a current replica can report that a session does not exist.
            check_ready(&self.member, format!("expire session {session}"))?;
            ensemble.catch_up().await.map_err(stopped)?;
        }
        if !exists() {
            return Err(Diagnostic::new(format!(
                "cannot expire session {session}: not found, so it may have expired or been closed"
            ))
            .with_hint("run `quorate session list` to see the live sessions")
            .into_status(Code::NotFound));
        }
        let (view, owned) = self.member.replica().read(|tree| (tree.session(session), Owned::of(tree, session)));
        let expire = Op::ExpireSession { session, attachment: u64::MAX, nodes_max: EPHEMERALS_AT_ONCE };
        let settled = ensemble.ask(expire).await.map_err(stopped)?;
        match settled.outcome {
            Ok(Reply::Done) => {
                info!(
                    %session,
                    client = view.map(|view| view.client_name),
                    instances = owned.instances.join(", "),
                    holders = owned.holders.join("; "),
                    unexamined = owned.unexamined,
                    "an operator expired a session"
                );
                Ok(())
            }
            _ => Err(Diagnostic::new(format!(
                "cannot expire session {session}: the ensemble rejected the request at zxid {}",
                settled.zxid
            ))
            .with_hint("run `quorate session list` to see whether the session still exists")
            .into_status(Code::NotFound)),
        }
    }

    async fn hand_over(&self, to: u32) -> Result<(), Status> {
        let invalid = format!("cannot transfer leadership to member {to}: pass the id of a voter, from 1 to 254");
        let to = u8::try_from(to)
            .ok()
            .filter(|id| *id > 0)
            .map(MemberId)
            .ok_or(Diagnostic::new(invalid).into_status(Code::InvalidArgument))?;
        let handed_over = self.member.ensemble().hand_over(Some(to)).await;
        handed_over.map(drop).map_err(|error| Diagnostic::from(&error).into_status(Code::FailedPrecondition))
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    type BackupStream = backup::Parts;

    async fn backup(&self, request: Request<proto::BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        let audited = self.begin(&request, Right::Backup, "backup")?;
        audited.end(backup::begin(self.member.clone()).await).map(Response::new)
    }

    async fn status(&self, request: Request<proto::StatusRequest>) -> Result<Response<proto::StatusReply>, Status> {
        let requester = identify(&self.access, &request)?;
        let mut status = self.member.status(self.access.allows(&requester, Right::Sessions));
        if let Some(caller) = request.extensions().get::<Caller>().filter(|caller| !caller.is_overflow) {
            let listener = if caller.process.is_some() { SocketListener::NAME } else { "client" };
            // Exclude the caller's own connection, so that the count shows the load from other clients.
            for door in status.doors.iter_mut().filter(|door| door.name == listener) {
                door.connections = door.connections.saturating_sub(1);
            }
        }
        Ok(Response::new(status_reply(status, self.member.not_ready())))
    }

    async fn initialize(
        &self,
        request: Request<proto::InitializeRequest>,
    ) -> Result<Response<proto::InitializeReply>, Status> {
        let requester = identify(&self.access, &request)?;
        // A deployment may have no operator's certificate, and the key of a member already exposes all data.
        let audited = match &requester.0.certificate {
            Some(certificate) if self.member.is_member_certificate(certificate) => {
                self.access.audit_action(&requester, "initialize")
            }
            _ => self.access.begin(&requester, Right::Members, "initialize")?,
        };
        let id = request.into_inner().ensemble_id;
        if id == 0 {
            return Err(Diagnostic::new("cannot create an ensemble with the ID 0").into_status(Code::InvalidArgument));
        }
        let created = audited.end(self.member.ensemble().initialize(id).await).map_err(|error| {
            let code = if error.is_temporary() { Code::Unavailable } else { Code::FailedPrecondition };
            cannot(code, "create the ensemble", Diagnostic::new(error))
        })?;
        Ok(Response::new(proto::InitializeReply { created }))
    }

    async fn list_sessions(
        &self,
        request: Request<proto::ListSessionsRequest>,
    ) -> Result<Response<proto::ListSessionsReply>, Status> {
        self.check(&request, Right::Sessions, "list_sessions")?;
        let after = SessionId(request.into_inner().after);
        // Fetch one extra session to learn whether there is a next page.
        let mut sessions = self.member.sessions(after, SESSIONS_MAX + 1);
        let more = sessions.len() > SESSIONS_MAX;
        sessions.truncate(SESSIONS_MAX);
        let sessions = sessions
            .into_iter()
            .map(|session| proto::SessionInfo {
                session_id: session.id.0,
                timeout_ms: session.timeout_ms,
                member_id: session.member.0.into(),
                attachment: session.attachment,
                ephemerals: session.ephemerals,
                client_name: session.client_name,
                connected_here: session.connected_here,
                identity: session.identity.unwrap_or_default(),
                address: session.address.unwrap_or_default(),
                crash_delay_ms: session.crash_delay_ms,
            })
            .collect();
        Ok(Response::new(proto::ListSessionsReply { sessions, more }))
    }

    async fn list_ephemerals(
        &self,
        request: Request<proto::ListEphemeralsRequest>,
    ) -> Result<Response<proto::ListEphemeralsReply>, Status> {
        let requester = identify(&self.access, &request)?;
        // The gateway has no network connection, and decides itself whether a stale replica may be read.
        if request.extensions().get::<Caller>().is_some() {
            check_ready(&self.member, "list ephemeral nodes")?;
        }
        let request = request.into_inner();
        if !request.digest_only {
            self.access.audit_read(&requester, "list_ephemerals");
        }
        Ok(Response::new(ephemerals::list(self.member.replica(), &requester.1.identities, &request).await))
    }

    async fn expire_session(
        &self,
        request: Request<proto::ExpireSessionRequest>,
    ) -> Result<Response<proto::ExpireSessionReply>, Status> {
        let mut audited = self.begin(&request, Right::Expire, "expire_session")?;
        let session = SessionId(request.into_inner().session_id);
        audited.about(session);
        audited.end(self.expire(session).await)?;
        Ok(Response::new(proto::ExpireSessionReply {}))
    }

    async fn snapshot(
        &self,
        request: Request<proto::SnapshotRequest>,
    ) -> Result<Response<proto::SnapshotReply>, Status> {
        let audited = self.begin(&request, Right::Snapshot, "snapshot")?;
        let taken = audited.end(self.member.ensemble().take_snapshot().await);
        let (zxid, bytes) = taken.map_err(|error| {
            cannot(Code::Internal, format!("write a snapshot on {}", server_name(self.member.id())), &error)
        })?;
        Ok(Response::new(proto::SnapshotReply { zxid: zxid.0, bytes }))
    }

    async fn transfer_leadership(
        &self,
        request: Request<proto::TransferLeadershipRequest>,
    ) -> Result<Response<proto::TransferLeadershipReply>, Status> {
        let mut audited = self.begin(&request, Right::Leader, "transfer_leadership")?;
        let to = request.into_inner().to;
        audited.about(to);
        audited.end(self.hand_over(to).await)?;
        Ok(Response::new(proto::TransferLeadershipReply {}))
    }

    async fn enroll(&self, request: Request<proto::EnrollRequest>) -> Result<Response<proto::EnrollReply>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let security = self.member.security().filter(|_| caller.as_ref().is_some_and(|caller| caller.is_secured));
        let security = security
            .ok_or_else(|| {
                Diagnostic::new(format!(
                    "cannot enroll with {}: the connection does not use TLS",
                    server_name(self.member.id())
                ))
                .with_hint("connect with https:// to a member that runs with --tls-authority")
                .into_status(Code::FailedPrecondition)
            })?
            .clone();
        let proto::EnrollRequest { claims, public_key } = request.into_inner();
        let enrolling = spawn_blocking(move || security.enroll(&claims, &public_key));
        let enrolled = enrolling.await.map_err(|error| {
            let server = server_name(self.member.id());
            Diagnostic::new(format!("cannot enroll with {server}: {error}"))
                .with_hint("report this as a bug")
                .into_status(Code::Internal)
        })?;
        self.access.enrolled(caller.as_ref(), enrolled.as_ref().ok().map(|(name, _)| name.as_str()));
        let (_, chain) = enrolled.map_err(|error| {
            cannot(
                Code::PermissionDenied,
                format!("enroll with {}", server_name(self.member.id())),
                Diagnostic::new(error),
            )
        })?;
        let chain = chain.iter().map(|certificate| certificate.to_vec().into()).collect();
        Ok(Response::new(proto::EnrollReply { chain }))
    }

    async fn finish_upgrade(
        &self,
        request: Request<proto::FinishUpgradeRequest>,
    ) -> Result<Response<proto::FinishUpgradeReply>, Status> {
        let audited = self.begin(&request, Right::Upgrade, "finish_upgrade")?;
        let level_before = self.member.replica().read(quorate_tree::Tree::level);
        let finished = audited.end(self.member.ensemble().finish_upgrade().await);
        let level = finished.map_err(|error| cannot(Code::FailedPrecondition, "finish the upgrade", &error))?;
        Ok(Response::new(proto::FinishUpgradeReply { level, level_before }))
    }

    async fn list_observers(
        &self,
        request: Request<proto::ListObserversRequest>,
    ) -> Result<Response<proto::ListObserversReply>, Status> {
        // Not audited, because every `quorate check` calls it.
        let requester = identify(&self.access, &request)?;
        self.access.check_quietly(&requester, Right::Members, "list_observers")?;
        let mut reply = observers::list(&self.member).await?;
        if !self.access.allows(&requester, Right::Sessions) {
            // An observer does not report which of its warnings name clients.
            for observer in reply.observers.iter_mut().filter(|observer| !observer.warnings.is_empty()) {
                observer.warnings = vec![HIDDEN_WARNINGS.into()];
            }
        }
        Ok(Response::new(reply))
    }

    async fn get_members(
        &self,
        request: Request<proto::GetMembersRequest>,
    ) -> Result<Response<proto::GetMembersReply>, Status> {
        // Not audited, because clients poll it several times per second during a membership change.
        self.access.check_quietly(&identify(&self.access, &request)?, Right::Members, "get_members")?;
        Ok(Response::new(members::show(&self.member).await?))
    }

    async fn change_members(
        &self,
        request: Request<proto::ChangeMembersRequest>,
    ) -> Result<Response<proto::ChangeMembersReply>, Status> {
        let mut audited = self.begin(&request, Right::Members, "change_members")?.changes_rules();
        let changed = members::change(&self.member, request.into_inner(), &mut audited).await;
        audited.end(changed).map(Response::new)
    }

    async fn get_access(
        &self,
        request: Request<proto::GetAccessRequest>,
    ) -> Result<Response<proto::GetAccessReply>, Status> {
        self.check(&request, Right::Access, "get_access")?;
        Ok(Response::new(access_rules::show(&self.member)))
    }

    async fn set_access(
        &self,
        request: Request<proto::SetAccessRequest>,
    ) -> Result<Response<proto::SetAccessReply>, Status> {
        let requester = identify(&self.access, &request)?;
        let mut audited = self.access.begin(&requester, Right::Access, "set_access")?.changes_rules();
        let request = request.into_inner();
        // Before the change, so that the entry has it even if the outcome is unknown. Invalid text may contain a secret.
        if crate::session::parse_access(&request.rules).is_ok() {
            audited.changed(&access_rules::show(&self.member).rules, &request.rules);
        }
        let set = access_rules::set(&self.member, &requester.1.identities, request).await;
        audited.about(access_rules::show(&self.member).mode().as_str_name().to_lowercase());
        audited.end(set).map(Response::new)
    }

    async fn check_access(
        &self,
        request: Request<proto::CheckAccessRequest>,
    ) -> Result<Response<proto::CheckAccessReply>, Status> {
        let requester = identify(&self.access, &request)?;
        let mut subjects = access_rules::subjects(&self.member, &request.get_ref().who);
        let is_own = |subject: &String| access_rules::is_own(subject, &requester.1.identities);
        if !self.access.allows(&requester, Right::Access) && subjects.iter().any(is_own) {
            // The answer must not depend on the grants of the other identities in a rule.
            subjects.retain(is_own);
        } else {
            self.access.check(&requester, Right::Access, "check_access")?;
        }
        access_rules::can(&self.member, &self.access, &requester, &subjects, request.get_ref()).map(Response::new)
    }

    async fn issue_token(
        &self,
        request: Request<proto::IssueTokenRequest>,
    ) -> Result<Response<proto::IssueTokenReply>, Status> {
        let mut audited = self.begin(&request, Right::Access, "issue_token")?.changes_rules();
        let name = request.into_inner().name;
        let issued = access_rules::issue_token(&self.member, name.clone()).await;
        if let Ok(issued) = &issued {
            audited.about(format_args!("{name} {}", issued.id));
        }
        audited.end(issued).map(Response::new)
    }

    async fn end_tokens(
        &self,
        request: Request<proto::EndTokensRequest>,
    ) -> Result<Response<proto::EndTokensReply>, Status> {
        let mut audited = self.begin(&request, Right::Access, "end_tokens")?.changes_rules();
        let proto::EndTokensRequest { name, id } = request.get_ref();
        let ended = access_rules::end_tokens(&self.member, request.get_ref()).await;
        // Audit the name only if it matched a token, because the caller may have passed a secret by mistake.
        if ended.is_ok() {
            audited.about(format!("{name} {id}").trim_end());
        }
        audited.end(ended).map(Response::new)
    }
}

/// Fails with a status that makes the client try its next endpoint.
pub(super) fn check_ready(member: &Member, operation: impl std::fmt::Display) -> Result<(), Status> {
    if member.ensemble().readiness().borrow().is_ready() {
        return Ok(());
    }
    let server = server_name(member.id());
    let reasons = member.not_ready().join(", ");
    Err(Diagnostic::new(format!("cannot {operation} on {server}: it is not ready ({reasons})"))
        .with_hint("retry later, or use another endpoint")
        .into_status(Code::Unavailable))
}

fn status_reply(status: MemberStatus, not_ready: Vec<String>) -> proto::StatusReply {
    proto::StatusReply {
        id: status.id.0.into(),
        role: status.role.to_proto().into(),
        leader: status.leader.map_or(0, |leader| leader.0.into()),
        term: status.term,
        zxid: status.zxid.0,
        digest: status.digest,
        sessions: status.sessions,
        znodes: status.znodes,
        watches: status.watches,
        members: status
            .members
            .into_iter()
            .map(|member| proto::Member {
                id: member.id.0.into(),
                peer_address: member.peer_address,
                client_address: member.client_address.unwrap_or_default(),
                voter: member.voter,
                matched_index: member.matched_index,
                up: member.up,
                condition: Some(member.condition.to_proto().into()),
                trouble: member.trouble.unwrap_or_default(),
                role: member.role.map_or(proto::Role::Unspecified, Role::to_proto).into(),
                zxid: member.zxid.map(|zxid| zxid.0),
                ready: member.ready,
                version: member.version.unwrap_or_default(),
                disk_free_bytes: member.disk_free_bytes,
            })
            .collect(),
        version: env!("CARGO_PKG_VERSION").into(),
        ready: not_ready.is_empty(),
        not_ready,
        log_index: status.log_index,
        snapshot_index: status.snapshot_index,
        connections: status.connections,
        may_fail: status.may_fail.and_then(|count| count.try_into().ok()),
        warnings: status.warnings,
        other_warnings: Some(proto::Warnings { texts: status.other_warnings }),
        level: status.level,
        clock_ms: status.clock_ms,
        slowest_flush_us: status.slowest_flush_us,
        upstream: status.upstream.unwrap_or_default(),
        hops: status.hops,
        fed: status.fed,
        ensemble_id: Some(status.ensemble_id),
        tree_bytes: status.tree_bytes,
        tree_budget_bytes: status.tree_budget_bytes,
        memory_limit_bytes: status.memory_limit_bytes,
        leader_changes: status.leader_changes,
        doors: status
            .doors
            .into_iter()
            .map(|door| proto::Door {
                name: door.name,
                connections: door.connections,
                connections_max: door.connections_max,
                turned_away: door.turned_away,
            })
            .collect(),
    }
}
