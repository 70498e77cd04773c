//! Compares a Pod template that the API server has stored with one that a run has edited.

use super::SOURCE_ANNOTATION;
use crate::objects::{DEPLOYED_AT_ANNOTATION, GIVEN_VARIABLES_ANNOTATION, IMAGE_ANNOTATION};
use crate::text;
use apimachinery::quantity::Quantity;
use serde_json::Value;

/// Whether two templates make the same Pods.
pub(super) fn is_same_template(one: &Value, other: &Value) -> bool {
    normalize("", one) == normalize("", other)
}

/// Returns null for a field that has the API server's default, or no effect on a Pod.
fn normalize(field: &str, value: &Value) -> Value {
    let is_default = match field {
        DEPLOYED_AT_ANNOTATION | GIVEN_VARIABLES_ANNOTATION | IMAGE_ANNOTATION | SOURCE_ANNOTATION => true,
        "successThreshold" | "timeoutSeconds" => value == 1,
        "failureThreshold" => value == 3,
        "defaultMode" => value == 0o644,
        "protocol" => value == "TCP",
        "scheme" => value == "HTTP",
        "value" => value == "",
        _ => false,
    };
    match value {
        _ if is_default => Value::Null,
        Value::String(_) if matches!(field, "cpu" | "memory" | "sizeLimit") => {
            Quantity::from_value(value).map_or_else(|_| value.clone(), |quantity| quantity.milli_value().into())
        }
        Value::Array(items) => {
            let mut items: Vec<Value> = items.iter().map(|item| normalize("", item)).collect();
            if field == "env" {
                items.sort_by(|one, other| text(&one["name"]).cmp(text(&other["name"])));
            }
            items.into()
        }
        Value::Object(fields) => {
            let mut normalized = Value::Null;
            for (name, value) in fields {
                let value = normalize(name, value);
                if !value.is_null() {
                    normalized[name] = value;
                }
            }
            normalized
        }
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn defaults_and_the_spelling_of_quantities_are_no_change() {
        let edited = json!({"probe": {"periodSeconds": 1}, "memory": "1024Mi", "args": ["a", ""]});
        let mut stored = edited.clone();
        stored["probe"]["failureThreshold"] = 3.into();
        stored["memory"] = "1Gi".into();
        stored["securityContext"] = json!({});
        assert!(is_same_template(&edited, &stored));
        for (pointer, value) in
            [("/probe/failureThreshold", json!(4)), ("/memory", json!("2Gi")), ("/args", json!(["a"]))]
        {
            let mut other = stored.clone();
            *other.pointer_mut(pointer).unwrap() = value;
            assert!(!is_same_template(&edited, &other), "{pointer}");
        }
    }
}
