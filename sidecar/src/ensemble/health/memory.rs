//! Compares the size of the tree with the memory limits of this server and of the members.

use std::time::Duration;

use quorate_tree::MemberId;
use tracing::{info, warn};

use crate::{advice::Diagnostic, clock::sleep_with_others, config::MemoryBudget, telemetry::LogThrottle};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The size of the tree and the budgets that apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryStatus {
    pub(crate) tree_bytes: u64,
    /// This server's budget.
    pub(crate) own: MemoryBudget,
    /// The budget of the smallest member, which limits writes. An observer's own budget does not.
    pub(crate) ensemble: MemoryBudget,
    /// The member with that budget, which an observer does not know.
    pub(crate) smallest_member: Option<MemberId>,
}

impl MemoryStatus {
    /// This server's memory limit, if it has one.
    pub(crate) fn limit_bytes(&self) -> Option<u64> {
        (self.own != MemoryBudget::UNLIMITED).then(|| self.own.limit())
    }

    /// The size of the tree that fits on all members and on this server, if any of them has a limit.
    pub(crate) fn tree_budget_bytes(&self) -> Option<u64> {
        let budget = self.own.min(self.ensemble);
        (budget != MemoryBudget::UNLIMITED).then(|| budget.tree())
    }

    /// Whether an observer that has reported this limit is too small for the tree.
    pub(crate) fn outgrows_observer(&self, limit: u64) -> bool {
        MemoryBudget::reported(limit).is_some_and(|own| own < self.ensemble && self.tree_bytes >= own.tree_warning())
    }

    /// The condition that needs an operator's attention, if any.
    pub(crate) fn warning(&self) -> Option<Diagnostic> {
        let budget = self.own.min(self.ensemble);
        if self.tree_bytes < budget.tree_warning() {
            return None;
        }
        let used = (self.tree_bytes + (1 << 19)) >> 20;
        let allowed = budget.tree() >> 20;
        let limit = budget.limit() >> 20;
        Some(if self.own < self.ensemble {
            Diagnostic::new(format!(
                "this observer's memory limit of {limit} MiB is too small for the tree, which uses {used} MiB (the \
                 limit allows {allowed} MiB)"
            ))
            .with_hint("give it as much memory as the members, or delete data (see `quorate du`)")
        } else {
            let state = if self.tree_bytes >= budget.tree() / 8 * 7 { "can already" } else { "will soon" };
            let member = self.smallest_member.map(|member| format!(", on member {member}")).unwrap_or_default();
            Diagnostic::new(format!(
                "the tree uses {used} MiB of {allowed} MiB, so writes {state} be rejected (the smallest \
                 --memory-limit of the members is {limit} MiB{member})"
            ))
            .with_hint("delete data (see `quorate du`) or give the members more memory")
        })
    }
}

/// Logs while the tree is near its budget. Never resolves.
pub(crate) async fn monitor_memory(status: impl Fn() -> MemoryStatus) {
    let throttle = LogThrottle::every(WARNING_INTERVAL);
    let mut has_warned = false;
    loop {
        match status().warning() {
            Some(reason) if throttle.is_due() => {
                has_warned = true;
                warn!(%reason, "memory for the tree is running low");
            }
            None if std::mem::take(&mut has_warned) => info!("the tree has enough free memory again"),
            _ => {}
        }
        sleep_with_others(CHECK_INTERVAL).await;
    }
}
