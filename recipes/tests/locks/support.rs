//! Helpers for the lock and election tests.

use std::{future::Future, time::Duration};

use quorate::{Client, ClientBuilder, SessionState};
use quorate_recipes::{
    HoldState, LockGuard, Mutex,
    lock::{Lock, WaitEvent},
};
use quorate_sidecar::testing::TestEnsemble;
pub(crate) use quorate_testkit::wait::{PATIENCE, eventually};
use quorate_testkit::{
    proxy::{Link, Proxy},
    timeouts,
};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};

/// Starts an ensemble whose session timeouts are long enough for a slow test machine.
pub(crate) async fn patient_ensemble(members: u8) -> TestEnsemble {
    TestEnsemble::builder().members(members).tick(timeouts::TICK).start().await.unwrap()
}

/// Starts a member at the feature level of 0.9.0, where contenders have Curator's names.
pub(crate) async fn level_9_ensemble() -> TestEnsemble {
    let builder = TestEnsemble::builder().members(1).tick(timeouts::TICK);
    builder.settings(|settings| settings.ensemble.initial_feature_level = 9).start().await.unwrap()
}

pub(crate) fn builder(ensemble: &TestEnsemble) -> ClientBuilder {
    Client::builder(ensemble.endpoints()).session_timeout(PATIENCE)
}

pub(crate) async fn client(ensemble: &TestEnsemble) -> Client {
    builder(ensemble).connect().await.unwrap()
}

/// Connects a client whose round trips take at least `round_trip`. The link works until the proxy is dropped.
pub(crate) async fn distant_client(ensemble: &TestEnsemble, round_trip: Duration) -> (Client, Link, Proxy) {
    let link = Link::with_buffers(1024, 64 * 1024);
    let endpoint = ensemble.endpoint(1);
    let proxy = Proxy::start("127.0.0.1:0", endpoint.trim_start_matches("http://"), link.clone()).await.unwrap();
    let builder = Client::builder(format!("http://{}", proxy.address())).session_timeout(PATIENCE);
    let client = builder.follow_members(false).connect().await.unwrap();
    link.change(|faults| faults.delay = round_trip / 2);
    (client, link, proxy)
}

/// Awaits a future, and panics if it times out.
pub(crate) async fn in_time<T>(what: impl Future<Output = T>) -> T {
    timeout(PATIENCE, what).await.expect("the future completes within the timeout")
}

/// Returns the names of all children, sorted by sequence number.
pub(crate) async fn children(client: &Client, path: &str) -> Vec<String> {
    let mut names = client.children(path).linearizable().opt().await.unwrap().map_or(Vec::new(), |list| list.names);
    names.sort_by_key(|name| name[name.len() - 10..].to_owned());
    names
}

/// Returns the names of the queue entries, without the marker nodes that they have for kazoo at feature level 9.
pub(crate) async fn entries(client: &Client, path: &str) -> Vec<String> {
    let mut names = children(client, path).await;
    names.retain(|name| !(name.starts_with("_c_") && name.contains("__lock__")));
    names
}

/// Waits for the client's pending cleanup, and asserts that the queue is empty.
pub(crate) async fn assert_queue_is_empty(client: &Client, path: &str) {
    in_time(client.janitor().idle()).await;
    assert_eq!(children(client, path).await, Vec::<String>::new());
}

/// A task that waits for a lock.
pub(crate) struct Waiter<G = LockGuard> {
    pub(crate) task: JoinHandle<quorate_recipes::Result<G>>,
    pub(crate) events: mpsc::Receiver<WaitEvent>,
}

impl Waiter {
    /// Requests the mutex, and returns once the request is queued behind another contender.
    pub(crate) async fn queued(client: &Client, path: &str) -> Self {
        Self::of(Mutex::new(client, path).unwrap().lock()).await
    }
}

impl<G: Send + 'static> Waiter<G> {
    /// Starts the request, and returns once it has to wait.
    pub(crate) async fn of(lock: Lock<G>) -> Self {
        // No test produces enough events to fill the channel.
        let (tell, mut events) = mpsc::channel(64);
        let lock = lock.on_event(move |event| tell.try_send(event).unwrap());
        let task = tokio::spawn(lock.into_future());
        let first = in_time(events.recv()).await.unwrap();
        assert!(matches!(first, WaitEvent::Queued { position: 1.. }), "{first:?}");
        Self { task, events }
    }

    pub(crate) async fn granted(self) -> (G, Vec<WaitEvent>) {
        let Self { task, mut events } = self;
        let guard = in_time(task).await.unwrap().unwrap();
        let mut told = Vec::new();
        while let Ok(event) = events.try_recv() {
            told.push(event);
        }
        (guard, told)
    }
}

/// The zxid of an ensemble with one member, which makes no writes of its own.
pub(crate) fn zxid(ensemble: &TestEnsemble) -> u64 {
    ensemble.status(1).unwrap().zxid
}

/// Expires the client's session.
pub(crate) async fn expire(ensemble: &TestEnsemble, client: &Client) {
    let session = client.session().unwrap().id();
    ensemble.expire_session(session.0).await.unwrap();
}

/// The member that serves the client.
pub(crate) async fn member_of(ensemble: &TestEnsemble, client: &Client) -> u8 {
    // Any member may respond, from its own replica.
    ensemble.agreed().await.unwrap();
    let id = client.session().unwrap().id();
    let sessions = in_time(client.admin().sessions()).await.unwrap();
    let session = sessions.into_iter().find(|session| session.id == id).unwrap();
    u8::try_from(session.member).unwrap()
}

/// Waits until the state of a hold satisfies `is_it`.
pub(crate) async fn reaches(state: &mut tokio::sync::watch::Receiver<HoldState>, is_it: impl Fn(HoldState) -> bool) {
    in_time(state.wait_for(|state| is_it(*state))).await.unwrap();
}

pub(crate) async fn reconnected(client: &Client, epoch: u64) {
    eventually("the client is served again", async || {
        client.epoch() > epoch && matches!(client.state(), SessionState::Connected { .. })
    })
    .await;
}
