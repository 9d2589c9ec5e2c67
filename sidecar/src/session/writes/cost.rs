//! Weighs writes by their size and number of operations.

use quorate_tree::{Acl, Create, Delete, JOIN_ANCESTORS_MAX, Join, MultiOp, Op, SetData, not_a_write};

use crate::fair_queue::BYTES_PER_COST;

/// The weight of each operation of a multi, which takes much longer to apply than to copy.
const OPERATION_BYTES: usize = BYTES_PER_COST / 4;

/// The cost of `op`, where a small write costs 1. Each write therefore counts as at least 2 KiB of the backlog.
pub(crate) fn cost(op: &Op) -> usize {
    1 + bytes(op) / BYTES_PER_COST
}

/// The approximate memory size of a write.
fn bytes(op: &Op) -> usize {
    match op {
        Op::Create(create) => of_create(create),
        Op::SetData(set) => of_set(set),
        Op::SetAcl(set) => set.path.len() + of_acl(&set.acl),
        Op::Delete(Delete { path, .. }) | Op::Leave { path, .. } => path.len(),
        Op::Join(Join { first, second, .. }) => {
            let ancestors = first.path.bytes().filter(|byte| *byte == b'/').count().min(JOIN_ANCESTORS_MAX);
            2 * of_create(first) + second.len() + ancestors * first.path.len()
        }
        Op::Multi(ops) => {
            let one = |op: &MultiOp| match op {
                MultiOp::Create(create) => of_create(create),
                MultiOp::SetData(set) => of_set(set),
                MultiOp::Delete(delete) => delete.path.len(),
                MultiOp::Check(check) => check.path.len(),
            };
            ops.len() * OPERATION_BYTES + ops.iter().map(one).sum::<usize>()
        }
        Op::Conditional(conditional) => bytes(conditional.write()),
        not_a_write!() => 0,
    }
}

fn of_create(create: &Create) -> usize {
    create.path.len() + create.data.as_ref().map_or(0, bytes::Bytes::len) + of_acl(&create.acl)
}

fn of_set(set: &SetData) -> usize {
    set.path.len() + set.data.as_ref().map_or(0, bytes::Bytes::len)
}

fn of_acl(acl: &[Acl]) -> usize {
    acl.iter().map(|entry| size_of::<Acl>() + entry.identity.scheme.len() + entry.identity.id.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_is_proportional_to_size() {
        let set = |bytes| SetData { path: "/a".into(), data: Some(vec![0; bytes].into()), version: -1 };

        assert_eq!(cost(&Op::SetData(set(100))), 1);
        assert_eq!(cost(&Op::SetData(set(1024 * 1024))), 513);
        assert_eq!(cost(&Op::Multi(vec![MultiOp::SetData(set(8 * 1024)); 4])), 18);
        assert_eq!(cost(&Op::CloseSession { nodes_max: 1 }), 1);
    }
}
