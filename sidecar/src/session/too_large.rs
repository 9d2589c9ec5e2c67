//! Describes requests that exceed a size limit. The tree rejects them without details, so the frontends use this for
//! their error and log messages.

use quorate_tree::{Join, Limits, MultiOp, Op, not_a_write};

/// The limit that a request exceeds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooLarge {
    /// A node's data exceeds the size limit.
    #[error(
        "value of {bytes} bytes for {path} exceeds the node size limit of {bytes_max} bytes; store less data in the \
         node"
    )]
    Value { path: String, bytes: usize, bytes_max: usize },
    /// A transaction has too many operations. Decoding stops after the limit, so their number is unknown.
    #[error("the transaction exceeds the limit of {ops_max} operations; split it into smaller transactions")]
    Operations { ops_max: usize },
    /// A ZooKeeper request frame exceeds `jute.maxbuffer`.
    #[error("request of {bytes} bytes exceeds the limit of {bytes_max} bytes (jute.maxbuffer); send a smaller request")]
    Request { bytes: usize, bytes_max: usize },
}

impl TooLarge {
    /// Finds the first oversized value in `op`, or reports that it has too many operations.
    pub(crate) fn value(op: &Op) -> Option<Self> {
        let check = |path: &str, data: &Option<bytes::Bytes>| {
            let bytes = data.as_ref().map_or(0, bytes::Bytes::len);
            let bytes_max = Limits::DEFAULT.node_bytes_max;
            (bytes > bytes_max).then(|| Self::Value { path: path.to_owned(), bytes, bytes_max })
        };
        match op {
            Op::Create(create) | Op::Join(Join { first: create, .. }) => check(&create.path, &create.data),
            Op::SetData(set) => check(&set.path, &set.data),
            Op::Multi(ops) if ops.len() > Limits::DEFAULT.multi_ops_max => {
                Some(Self::Operations { ops_max: Limits::DEFAULT.multi_ops_max })
            }
            Op::Multi(ops) => ops.iter().find_map(|op| match op {
                MultiOp::Create(create) => check(&create.path, &create.data),
                MultiOp::SetData(set) => check(&set.path, &set.data),
                MultiOp::Delete(_) | MultiOp::Check(_) => None,
            }),
            Op::Conditional(conditional) => Self::value(conditional.write()),
            Op::SetAcl(_) | Op::Delete(_) | Op::Leave { .. } | not_a_write!() => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_tree::SetData;

    use super::*;

    fn set(bytes: usize) -> SetData {
        SetData { path: "/a".into(), data: Some(Bytes::from(vec![0; bytes])), version: -1 }
    }

    #[test]
    fn oversized_value_error_states_the_size_and_the_limit() {
        let max = Limits::DEFAULT.node_bytes_max;

        assert_eq!(TooLarge::value(&Op::SetData(set(max))), None);
        let told =
            "value of 1048577 bytes for /a exceeds the node size limit of 1048576 bytes; store less data in the node";
        assert_eq!(TooLarge::value(&Op::SetData(set(max + 1))).unwrap().to_string(), told);
        let multi = Op::Multi(vec![MultiOp::SetData(set(1)), MultiOp::SetData(set(max + 1))]);
        assert_eq!(TooLarge::value(&multi).unwrap().to_string(), told);
    }

    #[test]
    fn a_transaction_with_too_many_operations_names_that_limit() {
        let ops_max = Limits::DEFAULT.multi_ops_max;
        let multi = |ops| Op::Multi(vec![MultiOp::SetData(set(1)); ops]);

        assert_eq!(TooLarge::value(&multi(ops_max)), None);
        assert_eq!(TooLarge::value(&multi(ops_max + 1)), Some(TooLarge::Operations { ops_max }));
    }
}
