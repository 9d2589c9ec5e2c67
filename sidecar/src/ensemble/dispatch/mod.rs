//! Dispatchers, which pass requests from peers and events from the state machine on to the layers below.

mod admission;
pub(super) mod apply;
pub(super) mod peer_listener;
pub(super) mod peer_service;
