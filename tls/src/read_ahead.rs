//! A socket that reads more than it is asked for. rustls asks for 4 KiB at a time, so a full record would take five system calls.

use std::{
    io,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

const READ_BYTES_MAX: usize = 32 * 1024;

/// Unlike a `BufReader`, it holds no memory while it is idle.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    pub(crate) socket: TcpStream,
    rest: io::Cursor<Vec<u8>>,
}

impl ReadAhead {
    pub(crate) fn new(socket: TcpStream) -> Self {
        Self { socket, rest: io::Cursor::default() }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.rest.get_ref().is_empty() {
            let mut room = [const { MaybeUninit::uninit() }; READ_BYTES_MAX];
            let mut read = ReadBuf::uninit(&mut room);
            ready!(Pin::new(&mut self.socket).poll_read(cx, &mut read))?;
            let (asked, rest) = read.filled().split_at(buf.remaining().min(read.filled().len()));
            buf.put_slice(asked);
            self.rest = io::Cursor::new(rest.to_vec());
        } else {
            ready!(Pin::new(&mut self.rest).poll_read(cx, buf))?;
            if self.rest.position() == self.rest.get_ref().len() as u64 {
                self.rest = io::Cursor::default();
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAhead {
    quorate_common::forward_writes!(socket);
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn small_reads_return_all_bytes_in_order_and_free_the_buffer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut writer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut reader = ReadAhead::new(listener.accept().await.unwrap().0);
        let sent: Vec<u8> = (0..50_000_u32).flat_map(u32::to_be_bytes).collect();

        tokio::join!(async { writer.write_all(&sent).await.unwrap() }, async {
            for expected in 0..50_000 {
                assert_eq!(reader.read_u32().await.unwrap(), expected);
            }
        });

        assert_eq!(reader.rest.get_ref().capacity(), 0);
    }
}
