//! Sockets: listening, taking connections in, the bounds on both, and TLS. Knows no protocol.

mod accept;
mod connection_limit;
mod files;
mod handshakes;
mod listen;
mod secured_door;
mod security;

pub(crate) use accept::{Bounds, Caller, Connection, Door};
pub(crate) use connection_limit::{Occupancy, Visit};
pub use files::raise_open_files;
pub(crate) use files::{Shares, open_files_max};
pub use listen::BindError;
pub(crate) use secured_door::DoorSecurity;
pub(crate) use security::{PeerSecurity, Security, SecurityError};
