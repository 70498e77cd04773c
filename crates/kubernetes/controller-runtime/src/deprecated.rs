//! Deprecated names of public items.

use crate::{ApiResource, Key, NewEvent, ObjectKey, Queue, Store};

/// The former name of [`NewEvent`].
#[deprecated(note = "renamed to `NewEvent`")]
pub type Note = NewEvent;

impl crate::Client {
    /// The former name of [`Self::wildcard`].
    #[deprecated(note = "renamed to `wildcard`")]
    pub fn every(transport: std::sync::Arc<dyn crate::Transport>) -> Self {
        Self::wildcard(transport)
    }

    /// The former name of [`Self::with_limits`].
    #[deprecated(note = "renamed to `with_limits`")]
    pub fn limited(&self, options: crate::ClientOptions) -> Self {
        self.with_limits(options)
    }
}

impl<K: ApiResource> Store<K> {
    /// The former name of [`Store::assume_deleting`].
    #[deprecated(note = "renamed to `assume_deleting`")]
    pub fn doom(&self, key: &ObjectKey, uid: &str) {
        self.assume_deleting(key, uid);
    }
}

impl<K: Key> Queue<K> {
    /// The former name of [`Queue::remaining_capacity`].
    #[deprecated(note = "renamed to `remaining_capacity`")]
    pub fn room(&self) -> usize {
        self.remaining_capacity()
    }
}
