//! Serializes a frozen state one part at a time, so that commands can be applied between parts.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::format::{
    AclListItem, DiskItem, EXPLICIT_CONTAINER, Head, Item, KEPT_PARENT, Kind, MemberItem, NodeItem, OutcomeItem,
    RangeItem, SessionItem, StreamItem, Tail, format,
};
use crate::{
    Acl, SessionId, Tree,
    state::{
        digest::end_code,
        images::Image,
        node::{Kind as NodeKind, NodeId, Retention},
        sessions::{SessionImage, Settled},
    },
};

/// A part is complete at this size, even if it could visit more nodes.
const PART_BYTES: usize = 256 * 1024;

/// The progress of a snapshot.
#[derive(Debug)]
pub(crate) struct Walk {
    stage: Stage,
    head: Head,
    tail: Tail,
    /// The outcomes of the current session that are still to be written.
    outcomes: VecDeque<Settled>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Head,
    Sessions,
    Nodes,
    Tail,
    Done,
}

impl Tree {
    /// Starts a snapshot of the current state, without copying it. Cancels any snapshot in progress.
    pub fn freeze(&mut self) {
        self.thaw();
        let stream = |(member, state): (crate::MemberId, crate::state::members::StreamState)| StreamItem {
            member: member.0.into(),
            incarnation: state.incarnation,
            next_seq: state.next_seq,
        };
        let disk = |(member, disk_id): (crate::MemberId, u64)| DiskItem { member: member.0.into(), disk_id };
        let entry = |(member, address): (crate::MemberId, String)| MemberItem { member: member.0.into(), address };
        let desired = self.roster().cloned().unwrap_or_default();
        let head = Head {
            format: format(self.level()),
            zxid: self.zxid.0,
            ensemble_id: self.members.ensemble_id(),
            streams: self.members.streams().map(stream).collect(),
            disks: self.members.disks().map(disk).collect(),
            level: self.level(),
            access: (self.access.zxid().0 > 0).then(|| (**self.access.rules()).clone()),
            access_zxid: self.access.zxid().0,
            desired: desired.members.into_iter().map(entry).collect(),
            desired_zxid: desired.zxid.0,
            skipped: self.members.skipped().map(|range| RangeItem { start: range.start.0, end: range.end.0 }).collect(),
        };
        let tail =
            Tail { nodes: self.nodes.count() as u64, sessions: self.sessions.count() as u64, digest: self.digest() };
        self.nodes.freeze();
        self.sessions.freeze();
        self.walk = Some(Walk { stage: Stage::Head, head, tail, outcomes: VecDeque::new() });
    }

    /// Returns the next part of the frozen state, visiting at most `nodes_max` nodes. Returns `None` if nothing is
    /// frozen, or after the last part, which ends the freeze. Commands applied between calls do not affect the parts.
    ///
    /// A part has at most 256 KiB plus one item. Sessions, their stored outcomes and vacant slots also count toward
    /// `nodes_max`, so a part that visits only vacant slots is empty.
    pub fn frozen_part(&mut self, nodes_max: usize) -> Option<Bytes> {
        let mut walk = self.walk.take()?;
        if walk.stage == Stage::Done {
            self.thaw();
            return None;
        }
        let mut part = Part::default();
        let mut visits = nodes_max.max(1);
        while visits > 0 && part.bytes.len() < PART_BYTES && walk.stage != Stage::Done {
            match walk.stage {
                Stage::Head => {
                    part.push(Kind::Head(std::mem::take(&mut walk.head)));
                    walk.stage = Stage::Sessions;
                }
                Stage::Sessions => {
                    visits -= 1;
                    if let Some(settled) = walk.outcomes.pop_front() {
                        part.push(Kind::Outcome(OutcomeItem::from(&settled)));
                    } else if let Some((id, session)) = self.sessions.next_frozen() {
                        part.push(Kind::Session(session_item(id, &session)));
                        walk.outcomes = session.outcomes;
                    } else {
                        walk.stage = Stage::Nodes;
                    }
                }
                Stage::Nodes => match self.nodes.next_frozen() {
                    Some((id, image)) => {
                        visits -= 1;
                        if let Some(image) = image {
                            part.push_node(id, image);
                        }
                    }
                    None => walk.stage = Stage::Tail,
                },
                Stage::Tail => {
                    part.push(Kind::Tail(walk.tail.clone()));
                    walk.stage = Stage::Done;
                }
                Stage::Done => {}
            }
        }
        self.walk = Some(walk);
        Some(part.bytes.into())
    }

    /// Cancels the snapshot in progress.
    pub fn thaw(&mut self) {
        self.walk = None;
        self.nodes.thaw();
        self.sessions.thaw();
    }
}

/// A part being encoded.
#[derive(Default)]
struct Part {
    bytes: Vec<u8>,
    /// The numbers of the ACLs in this part, by address. ACLs are interned, so equal ones share an address.
    lists: HashMap<*const Acl, u32>,
    /// Keeps those ACLs alive, so that their addresses are not reused.
    held: Vec<Arc<[Acl]>>,
}

impl Part {
    fn push(&mut self, kind: Kind) {
        let item = Item { kind: Some(kind) };
        item.encode_length_delimited(&mut self.bytes).expect("a vector grows as needed");
    }

    fn push_node(&mut self, id: NodeId, image: Image) {
        let acl = self.push_list(&image.acl);
        self.push(Kind::Node(NodeItem {
            id: id.0,
            parent: image.parent.0,
            name: image.name.as_str().to_owned(),
            data: image.data.as_slice().to_vec(),
            null_data: image.data.is_null(),
            acl,
            life: image.life.packed(),
            czxid: image.czxid.0,
            mzxid: image.mzxid.0,
            pzxid: image.pzxid.0,
            ctime_ms: image.ctime_ms,
            mtime_ms: image.mtime_ms,
            version: image.version,
            aversion: image.aversion,
            created: image.created,
            queue_base: image.queue_base,
            retention: match image.life.kind() {
                NodeKind::Container(Retention::Explicit) => EXPLICIT_CONTAINER,
                NodeKind::Container(Retention::Kept) => KEPT_PARENT,
                _ => 0,
            },
        }));
    }

    /// Returns an ACL's number in this part, and writes the ACL first if it is new.
    fn push_list(&mut self, list: &Arc<[Acl]>) -> u32 {
        if let Some(number) = self.lists.get(&list.as_ptr()) {
            return *number;
        }
        let number = self.held.len() as u32;
        self.push(Kind::AclList(AclListItem::from(&**list)));
        self.lists.insert(list.as_ptr(), number);
        self.held.push(Arc::clone(list));
        number
    }
}

fn session_item(id: SessionId, session: &SessionImage) -> SessionItem {
    let record = &session.record;
    SessionItem {
        id: id.0,
        timeout_ms: record.timeout_ms,
        password: record.password.to_vec(),
        client_name: record.client_name.to_string(),
        member: record.member.0.into(),
        attachment: record.attachment,
        first_write: record.next_write - session.outcomes.len() as u64,
        ending: record.ending.map_or(0, end_code),
    }
}
