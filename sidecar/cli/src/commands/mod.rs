//! The subcommands. `nodes` and `inspect` each hold several related ones.

pub(crate) mod access;
#[allow(clippy::print_stderr, reason = "its live line is shown on a terminal only")]
pub(crate) mod bench;
pub(crate) mod check;
pub(crate) mod completions;
pub(crate) mod config;
mod demo;
pub(crate) mod dev;
pub(crate) mod import;
pub(crate) mod init;
pub(crate) mod inspect;
pub(crate) mod lock;
mod lock_key;
pub(crate) mod member;
pub(crate) mod nodes;
pub(crate) mod observer;
mod ready;
pub(crate) mod recover;
pub(crate) mod serve;
pub(crate) mod session;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod tls;
mod transfer;
pub(crate) mod upgrade;
