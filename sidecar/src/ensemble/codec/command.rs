//! Converts commands, the payload of log entries, to and from `quorate_proto::peer`.
//!
//! The member that makes a proposal encodes it once. The leader verifies that it can be decoded, reads only its
//! [`Head`], and copies the bytes into a batch. Every member decodes the batch when it applies it. Decoding rejects
//! anything that this version does not know, because a member that skipped it would diverge.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::{
    Message,
    encoding::{encode_varint, encoded_len_varint, string},
};
use quorate_proto::peer;
use quorate_tree::{
    AccessRules, Acl, Author, Check, Command, Conditional, Create, CreateMode, Delete, Identity, Join, LEVEL_MAX,
    MemberId, MultiOp, Op, Permissions, Reap, SessionId, SetAcl, SetData, StreamPosition, WriteNumber, Zxid,
};

/// The batch format version. When you raise it, also raise the handshake format (`identity/handshake.rs`), so that
/// members with different batch formats reject each other.
pub(crate) const FORMAT: u32 = 1;

/// The size limit of a proposal: far above what a client frame can produce, and far below the limit of a log entry.
const PROPOSAL_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Why a batch or a proposal cannot be decoded or is not allowed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("it has format {found}, but this version supports only format {FORMAT}")]
    Format { found: u32 },
    #[error("{message} is missing its {field}")]
    Missing { message: &'static str, field: &'static str },
    #[error("{what} {number} is not supported by this version")]
    Unknown { what: &'static str, number: u64 },
    #[error("proposal of {bytes} bytes exceeds the limit of {PROPOSAL_BYTES_MAX} bytes")]
    TooLarge { bytes: usize },
    #[error("the conditions of a write do not match its operations")]
    Conditions,
    #[error("only the leader may propose to {0}")]
    LeadersOwn(&'static str),
    #[error("an observer may not propose to {0}")]
    MembersOwn(&'static str),
    #[error("malformed {message}: {source}")]
    Garbled {
        message: &'static str,
        #[source]
        source: prost::DecodeError,
    },
}

/// The fields of a proposal that the leader needs. Other fields are skipped without being decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) position: StreamPosition,
    /// The session on whose behalf the proposal was made.
    pub(crate) session: SessionId,
    /// The W3C trace context; empty if the request is not traced.
    pub(crate) traceparent: String,
}

/// The commands of one log entry, in order.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) commands: Vec<Command>,
    /// The trace contexts of the commands that are traced.
    pub(crate) traceparents: Vec<String>,
}

/// Decodes only the `session` field of a `peer.Command`.
#[derive(Clone, PartialEq, prost::Message)]
struct CommandHead {
    #[prost(uint64, tag = "1")]
    session: u64,
}

/// A `peer.Batch` whose proposals are still encoded. Decoding them one at a time avoids holding them all twice.
#[derive(Clone, PartialEq, prost::Message)]
struct EncodedBatch {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(int64, tag = "2")]
    stamp_ms: i64,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    proposals: Vec<Bytes>,
}

/// A `peer.Proposal` whose command is still encoded.
#[derive(Clone, PartialEq, prost::Message)]
struct EncodedProposal {
    #[prost(uint32, tag = "1")]
    member: u32,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(uint64, tag = "3")]
    lane_seq: u64,
    #[prost(bytes = "bytes", optional, tag = "4")]
    command: Option<Bytes>,
    #[prost(string, tag = "5")]
    traceparent: String,
}

/// The Protobuf tags of the fields `Batch.proposals`, `Proposal.command` and `Command.identities`.
const PROPOSALS_TAG: u8 = 3 << 3 | 2;
const COMMAND_TAG: u8 = 4 << 3 | 2;
const IDENTITIES_TAG: u8 = 5 << 3 | 2;

/// The `expect` message for encoding into a growable buffer.
const GROWS: &str = "the buffer grows as needed";

/// The size of a one-byte tag plus the longest varint.
const TAG_AND_LENGTH_BYTES_MAX: usize = 11;

/// Concatenates encoded proposals into the payload of one log entry, without decoding them.
#[derive(Debug)]
pub(crate) struct BatchWriter {
    bytes: BytesMut,
}

impl BatchWriter {
    /// Starts a batch with a timestamp from the leader's wall clock.
    pub(crate) fn new(stamp_ms: i64) -> Self {
        let head = peer::Batch { format: FORMAT, stamp_ms, proposals: Vec::new() };
        let mut bytes = BytesMut::new();
        head.encode(&mut bytes).expect(GROWS);
        Self { bytes }
    }

    pub(crate) fn add(&mut self, proposal: &[u8]) {
        self.bytes.reserve(proposal.len() + TAG_AND_LENGTH_BYTES_MAX);
        self.bytes.put_u8(PROPOSALS_TAG);
        encode_varint(proposal.len() as u64, &mut self.bytes);
        self.bytes.put_slice(proposal);
    }

    pub(crate) fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.freeze()
    }
}

pub(crate) fn decode_head(proposal: &Bytes) -> Result<Head, CommandError> {
    let garbled = |source| CommandError::Garbled { message: "proposal", source };
    let proposal = EncodedProposal::decode(proposal.clone()).map_err(garbled)?;
    let position = position(proposal.member, proposal.incarnation, proposal.lane_seq)?;
    let command = proposal.command.ok_or(CommandError::Missing { message: "proposal", field: "command" })?;
    let command = CommandHead::decode(command).map_err(garbled)?;
    Ok(Head { position, session: SessionId(command.session), traceparent: proposal.traceparent })
}

pub(crate) fn encode_proposal(position: StreamPosition, author: Author, op: Op, traceparent: String) -> Bytes {
    let (write, answered) = author.write.map_or((0, 0), |write| (write.number, write.answered));
    let command = peer::Command {
        session: author.session.0,
        attachment: author.attachment,
        write,
        answered,
        // Appended below, directly from the list that all writes of a connection share, to avoid cloning it.
        identities: Vec::new(),
        ..op_to_proto(op)
    };
    let proposal = peer::Proposal {
        member: position.member.0.into(),
        incarnation: position.incarnation,
        lane_seq: position.seq,
        command: None,
        traceparent,
    };
    let identities_bytes: usize =
        author.identities.iter().map(|identity| delimited_bytes(identity_bytes(identity))).sum();
    let command_bytes = command.encoded_len() + identities_bytes;

    let mut bytes = Vec::with_capacity(proposal.encoded_len() + delimited_bytes(command_bytes));
    proposal.encode(&mut bytes).expect(GROWS);
    bytes.put_u8(COMMAND_TAG);
    encode_varint(command_bytes as u64, &mut bytes);
    command.encode(&mut bytes).expect(GROWS);
    put_identities(&author.identities, &mut bytes);
    bytes.into()
}

/// Re-encodes a proposal with another position in a proposal stream.
pub(crate) fn renumber_proposal(proposal: &Bytes, position: StreamPosition) -> Bytes {
    let proposal = EncodedProposal::decode(proposal.clone()).expect("this server encoded the proposal");
    let renumbered = EncodedProposal {
        member: position.member.0.into(),
        incarnation: position.incarnation,
        lane_seq: position.seq,
        ..proposal
    };
    renumbered.encode_to_vec().into()
}

/// Appends the encoding of the field `Command.identities`.
fn put_identities(identities: &[Identity], bytes: &mut Vec<u8>) {
    for identity in identities {
        bytes.put_u8(IDENTITIES_TAG);
        encode_varint(identity_bytes(identity) as u64, bytes);
        string::encode(1, &identity.scheme, bytes);
        string::encode(2, &identity.id, bytes);
    }
}

/// The encoded size of a `peer.Identity`.
fn identity_bytes(identity: &Identity) -> usize {
    string::encoded_len(1, &identity.scheme) + string::encoded_len(2, &identity.id)
}

/// The encoded size of a length-delimited field with a one-byte tag.
fn delimited_bytes(content_bytes: usize) -> usize {
    1 + encoded_len_varint(content_bytes as u64) + content_bytes
}

/// Decodes the commands of one log entry, in order. Their node data shares the memory of `batch`.
pub(crate) fn decode_batch(batch: Bytes) -> Result<Batch, CommandError> {
    let batch = EncodedBatch::decode(batch).map_err(|source| CommandError::Garbled { message: "batch", source })?;
    if batch.format != FORMAT {
        return Err(CommandError::Format { found: batch.format });
    }
    let mut decoded = Batch { commands: Vec::with_capacity(batch.proposals.len()), traceparents: Vec::new() };
    let mut reader = ProposalReader::default();
    for proposal in batch.proposals {
        let (command, traceparent) = reader.read(proposal, batch.stamp_ms)?;
        decoded.commands.push(command);
        if !traceparent.is_empty() {
            decoded.traceparents.push(traceparent);
        }
    }
    Ok(decoded)
}

/// Decodes a sequence of proposals. Consecutive proposals with the same identities share one allocation of them.
#[derive(Default)]
pub(crate) struct ProposalReader {
    identities: Arc<[Identity]>,
    /// The encoding of `identities`.
    encoded: Vec<u8>,
}

impl ProposalReader {
    /// Verifies that every member can decode a proposal, and that its sender may propose it. A committed entry that
    /// cannot be decoded would stop every member, and do so again after each restart.
    pub(crate) fn check(&mut self, proposal: &Bytes) -> Result<Head, CommandError> {
        if proposal.len() > PROPOSAL_BYTES_MAX {
            return Err(CommandError::TooLarge { bytes: proposal.len() });
        }
        let (Command { lane: position, author, op, .. }, traceparent) = self.read(proposal.clone(), 0)?;
        let is_observer = position.member == MemberId::OBSERVER;
        match op {
            Op::RaiseLevel { .. } if is_observer => Err(CommandError::MembersOwn("raise the feature level")),
            Op::AdvanceZxid { .. } if is_observer => Err(CommandError::MembersOwn("advance the zxid")),
            Op::ChangeMembers { .. } if is_observer => Err(CommandError::MembersOwn("change the membership")),
            Op::RegisterMember { .. } => Err(CommandError::LeadersOwn("register a data directory")),
            Op::PublishConfig { .. } => Err(CommandError::LeadersOwn("update /zookeeper/config")),
            Op::Reap(_) => Err(CommandError::LeadersOwn("clean up a container or TTL node")),
            _ => Ok(Head { position, session: author.session, traceparent }),
        }
    }

    /// Decodes a proposal into its command and its trace context.
    pub(crate) fn read(&mut self, proposal: Bytes, stamp_ms: i64) -> Result<(Command, String), CommandError> {
        let garbled = |source| CommandError::Garbled { message: "proposal", source };
        let proposal = EncodedProposal::decode(proposal).map_err(garbled)?;
        let position = position(proposal.member, proposal.incarnation, proposal.lane_seq)?;
        let command = proposal.command.ok_or(CommandError::Missing { message: "proposal", field: "command" })?;
        let (command, identities) = self.read_command(command).map_err(garbled)?;
        let write = (command.write != 0).then_some(WriteNumber { number: command.write, answered: command.answered });
        let author = Author { session: SessionId(command.session), attachment: command.attachment, write, identities };
        let op = match command.conditional {
            Some(conditional) => conditional_from_proto(*conditional)?,
            None => op_from_proto(command.op)?,
        };
        Ok((Command { lane: position, stamp_ms, author, op }, proposal.traceparent))
    }

    /// Decodes a command, and returns its identities separately.
    fn read_command(&mut self, command: Bytes) -> Result<(peer::Command, Arc<[Identity]>), prost::DecodeError> {
        // Identities are encoded last. If the suffix matched inside another field, the remainder fails to decode.
        if !self.encoded.is_empty()
            && let Some(rest) = command.strip_suffix(self.encoded.as_slice())
            && let Ok(rest) = peer::Command::decode(command.slice(..rest.len()))
            && rest.identities.is_empty()
        {
            return Ok((rest, self.identities.clone()));
        }
        let mut command = peer::Command::decode(command)?;
        self.identities = std::mem::take(&mut command.identities).into_iter().map(identity_from_proto).collect();
        self.encoded.clear();
        put_identities(&self.identities, &mut self.encoded);
        Ok((command, self.identities.clone()))
    }
}

fn position(member: u32, incarnation: u64, seq: u64) -> Result<StreamPosition, CommandError> {
    Ok(StreamPosition { member: member_id(member)?, incarnation, seq })
}

fn member_id(number: u32) -> Result<MemberId, CommandError> {
    let id =
        u8::try_from(number).map_err(|_too_big| CommandError::Unknown { what: "member id", number: number.into() })?;
    Ok(MemberId(id))
}

/// Returns a command that has only its operation.
fn op_to_proto(op: Op) -> peer::Command {
    use peer::command::Op as Proto;

    let op = match op {
        Op::Conditional(conditional) => return conditional_to_proto(&conditional),
        Op::Create(create) => Proto::Create(create_to_proto(create)),
        Op::SetData(set) => Proto::SetData(set_data_to_proto(set)),
        Op::SetAcl(set) => {
            Proto::SetAcl(peer::SetAcl { path: set.path, acl: acl_to_proto(set.acl), version: set.version })
        }
        Op::Delete(delete) => Proto::Delete(delete_to_proto(delete)),
        Op::Multi(ops) => Proto::Multi(peer::Multi { ops: ops.into_iter().map(multi_op_to_proto).collect() }),
        Op::Join(Join { first, second, if_empty, is_single }) => {
            let join = Some(peer::Join { second, if_empty, single: is_single });
            Proto::Create(peer::Create { join, ..create_to_proto(first) })
        }
        Op::Leave { path, with_parent } => Proto::Delete(peer::Delete { path, version: 0, leave: true, with_parent }),
        Op::OpenSession { timeout_ms, password, client_name } => {
            Proto::OpenSession(peer::OpenSession { timeout_ms, password, client_name })
        }
        Op::AttachSession { session, password, timeout_ms } => {
            Proto::AttachSession(peer::AttachSession { session: session.0, password, timeout_ms })
        }
        Op::CloseSession { nodes_max } => Proto::CloseSession(peer::CloseSession { nodes_max }),
        Op::ExpireSession { session, attachment, nodes_max } => {
            Proto::ExpireSession(peer::ExpireSession { session: session.0, attachment, nodes_max })
        }
        Op::Reap(reap) => Proto::Reap(peer::Reap { path: reap.path, czxid: reap.czxid.0 }),
        Op::PublishConfig { servers } => Proto::PublishConfig(peer::PublishConfig { servers }),
        Op::RaiseLevel { level } => Proto::RaiseLevel(peer::RaiseLevel { level }),
        Op::SetAccess { rules, replaces } => {
            Proto::SetAccess(peer::SetAccess { rules: rules.encode_to_vec().into(), replaces: replaces.0 })
        }
        Op::EnrolObserver => Proto::EnrolObserver(peer::EnrolObserver {}),
        Op::AdvanceZxid { clock_ms } => Proto::AdvanceZxid(peer::AdvanceZxid { clock_ms }),
        Op::ChangeMembers { members, replaces } => {
            let entry = |(member, address): (MemberId, String)| peer::Seat { member: member.0.into(), address };
            let members = members.into_iter().map(entry).collect();
            Proto::ChangeMembers(peer::ChangeMembers { members, replaces: replaces.0 })
        }
        Op::RegisterMember { member, disk_id, ensemble_id } => {
            Proto::RegisterMember(peer::RegisterMember { member: member.0.into(), disk_id, ensemble_id })
        }
    };
    peer::Command { op: Some(op), ..peer::Command::default() }
}

fn op_from_proto(op: Option<peer::command::Op>) -> Result<Op, CommandError> {
    use peer::command::Op as Proto;

    Ok(match op.ok_or(CommandError::Missing { message: "command", field: "operation" })? {
        Proto::Create(mut create) => match create.join.take() {
            Some(peer::Join { second, if_empty, single }) => {
                Op::Join(Join { first: create_from_proto(create)?, second, if_empty, is_single: single })
            }
            None => Op::Create(create_from_proto(create)?),
        },
        Proto::Delete(peer::Delete { path, leave: true, with_parent, .. }) => Op::Leave { path, with_parent },
        Proto::SetData(set) => Op::SetData(set_data_from_proto(set)),
        Proto::SetAcl(set) => Op::SetAcl(SetAcl { path: set.path, acl: acl_from_proto(set.acl), version: set.version }),
        Proto::Delete(delete) => Op::Delete(delete_from_proto(delete)),
        Proto::Multi(multi) => Op::Multi(multi.ops.into_iter().map(multi_op_from_proto).collect::<Result<_, _>>()?),
        Proto::OpenSession(open) => {
            Op::OpenSession { timeout_ms: open.timeout_ms, password: open.password, client_name: open.client_name }
        }
        Proto::AttachSession(attach) => Op::AttachSession {
            session: SessionId(attach.session),
            password: attach.password,
            timeout_ms: attach.timeout_ms,
        },
        Proto::CloseSession(close) => Op::CloseSession { nodes_max: nodes_max(close.nodes_max) },
        Proto::ExpireSession(expire) => Op::ExpireSession {
            session: SessionId(expire.session),
            attachment: expire.attachment,
            nodes_max: nodes_max(expire.nodes_max),
        },
        Proto::Reap(reap) => Op::Reap(Reap { path: reap.path, czxid: Zxid(reap.czxid) }),
        Proto::PublishConfig(publish) => Op::PublishConfig { servers: publish.servers },
        Proto::RaiseLevel(peer::RaiseLevel { level }) if level > LEVEL_MAX => {
            return Err(CommandError::Unknown { what: "feature level", number: level.into() });
        }
        Proto::RaiseLevel(raise) => Op::RaiseLevel { level: raise.level },
        Proto::SetAccess(set) => {
            let garbled = |source| CommandError::Garbled { message: "access policy", source };
            let rules = AccessRules::decode(set.rules).map_err(garbled)?;
            Op::SetAccess { rules: rules.into(), replaces: Zxid(set.replaces) }
        }
        Proto::EnrolObserver(peer::EnrolObserver {}) => Op::EnrolObserver,
        Proto::AdvanceZxid(peer::AdvanceZxid { clock_ms }) => Op::AdvanceZxid { clock_ms },
        Proto::ChangeMembers(change) => {
            let entries = change.members.into_iter().map(|entry| Ok((member_id(entry.member)?, entry.address)));
            Op::ChangeMembers { members: entries.collect::<Result<_, _>>()?, replaces: Zxid(change.replaces) }
        }
        Proto::RegisterMember(register) => Op::RegisterMember {
            member: member_id(register.member)?,
            disk_id: register.disk_id,
            ensemble_id: register.ensemble_id,
        },
    })
}

/// The command has no `op`, so that a reader that does not know conditions rejects it instead of ignoring them.
fn conditional_to_proto(conditional: &Conditional) -> peer::Command {
    let write = Some(Box::new(op_to_proto(conditional.write().clone())));
    let condition = |mzxid: &Option<Zxid>| peer::Condition { mzxid: mzxid.map(|mzxid| mzxid.0) };
    let conditions = conditional.mzxids().iter().map(condition).collect();
    let conditional = Some(Box::new(peer::ConditionalWrite { write, conditions }));
    peer::Command { conditional, ..peer::Command::default() }
}

fn conditional_from_proto(conditional: peer::ConditionalWrite) -> Result<Op, CommandError> {
    let write = op_from_proto(conditional.write.and_then(|write| write.op))?;
    let mzxids = conditional.conditions.iter().map(|condition| condition.mzxid.map(Zxid)).collect();
    Conditional::new(write, mzxids).map(Op::Conditional).ok_or(CommandError::Conditions)
}

/// Entries that were written before the limit existed store 0, which means unlimited.
fn nodes_max(stored: u32) -> u32 {
    if stored == 0 { u32::MAX } else { stored }
}

fn multi_op_to_proto(op: MultiOp) -> peer::MultiOp {
    use peer::multi_op::Op as Proto;

    let op = match op {
        MultiOp::Create(create) => Proto::Create(create_to_proto(create)),
        MultiOp::SetData(set) => Proto::SetData(set_data_to_proto(set)),
        MultiOp::Delete(delete) => Proto::Delete(delete_to_proto(delete)),
        MultiOp::Check(check) => Proto::Check(peer::Check { path: check.path, version: check.version }),
    };
    peer::MultiOp { op: Some(op) }
}

fn multi_op_from_proto(op: peer::MultiOp) -> Result<MultiOp, CommandError> {
    use peer::multi_op::Op as Proto;

    Ok(match op.op.ok_or(CommandError::Missing { message: "multi operation", field: "operation" })? {
        Proto::Create(create) => MultiOp::Create(create_from_proto(create)?),
        Proto::SetData(set) => MultiOp::SetData(set_data_from_proto(set)),
        Proto::Delete(delete) => MultiOp::Delete(delete_from_proto(delete)),
        Proto::Check(check) => MultiOp::Check(Check { path: check.path, version: check.version }),
    })
}

fn create_to_proto(create: Create) -> peer::Create {
    let (mode, ttl_ms) = mode_to_proto(create.mode);
    peer::Create {
        path: create.path,
        null_data: create.data.is_none(),
        data: create.data.unwrap_or_default(),
        mode,
        acl: acl_to_proto(create.acl),
        ttl_ms,
        explicit_container: create.mode == CreateMode::Container,
        join: None,
    }
}

fn create_from_proto(create: peer::Create) -> Result<Create, CommandError> {
    let mode = mode_from_proto(&create)?;
    let data = (!create.null_data).then_some(create.data);
    Ok(Create { path: create.path, data, mode, acl: acl_from_proto(create.acl) })
}

/// The numbers are those of `quorate.v1.CreateMode`.
fn mode_to_proto(mode: CreateMode) -> (u32, u64) {
    match mode {
        CreateMode::Persistent => (0, 0),
        CreateMode::Ephemeral => (1, 0),
        CreateMode::PersistentSequential => (2, 0),
        CreateMode::EphemeralSequential => (3, 0),
        CreateMode::Container | CreateMode::Parent => (4, 0),
        CreateMode::PersistentWithTtl { ttl_ms } => (5, ttl_ms),
        CreateMode::PersistentSequentialWithTtl { ttl_ms } => (6, ttl_ms),
    }
}

fn mode_from_proto(create: &peer::Create) -> Result<CreateMode, CommandError> {
    let mode = create.mode;
    let ttl_ms = create.ttl_ms;
    Ok(match mode {
        0 => CreateMode::Persistent,
        1 => CreateMode::Ephemeral,
        2 => CreateMode::PersistentSequential,
        3 => CreateMode::EphemeralSequential,
        4 if create.explicit_container => CreateMode::Container,
        4 => CreateMode::Parent,
        5 => CreateMode::PersistentWithTtl { ttl_ms },
        6 => CreateMode::PersistentSequentialWithTtl { ttl_ms },
        _ => return Err(CommandError::Unknown { what: "create mode", number: mode.into() }),
    })
}

fn set_data_to_proto(set: SetData) -> peer::SetData {
    peer::SetData {
        path: set.path,
        null_data: set.data.is_none(),
        data: set.data.unwrap_or_default(),
        version: set.version,
    }
}

fn set_data_from_proto(set: peer::SetData) -> SetData {
    SetData { path: set.path, data: (!set.null_data).then_some(set.data), version: set.version }
}

fn delete_to_proto(delete: Delete) -> peer::Delete {
    peer::Delete { path: delete.path, version: delete.version, leave: false, with_parent: false }
}

fn delete_from_proto(delete: peer::Delete) -> Delete {
    Delete { path: delete.path, version: delete.version }
}

fn acl_to_proto(acl: Vec<Acl>) -> Vec<peer::AclEntry> {
    acl.into_iter()
        .map(|entry| peer::AclEntry {
            permissions: entry.permissions.0,
            scheme: entry.identity.scheme,
            id: entry.identity.id,
        })
        .collect()
}

fn acl_from_proto(acl: Vec<peer::AclEntry>) -> Vec<Acl> {
    acl.into_iter()
        .map(|entry| Acl {
            permissions: Permissions(entry.permissions),
            identity: Identity { scheme: entry.scheme, id: entry.id },
        })
        .collect()
}

fn identity_from_proto(identity: peer::Identity) -> Identity {
    Identity { scheme: identity.scheme, id: identity.id }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(seq: u64) -> StreamPosition {
        StreamPosition { member: MemberId(7), incarnation: 3, seq }
    }

    fn create(mode: CreateMode) -> Create {
        let acl = vec![
            Acl::open(),
            Acl { permissions: Permissions::READ, identity: Identity { scheme: "digest".into(), id: "a:b".into() } },
        ];
        Create { path: "/a".into(), data: Some(Bytes::from_static(b"data")), mode, acl }
    }

    fn every_op() -> Vec<Op> {
        let modes = [
            CreateMode::Persistent,
            CreateMode::Ephemeral,
            CreateMode::PersistentSequential,
            CreateMode::EphemeralSequential,
            CreateMode::Container,
            CreateMode::Parent,
            CreateMode::PersistentWithTtl { ttl_ms: 5 },
            CreateMode::PersistentSequentialWithTtl { ttl_ms: 1 << 39 },
        ];
        let set = SetData { path: "/a".into(), data: None, version: -1 };
        let delete = Delete { path: "/a".into(), version: 4 };
        let check = Check { path: "/a".into(), version: 0 };
        let mut ops: Vec<Op> = modes.into_iter().map(|mode| Op::Create(create(mode))).collect();
        let conditional = |write, mzxids| Op::Conditional(Conditional::new(write, mzxids).unwrap());
        ops.extend([
            conditional(Op::SetData(set.clone()), vec![Some(Zxid(0))]),
            conditional(Op::Multi(vec![MultiOp::Check(check.clone()); 2]), vec![None, Some(Zxid(8))]),
            Op::SetData(set.clone()),
            Op::SetAcl(SetAcl { path: "/a".into(), acl: vec![Acl::open()], version: 2 }),
            Op::Delete(delete.clone()),
            Op::Multi(vec![
                MultiOp::Create(create(CreateMode::Ephemeral)),
                MultiOp::SetData(set),
                MultiOp::Delete(delete),
                MultiOp::Check(check),
            ]),
            Op::Multi(Vec::new()),
            Op::Join(Join {
                first: create(CreateMode::EphemeralSequential),
                second: "b".into(),
                if_empty: true,
                is_single: false,
            }),
            Op::Join(Join {
                first: create(CreateMode::EphemeralSequential),
                second: String::new(),
                if_empty: false,
                is_single: true,
            }),
            Op::Leave { path: "/a".into(), with_parent: false },
            Op::Leave { path: "/a".into(), with_parent: true },
            Op::OpenSession {
                timeout_ms: 4000,
                password: Bytes::from_static(b"0123456789abcdef"),
                client_name: "tour".into(),
            },
            Op::AttachSession {
                session: SessionId(1 << 56 | 9),
                password: Bytes::from_static(b"0123456789abcdef"),
                timeout_ms: 1,
            },
            Op::CloseSession { nodes_max: 3 },
            Op::ExpireSession { session: SessionId(9), attachment: 2, nodes_max: u32::MAX },
            Op::Reap(Reap { path: "/c".into(), czxid: Zxid(77) }),
            Op::PublishConfig { servers: "server.1=a:1:1:participant".into() },
            Op::RegisterMember { member: MemberId(254), disk_id: u64::MAX, ensemble_id: 1 },
            Op::RaiseLevel { level: LEVEL_MAX },
            Op::SetAccess {
                rules: AccessRules { text: "# none".into(), ..AccessRules::default() }.into(),
                replaces: Zxid(5),
            },
            Op::ChangeMembers { members: [(MemberId(4), "d:7201".into())].into(), replaces: Zxid(6) },
            Op::EnrolObserver,
            Op::AdvanceZxid { clock_ms: 1_800_000_000_000 },
        ]);
        ops
    }

    fn author() -> Author {
        Author {
            session: SessionId(11),
            attachment: 2,
            write: Some(WriteNumber { number: 5, answered: 3 }),
            identities: [Identity { scheme: "digest".into(), id: "a:b".into() }].into(),
        }
    }

    #[test]
    fn every_command_round_trips() {
        let mut batch = BatchWriter::new(-5);
        let mut expected = Vec::new();
        for (seq, op) in (1..).zip(every_op()) {
            let author = if seq % 2 == 0 { author() } else { Author::default() };
            batch.add(&encode_proposal(position(seq), author.clone(), op.clone(), "00-trace".into()));
            expected.push(Command { lane: position(seq), stamp_ms: -5, author, op });
        }

        let commands = decode_batch(batch.finish()).unwrap().commands;

        assert_eq!(commands, expected);
    }

    #[test]
    fn commands_keep_their_identities_and_share_equal_ones() {
        let by = |names: &[&str]| Author {
            identities: names.iter().map(|name| Identity { scheme: "digest".into(), id: (*name).into() }).collect(),
            ..author()
        };
        // The node data ends with the same bytes as the previous command's encoded identities.
        let mut like_identities = Vec::new();
        put_identities(&by(&["a"]).identities, &mut like_identities);
        let set = SetData { path: "/a".into(), data: Some(like_identities.into()), version: 0 };
        let authors = [by(&["a"]), by(&["a"]), by(&["b", "a"]), by(&["a"]), by(&[]), by(&["a"]), by(&[])];
        let mut batch = BatchWriter::new(0);
        for (seq, author) in (1..).zip(&authors) {
            batch.add(&encode_proposal(position(seq), author.clone(), Op::SetData(set.clone()), String::new()));
        }

        let commands = decode_batch(batch.finish()).unwrap().commands;

        assert!(commands.iter().map(|command| &command.author).eq(&authors));
        assert!(commands.iter().all(|command| command.op == Op::SetData(set.clone())));
        assert!(Arc::ptr_eq(&commands[0].author.identities, &commands[1].author.identities));
    }

    #[test]
    fn identities_encoded_before_the_operation_are_decoded() {
        let identity = peer::Identity { scheme: "digest".into(), id: "a:b".into() };
        let op = op_to_proto(Op::Delete(Delete { path: "/a".into(), version: 0 }));
        let command = peer::Command { identities: vec![identity], ..op };
        let proposal = peer::Proposal { member: 1, command: Some(command), ..Default::default() };
        let batch = peer::Batch { format: FORMAT, stamp_ms: 0, proposals: vec![proposal.clone(), proposal] };

        let commands = decode_batch(batch.encode_to_vec().into()).unwrap().commands;

        assert!(commands.iter().all(|command| command.author.identities == author().identities));
    }

    #[test]
    fn proposal_head_decodes_on_its_own() {
        let proposal = encode_proposal(position(9), author(), Op::CloseSession { nodes_max: 1 }, "00-trace".into());

        let head = decode_head(&proposal).unwrap();

        assert_eq!(head, Head { position: position(9), session: SessionId(11), traceparent: "00-trace".into() });
    }

    #[test]
    fn check_rejects_incomplete_malformed_and_oversized_proposals() {
        let check_proposal = |proposal: &Bytes| ProposalReader::default().check(proposal);
        let checked = |proposal: peer::Proposal| check_proposal(&proposal.encode_to_vec().into());
        let good = encode_proposal(position(9), author(), Op::CloseSession { nodes_max: 1 }, String::new());
        assert!(check_proposal(&good).is_ok());

        let without_op = peer::Proposal { member: 1, command: Some(peer::Command::default()), ..Default::default() };
        let mut garbled = good.to_vec();
        // Append a malformed identity. The head of the proposal still decodes.
        garbled.extend([0x22, 4, 0x2a, 2, 8, 1]);
        let large =
            Op::SetData(SetData { path: "/a".into(), data: Some(vec![0; PROPOSAL_BYTES_MAX].into()), version: 0 });
        let large = encode_proposal(position(9), author(), large, String::new());

        assert!(decode_head(&garbled.clone().into()).is_ok());
        assert!(matches!(checked(without_op), Err(CommandError::Missing { .. })));
        assert!(matches!(check_proposal(&garbled.into()), Err(CommandError::Garbled { .. })));
        assert!(matches!(check_proposal(&large), Err(CommandError::TooLarge { .. })));
    }

    #[test]
    fn error_for_unknown_batch_format_names_the_format() {
        let batch = peer::Batch { format: 9, stamp_ms: 0, proposals: Vec::new() };

        let error = decode_batch(batch.encode_to_vec().into()).unwrap_err();

        assert!(error.to_string().contains("format 9"), "{error}");
    }

    #[test]
    fn command_with_unknown_operation_is_rejected() {
        let proposal = peer::Proposal { member: 1, command: Some(peer::Command::default()), ..Default::default() };
        let batch = peer::Batch { format: FORMAT, stamp_ms: 0, proposals: vec![proposal] };

        assert!(matches!(decode_batch(batch.encode_to_vec().into()), Err(CommandError::Missing { .. })));
    }

    #[test]
    fn conditional_write_has_no_operation_for_earlier_versions() {
        let delete = Op::Delete(Delete { path: "/a".into(), version: -1 });
        let conditional = Conditional::new(delete, vec![Some(Zxid(7))]).unwrap();

        assert_eq!(op_to_proto(Op::Conditional(conditional)).op, None);
    }

    #[test]
    fn decoding_garbage_does_not_panic() {
        for length in 0..64_u8 {
            let garbage: Vec<u8> = (0..length).map(|i| i.wrapping_mul(37) ^ 0xa5).collect();
            drop(decode_batch(garbage.clone().into()));
            drop(decode_head(&garbage.into()));
        }
    }

    #[test]
    fn node_data_is_decoded_without_copying() {
        let mut batch = BatchWriter::new(0);
        let op = Op::SetData(SetData { path: "/a".into(), data: Some(Bytes::from(vec![7; 1000])), version: -1 });
        batch.add(&encode_proposal(position(1), Author::default(), op, String::new()));
        let batch = batch.finish();
        let range = batch.as_ptr_range();

        let commands = decode_batch(batch.clone()).unwrap().commands;

        let Op::SetData(set) = &commands[0].op else { panic!() };
        assert!(range.contains(&set.data.as_ref().unwrap().as_ptr()));
    }
}
