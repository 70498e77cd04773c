//! Deprecated names of public items.

use crate::{ApiResource, Key, NewEvent, ObjectKey, Queue, Store};

/// The former name of [`NewEvent`].
#[deprecated(note = "renamed to `NewEvent`")]
pub type Note = NewEvent;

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
    #[must_use]
    pub fn room(&self) -> usize {
        self.remaining_capacity()
    }
}
