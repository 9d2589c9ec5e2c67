//! The forwarding streams from the members to this leader. A member has one, or briefly two if it reconnected before
//! the leader noticed that the first had closed.

use std::collections::{BTreeMap, HashMap};

use quorate_proto::peer;
use quorate_tree::MemberId;
use tokio::sync::mpsc;

use super::queue::{Sender, StreamId};

/// The open streams. Removing one closes it, and its member then reconnects to the current leader.
#[derive(Debug, Default)]
pub(super) struct Streams(HashMap<StreamId, OpenStream>);

#[derive(Debug)]
struct OpenStream {
    from: Sender,
    answers: mpsc::Sender<peer::LeaderFrame>,
    /// Whether the member's disk is below its reserve.
    disk_low: bool,
}

impl Streams {
    pub(super) fn open(&mut self, stream: StreamId, from: Sender, answers: mpsc::Sender<peer::LeaderFrame>) {
        self.0.insert(stream, OpenStream { from, answers, disk_low: false });
    }

    /// Records whether `frame` reports low disk space. Returns its sender, or `None` if the stream is closed.
    pub(super) fn heard(&mut self, stream: StreamId, frame: &peer::ForwardFrame) -> Option<Sender> {
        let open = self.0.get_mut(&stream)?;
        open.disk_low = frame.disk_low;
        Some(open.from)
    }

    /// Sends a response if the stream is open. If its channel is full, closes the stream and returns `true`.
    #[must_use]
    pub(super) fn answer(&mut self, stream: StreamId, frame: peer::LeaderFrame) -> bool {
        let is_stuck = self.0.get(&stream).is_some_and(|open| open.answers.try_send(frame).is_err());
        if is_stuck {
            self.end(stream);
        }
        is_stuck
    }

    /// Sends an optional notification to another member, unless its channel is already half full.
    pub(super) fn tell(&self, stream: StreamId, me: MemberId, frame: peer::LeaderFrame) {
        if let Some(open) = self.0.get(&stream).filter(|open| open.from.member != me)
            && open.answers.capacity() > open.answers.max_capacity() / 2
        {
            // The member may have disconnected.
            _ = open.answers.try_send(frame);
        }
    }

    pub(super) fn end(&mut self, stream: StreamId) {
        self.0.remove(&stream);
    }

    /// Whether the disk of each connected member is below its reserve.
    pub(super) fn disks_low(&self) -> BTreeMap<MemberId, bool> {
        self.0.values().map(|open| (open.from.member, open.disk_low)).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::error::TryRecvError;

    use super::*;

    const STREAM: StreamId = StreamId(1);
    const FROM: Sender = Sender { member: MemberId(2), incarnation: 3 };

    fn streams() -> (Streams, mpsc::Receiver<peer::LeaderFrame>) {
        let mut streams = Streams::default();
        // With a capacity of one, the second unread response closes the stream.
        let (answers, receiver) = mpsc::channel(1);
        streams.open(STREAM, FROM, answers);
        (streams, receiver)
    }

    #[test]
    fn frame_of_a_closed_stream_is_ignored() {
        let (mut streams, mut answers) = streams();
        let frame = peer::ForwardFrame { disk_low: true, ..peer::ForwardFrame::default() };
        assert_eq!(streams.heard(STREAM, &frame), Some(FROM));
        assert_eq!(streams.disks_low(), [(FROM.member, true)].into());

        streams.end(STREAM);

        assert_eq!(streams.heard(STREAM, &frame), None);
        assert_eq!(answers.try_recv(), Err(TryRecvError::Disconnected));
        assert!(!streams.answer(STREAM, peer::LeaderFrame::default()), "the stream is already closed");
    }

    #[test]
    fn stream_is_closed_when_its_member_stops_reading() {
        let (mut streams, mut answers) = streams();
        assert!(!streams.answer(STREAM, peer::LeaderFrame::default()));

        assert!(streams.answer(STREAM, peer::LeaderFrame::default()));

        assert!(answers.try_recv().is_ok());
        assert_eq!(answers.try_recv(), Err(TryRecvError::Disconnected));
    }
}
