//! Authenticates the caller of a peer request, and checks that it may replicate to this member or ask for its vote.

use quorate_proto::peer;
use quorate_tree::MemberId;
use tonic::{Extensions, Status, metadata::MetadataMap};

use super::peer_service::{PeerService, ended};
use crate::{
    blocking::spawn_blocking,
    ensemble::{
        identity::{handshake, list},
        peers::socket::{self, PeerAtSocket},
    },
};

impl PeerService {
    /// Checks the handshake of a gRPC request and authenticates its caller. Returns the caller's id and handshake.
    pub(super) async fn admit(
        &self,
        metadata: &MetadataMap,
        extensions: &Extensions,
    ) -> Result<(MemberId, peer::Greeting), Status> {
        let (peer, handshake) = self.identity.admit(metadata)?;
        let socket = extensions.get::<PeerAtSocket>();
        if let Some(socket) = socket {
            socket.admit(peer).await;
        }
        self.check_caller(peer, &handshake, socket).await?;
        Ok((peer, handshake))
    }

    /// Verifies a caller's certificate and call key, and rejects it unless it is the member that it claims to be.
    pub(super) async fn check_caller(
        &self,
        peer: MemberId,
        handshake: &peer::Greeting,
        socket: Option<&PeerAtSocket>,
    ) -> Result<(), Status> {
        let me = self.identity.member();
        let link = self.links.get(peer);
        let link = link.ok_or_else(|| {
            let cause = if peer == me { "both have the same id" } else { "the caller is not in its member list" };
            Status::unauthenticated(format!(
                "member {me} cannot accept a request from member {peer}: {cause}; compare the --id of the caller with \
                 `quorate member list`"
            ))
        })?;
        if let Some(socket) = socket {
            check_certificate(peer, &link.addresses(), socket)?;
        }
        link.proof().check(&handshake.call_key).await.map_err(|unproven| {
            let address = link.addresses().join(" or ");
            link.proof().log_rejection(&address, &unproven);
            Status::unauthenticated(format!(
                "member {me} failed to verify that the caller is member {peer} at {address}: {unproven}"
            ))
        })?;
        if let Some(socket) = socket {
            socket.mark_authenticated();
        }
        Ok(())
    }

    /// Rejects a leader or candidate that has no ensemble id yet, unless its disk is registered here. A member of
    /// version 0.9.0 starts a new ensemble in that way, and would overwrite this member's log.
    pub(super) fn check_ensemble(&self, peer: MemberId, handshake: &peer::Greeting) -> Result<(), Status> {
        if handshake.ensemble_id == 0
            && self.identity.joined()
            && self.disks.registered(peer) != Some(handshake.disk_id)
        {
            let me = self.identity.member();
            let ours = self.identity.ensemble_id();
            return Err(Status::failed_precondition(format!(
                "member {me} cannot accept member {peer} as a leader or candidate: member {me} belongs to ensemble \
                 {ours:016x}, which member {peer} has not joined; check the --data-dir of member {peer}, or restart \
                 it with an empty data directory and --join"
            )));
        }
        Ok(())
    }

    /// Checks that a leader may write to this disk. An empty disk is first bound to the leader's ensemble, so that it
    /// never holds parts of two logs.
    pub(super) async fn admit_leader(&self, peer: MemberId, handshake: &peer::Greeting) -> Result<(), Status> {
        self.check_ensemble(peer, handshake)?;
        let theirs = handshake.ensemble_id;
        if self.identity.joined() || theirs == 0 {
            return Ok(());
        }
        // Another leader or an `init` may have claimed the disk since the handshake was checked.
        if !self.identity.claim(theirs) {
            return self.identity.admit_handshake(handshake).map(drop);
        }
        let failed =
            |cause: &str| format!("member {} cannot join ensemble {theirs:016x}: {cause}", self.identity.member());
        let dir =
            self.dir.upgrade().ok_or_else(|| Status::unavailable(failed("it is shutting down; start it again")))?;
        let bound = spawn_blocking(move || dir.bind(theirs)).await.map_err(ended)?;
        bound.map(drop).map_err(|error| Status::internal(failed(&error.to_string())))
    }

    /// Rejects the handshake of a TLS caller that cannot be a member. An unknown member may be new or removed.
    pub(super) fn check_handshake_caller(&self, theirs: &peer::Greeting, socket: &PeerAtSocket) -> Result<(), Status> {
        let caller = MemberId(u8::try_from(theirs.member_id).unwrap_or_default());
        if self.was_removed(caller, theirs.disk_id) {
            return Ok(());
        }
        let addresses = self.links.get(caller).map(|link| link.addresses()).unwrap_or_else(|| {
            let listed = list::parse(&theirs.list).and_then(|mut list| list.remove(&caller));
            listed.into_iter().chain([theirs.peer_address.clone()]).collect()
        });
        check_certificate(caller, &addresses, socket)
    }

    /// Whether this is the registered disk of a member that has left both the desired and the Raft membership.
    pub(super) fn was_removed(&self, member: MemberId, disk_id: u64) -> bool {
        let known = self.identity.known().now();
        let takes_part = known.members.contains_key(&member) || known.in_raft.contains_key(&member);
        known.is_agreed() && !takes_part && self.disks.registered(member) == Some(disk_id)
    }

    /// Fails unless this disk may vote. A disk that has not joined may replace one whose votes and entries were lost.
    pub(super) fn check_vote(&self) -> Result<(), Status> {
        let member = self.identity.member();
        if !*self.identity.may_vote().borrow() {
            return Err(Status::unavailable(format!(
                "member {member} cannot vote: it has not joined the ensemble yet; if this persists, start the other \
                 members"
            )));
        }
        if !self.identity.votes_now() {
            return Err(Status::unavailable(format!(
                "member {member} cannot vote: its data directory may be a stale copy; check its log and its --data-dir"
            )));
        }
        Ok(())
    }
}

/// Rejects a TLS caller unless its certificate is valid for member `peer` at one of `addresses`.
fn check_certificate(peer: MemberId, addresses: &[String], socket: &PeerAtSocket) -> Result<(), Status> {
    let Some(certificate) = socket.certificate() else { return Ok(()) };
    let hosts: Vec<&str> = addresses.iter().map(|address| socket::host_of(address)).collect();
    if hosts.iter().any(|host| certificate.is_of_member(peer.0, host, socket.own_certificate())) {
        return Ok(());
    }
    let names = certificate.names();
    let host = handshake::truncate(hosts.first().unwrap_or(&""));
    Err(Status::unauthenticated(format!(
        "peer authentication failed: the certificate for {names} is not valid for member {peer} at {host}; issue one \
         for that member and host"
    )))
}
