//! Reaches a member: endpoints, credentials, TLS and gRPC. No other module uses tonic.

pub(crate) mod activity;
pub(crate) mod authorization;
pub(crate) mod connector;
pub(crate) mod endpoints;
pub(crate) mod failure;
pub(crate) mod grpc;
mod resolve;
mod socket;
pub(crate) mod tls;
pub(crate) mod unix;
