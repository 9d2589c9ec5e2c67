//! Cached views of the local replica, and blocking reads of them.
//!
//! A view belongs to one identity, and all requests of that identity share it. It has one task, which publishes a
//! [`Snapshot`] whenever its value changes. Every change of the access policy or of an ACL discards all views, because
//! it can change which subtrees they cover.
//!
//! A view is charged before it loads and after each change. One that does not fit fails its readers and is dropped.

use std::{
    any::{Any, TypeId},
    collections::HashMap,
    hash::{BuildHasher as _, Hash, RandomState},
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quorate::Client;
use quorate_recipes::discovery::Freshness;
use quorate_sidecar::internal::gateway::{Host, Principal};
use serde::Serialize;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    background,
    buffers::{Buffers, Charge},
    changes::ChangeLog,
    error::ApiError,
    inputs::{Inputs, check_view_size},
    limits::Limits,
    pool::{IDLE_MAX, Pool, Pooled, Purpose, REQUEST_TIMEOUT},
    waiters::{Wait, Waiters},
};

/// The estimated size of an empty view, with its tasks and its first watch.
const VIEW_BYTES: usize = 16 << 10;
/// The estimated size of each further subtree that a view watches.
const ROOT_BYTES: usize = 5 << 10;
/// The number of different responses that are kept per snapshot.
const VARIANTS_MAX: usize = 16;
const WAIT_DEFAULT: Duration = Duration::from_secs(60);
const WAIT_MAX: Duration = Duration::from_secs(10 * 60);
/// How often a read opens a view that is discarded before it has a value.
const OPENINGS_MAX: u32 = 3;
/// Further refreshes of a view wait for space in its queue.
const REFRESHES_MAX: usize = 256;
/// The sequence numbers that each zxid provides, because one write can change many views.
const SEQUENCES_PER_ZXID: u64 = 1 << 10;

/// Data that can be watched through a client and cached as a view.
pub trait Source: Sized + Send + 'static {
    /// What the view holds.
    type Value: PartialEq + Send + Sync + 'static;

    /// Whether the view loads the sessions or ephemeral nodes of the whole tree.
    const READS_EPHEMERALS: bool = false;

    /// The purpose of the view's client, if that must be able to write.
    const PURPOSE: Option<Purpose> = None;

    /// Returns the paths of the subtrees that the view loads.
    fn roots(key: &str) -> Vec<String>;

    /// Names the data of `key` in an error, after "cannot read".
    fn describe(key: &str) -> String;

    /// Starts watching the data that `key` names. It must limit its own time, so that it can fail with its last error. A
    /// recipe's view does that with the client's retry policy.
    fn open(client: &Client, key: &str) -> impl Future<Output = Result<Self, ApiError>> + Send;

    /// Returns the zxid-based revision, or 0 if there is none, and the current value.
    fn read(&mut self) -> (u64, Self::Value);

    /// Returns the keys of the items that differ between two values, or `None` if readers need the whole list.
    fn changed_keys<'a>(_old: &'a Self::Value, _new: &'a Self::Value) -> Option<Vec<&'a str>> {
        None
    }

    /// Adds what takes further requests to a value. Its memory is charged first, because requests can be slow.
    fn complete(&mut self, _value: &mut Self::Value) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Resolves when the value may have changed since [`Source::read`] returned `revision`. An error discards the view.
    /// A source that loads everything again checks `inputs` first.
    fn changed(&mut self, revision: u64, inputs: &Inputs) -> impl Future<Output = Result<(), ApiError>> + Send;

    /// Catches up with the local replica for `Views::refresh`, which cancels [`Source::changed`]. Only the sources that
    /// are refreshed implement it.
    fn refresh(&mut self) -> impl Future<Output = Result<(), ApiError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Whether the view that published `value` is stale now, although the sidecar may be ready.
    fn freshness(_value: &Self::Value) -> Freshness {
        Freshness::Fresh
    }

    /// Estimates the memory of a view that holds `value`.
    fn bytes(value: &Self::Value) -> usize;
}

/// The condition of a blocking read.
#[derive(Clone, Copy, Debug)]
pub struct Blocking {
    known: Option<Known>,
    wait: Duration,
    has_permit: bool,
}

/// The state that a reader already has.
#[derive(Clone, Copy, Debug)]
enum Known {
    Index(u64),
    Sequence(u64),
}

impl Blocking {
    /// Returns the current value without waiting.
    pub const NONE: Self = Self { known: None, wait: Duration::ZERO, has_permit: false };

    /// Waits until the index of the view differs from `index`, if that is given, for at most `wait_ms`.
    #[must_use]
    pub fn new(index: Option<u64>, wait_ms: Option<u64>) -> Self {
        let wait = wait_ms.map_or(WAIT_DEFAULT, Duration::from_millis).min(WAIT_MAX);
        Self { known: index.map(Known::Index), wait, has_permit: false }
    }

    /// Waits for the next change, unless the view's [`Snapshot::sequence`] is greater than `sequence`.
    pub(crate) fn after(sequence: u64, wait: Duration) -> Self {
        Self { known: Some(Known::Sequence(sequence)), wait: wait.min(WAIT_MAX), has_permit: false }
    }

    fn waits_at<T>(self, snapshot: &Snapshot<T>) -> bool {
        self.known.is_some_and(|known| match known {
            Known::Index(index) => snapshot.index == index,
            Known::Sequence(sequence) => snapshot.sequence <= sequence,
        })
    }

    /// For a request that waits for several views, and holds one permit for all of them.
    pub(crate) fn with_permit(self) -> Self {
        Self { has_permit: true, ..self }
    }
}

/// One state of a view.
#[derive(Debug)]
pub struct Snapshot<T> {
    /// Never 0, and greater than that of the view's previous snapshot.
    pub index: u64,
    /// Never 0, and greater than that of every earlier snapshot of any view. It is based on the zxid, so it also grows
    /// across a restart if the tree has changed.
    pub sequence: u64,
    /// The data.
    pub value: T,
    pub(crate) changes: ChangeLog,
    /// See [`Source::freshness`].
    pub(crate) freshness: fn(&T) -> Freshness,
    hasher: RandomState,
    rendered: Mutex<Vec<Rendered>>,
    account: Account,
}

#[derive(Debug)]
struct Rendered {
    variant: u64,
    json: Result<Bytes, ApiError>,
    /// Shared by the responses in flight, which can outlive the snapshot.
    charge: Weak<Charge>,
}

impl<T> Snapshot<T> {
    /// Returns `body` as JSON. All readers of this snapshot that pass the same `variant` share it, if there is space.
    pub(crate) async fn render<B: Serialize>(
        &self,
        buffers: &Buffers,
        variant: impl Hash,
        body: impl FnOnce() -> B,
    ) -> Result<Bytes, ApiError> {
        let variant = self.hasher.hash_one(variant);
        let find = |all: &mut Vec<Rendered>| Some(all.iter_mut().find(|one| one.variant == variant)?.share(buffers));
        if let Some(known) = self.rendered.try_lock().and_then(|mut rendered| find(&mut rendered)) {
            return known;
        }
        background::enter().await;
        let mut rendered = self.rendered.lock();
        if let Some(known) = find(&mut rendered) {
            return known;
        }
        let cache = (rendered.len() < VARIANTS_MAX).then_some(rendered);
        let mut new = Rendered { variant, json: buffers.serialize(&body()), charge: Weak::new() };
        let json = new.share(buffers);
        if let Some(mut cache) = cache
            && self.account.resize(|bytes| bytes + new.json.as_ref().map_or(0, Bytes::len)).is_ok()
        {
            cache.push(new);
        }
        json
    }
}

impl Rendered {
    fn share(&mut self, buffers: &Buffers) -> Result<Bytes, ApiError> {
        let json = self.json.clone()?;
        let charge = self.charge.upgrade().map_or_else(|| buffers.charge(json.len()), Ok)?;
        self.charge = Arc::downgrade(&charge);
        Ok(charge.attach(json))
    }
}

/// The memory that is charged to one view.
#[derive(Clone, Debug)]
struct Account {
    bytes: Arc<AtomicUsize>,
    slots: Weak<Mutex<HashMap<Key, Slot>>>,
    limits: Limits,
}

impl Account {
    /// Changes the size of the view, and drops idle views to make space: finished ones first, then the longest idle.
    fn resize(&self, change: impl FnOnce(usize) -> usize) -> Result<(), ApiError> {
        let slots = self.slots.upgrade().ok_or(quorate::Error::Closed)?;
        let mut slots = slots.lock();
        let before = self.bytes.load(Relaxed);
        let after = check_view_size(change(before), self.limits)?;
        if after > before && !shrink_to(&mut slots, self.limits.views_bytes - (after - before)) {
            return Err(views_full(self.limits.views_bytes));
        }
        self.bytes.store(after, Relaxed);
        Ok(())
    }
}

/// `None` while the view opens.
type State<T> = Option<Result<Arc<Snapshot<T>>, ApiError>>;

/// The cached views of a gateway.
#[derive(Debug)]
pub struct Views {
    host: Host,
    pool: Pool,
    permissions: watch::Receiver<u64>,
    waiters: Waiters,
    limits: Limits,
    slots: Arc<Mutex<HashMap<Key, Slot>>>,
    /// The previous result of [`Views::bytes`].
    reported_bytes: AtomicUsize,
    /// The latest sequence number. It is locked until its snapshot is published.
    sequence: Arc<Mutex<u64>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    client: u64,
    source: TypeId,
    name: String,
}

impl Key {
    fn new<S: Source>(reader: &Pooled, name: &str) -> Self {
        Self { client: reader.id(), source: TypeId::of::<S>(), name: name.into() }
    }
}

#[derive(Debug)]
struct Slot {
    /// A receiver of the view's `State`. Each read in progress holds a reference.
    view: Arc<dyn Any + Send + Sync>,
    /// The revision of the permissions when the view was opened.
    permissions: u64,
    bytes: Arc<AtomicUsize>,
    used_at: Instant,
    /// The task drops each sender when it has caught up.
    refreshes: mpsc::Sender<oneshot::Sender<()>>,
    task: AbortOnDropHandle<()>,
}

impl Slot {
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.view) == 1
    }
}

impl Views {
    pub(crate) fn new(host: Host, pool: Pool, waiters: Waiters) -> Self {
        Self {
            permissions: host.permission_changes(),
            limits: Limits::of(&host),
            host,
            pool,
            waiters,
            slots: Arc::default(),
            reported_bytes: AtomicUsize::new(0),
            sequence: Arc::default(),
        }
    }

    /// Reads the view that `key` names as `principal`, and opens it if necessary.
    ///
    /// # Errors
    /// Fails if the view cannot be opened, if a limit is reached, or if the caller loses its permission or credential
    /// while it waits.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read<S: Source>(
        &self,
        principal: &Principal,
        key: &str,
        mut blocking: Blocking,
    ) -> Result<Arc<Snapshot<S::Value>>, ApiError> {
        let cached =
            self.key::<S>(principal, key).and_then(|key| current(&*self.get(&mut *self.slots.try_lock()?, &key)?));
        if let Some(snapshot) = cached.filter(|snapshot| !blocking.waits_at(snapshot)) {
            return Ok(snapshot);
        }
        background::enter().await;
        let deadline = Instant::now() + blocking.wait;
        let mut openings = 0;
        while openings < OPENINGS_MAX {
            let reader =
                self.client::<S>(principal).map_err(|error| error.during(format!("read {}", S::describe(key))))?;
            let view = self.get_or_open::<S>(&reader, key)?;
            if let Some(snapshot) = current(&view).filter(|snapshot| !blocking.waits_at(snapshot)) {
                return Ok(snapshot);
            }
            let mut state = watch::Receiver::clone(&view);
            let opened = state.wait_for(Option::is_some).await.ok().and_then(|state| state.clone());
            let snapshot = match opened.transpose()? {
                None => {
                    openings += 1;
                    None
                }
                Some(snapshot) if !blocking.waits_at(&snapshot) || blocking.wait.is_zero() => Some(snapshot),
                Some(snapshot) => {
                    let _permit =
                        (!blocking.has_permit).then(|| self.waiters.admit(principal, Wait::Views(1))).transpose()?;
                    match timeout_at(deadline, state.changed()).await {
                        Ok(Ok(())) => state.borrow().clone().transpose()?,
                        Ok(Err(_)) => None,
                        Err(_) => Some(snapshot),
                    }
                }
            };
            if !self.host.is_valid(principal) {
                return Err(ApiError::unauthenticated(format!(
                    "cannot read {}: the credential expired or was revoked while the request waited; retry with a new one",
                    S::describe(key)
                )));
            }
            match snapshot {
                Some(snapshot) => return Ok(snapshot),
                None if Instant::now() >= deadline => blocking = Blocking::NONE,
                None => {}
            }
        }
        Err(ApiError::unavailable(format!(
            "cannot read {}: access permissions keep changing; retry later",
            S::describe(key)
        )))
    }

    /// Waits until reads of a view include every change in the local replica. Cancel safe.
    pub(crate) async fn refresh<S: Source>(&self, principal: &Principal, key: &str) -> Result<(), ApiError> {
        background::enter().await;
        let key = Key::new::<S>(&self.client::<S>(principal)?, key);
        let refreshes = self.slots.lock().get(&key).map(|slot| slot.refreshes.clone());
        // The next read opens a view that is missing or has stopped.
        if let Some(refreshes) = refreshes {
            let (request, done) = oneshot::channel();
            _ = refreshes.send(request).await;
            _ = done.await;
        }
        Ok(())
    }

    /// Returns a sequence number up to which all snapshots have been published.
    pub(crate) fn sequence(&self) -> u64 {
        *self.sequence.lock()
    }

    /// Returns the current snapshot of a view if that is open.
    pub fn peek<S: Source>(&self, principal: &Principal, key: &str) -> Option<Arc<Snapshot<S::Value>>> {
        let key = self.key::<S>(principal, key)?;
        let view = self.get(&mut self.slots.lock(), &key)?;
        current(&view)
    }

    fn client<S: Source>(&self, principal: &Principal) -> Result<Pooled, ApiError> {
        S::PURPOSE.map_or_else(|| self.pool.reader(principal), |purpose| self.pool.writer(principal, purpose))
    }

    fn key<S: Source>(&self, principal: &Principal, name: &str) -> Option<Key> {
        Some(Key::new::<S>(&self.client::<S>(principal).ok()?, name))
    }

    fn get<T: Send + Sync + 'static>(
        &self,
        slots: &mut HashMap<Key, Slot>,
        key: &Key,
    ) -> Option<Arc<watch::Receiver<State<T>>>> {
        let slot = slots.get_mut(key).filter(|slot| slot.permissions == *self.permissions.borrow())?;
        slot.used_at = Instant::now();
        let view: Arc<watch::Receiver<_>> = slot.view.clone().downcast().expect("the key includes the source type");
        view.has_changed().is_ok().then_some(view)
    }

    fn get_or_open<S: Source>(
        &self,
        reader: &Pooled,
        name: &str,
    ) -> Result<Arc<watch::Receiver<State<S::Value>>>, ApiError> {
        let key = Key::new::<S>(reader, name);
        let mut slots = self.slots.lock();
        if let Some(view) = self.get(&mut slots, &key) {
            return Ok(view);
        }
        slots.remove(&key);
        if !shrink_to(&mut slots, self.limits.cache_bytes - VIEW_BYTES) {
            return Err(views_full(self.limits.cache_bytes).during(format!("read {}", S::describe(name))));
        }
        let (state, view) = watch::channel(None);
        let view = Arc::new(view);
        let bytes = Arc::new(AtomicUsize::new(VIEW_BYTES));
        let mut changes = self.permissions.clone();
        let permissions = *changes.borrow_and_update();
        let account = Account { bytes: bytes.clone(), slots: Arc::downgrade(&self.slots), limits: self.limits };
        let host = self.host.clone();
        let client = Client::clone(reader);
        let name = name.to_owned();
        let (refreshes, requests) = mpsc::channel(REFRESHES_MAX);
        let mut output = Output { state, sequence: self.sequence.clone(), requests, refreshing: Vec::new() };
        let task = async move {
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                result = follow::<S>(&host, &client, &name, permissions, &mut output, &account) => if let Err(error) = result {
                    account.bytes.store(VIEW_BYTES, Relaxed);
                    output.state.send_replace(Some(Err(error.during(format!("read {}", S::describe(&name))))));
                },
            }
        };
        let task = AbortOnDropHandle::new(self.host.background().spawn(task.boxed()));
        slots.insert(key, Slot { view: view.clone(), permissions, bytes, used_at: Instant::now(), refreshes, task });
        Ok(view)
    }

    /// Drops the views that have stopped or have been idle for too long, and those that have outgrown the budget.
    pub(crate) fn sweep(&self) {
        let mut slots = self.slots.lock();
        slots.retain(|_, slot| {
            if !slot.is_idle() {
                slot.used_at = Instant::now();
            }
            !slot.task.is_finished() && slot.used_at.elapsed() < IDLE_MAX
        });
        shrink_to(&mut slots, self.limits.cache_bytes);
    }

    pub(crate) fn clear(&self) {
        self.slots.lock().clear();
    }

    /// Returns the previous result while the views are locked. Metrics are collected on the serving runtime, which must
    /// not wait while large views are dropped.
    pub(crate) fn bytes(&self) -> usize {
        if let Some(slots) = self.slots.try_lock() {
            self.reported_bytes.store(total_bytes(&slots), Relaxed);
        }
        self.reported_bytes.load(Relaxed)
    }
}

fn current<T>(view: &watch::Receiver<State<T>>) -> Option<Arc<Snapshot<T>>> {
    view.borrow().as_ref()?.as_ref().ok().cloned()
}

fn views_full(bytes_max: usize) -> ApiError {
    let message = format!("this sidecar has reached its limit of {} KiB of cached views; retry later", bytes_max >> 10);
    ApiError::limit(message).without_operation()
}

fn total_bytes(slots: &HashMap<Key, Slot>) -> usize {
    slots.values().map(|slot| slot.bytes.load(Relaxed)).sum()
}

/// Drops idle views, the stopped and least recently used ones first. Returns whether the rest fit into `bytes_max`.
fn shrink_to(slots: &mut HashMap<Key, Slot>, bytes_max: usize) -> bool {
    while total_bytes(slots) > bytes_max {
        let idle = slots.iter().filter(|(_, slot)| slot.is_idle());
        let Some((key, _)) = idle.min_by_key(|(_, slot)| (!slot.task.is_finished(), slot.used_at)) else {
            return false;
        };
        slots.remove(&key.clone());
    }
    true
}

/// How the task of a view reaches its readers.
struct Output<T> {
    /// Dropped first, so that a refreshed reader finds that the view has stopped.
    state: watch::Sender<State<T>>,
    sequence: Arc<Mutex<u64>>,
    requests: mpsc::Receiver<oneshot::Sender<()>>,
    refreshing: Vec<oneshot::Sender<()>>,
}

/// Limits the time of a step in the opening of a view, which can take many requests.
pub(crate) async fn in_time<S: Source, T>(
    key: &str,
    step: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    timeout(REQUEST_TIMEOUT, step).await.unwrap_or_else(|_| {
        Err(ApiError::unavailable(format!(
            "timed out after {REQUEST_TIMEOUT:?} reading {} from the replica; retry later",
            S::describe(key)
        )))
    })
}

/// The task of a view. Its indexes start at `permissions`, because a grant changes the value without changing a node.
async fn follow<S: Source>(
    host: &Host,
    client: &Client,
    key: &str,
    permissions: u64,
    output: &mut Output<S::Value>,
    account: &Account,
) -> Result<(), ApiError> {
    // The revision of a view without nodes does not show when they were deleted.
    let opened_at = host.status().status.zxid.0;
    let empty_bytes = VIEW_BYTES + ROOT_BYTES * S::roots(key).len().saturating_sub(1);
    let inputs = in_time::<S, _>(key, Inputs::of::<S>(host, client, key)).await?;
    let loading_bytes = inputs.check()?;
    account.resize(|_| empty_bytes + loading_bytes)?;
    let mut source = S::open(client, key).await?;
    let closed = client.shutdown_token();
    let mut last: Option<Arc<Snapshot<S::Value>>> = None;
    loop {
        // After a reconnect, the source loads everything again.
        inputs.check()?;
        let (revision, mut value) = source.read();
        // A source also keeps data that is not in its value, such as overridden settings.
        let bytes = empty_bytes + S::bytes(&value).max(inputs.data_bytes());
        account.resize(|before| before.max(bytes))?;
        source.complete(&mut value).await;
        if last.as_ref().is_none_or(|last| last.value != value) {
            account.resize(|_| bytes)?;
            let changes =
                last.as_ref().and_then(|last| Some(last.changes.followed_by(&S::changed_keys(&last.value, &value)?)));
            let index = revision.max(last.map_or(permissions.max(1), |last| last.index + 1));
            let mut sequence = output.sequence.lock();
            *sequence = revision.max(opened_at).saturating_mul(SEQUENCES_PER_ZXID).max(*sequence + 1);
            let snapshot = Arc::new(Snapshot {
                index,
                sequence: *sequence,
                value,
                changes: changes.unwrap_or_else(ChangeLog::new),
                freshness: S::freshness,
                hasher: RandomState::new(),
                rendered: Mutex::default(),
                account: account.clone(),
            });
            output.state.send_replace(Some(Ok(snapshot.clone())));
            // Frees the previous snapshot without the lock.
            drop(sequence);
            last = Some(snapshot);
        }
        output.refreshing.clear();
        let changed = async {
            tokio::select! {
                changed = source.changed(revision, &inputs) => changed,
                1.. = output.requests.recv_many(&mut output.refreshing, REFRESHES_MAX) => source.refresh().await,
            }
        };
        if !matches!(closed.run_until_cancelled(changed).await, Some(Ok(()))) {
            return Ok(());
        }
    }
}
