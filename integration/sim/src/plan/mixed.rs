//! The faults of the mixed scenario: short, overlapping and of all kinds.

use std::iter::once;

use fastrand::Rng;
use quorate_integration::work::Owners;

use super::{DIRECTIONS, EMPTY_WAIT, Plan, TROUBLE_MS, another, block, pick};
use crate::fault::{Fault, Kind, Listener};

/// The kinds that the mixed scenario chooses from. The numbers are placeholders.
const KINDS: [Kind; 17] = [
    Kind::Kill,
    Kind::PowerLoss,
    Kind::PowerLossAtWrite(0),
    Kind::Blackout,
    Kind::Stop,
    Kind::Pause,
    Kind::CutOff,
    Kind::Mute,
    Kind::Deaf,
    Kind::FullDisk,
    Kind::SlowDisk(0),
    Kind::HungDisk,
    Kind::EmptyDisk,
    Kind::OldDisk,
    Kind::OtherDisk,
    Kind::FlippedBit,
    Kind::ClockSet(0),
];

impl Plan {
    pub(super) fn mixed(&mut self, random: &mut Rng) {
        self.members = match random.u8(..20) {
            0 => 5,
            1..4 => 1,
            _ => 3,
        };
        let members = self.members;
        let is_replicated = self.members >= 3;
        if is_replicated && random.u8(..7) == 0 {
            // A later restart would hide how the follower handles its original disk, so this is the only fault of a member.
            self.add(random.u64(..TROUBLE_MS / 2), random.u8(2..=members), Kind::OtherDisk, random.u64(100..1_500));
        } else {
            self.add_member_faults(random);
        }
        if is_replicated && !self.loses_data() && random.u8(..3) == 0 {
            self.leave_one_complete_replica(random);
        }
        // The two members that remain after a removal could not replace a lost disk.
        if is_replicated && !self.loses_data() && random.bool() {
            self.add_short(random.u8(1..=members), Kind::Removed, random);
        }
        if random.u8(..4) == 0 {
            self.add_observers(random);
        }
        if random.bool() {
            self.add_connection_faults(random);
        }
        if random.bool() {
            self.add_client_faults(random);
        }
        if is_replicated && random.u8(..5) == 0 {
            self.pause_the_leader(random);
        }
        if is_replicated && random.u8(..6) == 0 {
            self.outlast_sessions(random);
        }
        self.has_http_locks = random.u8(..6) == 0;
        if random.u8(..3) == 0 {
            let sidecars = 1 + u8::from(self.first_serves_only_a_reader)..self.clients_host();
            self.watched = vec![once(random.u8(sidecars.clone())).chain(sidecars).collect()];
        }
    }

    fn add_member_faults(&mut self, random: &mut Rng) {
        // Each run uses only some of the kinds, so that frequent faults do not mask the effects of others.
        let kinds: Vec<Kind> = KINDS.into_iter().filter(|_| random.u8(..3) == 0).collect();
        for _ in 0..random.usize(..12).min(12 * kinds.len()) {
            let kind = pick(&kinds, random);
            // An ensemble cannot repair itself after a majority has lost data.
            if !kind.loses_data() || self.members >= 3 && !self.loses_data() {
                self.add_short(random.u8(1..=self.members), kind.randomized(random), random);
            }
        }
    }

    /// One member lags, one loses its disk, and the members with all data are down. The first two must not continue alone.
    fn leave_one_complete_replica(&mut self, random: &mut Rng) {
        let lags = random.u8(1..=self.members);
        let loses = another(lags, self.members, random);
        // Enough time to elect a leader and to commit a write.
        let election = 2 * self.election_ms();
        let at = random.u64(..500) + election;
        let away = EMPTY_WAIT.as_millis() as u64 + election + random.u64(..1_000);
        self.add(at - election, lags, Kind::CutOff, election + random.u64(..300));
        match random.bool() {
            true => self.add(at, loses, Kind::EmptyDisk, random.u64(1..500)),
            false => self.add(at, loses, Kind::OtherDisk, random.u64(1..away + 1_000)),
        }
        for member in (1..=self.members).filter(|member| ![lags, loses].contains(member)) {
            self.add(at + 20, member, pick(&[Kind::Pause, Kind::Kill, Kind::Kill], random), away);
        }
    }

    /// No guarantee depends on the disks of observers, so any number of them may lose data.
    fn add_observers(&mut self, random: &mut Rng) {
        self.observers = 3;
        let kinds: Vec<Kind> =
            KINDS.into_iter().filter(|kind| ![Kind::OldDisk, Kind::Blackout].contains(kind)).collect();
        for _ in 0..random.u8(..=2 * self.observers) {
            let host = random.u8(self.observer_ids());
            let kind = pick(&kinds, random);
            let swaps_twice = |fault: &Fault| fault.host == host && fault.kind.loses_data() && kind.loses_data();
            if !self.faults.iter().any(swaps_twice) {
                self.add_short(host, kind.randomized(random), random);
            }
        }
    }

    fn add_connection_faults(&mut self, random: &mut Rng) {
        let hosts = self.clients_host();
        for _ in 0..random.u8(1..=4) {
            let host = random.u8(1..hosts);
            let listeners = [Listener::Peer, Listener::Peer, Listener::Client, Listener::ZooKeeper, Listener::Feed];
            match random.u8(..8) {
                0 | 1 => self.add(random.u64(..TROUBLE_MS), host, Kind::Reset, 1),
                2 => self.add(random.u64(..TROUBLE_MS), host, Kind::ResetOne, 1),
                3 => self.add_short(host, Kind::StallOne(pick(&DIRECTIONS, random)), random),
                4 => self.add_short(host, Kind::CutFrom(another(host, hosts, random)), random),
                5 => self.add_short(host, Kind::CutTo(another(host, hosts, random)), random),
                _ => self.add_short(host, Kind::Port(pick(&listeners, random), block(random)), random),
            }
        }
    }

    /// About half of these faults outlast the sessions.
    fn add_client_faults(&mut self, random: &mut Rng) {
        let session_ms = (self.tick * Owners::SESSION_TICKS_MAX).as_millis() as u64;
        for _ in 0..random.u8(1..=2) {
            let kind = pick(&[Kind::Kill, Kind::PowerLoss, Kind::Pause, Kind::Pause, Kind::CutOff], random);
            self.add(random.u64(..TROUBLE_MS), self.clients_host(), kind, random.u64(1..session_ms * 3 / 2));
        }
    }

    /// A member is cut off until the others have expired the sessions that stay on it.
    fn outlast_sessions(&mut self, random: &mut Rng) {
        let lasts = (self.election_timeout + self.tick * (Owners::SESSION_TICKS_MAX + 2)).as_millis() as u64;
        self.add(random.u64(..1_000), random.u8(1..=self.members), Kind::CutOff, lasts);
    }

    /// The first leader is paused during an election and resumes without a network, so only its clock shows that its lease has
    /// expired. It serves no writers, because reads would wait behind their writes.
    fn pause_the_leader(&mut self, random: &mut Rng) {
        self.first_serves_only_a_reader = true;
        let at = random.u64(..1_500);
        let lasts = self.election_ms() + random.u64(..1_000);
        self.add(at, 1, Kind::Pause, lasts);
        self.add(at, 1, Kind::CutOff, lasts + 500);
    }
}
