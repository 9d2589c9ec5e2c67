//! Decides which replica should own each partition.
//!
//! The next assignment is derived from the previous one, so only the partitions that have to move do.
//!
//! Every result lists every member, gives each partition to one that offers it, and leaves none that could move to a
//! replica with at least two fewer. Replicas of different versions must accept each other's results, or they would
//! overwrite them forever.

use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A set of partitions for each replica, by the name of the replica's member node.
pub(super) type ByReplica = BTreeMap<String, BTreeSet<String>>;

/// Assigns each partition in `offered` to one of the replicas that offer to run it, and changes `previous` as little as
/// possible. If all replicas offer the same partitions, their counts differ by at most one.
///
/// The replicas that come first in `offered` get the remainder. Members are sorted by their random names, so each group
/// favors different replicas, rather than the one that started first.
///
/// Rebalancing the result again does not change it, so replicas that see the same members stop writing.
pub(super) fn rebalance<'a>(
    previous: &ByReplica,
    offered: impl IntoIterator<Item = (&'a String, &'a BTreeSet<String>)>,
) -> ByReplica {
    let mut names = Vec::new();
    let mut indexes = HashMap::new();
    let mut replicas = Vec::new();
    let mut kept = BitSet::default();
    for (rank, (name, offer)) in offered.into_iter().enumerate() {
        let mut replica = Replica { name, rank, count: 0, offered: BitSet::default(), assigned: BitSet::default() };
        for partition in offer {
            replica.offered.insert(*indexes.entry(partition).or_insert_with(|| {
                names.push(partition);
                names.len() - 1
            }));
        }
        for &index in previous.get(name).into_iter().flatten().filter_map(|partition| indexes.get(partition)) {
            if replica.offered.contains(index) && !kept.contains(index) {
                kept.insert(index);
                replica.assign(index);
            }
        }
        replicas.push(replica);
    }
    for index in (0..names.len()).filter(|index| !kept.contains(*index)) {
        let candidates = replicas.iter_mut().filter(|replica| replica.offered.contains(index));
        candidates.min_by_key(|replica| replica.count).expect("a replica offered it").assign(index);
    }
    while move_one(&mut replicas) {}
    let named = |set: &BitSet| (0..names.len()).filter(|n| set.contains(*n)).map(|n| names[n].clone()).collect();
    replicas.iter().map(|replica| (replica.name.clone(), named(&replica.assigned))).collect()
}

struct Replica<'a> {
    name: &'a String,
    rank: usize,
    offered: BitSet,
    assigned: BitSet,
    /// The size of `assigned`.
    count: usize,
}

impl Replica<'_> {
    fn assign(&mut self, index: usize) {
        self.assigned.insert(index);
        self.count += 1;
    }
}

/// Moves a partition from the largest share to the smallest one that can take it, if that makes them more even or gives
/// the remainder to an earlier replica.
fn move_one(replicas: &mut [Replica<'_>]) -> bool {
    replicas.sort_by_key(|replica| (replica.count, replica.rank));
    let found = replicas.iter().enumerate().rev().find_map(|(from, donor)| {
        let smaller = replicas.iter().take_while(|other| (other.count + 1, other.rank) < (donor.count, donor.rank));
        smaller.enumerate().find_map(|(to, other)| Some((from, to, donor.assigned.first_common(&other.offered)?)))
    });
    let Some((from, to, index)) = found else { return false };
    replicas[from].assigned.remove(index);
    replicas[from].count -= 1;
    replicas[to].assign(index);
    true
}

/// A set of partitions by index. With mixed offers, each move compares hundreds of sets that have nothing in common.
#[derive(Default)]
struct BitSet(Vec<u128>);

impl BitSet {
    fn contains(&self, index: usize) -> bool {
        self.0.get(index / 128).is_some_and(|word| word & (1 << (index % 128)) != 0)
    }

    fn insert(&mut self, index: usize) {
        self.0.resize(self.0.len().max(index / 128 + 1), 0);
        self.0[index / 128] |= 1 << (index % 128);
    }

    fn remove(&mut self, index: usize) {
        self.0[index / 128] &= !(1 << (index % 128));
    }

    fn first_common(&self, other: &Self) -> Option<usize> {
        let word = self.0.iter().zip(&other.0).position(|(left, right)| left & right != 0)?;
        Some(word * 128 + (self.0[word] & other.0[word]).trailing_zeros() as usize)
    }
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
                let changed = if offered.len() > 1 && random.u8(..3) == 0 {
                    let replica = random.choice(offered.keys()).unwrap().clone();
                    offered.remove(&replica);
                    replica
                } else {
                    let replica = random.u64(..).to_string();
                    offered.insert(replica.clone(), names(count));
                    replica
                };
                let after = rebalance(&before, &offered);

                let share = before.get(&changed).or(after.get(&changed)).unwrap();
                assert_eq!(moved(&before, &after), share.len(), "seed {seed}");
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

    /// Asserts that the assignment is balanced, and that no replica would rewrite it.
    fn assert_is_stable(assignment: &ByReplica, offered: &ByReplica) {
        assert_eq!(&rebalance(assignment, offered), assignment);
        assert!(assignment.keys().eq(offered.keys()));
        let mut assigned: Vec<_> = assignment.values().flatten().collect();
        assigned.sort();
        assert!(assigned.into_iter().eq(offered.values().flatten().collect::<BTreeSet<_>>()));
        for (replica, share) in assignment {
            assert!(share.is_subset(&offered[replica]));
            let mut larger = assignment.values().filter(|other| other.len() >= share.len() + 2);
            assert!(larger.all(|other| other.is_disjoint(&offered[replica])));
        }
    }

    #[test]
    fn result_is_stable_for_any_previous_assignment() {
        for seed in 0..500 {
            let mut random = fastrand::Rng::with_seed(seed);
            let count = random.usize(1..200);
            let [previous, offered] = [(); 2].map(|()| {
                let replicas = names(random.usize(1..8)).into_iter();
                let mut subset = || names(random.usize(..=count)).into_iter().filter(|_| random.bool()).collect();
                replicas.map(|replica| (replica, subset())).collect::<ByReplica>()
            });

            assert_is_stable(&rebalance(&previous, &offered), &offered);
        }
    }

    #[test]
    fn small_groups_do_not_favor_the_replica_that_started_first() {
        let mut random = fastrand::Rng::with_seed(0);
        let mut totals = [0; 3];
        for _ in 0..300 {
            let replicas = [(); 3].map(|()| random.u64(..).to_string());
            let mut offered = ByReplica::new();
            let mut assignment = ByReplica::new();
            for replica in &replicas {
                offered.insert(replica.clone(), names(1));
                assignment = rebalance(&assignment, &offered);
            }
            totals.iter_mut().zip(&replicas).for_each(|(total, replica)| *total += assignment[replica].len());
        }

        assert!(totals.iter().all(|total| (70..130).contains(total)), "{totals:?}");
    }

    #[test]
    #[ignore = "second tier: long"]
    fn thirty_replicas_grow_from_2048_to_4096_partitions() {
        let mut offered: ByReplica = (0..30).map(|n| (format!("{n}-old"), names(2048))).collect();
        let mut assignment = rebalance(&ByReplica::new(), &offered);
        for batch in [0..1, 1..15, 15..30] {
            for n in batch {
                offered.remove(&format!("{n}-old"));
                offered.insert(format!("{n}-new"), names(4096));
            }
            assignment = rebalance(&assignment, &offered);

            assert_is_stable(&assignment, &offered);
        }
    }
}
