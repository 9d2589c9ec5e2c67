//! The faults of the scenarios that isolate a member: one-way and lease.

use std::{iter::once, time::Duration};

use fastrand::Rng;

use super::{Burst, DIRECTIONS, Plan, another, block, millis, pick, progress_bound};
use crate::{
    fault::{Kind, Listener},
    machine::Block,
};

impl Plan {
    /// The fault outlasts the bounds of the liveness check. Short timeouts and slow clients keep the run cheap.
    pub(super) fn one_way(&mut self, random: &mut Rng) {
        self.members = if random.u8(..10) == 0 { 5 } else { 3 };
        self.observers = u8::from(random.u8(..3) == 0);
        self.tick = millis(200..300, random);
        self.election_timeout = millis(300..450, random);
        self.rest = millis(600..1_200, random);
        // Member 1 is usually the first leader.
        let host = if random.bool() { 1 } else { random.u8(2..=self.members) };
        let kind = match random.u8(..16) {
            0 => Kind::Mute,
            1 => Kind::Deaf,
            2 => Kind::CutTo(another(host, self.members, random)),
            3 => Kind::StallOne(pick(&DIRECTIONS, random)),
            4 => Kind::Port(if self.observers > 0 { Listener::Feed } else { Listener::Client }, block(random)),
            _ => Kind::Port(Listener::Peer, block(random)),
        };
        let at = random.u64(..500);
        let lasts = progress_bound(self.tick, self.election_timeout) + self.rest + 2 * self.tick;
        self.add(at, host, kind, lasts.as_millis() as u64);
        if matches!(kind, Kind::Port(_, Block::DropNew)) {
            // Otherwise the established connections would hide the fault.
            self.add(at + 1, host, Kind::Reset, 1);
        }
        // The healthy members must make progress for clients that cannot fall back to the faulty one.
        let healthy: Vec<u8> = (1..=self.members).filter(|id| *id != host).collect();
        let preferred = [host, pick(&healthy, random)].into_iter().chain(self.observer_ids());
        self.watched = preferred.map(|id| once(id).chain(healthy.iter().copied()).collect()).collect();
    }

    /// Only a transfer or a refused connection starts an election before the lease of the leader has expired.
    pub(super) fn lease(&mut self, random: &mut Rng) {
        self.election_timeout = millis(600..900, random);
        self.latency_max = Duration::from_micros(pick(&[300, 1_000], random));
        self.sync_max = Duration::from_micros(300);
        let election = self.election_ms();
        for round in 0..3 {
            let leader = random.u8(1..=self.members);
            let follower = another(leader, self.members, random);
            let at = round * 2 * election + election / 2;
            self.add(at - election / 2, leader, Kind::Transfer, 1);
            let mut isolated_at = at;
            if random.bool() {
                self.add(at, leader, Kind::Firewalled, election / 2);
            } else {
                isolated_at += random.u64(1..8);
                self.add(at, follower, Kind::Transfer, 1);
                self.add(isolated_at, leader, Kind::CutOff, election / 2);
            }
            self.bursts.push(Burst { at: Duration::from_millis(isolated_at + 1), leader, follower });
        }
    }
}
