//! Fencing, which rejects writes from a holder that has lost its lock or leadership.
//!
//! A holder can be paused between checking its lock and writing, and then write after another client has acquired the
//! lock. Only the receiver of the write can prevent this:
//!
//! - For writes to the ensemble, [`FencedClient`] wraps each write in a transaction that also checks that the holder's
//!   node still exists.
//! - For writes to another system, send the [`FencingToken`] with each write. That system stores the highest token it
//!   has seen and rejects writes with a lower one.

pub use crate::queue::{FencedClient, FencingToken};
