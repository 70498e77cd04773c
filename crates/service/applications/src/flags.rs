//! Combines the flags of a starting process with the edits that the operator has made to its stored root object.
//!
//! This is a three-way merge, like that of `kubectl apply`: an edit lasts until the flag for the same field changes.
//! Server-side apply cannot express this, because it either always or never overrides another manager's value.

use serde_json::Value;

/// The annotation that holds the spec that the flags gave at the last start.
pub(crate) const ANNOTATION: &str = "apps.socialweb.computer/last-applied-flags";

/// The fields that have no flag.
const OPERATOR_FIELDS: [&str; 2] = ["suspend", "disabledLinks"];

/// Returns the value of [`ANNOTATION`] for a spec that was built from flags.
pub(crate) fn annotation(flags: &Value) -> String {
    let mut flags = flags.clone();
    if let Some(fields) = flags.as_object_mut() {
        fields.retain(|field, _| field != "profile" && !OPERATOR_FIELDS.contains(&field.as_str()));
    }
    flags.to_string()
}

/// Returns the spec to run with, given the spec from the flags and the stored object.
pub(crate) fn merge(flags: &Value, stored: &Value) -> Value {
    let previous = stored["metadata"]["annotations"][ANNOTATION].as_str();
    let previous: Value = previous.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let mut merged = flags.clone();
    for (field, value) in merged.as_object_mut().into_iter().flatten() {
        let (previous, stored) = (&previous[field], &stored["spec"][field]);
        match field.as_str() {
            "profile" => {}
            // Each resource has its own flag.
            "capacity" => {
                for (resource, value) in value.as_object_mut().into_iter().flatten() {
                    keep_edit(value, &previous[resource], &stored[resource]);
                }
            }
            field if OPERATOR_FIELDS.contains(&field) && !stored.is_null() => value.clone_from(stored),
            _ => keep_edit(value, previous, stored),
        }
    }
    merged
}

fn keep_edit(flag: &mut Value, previous_flag: &Value, stored: &Value) {
    if flag == previous_flag && !stored.is_null() {
        flag.clone_from(stored);
    }
}

/// Returns the names of the fields in which `spec` has an edit instead of the value of a flag.
pub(crate) fn overridden<'a>(flags: &'a Value, spec: &Value) -> Vec<&'a str> {
    let fields = flags.as_object().into_iter().flatten().map(|(field, _)| field.as_str());
    fields.filter(|field| !OPERATOR_FIELDS.contains(field) && flags[field] != spec[field]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn spec(suspend: bool, cpus: u32, memory: u32, policy: &str, identity: &str) -> Value {
        json!({
            "suspend": suspend, "capacity": {"cpus": cpus, "memoryMiB": memory}, "policy": {"name": policy},
            "profile": {"identity": identity},
        })
    }

    #[test]
    fn an_edit_lasts_until_its_flag_changes() {
        let (first, edited) = (spec(false, 4, 1024, "a", "OAuth"), spec(true, 8, 2048, "b", "OAuth"));
        let stored = json!({"metadata": {"annotations": {ANNOTATION: annotation(&first)}}, "spec": edited});
        assert_eq!(merge(&first, &stored), edited);
        assert_eq!(overridden(&first, &edited), ["capacity", "policy"]);
        assert_eq!(merge(&spec(false, 6, 1024, "c", "Password"), &stored), spec(true, 6, 2048, "c", "Password"));
    }

    #[test]
    fn without_the_annotation_only_the_suspension_is_kept() {
        let (flags, stored) = (spec(false, 4, 1024, "a", "OAuth"), json!({"spec": spec(true, 8, 1, "b", "Password")}));
        assert_eq!(merge(&flags, &stored), spec(true, 4, 1024, "a", "OAuth"));
        assert_eq!(merge(&flags, &Value::Null), flags);
    }
}
