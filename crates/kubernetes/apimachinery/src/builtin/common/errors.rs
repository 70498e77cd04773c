//! Collects field validation errors with upstream's messages.

use crate::status::{FieldError, FieldErrorKind};
use serde_json::Value;

/// The message for a field that may not change.
pub(crate) const IMMUTABLE_MESSAGE: &str = "field is immutable";

/// Violations found so far.
#[derive(Debug, Default)]
pub(crate) struct Errors(Vec<FieldError>);

/// Maximum errors reported per object.
pub(crate) const MAX_ERRORS: usize = 100;

impl Errors {
    fn push(&mut self, kind: FieldErrorKind, field: &str, value: Option<Value>, detail: impl Into<String>) {
        if self.0.len() >= MAX_ERRORS {
            return;
        }
        self.0.push(FieldError { kind, field: field.to_owned(), value, detail: detail.into() });
    }

    pub(crate) fn required(&mut self, field: &str, detail: &str) {
        self.push(FieldErrorKind::Required, field, None, detail);
    }

    pub(crate) fn invalid(&mut self, field: &str, value: impl Into<Value>, detail: impl Into<String>) {
        self.push(FieldErrorKind::Invalid, field, Some(value.into()), detail);
    }

    /// Adds an `Invalid` error for each message.
    pub(crate) fn add_messages(&mut self, field: &str, value: &str, messages: Vec<String>) {
        for message in messages {
            self.invalid(field, value, message);
        }
    }

    pub(crate) fn duplicate(&mut self, field: &str, value: impl Into<Value>) {
        self.push(FieldErrorKind::Duplicate, field, Some(value.into()), "");
    }

    pub(crate) fn not_found(&mut self, field: &str, value: impl Into<Value>) {
        self.push(FieldErrorKind::NotFound, field, Some(value.into()), "");
    }

    pub(crate) fn forbidden(&mut self, field: &str, detail: impl Into<String>) {
        self.push(FieldErrorKind::Forbidden, field, None, detail);
    }

    pub(crate) fn unsupported(&mut self, field: &str, value: &str, supported: &[&str]) {
        let quoted: Vec<_> = supported.iter().map(|allowed| format!("{allowed:?}")).collect();
        let detail = format!("supported values: {}", quoted.join(", "));
        self.push(FieldErrorKind::NotSupported, field, Some(value.into()), detail);
    }

    pub(crate) fn too_long(&mut self, field: &str, limit: usize) {
        self.push(FieldErrorKind::TooLong, field, None, format!("may not be more than {limit} bytes"));
    }

    /// Reports a list with more than `limit` items.
    pub(crate) fn too_many(&mut self, field: &str, item_count: usize, limit: usize) {
        self.push(FieldErrorKind::TooMany, field, Some(item_count.into()), format!("must have at most {limit} items"));
    }

    /// Requires `value` to be non-negative if set.
    pub(crate) fn check_non_negative(&mut self, field: &str, value: Option<i64>) {
        if let Some(value) = value.filter(|value| *value < 0) {
            self.invalid(field, value, "must be greater than or equal to 0");
        }
    }

    /// Requires `text` to have at most `limit` bytes.
    pub(crate) fn check_length(&mut self, field: &str, text: &str, limit: usize) {
        if text.len() > limit {
            self.too_long(field, limit);
        }
    }

    /// Requires a valid port number.
    pub(crate) fn check_port(&mut self, field: &str, value: i64) {
        if !(1..=65535).contains(&value) {
            self.invalid(field, value, "must be between 1 and 65535, inclusive");
        }
    }

    /// Requires a valid IP address.
    pub(crate) fn check_ip(&mut self, field: &str, value: &str) {
        if !super::names::is_ip(value) {
            self.invalid(field, value, "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)");
        }
    }

    /// Requires `key` to be unchanged between `old` and `new`.
    pub(crate) fn check_immutable(&mut self, field: &str, new: &Value, old: &Value, key: &str) {
        if !super::value::field_equals(new, old, key) {
            self.invalid(field, new.get(key).cloned().unwrap_or_default(), IMMUTABLE_MESSAGE);
        }
    }

    /// Appends errors up to the limit.
    pub(crate) fn extend(&mut self, errors: Vec<FieldError>) {
        let remaining = MAX_ERRORS.saturating_sub(self.0.len());
        self.0.extend(errors.into_iter().take(remaining));
    }

    pub(crate) fn finish(self) -> Vec<FieldError> {
        self.0
    }
}
