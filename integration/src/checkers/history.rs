//! Records the requests and responses of clients with their timestamps. The models interpret the responses.
//!
//! An invocation is stamped before the request is sent, and a return after the response has arrived, so operations that
//! are ordered in the history were also ordered in real time. A history grows without limit, and belongs to one test.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

/// Nanoseconds on the boot clock, which keeps running during a suspend and is the same for all processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(pub u64);

impl Stamp {
    /// Returns the current time.
    pub fn now() -> Self {
        let now = quorate::clock::Clock::system().now().reading();
        Self(now.as_secs() * 1_000_000_000 + u64::from(now.subsec_nanos()))
    }
}

/// Identifies a client, which has at most one operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u32);

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {}", self.0)
    }
}

/// One operation on one object.
#[derive(Clone, Debug)]
pub struct Operation<C, R> {
    /// The client that invoked it.
    pub client: ClientId,
    /// The path of the object. Each object is checked separately.
    pub key: Arc<str>,
    /// The request.
    pub call: C,
    /// A time before the request was sent.
    pub invoked: Stamp,
    /// The response, if there was one.
    pub outcome: Outcome<R>,
}

/// What a client knows about the result of an operation.
#[derive(Clone, Debug)]
pub enum Outcome<R> {
    /// The client received a response.
    Returned {
        /// A time after the response arrived.
        at: Stamp,
        /// The response.
        reply: R,
    },
    /// No response arrived. The operation may take effect at any time after its invocation, or never.
    Unknown,
}

/// The recorded operations of all clients.
#[derive(Clone, Debug)]
pub struct History<C, R> {
    /// Ordered by `invoked`.
    pub operations: Vec<Operation<C, R>>,
}

impl<C: Clone, R: Clone> History<C, R> {
    /// Creates a history from unsorted operations.
    pub fn new(mut operations: Vec<Operation<C, R>>) -> Self {
        operations.sort_by_key(|operation| operation.invoked);
        Self { operations }
    }

    /// Groups the operations by object.
    pub fn by_key(&self) -> BTreeMap<Arc<str>, Vec<Operation<C, R>>> {
        let mut keys: BTreeMap<Arc<str>, Vec<_>> = BTreeMap::new();
        for operation in &self.operations {
            keys.entry(Arc::clone(&operation.key)).or_default().push(operation.clone());
        }
        keys
    }

    /// Counts the operations that got a response.
    pub fn answered(&self) -> usize {
        self.operations.iter().filter(|operation| !operation.outcome.is_unknown()).count()
    }
}

impl<R> Outcome<R> {
    /// Whether no response arrived.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown)
    }
}

/// Operations in the order of recording. The slot of an operation that was definitely not applied is empty.
type Slots<C, R> = Vec<Option<Operation<C, R>>>;

/// Records the operations of concurrent clients. Clones write to the same history.
#[derive(Debug)]
pub struct Recorder<C, R> {
    operations: Arc<Mutex<Slots<C, R>>>,
}

/// An operation in flight. If it is dropped, for example with its task, its outcome stays unknown.
#[derive(Debug)]
#[must_use = "record the outcome of the operation"]
pub struct Pending<C, R> {
    recorder: Recorder<C, R>,
    index: usize,
}

impl<C: Clone, R: Clone> Recorder<C, R> {
    /// Creates a recorder with an empty history.
    pub fn new() -> Self {
        Self { operations: Arc::default() }
    }

    /// Records an invocation. Call it before sending the request.
    pub fn invoke(&self, client: ClientId, key: &Arc<str>, call: C) -> Pending<C, R> {
        let invoked = Stamp::now();
        let mut operations = self.lock();
        operations.push(Some(Operation { client, key: Arc::clone(key), call, invoked, outcome: Outcome::Unknown }));
        Pending { recorder: self.clone(), index: operations.len() - 1 }
    }

    /// Returns the history so far. Operations in flight have an unknown outcome.
    pub fn history(&self) -> History<C, R> {
        History::new(self.lock().iter().flatten().cloned().collect())
    }
}

impl<C, R> Recorder<C, R> {
    /// Counts the operations that have got a response so far.
    pub fn answered(&self) -> usize {
        self.lock().iter().flatten().filter(|operation| !operation.outcome.is_unknown()).count()
    }

    fn lock(&self) -> MutexGuard<'_, Slots<C, R>> {
        self.operations.lock().expect("no holder of the lock panics")
    }
}

impl<C, R> Pending<C, R> {
    /// Records the response.
    pub fn returned(self, reply: R) {
        let mut operations = self.recorder.lock();
        let operation = operations[self.index].as_mut().expect("only `never_happened` empties a slot");
        operation.outcome = Outcome::Returned { at: Stamp::now(), reply };
    }

    /// Records that no response will arrive.
    pub fn unknown(self) {}

    /// Removes the operation from the history, because it was definitely not applied and never will be.
    pub fn never_happened(self) {
        self.recorder.lock()[self.index] = None;
    }
}

impl<C, R> Clone for Recorder<C, R> {
    fn clone(&self) -> Self {
        Self { operations: Arc::clone(&self.operations) }
    }
}

impl<C: Clone, R: Clone> Default for Recorder<C, R> {
    fn default() -> Self {
        Self::new()
    }
}

impl<C: fmt::Debug, R: fmt::Debug> fmt::Display for Operation<C, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |stamp: Stamp| stamp.0 as f64 / 1e6;
        write!(f, "[{:.3} ms", millis(self.invoked))?;
        match &self.outcome {
            Outcome::Returned { at, reply } => {
                write!(f, " .. {:.3} ms] {} {:?} -> {reply:?}", millis(*at), self.client, self.call)
            }
            Outcome::Unknown => write!(f, " .. ] {} {:?} -> no response", self.client, self.call),
        }
    }
}
