//! Decides which replica should own each partition.
//!
//! The next assignment is derived from the previous one, so only the partitions that have to move do.

use std::collections::{BTreeMap, BTreeSet};

/// A set of partitions for each replica, by the name of the replica's member node.
pub(super) type ByReplica = BTreeMap<String, BTreeSet<String>>;

/// Assigns each partition in `offered` to one of the replicas that offer to run it, and changes `previous` as little as
/// possible. If all replicas offer the same partitions, their counts differ by at most one.
///
/// Rebalancing the result again does not change it, so replicas that see the same members stop writing.
pub(super) fn rebalance(previous: &ByReplica, offered: &ByReplica) -> ByReplica {
    let mut unassigned: BTreeSet<&String> = offered.values().flatten().collect();
    let mut shares: Vec<Share<'_>> = offered
        .iter()
        .map(|(replica, offered)| {
            let before = previous.get(replica).into_iter().flatten();
            let assigned = before.filter(|name| offered.contains(*name) && unassigned.remove(name)).collect();
            Share { replica, offered, assigned }
        })
        .collect();
    for name in unassigned {
        let candidates = shares.iter_mut().filter(|share| share.offered.contains(name));
        candidates.min_by_key(|share| share.assigned.len()).expect("a replica offered it").assigned.insert(name);
    }
    while move_one(&mut shares) {}
    shares.into_iter().map(|share| (share.replica.clone(), share.assigned.into_iter().cloned().collect())).collect()
}

struct Share<'a> {
    replica: &'a String,
    offered: &'a BTreeSet<String>,
    assigned: BTreeSet<&'a String>,
}

/// Moves a partition from the largest share to the smallest one that can take it, if that makes them more even.
fn move_one(shares: &mut [Share<'_>]) -> bool {
    shares.sort_by_key(|share| share.assigned.len());
    let found = shares.iter().enumerate().rev().find_map(|(from, donor)| {
        let smaller = shares.iter().take_while(|share| share.assigned.len() + 2 <= donor.assigned.len());
        smaller.enumerate().find_map(|(to, recipient)| {
            donor.assigned.iter().find(|name| recipient.offered.contains(**name)).map(|name| (from, to, *name))
        })
    });
    let Some((from, to, name)) = found else { return false };
    shares[from].assigned.remove(name);
    shares[to].assigned.insert(name);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(count: usize) -> BTreeSet<String> {
        (0..count).map(|n| n.to_string()).collect()
    }

    fn moved(before: &ByReplica, after: &ByReplica) -> usize {
        let none = BTreeSet::new();
        after.iter().map(|(replica, now)| now.difference(before.get(replica).unwrap_or(&none)).count()).sum()
    }

    #[test]
    fn joins_and_leaves_keep_the_counts_even_and_move_only_what_they_must() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let count = random.usize(1..70);
            let mut offered = ByReplica::from([("first".into(), names(count))]);
            let mut before = rebalance(&ByReplica::new(), &offered);
            for _ in 0..20 {
                let expected = if offered.len() > 1 && random.u8(..3) == 0 {
                    let replica = random.choice(offered.keys()).unwrap().clone();
                    offered.remove(&replica);
                    before[&replica].len()
                } else {
                    offered.insert(random.u64(..).to_string(), names(count));
                    count / offered.len()
                };
                let after = rebalance(&before, &offered);

                assert_eq!(moved(&before, &after), expected, "seed {seed}");
                assert_eq!(after.values().flatten().cloned().collect::<BTreeSet<_>>(), names(count));
                let counts = || after.values().map(BTreeSet::len);
                assert_eq!(counts().sum::<usize>(), count);
                assert!(counts().max().unwrap() - counts().min().unwrap() <= 1, "seed {seed}: {after:?}");
                assert_eq!(rebalance(&after, &offered), after);
                before = after;
            }
        }
    }

    #[test]
    fn a_partition_goes_only_to_a_replica_that_offers_it() {
        let offered = ByReplica::from([("old".into(), names(2)), ("new".into(), names(6)), ("java".into(), names(0))]);
        // As if edited by hand: one partition twice, one that the replica does not offer, and a replica that has left.
        let previous = ByReplica::from([("old".into(), names(4)), ("new".into(), names(1)), ("gone".into(), names(6))]);

        let next = rebalance(&previous, &offered);

        assert_eq!(next["old"], names(2));
        assert_eq!(next["new"], &names(6) - &names(2));
        assert!(next["java"].is_empty() && !next.contains_key("gone"));
    }
}
