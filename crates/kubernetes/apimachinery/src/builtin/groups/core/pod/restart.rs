//! Validates the restart policy and restart rules of a single container.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{list_field, str_field};
use serde_json::Value;

pub(super) fn validate(errors: &mut Errors, container: &Value, path: &str) {
    let (policy, rules) = (str_field(container, "restartPolicy"), list_field(container, "restartPolicyRules"));
    if policy.is_empty() && !rules.is_empty() {
        errors.required(&format!("{path}.restartPolicy"), "must specify restartPolicy when restart rules are used");
    }
    let mut check = |field: &str, value: &str, supported: &[&str]| {
        if !supported.contains(&value) {
            errors.unsupported(&format!("{path}.{field}"), value, supported);
        }
    };
    if !policy.is_empty() {
        check("restartPolicy", policy, &["Always", "Never", "OnFailure"]);
    }
    for (i, rule) in rules.iter().enumerate() {
        let (action, operator) = (str_field(rule, "action"), str_field(&rule["exitCodes"], "operator"));
        check(&format!("restartPolicyRules[{i}].action"), action, &["Restart", "RestartAllContainers"]);
        check(&format!("restartPolicyRules[{i}].exitCodes.operator"), operator, &["In", "NotIn"]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rules_need_a_policy_and_known_values() {
        let invalid_fields = |policy: &str, action: &str, operator: &str| {
            let rules = [json!({"action": action, "exitCodes": {"operator": operator, "values": [42]}})];
            let mut errors = Errors::default();
            validate(&mut errors, &json!({"restartPolicy": policy, "restartPolicyRules": rules}), "c");
            errors.finish().into_iter().map(|error| error.field).collect::<Vec<_>>()
        };
        assert!(invalid_fields("Never", "Restart", "In").is_empty());
        assert_eq!(invalid_fields("", "Restart", "NotIn"), ["c.restartPolicy"]);
        assert_eq!(
            invalid_fields("never", "Retry", "Is"),
            ["c.restartPolicy", "c.restartPolicyRules[0].action", "c.restartPolicyRules[0].exitCodes.operator"]
        );
    }
}
