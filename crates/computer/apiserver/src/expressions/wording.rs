//! What a rule of a schema says besides its expressions, checked when a definition brings it. Pure.
//!
//! Source: the validation of k8s.io/apiextensions-apiserver, in its words.

use apimachinery::schema::{Rule, Schema};
use apimachinery::status::{FieldError, FieldErrorKind};

/// What a violation can be.
const REASONS: [&str; 4] = ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// Every mistake of a rule at `path`, which is one of a node with this schema.
pub(super) fn check(rule: &Rule, schema: &Schema, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut refuse = |kind: FieldErrorKind, field: &str, value: &str, detail: &str| {
        let value = (kind != FieldErrorKind::Required).then(|| value.into());
        errors.push(FieldError { kind, field: format!("{path}.{field}"), value, detail: detail.to_owned() });
    };
    let is_blank = |text: &str| text.trim().is_empty();
    let breaks = |text: &str| text.trim().contains(['\n', '\r']);
    let (message, expression) = (&rule.message, &rule.message_expression);
    if is_blank(&rule.rule) {
        refuse(FieldErrorKind::Required, "rule", "", "rule is not specified");
    }
    if message.is_empty() && breaks(&rule.rule) {
        refuse(FieldErrorKind::Required, "message", "", "message must be specified if rule contains line breaks");
    } else if !message.is_empty() && is_blank(message) {
        refuse(FieldErrorKind::Invalid, "message", message, "must be non-empty if specified");
    } else if breaks(message) {
        refuse(FieldErrorKind::Invalid, "message", message, "must not contain line breaks");
    }
    if !expression.is_empty() && is_blank(expression) {
        let why = "messageExpression must be non-empty if specified";
        refuse(FieldErrorKind::Required, "messageExpression", "", why);
    }
    if !rule.reason.is_empty() && !REASONS.contains(&rule.reason.as_str()) {
        let supported = REASONS.map(|reason| format!("{reason:?}")).join(", ");
        refuse(FieldErrorKind::NotSupported, "reason", &rule.reason, &format!("supported values: {supported}"));
    }
    if !rule.field_path.is_empty() && schema.at(&rule.field_path).is_none() {
        refuse(FieldErrorKind::Invalid, "fieldPath", &rule.field_path, "must be a valid path");
    }
    errors
}
