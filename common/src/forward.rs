//! Implements `AsyncWrite` for a stream that wraps another one.

/// The methods of `AsyncWrite` for a type that passes its writes to this field unchanged. The caller imports `io`, `Pin`,
/// `Context` and `Poll`.
#[macro_export]
macro_rules! forward_writes {
    ($field:tt) => {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.$field).poll_write(cx, buf)
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            bufs: &[io::IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.$field).poll_write_vectored(cx, bufs)
        }

        $crate::forward_write_control!($field);
    };
}

/// Like [`forward_writes`], for a type that implements `poll_write` and `poll_write_vectored` itself.
#[macro_export]
macro_rules! forward_write_control {
    ($field:tt) => {
        fn is_write_vectored(&self) -> bool {
            self.$field.is_write_vectored()
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.$field).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.$field).poll_shutdown(cx)
        }
    };
}
