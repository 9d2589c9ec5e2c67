//! Describes the holders of locks for the log, and finds those that an eviction or an expiry removes.

use std::collections::BTreeMap;

use quorate_proto::queue::{Label, is_of_recipe};
use quorate_tree::{Change, Identity, MultiOp, Op, Tree, Zxid, name_of, parent_of};
use tracing::info;

const TEXT_CHARS_MAX: usize = 200;
/// Larger data is not a description, and is not parsed.
const DESCRIPTION_BYTES_MAX: usize = 4 << 10;

/// The contender that an operator's write is about to delete.
#[derive(Debug)]
pub(super) struct Eviction {
    contender: String,
    client: String,
}

impl Eviction {
    /// Call this before the write is applied. Returns `None` unless its first node is a contender.
    pub(super) fn of(op: &Op, tree: &Tree) -> Option<Self> {
        let Op::Multi(ops) = op.without_conditions() else { return None };
        let MultiOp::Delete(first) = ops.first()? else { return None };
        contender(name_of(&first.path))?;
        let (data, stat) = tree.get(&first.path, &[Identity::superuser()]).ok()?;
        let contender = describe_contender(&first.path, stat.czxid, &data.unwrap_or_default());
        Some(Self { contender, client: tree.session(stat.ephemeral_owner)?.client_name })
    }

    pub(super) fn log(&self) {
        info!(contender = self.contender, client = self.client, "an operator evicted a contender");
    }
}

/// Returns the label and the sort key of a node that holds or waits for a lock, a leadership or a permit.
pub(crate) fn contender(name: &str) -> Option<(Label, &str)> {
    Label::LOCK.contender(name).or(Label::LEASE.contender(name)).filter(|_| is_of_recipe(name))
}

/// Returns the queues from which `changes` have removed a holder.
pub(super) fn vacated<'a>(changes: &'a [Change], tree: &Tree) -> Vec<&'a str> {
    let mut first = BTreeMap::new();
    for change in changes {
        if let Change::Deleted { path, .. } = change
            && let Some((label, key)) = contender(name_of(path))
        {
            let own = (key, label);
            first.entry(parent_of(path)).and_modify(|first| *first = own.min(*first)).or_insert(own);
        }
    }
    first.retain(|queue, (key, label)| {
        let blocks = |(other, other_key): (Label, &str)| other_key < *key && !(other.is_reader() && label.is_reader());
        *label == Label::LEASE || !tree.ephemeral_children(queue).filter_map(contender).any(blocks)
    });
    first.into_keys().collect()
}

/// Returns the path of a contender's lock, its fencing token and what it says about itself.
///
/// Only the known fields are included, because other clients can store anything in a lock's node.
pub(crate) fn describe_contender(path: &str, token: Zxid, data: &[u8]) -> String {
    let data = if data.len() <= DESCRIPTION_BYTES_MAX { data } else { &[] };
    let mut holder: serde_json::Value = serde_json::from_slice(data).unwrap_or_default();
    if !holder.is_object() && Label::of(name_of(path)).is_some_and(|(label, _)| label == Label::LATCH) {
        holder = serde_json::json!({ "id": String::from_utf8_lossy(data) });
    }
    let field = |(key, name)| {
        let quoted = shorten(&holder.get(key)?.to_string());
        // Without its quotes, a value with a space could pass for several fields.
        Some(format!(" {name}={}", if quoted.contains(' ') { &quoted } else { quoted.trim_matches('"') }))
    };
    let fields = [("id", "id"), ("svc", "service"), ("inst", "instance"), ("host", "host"), ("pid", "pid")];
    let fields: String = fields.into_iter().filter_map(field).collect();
    format!("{} token={}{fields}", shorten(parent_of(path)), token.0)
}

pub(crate) fn shorten(text: &str) -> String {
    text.char_indices().nth(TEXT_CHARS_MAX).map_or_else(|| text.to_owned(), |(end, _)| format!("{}...", &text[..end]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_candidate_is_named_by_its_plain_data() {
        let describe = |path| describe_contender(path, Zxid(3), b"web-7\n");

        assert_eq!(describe("/relay/a-latch-0000000001"), r"/relay token=3 id=web-7\n");
        assert_eq!(describe("/build/a-lock-0000000001"), "/build token=3");
    }

    #[test]
    fn a_value_with_spaces_is_quoted() {
        let described = describe_contender("/build/a-lock-0000000001", Zxid(3), br#"{"svc":"a host=b"}"#);

        assert_eq!(described, r#"/build token=3 service="a host=b""#);
    }
}
