//! A shared pointer that shortens the compiler's `Send` checks.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// An `Arc<T>` that is `Send` and `Sync` because its constructor requires it, not because of the fields of `T`.
///
/// The compiler checks that the future of an `#[async_trait]` method is `Send` by visiting every type that the future can
/// reach, and caches nothing between methods. With a plain `Arc` around the server's state, each such method takes seconds
/// to compile. The price is one indirect call per dereference.
pub(crate) struct ErasedArc<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> ErasedArc<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Clone for ErasedArc<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for ErasedArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        Borrow::<T>::borrow(&*self.0)
    }
}

impl<T: fmt::Debug> fmt::Debug for ErasedArc<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}
