//! The request for a lock, and its validation.

use std::time::Duration;

use quorate_recipes::HolderInfo;
use quorate_tree::{Path, PathError};
use serde::Deserialize;

use super::{
    contender::Description,
    hold::{Kind, Target},
};
use crate::{ApiError, Host, Principal};

pub(super) const PATH_BYTES_MAX: usize = 1024;
pub(super) const HOLDER_FIELD_BYTES_MAX: usize = 256;

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Acquire {
    /// By default, the sidecar generates the id. To be able to retry the request, send a new random UUID for each
    /// acquisition, with or without dashes, or 26 random characters of base32.
    pub(super) id: Option<String>,
    path: String,
    /// The default is `lock`.
    kind: Option<Kind>,
    /// How long the lock is held without a renewal. Rounded up to seconds, and clamped to the range of session
    /// timeouts. The default is 10000.
    ttl_ms: Option<u64>,
    /// How long to wait, at most 600000 except in a batch. The default, 0, tries once.
    wait_ms: Option<u64>,
    /// Describes the caller in `GET /api/v1/locks`. In an election, the name is the candidate's id.
    holder: Option<Holder>,
}

#[derive(Default, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Holder {
    name: Option<String>,
    host: Option<String>,
    pid: Option<u32>,
    task: Option<String>,
    /// Where other programs can reach the caller, such as a URL.
    address: Option<String>,
}

/// A valid [`Acquire`].
pub(super) struct Acquisition {
    pub(super) target: Target,
    pub(super) holder: Description,
    pub(super) wait: Duration,
}

impl Acquire {
    pub(super) fn check(self, host: &Host, principal: &Principal, wait_max: Duration) -> Result<Acquisition, ApiError> {
        let holder = describe(self.holder.unwrap_or_default(), principal)?;
        check_length("path", &self.path, PATH_BYTES_MAX)?;
        Path::parse(&self.path).map_err(|error| {
            let remedy = if matches!(error, PathError::Character(_)) { "; remove or encode it" } else { "" };
            ApiError::invalid("path", format!("{error}{remedy}")).during(format!("acquire {:?}", self.path))
        })?;
        // Callers with the same TTL share a session, whose timeout is that TTL.
        let timeouts = host.session_timeouts();
        let ttl = Duration::from_secs(self.ttl_ms.unwrap_or(10_000).div_ceil(1000));
        let ttl = ttl.clamp(*timeouts.start(), *timeouts.end());
        let target = Target { path: self.path, kind: self.kind.unwrap_or(Kind::Lock), ttl };
        Ok(Acquisition { target, holder, wait: Duration::from_millis(self.wait_ms.unwrap_or(0)).min(wait_max) })
    }
}

/// Describes the caller to other clients. The default description would name the sidecar.
fn describe(holder: Holder, principal: &Principal) -> Result<Description, ApiError> {
    let Holder { name, host, pid, task, address } = holder;
    for (field, text) in
        [("holder.name", &name), ("holder.host", &host), ("holder.task", &task), ("holder.address", &address)]
    {
        if let Some(text) = text {
            check_length(field, text, HOLDER_FIELD_BYTES_MAX)?;
        }
    }
    let has_details = host.is_some() || pid.is_some() || task.is_some() || address.is_some();
    let mut info = HolderInfo::current();
    info.host = host.or_else(|| Some(principal.address().to_string()));
    info.service = name;
    info.pid = pid;
    info.task = task;
    info.address = address;
    Ok(Description { info, has_details })
}

pub(super) fn check_length(field: &'static str, text: &str, bytes_max: usize) -> Result<(), ApiError> {
    if (1..=bytes_max).contains(&text.len()) {
        return Ok(());
    }
    Err(ApiError::invalid(field, format!("expected 1 to {bytes_max} bytes, not {}", text.len())))
}
