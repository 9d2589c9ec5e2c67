//! The faults of the scenarios that replace members: membership, losses, recovery and streams.

use std::time::Duration;

use fastrand::Rng;

use super::{OUTAGES, Plan, TROUBLE_MS, millis, pick};
use crate::{
    disaster::{Disaster, Method, Remains},
    fault::Kind,
    level::Upgrade,
};

/// The successive voters in the membership scenario. A removed member never returns.
const MEMBERSHIP_CHANGES: [(u8, &[&[u8]]); 8] = [
    (1, &[&[1, 2, 3]]),
    (3, &[&[1, 2, 3, 4]]),
    (3, &[&[1, 2, 3, 4, 5]]),
    (3, &[&[1, 2, 4]]),
    (3, &[&[2, 3, 4]]),
    (3, &[&[3, 4, 5]]),
    (3, &[&[2, 3, 4], &[3, 4, 5]]),
    (3, &[&[1, 2, 3, 4, 5], &[2, 4, 5]]),
];

impl Plan {
    pub(super) fn membership(&mut self, random: &mut Rng) {
        let (members, changes) = pick(&MEMBERSHIP_CHANGES, random);
        let hosts = changes.concat().into_iter().max().expect("each change has members");
        self.members = members;
        self.spares = hosts - members;
        self.observers = u8::from(random.u8(..4) == 0);
        self.rest = millis(150..400, random);
        let mut at = 0;
        for voters in changes {
            at += random.u64(1..1_200);
            self.add(at, 1, Kind::ChangeMembers(voters), 1);
        }
        // Close to the last change, which takes little time unless a fault delays it.
        let near_the_change = |random: &mut Rng| (at + random.u64(..600)).saturating_sub(200);
        if random.u8(..4) != 0 {
            // The only initial member must keep its disk.
            let host = random.u8(if members == 1 { 2 } else { 1 }..=hosts);
            let kind = pick(&[Kind::EmptyDisk, Kind::EmptyDisk, Kind::OtherDisk, Kind::FlippedBit], random);
            self.add(near_the_change(random), host, kind, random.u64(1..1_500));
        }
        for _ in 0..random.u8(..3) {
            self.add(near_the_change(random), random.u8(1..=hosts), Kind::Transfer, 1);
        }
        for _ in 0..random.u8(..3) {
            self.add(near_the_change(random), random.u8(1..=hosts), pick(&OUTAGES, random), random.u64(1..2_000));
        }
    }

    /// The scenario draws its faults while it runs, because they depend on which ensemble has survived.
    pub(super) fn losses(&mut self, random: &mut Rng) {
        self.upgrade = Upgrade::AtInit;
        self.members = pick(&[1, 3, 3, 3, 5], random);
        self.spares = 5 - self.members;
        self.tick = millis(300..500, random);
        self.election_timeout = millis(300..800, random);
        self.rest = millis(150..300, random);
    }

    pub(super) fn recovery(&mut self, random: &mut Rng) {
        self.tick = millis(150..250, random);
        self.election_timeout = millis(500..1_000, random);
        self.rest = millis(300..600, random);
        self.observers = 1;
        self.trouble = Duration::ZERO;
        let (remains, has_new_hosts) = match random.u8(..10) {
            0..2 => (Remains::EmptyMajority, false),
            2..5 => (Remains::Minority, false),
            5 => (Remains::Majority, false),
            6 => (Remains::Majority, true),
            _ => (Remains::Nothing, true),
        };
        self.members = if !has_new_hosts && random.u8(..6) == 0 { 5 } else { 3 };
        self.spares = if has_new_hosts { 2 } else { 0 };
        let disaster = Disaster {
            method: pick(&[Method::Recover, Method::Restore], random),
            remains,
            successors: if has_new_hosts { vec![1, 4, 5] } else { (1..=self.members).collect() },
            has_changed_members: random.u8(..4) != 0,
            // An abandoned majority renews leases until it learns of its successor. No guarantee covers its lock holders.
            has_lock_holder: remains != Remains::Majority && random.u8(..3) != 0,
            leader: random.u8(1..=self.members),
            has_join: random.bool(),
            is_partitioned: random.u8(..4) != 0,
            restart_after: (random.u8(..4) == 0).then(|| millis(0..1_500, random)),
        };
        if has_new_hosts {
            // The observer loses the new ensemble while the abandoned one is reachable.
            let observer = self.observer_ids().start;
            let lasts = 5 * self.election_ms();
            self.add(random.u64(..300), observer, Kind::CutOff, lasts);
            if random.bool() {
                self.add(random.u64(..lasts / 2), observer, pick(&[Kind::Kill, Kind::PowerLoss], random), 1);
            }
        }
        for _ in 0..random.u8(..3) {
            let host = pick(&disaster.successors, random);
            let kind = pick(&OUTAGES, random);
            self.add(random.u64(..500), host, kind, random.u64(1..1_500));
        }
        self.disaster = Some(disaster);
    }

    pub(super) fn streams(&mut self, random: &mut Rng) {
        self.election_timeout = millis(300..600, random);
        if random.bool() {
            self.latency_max = Duration::from_millis(20);
            for member in 1..=self.members {
                self.add(0, member, Kind::DiskReplacements(random.u8(5..30)), 2 * TROUBLE_MS);
                self.add(random.u64(..TROUBLE_MS), member, Kind::Reset, 1);
            }
            return;
        }
        let member = random.u8(1..=self.members);
        let mut at = 0;
        for _ in 0..random.u8(1..=3) {
            at += random.u64(10..1_000);
            let lasts = if random.bool() { random.u64(10..200) } else { random.u64(200..2_000) };
            self.add(at, member, Kind::AddressMoved, lasts);
            // Without a reset, the established connections keep reaching the previous process.
            for moved_at in [at, at + lasts].into_iter().filter(|_| random.u8(..4) != 0) {
                self.add(moved_at + 1, member, Kind::Reset, 1);
            }
            at += lasts;
        }
        self.add(0, member, Kind::Twin, at + random.u64(..1_000));
    }
}
