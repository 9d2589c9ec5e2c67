//! Connections between members: who is at the other end, and what that one may ask.

pub(super) mod caller_proof;
pub(super) mod distance;
pub(super) mod faults;
pub(super) mod identity;
pub(super) mod link;
pub(super) mod links;
pub(super) mod listener;
pub(super) mod refusal;
pub(super) mod service;
pub(super) mod socket;
pub(super) mod stream;
