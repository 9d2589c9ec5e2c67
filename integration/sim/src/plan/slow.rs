//! The faults of the slow and links scenarios. They stay within the limits that the guarantees state for the default
//! settings.

use std::time::Duration;

use fastrand::Rng;

use super::{Plan, millis, pick};
use crate::{
    fault::{Kind, Listener},
    machine::Dns,
};

/// The duration of a lasting condition, which outlasts a session timeout.
const LASTING_MS: u64 = 16_000;

/// The time that a write may take beyond the duration of an outage.
const RECOVERY_MS: u64 = 6_000;

/// The time that a write may take while one member is silent.
const FAILOVER_MS: u64 = 2_500;

impl Plan {
    fn use_default_timeouts(&mut self, random: &mut Rng) {
        self.observers = 1;
        self.has_http_locks = true;
        self.tick = Duration::from_secs(2);
        self.election_timeout = Duration::from_millis(1_200);
        self.latency_max = Duration::from_millis(1);
        self.snapshot_log_bytes = 4 << 20;
        self.segment_bytes = 2 << 20;
        self.rest = millis(300..900, random);
        self.trouble = Duration::from_millis(LASTING_MS);
    }

    pub(super) fn slow(&mut self, random: &mut Rng) {
        self.use_default_timeouts(random);
        let write_ms_max = match random.u8(..12) {
            0 => self.add_lasting(Kind::RoundTrip(up_to(400, random))),
            1..4 => self.interrupt_a_slow_network(random),
            4 | 5 => self.starve_all(random),
            10 | 11 => self.pause_the_leader_briefly(random),
            6 => self.add_outage(random),
            7 => self.silence_a_member(random),
            _ => self.stall_all_disks(random),
        };
        self.write_time_max = Duration::from_millis(write_ms_max);
        // A process that starts knows no addresses.
        if !self.faults.iter().any(|fault| fault.kind == Kind::Kill) && random.bool() {
            self.add_lasting(Kind::Lookups(Dns { delay: millis(100..10_000, random), fails: random.bool() }));
        }
    }

    pub(super) fn links(&mut self, random: &mut Rng) {
        self.use_default_timeouts(random);
        let write_ms_max = match random.u8(..8) {
            0..2 => self.add_to_members(0, Kind::Bandwidth(Listener::Client, pick(&[5, 5, 10, 50], random))),
            2..5 => self.hang_a_peer_port(random),
            5 => self.add_to_members(random.u64(..2_000), Kind::HungProxy(Listener::Feed)),
            6 => {
                self.add_to_members(random.u64(..2_000), Kind::HungProxy(Listener::Client));
                FAILOVER_MS
            }
            _ => self.stall_all_disks(random),
        };
        self.write_time_max = Duration::from_millis(write_ms_max);
    }

    // Each of the following methods returns the milliseconds that a write may take.

    fn add_lasting(&mut self, kind: Kind) -> u64 {
        self.add(0, 1, kind, LASTING_MS);
        RECOVERY_MS
    }

    fn add_to_members(&mut self, at_ms: u64, kind: Kind) -> u64 {
        for host in 1..=self.members {
            self.add(at_ms, host, kind, LASTING_MS);
        }
        RECOVERY_MS
    }

    fn hang_a_peer_port(&mut self, random: &mut Rng) -> u64 {
        self.add(random.u64(..2_000), random.u8(1..=self.members), Kind::HungProxy(Listener::Peer), LASTING_MS);
        RECOVERY_MS
    }

    fn interrupt_a_slow_network(&mut self, random: &mut Rng) -> u64 {
        let slowness = [Kind::RoundTrip(up_to(150, random)), Kind::SlowHandshakes(up_to(400, random))];
        self.add_lasting(pick(&slowness, random));
        let lasts = up_to(2_000, random);
        // Member 1 is usually the leader.
        self.add(random.u64(1_000..4_000), 1, pick(&[Kind::Kill, Kind::Pause, Kind::NetworkDown], random), lasts);
        lasts + RECOVERY_MS
    }

    fn starve_all(&mut self, random: &mut Rng) -> u64 {
        let kind = Kind::Starved(up_to(400, random));
        for host in 1..self.clients_host() {
            self.add(0, host, kind, LASTING_MS);
        }
        RECOVERY_MS
    }

    /// Each pause outlasts the leader's lease, but not the election timeout.
    fn pause_the_leader_briefly(&mut self, random: &mut Rng) -> u64 {
        for at in (1_000..LASTING_MS).step_by(3_000) {
            self.add(at, 1, Kind::Pause, random.u64(650..850));
        }
        self.add_lasting(Kind::RoundTrip(up_to(150, random)))
    }

    fn add_outage(&mut self, random: &mut Rng) -> u64 {
        let at = random.u64(..2_000);
        if random.u8(..3) == 0 {
            let lasts = up_to(3_000, random);
            for host in 1..=self.members {
                self.add(at, host, Kind::Kill, lasts);
            }
            return lasts + RECOVERY_MS;
        }
        let lasts = up_to(6_000, random);
        self.add(
            at,
            random.u8(1..self.clients_host()),
            pick(&[Kind::NetworkDown, Kind::Pause, Kind::Kill], random),
            lasts,
        );
        lasts + RECOVERY_MS
    }

    fn silence_a_member(&mut self, random: &mut Rng) -> u64 {
        self.add(random.u64(..2_000), random.u8(1..=self.members), Kind::Pause, LASTING_MS);
        FAILOVER_MS
    }

    fn stall_all_disks(&mut self, random: &mut Rng) -> u64 {
        let kind = pick(&[Kind::HungDisk, Kind::HungDisk, Kind::SlowDisk(1_000)], random);
        for host in 1..=self.members {
            self.add(0, host, kind, LASTING_MS);
        }
        LASTING_MS + RECOVERY_MS
    }
}

/// A third of the values are at the limit.
fn up_to(limit: u64, random: &mut Rng) -> u64 {
    random.u64(limit / 4..limit * 11 / 8).min(limit)
}
