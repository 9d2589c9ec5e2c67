//! The ZooKeeper frontend, which lets ZooKeeper 3.9 clients use the same tree and sessions as gRPC clients.
//!
//! Each connection has one task, owned by the service's tracker and stopped by its token. The first four bytes are
//! either a four-letter word or the length of the handshake. After the handshake, the task reads frames while the
//! session has capacity, and batches the available output into one write. A client that stops reading gets
//! backpressure, and its pending output is limited by its session's queue.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::Member;
use crate::{
    config::Settings,
    front::{Access, Context},
    net::Listener,
    session::Sessions,
    telemetry::metrics::{ListenerMetrics, Metrics},
};

mod access_mode;
mod connection;
mod four_letter_words;
mod frame_stream;
mod handshake;
mod receive_memory;
mod reconfig;
mod registry;
mod reply;
mod request;
mod serving;
mod tag;

use access_mode::{Mode, Quorum};
use receive_memory::Received;
use registry::Registry;

/// Read-only mode starts after the quorum has been lost for this long, or for one tick if that is longer.
const READ_ONLY_AFTER_MIN: Duration = Duration::from_secs(2);

/// The state that all ZooKeeper connections share.
#[derive(Debug)]
pub(crate) struct ZookeeperService {
    sessions: Arc<Sessions>,
    member: Arc<Member>,
    access: Access,
    settings: Settings,
    /// The port of the plaintext listener, or else of the one that accepts only TLS.
    port: u16,
    /// The port of the listener that accepts only TLS.
    secure_port: Option<u16>,
    connections: Registry,
    quorum: Quorum,
    received: Received,
    metrics: Metrics,
    listener: ListenerMetrics,
}

impl ZookeeperService {
    fn is_serving(&self) -> bool {
        self.member.ensemble().readiness().borrow().is_ready() && !self.sessions.leaving().is_cancelled()
    }

    /// If read-only mode is active, returns a token that is cancelled when that mode is left.
    fn read_only(&self) -> Option<CancellationToken> {
        match self.quorum.mode() {
            Mode::ReadOnly(read_only_token) if !self.is_serving() => Some(read_only_token),
            Mode::ReadOnly(_) | Mode::Normal => None,
        }
    }
}

/// Builds the ZooKeeper frontend, if it has a listener. The future accepts connections until the clients are stopped.
pub(crate) fn build(
    listener: Option<Listener>,
    tls_listener: Option<Listener>,
    settings: &Settings,
    context: &Context,
) -> Option<impl Future<Output = ()> + use<>> {
    let Context { sessions, member, access, metrics, tracker, stop_clients, .. } = context.clone();
    let first = listener.as_ref().or(tls_listener.as_ref())?;
    let service = ZookeeperService {
        sessions,
        member,
        access,
        settings: settings.clone(),
        port: first.address().port(),
        secure_port: tls_listener.as_ref().map(|listener| listener.address().port()),
        connections: Registry::default(),
        quorum: Quorum::default(),
        received: Received::new(settings.budget().requests()),
        metrics,
        listener: first.metrics().clone(),
    };
    Some(serve(listener.into_iter().chain(tls_listener).collect(), Arc::new(service), tracker, stop_clients))
}

async fn serve(
    listeners: Vec<Listener>,
    service: Arc<ZookeeperService>,
    tracker: TaskTracker,
    stop: CancellationToken,
) {
    let grace_period = READ_ONLY_AFTER_MIN.max(service.settings.sessions.tick);
    let readiness = service.member.ensemble().readiness();
    let following = service.quorum.follow(readiness, grace_period, &stop);
    let accepting = join_all(listeners.into_iter().map(|listener| accept_loop(listener, &service, &tracker, &stop)));
    tokio::join!(accepting, following);
}

async fn accept_loop(
    mut listener: Listener,
    service: &Arc<ZookeeperService>,
    tracker: &TaskTracker,
    stop: &CancellationToken,
) {
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            connection = listener.accept() => {
                tracker.spawn(connection::serve(connection, service.clone(), stop.clone()).boxed());
            }
        }
    }
}
