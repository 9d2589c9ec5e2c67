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

use crate::{
    clock::{Clock, Moment},
    ensemble::distance::Distance,
};

/// Of a promise, so much is not relied on: clocks do not run alike.
const MARGIN: u32 = 8;

/// The last heartbeat of each member that it answered as a follower.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatQuorum {
    answers: watch::Sender<BTreeMap<MemberId, HeartbeatAck>>,
    /// When this leader asked a majority that has answered since.
    confirmed_at: Mutex<Option<Moment>>,
    writes_refused: AtomicBool,
    is_far: AtomicBool,
    /// The last term in which this leader has offered its place to another member, who may take it at any time, whatever was
    /// promised.
    offered_in: AtomicU64,
    /// The term in which this leader sends no heartbeats for now, so that others can elect; 0 if there is none.
    still_in: AtomicU64,
    /// The followers whose last response reported that they cannot connect to this leader.
    cannot_forward: watch::Sender<BTreeSet<MemberId>>,
}

#[derive(Clone, Copy, Debug)]
struct HeartbeatAck {
    term: u64,
    asked_at: Moment,
    promise: Duration,
    distance: Distance,
}

impl HeartbeatQuorum {
    /// A member follows the leader of this term. It was asked at this moment, and promised to vote for nobody else for so long
    /// from then on. Earlier versions promise nothing.
    pub(crate) fn answered(&self, member: MemberId, term: u64, asked_at: Moment, promise: Duration) {
        let took = Clock::now().since(asked_at);
        let answer = HeartbeatAck { term, asked_at, promise, distance: Distance::new(took) };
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

    pub(crate) fn set_cannot_forward(&self, member: MemberId, cannot: bool) {
        // Repeated reports notify too, because they may be the first of a new term.
        self.cannot_forward.send_if_modified(|all| {
            let changed = if cannot { all.insert(member) } else { all.remove(&member) };
            changed || cannot
        });
    }

    /// Subscribes to the followers that cannot connect to this leader.
    pub(crate) fn cannot_forward(&self) -> watch::Receiver<BTreeSet<MemberId>> {
        self.cannot_forward.subscribe()
    }

    /// The followers that responded to a heartbeat which was sent in `term`, at most `within` ago.
    pub(crate) fn responsive(&self, term: u64, within: Duration) -> BTreeSet<MemberId> {
        let (answers, now) = (self.answers.borrow(), Clock::now());
        let recent = answers.iter().filter(|(_, last)| last.term == term && now.since(last.asked_at) <= within);
        recent.map(|(member, _)| *member).collect()
    }

    /// Waits until the leader and those that were asked since then are a majority of each of these sets of voters.
    ///
    /// Cancel safe.
    pub(crate) async fn majority_since(&self, since: Moment, leader: MemberId, voters: &[BTreeSet<u64>]) {
        let mut answers = self.answers.subscribe();
        let is_majority = |all: &BTreeMap<MemberId, HeartbeatAck>| {
            majority(leader, voters, |member| all.get(&member).is_some_and(|last| last.asked_at >= since).then_some(()))
                .is_some()
        };
        // The sender is this.
        _ = answers.wait_for(is_majority).await;
    }

    /// Until when nobody else leads, as a majority has promised the leader of this term. It counts if that is later than the
    /// moment at which this was asked.
    pub(crate) fn lease_until(&self, term: u64, leader: MemberId, voters: &[BTreeSet<u64>]) -> Option<Moment> {
        let answers = self.answers.borrow();
        let of = |member| {
            let answer: &HeartbeatAck = answers.get(&member).filter(|answer| answer.term == term)?;
            Some(answer.asked_at + (answer.promise - answer.promise / MARGIN))
        };
        let until = majority(leader, voters, of)?;
        // After the answers were looked at: what is offered from now on has not been taken yet.
        (self.offered_in.load(Ordering::SeqCst) != term).then(|| until.unwrap_or_else(|| Clock::now() + ALONE))
    }

    /// The leader of this term is about to offer its place to another member. The offer may arrive late, and be taken then.
    pub(crate) fn offer(&self, term: u64) {
        self.offered_in.store(term, Ordering::SeqCst);
    }

    /// Looks when a majority was last asked that has answered.
    pub(crate) fn confirm(&self, term: u64, leader: MemberId, voters: &[BTreeSet<u64>]) {
        let answers = self.answers.borrow();
        let asked_at = |member| answers.get(&member).filter(|last| last.term == term).map(|last| last.asked_at);
        let asked_at = majority(leader, voters, asked_at);
        *self.confirmed_at.lock() = asked_at.map(|asked_at| asked_at.unwrap_or_else(Clock::now));
        let distance = majority(leader, voters, |member| answers.get(&member).map(|last| Reverse(last.distance)));
        self.is_far.store(distance.flatten().is_some_and(|Reverse(distance)| distance.is_far()), Ordering::Relaxed);
    }

    /// Says whether the leader of this term holds back all heartbeats, also those that touches and reads ask for.
    pub(crate) fn keep_still(&self, term: u64, still: bool) {
        self.still_in.store(if still { term } else { 0 }, Ordering::Relaxed);
    }

    pub(crate) fn keeps_still(&self, term: u64) -> bool {
        self.still_in.load(Ordering::Relaxed) == term
    }

    /// Whether a majority is far away.
    pub(crate) fn is_far(&self) -> bool {
        self.is_far.load(Ordering::Relaxed)
    }

    pub(crate) fn refuse_writes(&self, refuse: bool) {
        self.writes_refused.store(refuse, Ordering::Relaxed);
    }

    pub(crate) fn refuses_writes(&self) -> bool {
        self.writes_refused.load(Ordering::Relaxed)
    }

    /// What this leader tells with its heartbeats; nothing while no majority has answered it.
    pub(crate) fn leader_state(&self) -> Option<peer::LeaderState> {
        let silent = Clock::now().since((*self.confirmed_at.lock())?);
        Some(peer::LeaderState {
            silent_ms: u32::try_from(silent.as_millis()).unwrap_or(u32::MAX),
            writes_refused: self.refuses_writes(),
        })
    }
}

/// The lease of a leader without followers.
const ALONE: Duration = Duration::from_secs(1);

/// What holds for a majority of each of these sets of voters: of what `of` says of the leader's followers, the most that so
/// many reach. `None` if too few say anything, and `Some(None)` if the leader needs nobody.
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
        let mut said: Vec<T> = followers.filter_map(|voter| of(MemberId(voter))).collect();
        if said.len() < needed {
            return None;
        }
        said.sort_unstable_by(|a, b| b.cmp(a));
        let reached = said.swap_remove(last);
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

    /// A member answers what it was asked at this moment.
    fn answer(followers: &HeartbeatQuorum, member: u8, asked_at: Moment) {
        followers.answered(MemberId(member), TERM, asked_at, PROMISE);
    }

    #[test]
    fn only_a_majority_that_was_asked_since_then_counts() {
        let followers = HeartbeatQuorum::default();
        let (before, since) = (Clock::now(), Clock::now() + Duration::from_secs(1));
        let majority =
            |voters: &[&[u64]]| followers.majority_since(since, LEADER, &sets(voters)).now_or_never().is_some();
        assert!(majority(&[&[1]]));
        answer(&followers, 2, before);
        assert!(!majority(&[&[1, 2, 3]]));

        answer(&followers, 2, since);
        answer(&followers, 2, before);

        assert!(majority(&[&[1, 2, 3]]));
        assert!(!majority(&[&[1, 2, 3], &[1, 3]]), "nor a majority of one set alone");
    }

    #[test]
    fn lease_lasts_as_long_as_a_majority_has_promised() {
        let followers = HeartbeatQuorum::default();
        let five = sets(&[&[1, 2, 3, 4, 5]]);
        let (first, second, third) =
            (Clock::now(), Clock::now() + Duration::from_millis(5), Clock::now() + Duration::from_millis(9));
        let lasts = PROMISE - PROMISE / MARGIN;
        answer(&followers, 2, third);
        assert_eq!(followers.lease_until(TERM, LEADER, &five), None);

        answer(&followers, 3, first);
        assert_eq!(followers.lease_until(TERM, LEADER, &five), Some(first + lasts));
        answer(&followers, 4, second);

        assert_eq!(followers.lease_until(TERM, LEADER, &five), Some(second + lasts));
        assert_eq!(followers.lease_until(TERM + 1, LEADER, &five), None, "it was promised to another leader");
        let changing = sets(&[&[1, 2, 3, 4, 5], &[1, 3, 5]]);
        assert_eq!(followers.lease_until(TERM, LEADER, &changing), Some(first + lasts), "both majorities count");
        assert!(followers.lease_until(TERM, LEADER, &sets(&[&[1]])).is_some(), "nobody else could lead");
    }

    #[test]
    fn promise_of_an_earlier_version_is_none() {
        let followers = HeartbeatQuorum::default();
        let now = Clock::now();
        followers.answered(MemberId(2), TERM, now, Duration::ZERO);

        assert_eq!(followers.lease_until(TERM, LEADER, &sets(&[&[1, 2, 3]])), Some(now), "it is over at once");
    }

    #[test]
    fn leadership_that_may_be_taken_over_has_no_lease_in_that_term() {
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
    fn members_are_told_how_long_the_majority_has_been_silent() {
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
