//! Selects the active profiles, as Spring Boot does.

use std::collections::BTreeMap;

use quorate_recipes::Config;

use super::value::read;
use crate::Result;

pub(super) struct Profiles {
    pub(super) active: Vec<String>,
    /// The active profiles or, if there are none, the default ones.
    pub(super) accepted: Vec<String>,
}

impl Profiles {
    /// `config` has the settings that do not depend on a profile.
    pub(super) fn select(config: &Config, mut included: Vec<String>) -> Result<Self> {
        let groups = config.bind("spring.profiles.group")?;
        included.extend(read::<Vec<String>>(config, "spring.profiles.active")?.unwrap_or_default());
        let active = expand(included, &groups);
        let default = read(config, "spring.profiles.default")?.unwrap_or_else(|| vec!["default".to_owned()]);
        let accepted = if active.is_empty() { expand(default, &groups) } else { active.clone() };
        Ok(Self { active, accepted })
    }
}

/// Lists each profile once, followed by the members of its group.
fn expand(mut stack: Vec<String>, groups: &BTreeMap<String, Vec<String>>) -> Vec<String> {
    let mut expanded = Vec::new();
    stack.reverse();
    while let Some(profile) = stack.pop() {
        if !profile.is_empty() && !expanded.contains(&profile) {
            stack.extend(groups.get(&profile).into_iter().flatten().rev().cloned());
            expanded.push(profile);
        }
    }
    expanded
}
