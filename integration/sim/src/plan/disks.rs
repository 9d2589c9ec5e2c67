//! The faults of the disks scenario.

use std::time::Duration;

use fastrand::Rng;

use super::{Plan, pick};
use crate::fault::Kind;

impl Plan {
    /// The faults outlast a session. Member 1 is usually the leader.
    pub(super) fn disks(&mut self, random: &mut Rng) {
        self.members = if random.u8(..5) == 0 { 5 } else { 3 };
        self.tick = Duration::from_secs(2);
        self.election_timeout = Duration::from_millis(600);
        let mut hosts: Vec<u8> = (1..=self.members).collect();
        random.shuffle(&mut hosts);
        let slow = Kind::SlowDisk(pick(&[400, 1_000, 1_000], random));
        let (kind, count) = match random.u8(..8) {
            0 | 1 => (Kind::HungDisk, 1),
            2 => (Kind::HungDisk, random.usize(2..=hosts.len())),
            3 | 4 => (slow, random.usize(1..hosts.len())),
            5 if random.bool() => return self.restart_on_slow_disks(random),
            _ => (slow, hosts.len()),
        };
        // Sessions that stayed on the member after a handover would expire within this time.
        let lasts = if kind == Kind::HungDisk && count == 1 { 22_000 } else { 14_000 };
        for host in &hosts[..count] {
            self.add(random.u64(..300), *host, kind, lasts);
        }
        if kind == Kind::HungDisk && count == 1 && random.u8(..3) == 0 {
            // The member loses the entries that it has applied but not stored.
            self.add(12_000, hosts[0], Kind::Kill, 3_000);
        }
        if kind == slow && random.u8(..3) == 0 {
            match random.bool() {
                true => self.add(random.u64(500..1_500), 1, Kind::Kill, 13_000),
                false => self.add(random.u64(500..1_500), 2, Kind::Transfer, 1),
            }
        }
    }

    /// The reset makes member 3 resend the no-op that starts its proposal stream.
    fn restart_on_slow_disks(&mut self, random: &mut Rng) {
        self.members = 3;
        self.add(0, 3, Kind::Kill, 1_000);
        for host in [1, 2] {
            self.add(0, host, Kind::SlowDisk(3_000), 60_000);
        }
        self.add(random.u64(2_000..4_500), 3, Kind::Reset, 1);
    }
}
