//! Streams a snapshot file to an operator as a backup.
//!
//! There is no task and no read-ahead: a chunk is read only when the connection polls for it.

use std::{io::Read, pin::Pin, sync::Arc, time::Duration};

use futures_util::{Stream, TryStreamExt as _, stream};
use quorate_proto::v1::{BackupHead, BackupPart};
use tonic::{Code, Status};

use super::{cannot, server_name};
use crate::{advice::Diagnostic, blocking::spawn_blocking, ensemble::SnapshotCopy, front::Member};

/// The size of each chunk of the stream.
const CHUNK_BYTES: usize = 256 << 10;

/// A member that has not caught up by then has no quorum or is overloaded, so the client should try another one.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(3);

/// The interval of the empty keepalive messages that are sent while the snapshot is being written.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) type Parts = Pin<Box<dyn Stream<Item = Result<BackupPart, Status>> + Send>>;

enum State {
    Writing(Pin<Box<dyn Future<Output = Result<SnapshotCopy, Status>> + Send>>),
    Reading(SnapshotCopy),
}

/// Starts the stream once this member has applied every write that was acknowledged before the call.
pub(super) async fn begin(member: Arc<Member>) -> Result<Parts, Status> {
    let id = member.id();
    let failed = move |status: Status| cannot(status.code(), format!("take a backup on {}", server_name(id)), &status);
    let caught_up = tokio::time::timeout(CATCH_UP_WITHIN, member.ensemble().catch_up()).await;
    let caught_up = caught_up.map_err(|_elapsed| {
        failed(
            Diagnostic::new(format!("timed out after {CATCH_UP_WITHIN:?} catching up with the leader"))
                .with_hint("check the quorum with `quorate status`")
                .into_status(Code::Unavailable),
        )
    })?;
    caught_up.map_err(|stopped| failed(Diagnostic::from(&stopped).into_status(Code::Unavailable)))?;
    let writing = async move {
        let written = member.ensemble().back_up().await;
        written.map_err(|error| Diagnostic::from(&error).into_status(Code::Internal))
    };
    Ok(Box::pin(stream::try_unfold(State::Writing(Box::pin(writing)), next).map_err(failed)))
}

async fn next(state: State) -> Result<Option<(BackupPart, State)>, Status> {
    match state {
        State::Writing(mut writing) => match tokio::time::timeout(KEEPALIVE_INTERVAL, &mut writing).await {
            Err(_elapsed) => Ok(Some((BackupPart::default(), State::Writing(writing)))),
            Ok(written) => {
                let copy = written?;
                let head = BackupHead { zxid: copy.zxid.0, bytes: copy.bytes };
                let first = read(copy).await?;
                Ok(first.map(|(part, state)| (BackupPart { head: Some(head), ..part }, state)))
            }
        },
        State::Reading(copy) => read(copy).await,
    }
}

async fn read(mut copy: SnapshotCopy) -> Result<Option<(BackupPart, State)>, Status> {
    let zxid = copy.zxid;
    let reading = spawn_blocking(move || {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        (&mut *copy.file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        std::io::Result::Ok((chunk, copy))
    });
    let read = reading.await.map_err(|panicked| {
        Diagnostic::new(format!("failed to read the snapshot at zxid {zxid}: {panicked}"))
            .with_hint("report this as a bug")
            .into_status(Code::Internal)
    })?;
    let (chunk, copy) = read.map_err(|error| {
        Diagnostic::new(format!("failed to read the snapshot at zxid {zxid}: {error}"))
            .with_hint("check the server's disk, or use another member")
            .into_status(Code::Internal)
    })?;
    let part = BackupPart { data: chunk.into(), head: None };
    Ok((!part.data.is_empty()).then_some((part, State::Reading(copy))))
}
