//! What one member keeps on disk: its log, its snapshots and who it is, in one data directory.
//!
//! ```text
//! DIR/lock                    held while a process uses the directory
//! DIR/identity                who this member is; see `identity`
//! DIR/roster                  who the members are, once operators have changed them; see `saved_addresses`
//! DIR/diverged                present when this copy was found to differ from the others
//! DIR/old-copy                present when its member was found to have done more than this copy tells
//! DIR/backup                  the last backup that it went on from, as the operator calls it
//! DIR/removed                 present when its member was removed from the ensemble
//! DIR/unfinished              present while a command makes the directory; see `new_dir`
//! DIR/set-aside/ ...          what could not be used any more; see `quarantine`
//! DIR/log/00000001.log ...    segments of the log; see `log`
//! DIR/snapshots/T-I.snap ...  the last snapshots; see `snapshots`
//! ```
//!
//! Knows no Raft type and no meaning of what it keeps: payloads, votes and snapshot heads are bytes. Every format
//! carries a version and checksums; what cannot be read is refused with a sentence, never repaired by guess.
//!
//! Without disk (tests, `dev`): the same code on a temporary directory with `sync: false`. It survives a killed
//! process, as the kernel keeps what was written, and promises nothing after a power loss.

mod data_dir;
mod durable;
mod identity;
mod log;
#[cfg(test)]
mod micro;
mod new_dir;
mod quarantine;
mod saved_addresses;
mod snapshots;
mod space;
mod stopped_dir;

pub(crate) use data_dir::{DataDir, DataDirError};
pub(crate) use identity::Identity;
pub(crate) use log::{EntryId, FlushObserver, FlushReport, Log, LogEntry, LogOptions, OpenError};
pub(crate) use new_dir::NewDir;
pub(crate) use quarantine::{Unusable, quarantine};
pub(crate) use saved_addresses::SavedAddresses;
pub(crate) use snapshots::{CHUNK_BYTES_MAX, SnapshotError, SnapshotReader, SnapshotWriter, Snapshots};
pub(crate) use space::{DiskSpace, NoRoom, Space};
pub(crate) use stopped_dir::StoppedDir;
