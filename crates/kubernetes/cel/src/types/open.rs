//! Schemaless object types for object literals.

use super::{Fields, Type};
use std::sync::Arc;

/// An object type that accepts any field. Nested types are named by their field path.
#[derive(Debug)]
pub(super) struct OpenObject(pub(super) String);

impl Fields for OpenObject {
    fn name(&self) -> &str {
        &self.0
    }

    fn field(&self, _: &str) -> Option<Type> {
        Some(Type::DYN)
    }

    /// Returns the literal type of a nested object, such as `Object.spec`.
    fn made(&self, name: &str) -> Option<Type> {
        Some(Type::object(Arc::new(Self(format!("{}.{name}", self.0)))))
    }
}
