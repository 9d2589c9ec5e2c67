//! Edits several settings in one transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use quorate::Error;

use super::{
    change::{KeyChange, Values, is_conflict},
    history::{self, Committed, Note, Touched},
    plan::{Action, Step, check, guard, plan, removed_elements},
    spelling::{Acls, Spellings, kept_acls},
    warnings::{EditWarning, Review, warnings},
};
use crate::config::{
    Config, ConfigError, HistoryWarning,
    key::Key,
    nodes::{Context, KeyIndex},
};
use crate::paths::or_exists;

/// Fits into one request with a safety margin.
const BYTES_MAX: usize = 900 * 1024;
/// How often a transaction is planned again because of concurrent changes.
const ROUNDS_MAX: usize = 8;

impl Config {
    /// Starts an edit of the application's settings.
    pub fn edit(&self) -> Edit {
        Edit::new(self.clone())
    }
}

/// An atomic change to the settings. Created by [`Config::edit`].
///
/// An edit is based on the settings that this [`Config`] has seen. It fails with [`ConfigError::Conflict`] if another
/// client has changed one of its keys since then. To state the base yourself, use [`Edit::expect`].
/// An edit of [local settings](Config::local) fails with [`ConfigError::Local`].
#[must_use = "an edit has no effect until it is committed"]
pub struct Edit {
    config: Config,
    /// The nodes when the edit was created.
    base: Arc<[Context]>,
    own: ContextEdit,
    /// Added by [`Edit::and`].
    others: Vec<ContextEdit>,
    note: Note,
}

/// The part of an edit that concerns one context.
#[derive(Default)]
struct ContextEdit {
    profile: Option<String>,
    shared: bool,
    changes: Values,
    spellings: Spellings,
    expected: Values,
    replace_lists: bool,
    remove_others: bool,
}

// Values may be secret.
impl fmt::Debug for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<_> = self.parts().flat_map(|part| part.changes.values()).map(|(key, _)| key).collect();
        f.debug_struct("Edit").field("config", &self.config).field("keys", &keys).finish_non_exhaustive()
    }
}

impl Edit {
    fn new(config: Config) -> Self {
        Self { base: config.nodes(), config, own: ContextEdit::default(), others: Vec::new(), note: Note::default() }
    }

    /// Changes the settings of one active profile instead of those without a profile.
    pub fn profile(mut self, profile: impl Into<String>) -> Self {
        self.own.profile = Some(profile.into());
        self
    }

    /// Changes the settings shared by all applications instead of this application's.
    pub fn shared(mut self) -> Self {
        self.own.shared = true;
        self
    }

    /// Sets a key, and overrides earlier calls for it. If the key is already set, its node is kept, even if its name is
    /// spelled differently. To change the spelling, first [remove](Edit::remove) the old one in the same edit.
    ///
    /// The edit fails with [`ConfigError::Collision`] if the stored spelling, or that of an earlier call, has another
    /// meaning, as `codes.-1` has for `codes.1`.
    ///
    /// A key is invalid if it has a slash, an empty part, surrounding spaces, a control character or an emoji, because
    /// it could not be a node name, or readers would not find it.
    pub fn set(mut self, key: impl Into<String>, value: impl ToString) -> Self {
        self.own.spellings.insert(&mut self.own.changes, key.into(), Some(value.to_string()), true);
        self
    }

    /// Removes a key or, if it has no value of its own, the list with that name. Does nothing if neither is set.
    /// A key that an ACL hides from the client counts as not set, and is not removed.
    pub fn remove(mut self, key: impl Into<String>) -> Self {
        self.own.spellings.insert(&mut self.own.changes, key.into(), None, true);
        self
    }

    /// Sets the keys that have a value and removes the others, for changes that a user has requested together. Unlike
    /// with [`Edit::set`], the edit fails with [`ConfigError::Collision`] if two spellings of a key get different values.
    pub fn change_all<K: Into<String>, V: ToString>(
        mut self,
        changes: impl IntoIterator<Item = (K, Option<V>)>,
    ) -> Self {
        for (key, value) in changes {
            self.own.spellings.insert(&mut self.own.changes, key.into(), value.map(|value| value.to_string()), false);
        }
        self
    }

    /// Sets several keys, like a layer with higher precedence: a list replaces the stored list as a whole, and so do
    /// the lists of later calls.
    pub fn overlay<K: Into<String>, V: ToString>(mut self, settings: impl IntoIterator<Item = (K, V)>) -> Self {
        let mut layer = Values::new();
        for (key, value) in settings {
            self.own.spellings.insert(&mut layer, key.into(), Some(value.to_string()), false);
        }
        let scopes: BTreeSet<_> = layer.keys().map(Key::scope).collect();
        self.own.changes.retain(|key, _| !scopes.contains(&key.scope()));
        self.own.changes.extend(layer);
        self.own.replace_lists = true;
        self
    }

    /// Removes all keys of the context that this edit does not set, and gives the rest this edit's spelling.
    pub fn remove_others(mut self) -> Self {
        self.own.remove_others = true;
        self
    }

    /// Requires that the edited context stores this value for a key, or with `None`, that it does not set the key.
    /// Placeholders are not resolved for the comparison.
    ///
    /// An edit with expected values is checked against the ensemble's current state instead of the settings that this
    /// [`Config`] has seen, and fails with [`ConfigError::Mismatch`]. It overwrites keys that have no expected value.
    pub fn expect(mut self, key: impl Into<String>, value: Option<&str>) -> Self {
        let key = key.into();
        self.own.expected.insert(Key::parse(&key), (key, value.map(str::to_owned)));
        self
    }

    /// Sets the message that the [history](crate::config::History) shows for this edit. It may have up to 1,024 bytes.
    pub fn message(mut self, message: impl Into<String>) -> Self {
        self.note.message = Some(message.into());
        self
    }

    /// Adds an edit of another context of the same [`Config`] to this transaction.
    pub fn and(mut self, other: Self) -> Self {
        self.note.message = self.note.message.or(other.note.message);
        self.others.push(other.own);
        self.others.extend(other.others);
        self
    }

    /// Returns the keys that the edit would change in the settings that it is based on.
    ///
    /// # Errors
    /// Returns an error if a profile is not active, a key is invalid or defined twice, or the edit is too large.
    pub fn preview(&self) -> Result<Vec<KeyChange>, ConfigError> {
        let parts = self.resolve(&self.base)?;
        steps(&parts)?;
        self.note.check()?;
        Ok(key_changes(&parts))
    }

    /// Returns the reasons why changes may not have their intended effect, such as a removed key that is not set, or a
    /// value that an active profile overrides. They do not prevent a commit. These cases also cause a warning:
    ///
    /// - A list has a gap, so binding it may fail, or it also has a single value, which hides its elements.
    /// - A list has both `hosts[0]` and `hosts.0`, of which only the first is read.
    /// - The profile is `default`. Without an active profile, only applications with `spring.config.import` or
    ///   `Precedence::ConfigImport` read it.
    /// - The key is below `spring.profiles` or `spring.config.import`. In a context, these keys do not change which
    ///   contexts or files are read, so set them in the application.
    ///
    /// # Errors
    /// Returns an error if a profile is not active, or if keys collide.
    pub fn warnings(&self) -> Result<Vec<EditWarning>, ConfigError> {
        let resolved = self.resolve(&self.base)?;
        let reviews =
            resolved.iter().zip(self.parts()).map(|(Resolved { context, index, changes, renamed, .. }, part)| Review {
                context,
                profile: part.profile.as_deref(),
                index,
                changes,
                renamed,
            });
        Ok(warnings(&reviews.collect::<Vec<_>>(), &self.base))
    }

    /// Makes all changes in one transaction and returns the new revision. By then, this [`Config`] and its live values
    /// show the changes. The transaction also records the edit in the [history](crate::config::History). If that is not
    /// possible, the edit succeeds and logs a warning.
    ///
    /// # Errors
    /// Returns an error if another client has changed a key, a key is invalid or defined twice, the edit is too large,
    /// or the request fails. Nothing was changed, unless [`ConfigError::is_unknown_outcome`] is true.
    ///
    /// # Cancel safety
    /// Not cancel-safe: if the future is dropped after its first poll, the edit may or may not take effect, but only as
    /// a whole.
    pub async fn commit(self) -> Result<u64, ConfigError> {
        let Committed { revision, warning, .. } = self.apply().await?;
        if let Some(warning) = warning {
            tracing::warn!(revision, %warning, "an edit of settings was not fully recorded");
        }
        Ok(revision)
    }

    /// Like [`Edit::commit`], but also returns the changes, and returns the warning instead of logging it.
    ///
    /// # Errors
    /// The same as for [`Edit::commit`].
    ///
    /// # Cancel safety
    /// The same as for [`Edit::commit`].
    pub async fn apply(self) -> Result<Committed, ConfigError> {
        let result = self.attempt().await;
        if matches!(result, Err(ConfigError::Conflict { .. } | ConfigError::Mismatch { .. }))
            && let (Some(client), Ok(parts)) = (self.config.client(), self.resolve(&self.base))
        {
            let mut keys = Vec::new();
            for Resolved { context, changes, .. } in &parts {
                keys.extend(changes.values().map(|(key, _)| (&*context.path, key.clone())));
            }
            history::audit_conflict(client, keys).await;
        }
        result
    }

    async fn attempt(&self) -> Result<Committed, ConfigError> {
        self.note.check()?;
        let has_expectations = self.parts().any(|part| !part.expected.is_empty());
        let mut round = 0;
        loop {
            round += 1;
            let base = if has_expectations { self.current().await? } else { self.base.clone() };
            let parts = self.resolve(&base)?;
            let steps = steps(&parts)?;
            let is_read_only = steps.iter().all(|step| matches!(step.action, Action::Check { .. }));
            if has_expectations {
                check_expectations(&parts)?;
            } else {
                self.check_unwritten(&parts, is_read_only).await?;
            }
            if is_read_only {
                return Ok(Committed { revision: self.config.revision(), changes: Vec::new(), warning: None });
            }
            let acls = self.acls(&parts).await?;
            let touched = touched(&parts, &steps, &acls);
            let steps: Vec<_> = parts.iter().flat_map(Resolved::guards).chain(steps).collect();
            let index = match self.send(&parts, &steps, touched, &acls).await {
                Ok((revision, warning)) => {
                    // The edit is committed, even if reading it back fails.
                    let _ = self.config.refresh().await;
                    return Ok(Committed { revision, changes: key_changes(&parts), warning });
                }
                Err(Error::Txn { index, source }) if is_conflict(&source) => {
                    // A context that was created for this edit can vanish again before it has a child.
                    let has_vanished =
                        matches!((&*source, &steps[index].action), (Error::NoNode { .. }, Action::Create(_)));
                    if (has_expectations || has_vanished) && round < ROUNDS_MAX {
                        continue;
                    }
                    index
                }
                Err(error) => return Err(error.into()),
            };
            // The next edit starts from the current settings.
            let _ = self.config.refresh().await;
            return Err(ConfigError::Conflict { key: steps[index].key.clone() });
        }
    }

    fn parts(&self) -> impl Iterator<Item = &ContextEdit> {
        std::iter::once(&self.own).chain(&self.others)
    }

    async fn current(&self) -> Result<Arc<[Context]>, ConfigError> {
        self.config.refresh().await?;
        Ok(self.config.nodes())
    }

    fn resolve<'a>(&'a self, nodes: &'a [Context]) -> Result<Vec<Resolved<'a>>, ConfigError> {
        self.config.client().ok_or(ConfigError::Local)?;
        let contexts = &self.config.inner.contexts;
        let resolve = |part: &'a ContextEdit| {
            let name = if part.shared { &contexts.default_context } else { &contexts.application };
            let path = contexts.path(name, part.profile.as_deref());
            let context = nodes.iter().find(|context| context.path == path);
            let context =
                context.ok_or_else(|| ConfigError::Profile { profile: part.profile.clone().unwrap_or_default() })?;
            Resolved::new(context, part)
        };
        self.parts().map(resolve).collect()
    }

    /// Verifies the keys that no transaction checks: removed keys that were absent, or all keys if nothing is written.
    async fn check_unwritten(&self, parts: &[Resolved<'_>], is_read_only: bool) -> Result<(), ConfigError> {
        let mut unwritten = Vec::new();
        for (at, part) in parts.iter().enumerate() {
            for (key, (written, value)) in &part.changes {
                if is_read_only || (value.is_none() && part.stored(key).is_none()) {
                    unwritten.push((at, key, written));
                }
            }
        }
        if unwritten.is_empty() {
            return Ok(());
        }
        let current = self.current().await?;
        let current = self.resolve(&current)?;
        match unwritten.into_iter().find(|(at, key, _)| parts[*at].stored(key) != current[*at].stored(key)) {
            Some((.., written)) => Err(ConfigError::Conflict { key: written.clone() }),
            None => Ok(()),
        }
    }

    async fn acls(&self, parts: &[Resolved<'_>]) -> Result<Acls, ConfigError> {
        let client = self.config.client().ok_or(ConfigError::Local)?;
        let mut acls = Acls::new();
        for Resolved { context, index, changes, renamed, .. } in parts {
            acls.extend(kept_acls(client, context, index, changes, renamed).await?);
        }
        Ok(acls)
    }

    async fn send(
        &self,
        parts: &[Resolved<'_>],
        steps: &[Step],
        touched: Vec<Touched>,
        acls: &Acls,
    ) -> quorate::Result<(u64, Option<HistoryWarning>)> {
        let client = self.config.client().expect("an edit of local settings does not resolve");
        for Resolved { context, .. } in parts {
            if context.nodes.is_empty() && steps.iter().any(|step| context.key_of(&step.path).is_some()) {
                or_exists(client.create(&context.path).parents().await)?;
            }
        }
        let ops: Vec<_> = steps.iter().map(|step| step.op(acls)).collect();
        history::commit(client, &ops, touched, &self.note).await
    }
}

/// The edit of a context, together with the context's nodes.
struct Resolved<'a> {
    context: &'a Context,
    index: KeyIndex<'a>,
    /// Including the removals that follow from the nodes.
    changes: Values,
    /// The keys whose nodes are replaced to change their spelling.
    renamed: BTreeSet<Key>,
    expected: &'a Values,
}

impl<'a> Resolved<'a> {
    fn new(context: &'a Context, edit: &'a ContextEdit) -> Result<Self, ConfigError> {
        let index = context.index();
        let renamed = edit.spellings.renamed(context, &index, &edit.changes, edit.remove_others)?;
        let mut changes = removed_elements(context, &index, &edit.changes);
        changes.extend(edit.changes.clone());
        let scopes: BTreeSet<_> = changes.keys().filter(|_| edit.replace_lists).map(Key::scope).collect();
        let indexed: BTreeSet<_> = changes.keys().filter(|_| edit.replace_lists).filter_map(Key::list).collect();
        for (key, nodes) in &index {
            // A list can also be stored as the child nodes `hosts/0` and `hosts/1`.
            let lists = key.prefixes().zip(&key.parts).filter(|(_, part)| part.index().is_some());
            let is_replaced = || lists.map(|(list, _)| list).any(|list| indexed.contains(&list));
            if (edit.remove_others || scopes.contains(&key.scope()) || is_replaced())
                && let Some((written, _)) = context.setting(nodes)
            {
                changes.entry(key.clone()).or_insert((written, None));
            }
        }
        Ok(Self { context, index, changes, renamed, expected: &edit.expected })
    }

    fn stored(&self, key: &Key) -> Option<String> {
        self.context.setting(self.index.get(key)?).map(|(_, value)| value)
    }

    /// Makes the transaction check the expected values of keys that it does not otherwise touch.
    fn guards(&self) -> Vec<Step> {
        let is_touched = |key, expected: &Option<String>| {
            self.changes.get(key).is_some_and(|(_, value)| value.is_some() || expected.is_some())
        };
        let untouched = self.expected.iter().filter(|(key, (_, expected))| !is_touched(*key, expected));
        untouched.flat_map(|(key, (written, _))| guard(self.context, &self.index, key, written)).collect()
    }
}

fn steps(parts: &[Resolved<'_>]) -> Result<Vec<Step>, ConfigError> {
    let mut steps = Vec::new();
    for part in parts {
        part.expected.values().try_for_each(|(written, _)| check(written))?;
        steps.extend(plan(part.context, &part.index, &part.changes, &part.renamed)?);
    }
    match steps.iter().map(Step::bytes).sum() {
        bytes if bytes > BYTES_MAX => Err(ConfigError::TooLarge { bytes, bytes_max: BYTES_MAX }),
        _ => Ok(steps),
    }
}

fn key_changes(parts: &[Resolved<'_>]) -> Vec<KeyChange> {
    let mut changes = Vec::new();
    for part in parts {
        for (key, (written, after)) in &part.changes {
            let context = part.context.path.clone();
            let before = part.stored(key);
            let mut change = KeyChange { context, key: written.clone(), before, after: after.clone() };
            if let Some((old, _)) = part.renamed.get(key).and_then(|key| part.context.setting(&part.index[key])) {
                changes.push(KeyChange { key: old, after: None, ..change.clone() });
                change.before = None;
            }
            changes.push(change);
        }
    }
    changes.retain(|change| change.before != change.after);
    changes
}

/// The nodes that the steps write. A node that is emptied and then deleted appears once.
fn touched(parts: &[Resolved<'_>], steps: &[Step], acls: &Acls) -> Vec<Touched> {
    let written = steps.iter().filter_map(|step| match &step.action {
        Action::Create(value) | Action::Set { value, .. } => Some((&*step.path, Some(value))),
        Action::Delete { .. } => Some((&*step.path, None)),
        Action::Check { .. } => None,
    });
    let touch = |(path, after): (&str, Option<&String>)| {
        let context = parts.iter().map(|part| part.context).find(|context| context.key_of(path).is_some())?;
        let before = context.nodes.get(path).cloned();
        let after = after.cloned().map(Into::into);
        Some(Touched {
            context: context.path.clone(),
            path: path.to_owned(),
            before,
            after,
            acl: acls.get(path).cloned(),
        })
    };
    let mut last = BTreeMap::new();
    last.extend(written);
    last.into_iter().filter_map(touch).collect()
}

fn check_expectations(parts: &[Resolved<'_>]) -> Result<(), ConfigError> {
    let mut current = Vec::new();
    let mut mismatch = None;
    for part in parts {
        for (key, (written, expected)) in part.expected {
            let stored = part.stored(key);
            mismatch = mismatch.or((stored != *expected).then_some(written));
            current.push((written.clone(), stored));
        }
    }
    mismatch.map_or(Ok(()), |key| Err(ConfigError::Mismatch { key: key.clone(), current }))
}
