//! Checks that a majority of the voters has each log entry on disk before any member applies it, and that a member has
//! a vote on disk before it grants it.
//!
//! A member acknowledges a write only after applying it, so this covers every acknowledged write. The check searches the bytes
//! that the simulated disks have synced. It does not rely on what a member reports as stored.

use std::{collections::BTreeSet, sync::Mutex};

use anyhow::anyhow;
use quorate_sidecar::internal::{CommittedEntry, ON_COMMIT, ON_MEMBERSHIP, ON_VOTE};

use crate::{
    machine::{self, Host},
    verdict,
};

/// Identifies a log entry.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    pub(crate) term: u64,
    index: u64,
}

/// The entries that have passed the check.
static CHECKED: Mutex<BTreeSet<EntryId>> = Mutex::new(BTreeSet::new());

/// Each set of voters that a member has appended to its log, with the index of that entry.
static APPENDED_VOTERS: Mutex<BTreeSet<(u64, BTreeSet<u64>)>> = Mutex::new(BTreeSet::new());

/// Enables the check for all members.
pub(crate) fn install() {
    ON_COMMIT.get_or_init(|| check);
    ON_MEMBERSHIP.get_or_init(|| record_voters);
    ON_VOTE.get_or_init(|| check_vote);
}

/// The latest entry with commands that any member has started to apply.
pub(crate) fn last_committed() -> EntryId {
    CHECKED.lock().expect("a panic ends the run").last().copied().unwrap_or_default()
}

fn check_vote(vote: &[u8]) {
    let voter = machine::here();
    if !machine::durable_copies(vote, |hosts| hosts.contains(&voter)).contains(&voter) {
        verdict::fail(&anyhow!("member {} granted a vote that is not on its disk", voter.0));
    }
}

fn record_voters(index: u64, voters: &[BTreeSet<u64>]) {
    APPENDED_VOTERS.lock().expect("a panic ends the run").extend(voters.iter().map(|set| (index, set.clone())));
}

fn check(CommittedEntry { term, index, voters, payload }: CommittedEntry<'_>) {
    if !CHECKED.lock().expect("a panic ends the run").insert(EntryId { term, index }) {
        return;
    }
    // One set is enough. A leader that has appended a change of the voters commits earlier entries with the new set alone.
    let mut sets = voters.to_vec();
    let appended = APPENDED_VOTERS.lock().expect("a panic ends the run").clone();
    sets.extend(appended.into_iter().filter(|(appended_at, _)| *appended_at > index).map(|(_, set)| set));
    let is_majority = |hosts: &BTreeSet<Host>| {
        let has_entry = |voter: &&u64| hosts.contains(&Host(**voter as usize));
        sets.iter().any(|set| set.iter().filter(has_entry).count() > set.len() / 2)
    };
    let hosts = machine::durable_copies(payload, is_majority);
    if !is_majority(&hosts) {
        verdict::fail(&anyhow!(
            "member {} applied entry {index} of term {term}, which is not on a majority of the disks of {voters:?}: only {hosts:?} \
             synced it",
            machine::here().0
        ));
    }
}
