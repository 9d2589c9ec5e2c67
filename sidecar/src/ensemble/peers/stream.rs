//! Long-lived streams between two members, for replication, forwarding and heartbeats.
//!
//! Each stream has its own TCP connection with length-prefixed messages (see `peer.proto`). They do not use HTTP/2: its
//! flow control and framing are useless for a single stream, and every message would pass through one more task on each
//! side. The task that polls a stream also reads and writes its socket. The TCP stack detects a
//! vanished peer, when sent data stays unacknowledged ([`PeerSockets`](super::socket::PeerSockets)).
//!
//! Heartbeats have their own stream, because linearizable reads and keepalives wait for them. Votes and snapshots are
//! too rare for the cost of HTTP/2 to matter, so they use gRPC on the same port.
//!
//! `TCP_USER_TIMEOUT` and TCP keepalive replace the pings of HTTP/2. The former exists only on Linux, so other kernels
//! report a dead connection after minutes, but elections do not depend on it. Both cover only one hop, so a proxy can
//! hide a dead member. A stream is therefore also replaced when it makes no progress (`ensemble/watchdog.rs`).

use std::{
    io,
    marker::PhantomData,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf, BufMut, BytesMut};
use futures_util::{Sink, SinkExt, Stream, StreamExt, stream::Fuse};
use prost::Message;
use quorate_proto::peer::{StreamAnswer, StreamKind, StreamOpening};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::{Decoder, Encoder, Framed};
use tonic::{Code, Status};

/// The first bytes of a stream connection. They differ from the HTTP/2 preface, which starts with `P`.
pub(crate) const MAGIC: &[u8; 8] = b"QUORATE\n";

/// The size limit of a stream's opening message and of the response to it.
const OPENING_BYTES_MAX: usize = 64 * 1024;

/// The size limit of a peer message. An append request carries at most 1 MiB of entries, or a single entry.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The size of a message's length prefix.
const LENGTH_BYTES: usize = 4;

/// The most memory that is reserved at once for a message, so a forged length cannot force a large allocation.
const RESERVE_BYTES_MAX: usize = 1024 * 1024;

/// The write buffer is flushed at this size, even if more messages are ready.
const WRITE_BYTES: usize = 256 * 1024;

/// A connection that carries length-prefixed messages.
pub(crate) type Frames<Io, Out, In> = Framed<Io, Messages<Out, In>>;

/// A codec for length-prefixed Protobuf messages, which writes `Out` and reads `In`.
#[derive(Debug)]
pub(crate) struct Messages<Out, In> {
    bytes_max: usize,
    /// Counts the reads that have delivered only a part of a message.
    partial_reads: Arc<AtomicU64>,
    direction: PhantomData<fn(Out) -> In>,
}

impl<Out, In> Messages<Out, In> {
    fn new(bytes_max: usize) -> Self {
        Self { bytes_max, partial_reads: Arc::default(), direction: PhantomData }
    }

    fn check_size(&self, bytes: usize) -> io::Result<()> {
        if bytes <= self.bytes_max {
            return Ok(());
        }
        let error = format!(
            "cannot transfer a peer message of {bytes} bytes: the limit is {} bytes; check that both sides run compatible \
         versions, and report a bug if they do",
            self.bytes_max
        );
        Err(io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl<Out: Message, In> Encoder<Out> for Messages<Out, In> {
    type Error = io::Error;

    fn encode(&mut self, message: Out, buffer: &mut BytesMut) -> io::Result<()> {
        let bytes = message.encoded_len();
        self.check_size(bytes)?;
        buffer.reserve(LENGTH_BYTES + bytes);
        buffer.put_u32(bytes as u32);
        message.encode(buffer).expect("the buffer has enough capacity");
        Ok(())
    }
}

impl<Out, In: Message + Default> Decoder for Messages<Out, In> {
    type Item = In;
    type Error = io::Error;

    /// Decodes one message. Its byte fields share the memory of `buffer`.
    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<In>> {
        let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let bytes = u32::from_be_bytes(*length) as usize;
        self.check_size(bytes)?;
        let missing = (LENGTH_BYTES + bytes).saturating_sub(buffer.len());
        if missing > 0 {
            self.partial_reads.fetch_add(1, Ordering::Relaxed);
            buffer.reserve(missing.min(RESERVE_BYTES_MAX));
            return Ok(None);
        }
        buffer.advance(LENGTH_BYTES);
        let message = In::decode(buffer.split_to(bytes).freeze());
        message.map(Some).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

/// Opens a stream on a new peer connection. It sends the items of `outgoing`, and yields the responses.
///
/// # Cancel safety
/// Cancel safe: the connection is closed.
pub(crate) async fn open<Io, S, In>(
    socket: Io,
    opening: StreamOpening,
    outgoing: S,
) -> Result<PeerStream<Io, S, In>, Status>
where
    Io: AsyncRead + AsyncWrite + Unpin,
    S: Stream + Unpin,
    S::Item: Message,
    In: Message + Default,
{
    Ok(PeerStream { frames: begin(socket, opening).await?, outgoing: outgoing.fuse() })
}

/// Sends the opening message, which identifies the caller and the kind of stream, and waits for the peer to accept it.
///
/// # Cancel safety
/// Cancel safe: the connection is closed.
pub(crate) async fn begin<Io, Out, In>(mut socket: Io, opening: StreamOpening) -> Result<Frames<Io, Out, In>, Status>
where
    Io: AsyncRead + AsyncWrite + Unpin,
    Out: Message,
    In: Message + Default,
{
    socket.write_all(MAGIC).await?;
    let mut frames = Framed::new(socket, Messages::<StreamOpening, StreamAnswer>::new(OPENING_BYTES_MAX));
    frames.send(opening).await?;
    let answer = frames.next().await.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))?;
    match Code::from_i32(answer.code) {
        Code::Ok => {}
        code => return Err(Status::new(code, answer.reason)),
    }
    let mut frames = frames.map_codec(|_| Messages::new(MESSAGE_BYTES_MAX));
    frames.set_backpressure_boundary(WRITE_BYTES);
    Ok(frames)
}

/// The initiating side of a peer stream. It ends when the peer closes the connection.
#[derive(Debug)]
pub(crate) struct PeerStream<Io, S: Stream, In> {
    frames: Frames<Io, S::Item, In>,
    outgoing: Fuse<S>,
}

impl<Io, S, In> PeerStream<Io, S, In>
where
    Io: AsyncRead + AsyncWrite + Unpin,
    S: Stream + Unpin,
    S::Item: Message,
    In: Message + Default,
{
    /// Replaces the source of outgoing messages.
    pub(crate) fn set_outgoing(&mut self, outgoing: S) {
        self.outgoing = outgoing.fuse();
    }

    /// The number of reads that have delivered only a part of a response.
    pub(crate) fn partial_reads(&self) -> u64 {
        self.frames.codec().partial_reads.load(Ordering::Relaxed)
    }

    /// Writes outgoing messages until there are none left or the socket would block.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while let Poll::Ready(room) = Pin::new(&mut self.frames).poll_ready(cx) {
            room?;
            match self.outgoing.poll_next_unpin(cx) {
                Poll::Ready(Some(message)) => Pin::new(&mut self.frames).start_send(message)?,
                // Shut down the write side. The peer then closes its side.
                Poll::Ready(None) => return ready_or_later(Pin::new(&mut self.frames).poll_close(cx)),
                Poll::Pending => return ready_or_later(Pin::new(&mut self.frames).poll_flush(cx)),
            }
        }
        Ok(())
    }
}

/// Treats `Pending` as success. The operation has registered the waker, and continues on the next poll.
fn ready_or_later(done: Poll<io::Result<()>>) -> io::Result<()> {
    match done {
        Poll::Ready(result) => result,
        Poll::Pending => Ok(()),
    }
}

impl<Io, S, In> Stream for PeerStream<Io, S, In>
where
    Io: AsyncRead + AsyncWrite + Unpin,
    S: Stream + Unpin,
    S::Item: Message,
    In: Message + Default,
{
    type Item = Result<In, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // Read before writing. Otherwise, a write error could hide the responses that the peer sent before it closed
        // the connection, including the reason for a rejection.
        if let Poll::Ready(answer) = self.frames.poll_next_unpin(cx) {
            return Poll::Ready(answer.map(|answer| answer.map_err(Status::from)));
        }
        match self.poll_send(cx) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(Some(Err(error.into()))),
        }
    }
}

/// An incoming connection whose opening message has been read, but not yet accepted or rejected.
pub(crate) struct Caller<Io> {
    frames: Framed<Io, Messages<StreamAnswer, StreamOpening>>,
    pub(crate) opening: StreamOpening,
}

impl<Io: AsyncRead + AsyncWrite + Unpin> Caller<Io> {
    /// Reads the magic bytes and the opening message, with a timeout of `within`.
    pub(crate) async fn read(mut socket: Io, within: Duration) -> io::Result<Self> {
        let reading = async {
            let mut magic = [0; MAGIC.len()];
            socket.read_exact(&mut magic).await?;
            if &magic != MAGIC {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "unknown protocol on the peer port: expected HTTP/2 or a Quorate peer stream; \
                     clients must use the client port",
                ));
            }
            let mut frames = Framed::new(socket, Messages::new(OPENING_BYTES_MAX));
            let opening = frames.next().await.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))?;
            Ok(Self { frames, opening })
        };
        tokio::time::timeout(within, reading).await.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
    }

    /// The kind of stream; `Unspecified` if this version does not know it.
    pub(crate) fn kind(&self) -> StreamKind {
        self.opening.kind()
    }

    /// Increments `counter` whenever a part of a request arrives, which distinguishes a slow stream from a stuck one.
    pub(crate) fn count_partial_reads(&mut self, counter: Arc<AtomicU64>) {
        self.frames.codec_mut().partial_reads = counter;
    }

    /// Rejects the stream with `status`, and closes the connection.
    pub(crate) async fn refuse(mut self, status: &Status) -> io::Result<()> {
        let reason = status.message().to_owned();
        self.frames.send(StreamAnswer { code: status.code() as i32, reason }).await?;
        self.frames.close().await
    }

    /// Accepts the stream, and returns the sink for responses and the stream of requests.
    pub(crate) async fn accept<Out: Message, In: Message + Default>(
        mut self,
    ) -> io::Result<(impl Sink<Out, Error = io::Error>, impl Stream<Item = io::Result<In>>)>
    where
        Io: 'static,
    {
        self.frames.send(StreamAnswer { code: Code::Ok as i32, reason: String::new() }).await?;
        let mut frames = self.frames.map_codec(|Messages { partial_reads, .. }| Messages::<Out, In> {
            partial_reads,
            ..Messages::new(MESSAGE_BYTES_MAX)
        });
        frames.set_backpressure_boundary(WRITE_BYTES);
        Ok(frames.split())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use quorate_proto::peer::{BarrierReply, DigestMark, Greeting};
    use tokio::io::DuplexStream;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn opening() -> StreamOpening {
        let handshake = Greeting { member_id: 7, ..Greeting::default() };
        StreamOpening { observer: None, greeting: Some(handshake), kind: StreamKind::Forward.into() }
    }

    fn marks(zxids: impl Iterator<Item = u64> + Send + 'static) -> impl Stream<Item = DigestMark> + Unpin {
        stream::iter(zxids.map(|zxid| DigestMark { zxid, digest: 1, known: true }))
    }

    async fn answer_each(socket: DuplexStream) -> io::Result<()> {
        let caller = Caller::read(socket, TIMEOUT).await?;
        assert_eq!((caller.kind(), caller.opening.clone()), (StreamKind::Forward, opening()));
        let (answers, asked) = caller.accept::<BarrierReply, DigestMark>().await?;
        asked.map(|mark| Ok(BarrierReply { number: mark?.zxid, log_index: 0 })).forward(answers).await
    }

    #[quorate_testkit::test]
    async fn responses_arrive_in_order_and_the_stream_closes_cleanly() {
        // The buffer is smaller than a message, so every message arrives in several reads.
        let (near, far) = tokio::io::duplex(5);
        let answering = tokio::spawn(answer_each(far));

        let answers = open::<_, _, BarrierReply>(near, opening(), marks(1..=1_000)).await.unwrap();
        let numbers: Vec<u64> = answers.map(|answer| answer.unwrap().number).collect().await;

        assert_eq!(numbers, (1..=1_000).collect::<Vec<_>>());
        answering.await.unwrap().unwrap();
    }

    #[quorate_testkit::test]
    async fn rejection_carries_its_status_code_and_reason() {
        let (near, far) = tokio::io::duplex(1_000);
        let refusing = tokio::spawn(async {
            let caller = Caller::read(far, TIMEOUT).await.unwrap();
            caller.refuse(&Status::failed_precondition("another list")).await.unwrap();
        });

        let refused = open::<_, _, BarrierReply>(near, opening(), marks(0..0)).await.map(|_| ()).unwrap_err();

        assert_eq!((refused.code(), refused.message()), (Code::FailedPrecondition, "another list"));
        refusing.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn malformed_or_incomplete_opening_is_rejected() {
        for opening in
            [&b"QUOTATION"[..], b"QUORATE\n\xff\xff\xff\xff", b"QUORATE\n\0\0\0\x02\xff\xff", b"QUORATE\n", b"Q"]
        {
            let (mut near, far) = tokio::io::duplex(1_000);
            near.write_all(opening).await.unwrap();

            assert!(Caller::read(far, TIMEOUT).await.is_err(), "{opening:?}");
        }
    }

    #[test]
    fn length_prefix_alone_does_not_allocate_the_message() {
        let mut codec = Messages::<BarrierReply, DigestMark>::new(MESSAGE_BYTES_MAX);
        let mut buffer = BytesMut::from(&(MESSAGE_BYTES_MAX as u32).to_be_bytes()[..]);

        assert_eq!(codec.decode(&mut buffer).unwrap(), None);

        assert!(buffer.capacity() <= 2 * RESERVE_BYTES_MAX, "{}", buffer.capacity());
        let mut too_long = BytesMut::from(&(MESSAGE_BYTES_MAX as u32 + 1).to_be_bytes()[..]);
        assert!(codec.decode(&mut too_long).is_err());
    }

    #[quorate_testkit::test]
    async fn responses_received_before_a_disconnect_are_delivered() {
        let (near, far) = tokio::io::duplex(1_000);
        let answering = tokio::spawn(async {
            let caller = Caller::read(far, TIMEOUT).await.unwrap();
            let (mut answers, _asked) = caller.accept::<BarrierReply, DigestMark>().await.unwrap();
            answers.send(BarrierReply { number: 7, log_index: 0 }).await.unwrap();
        });
        let endless = stream::repeat(DigestMark::default());
        let mut answers = open::<_, _, BarrierReply>(near, opening(), endless).await.unwrap();
        answering.await.unwrap();

        assert_eq!(answers.next().await.unwrap().unwrap().number, 7);
        assert!(answers.next().await.is_none_or(|ended| ended.is_err()));
    }

    #[quorate_testkit::test]
    async fn truncated_or_malformed_message_is_an_error() {
        for rest in [&b"\0\0\0\x09abc"[..], b"\0\0\0\x02\xff\xff"] {
            let (near, far) = tokio::io::duplex(1_000);
            tokio::spawn(async move {
                let caller = Caller::read(far, TIMEOUT).await.unwrap();
                let mut socket = caller.frames.into_inner();
                socket.write_all(b"\0\0\0\0").await.unwrap();
                socket.write_all(rest).await.unwrap();
            });

            let mut answers =
                open::<_, _, BarrierReply>(near, opening(), stream::pending::<DigestMark>()).await.unwrap();

            assert!(answers.next().await.unwrap().is_err(), "{rest:?}");
        }
    }
}
