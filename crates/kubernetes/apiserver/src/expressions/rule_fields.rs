//! Validates the fields of a CRD validation rule, other than compiling its expressions.
//!
//! The checks and messages match k8s.io/apiextensions-apiserver.

use apimachinery::schema::{Rule, Schema};
use apimachinery::status::{FieldError, FieldErrorKind};

/// The allowed values of `reason`.
const REASONS: [&str; 4] = ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// Validates the rule at `path`. `schema` is the node to which it is attached.
pub(super) fn check(rule: &Rule, schema: &Schema, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut reject = |kind: FieldErrorKind, field: &str, value: &str, detail: &str| {
        let value = (kind != FieldErrorKind::Required).then(|| value.into());
        errors.push(FieldError { kind, field: format!("{path}.{field}"), value, detail: detail.to_owned() });
    };
    let is_blank = |text: &str| text.trim().is_empty();
    let has_line_break = |text: &str| text.trim().contains(['\n', '\r']);
    let (message, expression) = (&rule.message, &rule.message_expression);
    if is_blank(&rule.rule) {
        reject(FieldErrorKind::Required, "rule", "", "rule is not specified");
    }
    if message.is_empty() && has_line_break(&rule.rule) {
        reject(FieldErrorKind::Required, "message", "", "message must be specified if rule contains line breaks");
    } else if !message.is_empty() && is_blank(message) {
        reject(FieldErrorKind::Invalid, "message", message, "must be non-empty if specified");
    } else if has_line_break(message) {
        reject(FieldErrorKind::Invalid, "message", message, "must not contain line breaks");
    }
    if !expression.is_empty() && is_blank(expression) {
        let cause = "messageExpression must be non-empty if specified";
        reject(FieldErrorKind::Required, "messageExpression", "", cause);
    }
    if !rule.reason.is_empty() && !REASONS.contains(&rule.reason.as_str()) {
        let supported = REASONS.map(|reason| format!("{reason:?}")).join(", ");
        reject(FieldErrorKind::NotSupported, "reason", &rule.reason, &format!("supported values: {supported}"));
    }
    if !rule.field_path.is_empty() && schema.at(&rule.field_path).is_none() {
        reject(FieldErrorKind::Invalid, "fieldPath", &rule.field_path, "must be a valid path");
    }
    errors
}
