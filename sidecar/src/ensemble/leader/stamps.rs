//! How the clocks that stamp the log run against one that nobody sets.
//!
//! The time of a change is the leader's wall clock, and how long a node lives is counted from there. Wall clocks are set,
//! and those of two members differ. So every member notes from which change on the stamps run how far ahead of its own
//! boot clock: how late it is for a node is told by the clock that stamped it, as it went on since, whatever it shows now.
//!
//! What was written before this member had caught up for the first time is judged by the clock of that moment, and has
//! lived for as long as that is ago, at least.
//!
//! Bounds: [`ERAS_MAX`] times at which a clock was set or another member led.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_tree::{Command, Op, Zxid};

use crate::clock::{Clock, Moment};

/// When there are more, the oldest are taken for one.
const ERAS_MAX: usize = 1_000;

/// A stamp may be off by this much without a clock having been set: entries take a while, and clocks are not quite even.
const UNEVEN_MS_MAX: u64 = 1_000;

/// A copy keeps up if it has what was committed so long ago. Less than the time between two looks of a follower.
const LAG_MAX: Duration = Duration::from_millis(900);

/// Written by the applier, read by the leader's task.
#[derive(Debug)]
pub(in crate::ensemble) struct Stamps {
    /// What times here are counted from.
    epoch: Moment,
    /// Only what is applied as it comes tells of a clock.
    keeps_up: AtomicBool,
    /// What was committed at the last look, and when that was.
    committed: Mutex<Option<(u64, Moment)>>,
    /// In order. The first one is what was there before.
    eras: Mutex<Vec<Era>>,
}

/// While one member led and its clock was not set.
#[derive(Clone, Copy, Debug)]
struct Era {
    /// Its first change.
    from: Zxid,
    began: Duration,
    ahead_ms: i64,
}

/// How late it is for each node.
#[derive(Debug)]
pub(in crate::ensemble) struct Lateness {
    now: Duration,
    eras: Vec<Era>,
}

impl Stamps {
    pub(in crate::ensemble) fn new(now: Moment) -> Self {
        Self { epoch: now, keeps_up: AtomicBool::new(false), committed: Mutex::default(), eras: Mutex::default() }
    }

    /// Tells how far the leader's log is committed and this copy has it; nothing where no leader is known. Called often.
    pub(in crate::ensemble) fn look(&self, committed: Option<u64>, applied: Option<u64>, now: Moment) {
        let mut last = self.committed.lock();
        match (committed, *last) {
            (Some(_), Some((_, at))) if now.since(at) < LAG_MAX => return,
            (Some(_), Some((before, _))) => self.keeps_up.store(applied >= Some(before), Ordering::Relaxed),
            _ => self.keeps_up.store(false, Ordering::Relaxed),
        }
        *last = committed.map(|committed| (committed, now));
    }

    /// An entry has been applied, whose first change is `from`.
    pub(in crate::ensemble) fn applied(&self, from: Zxid, commands: &[Command], now: Moment) {
        // An entry that reaps bears the stamp that it needs.
        let Some(Command { stamp_ms, op, .. }) = commands.first() else { return };
        if !matches!(op, Op::Reap(_)) && self.keeps_up.load(Ordering::Relaxed) {
            self.note(from, *stamp_ms, now);
        }
    }

    /// This member leads, and stamps what follows `last` with its wall clock.
    pub(in crate::ensemble) fn lead_from(&self, last: Zxid, wall_ms: i64, now: Moment) {
        self.note(last.next(), wall_ms, now);
    }

    fn note(&self, from: Zxid, stamp_ms: i64, now: Moment) {
        let began = now.since(self.epoch);
        let ahead_ms = stamp_ms.saturating_sub(whole_ms(began));
        let mut eras = self.eras.lock();
        match eras.last_mut() {
            None => eras.extend([Zxid(0), from].map(|from| Era { from, began, ahead_ms })),
            Some(last) if last.ahead_ms.abs_diff(ahead_ms) <= UNEVEN_MS_MAX => last.ahead_ms = ahead_ms,
            Some(_) => {
                eras.push(Era { from, began, ahead_ms });
                if eras.len() > ERAS_MAX {
                    eras.remove(1);
                }
            }
        }
    }

    /// How late it is `now`.
    pub(in crate::ensemble) fn lateness(&self, now: Moment) -> Lateness {
        Lateness { now: now.since(self.epoch), eras: self.eras.lock().clone() }
    }
}

impl Default for Stamps {
    fn default() -> Self {
        Self::new(Clock::now())
    }
}

impl Lateness {
    /// No node that is due later than this by its stamp is due, but for those that were stamped by a clock of before.
    pub(in crate::ensemble) fn latest_ms(&self) -> i64 {
        self.eras.iter().map(|era| self.by(era)).max().unwrap_or(i64::MIN)
    }

    /// Whether a node was not set for longer than its ttl: it was last set by a change whose stamp makes it due from a moment.
    pub(in crate::ensemble) fn is_due(&self, set_by: Zxid, due_from_ms: i64, ttl_ms: u64) -> bool {
        let next = self.eras.partition_point(|era| era.from <= set_by);
        let Some(era) = next.checked_sub(1).map(|at| &self.eras[at]) else { return false };
        let lived = self.eras.get(next).map_or(Duration::ZERO, |next| self.now.saturating_sub(next.began));
        self.by(era) >= due_from_ms || lived > Duration::from_millis(ttl_ms)
    }

    /// What the clock of an era would show now.
    fn by(&self, era: &Era) -> i64 {
        whole_ms(self.now).saturating_add(era.ahead_ms)
    }
}

fn whole_ms(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
