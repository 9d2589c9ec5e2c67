//! Chooses the leader's next safe step from the current Raft membership toward the desired one.
//!
//! Every step keeps a reachable majority, and never gives a vote to an unregistered disk. A member being removed
//! keeps its vote until its replacement is ready, and an unreachable member keeps it until an operator removes it.

use std::collections::{BTreeMap, BTreeSet};

/// The leader's view of the membership, by member id.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) leader: u64,
    /// The desired voters.
    pub(crate) wanted: BTreeSet<u64>,
    /// Whether an operator set `wanted`. Initial members are promoted one by one, because writes wait for them.
    pub(crate) is_agreed: bool,
    /// The current voters: one set, or two in a joint configuration.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// The members that receive the log but do not vote.
    pub(crate) learners: BTreeSet<u64>,
    /// The members that respond to the leader.
    pub(crate) present: BTreeMap<u64, Present>,
}

/// The state of a member that responds to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Present {
    pub(crate) disk_id: u64,
    /// Whether that disk is the one that is registered for it.
    pub(crate) disk: Disk,
    /// Whether the member has replicated almost the whole log.
    pub(crate) has_caught_up: bool,
}

/// How a member's current disk relates to the registered one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disk {
    Registered,
    /// No disk is registered for the member.
    New,
    /// Another disk is registered, so this one lacks the entries that the member acknowledged.
    Another,
}

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Leaves a joint configuration that an earlier change did not finish.
    LeaveJointConfig,
    /// Removes a member whose disk was replaced, until its new disk is registered.
    RemoveReplaced(u64),
    /// Registers these members' disks in one entry.
    Register(Vec<(u64, u64)>),
    /// Adds a member as a learner.
    AddLearner(u64),
    /// Replaces the set of voters.
    SetVoters(BTreeSet<u64>),
    /// Transfers leadership to one of these members, because the current leader is being removed.
    HandOver(BTreeSet<u64>),
    /// Removes a learner that is not in the desired membership.
    RemoveLearner(u64),
}

impl View {
    /// Returns the next step, or `None` if the desired membership is reached or no step is safe now.
    pub(crate) fn next_step(&self) -> Option<Step> {
        let [voters] = &self.voters[..] else { return Some(Step::LeaveJointConfig) };
        let takes_part = |member: &u64| voters.contains(member) || self.learners.contains(member);
        let replaced = |(member, present): (&u64, &Present)| present.disk == Disk::Another && takes_part(member);
        if let Some((member, _)) = self.present.iter().find(|seen| replaced(*seen)) {
            return Some(Step::RemoveReplaced(*member));
        }
        let wanted = || self.present.iter().filter(|(member, _)| self.wanted.contains(member));
        let unregistered = wanted().filter(|(_, present)| present.disk != Disk::Registered);
        let unregistered: Vec<_> = unregistered.map(|(member, present)| (*member, present.disk_id)).collect();
        if !unregistered.is_empty() {
            return Some(Step::Register(unregistered));
        }
        if let Some((member, _)) = wanted().find(|(member, _)| !takes_part(member)) {
            return Some(Step::AddLearner(*member));
        }
        self.next_vote(voters).or_else(|| {
            let is_superfluous = |member: &&u64| !self.wanted.contains(member);
            self.learners.iter().find(is_superfluous).map(|member| Step::RemoveLearner(*member))
        })
    }

    fn next_vote(&self, voters: &BTreeSet<u64>) -> Option<Step> {
        let can_begin = |member: &&u64| self.wanted.contains(member) && self.keeps_up(**member);
        let beginning: BTreeSet<u64> = self.learners.iter().filter(can_begin).copied().collect();
        let staying: BTreeSet<u64> = voters.intersection(&self.wanted).copied().collect();
        let next: BTreeSet<u64> = staying.union(&beginning).copied().collect();
        let is_smaller = next.len() < voters.len().min(self.wanted.len());
        if next == *voters || is_smaller || !self.has_majority(&next) {
            return None;
        }
        let eligible: BTreeSet<u64> = staying.into_iter().filter(|member| self.keeps_up(*member)).collect();
        if !next.contains(&self.leader) && !eligible.is_empty() {
            return Some(Step::HandOver(eligible));
        }
        let next: BTreeSet<u64> = next.into_iter().chain([self.leader]).collect();
        // Do not pass through two voters, because the loss of either would stop all writes.
        let is_pair_on_the_way = self.is_agreed && next.len() == 2 && voters.len() == 1 && self.wanted.len() > 2;
        (next != *voters && !is_pair_on_the_way).then_some(Step::SetVoters(next))
    }

    fn keeps_up(&self, member: u64) -> bool {
        self.present.get(&member).is_some_and(|present| present.has_caught_up)
    }

    fn has_majority(&self, voters: &BTreeSet<u64>) -> bool {
        voters.iter().filter(|member| self.keeps_up(**member)).count() > voters.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::Index};

    use super::*;

    /// A minimal model of an ensemble, to which the leader's steps and random faults are applied.
    #[derive(Clone, Debug)]
    struct Model {
        leader: u64,
        wanted: BTreeSet<u64>,
        voters: BTreeSet<u64>,
        learners: BTreeSet<u64>,
        registered: BTreeMap<u64, u64>,
        /// The current disk of each server.
        disks: BTreeMap<u64, u64>,
        down: BTreeSet<u64>,
        next_disk: u64,
    }

    #[derive(Clone, Debug)]
    enum Event {
        Die(Index),
        Return,
        Wipe(Index),
        Want(BTreeSet<u64>),
    }

    impl Model {
        fn new(members: u64) -> Self {
            let all: BTreeSet<u64> = (1..=members).collect();
            let disks: BTreeMap<u64, u64> = (1..=9).map(|member| (member, member * 100)).collect();
            let mut registered = disks.clone();
            registered.retain(|member, _| all.contains(member));
            let learners = BTreeSet::new();
            let down = BTreeSet::new();
            Self { leader: 1, wanted: all.clone(), voters: all, learners, registered, disks, down, next_disk: 1000 }
        }

        fn answers(&self, member: u64) -> bool {
            !self.down.contains(&member)
        }

        fn holds_votes(&self, member: u64) -> bool {
            self.answers(member) && self.registered.get(&member) == self.disks.get(&member)
        }

        /// Whether a majority of `voters` is up and has its registered disks.
        fn has_quorum(&self, voters: &BTreeSet<u64>) -> bool {
            voters.iter().filter(|member| self.holds_votes(**member)).count() > voters.len() / 2
        }

        fn view(&self) -> View {
            let present = self.disks.iter().filter(|(member, _)| self.answers(**member)).map(|(member, disk_id)| {
                let disk = match self.registered.get(member) {
                    Some(registered) if registered == disk_id => Disk::Registered,
                    Some(_) => Disk::Another,
                    None => Disk::New,
                };
                (*member, Present { disk_id: *disk_id, disk, has_caught_up: true })
            });
            View {
                leader: self.leader,
                wanted: self.wanted.clone(),
                is_agreed: true,
                voters: vec![self.voters.clone()],
                learners: self.learners.clone(),
                present: present.collect(),
            }
        }

        fn take(&mut self, step: Step) {
            let before = self.voters.clone();
            match step {
                Step::LeaveJointConfig => panic!("the model has no joint configurations"),
                Step::RemoveReplaced(member) | Step::RemoveLearner(member) => {
                    self.learners.remove(&member);
                    self.voters.remove(&member);
                }
                Step::Register(disks) => self.registered.extend(disks),
                Step::AddLearner(member) => drop(self.learners.insert(member)),
                Step::SetVoters(next) => {
                    for member in next.difference(&before) {
                        assert!(self.holds_votes(*member), "{member} became a voter without a registered disk");
                    }
                    self.learners.retain(|member| !next.contains(member));
                    self.voters = next;
                }
                Step::HandOver(eligible) => {
                    for to in eligible {
                        assert!(self.voters.contains(&to) && self.holds_votes(to), "{to} cannot lead");
                        self.leader = to;
                    }
                }
            }
            assert!(self.voters.contains(&self.leader), "a leader has removed itself");
            // Committing a membership change needs a majority of both the old and the new voters.
            assert!(self.has_quorum(&before) && self.has_quorum(&self.voters), "no majority is left: {self:?}");
        }

        fn happen(&mut self, event: Event) {
            let takes_part = |member: &u64| self.voters.contains(member) || self.learners.contains(member);
            let others: Vec<u64> = self.disks.keys().copied().filter(|member| *member != self.leader).collect();
            let mut after = self.clone();
            match event {
                Event::Die(who) => drop(after.down.insert(*who.get(&others))),
                Event::Return => after.down.clear(),
                Event::Wipe(who) => {
                    after.next_disk += 1;
                    after.disks.insert(*who.get(&others), after.next_disk);
                }
                Event::Want(wanted) => after.wanted = wanted,
            }
            // Skip events that lose the quorum, because there would be no leader to take steps.
            if after.has_quorum(&after.voters) && takes_part(&after.leader) {
                *self = after;
            }
        }
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            any::<Index>().prop_map(Event::Die),
            Just(Event::Return),
            any::<Index>().prop_map(Event::Wipe),
            prop::collection::btree_set(1..=9_u64, 1..=7).prop_map(Event::Want),
        ]
    }

    proptest! {
        #[test]
        fn steps_keep_a_quorum_and_converge_despite_crashes_and_wiped_disks(
            members in 1..=7_u64,
            events in prop::collection::vec((event(), 0..4_usize), 0..20),
        ) {
            let mut model = Model::new(members);
            for (event, steps) in events {
                model.happen(event);
                for _ in 0..steps {
                    let Some(step) = model.view().next_step() else { break };
                    model.take(step);
                }
            }
            model.down.clear();
            for _ in 0..100 {
                let Some(step) = model.view().next_step() else { break };
                model.take(step);
            }
            prop_assert_eq!(model.view().next_step(), None, "the steps do not converge");
            prop_assert_eq!((&model.voters, model.learners.len()), (&model.wanted, 0));
        }
    }

    fn three_of(voters: &[u64], wanted: &[u64], silent: &[u64]) -> View {
        let mut model = Model::new(3);
        model.voters = voters.iter().copied().collect();
        model.wanted = wanted.iter().copied().collect();
        model.down = silent.iter().copied().collect();
        for member in wanted {
            model.registered.insert(*member, model.disks[member]);
            if !model.voters.contains(member) && !silent.contains(member) {
                model.learners.insert(*member);
            }
        }
        model.view()
    }

    #[test]
    fn failed_voters_are_replaced_in_one_change_once_learners_are_ready() {
        let all = |members: &[u64]| Some(Step::SetVoters(members.iter().copied().collect()));

        assert_eq!(three_of(&[1, 2, 3], &[1, 2, 4], &[3]).next_step(), all(&[1, 2, 4]));
        assert_eq!(three_of(&[1, 2, 3], &[1, 2, 4], &[3, 4]).next_step(), None, "member 4 is not running yet");
        assert_eq!(three_of(&[1, 2, 3, 4, 5], &[1, 2, 3, 6, 7], &[4, 5]).next_step(), all(&[1, 2, 3, 6, 7]));
    }

    #[test]
    fn lagging_member_is_not_promoted_or_counted_toward_a_quorum() {
        let lagging = |mut view: View, member| {
            view.present.get_mut(&member).unwrap().has_caught_up = false;
            view.next_step()
        };

        assert_eq!(lagging(three_of(&[1, 2, 3], &[1, 2, 3, 4], &[]), 4), None);
        assert_eq!(lagging(three_of(&[1, 2, 3], &[1, 2], &[]), 2), None);
        assert_eq!(lagging(three_of(&[1, 2, 3, 4], &[2, 3, 4], &[]), 2), Some(Step::HandOver([3, 4].into())));
    }

    #[test]
    fn single_voter_waits_for_two_learners_before_growing() {
        assert_eq!(three_of(&[1], &[1, 2, 3], &[3]).next_step(), None);
        let all = BTreeSet::from([1, 2, 3]);
        assert_eq!(three_of(&[1], &[1, 2, 3], &[]).next_step(), Some(Step::SetVoters(all)));
        let list = View { is_agreed: false, ..three_of(&[1], &[1, 2, 3], &[3]) };
        assert_eq!(list.next_step(), Some(Step::SetVoters([1, 2].into())));
    }

    #[test]
    fn leader_transfers_leadership_before_its_removal() {
        assert_eq!(three_of(&[1, 2, 3], &[2, 3], &[]).next_step(), Some(Step::HandOver([2, 3].into())));
        assert_eq!(three_of(&[1], &[2], &[]).next_step(), Some(Step::SetVoters([1, 2].into())));
        assert_eq!(three_of(&[1, 2], &[2], &[]).next_step(), Some(Step::HandOver([2].into())));
    }
}
