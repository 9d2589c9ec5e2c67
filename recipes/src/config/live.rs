//! Typed values that are updated when the settings change.

use std::{
    any::type_name,
    fmt,
    future::{IntoFuture, Ready, ready},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use arc_swap::ArcSwap;
use futures_core::Stream;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use quorate::metrics::Metrics;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::{
    Config, ConfigError, ConfigSnapshot,
    report::Rejection,
    updater::{Subscriber, Subscribers},
};

/// The result of a validation check: `bool` or `Result<(), E>`.
pub trait Validation {
    /// Returns `Ok`, or a description of what is invalid.
    fn into_result(self) -> Result<(), String>;

    /// Whether the description is fixed text, which cannot contain a secret.
    #[doc(hidden)]
    fn is_fixed_text(&self) -> bool {
        false
    }
}

impl Validation for bool {
    fn into_result(self) -> Result<(), String> {
        if self { Ok(()) } else { Err("the validation check returned false; set values that the check accepts".into()) }
    }

    fn is_fixed_text(&self) -> bool {
        true
    }
}

impl<E: fmt::Display> Validation for Result<(), E> {
    fn into_result(self) -> Result<(), String> {
        self.map_err(|error| error.to_string())
    }

    fn is_fixed_text(&self) -> bool {
        // The result of a check cannot borrow from the settings. `TypeId` would require `E: 'static`.
        type_name::<E>() == type_name::<&str>()
    }
}

type Check<T> = Box<dyn Fn(&T) -> Result<(), Failure> + Send + Sync>;

struct Failure {
    message: String,
    is_fixed_text: bool,
}

impl Config {
    /// Binds the settings below `prefix` and keeps the value up to date. The current settings must be valid.
    pub fn live<T: DeserializeOwned + Send + Sync + 'static>(&self, prefix: &str) -> LiveBuilder<T> {
        LiveBuilder::new(self.clone(), prefix)
    }
}

/// Configures a [`Live`] value. Created by [`Config::live`]; await it to bind the value.
#[must_use = "await the builder to bind the value"]
pub struct LiveBuilder<T> {
    config: Config,
    prefix: String,
    checks: Vec<Check<T>>,
    is_used: bool,
}

impl<T> fmt::Debug for LiveBuilder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveBuilder").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl<T> LiveBuilder<T> {
    fn new(config: Config, prefix: &str) -> Self {
        Self { config, prefix: prefix.to_owned(), checks: Vec::new(), is_used: true }
    }

    /// Accepts only values for which `check` returns true or `Ok`. The error of a `Result<(), E>` is reported. `check`
    /// runs in the configuration's task and should be fast. If it panics, the value is rejected.
    ///
    /// If a setting under the prefix comes from the environment, a file or the defaults, even through a placeholder, the
    /// error could quote a secret. It is then reported only if it is a `&'static str`.
    pub fn validate<V: Validation>(mut self, check: impl Fn(&T) -> V + Send + Sync + 'static) -> Self {
        self.checks.push(Box::new(move |value| {
            let result = check(value);
            let is_fixed_text = result.is_fixed_text();
            result.into_result().map_err(|message| Failure { message, is_fixed_text })
        }));
        self
    }
}

/// Only validates changes for the next start, so that the replica's report does not count them as in use.
pub fn for_next_start<T>(mut builder: LiveBuilder<T>) -> LiveBuilder<T> {
    builder.is_used = false;
    builder
}

impl<T: DeserializeOwned + Send + Sync + 'static> IntoFuture for LiveBuilder<T> {
    type Output = Result<Live<T>, ConfigError>;
    type IntoFuture = Ready<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let LiveBuilder { config, prefix, checks, is_used } = self;
        let rules = Rules { prefix, checks, is_used };
        ready(Live::start(config, rules))
    }
}

/// How a value is bound and validated.
struct Rules<T> {
    prefix: String,
    checks: Vec<Check<T>>,
    is_used: bool,
}

impl<T: DeserializeOwned> Rules<T> {
    fn value(&self, snapshot: &ConfigSnapshot) -> Result<T, ConfigError> {
        let snapshot = ConfigSnapshot { usage: snapshot.usage.clone().filter(|_| self.is_used), ..snapshot.clone() };
        let made = catch_unwind(AssertUnwindSafe(|| {
            let value: T = snapshot.bind(&self.prefix)?;
            for check in &self.checks {
                check(&value).map_err(|Failure { message, is_fixed_text }| {
                    let prefix = snapshot.locate(&self.prefix);
                    let snapshot = snapshot.with_variables_at(&self.prefix);
                    self.invalid(if is_fixed_text { message } else { snapshot.screen(&prefix, message) })
                })?;
            }
            Ok(value)
        }));
        made.unwrap_or_else(|_| {
            Err(self.invalid("deserialization or a validation check panicked; make it return an error instead".into()))
        })
    }

    fn invalid(&self, message: String) -> ConfigError {
        ConfigError::Invalid { prefix: self.prefix.clone(), message }
    }
}

/// The effect of a settings change on a [`Live`] value.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ConfigEvent<T> {
    /// There is a new value.
    Changed {
        /// The new value.
        value: Arc<T>,
        /// The revision of the settings that contains the value.
        revision: u64,
    },
    /// The new settings are invalid. The last valid value is kept.
    Rejected {
        /// Why the value is invalid.
        error: ConfigError,
        /// The revision of the settings that was rejected.
        revision: u64,
    },
}

/// A typed value that is updated when the settings change. [`Live::load`] returns the latest valid value without
/// blocking. Clones share the value.
pub struct Live<T> {
    shared: Arc<Shared<T>>,
    config: Config,
}

impl<T> Clone for Live<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), config: self.config.clone() }
    }
}

impl<T> fmt::Debug for Live<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Live")
            .field("prefix", &self.shared.rules.prefix)
            .field("revision", &self.revision())
            .finish_non_exhaustive()
    }
}

struct Shared<T> {
    rules: Rules<T>,
    metrics: Metrics,
    newest: ArcSwap<T>,
    /// Dropping the sender closes the streams.
    state: Mutex<Option<watch::Sender<State<T>>>>,
    states: watch::Receiver<State<T>>,
    /// The last snapshot that was processed, valid or not.
    seen: Mutex<ConfigSnapshot>,
    subscribers: Arc<Subscribers>,
}

impl<T> Drop for Shared<T> {
    fn drop(&mut self) {
        self.subscribers.touch();
    }
}

struct State<T> {
    value: Arc<T>,
    revision: u64,
    rejected: Option<Arc<Rejected>>,
    /// The numbers of accepted and of rejected values.
    counts: (u64, u64),
}

/// Invalid settings that are newer than the value.
struct Rejected {
    error: ConfigError,
    report: Rejection,
    /// The last settings that were valid.
    valid: ConfigSnapshot,
}

impl<T> Clone for State<T> {
    fn clone(&self) -> Self {
        Self {
            value: self.value.clone(),
            revision: self.revision,
            rejected: self.rejected.clone(),
            counts: self.counts,
        }
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Subscriber for Shared<T> {
    fn update(&self, snapshot: &ConfigSnapshot) {
        let mut seen = self.seen.lock();
        if snapshot.history.sequence < seen.history.sequence {
            return;
        }
        let before = std::mem::replace(&mut *seen, snapshot.clone());
        if !snapshot.differs_at(&self.rules.prefix, &before) {
            return;
        }
        let made = self.rules.value(snapshot);
        let state = self.state.lock();
        let Some(state) = &*state else { return };
        match made {
            Ok(value) => {
                let value = Arc::new(value);
                let (values, rejections) = state.borrow().counts;
                let counts = (values + 1, rejections);
                let mut next = State { value, revision: snapshot.revision(), rejected: None, counts };
                state.send_modify(|state| {
                    // Under the channel's lock, so that a caller that has loaded the value also sees its revision.
                    self.newest.store(next.value.clone());
                    std::mem::swap(state, &mut next);
                });
            }
            Err(error) => {
                let revision = snapshot.revision();
                tracing::warn!(%error, revision, "rejected new settings; keeping the last valid value until they are corrected");
                self.metrics.count("quorate.config.rejected", &[]);
                let current = state.borrow().clone();
                let valid = current.rejected.map_or(before, |earlier| earlier.valid.clone());
                let report = Rejection::new(&self.rules.prefix, snapshot.since(&valid), current.revision, &error);
                state.send_modify(|state| {
                    state.rejected = Some(Arc::new(Rejected { error, report, valid }));
                    state.counts.1 += 1;
                });
            }
        }
    }

    fn rejection(&self) -> Option<Rejection> {
        self.states.borrow().rejected.as_ref().map(|rejected| rejected.report.clone())
    }

    fn close(&self) {
        *self.state.lock() = None;
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Live<T> {
    fn start(config: Config, rules: Rules<T>) -> Result<Self, ConfigError> {
        let snapshot = config.snapshot();
        let value = Arc::new(rules.value(&snapshot)?);
        let revision = snapshot.revision();
        let (state, states) = watch::channel(State { value: value.clone(), revision, rejected: None, counts: (0, 0) });
        let shared = Arc::new(Shared {
            rules,
            metrics: config.client().map(|client| client.metrics().clone()).unwrap_or_default(),
            newest: ArcSwap::new(value),
            state: Mutex::new(Some(state)),
            states,
            seen: Mutex::new(ConfigSnapshot::clone(&snapshot)),
            subscribers: config.inner.subscribers.clone(),
        });
        config.subscribe(shared.clone());
        Ok(Self { shared, config })
    }
}

impl<T> Live<T> {
    /// The latest valid value.
    pub fn load(&self) -> Arc<T> {
        self.shared.newest.load_full()
    }

    /// The revision of the settings that the value comes from.
    pub fn revision(&self) -> u64 {
        self.shared.states.borrow().revision
    }

    /// Why the current settings were rejected, or `None` if they are valid.
    pub fn rejected(&self) -> Option<ConfigError> {
        self.shared.states.borrow().rejected.as_ref().map(|rejected| rejected.error.clone())
    }

    /// The configuration that the value comes from.
    pub fn config(&self) -> &Config {
        &self.config
    }
}

impl<T: Send + Sync + 'static> Live<T> {
    /// Returns a stream of accepted and rejected changes. A slow consumer receives the latest value, and the latest
    /// rejection if no valid value followed it. The stream finishes when the client is closed.
    pub fn events(&self) -> impl Stream<Item = ConfigEvent<T>> + Send + Unpin + use<T> {
        struct Events<T> {
            live: Live<T>,
            states: watch::Receiver<State<T>>,
            counts: (u64, u64),
            pending: Option<ConfigEvent<T>>,
        }
        let mut states = self.shared.states.clone();
        let counts = states.borrow_and_update().counts;
        let events = Events { live: self.clone(), states, counts, pending: None };
        let events = stream::unfold(events, move |mut events| async move {
            loop {
                if let Some(event) = events.pending.take() {
                    return Some((event, events));
                }
                events.states.changed().await.ok()?;
                let state = events.states.borrow_and_update().clone();
                let counts = std::mem::replace(&mut events.counts, state.counts);
                let rejected = state.rejected.filter(|_| state.counts.1 != counts.1);
                let rejected = rejected.map(|rejected| ConfigEvent::Rejected {
                    error: rejected.error.clone(),
                    revision: rejected.report.revision,
                });
                if state.counts.0 != counts.0 {
                    events.pending = rejected;
                    let changed = ConfigEvent::Changed { value: state.value, revision: state.revision };
                    return Some((changed, events));
                }
                events.pending = rejected;
                // The stream keeps the value and its background task alive.
                let _ = &events.live;
            }
        });
        Box::pin(events.fuse())
    }

    /// Returns a stream of the current value, and then of each new valid one. A slow consumer skips to the latest. The
    /// stream finishes when the client is closed. See the [module documentation](super) for an example.
    pub fn watch(&self) -> impl Stream<Item = Arc<T>> + Send + Unpin + use<T> {
        // In this order, a concurrent change can be repeated, but not missed.
        let changes = self.changes();
        stream::iter([self.load()]).chain(changes)
    }

    /// Like [`Live::watch`], but without the current value. It therefore misses a change since an earlier [`Live::load`].
    pub fn changes(&self) -> impl Stream<Item = Arc<T>> + Send + Unpin + use<T> {
        self.events().filter_map(|event| {
            std::future::ready(match event {
                ConfigEvent::Changed { value, .. } => Some(value),
                ConfigEvent::Rejected { .. } => None,
            })
        })
    }
}
