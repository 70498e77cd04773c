//! Collects the `annotations` of a request's audit event while the request is served.

use apimachinery::validation::qualified_name;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum total size of the annotations of one request. Annotations that do not fit are dropped.
const MAX_BYTES: usize = 1 << 20;

/// The audit annotations of one request. Clones share the same map.
///
/// The default value discards all annotations. It is used for requests that are not audited.
#[derive(Clone, Debug, Default)]
pub struct AuditAnnotations(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    /// Whether the audit level includes request objects.
    with_objects: bool,
    annotations: Mutex<BTreeMap<String, String>>,
}

impl AuditAnnotations {
    /// Creates the collector for an audited request.
    pub(crate) fn new(with_objects: bool) -> Self {
        Self(Some(Arc::new(Inner { with_objects, annotations: Mutex::default() })))
    }

    /// Adds an annotation. The key must have a prefix, as in `example.com/name`. The first value for a key wins.
    pub(crate) fn add(&self, key: &str, value: impl FnOnce() -> String) {
        let Some(inner) = &self.0 else { return };
        if !key.contains('/') || !qualified_name(key).is_empty() {
            tracing::warn!(key, "ignoring audit annotation with an invalid key");
            return;
        }
        let mut annotations = inner.annotations();
        if annotations.contains_key(key) {
            return;
        }
        let value = value();
        let used_bytes: usize = annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
        if used_bytes + key.len() + value.len() <= MAX_BYTES {
            annotations.insert(key.to_owned(), value);
        }
    }

    /// Adds an annotation that contains object data, if the audit level includes request objects.
    pub(crate) fn add_object_data(&self, key: &str, value: impl FnOnce() -> String) {
        if self.0.as_ref().is_some_and(|inner| inner.with_objects) {
            self.add(key, value);
        }
    }

    /// Removes and returns all annotations.
    pub(crate) fn take(&self) -> BTreeMap<String, String> {
        self.0.as_ref().map(|inner| std::mem::take(&mut *inner.annotations())).unwrap_or_default()
    }
}

impl Inner {
    fn annotations(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.annotations.lock()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn keeps_the_first_value_of_valid_keys_at_the_audit_level() {
        let collect = |annotations: AuditAnnotations| {
            let long = "a".repeat(MAX_BYTES);
            for (key, value) in [("a.b/c", "1"), ("a.b/c", "2"), ("c", "3"), ("a.b/c/d", "4"), ("a.b/long", &long)] {
                annotations.add(key, || value.to_owned());
            }
            annotations.add_object_data("a.b/object", || "5".into());
            annotations.take().into_iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(collect(AuditAnnotations::new(false)), ["a.b/c=1"]);
        assert_eq!(collect(AuditAnnotations::new(true)), ["a.b/c=1", "a.b/object=5"]);
        assert_eq!(collect(AuditAnnotations::default()), [""; 0]);
    }
}
