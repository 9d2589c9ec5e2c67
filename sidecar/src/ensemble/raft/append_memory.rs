//! What leaders may have sent to this member that its log has not taken yet: room that all their log streams share.
//!
//! A leader whose connection breaks connects anew and sends again what was not acknowledged, while the first copies still
//! wait for the disk. So room belongs to the entries, not to the stream that brought them: they give it back when they
//! are gone from memory, whatever became of the stream. Heartbeats and votes need none.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_proto::peer::{AppendRequest, entry::Payload};
use quorate_tree::MemberId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Entries that wait for the log; a larger request needs all of it. When it is full, log streams are not read.
pub(crate) const INTAKE_BYTES_MAX: usize = 32 << 20;

/// The log streams of this member's peers.
#[derive(Debug)]
pub(crate) struct AppendMemory {
    room: Arc<Semaphore>,
    /// How many have come.
    arrivals: AtomicU64,
    /// The newest one of each peer, with what ends it.
    streams: Mutex<BTreeMap<MemberId, (Arrival, CancellationToken)>>,
}

/// The position of a stream among all that have come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Arrival(u64);

/// Bytes that have their room for as long as they are in memory.
struct CountedBytes {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Default for AppendMemory {
    fn default() -> Self {
        let room = Arc::new(Semaphore::new(INTAKE_BYTES_MAX));
        Self { room, arrivals: AtomicU64::default(), streams: Mutex::default() }
    }
}

impl AppendMemory {
    /// A stream has come. Others may come before it is known whose it is.
    pub(crate) fn arrival(&self) -> Arrival {
        Arrival(self.arrivals.fetch_add(1, Ordering::Relaxed))
    }

    /// Notes a stream of a peer and ends the one before. Nobody reads that one while there is no room, so nobody would see
    /// that its connection broke. The token tells when the new one is to end for the same reason; there is none if a later
    /// one was noted already.
    pub(crate) fn succeed(&self, peer: MemberId, arrival: Arrival) -> Option<CancellationToken> {
        let mut streams = self.streams.lock();
        if streams.get(&peer).is_some_and(|(newest, _)| *newest > arrival) {
            return None;
        }
        let replaced = CancellationToken::new();
        if let Some((_, before)) = streams.insert(peer, (arrival, replaced.clone())) {
            before.cancel();
        }
        Some(replaced)
    }

    /// Waits until there is room for a request, and gives it that.
    ///
    /// # Cancel safety
    /// Not cancel safe: the request is lost.
    pub(crate) async fn admit(&self, mut request: AppendRequest) -> AppendRequest {
        let bytes = request.encoded_len().min(INTAKE_BYTES_MAX) as u32;
        // The entries of a request go on together, so the last one stands for all. Only these have any size.
        let last = request.entries.iter_mut().rev().find_map(|entry| match &mut entry.payload {
            Some(Payload::Batch(batch)) => Some(batch),
            _ => None,
        });
        if let Some(last) = last {
            let room = self.room.clone().acquire_many_owned(bytes).await.expect("it is never closed");
            *last = Bytes::from_owner(CountedBytes { bytes: std::mem::take(last), _room: room });
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quorate_proto::peer::Entry;

    use super::*;

    fn request(bytes: usize) -> AppendRequest {
        let entry = Entry { log_id: None, payload: Some(Payload::Batch(vec![7; bytes].into())) };
        AppendRequest { entries: vec![entry], ..AppendRequest::default() }
    }

    #[test]
    fn entries_have_room_for_as_long_as_they_are_in_memory() {
        let append_memory = AppendMemory::default();
        let mut waiting = Vec::new();
        while let Some(admitted) = append_memory.admit(request(1 << 20)).now_or_never() {
            waiting.push(admitted);
        }
        assert_eq!(waiting.len(), 31, "each is a little more than its data");

        let heartbeat = append_memory.admit(AppendRequest::default()).now_or_never();
        let gone = waiting.pop();
        drop(gone);

        assert!(heartbeat.is_some(), "what brings no entries needs no room");
        assert_eq!(append_memory.admit(request(1 << 20)).now_or_never(), Some(request(1 << 20)));
    }

    #[test]
    fn request_that_is_larger_than_all_room_comes_in_alone() {
        let append_memory = AppendMemory::default();
        let small = append_memory.admit(request(1)).now_or_never().unwrap();
        assert!(append_memory.admit(request(2 * INTAKE_BYTES_MAX)).now_or_never().is_none());
        drop(small);

        let large = append_memory.admit(request(2 * INTAKE_BYTES_MAX)).now_or_never().unwrap();

        assert!(append_memory.admit(request(1)).now_or_never().is_none());
        drop(large);
        assert!(append_memory.admit(request(1)).now_or_never().is_some());
    }

    #[test]
    fn newer_stream_ends_the_one_before_of_the_same_peer() {
        let append_memory = AppendMemory::default();
        let [late, first, second] = std::array::from_fn(|_| append_memory.arrival());
        let other = append_memory.succeed(MemberId(2), first).unwrap();
        let first = append_memory.succeed(MemberId(1), first).unwrap();

        let second = append_memory.succeed(MemberId(1), second).unwrap();

        assert!(first.is_cancelled());
        assert!(append_memory.succeed(MemberId(1), late).is_none(), "its peer has given it up");
        assert!(!second.is_cancelled() && !other.is_cancelled());
    }
}
