//! Runs blocking work on Tokio's thread pool.
//!
//! Tokio compiles its whole task machinery for each type of closure that it is given. This module passes it only one
//! type, so a call costs two allocations instead of about fifty generated functions.

use std::{
    any::Any,
    marker::PhantomData,
    ops::{Deref, DerefMut},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    runtime::Handle,
    task::{JoinError, JoinHandle},
};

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

/// Owns open files, and closes them on the blocking pool. On a network volume, closing waits for the file server.
#[derive(Debug)]
pub(crate) struct ClosedOnPool<T: Send + 'static>(Option<T>);

impl<T: Send> ClosedOnPool<T> {
    pub(crate) fn new(files: T) -> Self {
        Self(Some(files))
    }
}

impl<T: Send> Deref for ClosedOnPool<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the value")
    }
}

impl<T: Send> DerefMut for ClosedOnPool<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("only `drop` takes the value")
    }
}

impl<T: Send> Drop for ClosedOnPool<T> {
    fn drop(&mut self) {
        if Handle::try_current().is_ok() {
            let files = self.0.take();
            spawn_blocking(move || drop(files));
        }
    }
}
