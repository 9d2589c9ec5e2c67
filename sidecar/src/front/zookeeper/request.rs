//! Converts ZooKeeper requests into the session layer's requests.
//!
//! A response that the frontend produces itself, such as for SASL or an invalid request, keeps its position in the
//! order. A request with an undecodable body gets `MARSHALLING_ERROR`, and an oversized one of up to 64 MiB gets
//! `BAD_ARGUMENTS`. An undecodable header, an unknown opcode or any other invalid frame length closes the connection.
//!
//! Requests behind an authentication request wait for it, and those behind a request that closes the connection are
//! ignored.
//!
//! Unusual requests differ from ZooKeeper 3.9 in these ways:
//!
//! - `addauth` gets its response in request order, not ahead of the requests in flight, because clients match responses
//!   by order.
//! - The internal operations `deleteContainer` (20) and `createSession` (-10) fail with `UNIMPLEMENTED` and close the
//!   connection, because the former bypasses ACLs.
//! - `createTTL` without a TTL flag fails with `BAD_ARGUMENTS`. ZooKeeper can crash, or in a multi creates an ordinary
//!   node.
//! - A null path, list or id fails with `MARSHALLING_ERROR` or another error of the request, unless clients rely on it
//!   being treated as empty.
//! - The creation of a kazoo lock's node also creates its missing ancestors.
//! - Characters outside the Basic Multilingual Plane are returned unchanged, not as question marks.
//! - An ACL stores each entry once. ZooKeeper keeps the duplicates that `auth` expands to.

use bytes::Bytes;
use quorate_tree::{
    Acl, Check, Create, CreateMode, Delete, EPHEMERALS_AT_ONCE, Identity, Join, MultiOp, Op, Permissions, SessionId,
    SetAcl, SetData, Zxid, is_kazoo_contender,
};
use quorate_wire::{
    self as wire, AddWatchMode, CreateKind, Decoder, ErrorCode, MultiRead, OpCode, RequestHeader, WatcherType,
    create_flags,
};

use super::{reconfig::ReconfigRequest, tag::Tag};
use crate::{
    replica::{Read, Rearm, RequestResult, WatchKind},
    session::{Request, RequestKind},
};

/// Context for a response that does not fit in the tag. The connection queues it in request order.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ResponseContext {
    /// The path of a sync, which its response echoes.
    Echo(Option<String>),
    /// The kind of each operation of a multi.
    Multi(Box<[MultiKind]>),
}

/// The response format of one operation of a multi.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MultiKind {
    /// The result has only the path.
    Create,
    /// The result has the path and the stat.
    CreateWithStat,
    Delete,
    SetData,
    Check,
}

/// A converted request, with the context that the connection needs to respond to it.
pub(super) struct ParsedRequest {
    pub(super) request: Request,
    /// `None` if the opcode is unknown or unreadable.
    pub(super) op: Option<OpCode>,
    /// The size of the frame.
    pub(super) bytes: usize,
    pub(super) context: Option<ResponseContext>,
    pub(super) then: Then,
    /// For a `reconfig`, replaces `request` if reconfiguration is enabled.
    pub(super) reconfig: Option<Box<ReconfigRequest>>,
}

/// How a request affects the requests that follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Then {
    Continue,
    /// They wait for its response, which may close the connection.
    Wait,
    /// They are ignored, because the connection closes after its response.
    Ignore,
}

/// Converts a frame. An invalid request becomes an error response that keeps its position in the order.
pub(super) fn of_frame(frame: &Bytes, session: SessionId) -> ParsedRequest {
    let mut from = Decoder::new(frame);
    let Ok(RequestHeader { xid, op: code }) = RequestHeader::decode(&mut from) else { return unreadable() };
    let Some(op) = OpCode::of(code) else {
        return ParsedRequest { then: Then::Ignore, ..refusal(xid, None, ErrorCode::UNIMPLEMENTED) };
    };
    let Ok(request) = wire::Request::decode(op, &mut from) else {
        return refusal(xid, Some(op), ErrorCode::MARSHALLING_ERROR);
    };
    let then = match op {
        OpCode::Auth => Then::Wait,
        OpCode::CloseSession => Then::Ignore,
        _ => Then::Continue,
    };
    let reconfig = match &request {
        wire::Request::Reconfig(reconfig) => Some(Box::new(ReconfigRequest::new(xid, reconfig))),
        _ => None,
    };
    match convert(request, session) {
        Ok((kind, context)) => ParsedRequest {
            request: request_of(Tag::of(xid, op), kind),
            op: Some(op),
            bytes: frame.len(),
            context,
            then,
            reconfig,
        },
        Err(error) if reconfig.is_some() => {
            ParsedRequest { reconfig, bytes: frame.len(), ..refusal(xid, Some(op), error) }
        }
        Err(error) => refusal(xid, Some(op), error),
    }
}

/// Rejects an oversized request and keeps the connection. ZooKeeper closes the connection instead, which makes its
/// clients reconnect and resend the same request forever.
pub(super) fn too_long(header: &Bytes) -> ParsedRequest {
    match RequestHeader::decode(&mut Decoder::new(header)) {
        Ok(RequestHeader { xid, op }) => refusal(xid, OpCode::of(op), ErrorCode::BAD_ARGUMENTS),
        Err(_) => unreadable(),
    }
}

/// A placeholder for a frame without a valid header. It closes the connection after the earlier responses.
pub(super) fn unreadable() -> ParsedRequest {
    let tag = Tag { xid: 0, op: None, refusal: None };
    let request = request_of(tag, RequestKind::Answered(RequestResult::Done));
    ParsedRequest { request, op: None, bytes: 0, context: None, then: Then::Ignore, reconfig: None }
}

fn refusal(xid: i32, op: Option<OpCode>, error: ErrorCode) -> ParsedRequest {
    let request = request_of(Tag::refused(xid, op, error), RequestKind::Answered(RequestResult::Done));
    // The frame is not retained, so it counts as 0 bytes.
    ParsedRequest { request, op, bytes: 0, context: None, then: Then::Continue, reconfig: None }
}

pub(super) fn request_of(tag: Tag, kind: RequestKind) -> Request {
    Request { tag: tag.pack(), write: None, traceparent: String::new(), action: None, turn: None, kind }
}

fn convert(
    request: wire::Request<'_>,
    session: SessionId,
) -> Result<(RequestKind, Option<ResponseContext>), ErrorCode> {
    use wire::Request as Wire;

    let kind = match request {
        Wire::Create(create) => RequestKind::Write(match self::create(create)? {
            // kazoo has seen the lock's path and would not create it again, so restore it if it has been deleted since.
            first if is_kazoo_contender(&first.path, first.mode) => {
                Op::Join(Join { first, second: String::new(), if_empty: false, is_single: false })
            }
            create => Op::Create(create),
        }),
        Wire::Delete(delete) => RequestKind::Write(Op::Delete(self::delete(delete))),
        Wire::SetData(set) => RequestKind::Write(Op::SetData(set_data(set))),
        Wire::SetAcl(set) => {
            let op = SetAcl { path: set.path.into_owned(), acl: acl(set.acl)?, version: set.version };
            RequestKind::Write(Op::SetAcl(op))
        }
        Wire::Exists(get) => read(Read::Exists { path: get.path.into_owned(), watch: get.watch }),
        Wire::GetData(get) => read(Read::Get { path: get.path.into_owned(), watch: get.watch }),
        Wire::GetChildren(get) | Wire::GetChildren2(get) => {
            read(Read::Children { path: get.path.into_owned(), watch: get.watch, from: None })
        }
        Wire::GetAcl { path } => read(Read::Acl { path: path.into_owned() }),
        Wire::Sync { path } => {
            let kind = RequestKind::Read { read: Read::Sync, linearizable: true };
            return Ok((kind, Some(ResponseContext::Echo(path.map(Into::into)))));
        }
        Wire::Ping => RequestKind::Heartbeat,
        Wire::Multi(ops) => {
            let kinds = ops.iter().map(multi_kind).collect();
            let ops = ops.into_iter().map(multi_op).collect::<Result<_, _>>()?;
            return Ok((RequestKind::Write(Op::Multi(ops)), Some(ResponseContext::Multi(kinds))));
        }
        Wire::MultiRead(reads) => read(Read::Many(reads.into_iter().map(multi_read).collect())),
        // This is ZooKeeper's default. If reconfiguration is enabled, `reconfig` replaces this response.
        Wire::Reconfig(_) => return Err(ErrorCode::RECONFIG_DISABLED),
        Wire::CheckWatches { path, watcher } => {
            read(Read::HasWatch { path: path.into_owned(), kind: watch_kind(watcher) })
        }
        Wire::RemoveWatches { path, watcher } => {
            read(Read::Unwatch { path: path.into_owned(), kind: watch_kind(watcher) })
        }
        Wire::Auth { scheme, credential } => RequestKind::Auth { scheme: scheme.into_owned(), credential },
        Wire::SetWatches(watches) | Wire::SetWatches2(watches) => read(Read::Rearm(Box::new(rearm(watches)))),
        // Like ZooKeeper without SASL, return an empty token, so that the client continues unauthenticated.
        Wire::Sasl { token: _ } => RequestKind::Answered(RequestResult::Done),
        Wire::GetEphemerals { prefix } => {
            let prefix = prefix.filter(|prefix| !prefix.trim().is_empty() && prefix != "/");
            read(Read::Ephemerals { session, prefix: prefix.map(Into::into).unwrap_or_default() })
        }
        Wire::GetAllChildrenNumber { path } => read(Read::CountBelow { path: path.into_owned() }),
        Wire::AddWatch { path, mode } => {
            read(Read::Watch { path: path.into_owned(), recursive: mode == AddWatchMode::Recursive })
        }
        Wire::WhoAmI => RequestKind::WhoAmI,
        Wire::CloseSession => RequestKind::Write(Op::CloseSession { nodes_max: EPHEMERALS_AT_ONCE }),
    };
    Ok((kind, None))
}

fn read(read: Read) -> RequestKind {
    RequestKind::Read { read, linearizable: false }
}

fn create(create: wire::Create<'_>) -> Result<Create, ErrorCode> {
    let mode = mode(create.kind, create.flags, create.ttl_ms);
    Ok(Create { path: create.path.into_owned(), data: create.data, mode, acl: acl(create.acl)? })
}

/// Converts the create flags. An invalid combination becomes a TTL of 0, which the tree rejects when it reaches the
/// operation, so that a multi reports the error at the right index.
fn mode(kind: CreateKind, flags: i32, ttl_ms: i64) -> CreateMode {
    let ttl_ms = u64::try_from(ttl_ms).unwrap_or(0);
    match (kind, flags) {
        (CreateKind::Create | CreateKind::Create2, create_flags::PERSISTENT) => CreateMode::Persistent,
        (CreateKind::Create | CreateKind::Create2, create_flags::EPHEMERAL) => CreateMode::Ephemeral,
        (CreateKind::Create | CreateKind::Create2, create_flags::PERSISTENT_SEQUENTIAL) => {
            CreateMode::PersistentSequential
        }
        (CreateKind::Create | CreateKind::Create2, create_flags::EPHEMERAL_SEQUENTIAL) => {
            CreateMode::EphemeralSequential
        }
        // ZooKeeper creates a persistent node for this combination, but the client intends a container.
        (CreateKind::Create | CreateKind::Create2, create_flags::CONTAINER) => CreateMode::Container,
        (CreateKind::Container, create_flags::PERSISTENT | create_flags::CONTAINER) => CreateMode::Container,
        (CreateKind::Ttl, create_flags::PERSISTENT_WITH_TTL) => CreateMode::PersistentWithTtl { ttl_ms },
        (CreateKind::Ttl, create_flags::PERSISTENT_SEQUENTIAL_WITH_TTL) => {
            CreateMode::PersistentSequentialWithTtl { ttl_ms }
        }
        _ => CreateMode::PersistentWithTtl { ttl_ms: 0 },
    }
}

fn multi_kind(op: &wire::MultiOp<'_>) -> MultiKind {
    match op {
        // Within a multi, a plain `create` with the container flag also returns the stat.
        wire::MultiOp::Create(create)
            if create.kind == CreateKind::Create && create.flags != create_flags::CONTAINER =>
        {
            MultiKind::Create
        }
        wire::MultiOp::Create(_) => MultiKind::CreateWithStat,
        wire::MultiOp::Delete(_) => MultiKind::Delete,
        wire::MultiOp::SetData(_) => MultiKind::SetData,
        wire::MultiOp::Check { .. } => MultiKind::Check,
    }
}

fn multi_op(op: wire::MultiOp<'_>) -> Result<MultiOp, ErrorCode> {
    Ok(match op {
        wire::MultiOp::Create(create) => MultiOp::Create(self::create(create)?),
        wire::MultiOp::Delete(delete) => MultiOp::Delete(self::delete(delete)),
        wire::MultiOp::SetData(set) => MultiOp::SetData(set_data(set)),
        wire::MultiOp::Check { path, version } => MultiOp::Check(Check { path: path.into_owned(), version }),
    })
}

fn multi_read(read: MultiRead<'_>) -> Read {
    match read {
        MultiRead::GetData(get) => Read::Get { path: get.path.into_owned(), watch: false },
        MultiRead::GetChildren(get) => Read::Children { path: get.path.into_owned(), watch: false, from: None },
    }
}

fn delete(delete: wire::Delete<'_>) -> Delete {
    Delete { path: delete.path.into_owned(), version: delete.version }
}

fn set_data(set: wire::SetData<'_>) -> SetData {
    SetData { path: set.path.into_owned(), data: set.data, version: set.version }
}

fn acl(entries: Vec<wire::Acl>) -> Result<Vec<Acl>, ErrorCode> {
    let entry = |entry: wire::Acl| {
        // ZooKeeper returns the same error, because it fails on the null id.
        if entry.scheme == "world" && entry.id.is_none() {
            return Err(ErrorCode::MARSHALLING_ERROR);
        }
        let identity = Identity { scheme: entry.scheme, id: entry.id.unwrap_or_default() };
        Ok(Acl { permissions: Permissions(entry.permissions as u32), identity })
    };
    entries.into_iter().map(entry).collect()
}

fn watch_kind(watcher: WatcherType) -> WatchKind {
    match watcher {
        WatcherType::Children => WatchKind::Children,
        WatcherType::Data => WatchKind::Data,
        WatcherType::Any => WatchKind::Any,
        WatcherType::Persistent => WatchKind::Persistent,
        WatcherType::Recursive => WatchKind::Recursive,
    }
}

fn rearm(watches: wire::SetWatches<'_>) -> Rearm {
    let owned = |paths: Vec<std::borrow::Cow<'_, str>>| paths.into_iter().map(Into::into).collect();
    Rearm {
        since: Zxid(u64::try_from(watches.relative_zxid).unwrap_or(0)),
        data: owned(watches.data),
        exists: owned(watches.exist),
        children: owned(watches.child),
        persistent: owned(watches.persistent),
        recursive: owned(watches.recursive),
    }
}
