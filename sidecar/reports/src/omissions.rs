//! Describes what the reports omit because the caller may not read it, so that no summary passes for complete.

use quorate::Client;

use super::problem::{Area, Findings, Unchecked, count};

/// The most readable subtrees that a description names.
const NAMED_MAX: usize = 3;

/// Describes why a report on `area` is incomplete, or returns `None` if the caller may read all of `roots`.
pub async fn omission(client: &Client, area: Area, roots: &[&str]) -> Option<String> {
    let mut reasons = Vec::new();
    for root in roots {
        let readable = match client.readable(root).await {
            Ok(readable) => readable,
            Err(error) => return Some(format!("cannot determine what the caller may read: {error}")),
        };
        if readable.all_nodes || (area == Area::Locks && readable.all_sequential_ephemerals) {
            continue;
        }
        reasons.push(match readable.subtrees.as_slice() {
            [] => format!("the caller may not read {root}"),
            [only] if only == root => format!("ACLs may hide some of the nodes below {root}"),
            all if all.len() > NAMED_MAX => {
                format!("the caller may read only {} of {root}", count(all.len(), "subtree"))
            }
            all => format!("the caller may read only {}", all.join(", ")),
        });
    }
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

impl Findings {
    /// Marks the areas that were checked only in part. `is_job_list_partial` comes from the finder that listed the jobs.
    pub async fn add_omissions(&mut self, client: &Client, is_job_list_partial: bool) {
        let areas: [(Area, &[&str]); 4] = [
            (Area::Settings, &["/config", "/config-status"]),
            (Area::Jobs, &["/jobs", "/jobs-index"]),
            (Area::Services, &["/services"]),
            (Area::Locks, &["/"]),
        ];
        for (area, roots) in areas {
            if self.unchecked.iter().all(|unchecked| unchecked.area != area) {
                let of_finder = (area == Area::Jobs && is_job_list_partial).then(|| super::jobs::PARTIAL.to_owned());
                let reason = omission(client, area, roots).await.or(of_finder);
                self.unchecked.extend(reason.map(|reason| Unchecked { area, reason }));
            }
        }
        self.unchecked.sort_by_key(|unchecked| unchecked.area as u8);
    }
}
