//! Tracks the followers' responses to heartbeats, from which the leader derives confirmations and its read lease.
//!
//! On the replication stream, openraft credits a request with the response to an earlier one, so leadership could
//! appear confirmed by a response that predates the read. A heartbeat response always belongs to its own request, so a
//! confirmation also waits for a majority of those. They have usually arrived by then.
//!
//! With each response a follower promises not to vote for a short time
//! ([`VotePromise`](super::vote_promise::VotePromise)). While a majority's promises last, no other member can be the
//! leader, and reads need no confirmation.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_proto::peer;
use quorate_tree::MemberId;
use tokio::sync::watch;

use super::reports::FollowerReports;
use crate::{
    clock::{Clock, Moment},
    ensemble::distance::Distance,
};

/// The lease ends `1 / MARGIN` of a vote promise early, to allow for clock drift.
const MARGIN: u32 = 8;

/// The last heartbeat that each follower has acknowledged.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatQuorum {
    answers: watch::Sender<BTreeMap<MemberId, HeartbeatAck>>,
    /// The latest time such that a quorum has responded at or after it. No lease or confirmation depends on it.
    confirmed_at: Mutex<Option<Moment>>,
    writes_refused: AtomicBool,
    is_far: AtomicBool,
    /// The last term in which this leader started a leadership transfer. The target may take over at any time,
    /// regardless of vote promises, so there is no read lease in that term.
    offered_in: AtomicU64,
    /// A term, and until when its leader sends no heartbeats so that the others can elect a leader.
    suspended: Mutex<Option<(u64, Moment)>>,
    pub(crate) reports: FollowerReports,
}

#[derive(Clone, Copy, Debug)]
struct HeartbeatAck {
    term: u64,
    asked_at: Moment,
    answered_at: Moment,
    promise: Duration,
    distance: Distance,
}

impl HeartbeatQuorum {
    /// Records that `member` acknowledged a heartbeat of `term` that was sent at `asked_at`, and promised not to vote
    /// for another member for `promise`.
    pub(crate) fn answered(&self, member: MemberId, term: u64, asked_at: Moment, promise: Duration) {
        let took = Clock::now().since(asked_at);
        let answer =
            HeartbeatAck { term, asked_at, answered_at: asked_at + took, promise, distance: Distance::new(took) };
        self.answers.send_modify(|all| {
            let last = all.entry(member).or_insert(answer);
            let mut distance = last.distance;
            distance.answered(took);
            if (answer.term, answer.asked_at) >= (last.term, last.asked_at) {
                *last = answer;
            }
            last.distance = distance;
        });
    }

    /// Waits until a majority of each voter set, counting the leader, has acknowledged a heartbeat sent since `since`.
    ///
    /// Cancel safe.
    pub(crate) async fn majority_since(&self, since: Moment, leader: MemberId, voters: &[BTreeSet<u64>]) {
        let mut answers = self.answers.subscribe();
        let is_majority = |all: &BTreeMap<MemberId, HeartbeatAck>| {
            majority(leader, voters, |member| all.get(&member).is_some_and(|last| last.asked_at >= since).then_some(()))
                .is_some()
        };
        // This cannot fail, because `self` owns the sender.
        _ = answers.wait_for(is_majority).await;
    }

    /// Returns the end of the read lease: the time until which a quorum has promised not to elect another leader. The
    /// lease covers a read if it expires after this call started.
    pub(crate) fn lease_until(&self, term: u64, leader: MemberId, voters: &[BTreeSet<u64>]) -> Option<Moment> {
        let answers = self.answers.borrow();
        let of = |member| {
            let answer: &HeartbeatAck = answers.get(&member).filter(|answer| answer.term == term)?;
            Some(answer.asked_at + (answer.promise - answer.promise / MARGIN))
        };
        let until = majority(leader, voters, of)?;
        // Check for a transfer last: one that starts after this check cannot have completed before this call.
        (self.offered_in.load(Ordering::SeqCst) != term)
            .then(|| until.unwrap_or_else(|| Clock::now() + SINGLE_VOTER_LEASE))
    }

    /// Gives up the read lease for `term` before a leadership transfer, whose request may take effect much later.
    pub(crate) fn offer(&self, term: u64) {
        self.offered_in.store(term, Ordering::SeqCst);
    }

    /// Recomputes the time of the last quorum confirmation, and whether the quorum is distant.
    pub(crate) fn confirm(&self, term: u64, leader: MemberId, voters: &[BTreeSet<u64>]) {
        let answers = self.answers.borrow();
        let answered_at = |member| answers.get(&member).filter(|last| last.term == term).map(|last| last.answered_at);
        *self.confirmed_at.lock() = majority(leader, voters, answered_at).map(|at| at.unwrap_or_else(Clock::now));
        let distance = majority(leader, voters, |member| answers.get(&member).map(|last| Reverse(last.distance)));
        self.is_far.store(distance.flatten().is_some_and(|Reverse(distance)| distance.is_far()), Ordering::Relaxed);
    }

    /// Suspends all heartbeats of `term`, including those that keepalives and reads request.
    pub(crate) fn suspend_heartbeats(&self, term: u64, duration: Duration) {
        let mut suspended = self.suspended.lock();
        *suspended = suspended.max(Some((term, Clock::now() + duration)));
    }

    /// Whether a suspension is still running, even if its term is over.
    pub(crate) fn is_stepping_down(&self) -> bool {
        self.suspended.lock().is_some_and(|(_, until)| Clock::now() < until)
    }

    pub(crate) fn heartbeats_suspended(&self, term: u64) -> bool {
        self.suspended.lock().is_some_and(|(of, until)| of == term && Clock::now() < until)
    }

    /// Whether the round trip to the nearest quorum is long enough that requests should be pipelined.
    pub(crate) fn is_far(&self) -> bool {
        self.is_far.load(Ordering::Relaxed)
    }

    pub(crate) fn refuse_writes(&self, refuse: bool) {
        self.writes_refused.store(refuse, Ordering::Relaxed);
    }

    pub(crate) fn refuses_writes(&self) -> bool {
        self.writes_refused.load(Ordering::Relaxed)
    }

    /// The state that this leader sends with its heartbeats; `None` until a quorum has acknowledged one.
    pub(crate) fn leader_state(&self) -> Option<peer::LeaderState> {
        let silent = Clock::now().since((*self.confirmed_at.lock())?);
        Some(peer::LeaderState {
            silent_ms: u32::try_from(silent.as_millis()).unwrap_or(u32::MAX),
            writes_refused: self.refuses_writes(),
            ..Default::default()
        })
    }
}

/// The lease of a leader without followers.
const SINGLE_VOTER_LEASE: Duration = Duration::from_secs(1);

/// Returns the greatest value of `of` that enough followers reach to form, with the leader, a majority of each voter
/// set. Returns `None` if too few followers have a value, and `Some(None)` if the leader alone is a majority.
fn majority<T: Ord>(
    leader: MemberId,
    voters: &[BTreeSet<u64>],
    of: impl Fn(MemberId) -> Option<T>,
) -> Option<Option<T>> {
    let mut least: Option<T> = None;
    for voters in voters {
        let leads = |voter: &&u64| **voter == u64::from(leader.0);
        let needed = voters.len() / 2 + 1 - voters.iter().filter(leads).count();
        let Some(last) = needed.checked_sub(1) else { continue };
        let followers = voters.iter().filter(|voter| !leads(voter)).filter_map(|voter| u8::try_from(*voter).ok());
        let mut values: Vec<T> = followers.filter_map(|voter| of(MemberId(voter))).collect();
        if values.len() < needed {
            return None;
        }
        values.sort_unstable_by(|a, b| b.cmp(a));
        let reached = values.swap_remove(last);
        least = Some(match least {
            Some(least) => least.min(reached),
            None => reached,
        });
    }
    Some(least)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const TERM: u64 = 3;
    const PROMISE: Duration = Duration::from_millis(80);
    const LEADER: MemberId = MemberId(1);

    fn sets(voters: &[&[u64]]) -> Vec<BTreeSet<u64>> {
        voters.iter().map(|voters| voters.iter().copied().collect()).collect()
    }

    /// Acknowledges a heartbeat that was sent to `member` at `asked_at`.
    fn answer(followers: &HeartbeatQuorum, member: u8, asked_at: Moment) {
        followers.answered(MemberId(member), TERM, asked_at, PROMISE);
    }

    #[test]
    fn confirmation_counts_only_heartbeats_sent_after_the_request() {
        let followers = HeartbeatQuorum::default();
        let before = Clock::now();
        let since = Clock::now() + Duration::from_secs(1);
        let majority =
            |voters: &[&[u64]]| followers.majority_since(since, LEADER, &sets(voters)).now_or_never().is_some();
        assert!(majority(&[&[1]]));
        answer(&followers, 2, before);
        assert!(!majority(&[&[1, 2, 3]]));

        answer(&followers, 2, since);
        answer(&followers, 2, before);

        assert!(majority(&[&[1, 2, 3]]));
        assert!(!majority(&[&[1, 2, 3], &[1, 3]]), "a majority of only one set is not enough");
    }

    #[test]
    fn read_lease_lasts_as_long_as_a_quorums_vote_promises() {
        let followers = HeartbeatQuorum::default();
        let five = sets(&[&[1, 2, 3, 4, 5]]);
        let first = Clock::now();
        let second = Clock::now() + Duration::from_millis(5);
        let third = Clock::now() + Duration::from_millis(9);
        let lasts = PROMISE - PROMISE / MARGIN;
        answer(&followers, 2, third);
        assert_eq!(followers.lease_until(TERM, LEADER, &five), None);

        answer(&followers, 3, first);
        assert_eq!(followers.lease_until(TERM, LEADER, &five), Some(first + lasts));
        answer(&followers, 4, second);

        assert_eq!(followers.lease_until(TERM, LEADER, &five), Some(second + lasts));
        assert_eq!(followers.lease_until(TERM + 1, LEADER, &five), None, "the promises belong to another term");
        let changing = sets(&[&[1, 2, 3, 4, 5], &[1, 3, 5]]);
        assert_eq!(followers.lease_until(TERM, LEADER, &changing), Some(first + lasts), "both majorities count");
        assert!(followers.lease_until(TERM, LEADER, &sets(&[&[1]])).is_some(), "a single voter always has the lease");
    }

    #[test]
    fn follower_of_an_older_version_grants_no_read_lease() {
        let followers = HeartbeatQuorum::default();
        let now = Clock::now();
        followers.answered(MemberId(2), TERM, now, Duration::ZERO);

        assert_eq!(followers.lease_until(TERM, LEADER, &sets(&[&[1, 2, 3]])), Some(now), "the lease ends immediately");
    }

    #[test]
    fn leadership_transfer_disables_the_read_lease_for_the_term() {
        let followers = HeartbeatQuorum::default();
        let has_lease = |term| {
            followers.answered(MemberId(2), term, Clock::now(), PROMISE);
            followers.lease_until(term, LEADER, &sets(&[&[1, 2, 3]])).is_some()
        };
        assert!(has_lease(TERM));

        followers.offer(TERM);

        assert!(!has_lease(TERM));
        assert!(has_lease(TERM + 1));
    }

    #[test]
    fn leader_state_is_reported_only_after_a_quorum_confirmation() {
        let followers = HeartbeatQuorum::default();
        let three = sets(&[&[1, 2, 3]]);
        assert_eq!(followers.leader_state(), None);
        followers.confirm(TERM, LEADER, &three);
        assert_eq!(followers.leader_state(), None);

        answer(&followers, 3, Clock::now());
        followers.confirm(TERM, LEADER, &three);
        followers.refuse_writes(true);

        let state = followers.leader_state().unwrap();
        assert!(state.writes_refused && state.silent_ms < 60_000, "{state:?}");
    }
}
