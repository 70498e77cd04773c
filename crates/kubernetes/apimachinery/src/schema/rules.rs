//! CEL validation rules of a schema node (`x-kubernetes-validations`).

use serde_json::Value;

/// An uncompiled validation rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// Expression that must evaluate to true. `self` is the new value and `oldSelf` the old one.
    pub rule: String,
    /// Error message for a violation.
    pub message: String,
    /// Expression that computes the error message.
    pub message_expression: String,
    /// Reason of a violation: `FieldValueInvalid` unless given.
    pub reason: String,
    /// Path of the field to report, relative to the node.
    pub field_path: String,
    /// Whether a rule that uses `oldSelf` also runs when there is no old value.
    pub optional_old_self: bool,
}

impl Rule {
    pub(super) fn from_value(rule: &Value) -> Self {
        let text = |key: &str| rule[key].as_str().unwrap_or_default().to_owned();
        Self {
            rule: text("rule"),
            message: text("message"),
            message_expression: text("messageExpression"),
            reason: text("reason"),
            field_path: text("fieldPath"),
            optional_old_self: rule["optionalOldSelf"].as_bool().unwrap_or_default(),
        }
    }

    /// Serializes the rule as JSON.
    pub fn to_value(&self) -> Value {
        let mut rule = serde_json::Map::new();
        for (key, text) in [
            ("rule", &self.rule),
            ("message", &self.message),
            ("messageExpression", &self.message_expression),
            ("reason", &self.reason),
            ("fieldPath", &self.field_path),
        ] {
            if !text.is_empty() {
                rule.insert(key.into(), text.as_str().into());
            }
        }
        if self.optional_old_self {
            rule.insert("optionalOldSelf".into(), true.into());
        }
        Value::Object(rule)
    }
}
