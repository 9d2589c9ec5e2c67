//! The limits of a single sidecar, with compile-time checks of the constraints between them.
//!
//! Limits that all replicas must agree on are in `quorate_tree::Limits`. `docs/reference/limits.md` lists those that
//! users and operators can reach. A small memory limit lowers several of them; see `MemoryBudget`.

use std::time::Duration;

/// Maximum number of voters. More voters would slow down every write for little extra fault tolerance; add observers
/// instead.
pub const VOTERS_MAX: usize = 7;

/// Range and default of `--tick-ms`.
pub const TICK_MS_MIN: u64 = 10;
pub const TICK_MS_MAX: u64 = 60_000;
pub const TICK_MS: u64 = 2_000;

/// Default range of session timeouts in ticks, as in ZooKeeper.
pub const SESSION_TICKS_MIN: u64 = 2;
pub const SESSION_TICKS_MAX: u64 = 20;

/// Range of `--session-timeout-min-ms` and `--session-timeout-max-ms`. Timeouts are sent as positive 32-bit
/// milliseconds.
pub const SESSION_TIMEOUT_MS_MIN: u64 = SESSION_TICKS_MIN * TICK_MS_MIN;
pub const SESSION_TIMEOUT_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Maximum number of in-flight requests per session. At the limit, the member stops reading from the connection.
pub const SESSION_INFLIGHT_MAX: usize = 1024;
/// Maximum of a server's window of unapplied writes, where every 2 KiB of data counts as one more write.
pub const MEMBER_INFLIGHT_MAX: usize = 16 * 1024;
/// Maximum size of the large requests that one frontend has received but not processed. At the limit, one gRPC
/// stream per 256 KiB of it may wait, and further streams are closed. A ZooKeeper client gets backpressure if it is
/// waiting for responses, and is disconnected otherwise.
pub const RECEIVED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Maximum number of events and bytes queued for one session. Beyond that, the connection is closed but the session
/// stays alive. One command can fire more events than a multi has operations, which alone must not close a connection.
pub const OUTBOX_EVENTS_MAX: usize = 100_000;
pub const OUTBOX_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of bytes queued for all sessions of a member. Above half of it, each session gets one response at a
/// time; above the limit, large responses are rejected.
pub const WAITING_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Maximum size of a gRPC response.
pub const REPLY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum size of a ZooKeeper response. It is larger because that protocol has no pagination.
pub const ZOOKEEPER_REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Number of nodes, names and paths that the reads of one session may visit before yielding to other sessions.
pub const RUN_WORK_MAX: usize = 2 * 1024;
/// Maximum size of a message from a client.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum number of watches per member and per session. Further watches are rejected.
pub const WATCHES_MAX: usize = 10_000_000;
pub const WATCHES_PER_SESSION_MAX: usize = 1_000_000;
/// Maximum total size of watched paths per member and per session.
pub const WATCHED_PATH_BYTES_MAX: usize = 512 * 1024 * 1024;
pub const WATCHED_PATH_BYTES_PER_SESSION_MAX: usize = 64 * 1024 * 1024;

/// HTTP/2 flow-control windows for one client stream and for a whole connection.
pub const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
pub const CONNECTION_WINDOW_BYTES: u32 = 1024 * 1024;
/// Maximum size of an HTTP/2 frame from a client, which is also the size of the read buffer that a connection
/// keeps after a large write.
pub const TRANSPORT_FRAME_BYTES_MAX: u32 = 64 * 1024;
/// Maximum number of sessions on one connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 1024;

/// Default of `--leave-within-ms`: how long a member that is shutting down keeps serving clients that have no other
/// endpoint. Together with [`DRAIN_MAX`], it stays below Kubernetes' default grace period of 30 seconds.
pub const LEAVE_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for the rest of a graceful shutdown. Unfinished work is aborted.
pub const DRAIN_MAX: Duration = Duration::from_secs(10);
/// How long a leadership transfer that an operator has requested waits for its election, which takes several disk writes.
pub const TRANSFER_MAX: Duration = Duration::from_secs(60);
/// The part of [`DRAIN_MAX`] spent waiting for clients before transferring leadership, and again for their connections
/// afterwards.
pub const CLIENTS_DRAIN_MAX: Duration = Duration::from_secs(2);

/// Default interval at which the leader deletes empty container nodes and expired TTL nodes.
pub const REAP_PERIOD: Duration = Duration::from_secs(60);
/// Range of `--reap-period-ms`.
pub const REAP_PERIOD_MS_MIN: u64 = 100;
pub const REAP_PERIOD_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Range and default of `--election-timeout-ms`. The heartbeat interval is a tenth of it and a heartbeat waits for an
/// fsync, which sets the minimum.
pub const ELECTION_TIMEOUT_MS_MIN: u64 = 50;
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 60_000;
pub const ELECTION_TIMEOUT_MS: u64 = 1_200;

/// Maximum number of connections per client listener. Further connections are rejected.
pub const CLIENT_CONNECTIONS_MAX: usize = 16 * 1024;
/// Number of overflow connections that a full client listener keeps briefly, in order to send them an error or
/// to serve a status request.
pub const OVERFLOW_CONNECTIONS_MAX: usize = 32;
/// Maximum number of peer connections. A feed listener, if there is one, gets half of them. Half of the peer listener's
/// share is reserved for authenticated members.
pub const PEER_CONNECTIONS_MAX: usize = 512;
/// Default number of observers that replicate directly from one sidecar.
pub const OBSERVERS_PER_FEED: usize = 32;
/// Maximum of `--feed-max`. Each observer uses two connections, and some must remain for observers looking for an
/// upstream.
pub const OBSERVERS_PER_FEED_MAX: usize = 100;
/// Minimum log growth between two snapshots of an observer.
pub const OBSERVER_LOG_BYTES_MIN: u64 = 16 << 20;
pub const ADMIN_CONNECTIONS_MAX: usize = 128;
/// Per-address limit of the admin listener, so that one client cannot lock out the others.
pub const ADMIN_CONNECTIONS_PER_ADDRESS_MAX: usize = 32;
/// Length of the kernel's accept queue for each listener.
pub const ACCEPT_BACKLOG: u32 = 1024;

/// Maximums of `--sessions-per-second` and `--sessions-burst`.
pub const SESSIONS_PER_SECOND_MAX: u32 = 100_000;
pub const SESSIONS_BURST_MAX: u32 = 1_000_000;

/// Range of the exponential backoff after `accept` fails for lack of file descriptors or memory.
pub const ACCEPT_PAUSE_MIN: Duration = Duration::from_millis(5);
pub const ACCEPT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Time within which a new connection must send the HTTP/2 preface or, between members, the stream header. On
/// the peer listener, a caller with a certificate can stay idle until newer connections evict it.
pub const CONNECTION_OPENING_MAX: Duration = Duration::from_secs(10);

/// TCP keepalive: idle time before the first probe, interval between probes, and number of unanswered probes before
/// closing.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
pub const KEEPALIVE_PROBES: u32 = 3;

/// Maximum size, header count and read time of a request head on the admin listener, which reads no request bodies.
/// A larger head gets status 431, and a late one closes the connection.
pub const ADMIN_HEAD_BYTES_MAX: usize = 16 * 1024;
pub const ADMIN_HEADERS_MAX: usize = 64;
pub const ADMIN_HEAD_READ_MAX: Duration = Duration::from_secs(5);
/// Age at which an admin connection finishes its current request and closes, and the grace period before it is aborted.
pub const ADMIN_CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);
pub const ADMIN_CLOSE_GRACE: Duration = Duration::from_secs(5);
/// Maximum number of sessions on one page of `/api/v1/sessions`.
pub const ADMIN_SESSIONS_PAGE_MAX: usize = 1_000;

/// Connections of the HTTP port. Each blocking query occupies one.
pub const HTTP_CONNECTIONS_MAX: usize = 4_096;
/// The estimated memory of an HTTP connection: two buffers of 8 KiB, and its task with a waiting request.
pub const HTTP_CONNECTION_BYTES: usize = 20 * 1024;
/// How long a client of the HTTP port may leave a response unread.
pub const HTTP_WRITE_STALL_MAX: Duration = Duration::from_secs(10);
/// The head of a request on the HTTP port, which may carry a JWT and a browser's cookies.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 * 1024;
/// How long a connection of the HTTP port may wait for a request. Common clients close idle connections earlier.
pub const HTTP_IDLE_MAX: Duration = Duration::from_secs(120);
/// How long requests on the HTTP port may take to finish at shutdown.
pub const HTTP_CLOSE_GRACE: Duration = Duration::from_secs(1);

const _: () = {
    assert!(FRAME_BYTES_MAX > 2 * quorate_tree::Limits::DEFAULT.node_bytes_max, "a node must fit into a frame");
    assert!(REPLY_BYTES_MAX > 2 * quorate_tree::Limits::DEFAULT.node_bytes_max, "a node must fit into an answer");
    assert!(OUTBOX_BYTES_MAX >= 2 * REPLY_BYTES_MAX, "reads continue while half of the outbox is free");
    assert!(
        OUTBOX_EVENTS_MAX > 4 * quorate_tree::Limits::DEFAULT.multi_ops_max,
        "the outbox must hold the events of two full multis"
    );
    assert!(WAITING_BYTES_MAX >= 8 * OUTBOX_BYTES_MAX, "a few slow clients must not exhaust the shared limit");
    assert!(
        WAITING_BYTES_MAX >= 8 * ZOOKEEPER_REPLY_BYTES_MAX,
        "a few large responses must not exhaust the shared limit"
    );
    assert!(SESSION_INFLIGHT_MAX <= quorate_tree::Limits::DEFAULT.session_outcomes_max);
    assert!(WATCHES_PER_SESSION_MAX <= WATCHES_MAX);
    assert!(WATCHED_PATH_BYTES_PER_SESSION_MAX <= WATCHED_PATH_BYTES_MAX);
    assert!(VOTERS_MAX % 2 == 1, "an even number of voters tolerates no more failures than one fewer");
    assert!(TICK_MS_MIN <= TICK_MS && TICK_MS <= TICK_MS_MAX);
    assert!(ELECTION_TIMEOUT_MS_MIN <= ELECTION_TIMEOUT_MS && ELECTION_TIMEOUT_MS <= ELECTION_TIMEOUT_MS_MAX);
    assert!(SESSION_TICKS_MIN < SESSION_TICKS_MAX);
    assert!(ELECTION_TIMEOUT_MS < SESSION_TICKS_MIN * TICK_MS, "a session must outlive a leader election");
    assert!(SESSION_TIMEOUT_MS_MAX <= i32::MAX as u64, "session timeouts travel as 32-bit milliseconds");
    assert!(SESSION_TICKS_MAX * TICK_MS_MAX <= SESSION_TIMEOUT_MS_MAX);
    assert!(ADMIN_CONNECTIONS_PER_ADDRESS_MAX < ADMIN_CONNECTIONS_MAX);
    assert!(ADMIN_HEAD_READ_MAX.as_millis() < ADMIN_CONNECTION_AGE_MAX.as_millis());
    assert!(ACCEPT_PAUSE_MIN.as_millis() < ACCEPT_PAUSE_MAX.as_millis());
};
