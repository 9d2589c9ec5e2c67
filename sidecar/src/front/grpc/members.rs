//! Who the members are, and should be.

use std::collections::BTreeMap;

use quorate_proto::v1 as proto;
use quorate_tree::{MemberId, Zxid};
use tonic::Status;

use crate::{
    config::Address,
    ensemble::{MembersError, Seats},
    front::Member,
    telemetry::audit::Deed,
};

/// Sends the caller on to another member if this one waits to be taken in.
fn check_joined(member: &Member) -> Result<(), Status> {
    if member.ensemble().has_joined() {
        Ok(())
    } else {
        Err(Status::unavailable("this member has not joined an ensemble yet: ask one that has"))
    }
}

pub(super) async fn show(member: &Member) -> Result<proto::GetMembersReply, Status> {
    check_joined(member)?;
    let Seats { version, seats } = member.ensemble().current_seats().await;
    let seats = seats.into_iter().map(|seat| proto::Seat {
        id: seat.member.0.into(),
        peer_address: seat.address,
        wanted: seat.wanted,
        voter: seat.voter,
        waits_for: seat.waits_for.unwrap_or_default(),
    });
    Ok(proto::GetMembersReply { seats: seats.collect(), version: version.0 })
}

pub(super) async fn change(
    member: &Member,
    request: proto::ChangeMembersRequest,
    deed: &mut Deed,
) -> Result<proto::ChangeMembersReply, Status> {
    check_joined(member)?;
    let mut members = BTreeMap::new();
    for proto::MemberPlace { id, peer_address } in request.members {
        let wrong = |error: &dyn std::fmt::Display| Status::invalid_argument(format!("member {id}: {error}"));
        let address: Address = peer_address.parse().map_err(|error| wrong(&error))?;
        if address.is_unspecified() || address.port() == 0 {
            return Err(wrong(&format_args!("{address} does not say where the others find it")));
        }
        let member = u8::try_from(id).map(MemberId).map_err(|_| wrong(&"ids go from 1 to 254"))?;
        if members.insert(member, address.to_string()).is_some() {
            return Err(wrong(&"it is named twice"));
        }
    }
    let text: Vec<String> = members.iter().map(|(member, address)| format!("{member}={address}")).collect();
    deed.about(text.join(","));
    let changed = member.ensemble().change_members(members, Zxid(request.version)).await;
    let version = changed.map_err(|error| {
        let sentence = error.to_string();
        match error {
            MembersError::Impossible => Status::invalid_argument(sentence),
            MembersError::Outdated => Status::aborted(sentence),
            MembersError::Unfinished | MembersError::Upgrade(_) => Status::failed_precondition(sentence),
            MembersError::Stopped(_) => Status::unavailable(sentence),
        }
    })?;
    Ok(proto::ChangeMembersReply { version: version.0 })
}
