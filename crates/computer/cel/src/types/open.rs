//! Objects without a schema, which expressions make.

use super::{Fields, Type};
use std::sync::Arc;

/// An object that may have any field. What is made for one of its fields is called after the field's path.
#[derive(Debug)]
pub(super) struct Open(pub(super) String);

impl Fields for Open {
    fn name(&self) -> &str {
        &self.0
    }

    fn field(&self, _: &str) -> Option<Type> {
        Some(Type::DYN)
    }

    fn made(&self, name: &str) -> Option<Type> {
        Some(Type::object(Arc::new(Self(format!("{}.{name}", self.0)))))
    }
}
