//! What is found out about a request while it is answered, for the `annotations` of its event.

use apimachinery::validation::qualified_name;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Bytes of all notes about one request; what comes after them is left out.
const MAX_BYTES: usize = 1 << 20;

/// Notes about one request. Clones are the same notes. Nothing is kept of a request that is not written down.
#[derive(Clone, Debug, Default)]
pub struct Notes(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    /// Whether objects are written down, too.
    with_objects: bool,
    notes: Mutex<BTreeMap<String, String>>,
}

impl Notes {
    /// For a request that is written down, with its object or without.
    pub(super) fn new(with_objects: bool) -> Self {
        Self(Some(Arc::new(Inner { with_objects, notes: Mutex::default() })))
    }

    /// Notes something under a key such as `example.com/name`; any other key is none. What was noted under it first
    /// stays.
    pub(crate) fn add(&self, key: &str, value: impl FnOnce() -> String) {
        let Some(inner) = &self.0 else { return };
        if !key.contains('/') || !qualified_name(key).is_empty() {
            tracing::warn!(key, "no key of an audit annotation");
            return;
        }
        let mut notes = inner.notes();
        if notes.contains_key(key) {
            return;
        }
        let value = value();
        let taken: usize = notes.iter().map(|(key, value)| key.len() + value.len()).sum();
        if taken + key.len() + value.len() <= MAX_BYTES {
            notes.insert(key.to_owned(), value);
        }
    }

    /// The same for what has parts of objects in it.
    pub(crate) fn add_of_objects(&self, key: &str, value: impl FnOnce() -> String) {
        if self.0.as_ref().is_some_and(|inner| inner.with_objects) {
            self.add(key, value);
        }
    }

    /// What was noted.
    pub(super) fn take(&self) -> BTreeMap<String, String> {
        self.0.as_ref().map(|inner| std::mem::take(&mut *inner.notes())).unwrap_or_default()
    }
}

impl Inner {
    fn notes(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    //! What is kept.

    use super::*;

    #[test]
    fn notes_are_kept_once_under_proper_keys_and_only_if_wanted() {
        let noted = |notes: Notes| {
            let long = "a".repeat(MAX_BYTES);
            for (key, value) in [("a.b/c", "1"), ("a.b/c", "2"), ("c", "3"), ("a.b/c/d", "4"), ("a.b/long", &long)] {
                notes.add(key, || value.to_owned());
            }
            notes.add_of_objects("a.b/object", || "5".into());
            notes.take().into_iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(noted(Notes::new(false)), ["a.b/c=1"]);
        assert_eq!(noted(Notes::new(true)), ["a.b/c=1", "a.b/object=5"]);
        assert_eq!(noted(Notes::default()), [""; 0]);
    }
}
