//! Downloading a backup from a member.

use std::{fmt, time::Duration};

use bytes::Bytes;
use quorate_proto::v1::BackupPart;
use tonic::{Code, Status};

use crate::{
    error::{Error, Result},
    runtime::within_shared,
    transport::{failure::Failure, grpc::Streaming},
};

/// The idle timeout of a download. The member sends keepalives while it writes the snapshot.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// A backup file that is being downloaded in chunks. Returned by [`Admin::backup`](crate::Admin::backup).
///
/// The member sends only as fast as the chunks are read. The file contains checksums, which `quorate snapshot verify`
/// checks.
pub struct Backup {
    parts: Streaming<BackupPart>,
    zxid: u64,
    bytes: u64,
    /// The first chunk, until it is read.
    first: Option<Bytes>,
    received: u64,
}

impl Backup {
    /// Waits until the member has written the snapshot.
    pub(crate) async fn begin(mut parts: Streaming<BackupPart>) -> Result<Self> {
        loop {
            let part = next(&mut parts).await?.ok_or_else(|| interrupted("the stream is empty"))?;
            if let Some(head) = part.head {
                return Ok(Self { parts, zxid: head.zxid, bytes: head.bytes, first: Some(part.data), received: 0 });
            }
        }
    }

    /// Returns the last zxid that the backup contains.
    pub fn zxid(&self) -> u64 {
        self.zxid
    }

    /// Returns the size of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the next chunk of the file, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Unreachable`] if the connection fails, the file is truncated, or the member sends nothing for
    /// 30 seconds.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. No chunk is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let chunk = match self.first.take() {
            Some(first) => Some(first),
            None => next(&mut self.parts).await?.map(|part| part.data),
        };
        self.received += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        let truncated = || interrupted(format!("truncated after {} of {} bytes", self.received, self.bytes));
        if chunk.is_none() && self.received != self.bytes { Err(truncated()) } else { Ok(chunk) }
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { zxid, bytes, received, .. } = self;
        f.debug_struct("Backup")
            .field("zxid", zxid)
            .field("bytes", bytes)
            .field("received", received)
            .finish_non_exhaustive()
    }
}

async fn next(parts: &mut Streaming<BackupPart>) -> Result<Option<BackupPart>> {
    let part = within_shared(async { tokio::time::timeout(SILENCE_MAX, parts.message()).await }).await;
    let silent = || interrupted(format!("no data for {SILENCE_MAX:?}"));
    part.map_err(|_elapsed| silent())?.map_err(download_error)
}

fn download_error(status: Status) -> Error {
    // This is how tonic reports a stream that ends within a message. The member's own errors have details.
    if status.code() == Code::Internal && status.details().is_empty() {
        return interrupted(status.message());
    }
    match Failure::from(status) {
        Failure::Refused(_, message) => Error::Refused { message },
        Failure::Unreachable(message) => interrupted(message),
        failure => failure.into(),
    }
}

fn interrupted(cause: impl fmt::Display) -> Error {
    Error::Unreachable { message: format!("cannot download the backup: {cause}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_message_is_an_interruption_and_an_error_of_the_member_is_a_refusal() {
        let of_member = Status::with_details(Code::Internal, "cannot read the file", Bytes::from_static(b"advice"));

        assert!(matches!(download_error(Status::internal("unexpected EOF")), Error::Unreachable { .. }));
        assert!(matches!(download_error(of_member), Error::Refused { .. }));
    }
}
