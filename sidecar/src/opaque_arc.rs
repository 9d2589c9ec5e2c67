//! A shared pointer that keeps builds short.

use std::{borrow::Borrow, fmt, ops::Deref, sync::Arc};

/// An [`Arc`] that hides its contents from the compiler's checks for `Send` and `Sync`.
///
/// For each task and each request handler, the compiler visits every type that the future can reach, and it caches
/// little of that work. From a handle of a subsystem it can reach most of the server. A trait object ends the search,
/// for the price of an indirect call on each access.
pub(crate) struct OpaqueArc<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> OpaqueArc<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Clone for OpaqueArc<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for OpaqueArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}

impl<T: fmt::Debug> fmt::Debug for OpaqueArc<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}
