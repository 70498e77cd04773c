//! Hides parts of an object from the steps of a write that cannot change them.

use crate::storage::{Kind, Part, meta};
use apimachinery::managed::Element;
use serde_json::{Map, Value};
use std::ops::Deref;

/// An object without some of its fields. Hiding a field moves it out of the object, and dropping the view moves it back,
/// so the cost does not depend on the field's size.
pub(crate) struct ObjectView<'a> {
    object: &'a mut Value,
    hidden: Map<String, Value>,
    managed_fields: Option<Value>,
}

impl<'a> ObjectView<'a> {
    pub(crate) fn new(object: &'a mut Value) -> Self {
        Self { object, hidden: Map::new(), managed_fields: None }
    }

    /// Hides the top-level fields that match `predicate`.
    pub(crate) fn hide(&mut self, predicate: impl Fn(&str, &Value) -> bool) {
        let Some(fields) = self.object.as_object_mut() else { return };
        fields.retain(|name, value| {
            let is_match = predicate(name, value);
            if is_match {
                self.hidden.insert(name.clone(), value.take());
            }
            !is_match
        });
    }

    /// Hides the top-level fields that a write of `part` copies from the stored object. A field that `body` names stays
    /// visible, because a mistake in it is still an error.
    pub(crate) fn hide_protected_fields(&mut self, kind: &Kind, part: Part, body: &Value) {
        let protected = kind.ignored_fields(part);
        if part != Part::Internal && !protected.is_empty() {
            self.hide(|name, _| body.get(name).is_none() && protected.has(&Element::field(name)));
        }
    }

    /// Hides `metadata.managedFields`. Call this before `metadata` is hidden.
    pub(crate) fn hide_managed_fields(&mut self) {
        let metadata = self.object.get_mut("metadata").and_then(Value::as_object_mut);
        let removed = metadata.and_then(|metadata| metadata.remove("managedFields"));
        if removed.is_some() {
            self.managed_fields = removed;
        }
    }

    pub(crate) fn is_hidden(&self, name: &str) -> bool {
        self.hidden.contains_key(name)
    }

    /// The value that [`Self::hide_managed_fields`] has hidden.
    pub(crate) fn managed_fields(&self) -> Option<&Value> {
        self.managed_fields.as_ref()
    }

    /// The caller must undo its changes, because the object receives this value back.
    pub(super) fn managed_fields_mut(&mut self) -> Option<&mut Value> {
        self.managed_fields.as_mut()
    }
}

impl Deref for ObjectView<'_> {
    type Target = Value;

    fn deref(&self) -> &Value {
        self.object
    }
}

impl Drop for ObjectView<'_> {
    fn drop(&mut self) {
        if let Some(fields) = self.object.as_object_mut() {
            fields.extend(std::mem::take(&mut self.hidden));
        }
        if self.managed_fields.is_some() {
            meta::set(meta::metadata_mut(self.object), "managedFields", self.managed_fields.take());
        }
    }
}
