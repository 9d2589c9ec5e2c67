//! Decodes the items of a part. Nodes are decoded without copying, because startup may read a million of them.
//!
//! [`super::format`] defines the messages and encodes them. As usual in protobuf, unknown fields are skipped.

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::format::{AclListItem, Head, OutcomeItem, SessionItem, Tail};

/// A decoded item.
#[derive(Debug)]
pub(crate) enum Stored<'a> {
    Head(Head),
    Session(SessionItem),
    Outcome(OutcomeItem),
    AclList(AclListItem),
    Node(StoredNode<'a>),
    Tail(Tail),
}

/// A [`super::format::NodeItem`] that borrows from its part.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct StoredNode<'a> {
    pub(crate) id: u32,
    pub(crate) parent: u32,
    pub(crate) name: &'a str,
    pub(crate) data: &'a [u8],
    pub(crate) acl: u32,
    pub(crate) life: u64,
    pub(crate) czxid: u64,
    pub(crate) mzxid: u64,
    pub(crate) pzxid: u64,
    pub(crate) ctime_ms: i64,
    pub(crate) mtime_ms: i64,
    pub(crate) version: i32,
    pub(crate) aversion: i32,
    pub(crate) created: u64,
    pub(crate) null_data: bool,
    pub(crate) retention: u32,
    pub(crate) queue_base: u64,
}

/// Why the bytes are not a valid item.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error(transparent)]
    Field(#[from] prost::DecodeError),
    #[error("a value is truncated")]
    Cut,
    #[error("a name is not valid UTF-8")]
    Name,
    #[error("field {tag} has the wrong wire type")]
    Type { tag: u32 },
    #[error("unknown item kind")]
    Kind,
}

impl<'a> Stored<'a> {
    /// Decodes one item from the start of `part`, and advances the slice.
    pub(crate) fn take(part: &mut &'a [u8]) -> Result<Self, Unreadable> {
        let mut item = take_delimited(part)?;
        let mut kind = None;
        while !item.is_empty() {
            let (tag, wire_type) = decode_key(&mut item)?;
            if !(1..=6).contains(&tag) {
                skip_field(wire_type, tag, &mut item, DecodeContext::default())?;
                continue;
            }
            if wire_type != WireType::LengthDelimited {
                return Err(Unreadable::Type { tag });
            }
            let content = take_delimited(&mut item)?;
            kind = Some(match tag {
                1 => Self::Head(Head::decode(content)?),
                2 => Self::Session(SessionItem::decode(content)?),
                3 => Self::AclList(AclListItem::decode(content)?),
                4 => Self::Node(StoredNode::decode(content)?),
                5 => Self::Tail(Tail::decode(content)?),
                _ => Self::Outcome(OutcomeItem::decode(content)?),
            });
        }
        kind.ok_or(Unreadable::Kind)
    }
}

impl<'a> StoredNode<'a> {
    fn decode(mut rest: &'a [u8]) -> Result<Self, Unreadable> {
        let mut node = Self::default();
        while !rest.is_empty() {
            let (tag, wire_type) = decode_key(&mut rest)?;
            // Integers are truncated to their types, as protobuf specifies.
            match (tag, wire_type) {
                (1, WireType::Varint) => node.id = decode_varint(&mut rest)? as u32,
                (2, WireType::Varint) => node.parent = decode_varint(&mut rest)? as u32,
                (3, WireType::LengthDelimited) => {
                    node.name = str::from_utf8(take_delimited(&mut rest)?).map_err(|_| Unreadable::Name)?;
                }
                (4, WireType::LengthDelimited) => node.data = take_delimited(&mut rest)?,
                (5, WireType::Varint) => node.acl = decode_varint(&mut rest)? as u32,
                (6, WireType::SixtyFourBit) => node.life = take_fixed(&mut rest)?,
                (7, WireType::Varint) => node.czxid = decode_varint(&mut rest)?,
                (8, WireType::Varint) => node.mzxid = decode_varint(&mut rest)?,
                (9, WireType::Varint) => node.pzxid = decode_varint(&mut rest)?,
                (10, WireType::Varint) => node.ctime_ms = decode_varint(&mut rest)? as i64,
                (11, WireType::Varint) => node.mtime_ms = decode_varint(&mut rest)? as i64,
                (12, WireType::Varint) => node.version = decode_varint(&mut rest)? as i32,
                (13, WireType::Varint) => node.aversion = decode_varint(&mut rest)? as i32,
                (14, WireType::Varint) => node.created = decode_varint(&mut rest)?,
                (15, WireType::Varint) => node.null_data = decode_varint(&mut rest)? != 0,
                (16, WireType::Varint) => node.retention = decode_varint(&mut rest)? as u32,
                (17, WireType::Varint) => node.queue_base = decode_varint(&mut rest)?,
                (1..=17, _) => return Err(Unreadable::Type { tag }),
                _ => skip_field(wire_type, tag, &mut rest, DecodeContext::default())?,
            }
        }
        Ok(node)
    }
}

fn take_delimited<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], Unreadable> {
    let length = usize::try_from(decode_varint(bytes)?).map_err(|_| Unreadable::Cut)?;
    let (taken, rest) = bytes.split_at_checked(length).ok_or(Unreadable::Cut)?;
    *bytes = rest;
    Ok(taken)
}

fn take_fixed(bytes: &mut &[u8]) -> Result<u64, Unreadable> {
    let (taken, rest) = bytes.split_first_chunk().ok_or(Unreadable::Cut)?;
    *bytes = rest;
    Ok(u64::from_le_bytes(*taken))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::state::snapshot::format::{Item, Kind, NodeItem};

    /// Fields that a newer version might add to a node.
    #[derive(Clone, PartialEq, prost::Message)]
    struct Later {
        #[prost(string, tag = "18")]
        text: String,
        #[prost(fixed32, tag = "2000")]
        number: u32,
    }

    fn nodes() -> impl Strategy<Value = NodeItem> {
        let places = (any::<u32>(), any::<u32>(), ".{0,30}", any::<Vec<u8>>(), any::<u32>(), any::<u64>());
        let times = (any::<u64>(), any::<u64>(), any::<u64>(), any::<i64>(), any::<i64>());
        let counts = (any::<i32>(), any::<i32>(), any::<u64>(), any::<bool>(), any::<u32>(), any::<u64>());
        (places, times, counts).prop_map(|(places, times, counts)| {
            let (id, parent, name, data, acl, life) = places;
            let (czxid, mzxid, pzxid, ctime_ms, mtime_ms) = times;
            let (version, aversion, created, null_data, retention, queue_base) = counts;
            NodeItem {
                id,
                parent,
                name,
                data,
                acl,
                life,
                czxid,
                mzxid,
                pzxid,
                ctime_ms,
                mtime_ms,
                version,
                aversion,
                created,
                null_data,
                retention,
                queue_base,
            }
        })
    }

    fn stored(item: &NodeItem) -> StoredNode<'_> {
        StoredNode {
            id: item.id,
            parent: item.parent,
            name: &item.name,
            data: &item.data,
            acl: item.acl,
            life: item.life,
            czxid: item.czxid,
            mzxid: item.mzxid,
            pzxid: item.pzxid,
            ctime_ms: item.ctime_ms,
            mtime_ms: item.mtime_ms,
            version: item.version,
            aversion: item.aversion,
            created: item.created,
            null_data: item.null_data,
            retention: item.retention,
            queue_base: item.queue_base,
        }
    }

    proptest! {
        #[test]
        fn nodes_round_trip(item in nodes(), rest in any::<Vec<u8>>()) {
            let mut part = Item { kind: Some(Kind::Node(item.clone())) }.encode_length_delimited_to_vec();
            part.extend_from_slice(&rest);
            let mut left = &part[..];

            let Stored::Node(node) = Stored::take(&mut left).unwrap() else { panic!("expected a node") };

            prop_assert_eq!(node, stored(&item));
            prop_assert_eq!(left, &rest[..]);
        }

        #[test]
        fn unknown_fields_are_skipped(item in nodes(), text in ".{0,9}", number in any::<u32>()) {
            let mut content = item.encode_to_vec();
            Later { text, number }.encode(&mut content).unwrap();

            prop_assert_eq!(StoredNode::decode(&content).unwrap(), stored(&item));
        }

        /// Truncating between fields gives a valid node, and truncating within a field gives an error.
        #[test]
        fn truncated_and_corrupt_nodes_decode_like_prost(item in nodes(), cut in 0_usize..200, at in 0_usize..200) {
            let mut content = item.encode_to_vec();
            content.truncate(cut);
            if let Some(byte) = content.get_mut(at) {
                *byte ^= 0x55;
            }

            match NodeItem::decode(&content[..]) {
                Ok(item) => prop_assert_eq!(StoredNode::decode(&content).unwrap(), stored(&item)),
                Err(_) => prop_assert!(StoredNode::decode(&content).is_err()),
            }
        }
    }
}
