//! Expands the keys `application`, `profiles` and `calls` into ordinary grants.
//!
//! Only the expanded grants are replicated, so members of every version enforce them identically, and a later version
//! grants nothing more until an operator applies the policy again.
//!
//! - A name can contain slashes, but a policy cannot have both `shop` and `shop/web`, because the first would cover the
//!   second.
//! - An application cannot be named `application`, or contain `,`, `*`, `%` or `.quorate-history`.

use quorate_tree::{Grant, Path};

/// The keys that imply paths. Each gets its own grant, named `RULE.KEY`, so that an operator can see where a path comes
/// from.
pub(super) const KEYS: [&str; 3] = ["application", "profiles", "calls"];

/// The context of the settings that all applications share.
const SHARED: &str = "application";
/// The profile that Spring reads if none is active.
const DEFAULT_PROFILE: &str = "default";
/// The top-level nodes below which all applications keep their state. An application of such a name does not own one.
const ROOTS: [&str; 9] = [
    "services",
    "services-overrides",
    "config",
    "config-status",
    "tasks-status",
    "locks",
    "jobs",
    "jobs-index",
    "zookeeper",
];
const NAME_BYTES_MAX: usize = 256;

/// Returns the grants that the keys add to `rule`.
pub(super) fn grants(
    rule: &Grant,
    application: Option<&str>,
    profiles: &[String],
    calls: &[String],
) -> Result<Vec<Grant>, String> {
    let [mut own, mut contexts, mut callees] =
        KEYS.map(|key| Grant { name: format!("{}.{key}", rule.name), who: rule.who.clone(), ..Grant::default() });
    if let Some(name) = application {
        own.write = owned_paths(name)?;
        own.read.push(format!("/config/{SHARED}"));
        add_profile(&mut own, name, DEFAULT_PROFILE);
    }
    for profile in profiles {
        check_name("profile", profile, &["/", ","])?;
        add_profile(&mut contexts, application.ok_or("`profiles` needs `application`")?, profile);
    }
    for service in calls {
        check_name("service", service, &[])?;
        callees.read.push(format!("/services/{service}"));
    }
    Ok([own, contexts, callees].into_iter().filter(|grant| !grant.read.is_empty()).collect())
}

/// The default paths of the starter and the recipes.
fn owned_paths(name: &str) -> Result<Vec<String>, String> {
    // With these, a name could stand for another application's profile, reports or history.
    check_name("application", name, &[",", "%", ".quorate-history"])?;
    let top = name.split('/').next().unwrap_or(name);
    if top == SHARED {
        return Err(format!("invalid application {name:?}: /config/{SHARED} has the settings of all applications"));
    }
    let mut paths = Vec::new();
    for root in ["services", "services-overrides", "config", "locks", "jobs"] {
        paths.push(format!("/{root}/{name}"));
    }
    for root in ["config-status", "tasks-status"] {
        paths.push(format!("/{root}/{}", name.replace('/', "%2F")));
    }
    if !ROOTS.contains(&top) {
        paths.extend([format!("/{name}"), format!("/jobs-index/{name}")]);
    }
    Ok(paths)
}

fn add_profile(grant: &mut Grant, application: &str, profile: &str) {
    grant.read.push(format!("/config/{SHARED},{profile}"));
    grant.write.push(format!("/config/{application},{profile}"));
}

fn check_name(kind: &str, name: &str, forbidden: &[&str]) -> Result<(), String> {
    let reason = if name.is_empty() || name.len() > NAME_BYTES_MAX {
        format!("expected 1 to {NAME_BYTES_MAX} bytes")
    } else if let Some(part) = forbidden.iter().chain(&["*"]).find(|part| name.contains(**part)) {
        format!("it must not contain `{part}`")
    } else if let Err(error) = Path::parse(&format!("/{name}")) {
        error.to_string()
    } else {
        return Ok(());
    };
    Err(format!("invalid {kind} {name:?}: {reason}"))
}
