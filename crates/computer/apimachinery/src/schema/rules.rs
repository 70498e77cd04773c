//! Rules in the Common Expression Language that a schema's author wrote for a node
//! (`x-kubernetes-validations`).

use serde_json::Value;

/// One rule, as it is written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// The expression, true for what is allowed. `self` is the node, `oldSelf` what it was.
    pub rule: String,
    /// What a violation says.
    pub message: String,
    /// An expression for what a violation says.
    pub message_expression: String,
    /// Reason of a violation: `FieldValueInvalid` unless given.
    pub reason: String,
    /// The field that a violation is about, below the node.
    pub field_path: String,
    /// Whether a rule with `oldSelf` also holds for what is new.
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

    /// The rule as it was written.
    #[must_use]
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
