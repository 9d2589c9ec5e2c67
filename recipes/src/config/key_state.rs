//! Derives from a replica's [report](super::report) what each stored value does in that replica.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::Serialize;

use super::{
    key::Key,
    report::{ReplicaReport, ReplicaState, UnboundKeys},
};
use crate::paths::join;

/// A report, indexed by key.
#[derive(Debug)]
pub struct KeyStates<'a> {
    report: &'a ReplicaReport,
    rejected: BTreeSet<Key>,
    /// The prefixes of the rejections that do not list their keys.
    rejected_prefixes: Vec<Key>,
    /// Each with the nearest key that is in use.
    unbound: BTreeMap<Key, Option<&'a str>>,
    /// These three are indexed by [scope](Key::scope).
    unread: BTreeSet<Key>,
    overridden: BTreeSet<Key>,
    overriding: BTreeMap<Key, &'a str>,
}

/// What a stored value does in a replica. A later variant needs more attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// The replica does not bind the key.
    Unused,
    /// It has read the value.
    InUse,
    /// Another context hides the value.
    Shadowed,
    /// Its report is too small for all of its keys.
    Unknown,
    /// It has read only an earlier value.
    NeedsRestart,
    /// A local source hides the value.
    Overridden,
}

/// What an operator sees for a key in a replica. An earlier variant needs more attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum KeyState {
    /// A live value that covers the key is invalid, and keeps an earlier value of the key.
    Rejected,
    /// The replica has not reported on the current revision.
    Pending,
    /// See [`Effect::Overridden`].
    Overridden,
    /// See [`Effect::NeedsRestart`].
    NeedsRestart,
    /// See [`Effect::Unknown`].
    Unknown,
    /// See [`Effect::Shadowed`].
    Shadowed,
    /// See [`Effect::Unused`].
    Unused,
    /// The replica reports nothing that keeps the value from being used.
    Applied,
}

/// The states of one stored value in the replicas that read its context.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct KeySummary<'a> {
    /// The number of replicas in each state.
    pub states: BTreeMap<KeyState, usize>,
    /// If no replica reads the key, a similar one that is in use.
    pub nearest: Option<&'a str>,
}

impl<'a> KeyStates<'a> {
    /// Indexes a report.
    pub fn new(report: &'a ReplicaReport) -> Self {
        let all = || report.unbound.iter();
        let scope = |key: &String| Key::parse(key).scope();
        let nearest = |key| all().find_map(|all| all.nearest.get(key)).map(String::as_str);
        let listed = report.rejected.iter().filter_map(|rejection| rejection.keys.as_ref());
        let unlisted = report.rejected.iter().filter(|rejection| rejection.keys.is_none());
        Self {
            report,
            rejected: listed.flatten().map(|key| Key::parse(key)).collect(),
            rejected_prefixes: unlisted.map(|rejection| Key::parse(&rejection.prefix)).collect(),
            unbound: all().flat_map(|all| &all.keys).map(|key| (Key::parse(key), nearest(key))).collect(),
            unread: all().flat_map(|all| &all.unread).map(scope).collect(),
            overridden: all().flat_map(|all| &all.overridden).map(scope).collect(),
            overriding: all().flat_map(|all| &all.overriding).map(|(key, path)| (scope(key), &**path)).collect(),
        }
    }

    fn binds(&self, key: &Key, revision: u64) -> Option<bool> {
        if self.unbound.contains_key(key) {
            return Some(false);
        }
        (self.report.unbound.as_ref()?.since < revision && revision <= self.report.revision).then_some(true)
    }

    fn effect(&self, key: &Key, is_edited: impl Fn(&String) -> bool, revision: u64) -> Option<Effect> {
        let scope = key.scope();
        let is_above_edit = |path: &&str| {
            let mut above = self.report.contexts.iter().take_while(|context| !is_edited(context));
            above.any(|context| path.starts_with(&join(context, "")))
        };
        if self.overridden.contains(&scope) {
            Some(Effect::Overridden)
        } else if self.overriding.get(&scope).is_some_and(is_above_edit) {
            Some(Effect::Shadowed)
        } else if self.unread.contains(&scope) {
            Some(Effect::NeedsRestart)
        } else if self.report.unbound.as_ref()?.truncated >= Some(revision) {
            Some(Effect::Unknown)
        } else {
            self.binds(key, revision).map(|binds| if binds { Effect::InUse } else { Effect::Unused })
        }
    }

    fn state(&self, key: &Key, context: &str) -> KeyState {
        // The value can be of any age.
        let listed = self.effect(key, |other| other == context, 0);
        let is_hidden = matches!(listed, Some(Effect::Overridden | Effect::Shadowed));
        let is_rejected =
            self.rejected.contains(key) || self.rejected_prefixes.iter().any(|prefix| key.starts_with(prefix));
        let state = match self.report.state {
            ReplicaState::Rejected if is_hidden || !is_rejected => ReplicaState::Applied,
            state => state,
        };
        let complete = self.report.unbound.as_ref().map_or(0, |unbound| unbound.complete);
        let is_complete = self.report.contexts.iter().take(complete).any(|other| other == context);
        KeyState::of(state, listed.or((!is_complete).then_some(Effect::Unknown)))
    }
}

impl KeyState {
    /// Combines the state of a replica with the effect of one or more keys.
    pub fn of(state: ReplicaState, effect: Option<Effect>) -> Self {
        match (state, effect) {
            (ReplicaState::Rejected, _) => Self::Rejected,
            (ReplicaState::Pending, _) => Self::Pending,
            (_, Some(Effect::Overridden)) => Self::Overridden,
            (_, Some(Effect::NeedsRestart)) => Self::NeedsRestart,
            (_, Some(Effect::Unknown)) => Self::Unknown,
            (_, Some(Effect::Shadowed)) => Self::Shadowed,
            (_, Some(Effect::Unused)) => Self::Unused,
            (_, Some(Effect::InUse) | None) => Self::Applied,
        }
    }
}

impl fmt::Display for KeyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rejected => "rejected",
            Self::Pending => "pending",
            Self::Overridden => "overridden",
            Self::NeedsRestart => "needs restart",
            Self::Unknown => "unknown",
            Self::Shadowed => "shadowed",
            Self::Unused => "unused",
            Self::Applied => "applied",
        })
    }
}

impl<'a> KeySummary<'a> {
    /// Summarizes the value of `key` in the context with this path.
    pub fn of(key: &str, context: &str, replicas: &[KeyStates<'a>]) -> Self {
        let key = Key::parse(key);
        let readers = || replicas.iter().filter(|replica| replica.report.contexts.iter().any(|path| path == context));
        let mut summary: Self = readers().map(|replica| replica.state(&key, context)).collect();
        if !summary.states.contains_key(&KeyState::Applied) {
            summary.nearest = readers().find_map(|replica| *replica.unbound.get(&key)?);
        }
        summary
    }

    /// Whether every replica uses the value.
    pub fn is_applied(&self) -> bool {
        self.states.keys().all(|state| *state == KeyState::Applied)
    }
}

impl FromIterator<KeyState> for KeySummary<'_> {
    fn from_iter<I: IntoIterator<Item = KeyState>>(states: I) -> Self {
        let mut summary = Self::default();
        for state in states {
            *summary.states.entry(state).or_default() += 1;
        }
        summary
    }
}

impl fmt::Display for KeySummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<_> = self.states.iter().map(|(state, count)| format!("{count} {state}")).collect();
        f.write_str(&counts.join(", "))?;
        self.nearest.map_or(Ok(()), |nearest| write!(f, "; did you mean {nearest}?"))
    }
}

/// Whether the replica binds a key that the edit with this revision has set. Returns `None` if it has not reported
/// that.
pub fn binds_key(report: &ReplicaReport, key: &str, revision: u64) -> Option<bool> {
    KeyStates::new(report).binds(&Key::parse(key), revision)
}

/// What the value of a key in one of the `edited` contexts does in a replica, once it has applied the edit with
/// this revision. Returns `None` if it has not reported that.
pub fn effect_of_key(report: &ReplicaReport, key: &str, edited: &[String], revision: u64) -> Option<Effect> {
    KeyStates::new(report).effect(&Key::parse(key), |context| edited.contains(context), revision)
}

/// Why a replica that has accepted the current revision uses another value for some key.
pub fn deviation(report: &ReplicaReport) -> Option<Effect> {
    let UnboundKeys { overridden, unread, .. } = report.unbound.as_ref()?;
    match report.state {
        ReplicaState::Applied if !overridden.is_empty() => Some(Effect::Overridden),
        ReplicaState::Applied if !unread.is_empty() => Some(Effect::NeedsRestart),
        _ => None,
    }
}
