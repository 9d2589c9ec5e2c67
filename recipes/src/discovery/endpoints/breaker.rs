//! The state machine that ejects an instance whose HTTP or gRPC calls fail, and restores it. It reads no clock.
#![cfg_attr(not(any(feature = "grpc", feature = "http")), expect(dead_code, reason = "only calls produce events"))]

use std::time::Duration;

use quorate_common::Backoff;
use tokio::time::Instant;

/// The longest time for which failures keep calls away from an instance that is reachable.
pub(crate) const EJECT_FOR: Duration = Duration::from_secs(30);
/// Consecutive errors after which an instance is ejected.
const ERRORS_MAX: u32 = 5;
/// Consecutive unanswered calls after which an instance is ejected.
const UNANSWERED_MAX: u32 = 3;
/// The interval between trial calls that a healthy instance backs up.
const HEDGED_TRIAL_INTERVAL: Duration = Duration::from_secs(2);
/// A connection attempt that fails after this long has timed out rather than been refused.
const SLOW_CONNECT: Duration = Duration::from_millis(500);
/// How long further connection attempts are suppressed then. Longer than one attempt takes.
const CONNECT_BACKOFF: Duration = Duration::from_millis(1500);

/// Whether an instance is ejected, and what restores it. A successful call restores it from every state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Breaker {
    Serving(Streak),
    /// It has returned errors. It receives calls again from `until`, and the next error ejects it for longer.
    BackingOff {
        until: Instant,
        streak: Streak,
    },
    /// It has left calls unanswered, and receives only trial calls.
    OnTrial {
        last_trial: Instant,
    },
    /// It is unreachable until it responds to a probe. gRPC opens no connection to it before `connect_after`.
    Probing {
        since: Instant,
        ejections: u32,
        connect_after: Instant,
    },
}

/// What has gone wrong since the last successful call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Streak {
    errors: u32,
    /// Counts only since the last response.
    unanswered: u32,
    ejections: u32,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    Succeeded,
    /// A response has arrived, whatever its status.
    Responded,
    /// A call has received a server error, or has lost its connection.
    Failed,
    Unanswered,
    /// A probe has failed, or a connection attempt that lasted for `took`.
    Unreachable {
        took: Duration,
    },
    ProbeAnswered,
    /// A call can serve as a trial. It is hedged if a healthy instance will back it up.
    TrialOffered {
        is_hedged: bool,
    },
}

/// A transition that the sender of the event must act on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transition {
    BackOff,
    PutOnTrial,
    /// The offered call is the trial.
    BeginTrial,
    BeginProbing {
        delay: Duration,
    },
    Restore,
}

impl Default for Breaker {
    fn default() -> Self {
        Self::Serving(Streak::default())
    }
}

impl Breaker {
    pub(super) fn on(&mut self, event: Event, now: Instant) -> Option<Transition> {
        use Breaker::{BackingOff, OnTrial, Probing, Serving};
        let connect_after = |took| if took < SLOW_CONNECT { now } else { now + CONNECT_BACKOFF };
        let (next, transition) = match (*self, event) {
            (Serving(_), Event::Succeeded) => (Self::default(), None),
            (_, Event::Succeeded) => (Self::default(), Some(Transition::Restore)),

            // Calls that started before the ejection do not extend it.
            (BackingOff { until, .. }, Event::Failed) if now < until => return None,
            (Serving(streak), Event::Failed) if streak.errors + 1 < ERRORS_MAX => {
                (Serving(Streak { errors: streak.errors + 1, ..streak }), None)
            }
            (Serving(streak) | BackingOff { streak, .. }, Event::Failed) => {
                let until = now + backoff(streak.ejections);
                let streak = Streak { errors: ERRORS_MAX, ejections: streak.ejections + 1, ..streak };
                (BackingOff { until, streak }, Some(Transition::BackOff))
            }

            (_, Event::Responded) => {
                self.streak()?.unanswered = 0;
                return None;
            }
            (_, Event::Unanswered) => {
                let streak = self.streak()?;
                streak.unanswered += 1;
                if streak.unanswered < UNANSWERED_MAX {
                    return None;
                }
                (OnTrial { last_trial: now }, Some(Transition::PutOnTrial))
            }
            (OnTrial { last_trial }, Event::TrialOffered { is_hedged }) => {
                if now < last_trial + if is_hedged { HEDGED_TRIAL_INTERVAL } else { EJECT_FOR } {
                    return None;
                }
                (OnTrial { last_trial: now }, Some(Transition::BeginTrial))
            }

            (Probing { since, ejections, connect_after: earlier }, Event::Unreachable { took }) => {
                (Probing { since, ejections, connect_after: earlier.max(connect_after(took)) }, None)
            }
            (_, Event::Unreachable { took }) => {
                // The backoff slows down an instance that passes probes but fails calls, as in a TLS handshake.
                let ejections = self.streak().map_or(0, |streak| streak.ejections);
                let probing = Probing { since: now, ejections: ejections + 1, connect_after: connect_after(took) };
                (probing, Some(Transition::BeginProbing { delay: backoff(ejections) }))
            }
            (Probing { ejections, .. }, Event::ProbeAnswered) => {
                (Serving(Streak { ejections, ..Streak::default() }), Some(Transition::Restore))
            }

            (_, Event::Failed | Event::TrialOffered { .. } | Event::ProbeAnswered) => return None,
        };
        *self = next;
        transition
    }

    /// The errors since the last success, or `None` if a call cannot be expected to get any response.
    pub(crate) fn errors_in_a_row(mut self) -> Option<u32> {
        Some(self.streak()?.errors)
    }

    fn streak(&mut self) -> Option<&mut Streak> {
        match self {
            Self::Serving(streak) | Self::BackingOff { streak, .. } => Some(streak),
            Self::OnTrial { .. } | Self::Probing { .. } => None,
        }
    }
}

/// One second, doubled for each earlier failure.
pub(crate) fn backoff(earlier_failures: u32) -> Duration {
    Backoff::new(Duration::from_secs(1), EJECT_FOR).delay(earlier_failures)
}

#[cfg(test)]
mod tests {
    use super::{Event::*, Transition::*, *};

    const REFUSED: Event = Unreachable { took: Duration::ZERO };

    /// Sends each event at its second, and returns the transitions with their seconds.
    fn transitions(events: impl IntoIterator<Item = (u64, Event)>) -> Vec<(u64, Transition)> {
        let start = Instant::now();
        let mut breaker = Breaker::default();
        let send = |(second, event)| Some((second, breaker.on(event, start + Duration::from_secs(second))?));
        events.into_iter().filter_map(send).collect()
    }

    fn each_second(events: &[Event]) -> Vec<(u64, Transition)> {
        transitions((0..).zip(events.iter().copied()))
    }

    fn probing(seconds: u64) -> Transition {
        BeginProbing { delay: Duration::from_secs(seconds) }
    }

    #[test]
    fn five_errors_in_a_row_eject_with_exponential_backoff() {
        assert_eq!(each_second(&[Failed; 100]), [4, 5, 7, 11, 19, 35, 65, 95].map(|second| (second, BackOff)));
        assert_eq!(each_second(&[Failed, Failed, Failed, Failed, Succeeded, Failed]), []);
    }

    #[test]
    fn three_unanswered_calls_eject_unless_another_call_gets_a_response() {
        assert_eq!(each_second(&[Unanswered; 9]), [(2, PutOnTrial)]);
        assert_eq!(each_second(&[Unanswered, Unanswered, Responded, Unanswered, Unanswered]), []);
    }

    #[test]
    fn only_a_successful_call_ends_the_trials() {
        let hedged = TrialOffered { is_hedged: true };
        let alone = TrialOffered { is_hedged: false };
        let ignored = [Responded, Failed, ProbeAnswered, hedged].map(|event| (1, event));
        let later = [(2, hedged), (31, alone), (32, alone), (33, Succeeded), (99, hedged)];

        let seen = transitions([(0, Unanswered); 3].into_iter().chain(ignored).chain(later));

        assert_eq!(seen, [(0, PutOnTrial), (2, BeginTrial), (32, BeginTrial), (33, Restore)]);
    }

    #[test]
    fn unreachable_instance_is_probed_later_each_time_until_a_call_succeeds() {
        let seen = each_second(&[REFUSED, REFUSED, ProbeAnswered, REFUSED, Succeeded, REFUSED]);

        assert_eq!(seen, [(0, probing(1)), (2, Restore), (3, probing(2)), (4, Restore), (5, probing(1))]);
    }

    #[test]
    fn only_a_connection_attempt_that_timed_out_suppresses_the_next() {
        let now = Instant::now();
        let mut breaker = Breaker::default();
        for (event, pause) in [
            (REFUSED, Duration::ZERO),
            (Unreachable { took: SLOW_CONNECT }, CONNECT_BACKOFF),
            (REFUSED, CONNECT_BACKOFF),
        ] {
            breaker.on(event, now);
            assert_eq!(breaker, Breaker::Probing { since: now, ejections: 1, connect_after: now + pause });
        }
    }
}
