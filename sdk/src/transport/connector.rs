//! A source of byte streams that the application supplies in place of TCP.

use std::{fmt, io, sync::Arc};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream that can carry a connection.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Io for S {}

type Connecting = BoxFuture<'static, io::Result<Box<dyn Io>>>;

/// The function passed to [`Client::with_connector`](crate::Client::with_connector).
#[derive(Clone)]
pub(crate) struct StreamConnector(Arc<dyn Fn() -> Connecting + Send + Sync>);

impl StreamConnector {
    pub(crate) fn new<F, Fut, S>(connect: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        Self(Arc::new(move || {
            let connecting = connect();
            Box::pin(async move { Ok(Box::new(connecting.await?) as Box<dyn Io>) })
        }))
    }

    pub(super) fn connect(&self) -> Connecting {
        (self.0)()
    }
}

impl PartialEq for StreamConnector {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for StreamConnector {}

impl fmt::Debug for StreamConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StreamConnector(..)")
    }
}
