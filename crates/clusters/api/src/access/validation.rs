//! Prepares and validates the access annotations when the API server writes a Cluster.

use super::{AccessMode, MODE_ANNOTATION, RULES_ANNOTATION, Rules};
use crate::outbound::{self, Outbound};
use crate::rules::invalid;
use apimachinery::status::FieldError;
use serde_json::{Value, json};

const MAX_RULES_BYTES: usize = 32 << 10;

/// Keeps the annotations that an update omits, so that only an explicit `public` opens a cluster. A private cluster gets
/// empty rules, by which a client recognizes a server that enforces them.
pub(crate) fn prepare(new: &mut Value, old: Option<&Value>) {
    for key in [MODE_ANNOTATION, RULES_ANNOTATION, outbound::ANNOTATION] {
        if let Some(value) = old.and_then(|old| annotation(old, key)) {
            set_default(new, key, value);
        }
    }
    if AccessMode::of_object(new) == AccessMode::Private {
        set_default(new, RULES_ANNOTATION, "{}");
    }
}

fn set_default(object: &mut Value, key: &str, value: &str) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    let annotations = metadata.entry("annotations").or_insert(Value::Null);
    if annotations.is_null() {
        *annotations = json!({});
    }
    if let Some(annotations) = annotations.as_object_mut() {
        annotations.entry(key).or_insert_with(|| value.into());
    }
}

/// Checks the annotations that a write changes. Those of a later release must not block the writes of controllers.
pub(crate) fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let changed =
        |key: &str| annotation(new, key).filter(|value| old.and_then(|old| annotation(old, key)) != Some(*value));
    let field = |key: &str| format!("metadata.annotations[{key}]");
    let mut errors = Vec::new();
    if let Some(mode) = changed(MODE_ANNOTATION)
        && let Err(detail) = mode.parse::<AccessMode>()
    {
        errors.push(invalid(&field(MODE_ANNOTATION), &json!(mode), detail.to_owned()));
    }
    if let Some(detail) = changed(RULES_ANNOTATION).and_then(mistake_in_rules) {
        errors.push(invalid(&field(RULES_ANNOTATION), &json!("..."), detail));
    }
    if let Some(setting) = changed(outbound::ANNOTATION)
        && let Err(detail) = setting.parse::<Outbound>()
    {
        errors.push(invalid(&field(outbound::ANNOTATION), &json!(setting), detail.to_owned()));
    }
    errors
}

fn mistake_in_rules(json: &str) -> Option<String> {
    if json.len() > MAX_RULES_BYTES {
        return Some(format!("must have at most {MAX_RULES_BYTES} bytes"));
    }
    match serde_json::from_str::<Rules>(json) {
        Ok(rules) => rules.mistake(),
        Err(error) => Some(error.to_string()),
    }
}

fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(mode: &str, rules: &str) -> Value {
        json!({"metadata": {"annotations": {MODE_ANNOTATION: mode, RULES_ANNOTATION: rules}}})
    }

    #[test]
    fn only_an_explicit_value_makes_a_cluster_public() {
        let old = object("private", r#"{"exemptPaths": ["/hooks"]}"#);
        for mut new in [json!({"metadata": {}}), json!({"metadata": {"annotations": null}})] {
            prepare(&mut new, Some(&old));
            assert_eq!(new, old);
        }
        let mut new = json!({"metadata": {"annotations": {MODE_ANNOTATION: "public"}}});
        prepare(&mut new, Some(&old));
        assert_eq!(AccessMode::of_object(&new), AccessMode::Public);

        let mut untouched = json!({"metadata": {}});
        prepare(&mut untouched, None);
        assert_eq!(untouched, json!({"metadata": {}}));
    }

    #[test]
    fn only_a_changed_annotation_is_validated() {
        for (new, expected) in [
            (object("secret", "{}"), "must be private or public"),
            (object("private", r#"{"exemptPath": []}"#), "unknown field"),
            (object("private", r#"{"exemptPaths": ["/"]}"#), "make the cluster public"),
            (object("private", &" ".repeat(MAX_RULES_BYTES + 1)), "at most 32768 bytes"),
        ] {
            assert!(validate(&new, None)[0].detail.contains(expected), "{expected}");
            assert!(validate(&new, Some(&new)).is_empty());
        }
    }
}
