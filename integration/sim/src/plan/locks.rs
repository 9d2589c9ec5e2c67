//! The faults of the scenarios for lock holders: over HTTP, after crashes and during handovers.

use std::time::Duration;

use fastrand::Rng;

use super::{OUTAGES, Plan, TROUBLE, TROUBLE_MS, millis, pick};
use crate::fault::Kind;

impl Plan {
    pub(super) fn http_lock(&mut self, random: &mut Rng) {
        self.has_http_locks = true;
        self.add(
            random.u64(500..TROUBLE_MS),
            random.u8(1..=self.members),
            pick(&[Kind::Stop, Kind::CutOff], random),
            3_000,
        );
    }

    /// Each outage is much shorter than the TTL.
    pub(super) fn http_restart(&mut self, random: &mut Rng) {
        self.has_http_locks = true;
        self.observers = 1;
        self.tick = Duration::from_millis(600);
        self.election_timeout = millis(300..600, random);
        for nth in 0..8 {
            let kind = pick(&[Kind::Stop, Kind::Kill, Kind::PowerLoss], random);
            let lasts = if kind == Kind::Stop { 2_500 } else { random.u64(1..2_500) };
            self.add(u64::from(nth) * 5_000 + random.u64(500..1_500), nth % 4 + 1, kind, lasts);
        }
    }

    pub(super) fn crash(&mut self, random: &mut Rng) {
        self.observers = random.u8(..3);
        self.trouble = TROUBLE * 4;
        for _ in 0..random.u8(..4) {
            self.add_short(random.u8(1..self.clients_host()), pick(&OUTAGES, random), random);
        }
    }

    /// Most faults are brief, so that the sessions survive them. A slow network keeps the releases in flight for longer.
    pub(super) fn handover(&mut self, random: &mut Rng) {
        self.observers = u8::from(random.u8(..4) == 0);
        self.tick = millis(200..400, random);
        self.election_timeout = millis(300..600, random);
        self.latency_max = Duration::from_micros(pick(&[1_000, 5_000, 5_000, 20_000], random));
        for _ in 0..random.u8(2..=6) {
            self.add(random.u64(..TROUBLE_MS), random.u8(1..self.clients_host()), Kind::Reset, 1);
        }
        for _ in 0..random.u8(6..=10) {
            self.add(random.u64(..TROUBLE_MS), random.u8(1..=self.members), Kind::Transfer, 1);
        }
        for _ in 0..random.u8(..3) {
            self.add_short(random.u8(1..self.clients_host()), pick(&OUTAGES, random), random);
        }
        if random.u8(..3) < 2 {
            // A release is declined if it follows a declined write.
            let at = random.u64(..1_000);
            for member in 1..=self.members {
                self.add(at, member, Kind::LowDisk, 1_500);
            }
        }
    }
}
