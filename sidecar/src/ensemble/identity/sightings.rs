//! What other servers have recently claimed about themselves. The claims are unverified: they are shown to operators,
//! and can delay the creation of an ensemble.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quorate_tree::MemberId;

use super::lineage::Lineage;
use crate::clock::{Clock, Moment};

/// Limits the number of recorded applicants, because any host can apply to become a member. `quorate member list`
/// omits further ones, but `quorate member add` still works for them.
const APPLICANTS_MAX: usize = 16;

/// How long a claim is remembered. A running server repeats its claim well within this time.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// The servers and ensembles that were seen recently.
#[derive(Debug, Default)]
pub(crate) struct Sightings {
    /// The servers that are waiting to be added, by id and claimed address, with the time of their last request.
    applicants: Mutex<BTreeMap<(MemberId, String), Moment>>,
    /// When a server last claimed to have joined an ensemble.
    joined: Mutex<Option<Moment>>,
    /// The latest ensemble that responded to a request of this member, and when it last did.
    latest: Mutex<Option<(Lineage, Moment)>>,
}

impl Sightings {
    pub(super) fn saw_joined(&self) {
        *self.joined.lock() = Some(Clock::now());
    }

    /// Whether a server recently claimed to have joined, which suggests that an ensemble already exists.
    pub(crate) fn has_seen_joined(&self) -> bool {
        self.joined.lock().is_some_and(is_recent)
    }

    /// Records that a member of this ensemble responded.
    pub(super) fn saw_ensemble(&self, lineage: Lineage) {
        if self.successor_of(lineage).is_none() {
            *self.latest.lock() = Some((lineage, Clock::now()));
        }
    }

    /// An ensemble that responded recently and supersedes `lineage`.
    pub(super) fn successor_of(&self, lineage: Lineage) -> Option<Lineage> {
        let (latest, at) = (*self.latest.lock())?;
        (is_recent(at) && latest.supersedes(lineage)).then_some(latest)
    }

    pub(super) fn record_applicant(&self, member: u32, address: &str) {
        let Some(member) = u8::try_from(member).ok().filter(|id| (1..=254).contains(id)).map(MemberId) else { return };
        let mut applicants = self.applicants.lock();
        applicants.retain(|_, at| is_recent(*at));
        let applicant = (member, address.to_owned());
        if applicants.len() < APPLICANTS_MAX || applicants.contains_key(&applicant) {
            applicants.insert(applicant, Clock::now());
        }
    }

    /// Removes the applications for `member`, which is now in the member list.
    pub(super) fn forget_applicant(&self, member: MemberId) {
        self.applicants.lock().retain(|(id, _), _| *id != member);
    }

    /// The ids and claimed addresses of the servers that are waiting to be added. Several may claim the same id.
    pub(crate) fn applicants(&self) -> Vec<(MemberId, String)> {
        let applicants = self.applicants.lock();
        let recent = applicants.iter().filter(|(_, at)| is_recent(**at));
        recent.map(|(applicant, _)| applicant.clone()).collect()
    }
}

fn is_recent(at: Moment) -> bool {
    Clock::now().since(at) < REMEMBERED_FOR
}
