//! Decides whether the leader gives up its role, and to which member. It reads no clock and does no I/O.

use std::{cmp::Reverse, time::Duration};

use quorate_tree::MemberId;

/// What the leader knows about itself and the other voters.
#[derive(Clone, Debug)]
pub(super) struct Situation {
    /// The number of voters, including the leader.
    pub(super) voters: usize,
    pub(super) disk: Disk,
    /// Whether the followers commit promptly without the leader's disk.
    pub(super) followers_commit: bool,
    /// The other voters that respond to heartbeats.
    pub(super) followers: Vec<Follower>,
}

/// The state of a member's disk, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Disk {
    Stalled,
    NearlyFull,
    Healthy,
}

/// A voter that responds to the leader.
#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub(super) member: MemberId,
    pub(super) disk: Disk,
    /// Whether it cannot serve clients under this leader, because it is stuck or its responses keep arriving too late.
    pub(super) is_blocked: bool,
    /// The members whose responses would be too late for it as the leader.
    pub(super) distant_peers: Vec<MemberId>,
    pub(super) matched: Option<u64>,
    pub(super) silent_for: Duration,
}

/// Why a leader steps down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Reason {
    #[error(
        "followers cannot connect to this leader or replication to them is stuck; check its peer address, its round \
         trips and the MTU"
    )]
    Unreachable,
    #[error("the disk of this leader is stalled; check the volume")]
    DiskStalled,
    #[error("the disk of this leader is nearly full; free up space")]
    DiskNearlyFull,
}

impl Situation {
    /// Returns why the leader should step down, and its successor. It stays unless another member would do better.
    pub(super) fn decide(&self) -> Option<(Reason, MemberId)> {
        let count = |test: fn(&Follower) -> bool| self.followers.iter().filter(|follower| test(follower)).count();
        if !self.is_quorum(1 + count(|follower| !follower.is_blocked))
            && let Some(successor) = best(self.followers.iter().filter(|follower| self.could_lead(follower)))
        {
            return Some((Reason::Unreachable, successor));
        }
        let reason = match self.disk {
            // Without a quorum of working disks, no election could finish, whereas this leader still renews sessions.
            Disk::Stalled
                if self.followers_commit && self.is_quorum(count(|follower| follower.disk > Disk::Stalled)) =>
            {
                Reason::DiskStalled
            }
            // Without a quorum that has free space, any leader would reject writes.
            Disk::NearlyFull if self.is_quorum(count(|follower| follower.disk == Disk::Healthy)) => {
                Reason::DiskNearlyFull
            }
            Disk::Stalled | Disk::NearlyFull | Disk::Healthy => return None,
        };
        Some((reason, self.successor(|_| true)?))
    }

    /// The eligible member that should lead next, if any responds.
    pub(super) fn successor(&self, is_eligible: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        best(self.followers.iter().filter(|follower| is_eligible(follower.member)))
    }

    /// Whether a follower is near enough to a quorum. This leader does not count, because it may be unreachable.
    fn could_lead(&self, candidate: &Follower) -> bool {
        let reports = |one: &Follower, other: &Follower| one.distant_peers.contains(&other.member);
        // Either report suffices, because the other member may not have measured the round trip yet.
        let is_near = |other: &&Follower| !reports(candidate, other) && !reports(other, candidate);
        self.is_quorum(self.followers.iter().filter(is_near).count())
    }

    fn is_quorum(&self, members: usize) -> bool {
        members > self.voters / 2
    }
}

/// Ties go to the most recent response, because a member that crashed in an idle ensemble still has a complete log.
fn best<'a>(candidates: impl Iterator<Item = &'a Follower>) -> Option<MemberId> {
    let best = candidates.max_by_key(|follower| (follower.disk, follower.matched, Reverse(follower.silent_for)));
    best.map(|follower| follower.member)
}

#[cfg(test)]
mod tests {
    use super::{Disk::*, Reason::*, *};

    fn follower(member: u8) -> Follower {
        Follower {
            member: MemberId(member),
            disk: Healthy,
            is_blocked: false,
            distant_peers: Vec::new(),
            matched: Some(7),
            silent_for: Duration::from_millis(member.into()),
        }
    }

    fn blocked(member: u8) -> Follower {
        Follower { is_blocked: true, ..follower(member) }
    }

    /// A follower whose round trips to the leader, which is member 1, and to `peers` are too long.
    fn slow(member: u8, peers: &[u8]) -> Follower {
        Follower { distant_peers: [1].iter().chain(peers).copied().map(MemberId).collect(), ..blocked(member) }
    }

    fn with(disk: Disk, member: u8) -> Follower {
        Follower { disk, ..follower(member) }
    }

    fn situation(voters: usize, disk: Disk, followers: &[Follower]) -> Situation {
        Situation { voters, disk, followers_commit: true, followers: followers.to_vec() }
    }

    #[test]
    fn leader_steps_down_only_if_another_member_would_do_better() {
        let three = |disk, followers: &[Follower]| situation(3, disk, followers);
        let five = |disk, followers: &[Follower]| situation(5, disk, followers);
        let both = [follower(2), follower(3)];
        let table = [
            ("all is healthy", three(Healthy, &both), None),
            ("no follower responds", three(Stalled, &[]), None),
            ("both are stuck", three(Healthy, &[blocked(2), blocked(3)]), Some((Unreachable, 2))),
            ("a quorum is served", three(Healthy, &[blocked(2), follower(3)]), None),
            ("three of five are served", five(Healthy, &[blocked(2), blocked(3), follower(4), follower(5)]), None),
            ("two of five are served", five(Healthy, &[blocked(2), blocked(3), follower(4)]), Some((Unreachable, 2))),
            ("one follower cannot hold an election", three(Healthy, &[blocked(2)]), None),
            ("the only other voter is stuck", situation(2, Healthy, &[blocked(2)]), None),
            ("only the leader is slow", three(Healthy, &[slow(2, &[]), slow(3, &[])]), Some((Unreachable, 2))),
            ("all are slow, and one reports nothing", three(Healthy, &[slow(2, &[3]), blocked(3)]), None),
            ("all are slow", three(Healthy, &[slow(2, &[3]), slow(3, &[2])]), None),
            (
                "the leader and one follower are slow",
                five(Healthy, &[slow(2, &[3, 4, 5]), slow(3, &[2]), slow(4, &[2]), slow(5, &[2])]),
                Some((Unreachable, 3)),
            ),
            ("the disk is stalled", three(Stalled, &both), Some((DiskStalled, 2))),
            ("one follower has no space", three(Stalled, &[with(NearlyFull, 2), follower(3)]), Some((DiskStalled, 3))),
            ("none has space", three(Stalled, &[with(NearlyFull, 2), with(NearlyFull, 3)]), Some((DiskStalled, 2))),
            ("two disks are stalled", three(Stalled, &[with(Stalled, 2), follower(3)]), None),
            ("the followers commit nothing", Situation { followers_commit: false, ..three(Stalled, &both) }, None),
            ("the disk is nearly full", three(NearlyFull, &both), Some((DiskNearlyFull, 2))),
            ("two disks are nearly full", three(NearlyFull, &[with(NearlyFull, 2), follower(3)]), None),
            ("the only one with space is stalled", three(NearlyFull, &[with(Stalled, 2), with(NearlyFull, 3)]), None),
            (
                "one of five is stalled",
                five(NearlyFull, &[with(Stalled, 2), follower(3), follower(4), follower(5)]),
                Some((DiskNearlyFull, 3)),
            ),
            (
                "a stuck follower has no space",
                three(Healthy, &[Follower { disk: NearlyFull, ..blocked(2) }, blocked(3)]),
                Some((Unreachable, 3)),
            ),
        ];

        for (case, situation, expected) in table {
            assert_eq!(situation.decide().map(|(reason, successor)| (reason, successor.0)), expected, "{case}");
        }
    }

    #[test]
    fn successor_has_the_best_disk_then_the_longest_log_then_the_latest_response() {
        let successor =
            |followers: &[Follower]| situation(3, Healthy, followers).successor(|_| true).map(|member| member.0);
        let ahead = Follower { matched: Some(8), ..follower(3) };

        assert_eq!(successor(&[follower(2), follower(3)]), Some(2));
        assert_eq!(successor(&[follower(2), ahead.clone()]), Some(3));
        assert_eq!(successor(&[follower(2), Follower { disk: NearlyFull, ..ahead }]), Some(2));
        assert_eq!(successor(&[with(Stalled, 2), with(NearlyFull, 3)]), Some(3));
        assert_eq!(successor(&[]), None);
    }
}
