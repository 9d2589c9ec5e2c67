//! The protocol-independent requests that the frontends submit.

use bytes::Bytes;
use quorate_proto::v1::TurnRequest;
use quorate_tree::{Op, WriteNumber};

use crate::{
    replica::{Read, RequestResult},
    telemetry::audit::Action,
};

/// One request of an attached session.
#[derive(Debug)]
pub(crate) struct Request {
    /// An opaque value that is returned with the response.
    pub(crate) tag: u64,
    /// The client's write number, if its protocol has them.
    pub(crate) write: Option<WriteNumber>,
    /// The W3C trace context, or empty if the caller's trace is not sampled.
    pub(crate) traceparent: String,
    /// The operator action that a write performs, or that has failed if the request is [`RequestKind::WhoAmI`].
    pub(crate) action: Option<Box<Action>>,
    /// The turn to return with the outcome of a [`Op::Join`].
    pub(crate) turn: Option<TurnRequest>,
    pub(crate) kind: RequestKind,
}

#[derive(Debug)]
pub(crate) enum RequestKind {
    Read {
        read: Read,
        /// Whether the read must wait until this replica has applied all previously committed writes.
        linearizable: bool,
    },
    Write(Op),
    /// Adds an identity to the connection.
    Auth {
        scheme: String,
        credential: Bytes,
    },
    /// Returns the identities of the connection.
    WhoAmI,
    /// A result that the frontend has already determined. It keeps its position in the response order.
    Answered(RequestResult),
    /// Completes out of order, once the leader has renewed the session's lease.
    Heartbeat,
}
