//! Runs blocking work on Tokio's thread pool.
//!
//! Tokio compiles its whole task machinery for each type of closure that it is given. This module passes it only one
//! type, so a call costs two allocations instead of about fifty generated functions.

use std::{
    any::Any,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::task::{JoinError, JoinHandle};

type Output = Box<dyn Any + Send>;

/// The result of [`spawn_blocking`]. If this is dropped, the work continues.
#[derive(Debug)]
pub struct BlockingTask<T> {
    handle: JoinHandle<Output>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let output = std::task::ready!(Pin::new(&mut self.handle).poll(cx))?;
        Poll::Ready(Ok(*output.downcast().expect("the work returned a `T`")))
    }
}

/// Starts `work` like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    BlockingTask { handle: spawn_boxed(Box::new(|| Box::new(work()))), output: PhantomData }
}

fn spawn_boxed(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}
