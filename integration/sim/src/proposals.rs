//! Checks that no numbered write is applied twice, and makes the tree forget proposal streams on request.
//!
//! Clients cannot see a duplicate of an SDK write, because the tree answers its number with the stored outcome.

use std::{collections::BTreeMap, sync::Mutex};

use anyhow::anyhow;
use quorate_sidecar::internal::{ON_APPLY, ON_FRAME};
use quorate_tree::{Author, Command, MemberId, Op, Tree, Zxid};

use crate::{machine, verdict};

/// A client resends a write only in a new attachment, so this identifies one proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct WriteId {
    ensemble: Option<u64>,
    session: u64,
    attachment: u64,
    number: u64,
}

static APPLIED: Mutex<BTreeMap<WriteId, Zxid>> = Mutex::new(BTreeMap::new());

/// For each member, the percentage of the frames at which the leader briefly registers another disk.
static REPLACEMENTS: Mutex<BTreeMap<u8, u8>> = Mutex::new(BTreeMap::new());

/// Enables the check for all servers.
pub(crate) fn install() {
    ON_APPLY.get_or_init(|| check);
    ON_FRAME.get_or_init(|| registrations);
}

pub(crate) fn replace_disk_repeatedly(member: u8, percent: u8) {
    REPLACEMENTS.lock().expect("a panic ends the run").insert(member, percent);
}

fn check(command: &Command, tree: &Tree) {
    let Author { session, attachment, write: Some(write), .. } = command.author else { return };
    let id = WriteId { ensemble: tree.ensemble_id(), session: session.0, attachment, number: write.number };
    let first = *APPLIED.lock().expect("a panic ends the run").entry(id).or_insert(tree.zxid());
    if first != tree.zxid() {
        verdict::fail(&anyhow!("a proposal was applied twice, at zxids {first} and {}: {id:?}", tree.zxid()));
    }
}

fn registrations(tree: &Tree) -> Vec<Op> {
    let mut ops = Vec::new();
    for (&id, &percent) in REPLACEMENTS.lock().expect("a panic ends the run").iter() {
        let member = MemberId(id);
        if let Some((own, ensemble_id)) = tree.disk_of(member).zip(tree.ensemble_id())
            && machine::random().u8(..100) < percent
        {
            ops.extend([!own, own].map(|disk_id| Op::RegisterMember { member, disk_id, ensemble_id }));
        }
    }
    ops
}
