//! The gRPC calls that list and change the members.

use std::collections::BTreeMap;

use quorate_proto::v1 as proto;
use quorate_tree::{MemberId, Zxid};
use tonic::{Code, Status};

use crate::{
    advice::Diagnostic,
    config::Address,
    ensemble::{MemberList, MembersError, NotReady},
    front::Member,
    telemetry::audit::AuditedOperation,
};

/// Rejects an administrative change that a low feature level may not allow.
pub(super) fn check_level(member: &Member) -> Result<(), Status> {
    if member.ensemble().readiness().borrow().missing.contains(&NotReady::LowLevel) {
        return Err(Diagnostic::from(&NotReady::LowLevel).into_status(Code::FailedPrecondition));
    }
    Ok(())
}

/// Makes the caller fail over to another endpoint if this server has not joined yet.
pub(super) fn check_joined(member: &Member, operation: &str) -> Result<(), Status> {
    if member.ensemble().has_joined() {
        Ok(())
    } else {
        let server = super::server_name(member.id());
        Err(Diagnostic::new(format!("cannot {operation}: {server} has not joined an ensemble yet"))
            .with_hint("use the endpoint of a member that has")
            .into_status(Code::Unavailable))
    }
}

pub(super) async fn show(member: &Member) -> Result<proto::GetMembersReply, Status> {
    check_joined(member, "list the members")?;
    let MemberList { version, entries } = member.ensemble().current_member_list().await;
    let seats = entries.into_iter().map(|entry| proto::Seat {
        id: entry.member.0.into(),
        peer_address: entry.address,
        wanted: entry.wanted,
        voter: entry.voter,
        waits_for: entry.waits_for.unwrap_or_default(),
        moving_from: entry.moving_from.unwrap_or_default(),
    });
    Ok(proto::GetMembersReply { seats: seats.collect(), version: version.0 })
}

pub(super) async fn change(
    member: &Member,
    request: proto::ChangeMembersRequest,
    audited: &mut AuditedOperation,
) -> Result<proto::ChangeMembersReply, Status> {
    check_joined(member, "change the membership")?;
    check_level(member)?;
    let mut members = BTreeMap::new();
    for proto::MemberPlace { id, peer_address } in request.members {
        let wrong = |error: &dyn std::fmt::Display| {
            Diagnostic::new(format!("invalid member {id} in the membership change: {error}"))
                .into_status(Code::InvalidArgument)
        };
        let address: Address = peer_address.parse().map_err(|error| wrong(&error))?;
        if address.is_unspecified() || address.port() == 0 {
            return Err(wrong(&format_args!(
                "{address} is not an address that other members can connect to; \
                 use the member's host name or IP address and its peer port"
            )));
        }
        let member = u8::try_from(id).map(MemberId).map_err(|_| wrong(&"the ID must be from 1 to 254"))?;
        if members.insert(member, address.to_string()).is_some() {
            return Err(wrong(&"the ID is listed twice; list each member once"));
        }
    }
    let text: Vec<String> = members.iter().map(|(member, address)| format!("{member}={address}")).collect();
    audited.about(text.join(","));
    let ensemble = member.ensemble();
    let replaces = Zxid(request.version);
    let changed = async {
        ensemble.check_pending_removals(&members, replaces, &request.confirmed_removals).await?;
        ensemble.change_members(members, replaces).await
    };
    let version = changed.await.map_err(|error| {
        Diagnostic::from(&error).into_status(match error {
            MembersError::Impossible(_) => Code::InvalidArgument,
            MembersError::Outdated { .. } => Code::Aborted,
            MembersError::Unfinished | MembersError::PendingRemoval(_) | MembersError::Upgrade(_) => {
                Code::FailedPrecondition
            }
            MembersError::Stopped(_) => Code::Unavailable,
        })
    })?;
    Ok(proto::ChangeMembersReply { version: version.0 })
}
