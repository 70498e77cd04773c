//! Limits the work of one validation, and the size of its errors.
//!
//! A custom resource and its schema can each have a million nodes, and `allOf`, `enum` or `pattern` multiply the two.
//! Validation therefore counts *steps*. A step takes a few nanoseconds or allocates one byte.

use super::pattern::Matchers;
use crate::size;
use crate::status::{FieldError, FieldErrorKind, MAX_QUOTED_BYTES, abbreviate};
use serde_json::Value;

/// Maximum errors reported per object.
pub(super) const MAX_ERRORS: usize = 100;
/// Maximum steps per object.
pub(crate) const MAX_STEPS: usize = 64_000_000;
/// The steps for visiting one value.
pub(super) const NODE_STEPS: usize = 8;
/// The steps for building an error, apart from its text.
const ERROR_STEPS: usize = 64;

/// The steps that a validation may still take.
#[derive(Debug)]
pub(super) struct Steps {
    /// `None` once the limit has been exceeded.
    left: Option<usize>,
}

impl Steps {
    /// Counts `steps`. Returns `false` if the limit is exceeded.
    pub(super) fn spend(&mut self, steps: usize) -> bool {
        self.left = self.left.and_then(|left| left.checked_sub(steps));
        self.left.is_some()
    }

    /// Checks that `steps` are left, before work whose cost is known only afterwards. The limit counts as exceeded if
    /// they are not.
    pub(super) fn require(&mut self, steps: usize) -> bool {
        self.left = self.left.filter(|left| *left >= steps);
        self.left.is_some()
    }
}

/// The state of a validation.
#[derive(Debug)]
pub(crate) struct Validation {
    pub(super) errors: Vec<FieldError>,
    pub(super) steps: Steps,
    pub(super) matchers: Matchers,
}

impl Validation {
    pub(crate) fn new(max_steps: usize) -> Self {
        Self { errors: Vec::new(), steps: Steps { left: Some(max_steps) }, matchers: Matchers::default() }
    }

    /// Whether the step limit has been exceeded, which makes the errors unreliable.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.steps.left.is_none()
    }

    /// Whether further checks are pointless.
    pub(super) fn is_finished(&self) -> bool {
        self.errors.len() >= MAX_ERRORS || self.is_exhausted()
    }

    pub(super) fn push(&mut self, error: FieldError) {
        let value_bytes = error.value.as_ref().map_or(0, |value| size::Size::of(value).weight());
        self.steps.spend(ERROR_STEPS + (error.field.len() + error.detail.len()) / 8 + value_bytes);
        if self.errors.len() < MAX_ERRORS {
            let (field, detail) = (abbreviate(&error.field).into_owned(), abbreviate(&error.detail).into_owned());
            self.errors.push(FieldError { field, detail, ..error });
        }
    }

    /// Whether `check` finds no errors. Its errors are discarded.
    pub(super) fn passes(&mut self, check: impl FnOnce(&mut Self)) -> bool {
        let earlier_errors = std::mem::take(&mut self.errors);
        check(self);
        std::mem::replace(&mut self.errors, earlier_errors).is_empty()
    }
}

/// Copies a value for an error, unless it is large.
pub(crate) fn quoted(value: &Value) -> Value {
    match value {
        Value::String(text) => abbreviate(text).into(),
        value if size::exceeds(value, MAX_QUOTED_BYTES) => super::validate::type_name(value).into(),
        value => value.clone(),
    }
}

/// The error for a validation that exceeds its step limit.
pub(super) fn too_complex_error() -> FieldError {
    FieldError {
        kind: FieldErrorKind::Forbidden,
        field: "<nil>".into(),
        value: None,
        detail: "validation exceeds its cost limit: make the object smaller, or use fewer patterns, enum values and \
                 allOf, anyOf or oneOf alternatives in its schema"
            .into(),
    }
}
