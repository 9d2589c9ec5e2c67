//! Async client of a Quorate ensemble.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::Client;
//! # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
//! # let endpoints = ensemble.endpoints();
//!
//! let client = Client::builder(endpoints).connect().await?; // for instance "http://127.0.0.1:7101"
//! client.create("/greeting").data("hello").await?;
//! let node = client.get("/greeting").await?;
//! assert_eq!(node.data, "hello");
//! # ensemble.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! A [`Client`] has one session, which outlives connections: when the member that serves it fails, the client attaches
//! to another and goes on. Requests wait meanwhile. The client sends unanswered writes again under their old numbers,
//! so each write is applied once and in order. Lost connections do not make writes fail, but the loss of the session
//! does. The outcome of a write that was already sent can then be unknown: the error says so
//! ([`Error::is_unknown_outcome`]).
//!
//! **Sessions.** [`Client::states`] reports every change of state. [`Client::session`] returns a view of the current
//! session: [`SessionView::is_live`] tells whether it is certain to live, and [`SessionView::lost`] waits for its loss.
//! After a loss the client opens a new session by itself. By then the old one has ended: its ephemeral nodes are gone,
//! and nothing that was sent in it can take effect any more.
//!
//! **Operations** are builders that you await: `client.create("/a").data("x").parents().await?`. A request is sent when
//! it is first polled, and requests reach the tree in that order.
//!
//! **Watches** are streams of states: [`WatchBuilder::data`], [`WatchBuilder::children`], [`WatchBuilder::recursive`].
//! They continue after reconnects and lost sessions, and never miss the newest state.
//!
//! **What this crate is not.** It has no locks, elections, service registry or configuration. Those are in
//! `quorate-recipes`, which uses only the public API of this crate.

#![deny(missing_docs)]

mod admin;
mod authorization;
mod backup;
mod builder;
mod client;
pub mod clock;
mod connection;
mod endpoints;
mod environment;
mod error;
mod holdings;
mod members;
pub mod metrics;
mod operations;
pub mod retry;
mod tls;
mod trace;

pub use crate::{
    admin::{
        AccessInfo, AccessMode, Admin, FinishedUpgrade, MemberInfo, MemberStatus, Role, SessionInfo, SnapshotInfo,
        TokenInfo,
    },
    backup::Backup,
    builder::ClientBuilder,
    client::Client,
    connection::{
        closing::Drained,
        janitor::{Janitor, Release, ReleaseOnDrop, ReleaseSlot},
        session::SessionView,
        state::{ChangeReason, SessionState, StateChange, StateStream},
    },
    endpoints::IntoSeeds,
    error::{Error, LostReason, Result},
    holdings::{Declared, Holding},
    members::{Seat, Seats},
    operations::{
        acl::{Acl, Permissions},
        call::Call,
        create::{Create, CreateMode, Created},
        delete::Delete,
        nodes::{AclList, ChildList, Children, ChildrenOpt, Exists, Get, GetAcl, GetOpt, Node, Set, SetAcl},
        stat::{SessionId, Stat},
        txn::{Transaction, Txn, TxnOp, TxnResult, TxnResults},
        watch::{ChildrenEvent, DataEvent, TreeEvent, WatchBuilder, WatchStream},
    },
    retry::RetryPolicy,
    tls::{Tls, TlsProblem},
    trace::with_traceparent,
};
