//! Compares state digests between members, to detect a replica that has diverged.
//!
//! At every mark (a multiple of `replica::DIGEST_MARK_EVERY` zxids), each member sends its tree's digest to the others.
//! A member that a larger group contradicts has diverged: it stops, and marks its directory so that it cannot restart.
//! If the groups are equally large, the state is disputed: this member logs that and stops serving, until another
//! member breaks the tie.
//!
//! Only a response from a peer's listed address counts against this member. An incoming request could be forged, so a
//! caller that contradicts this member is queried in return.
//!
//! Limits: the last [`MARKS_MAX`] marks; two requests to each peer at a time, skipping the marks that are reached
//! meanwhile; and one mark per peer that must be queried.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_proto::peer;
use quorate_tree::{MemberId, Zxid};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        config::Timing,
        error::{EnsembleError, Failure},
        peers::links::Links,
    },
    storage::DataDir,
};

/// The number of marks that are remembered, for members that lag.
const MARKS_MAX: usize = 16;

/// The digests of this member and its peers at the most recent marks.
#[derive(Debug, Default)]
pub(crate) struct DigestMarks {
    me: MemberId,
    marks: Mutex<BTreeMap<Zxid, HashMap<MemberId, u64>>>,
    /// The callers that reported a conflicting digest and must be queried, each with the mark.
    doubtful: Mutex<BTreeMap<MemberId, Zxid>>,
    /// Notified when a caller is added to `doubtful`.
    doubted: Notify,
    /// Whether the group that contradicts this member is as large as its own.
    disputed: watch::Sender<bool>,
    /// Notified when this member has reached a mark.
    reached: Notify,
    /// The mark at which this member was found to have diverged. `found` is notified when it is set.
    wrong: Mutex<Option<Zxid>>,
    found: Notify,
}

/// How this member's digest compares with the others' at one mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// No member contradicts this one, or this member has not reached the mark.
    Agreed,
    /// Fewer members contradict than agree.
    OthersDiffer,
    /// As many members contradict as agree.
    Disputed,
    /// More members contradict than agree.
    Wrong,
}

impl DigestMarks {
    pub(crate) fn new(me: MemberId) -> Self {
        Self { me, ..Self::default() }
    }

    /// Records this member's digests at marks that it has reached. Never waits, because the apply task calls it.
    pub(crate) fn reached(&self, marks: &[(Zxid, u64)]) {
        for (zxid, digest) in marks {
            self.note(self.me, *zxid, *digest);
        }
        if !marks.is_empty() {
            self.reached.notify_one();
        }
    }

    /// Handles the digest in a request from `member`. Returns this member's digest at that mark, if it has one.
    pub(crate) fn handle_request(&self, member: MemberId, zxid: Zxid, digest: u64) -> Option<u64> {
        let mut marks = self.marks.lock();
        let digests = marks.get_mut(&zxid)?;
        let ours = *digests.get(&self.me)?;
        match digests.get(&member) {
            Some(known) if *known == digest => {}
            // A matching digest is safe to record unverified. The peer's own response can still replace it.
            None if digest == ours => drop(digests.insert(member, digest)),
            Some(_) | None => {
                drop(marks);
                self.doubtful.lock().insert(member, zxid);
                self.doubted.notify_one();
            }
        }
        Some(ours)
    }

    /// The callers to query, each with this member's digest at the mark in request. Expired marks are dropped,
    /// because a diverged member also differs at the next mark.
    fn doubtful(&self) -> Vec<(MemberId, Zxid, u64)> {
        let marks = self.marks.lock();
        let mut doubtful = self.doubtful.lock();
        doubtful.retain(|_, zxid| marks.get(zxid).is_some_and(|digests| digests.contains_key(&self.me)));
        doubtful.iter().map(|(member, zxid)| (*member, *zxid, marks[zxid][&self.me])).collect()
    }

    /// Like `doubtful`, plus the `others` that could break a tie, because a disputed member may reach no further mark.
    fn to_ask_again(&self, others: impl Iterator<Item = MemberId>) -> Vec<(MemberId, Zxid, u64)> {
        let mut asked = self.doubtful();
        if let Some((zxid, digest)) = self.newest_own().filter(|_| *self.disputed.borrow()) {
            let marks = self.marks.lock();
            let unheard = others.filter(|other| marks.get(&zxid).is_some_and(|heard| !heard.contains_key(other)));
            asked.extend(unheard.map(|other| (other, zxid, digest)));
        }
        asked.sort_unstable();
        asked.dedup();
        asked
    }

    /// Records a member's response about a mark. This clears only a conflict from before the request: the member may
    /// reach the mark and report it while its response that it has no digest is still in flight.
    async fn ask(&self, member: MemberId, zxid: Zxid, request: impl Future<Output = Option<peer::DigestMark>>) {
        let was_doubted = {
            let mut doubtful = self.doubtful.lock();
            doubtful.get(&member) == Some(&zxid) && doubtful.remove(&member).is_some()
        };
        match request.await {
            Some(answer) => self.answered(member, zxid, &answer),
            None if was_doubted => _ = self.doubtful.lock().entry(member).or_insert(zxid),
            None => {}
        }
    }

    fn answered(&self, member: MemberId, zxid: Zxid, answer: &peer::DigestMark) {
        if answer.known {
            self.note(member, zxid, answer.digest);
        } else {
            // A lagging member sends its digest when it reaches the mark.
            debug!(%member, %zxid, "peer has no state digest for this zxid");
        }
    }

    /// Discards this member's digests, because a snapshot has replaced its replica.
    pub(crate) fn forget_own(&self) {
        for digests in self.marks.lock().values_mut() {
            digests.remove(&self.me);
        }
        self.disputed.send_if_modified(std::mem::take);
    }

    /// Subscribes to whether this member's state is disputed.
    pub(crate) fn disputed(&self) -> watch::Receiver<bool> {
        self.disputed.subscribe()
    }

    fn note(&self, member: MemberId, zxid: Zxid, digest: u64) {
        let mut marks = self.marks.lock();
        marks.entry(zxid).or_default().insert(member, digest);
        while marks.len() > MARKS_MAX {
            marks.pop_first();
        }
        let Some(digests) = marks.get(&zxid) else { return };
        let verdict = judge(self.me, digests);
        if verdict != Verdict::Agreed {
            let listed: Vec<String> =
                digests.iter().map(|(member, digest)| format!("{member}: {digest:016x}")).collect();
            let reason = match verdict {
                Verdict::Agreed | Verdict::OthersDiffer => "this member is in the majority",
                Verdict::Disputed => "no digest has a majority",
                Verdict::Wrong => "this member is in the minority",
            };
            error!(
                me = %self.me, %zxid, digests = listed.join(", "), ?verdict, reason,
                "state digests differ between members; keep their data directories and report this as a bug"
            );
        }
        drop(marks);
        match verdict {
            Verdict::Agreed | Verdict::OthersDiffer => self.set_disputed(false),
            Verdict::Disputed => self.set_disputed(true),
            Verdict::Wrong => {
                self.set_disputed(true);
                self.wrong.lock().get_or_insert(zxid);
                self.found.notify_one();
            }
        }
    }

    fn set_disputed(&self, now: bool) {
        self.disputed.send_if_modified(|disputed| std::mem::replace(disputed, now) != now);
    }

    fn newest_own(&self) -> Option<(Zxid, u64)> {
        let marks = self.marks.lock();
        marks.iter().rev().find_map(|(zxid, digests)| Some((*zxid, *digests.get(&self.me)?)))
    }
}

fn judge(me: MemberId, digests: &HashMap<MemberId, u64>) -> Verdict {
    let Some(mine) = digests.get(&me) else { return Verdict::Agreed };
    let mut groups: HashMap<u64, usize> = HashMap::new();
    for digest in digests.values() {
        *groups.entry(*digest).or_default() += 1;
    }
    let agree = groups.remove(mine).unwrap_or_default();
    match groups.into_values().max() {
        None => Verdict::Agreed,
        Some(contradict) if contradict < agree => Verdict::OthersDiffer,
        Some(contradict) if contradict == agree => Verdict::Disputed,
        Some(_) => Verdict::Wrong,
    }
}

/// The task that exchanges digests with the peers, and stops this member if it has diverged.
pub(crate) struct DigestExchange {
    pub(crate) marks: Arc<DigestMarks>,
    pub(crate) links: Links,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) failure: Arc<Failure>,
    pub(crate) timing: Timing,
}

impl DigestExchange {
    /// Runs until stopped, or until this member is found to have diverged.
    pub(crate) async fn run(self, stop: CancellationToken) {
        loop {
            let to_ask_again = || self.marks.to_ask_again(self.links.all().keys().copied());
            let any_doubt = !to_ask_again().is_empty();
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.marks.found.notified() => return self.end().await,
                () = self.marks.reached.notified() => {
                    if let Some((zxid, digest)) = self.marks.newest_own() {
                        let everybody = self.links.all().keys().map(|member| (*member, zxid, digest)).collect();
                        self.compare(everybody).await;
                    }
                }
                () = self.marks.doubted.notified() => self.compare(self.marks.doubtful()).await,
                () = tokio::time::sleep(self.timing.reconcile_every()), if any_doubt => self.compare(to_ask_again()).await,
            }
        }
    }

    /// Sends each listed member this member's digest at a mark, and records its response.
    async fn compare(&self, marks: Vec<(MemberId, Zxid, u64)>) {
        let ask = |(member, zxid, digest)| self.marks.ask(member, zxid, self.call(member, zxid, digest));
        join_all(marks.into_iter().map(ask)).await;
    }

    async fn call(&self, member: MemberId, zxid: Zxid, digest: u64) -> Option<peer::DigestMark> {
        let link = self.links.get(member)?;
        // The next comparison waits for this one, so a silent member must not hold it up for long.
        let disk_id = tokio::time::timeout(self.timing.lease(), link.disk_id()).await.ok()?.ok()?;
        let mut request = link.request(peer::DigestMark { zxid: zxid.0, digest, known: true }, disk_id);
        request.set_timeout(self.timing.contact_lost());
        let answer = link.prompt().compare_digest(request).await;
        Some(answer.map_err(|status| link.failed("state digest", status)).ok()?.into_inner())
    }

    async fn end(self) {
        let zxid = self.marks.wrong.lock().unwrap_or_default();
        let dir = self.dir.clone();
        let reason = format!("its state digest at zxid {zxid} differs from that of the majority");
        let marked = spawn_blocking(move || dir.mark_diverged(&reason)).await;
        if let Ok(Err(error)) = marked {
            warn!(%error, "failed to mark the data directory as diverged; move it away before restarting");
        }
        self.failure.fail(EnsembleError::Diverged { dir: self.dir.path().into(), zxid });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(digests: &[(u8, u64)]) -> Verdict {
        judge(MemberId(1), &digests.iter().map(|(member, digest)| (MemberId(*member), *digest)).collect())
    }

    #[test]
    fn member_has_diverged_only_if_a_larger_group_contradicts_it() {
        assert_eq!(verdict(&[(1, 7)]), Verdict::Agreed);
        assert_eq!(verdict(&[(2, 7), (3, 8)]), Verdict::Agreed, "member 1 has not reached the mark");
        assert_eq!(verdict(&[(1, 7), (2, 7), (3, 7)]), Verdict::Agreed);
        assert_eq!(verdict(&[(1, 7), (2, 8)]), Verdict::Disputed);
        assert_eq!(verdict(&[(1, 7), (2, 7), (3, 8)]), Verdict::OthersDiffer);
        assert_eq!(verdict(&[(1, 7), (2, 8), (3, 8)]), Verdict::Wrong);
        assert_eq!(verdict(&[(1, 7), (2, 8), (3, 9)]), Verdict::Disputed);
        assert_eq!(verdict(&[(1, 7), (2, 7), (3, 8), (4, 8)]), Verdict::Disputed);
    }

    #[test]
    fn third_member_breaks_a_digest_tie() {
        let marks = DigestMarks::new(MemberId(1));
        let disputed = marks.disputed();

        marks.reached(&[(Zxid(4096), 7)]);
        let says = |digest| peer::DigestMark { zxid: 4096, digest, known: true };
        marks.answered(MemberId(2), Zxid(4096), &says(8));
        assert!(*disputed.borrow());
        marks.answered(MemberId(3), Zxid(4096), &says(7));

        assert!(!*disputed.borrow());
    }

    #[quorate_testkit::test]
    async fn conflict_reported_during_a_query_is_queried_again() {
        let marks = DigestMarks::new(MemberId(1));
        let other = MemberId(2);
        let zxid = Zxid(4096);
        let not_there = peer::DigestMark { zxid: zxid.0, digest: 0, known: false };
        marks.reached(&[(zxid, 7)]);

        let overtaken = async {
            marks.handle_request(other, zxid, 8);
            Some(not_there)
        };
        marks.ask(other, zxid, overtaken).await;
        assert_eq!(marks.doubtful(), [(other, zxid, 7)]);

        marks.ask(other, zxid, async { None }).await;
        assert_eq!(marks.doubtful(), [(other, zxid, 7)], "the query got no response");
        marks.ask(other, zxid, async { Some(not_there) }).await;
        assert!(marks.doubtful().is_empty(), "the conflicting request was not from that member");
    }

    #[quorate_testkit::test]
    async fn conflicting_digest_in_a_request_counts_only_once_verified() {
        let marks = DigestMarks::new(MemberId(1));
        let disputed = marks.disputed();
        let zxid = Zxid(4096);
        marks.reached(&[(zxid, 7)]);

        for member in [2, 3] {
            assert_eq!(marks.handle_request(MemberId(member), zxid, 8), Some(7));
        }
        assert!(!*disputed.borrow() && marks.wrong.lock().is_none());
        assert_eq!(marks.doubtful(), [(MemberId(2), zxid, 7), (MemberId(3), zxid, 7)]);

        let answer = |digest| std::future::ready(Some(peer::DigestMark { zxid: zxid.0, digest, known: true }));
        marks.ask(MemberId(2), zxid, answer(7)).await;
        assert_eq!(marks.doubtful(), [(MemberId(3), zxid, 7)]);
        marks.ask(MemberId(3), zxid, answer(8)).await;
        assert!(marks.doubtful().is_empty() && !*disputed.borrow());
        // A request that repeats the member's verified digest needs no query.
        marks.handle_request(MemberId(3), zxid, 8);
        assert!(marks.doubtful().is_empty());
        // A request cannot override a verified digest.
        marks.handle_request(MemberId(3), zxid, 7);
        assert_eq!(marks.marks.lock()[&zxid][&MemberId(3)], 8);
    }

    #[test]
    fn only_the_most_recent_digests_are_kept() {
        let marks = DigestMarks::new(MemberId(1));

        for mark in 1..=100 {
            marks.reached(&[(Zxid(mark * 4096), mark)]);
        }

        assert_eq!(marks.handle_request(MemberId(2), Zxid(4096), 1), None);
        assert_eq!(marks.handle_request(MemberId(2), Zxid(99 * 4096), 99), Some(99));
        assert_eq!(marks.marks.lock().len(), MARKS_MAX);
    }

    #[test]
    fn digest_tie_queries_the_members_that_have_not_reported() {
        let marks = DigestMarks::new(MemberId(1));
        let zxid = Zxid(8);
        let asked = || marks.to_ask_again([2, 3].map(MemberId).into_iter());
        marks.reached(&[(zxid, 7)]);
        assert_eq!(asked(), []);

        marks.note(MemberId(2), zxid, 9);
        assert_eq!(asked(), [(MemberId(3), zxid, 7)]);

        marks.note(MemberId(3), zxid, 7);
        assert_eq!(asked(), []);
    }
}
