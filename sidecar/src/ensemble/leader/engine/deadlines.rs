//! Tracks session deadlines. It has no clock: the caller passes the time, and gets back the overdue sessions.
//!
//! Only time in which keepalives could be processed counts. Time that the leader spent suspended, paused or without a
//! quorum extends all deadlines. A session is overdue only once a quorum has confirmed the leader after its deadline.
//!
//! Limits: one entry per live session, plus one for each time that a session's timeout was shortened.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    time::Duration,
};

use quorate_tree::SessionId;

use crate::clock::Moment;

/// The deadlines of all live sessions.
#[derive(Debug)]
pub(crate) struct ExpiryQueue {
    /// The origin of all durations in this queue.
    epoch: Moment,
    /// The total time that does not count toward timeouts. Increasing it extends all deadlines.
    uncounted: Duration,
    period: Duration,
    /// The expected interval between the last tick and the next one.
    due_after: Duration,
    /// A longer gap between two quorum confirmations does not count toward timeouts.
    silence_max: Duration,
    last_tick: Moment,
    /// The time of the latest quorum confirmation.
    confirmed: Duration,
    sessions: HashMap<SessionId, Deadline>,
    /// When to check each session next. Renewals do not update the heap, so this can precede the actual deadline.
    queue: BinaryHeap<Reverse<(Duration, SessionId)>>,
}

#[derive(Clone, Copy, Debug)]
struct Deadline {
    at: Duration,
    timeout: Duration,
    attachment: u64,
    /// The time of the session's current heap entry. Entries with other times are obsolete.
    queued: Duration,
}

/// A session whose timeout has passed, with the attachment number that it had at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Overdue {
    pub(crate) session: SessionId,
    pub(crate) attachment: u64,
}

impl ExpiryQueue {
    /// Creates an empty queue that expects a tick every `period`, and a confirmation at least every `silence_max`.
    pub(crate) fn new(now: Moment, period: Duration, silence_max: Duration) -> Self {
        Self {
            epoch: now,
            uncounted: Duration::ZERO,
            period,
            due_after: period,
            silence_max,
            last_tick: now,
            confirmed: Duration::ZERO,
            sessions: HashMap::new(),
            queue: BinaryHeap::new(),
        }
    }

    /// Gives a session its full timeout, because it is new or was resumed, or because this leader is new.
    pub(crate) fn grant(&mut self, session: SessionId, attachment: u64, timeout: Duration, now: Moment) {
        let at = self.counted(now) + timeout;
        let queued = match self.sessions.get(&session) {
            Some(known) if known.queued <= at => known.queued,
            Some(_) | None => {
                self.queue.push(Reverse((at, session)));
                at
            }
        };
        self.sessions.insert(session, Deadline { at, timeout, attachment, queued });
    }

    /// Renews a session. Returns `false` if the session is not tracked.
    pub(crate) fn touch(&mut self, session: SessionId, now: Moment) -> bool {
        let now = self.counted(now);
        let Some(deadline) = self.sessions.get_mut(&session) else { return false };
        deadline.at = deadline.at.max(now + deadline.timeout);
        true
    }

    /// Stops tracking a session that has ended.
    pub(crate) fn forget(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }

    /// Removes and returns the overdue sessions. `silent_for` is the time since the last quorum confirmation, if there
    /// was one. A late tick extends all deadlines by its delay.
    pub(crate) fn tick(&mut self, now: Moment, silent_for: Option<Duration>) -> Vec<Overdue> {
        let since = now.since(self.last_tick);
        self.last_tick = now;
        let due_after = std::mem::replace(&mut self.due_after, self.period);
        if since > due_after + self.period {
            let delay = since - due_after;
            self.uncounted += delay;
            // Do not count the same delay again as a gap between confirmations.
            self.confirmed += delay;
        }
        let Some(silent_for) = silent_for else { return Vec::new() };
        let confirmed = now.since(self.epoch).saturating_sub(silent_for);
        let silence = confirmed.saturating_sub(self.confirmed);
        // A long interval between ticks contains several confirmations, so it is not a gap by itself.
        if silence > self.silence_max + (due_after - self.period) {
            self.uncounted += silence - due_after.min(silence);
        }
        self.confirmed = self.confirmed.max(confirmed);
        let now = self.confirmed.saturating_sub(self.uncounted);
        let mut overdue = Vec::new();
        while let Some(Reverse((at, session))) = self.queue.peek().copied() {
            if at > now {
                break;
            }
            self.queue.pop();
            let Some(deadline) = self.sessions.get_mut(&session).filter(|deadline| deadline.queued == at) else {
                continue;
            };
            if deadline.at > now {
                deadline.queued = deadline.at;
                self.queue.push(Reverse((deadline.at, session)));
                continue;
            }
            overdue.push(Overdue { session, attachment: deadline.attachment });
            self.sessions.remove(&session);
        }
        overdue
    }

    /// The time until the next tick: the normal period if a deadline is near, and up to `max` otherwise.
    pub(crate) fn next_tick(&mut self, max: Duration) -> Duration {
        let now = self.confirmed.saturating_sub(self.uncounted);
        let next = self.queue.peek().map_or(Duration::MAX, |Reverse((at, _))| at.saturating_sub(now));
        self.due_after = (next / 4).clamp(self.period, max);
        self.due_after
    }

    /// The time that counts toward timeouts, up to `now`. Unconfirmed time is capped: the next tick discounts a long
    /// outage, and a deadline that was computed from the uncapped time would be extended twice.
    fn counted(&self, now: Moment) -> Duration {
        let unconfirmed_max = (self.silence_max + self.due_after) * 2;
        now.since(self.epoch).min(self.confirmed + unconfirmed_max).saturating_sub(self.uncounted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;

    const PERIOD: Duration = Duration::from_millis(50);
    const TIMEOUT: Duration = Duration::from_millis(1000);

    /// An expiry queue with a simulated clock.
    struct Ticking {
        queue: ExpiryQueue,
        now: Moment,
    }

    impl Ticking {
        fn new() -> Self {
            let now = Clock::now();
            Self { queue: ExpiryQueue::new(now, PERIOD, PERIOD * 4), now }
        }

        fn grant(&mut self, session: u64, timeout: Duration) {
            self.queue.grant(SessionId(session), 1, timeout, self.now);
        }

        fn touch(&mut self, session: u64) -> bool {
            self.queue.touch(SessionId(session), self.now)
        }

        fn run(&mut self, for_ms: u64) -> Vec<u64> {
            let mut overdue = Vec::new();
            for _ in 0..for_ms / 50 {
                self.now = self.now + PERIOD;
                overdue.extend(
                    self.queue.tick(self.now, Some(Duration::ZERO)).into_iter().map(|overdue| overdue.session.0),
                );
            }
            overdue
        }

        /// Advances the clock by `by_ms` at once, and ticks.
        fn leap(&mut self, by_ms: u64, silent_for: Option<Duration>) -> Vec<Overdue> {
            self.now = self.now + Duration::from_millis(by_ms);
            self.queue.tick(self.now, silent_for)
        }
    }

    #[test]
    fn silent_session_is_overdue_after_its_timeout_and_not_before() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT);

        assert!(ticking.run(950).is_empty());
        assert_eq!(ticking.run(50), [1]);
        assert!(ticking.run(5000).is_empty(), "a session is reported only once");
    }

    #[test]
    fn keepalive_restarts_the_timeout() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT);
        ticking.grant(2, TIMEOUT);

        assert!(ticking.run(900).is_empty());
        assert!(ticking.touch(1));
        assert_eq!(ticking.run(900), [2]);
        assert_eq!(ticking.run(100), [1]);
        assert!(!ticking.touch(1));
    }

    #[test]
    fn resuming_with_a_shorter_timeout_advances_the_deadline() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT * 10);
        ticking.run(100);

        ticking.grant(1, TIMEOUT);

        assert!(ticking.run(950).is_empty());
        assert_eq!(ticking.run(50), [1]);
        assert!(ticking.run(20_000).is_empty());
    }

    #[test]
    fn resuming_with_a_longer_timeout_extends_the_deadline() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT);

        ticking.grant(1, TIMEOUT * 2);

        assert!(ticking.run(1950).is_empty());
        assert_eq!(ticking.run(50), [1]);
    }

    #[test]
    fn ended_session_is_never_overdue() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT);
        ticking.queue.forget(SessionId(1));

        assert!(ticking.run(5000).is_empty());
    }

    #[test]
    fn ticks_are_infrequent_while_no_deadline_is_near() {
        let mut ticking = Ticking::new();
        let max = PERIOD * 5;
        assert_eq!(ticking.queue.next_tick(max), max);
        ticking.grant(1, TIMEOUT);

        let mut ticks = 0;
        let mut tick = |ticking: &mut Ticking| {
            ticks += 1;
            ticking.now = ticking.now + ticking.queue.next_tick(max);
            ticking.queue.tick(ticking.now, Some(Duration::ZERO)).is_empty()
        };
        while tick(&mut ticking) {}

        assert!(ticks < 15, "{ticks}");
        let passed = ticking.now.since(ticking.queue.epoch);
        assert!((TIMEOUT..TIMEOUT + PERIOD).contains(&passed), "{passed:?}");
    }

    #[test]
    fn late_tick_extends_all_deadlines_by_its_delay() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT);
        ticking.run(500);

        // The leader was suspended, so the quorum's last response is equally old. The next one follows shortly.
        assert!(ticking.leap(60_000, Some(Duration::from_millis(60_000))).is_empty());

        assert!(ticking.run(400).is_empty());
        assert_eq!(ticking.run(50), [1]);
    }

    #[test]
    fn time_without_a_quorum_does_not_count_toward_timeouts() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT);
        ticking.run(500);

        for silent_periods in 1..=100 {
            assert!(ticking.leap(50, Some(PERIOD * silent_periods)).is_empty());
        }

        assert!(ticking.run(450).is_empty());
        assert_eq!(ticking.run(100), [1]);
    }

    #[test]
    fn keepalive_after_a_long_outage_grants_only_one_timeout() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT);
        for silent_periods in 1..=10_000 {
            ticking.leap(50, Some(PERIOD * silent_periods));
        }

        // The keepalive arrives before the tick that learns that the quorum is back.
        assert!(ticking.touch(1));

        assert!(ticking.run(900).is_empty());
        assert_eq!(ticking.run(1000), [1]);
    }

    #[test]
    fn unconfirmed_leader_expires_no_session() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT);

        for _ in 0..100 {
            assert!(ticking.leap(50, None).is_empty());
        }

        assert_eq!(ticking.run(1100), [1]);
    }

    #[test]
    fn short_gap_between_confirmations_counts_toward_timeouts() {
        let mut ticking = Ticking::new();
        ticking.grant(1, TIMEOUT);
        ticking.run(500);

        assert!(ticking.leap(50, Some(PERIOD)).is_empty());
        assert!(ticking.leap(50, Some(PERIOD * 2)).is_empty());

        assert!(ticking.run(350).is_empty());
        assert_eq!(ticking.run(50), [1]);
    }
}
