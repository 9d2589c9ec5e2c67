//! The faults of the operations and memory scenarios: mistakes of operators and exhausted budgets.

use clap::ValueEnum;
use fastrand::Rng;
use quorate::Permissions;

use super::{OUTAGES, Plan, Recipe, TROUBLE_MS, millis, pick};
use crate::{
    disaster::Method,
    fault::{Action, Fault, Kind, Pressure},
};

/// The events that the operations scenario combines.
const PAIRED: [Kind; 9] = [
    Kind::Pressure(Pressure::Watches),
    Kind::Pressure(Pressure::Sessions),
    Kind::Pressure(Pressure::Tree),
    Kind::Pressure(Pressure::FailedCheck),
    Kind::Operator(Action::Policy(WRONG_GRANTS[0])),
    Kind::Operator(Action::Acl(Permissions::READ)),
    Kind::Operator(Action::Evict),
    Kind::Kill,
    Kind::Stop,
];

/// The mistakes in the access policy of the operations scenario: no grant, no write grant, and grants for some subtrees.
const WRONG_GRANTS: [&str; 5] = [
    "write = ['/typo']",
    "write = ['/typo']",
    "read = ['/']",
    "write = ['/shop', '/records']",
    "write = ['/config', '/services', '/http', '/shop/catalog']",
];

impl Plan {
    pub(super) fn operations(&mut self, random: &mut Rng) {
        self.members = pick(&[1, 3, 3], random);
        self.observers = u8::from(random.u8(..3) == 0);
        self.tick = millis(200..300, random);
        self.election_timeout = millis(300..600, random);
        self.rest = millis(120..280, random);
        self.reap_period = millis(100..400, random);
        self.has_http_locks = true;
        self.recipes = Recipe::value_variants().iter().copied().filter(|_| random.bool()).collect();
        self.recovery = (random.u8(..3) == 0).then(|| pick(&[Method::Recover, Method::Restore], random));
        for _ in 0..random.u8(1..=3) {
            let action = match random.u8(..10) {
                0..4 => Action::Policy(pick(&WRONG_GRANTS, random)),
                4..7 => Action::Acl(pick(
                    &[Permissions::ADMIN, Permissions::READ, Permissions::CREATE | Permissions::DELETE],
                    random,
                )),
                7 => Action::RotateToken,
                8 => Action::RevokeToken,
                _ => Action::ExpireSession,
            };
            let at = random.u64(..TROUBLE_MS);
            let is_lasting = random.u8(..5) == 0;
            let lasts = if is_lasting { Fault::UNTIL_CHECKED.as_millis() as u64 } else { random.u64(1..3_000) };
            self.add(at, 0, Kind::Operator(action), lasts);
            if random.bool() {
                // While the web team may not see it, or while it reconnects.
                self.add(at + random.u64(..300), 0, Kind::Operator(Action::Evict), 1);
            }
        }
        for _ in 0..random.u8(..4).saturating_sub(1) {
            self.add_short(random.u8(1..self.clients_host()), pick(&OUTAGES, random), random);
        }
        self.add_pair(random);
    }

    /// The tree has megabytes of data, so frequent snapshots would be expensive.
    pub(super) fn memory(&mut self, random: &mut Rng) {
        self.snapshot_log_bytes = 4 << 20;
        self.segment_bytes = 2 << 20;
        self.observers = u8::from(random.u8(..4) == 0);
        self.rest = millis(10..50, random);
        for _ in 0..random.u8(1..=3) {
            self.add_short(random.u8(1..self.clients_host()), pick(&OUTAGES, random), random);
        }
        // A reset makes the client resend writes whose rejection it has not received.
        for _ in 0..8 {
            self.add(random.u64(..TROUBLE_MS), random.u8(1..self.clients_host()), Kind::Reset, 1);
        }
        if random.u8(..3) == 0 {
            self.add_short(random.u8(1..=self.members), Kind::EmptyDisk, random);
        }
    }

    /// Adds two events of the operations scenario. The second one starts while the first one lasts.
    fn add_pair(&mut self, random: &mut Rng) {
        let start = random.u64(..TROUBLE_MS);
        let lasts = random.u64(1_000..3_000);
        for (at, lasts) in [(start, lasts), (start + random.u64(..lasts), random.u64(1..3_000))] {
            let kind = pick(&PAIRED, random);
            let is_outage = matches!(kind, Kind::Kill | Kind::Stop);
            self.add(at, if is_outage { random.u8(1..self.clients_host()) } else { 0 }, kind, lasts);
            if kind == Kind::Pressure(Pressure::Tree) {
                self.snapshot_log_bytes = 4 << 20;
                self.segment_bytes = 2 << 20;
            }
        }
    }
}
