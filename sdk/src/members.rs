//! Which members an ensemble has, and should have.

use quorate_proto::v1;

use crate::{Admin, error::Result};

/// The members of an ensemble, as one of them knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seats {
    /// One for each member that has a vote, should have one, or waits to be added. By id.
    pub seats: Vec<Seat>,
    /// Changes whenever operators change the members; 0 before the first time.
    pub version: u64,
}

/// The place of a member in its ensemble.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seat {
    /// The id of the member.
    pub id: u32,
    /// Where the other members find it, as `HOST:PORT`.
    pub peer_address: String,
    /// Whether it should have a vote.
    pub wanted: bool,
    /// Whether it has one.
    pub voter: bool,
    /// What has to happen until both are the same. `None` if they are.
    pub waits_for: Option<String>,
}

impl Admin {
    /// The members of the ensemble: who should have a vote, and who has one.
    ///
    /// # Errors
    /// No member answers, or the caller may not ask.
    pub async fn members(&self) -> Result<Seats> {
        let request = v1::GetMembersRequest {};
        let reply = self.ask(|mut admin| async move { admin.get_members(request).await }).await?;
        let seat = |seat: v1::Seat| Seat {
            id: seat.id,
            peer_address: seat.peer_address,
            wanted: seat.wanted,
            voter: seat.voter,
            waits_for: Some(seat.waits_for).filter(|reason| !reason.is_empty()),
        };
        Ok(Seats { seats: reply.seats.into_iter().map(seat).collect(), version: reply.version })
    }

    /// Says who should have a vote: all members with their ids and the addresses (`HOST:PORT`) at which the others find them.
    /// `version` is that of the [`Seats`] on which the decision rests. Returns the new version.
    ///
    /// The ensemble then gives and takes votes one by one, and keeps a majority at each step: [`Admin::members`] tells how far it is.
    /// New members catch up first.
    ///
    /// # Errors
    /// No ensemble can have these members, others have changed them since, or a member that stays runs an earlier version.
    pub async fn change_members(&self, members: impl IntoIterator<Item = (u32, String)>, version: u64) -> Result<u64> {
        let members = members.into_iter().map(|(id, peer_address)| v1::MemberPlace { id, peer_address }).collect();
        let request = v1::ChangeMembersRequest { members, version };
        let reply = self.ask(|mut admin| {
            let request = request.clone();
            async move { admin.change_members(request).await }
        });
        Ok(reply.await?.version)
    }
}
