//! A caller's change to the definition of an instance.

use std::sync::Arc;

use super::{definition::Spec, record::Record};
use crate::{
    ApiError,
    checks::{CheckDefinition, Trust},
};

pub(super) enum Change {
    /// Replaces the definition.
    Replace(Arc<Spec>),
    /// Replaces the definition, but keeps the checks in Consul's format that it omits.
    Merge(Arc<Spec>),
    /// Replaces the definition, but counts only the checks that are new as sent.
    Repeat(Arc<Spec>),
    /// Adds a check, or replaces the one with its id.
    AddCheck(Box<CheckDefinition>),
    RemoveCheck(String),
}

impl Change {
    /// Returns the new definition, and the indexes of the checks that the caller has just sent.
    pub(super) fn apply(self, earlier: Option<&Record>, trust: Trust) -> Result<(Arc<Spec>, Vec<usize>), ApiError> {
        let current = || {
            let gone = || ApiError::not_found("it is no longer registered; register it again").without_operation();
            earlier.map(|earlier| earlier.spec.definition.clone()).ok_or_else(gone)
        };
        let (mut definition, sent) = match self {
            Self::Replace(spec) => return Ok((spec.clone(), (0..spec.checks.len()).collect())),
            Self::Repeat(spec) => {
                let known = earlier.map_or(&[][..], |earlier| &earlier.spec.checks);
                let new = (0..spec.checks.len()).filter(|index| !known.contains(&spec.checks[*index])).collect();
                return Ok((spec, new));
            }
            Self::Merge(spec) => {
                // The checks of a caller elsewhere have targets that this one may not probe.
                let earlier = earlier.filter(|earlier| earlier.origin.trust() == trust);
                let kept = earlier.iter().flat_map(|earlier| &earlier.spec.definition.checks);
                let mut definition = spec.definition.clone();
                let kept = kept.filter(|check| check.consul.is_some()).cloned().collect();
                let sent = std::mem::replace(&mut definition.checks, kept);
                (definition, sent)
            }
            Self::AddCheck(check) => (current()?, vec![*check]),
            Self::RemoveCheck(id) => {
                let mut definition = current()?;
                definition.checks.retain(|check| check.id.as_ref() != Some(&id));
                (definition, Vec::new())
            }
        };
        let sent = sent.into_iter().map(|check| definition.set_check(check)).collect();
        Ok((Arc::new(definition.validate(trust)?), sent))
    }
}
