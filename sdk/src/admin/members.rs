//! Listing and changing the members of an ensemble.

use quorate_proto::v1;

use super::Admin;
use crate::error::Result;

/// The membership of an ensemble, as one member reports it. Returned by [`Admin::members`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seats {
    /// The voters, the members that are to become voters, and the servers that are waiting to be added, ordered by ID.
    pub seats: Vec<Seat>,
    /// The version of the desired membership. It increases with every change, and is 0 before the first one.
    pub version: u64,
}

/// The state of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seat {
    /// The member's ID.
    pub id: u32,
    /// The address at which other members connect to it, as `HOST:PORT`.
    pub peer_address: String,
    /// Whether it is in the desired membership.
    pub wanted: bool,
    /// Whether it is currently a voter.
    pub voter: bool,
    /// What its pending change is waiting for, as human-readable text. `None` if no change is pending.
    pub waits_for: Option<String>,
    /// Its previous peer address, while a move to `peer_address` is pending.
    pub moving_from: Option<String>,
}

impl Seats {
    /// Returns the IDs of the voters whose removal was requested but has not completed.
    pub fn pending_removals(&self) -> impl Iterator<Item = u32> {
        self.seats.iter().filter(|seat| seat.voter && !seat.wanted).map(|seat| seat.id)
    }

    /// Returns the IDs and peer addresses of the voters, disregarding all pending changes.
    ///
    /// # Examples
    /// Cancel all pending changes:
    /// ```no_run
    /// # async fn example(admin: quorate::Admin) -> Result<(), quorate::Error> {
    /// let members = admin.members().await?;
    /// admin.change_members(members.current_voters(), members.version).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn current_voters(&self) -> impl Iterator<Item = (u32, String)> {
        let voters = self.seats.iter().filter(|seat| seat.voter);
        voters.map(|seat| (seat.id, seat.moving_from.as_ref().unwrap_or(&seat.peer_address).clone()))
    }
}

impl Admin {
    /// Returns the desired membership, the current voters, and the state of pending changes.
    ///
    /// # Errors
    /// Fails if no member is reachable or the caller lacks permission.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn members(&self) -> Result<Seats> {
        let request = v1::GetMembersRequest {};
        let reply = self.call("get members", |mut admin| async move { admin.get_members(request).await }).await?;
        let seat = |seat: v1::Seat| Seat {
            id: seat.id,
            peer_address: seat.peer_address,
            wanted: seat.wanted,
            voter: seat.voter,
            waits_for: Some(seat.waits_for).filter(|reason| !reason.is_empty()),
            moving_from: Some(seat.moving_from).filter(|address| !address.is_empty()),
        };
        Ok(Seats { seats: reply.seats.into_iter().map(seat).collect(), version: reply.version })
    }

    /// Replaces the desired membership, and returns its new version.
    ///
    /// `members` is the complete list of IDs and peer addresses (`HOST:PORT`). `version` is that of the [`Seats`] on
    /// which the change is based.
    ///
    /// The call returns once the change is recorded. The leader then changes the voters step by step, keeping a quorum
    /// at each step, and new members catch up before they vote. Poll [`Admin::members`] to follow the progress.
    ///
    /// # Errors
    /// Fails if the list is invalid, if the membership has changed since `version`, or if a remaining member runs a
    /// version without membership changes. Also fails if the list is shorter than the desired membership while an
    /// earlier removal is still pending; see [`Admin::change_members_confirming`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still take effect.
    pub async fn change_members(&self, members: impl IntoIterator<Item = (u32, String)>, version: u64) -> Result<u64> {
        self.change_members_confirming(members, version, &[]).await
    }

    /// Like [`Admin::change_members`], but confirms that the [pending removals](Seats::pending_removals) of the
    /// members in `removals` should complete as well.
    ///
    /// A removal stays pending while the remaining voters would have no quorum. Removing an unreachable member
    /// unblocks it, so the ensemble then loses both voters.
    ///
    /// # Errors
    /// As for [`Admin::change_members`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still take effect.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(admin: quorate::Admin) -> Result<(), quorate::Error> {
    /// // The removal of member 2 is pending. Remove member 3 as well.
    /// let members = admin.members().await?;
    /// let remaining = members.current_voters().filter(|(id, _)| ![2, 3].contains(id));
    /// admin.change_members_confirming(remaining, members.version, &[2]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn change_members_confirming(
        &self,
        members: impl IntoIterator<Item = (u32, String)>,
        version: u64,
        removals: &[u32],
    ) -> Result<u64> {
        let members = members.into_iter().map(|(id, peer_address)| v1::MemberPlace { id, peer_address }).collect();
        let request = &v1::ChangeMembersRequest { members, version, confirmed_removals: removals.to_vec() };
        let reply = self.call("change members", |mut admin| async move { admin.change_members(request.clone()).await });
        Ok(reply.await?.version)
    }
}
